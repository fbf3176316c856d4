//! Records one span: batches the log entries of all shards into segments, and takes full copies concurrently.
//!
//! Invariant: the stored segments and `runs` together cover the logs up to `ends`, without a gap.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::shutdown::StoredLog;
use super::tail::{LogTail, TailEvent};
use super::{CLOCK_DISTANCE_MAX, Recorder, expiry};
use crate::consensus::{BIRTH_INDEX, BIRTH_TERM};
use crate::keyspace::{Entry, Step, unpack};
use crate::net::{Moment, lock};
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::EntryId;
use crate::protocol::reports::backups::BackupState;
use crate::protocol::wire::Wire;
use crate::tools::backup::copier::{CopiedSnapshots, Copier};
use crate::tools::backup::manifest::{BackupSpan, FullCopy, LogEnds, Manifest};
use crate::tools::backup::restore_points::{RestorePoint, RestorePoints, SealedRestorePoint};
use crate::tools::backup::segment::{self, EntryRun, SegmentHead};
use crate::tools::backup::{Archive, BackupError};
use crate::topology::ShardId;
use crate::topology::compact::CollectMap;

/// A segment is stored once it reaches this size. Nodes keep unstored entries in memory.
const SEGMENT_BYTES: usize = 4 << 20;
/// The same for a store that has needed more than [`UPLOAD_TIME`] for the last one.
const SLOW_SEGMENT_BYTES: usize = 512 << 10;
/// The number of replica responses that can queue up while a segment is being stored.
const NEWS_MAX: usize = 64;
/// To bound replay time, a full copy is taken once the segments since the last one exceed both this size and four times that copy's size.
const REPLAYED_BYTES_MIN: u64 = 1 << 30;
/// A segment grows beyond [`SEGMENT_BYTES`] only as far as the store can take in this time, so that slow progress is still visible.
const UPLOAD_TIME: Duration = Duration::from_secs(5);
/// The maximum interval between segments while the backup stops.
const LAST_WRITES_EVERY: Duration = Duration::from_secs(1);
/// The interval between warnings about an unreadable log.
const WARN_PAUSE: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// How a recording ends, unless it fails.
pub enum SpanEnd {
    /// Everything requested has been stored.
    Done,
    /// The span ended at a gap, for this reason.
    Gap(String),
}

/// The status of a log being tailed.
#[derive(Default)]
struct ReadLog {
    complete: Option<Moment>,
    trouble: Option<String>,
}

/// A full copy in progress.
struct Copying {
    first_segment: u64,
    next_shard: ShardId,
    parts_stored: Arc<AtomicU64>,
    /// The snapshots, with the time at which the last one was stored.
    states: Option<(CopiedSnapshots, Moment)>,
    /// The restore points sealed since then that are complete up to that time: the copy's `settled`, its `floor`, and a restorable one.
    points: Vec<RestorePoint>,
}

pub struct SpanRecording<'a> {
    recorder: &'a Recorder,
    manifest: &'a mut Manifest,
    /// Objects that predate this process. Unless the manifest names them, they are removed after its first segment.
    found: Vec<String>,
    ends: LogEnds,
    logs: BTreeMap<ShardId, ReadLog>,
    tails: JoinSet<()>,
    /// Cloned for each new tail.
    sender: mpsc::Sender<(ShardId, TailEvent)>,
    news: mpsc::Receiver<(ShardId, TailEvent)>,
    /// The entries of the next segment.
    runs: Vec<u8>,
    runs_bytes_max: usize,
    points: RestorePoints,
    sealed: Option<SealedRestorePoint>,
    copier: JoinSet<Result<CopiedSnapshots, BackupError>>,
    copying: Option<Copying>,
    /// Whether the final check has missed an object, so that only a new full copy can end the backup.
    has_lost_objects: bool,
    /// Bytes of segments since the last full copy began.
    logged_bytes: u64,
    began: Moment,
    stored: Moment,
    warned: Moment,
}

impl<'a> SpanRecording<'a> {
    /// Resumes the last span, unless it has ended.
    pub fn new(recorder: &'a Recorder, manifest: &'a mut Manifest, found: Vec<String>) -> Self {
        let (now, (sender, news)) = (recorder.cluster.clock.now(), mpsc::channel(NEWS_MAX));
        Self {
            recorder,
            ends: manifest.ends.clone().unwrap_or_default(),
            logs: BTreeMap::new(),
            tails: JoinSet::new(),
            sender,
            news,
            runs: Vec::new(),
            runs_bytes_max: SEGMENT_BYTES,
            points: RestorePoints::after(manifest.spans.last().map_or(0, |span| span.until_ms)),
            sealed: None,
            copier: JoinSet::new(),
            copying: None,
            has_lost_objects: false,
            logged_bytes: 0,
            began: now,
            stored: now,
            warned: now,
            manifest,
            found,
        }
    }

