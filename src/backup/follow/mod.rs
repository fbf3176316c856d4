//! Followers: replay a continuous backup while it grows, and take a consistent cut after each segment (docs/internals/followers.md).
//!
//! `mirror`, `feed` and `standby` are the three uses of a [`Follower`]. `lag` is what they report.
//!
//! Invariant: a cut depends only on its segment, and not on the full copy that the replay began with or on earlier cuts.

pub mod feed;
mod lag;
pub mod mirror;
mod position;
pub mod standby;

use std::sync::Arc;
use std::time::Duration;

use super::manifest::{BackupSpan, FullCopy};
use super::replay::{Finality, Replay};
use super::{Archive, BackupError, Manifest, Skips, segment};
use crate::keyspace::{ChangedKeys, Cut, Difference};
use crate::workspace::Workspace;

pub use lag::FollowerMetrics;
pub use position::CutPosition;

/// How often a follower that has nothing to do reads the manifest.
pub const POLL_PAUSE: Duration = Duration::from_millis(100);
/// How often it retries an object that it cannot read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// While one shard stalls the backup, no cut includes the entries of the others. Only this much of them stays in memory.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// A cut, and what is known about it without taking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutMark {
    pub position: CutPosition,
    /// It has every write that was acknowledged before this time.
    pub resolved_ms: u64,
    /// When its segment was written.
    written_ms: u64,
}

#[derive(Debug)]
pub struct FollowedCut {
    pub mark: CutMark,
    pub cut: Cut,
    /// The manifest at the time.
    pub manifest: Arc<Manifest>,
    /// What has changed since the cut that was taken before, or `None` if that is unknown.
    changed: Option<ChangedKeys>,
    /// Whether clients have written since that cut, as far as known.
    has_client_entries: bool,
}

impl FollowedCut {
    /// `before` must be the cut that the follower took before this one, if any.
    pub fn since<'a>(&'a self, before: Option<&'a Self>) -> Difference<'a> {
        Difference { before: before.map(|it| &it.cut), after: &self.cut, changed: self.changed.as_ref() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The follower is at a new cut.
    Cut(CutMark),
    /// There is nothing to read now.
    Waiting,
    /// The replay cannot go on. Call [`Follower::reopen`].
    Broken(Break),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Break {
    #[error("the backup has a gap")]
    Gap,
    #[error("the next segment is older than the backup's --keep")]
    Expired,
    #[error("a new backup has replaced this one, or `spread` under [databases] has changed")]
    Replaced,
    #[error(transparent)]
    Damaged(BackupError),
}

/// Where a follower starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// At the newest full copy.
    Newest,
    /// At the first full copy after the gap.
    AfterGap,
}

/// How far a replay has come.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// Names the backup, and the next segment.
    next: CutPosition,
    /// The first segment of its full copy, and the earliest time that can be restored from that.
    first_segment: u64,
    first_ms: u64,
    /// The cut that the shards are at.
    mark: Option<CutMark>,
}

/// Damage that only a later full copy gets past.
#[derive(Clone, Debug)]
struct Damage {
    backup: u64,
    segment: u64,
    /// The object, if it could not be read. It may return.
    unreadable: Option<String>,
}

pub struct Follower<'a> {
    archive: &'a Archive,
    manifest: Arc<Manifest>,
    replay: Replay<'a>,
    place: Option<Place>,
    damaged: Option<Damage>,
    /// The keys that differ between the last cut and the shards, because it had ended their locks.
    forked_keys: ChangedKeys,
    /// The replay's count of clients' entries at that cut.
    client_entries: u64,
    /// The outage or damage that was logged last.
    trouble: Option<String>,
}

impl<'a> Follower<'a> {
    /// # Errors
    /// There is no backup, or its manifest cannot be read.
    pub fn new(archive: &'a Archive, workspace: &'a mut Workspace, skips: &'a mut Skips) -> Result<Self, BackupError> {
        let Some(manifest) = Manifest::find(archive)? else {
            return Err(BackupError::Refused(
                "there is no backup: start `pontoon backup URL --follow --every 1s` first".into(),
            ));
        };
        let mut replay = Replay::new(archive, workspace, skips);
        replay.waiting_bytes_max = WAITING_BYTES_MAX;
        Ok(Self {
            archive,
            manifest: Arc::new(manifest),
            replay,
            place: None,
            damaged: None,
            forked_keys: ChangedKeys::default(),
            client_entries: 0,
            trouble: None,
        })
    }