    pub async fn run(mut self) -> Result<SpanEnd, BackupError> {
        self.begin();
        let follows = self.recorder.options.follows;
        let clock = &self.recorder.cluster.clock;
        let (began, began_ms) = (clock.now(), clock.wall().get());
        loop {
            self.look_at_catalog();
            if let Some(reason) = self.wait().await? {
                return self.end_at_gap(reason).await;
            }
            let now = self.now();
            if Duration::from_millis(clock.wall().get().saturating_sub(began_ms)).abs_diff(now.since(began))
                > CLOCK_DISTANCE_MAX
            {
                return Err(BackupError::Unavailable("the local clock has jumped".to_owned()));
            }
            self.seal(now);
            self.look_for_trouble(now)?;
            if self.try_to_finish().await? {
                return self.mark_end().await;
            }
            if let Some(copy) = self.take_finished_copy() {
                let stored = self.store(Some(copy)).await;
                self.recorder.reporter.copied(stored.as_ref().err());
                stored?;
                if !follows {
                    return self.mark_end().await;
                }
            } else if self.is_segment_due(now) {
                self.store(None).await?;
            }
            if self.is_copy_due() {
                self.begin_copy();
            }
        }
    }

    fn now(&self) -> Moment {
        self.recorder.cluster.clock.now()
    }

    fn begin(&mut self) {
        if self.manifest.ends.is_some() {
            self.ends.last.clone().into_iter().for_each(|(shard, last)| self.follow(shard, Some(last)));
            return self.tell();
        }
        let catalog = self.recorder.cluster.catalog();
        self.ends.next_shard = catalog.next_shard;
        let skipped = &self.recorder.skipped;
        for shard in catalog.data_shards().iter().filter(|shard| !skipped.contains(&shard.id)) {
            self.follow(shard.id, None);
        }
    }

    fn follow(&mut self, shard: ShardId, last: Option<EntryId>) {
        let (cluster, news) = (self.recorder.cluster.clone(), self.sender.clone());
        self.tails.spawn(LogTail { cluster, backup: self.manifest.backup, shard, last, news }.run());
        self.logs.insert(shard, ReadLog::default());
        self.ends.last.extend(last.map(|last| (shard, last)));
    }

    /// Starts tailing newly added shards from the beginning of their logs, where they were empty.
    fn look_at_catalog(&mut self) {
        while self.ends.next_shard < self.recorder.cluster.catalog().next_shard {
            self.follow(self.ends.next_shard, Some(EntryId { index: BIRTH_INDEX, term: BIRTH_TERM }));
            self.ends.next_shard = self.ends.next_shard.next();
        }
    }

    /// Handles the next event. Returns the reason for a gap, if there is one.
    async fn wait(&mut self) -> Result<Option<String>, BackupError> {
        tokio::select! {
            Some((shard, news)) = self.news.recv() => return Ok(self.take(shard, news).or_else(|| self.take_waiting())),
            Some(copied) = self.copier.join_next() => {
                let copied = copied.unwrap_or_else(|error| Err(BackupError::Unavailable(error.to_string())));
                let copied = copied.inspect_err(|error| self.recorder.reporter.copied(Some(error)))?;
                self.ends.newest_target = self.ends.newest_target.max(copied.newest_target);
                let now = self.now();
                self.copying.as_mut().expect("states are taken for a copy").states = Some((copied, now));
            }
            Some(_) = self.tails.join_next() => {}
            () = tokio::time::sleep(POLL_PAUSE) => {}
        }
        Ok(None)
    }

    /// Adds what arrived while a segment was being stored to the next one, so a distant store gets larger segments.
    fn take_waiting(&mut self) -> Option<String> {
        for _ in 0..self.news.len() {
            if self.runs.len() >= self.runs_bytes_max {
                break;
            }
            let (shard, news) = self.news.try_recv().ok()?;
            if let Some(gap) = self.take(shard, news) {
                return Some(gap);
            }
        }
        None
    }