    #[cfg(test)]
    pub const fn limit_waiting(&mut self, bytes_max: usize) {
        self.replay.waiting_bytes_max = bytes_max;
    }

    /// How long to wait when there is nothing to read.
    pub fn pause(&self) -> Duration {
        if self.unreadable().is_some() { RETRY_PAUSE } else { POLL_PAUSE }
    }

    fn unreadable(&self) -> Option<&str> {
        self.damaged.as_ref()?.unreadable.as_deref()
    }

    /// Records the damage that the replay has just found.
    fn note_damage(&mut self, segment: u64) {
        let unreadable = self.replay.read.last().filter(|_| self.replay.has_read_failed).cloned();
        self.damaged = Some(Damage { backup: self.manifest.backup, segment, unreadable });
    }

    /// The full copies of the last span that no known damage follows, newest first.
    fn usable_copies<'m>(&self, manifest: &'m Manifest) -> Vec<&'m FullCopy> {
        let damage = self.damaged.as_ref().filter(|damage| damage.backup == manifest.backup);
        let newest = manifest.spans.last().into_iter().flat_map(|span| span.copies.iter().rev());
        newest.filter(|copy| damage.is_none_or(|damage| damage.segment < copy.first_segment)).collect()
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The cut that [`Self::take_cut`] would take.
    pub fn mark(&self) -> Option<CutMark> {
        self.place?.mark
    }

    /// Whether the manifest lists segments that this replay has yet to read.
    pub fn is_behind(&self) -> bool {
        self.place.is_some_and(|place| self.span_of(place).is_some_and(|span| place.next.segment < span.end_segment))
    }

    fn span_of(&self, place: Place) -> Option<&BackupSpan> {
        // The next span may start with the number after the end of this one.
        let known = place.next.segment.saturating_sub(1).max(place.first_segment);
        self.manifest.spans.iter().find(|span| span.segments().contains(&known))
    }

    /// Logs a condition that the follower waits out, once.
    fn outlast(&mut self, trouble: String) {
        if self.trouble.as_ref() != Some(&trouble) {
            tracing::warn!("the follower is stalled, and is retrying: {trouble}");
            self.trouble = Some(trouble);
        }
    }

    /// Keeps the last manifest if the store has none to offer.
    pub fn refresh(&mut self) {
        match Manifest::read(self.archive) {
            // The manifest's two copies are not replaced at once, and either may have been read before.
            Ok(older) if older.backup == self.manifest.backup && older.next_segment < self.manifest.next_segment => {}
            Ok(manifest) => self.manifest = Arc::new(manifest),
            Err(error) => self.outlast(error.to_string()),
        }
    }

    /// Loads a full copy, so that [`Self::advance`] continues from there. Returns `false` if there is none to load now.
    ///
    /// # Errors
    /// The working directory has failed, or the key is wrong.
    pub fn reopen(&mut self, opening: Opening) -> Result<bool, BackupError> {
        self.refresh();
        let manifest = Arc::clone(&self.manifest);
        let copies = manifest.spans.iter().flat_map(|span| &span.copies);
        let copy = match (opening, self.place) {
            (Opening::AfterGap, Some(place)) => {
                copies.into_iter().find(|copy| copy.first_segment >= place.next.segment)
            }
            _ => {
                if self.unreadable().is_some_and(|name| self.archive.read(name).is_ok()) {
                    self.damaged = None;
                }
                return self.load_any(&self.usable_copies(&manifest));
            }
        };
        copy.map_or(Ok(false), |copy| self.load(copy))
    }

    /// Loads the first of these copies that is intact.
    fn load_any(&mut self, copies: &[&FullCopy]) -> Result<bool, BackupError> {
        for copy in copies {
            match self.load(copy) {
                Err(damage @ BackupError::Damaged { .. }) => tracing::warn!("a full copy is damaged: {damage}"),
                Ok(true) => {
                    self.damaged.iter_mut().for_each(|damage| damage.unreadable = None);
                    return Ok(true);
                }
                other => return other,
            }
        }
        if let Some(newest) = copies.first() {
            self.note_damage(newest.first_segment);
        }
        self.outlast("the backup has no full copy to continue from; `pontoon backup --follow` stores one".to_owned());
        Ok(false)
    }

    /// Returns `false` during an outage of the store.
    fn load(&mut self, copy: &FullCopy) -> Result<bool, BackupError> {
        self.place.iter_mut().for_each(|place| place.mark = None);
        self.replay.read.clear();
        match self.replay.load(&self.manifest, copy) {
            Err(BackupError::Unavailable(trouble)) if self.replay.has_read_failed => {
                self.outlast(trouble);
                return Ok(false);
            }
            loaded => loaded?,
        }
        let next = CutPosition::of(&self.manifest, copy.first_segment);
        self.place = Some(Place { next, first_segment: copy.first_segment, first_ms: copy.first_ms(), mark: None });
        Ok(true)
    }

    /// Replays up to a cut that an earlier follower has named.
    ///
    /// # Errors
    /// The position is not in this backup, or the backup cannot be read up to there.
    pub fn open_at(&mut self, position: CutPosition) -> Result<(), BackupError> {
        let manifest = Arc::clone(&self.manifest);
        let refusal = |what: &str| {
            BackupError::Refused(format!(
                "position {position} {what}: start over with `--from now`, which prints all keys"
            ))
        };
        let span = manifest.spans.iter().find(|span| span.segments().contains(&position.segment));
        let expired = || refusal("is older than the backup's --keep");
        let span = match span {
            _ if position.backup != manifest.backup => return Err(refusal("is of another backup")),
            _ if position.spread != manifest.spread => {
                return Err(refusal("is from before `spread` under [databases] changed"));
            }
            Some(span) if position == CutPosition::of(&manifest, position.segment) => span,
            None if manifest.spans.first().is_some_and(|it| position.segment < it.segments().start) => {
                return Err(expired());
            }
            _ => return Err(refusal("is not in this backup")),
        };
        let bytes = self.archive.read_or_blame(&manifest.segment_name(position.segment))?;
        let sealed =
            segment::decode(&bytes).and_then(|(head, _)| head.sealed).ok_or_else(|| refusal("names no cut"))?;
        let covers = |copy: &&FullCopy| copy.first_ms() <= sealed.complete_ms && copy.first_segment <= position.segment;
        let mut failure = None;
        for copy in span.copies.iter().rev().filter(covers) {
            match self.replay_to(copy, position) {
                Err(damage @ BackupError::Damaged { .. }) => failure = failure.or(Some(damage)),
                replayed => return replayed,
            }
        }
        Err(failure.unwrap_or_else(expired))
    }

    fn replay_to(&mut self, copy: &FullCopy, position: CutPosition) -> Result<(), BackupError> {
        while !self.load(copy)? {
            std::thread::sleep(POLL_PAUSE);
        }
        while self.mark().is_none_or(|mark| mark.position.segment < position.segment) {
            match self.advance()? {
                Progress::Cut(_) => {}
                Progress::Waiting => std::thread::sleep(POLL_PAUSE),
                Progress::Broken(Break::Damaged(damage)) => return Err(damage),
                Progress::Broken(other) => return Err(BackupError::Refused(other.to_string())),
            }
        }
        Ok(())
    }

    /// Replays up to the next cut. Outages of the store are waited out.
    ///
    /// # Errors
    /// The working directory has failed, or an entry cannot be applied. The follower must then be dropped.
    pub fn advance(&mut self) -> Result<Progress, BackupError> {
        loop {
            let Some(place) = self.place else { return Ok(Progress::Broken(Break::Gap)) };
            if !self.is_behind() {
                self.refresh();
            }
            let is_last = |span: &BackupSpan| self.manifest.spans.last().is_some_and(|last| std::ptr::eq(last, span));
            match self.span_of(place) {
                _ if !place.next.continues_in(&self.manifest) => return Ok(Progress::Broken(Break::Replaced)),
                None => return Ok(Progress::Broken(Break::Expired)),
                Some(span) if place.next.segment < span.end_segment => {}
                Some(span) if is_last(span) => return Ok(Progress::Waiting),
                Some(_) => return Ok(Progress::Broken(Break::Gap)),
            }
            match self.replay_segment(place) {
                Ok(None) => {}
                Ok(Some(mark)) => return Ok(Progress::Cut(mark)),
                Err(BackupError::Unavailable(trouble)) if self.replay.has_read_failed => {
                    self.outlast(trouble);
                    return Ok(Progress::Waiting);
                }
                Err(damage @ BackupError::Damaged { .. }) => {
                    // The backup removes what has expired, and the manifest may be old.
                    self.refresh();
                    if self.span_of(place).is_none() {
                        return Ok(Progress::Broken(Break::Expired));
                    }
                    self.note_damage(place.next.segment);
                    return Ok(Progress::Broken(Break::Damaged(damage)));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Like [`Self::advance`], but also waits for a segment that cannot be read, until a later full copy makes it unnecessary.
    pub fn advance_patiently(&mut self) -> Result<Progress, BackupError> {
        match self.advance()? {
            Progress::Broken(Break::Damaged(damage))
                if self.unreadable().is_some() && self.usable_copies(&self.manifest).is_empty() =>
            {
                self.outlast(damage.to_string());
                Ok(Progress::Waiting)
            }
            progress => Ok(progress),
        }
    }

    /// Returns `None` if the segment seals no cut. After a failed read, it can be called again.
    fn replay_segment(&mut self, place: Place) -> Result<Option<CutMark>, BackupError> {
        let position = CutPosition::of(&self.manifest, place.next.segment);
        self.replay.read.clear();
        let head = self.replay.read_segment(self.manifest.segment_name(position.segment))?;
        self.trouble = None;
        self.damaged.take_if(|damage| damage.unreadable.is_some());
        let next = CutPosition { segment: position.segment + 1, ..position };
        let Some(sealed) = head.sealed else {
            self.place = Some(Place { next, ..place });
            return Ok(None);
        };
        // Between two cuts, the shards are at none.
        self.place = Some(Place { mark: None, ..place });
        self.replay.apply_to(&sealed)?;
        let mark = CutMark { position, resolved_ms: sealed.complete_ms, written_ms: head.written_ms };
        let mark = Some(mark).filter(|mark| mark.resolved_ms >= place.first_ms);
        if mark.is_some() {
            self.replay.meet_dependencies()?;
        }
        self.place = Some(Place { next, mark, ..place });
        Ok(mark)
    }

    /// Takes the cut that the follower is [at](Self::mark). With `collects_keys`, the next cut will know what has changed since this one.
    ///
    /// # Errors
    /// A write set cannot be applied, or a slot is missing.
    pub fn take_cut(&mut self, collects_keys: bool) -> Result<FollowedCut, BackupError> {
        let mark = self.mark().expect("a cut is taken only where there is one");
        let (slots, forked_keys) = self.replay.slots(Finality::Continues)?;
        let mut changed = self.replay.collect_keys(collects_keys);
        let forked_before = std::mem::replace(&mut self.forked_keys, forked_keys.clone());
        if let Some(changed) = &mut changed {
            changed.merge(forked_before);
            changed.merge(forked_keys);
        }
        let entries_before = std::mem::replace(&mut self.client_entries, self.replay.client_entries());
        Ok(FollowedCut {
            mark,
            cut: Cut::new(self.manifest.seed, mark.position.spread, slots),
            manifest: Arc::clone(&self.manifest),
            has_client_entries: changed.is_none() || entries_before < self.client_entries,
            changed,
        })
    }

    /// Stops collecting changed keys until the next cut is taken.
    pub fn forget_changes(&mut self) {
        self.replay.collect_keys(false);
    }
}