    fn take(&mut self, shard: ShardId, news: TailEvent) -> Option<String> {
        let log = self.logs.get_mut(&shard)?;
        match news {
            TailEvent::Gap(reason) => return Some(format!("{}: {reason}", self.recorder.cluster.name(shard))),
            TailEvent::Trouble(trouble) => {
                lock(&self.recorder.shutdown).set_trouble(shard, Some(trouble.clone()));
                log.trouble = Some(trouble);
            }
            TailEvent::Entries { bytes, last, complete, is_drained } => {
                if complete > log.complete {
                    lock(&self.recorder.shutdown).set_trouble(shard, None);
                }
                log.complete = log.complete.max(complete);
                if let Some(before) = self.ends.last.insert(shard, last).filter(|_| !bytes.is_empty()) {
                    EntryRun { shard, after: before.index, entries: &bytes }.put(&mut self.runs);
                    self.ends.newest_target = targets(&bytes).fold(self.ends.newest_target, ShardId::max);
                }
                if is_drained {
                    self.logs.remove(&shard);
                    self.ends.last.remove(&shard);
                }
            }
        }
        None
    }

    fn seal(&mut self, now: Moment) {
        let Some(complete) = self.logs.values().map(|log| log.complete).min().flatten() else { return };
        let wall = self.recorder.cluster.clock.wall();
        let Some(sealed) = self.points.advance(&self.ends, complete, now, wall) else { return };
        if let Some(Copying { states: Some((_, stored)), points, .. }) = &mut self.copying
            && sealed.complete >= *stored
        {
            points.push(sealed.point.clone());
        }
        self.sealed = Some(sealed);
    }

    /// Warns or fails if a log is unreadable, since one such log stalls the whole backup.
    fn look_for_trouble(&mut self, now: Moment) -> Result<(), BackupError> {
        let options = self.recorder.options;
        let waited = now.since(self.sealed.as_ref().map_or(self.began, |sealed| sealed.complete));
        let is_due = waited > WARN_PAUSE && now.since(self.warned) > WARN_PAUSE;
        let gives_up = !options.follows && waited > options.patience;
        let Some((shard, log)) = self.logs.iter().min_by_key(|(_, log)| log.complete).filter(|_| is_due || gives_up)
        else {
            return Ok(());
        };
        let (shard, reason) = (self.recorder.cluster.name(*shard), log.trouble.as_deref().unwrap_or("it is slow"));
        let trouble = format!("the backup has waited {} s for the log of {shard}: {reason}", waited.as_secs());
        if gives_up {
            return Err(BackupError::Unavailable(trouble));
        }
        tracing::warn!("{trouble}");
        self.recorder.reporter.stall(BackupState::Lagging, &format!("it is waiting for the log of {shard}: {reason}"));
        self.warned = now;
        Ok(())
    }

    /// Whether the logs are being read without delay.
    fn is_caught_up(&self, now: Moment) -> bool {
        self.sealed.as_ref().is_some_and(|sealed| now.since(sealed.complete) < WARN_PAUSE)
    }

    /// Whether the stored backup or its reported health is so out of date that the next segment should not wait for its turn.
    fn is_outdated(&self, now: Moment) -> bool {
        let Recorder { cluster, options, reporter, losses, .. } = self.recorder;
        let behind_ms = self.manifest.open_span().zip(self.sealed.as_ref());
        let behind_ms = behind_ms.map_or(0, |(span, sealed)| sealed.point.complete_ms.saturating_sub(span.until_ms));
        // A slow store is always behind, and storing after each restore point would only delay the last one.
        let is_behind = Duration::from_millis(behind_ms / 2) > options.every && self.signalled().is_none();
        *losses.borrow() != self.manifest.lost
            || !self.manifest.describes(&cluster.catalog())
            || self.is_caught_up(now) && (reporter.is_stalled() || is_behind)
    }

    fn is_segment_due(&self, now: Moment) -> bool {
        // A drained shard is not removed until the end of its log is stored.
        let is_awaited = |stored: &LogEnds| stored.last.keys().any(|shard| !self.ends.last.contains_key(shard));
        self.runs.len() >= SEGMENT_BYTES.min(self.runs_bytes_max)
            || now.since(self.stored) >= self.recorder.options.every
            || now.since(self.stored) >= LAST_WRITES_EVERY && self.signalled().is_some()
            || self.manifest.ends.as_ref().is_some_and(is_awaited)
            || self.is_outdated(now)
    }

    fn is_copy_due(&self) -> bool {
        let (None, Some(sealed)) = (&self.copying, &self.sealed) else { return false };
        let options = self.recorder.options;
        // An optional copy would compete with the last writes.
        if self.signalled().is_some() && self.is_restorable() {
            return false;
        }
        self.manifest.open_span().and_then(|span| span.copies.last()).filter(|_| options.follows).is_none_or(|last| {
            !self.manifest.lost.spares(last)
                || self.has_lost_objects
                || self.recorder.reporter.has_failed_copy()
                || Duration::from_millis(sealed.point.noted_ms.saturating_sub(last.first_ms())) >= options.full_every
                || self.logged_bytes > REPLAYED_BYTES_MIN.max(4 * last.bytes())
        })
    }

    fn begin_copy(&mut self) {
        let (first_segment, next_shard) = (self.manifest.next_segment, self.ends.next_shard);
        let Recorder { cluster, options, .. } = self.recorder;
        let (cluster, archive, bytes_per_second) =
            (cluster.clone(), self.recorder.archive.clone(), options.bytes_per_second);
        let positions = self.ends.last.iter().map(|(shard, last)| (*shard, last.index)).collect_map();
        let copier = Copier {
            cluster,
            archive,
            backup: Some(self.manifest.backup),
            first_segment,
            bytes_per_second,
            parts_stored: Arc::default(),
        };
        let parts_stored = Arc::clone(&copier.parts_stored);
        self.copier.spawn(copier.run(positions));
        self.copying = Some(Copying { first_segment, next_shard, parts_stored, states: None, points: Vec::new() });
        self.logged_bytes = 0;
    }

    fn take_finished_copy(&mut self) -> Option<FullCopy> {
        let Copying { first_segment, next_shard, states, points, .. } =
            self.copying.take_if(|copying| copying.points.len() >= 3)?;
        let (states, mut points) = (states?.0.states, points.into_iter());
        Some(FullCopy { first_segment, next_shard, states, settled: points.next()?, floor: points.next()? })
    }

    /// Stores a segment, and then a manifest that names it and the full copy that it completes, if any.
    async fn store(&mut self, copy: Option<FullCopy>) -> Result<(), BackupError> {
        let written_ms = self.points.date_ms(self.recorder.cluster.clock.wall());
        let sealed = self.sealed.as_ref().map(|sealed| sealed.point.clone());
        let until_ms = sealed.as_ref().map_or(0, |sealed| sealed.complete_ms);
        let bytes = segment::encode(&SegmentHead { written_ms, sealed }, &std::mem::take(&mut self.runs));
        self.logged_bytes += bytes.len() as u64;
        let mut next = self.manifest.clone();
        let name = next.segment_name(next.next_segment);
        next.next_segment += 1;
        let catalog = self.recorder.cluster.catalog();
        next.spread = catalog.spread;
        self.recorder.describe(&mut next, &catalog);
        next.lost = self.recorder.losses.borrow().clone();
        let is_caught_up = self.is_caught_up(self.now());
        let copied_bytes = copy.as_ref().map(FullCopy::bytes);
        if copy.is_some() && next.ends.is_none() {
            next.spans.push(BackupSpan { copies: Vec::new(), until_ms, end_segment: 0 });
        }
        if let Some(span) = next.spans.last_mut().filter(|_| copy.is_some() || next.ends.is_some()) {
            span.copies.extend(copy);
            (span.until_ms, span.end_segment) = (span.until_ms.max(until_ms), next.next_segment);
            next.ends = Some(self.ends.clone());
        }
        if let Some(keep) = self.recorder.keep(&next).filter(|_| copied_bytes.is_some()) {
            next.keep_from(until_ms.saturating_sub(keep.as_millis() as u64));
        }
        let upload_began = self.now();
        self.upload(name, bytes).await?;
        next.heartbeat = Some(self.recorder.heartbeat(until_ms, self.now().since(upload_began)));
        self.has_lost_objects &= copied_bytes.is_none();
        self.commit(next, copied_bytes.is_some()).await?;
        lock(&self.recorder.shutdown).set_failure(None);
        if is_caught_up {
            self.recorder.reporter.resume();
        }
        if let Some(bytes) = copied_bytes.filter(|_| self.recorder.options.follows) {
            tracing::info!(bytes, "a full copy is stored");
        }
        self.stored = self.now();
        Ok(())
    }

    /// Stores a segment, and sizes the next one by the time that this took.
    async fn upload(&mut self, name: String, segment: Vec<u8>) -> Result<(), BackupError> {
        let bytes = segment.len();
        let began = self.now();
        self.recorder.archive.run(move |archive| archive.write(&name, &segment)).await?;
        let possible_bytes = bytes as f64 * UPLOAD_TIME.div_duration_f64(self.now().since(began));
        let least =
            if possible_bytes < bytes as f64 { SLOW_SEGMENT_BYTES } else { SEGMENT_BYTES.min(2 * self.runs_bytes_max) };
        self.runs_bytes_max = (possible_bytes as usize).min(2 * bytes).max(least);
        Ok(())
    }

    /// Replaces the manifest. `tidies` means that no copy is in progress, so every object that the manifest does not name can be removed.
    async fn commit(&mut self, next: Manifest, tidies: bool) -> Result<(), BackupError> {
        let found = std::mem::take(&mut self.found);
        let commit = move |archive: &Archive| {
            // List before the fencing check, so that the list has no objects from a process that takes over meanwhile.
            let found = if tidies { archive.store().list()? } else { found };
            next.replace(archive).map(|()| (next, found))
        };
        let (next, found) = self.recorder.archive.run(commit).await?;
        self.recorder.committed.send_replace(Arc::new(next.clone()));
        *self.manifest = next;
        self.tell();
        let others = self.manifest.others(found, self.recorder.cluster.clock.wall().get());
        // The objects of a lost manifest are old restore points, which only a retention period may remove.
        let may_remove = self.manifest.orphans_until_ms.is_none() || self.recorder.keep(self.manifest).is_some();
        if may_remove && !others.is_empty() {
            // Remove in the background: a day's segments take minutes.
            let removal = expiry::remove(self.recorder.archive.clone(), others);
            if self.recorder.options.follows { drop(self.tails.spawn(removal)) } else { removal.await }
        }
        Ok(())
    }

    /// Publishes how far the logs are stored. Call this only when `runs` is empty.
    fn tell(&self) {
        self.recorder.reporter.stored(self.manifest, Some(&self.ends));
        let logs = self.ends.last.iter().map(|(shard, last)| {
            (*shard, StoredLog { last: last.index, complete: self.logs.get(shard).and_then(|log| log.complete) })
        });
        let restorable_ms =
            if self.is_restorable() { self.manifest.open_span().map(|span| span.until_ms) } else { None };
        lock(&self.recorder.shutdown).note_stored(logs.collect_map(), restorable_ms, self.now());
    }

    async fn mark_end(mut self) -> Result<SpanEnd, BackupError> {
        self.commit(Manifest { has_ended: true, ..self.manifest.clone() }, false).await?;
        Ok(SpanEnd::Done)
    }

    async fn end_at_gap(mut self, reason: String) -> Result<SpanEnd, BackupError> {
        if self.manifest.open_span().is_some() {
            self.store(None).await?;
            let may_keep = self.recorder.cluster.catalog().level >= crate::topology::gates::BACKUP_SETTINGS_FROM;
            let ends_before_gap = self.manifest.ends.clone().filter(|_| may_keep);
            self.commit(Manifest { ends: None, ends_before_gap, ..self.manifest.clone() }, false).await?;
        }
        self.recorder.cluster.reload().await;
        Ok(SpanEnd::Gap(reason))
    }

    fn signalled(&self) -> Option<Moment> {
        lock(&self.recorder.shutdown).signalled()
    }

    /// Whether new segments extend an intact full copy, as far as known.
    fn is_restorable(&self) -> bool {
        self.manifest.is_current() && !self.has_lost_objects
    }

    /// Returns `true` once the backup was told to stop, and can restore every write that was acknowledged before that.
    async fn try_to_finish(&mut self) -> Result<bool, BackupError> {
        let Recorder { cluster, shutdown, .. } = self.recorder;
        let Some(signalled) = self.signalled() else { return Ok(false) };
        if let Some(copying) = &self.copying {
            lock(shutdown).note_parts(copying.parts_stored.load(Relaxed), self.now());
        }
        let has_all = self.sealed.as_ref().is_some_and(|sealed| sealed.complete >= signalled);
        if !self.is_restorable() || !has_all && !planted::is(Bug::BackupStopsEarly) {
            return Ok(false);
        }
        // The file may have been edited a moment ago.
        cluster.refresh(&cluster.nodes()).await;
        self.store(None).await?;

        // The store may have been emptied since the scrubber's last listing.
        let manifest = self.manifest.clone();
        lock(shutdown).set_listing(true);
        let is_stored = self.recorder.archive.run(move |archive| manifest.is_latest_stored(archive)).await;
        lock(shutdown).set_listing(false);
        self.has_lost_objects = !is_stored?;
        lock(shutdown).note_listed(self.now());
        if self.has_lost_objects {
            tracing::warn!("objects of the backup are missing, so it takes a new full copy before it stops");
            self.tell();
        }
        Ok(!self.has_lost_objects)
    }
}

/// The targets of the slot migrations that these entries start.
fn targets(entries: &[u8]) -> impl Iterator<Item = ShardId> {
    let moves = <&[u8]>::all_in(entries).flat_map(unpack).flatten().filter(|part| Entry::is_move(part));
    moves.filter_map(|part| match Entry::decode(part) {
        Ok(Entry::Move { step: Step::ExportStart { to, .. }, .. }) => Some(to),
        _ => None,
    })
}
