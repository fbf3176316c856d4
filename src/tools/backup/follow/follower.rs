//! The state machine that all followers share. It blocks on the store, but never sleeps: it tells its caller how long to wait.
//!
//! ```text
//!                   loaded, for a position               at the position
//!   ---> Loading -------------------------> Seeking ------------------------+
//!         ^ ^ |                              |  |                           |
//!         | +-|---- damage; an older copy ---+  +-- other breaks --> Ended  |
//!         |   |                                                        ^    |
//!         |   +--- loaded ---> Replaying -- a break that is final -----+    |
//!         |                      |   ^                                      |
//!         +-- any other break ---+   +--------------------------------------+
//! ```
//!
//! [`AfterBreak`] decides which breaks are final. An outage of the store changes no state, and neither does the backup of a cluster that
//! the follower may not accept.

use std::sync::Arc;
use std::time::Duration;

use super::manifests::{ClusterRule, Doubt, ManifestView};
use super::{CutMark, CutPosition, FollowedCut, FollowerMetrics};
use crate::keyspace::{ChangedKeys, Cut};
use crate::tools::backup::archive::MISSING;
use crate::tools::backup::manifest::{BackupSpan, FullCopy};
use crate::tools::backup::replay::{Finality, Replay, ReplayError};
use crate::tools::backup::{Archive, BackupError, Manifest, Skips, segment};
use crate::tools::workspace::Workspace;

/// How often a follower that has nothing to do reads the manifest.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// How often it retries an object that it cannot read.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// While one shard stalls the backup, no cut includes the entries of the others. Only this much of them stays in memory.
const WAITING_BYTES_MAX: usize = 256 << 20;

#[derive(Clone, Copy, Debug)]
pub struct FollowSettings {
    pub after_break: AfterBreak,
    pub cluster: ClusterRule,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterBreak {
    /// Continue with the first full copy after a gap, and do not report it. Any break that is reported is final.
    BridgeGap,
    /// Report the break, and start over from the newest full copy.
    LoadNewest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The follower is at a new cut.
    Cut(CutMark),
    /// There is nothing to read now. Poll again after this time.
    Wait(Duration),
    /// No later cut follows from the ones so far.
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

#[derive(Clone, Debug)]
enum State {
    Loading(Opening),
    /// Replaying up to a position, without reporting the cuts before it.
    Seeking(Place, Target),
    Replaying(Place),
    Ended(Break),
}

/// Which full copy to load.
#[derive(Clone, Copy, Debug)]
enum Opening {
    Newest,
    /// The first that begins at this segment or later.
    AfterGap(CutPosition),
    /// The newest that leads to the target.
    Before(Target),
}

/// A cut that an earlier follower has named.
#[derive(Clone, Copy, Debug)]
struct Target {
    position: CutPosition,
    resolved_ms: u64,
    /// Full copies from this segment on are too late, or have been tried.
    copies_end: u64,
}

impl Target {
    fn copy_in(self, manifest: &Manifest) -> Option<&FullCopy> {
        let span = manifest.spans.iter().find(|span| span.segments().contains(&self.position.segment))?;
        span.copies.iter().rfind(|copy| copy.first_ms() <= self.resolved_ms && copy.first_segment < self.copies_end)
    }
}

/// How far a replay has come.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// Names the backup, and the next segment.
    next: CutPosition,
    /// Who wrote the last segment that it has read, or else the first of its full copy.
    writer: u32,
    /// The first segment of its full copy, and the earliest time that can be restored from that.
    first_segment: u64,
    first_ms: u64,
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
    metrics: &'a FollowerMetrics,
    after_break: AfterBreak,
    manifests: ManifestView<'a>,
    replay: Replay<'a>,
    state: State,
    /// The cut that the shards are at. It outlasts a break, until a full copy is loaded.
    mark: Option<CutMark>,
    damaged: Option<Damage>,
    has_taken_cut: bool,
    /// The keys that differ between the last cut and the shards, because it had ended their locks.
    forked_keys: ChangedKeys,
    /// The replay's count of clients' entries at that cut.
    client_entries: u64,
    /// The outage or damage that was logged last.
    trouble: Option<String>,
}

impl<'a> Follower<'a> {
    /// A follower that starts from the newest full copy.
    ///
    /// # Errors
    /// There is no backup of the wanted cluster, or its manifest cannot be read.
    pub fn new(
        archive: &'a Archive,
        workspace: &'a mut Workspace,
        skips: &'a mut Skips,
        settings: FollowSettings,
        metrics: &'a FollowerMetrics,
    ) -> Result<Self, BackupError> {
        let mut replay = Replay::new(archive, workspace, skips);
        replay.waiting_bytes_max = WAITING_BYTES_MAX;
        Ok(Self {
            archive,
            metrics,
            after_break: settings.after_break,
            manifests: ManifestView::open(archive, settings.cluster)?,
            replay,
            state: State::Loading(Opening::Newest),
            mark: None,
            damaged: None,
            has_taken_cut: false,
            forked_keys: ChangedKeys::default(),
            client_entries: 0,
            trouble: None,
        })
    }

    #[cfg(test)]
    pub const fn limit_waiting(&mut self, bytes_max: usize) {
        self.replay.waiting_bytes_max = bytes_max;
    }

    /// Makes this the first cut that the follower reports. If its segment has yet to arrive, returns when to call this again.
    ///
    /// # Errors
    /// The position is not in this backup.
    pub fn start_at(&mut self, position: CutPosition) -> Result<Option<Duration>, BackupError> {
        let manifest = &Arc::clone(self.manifests.newest());
        let refusal = |what: &str| {
            BackupError::Refused(format!(
                "position {position} {what}: start over with `--from now`, which prints all keys"
            ))
        };
        let span = manifest.spans.iter().find(|span| span.segments().contains(&position.segment));
        let expired = || refusal("is older than the backup's --keep");
        match span {
            _ if position.backup != manifest.backup => return Err(refusal("is of another backup")),
            _ if position.spread != manifest.spread => {
                return Err(refusal("is from before `spread` under [databases] changed"));
            }
            Some(_) if position == CutPosition::of(manifest, position.segment) => {}
            None if manifest.spans.first().is_some_and(|it| position.segment < it.segments().start) => {
                return Err(expired());
            }
            _ => return Err(refusal("is not in this backup")),
        }
        let bytes = match self.archive.read_or_blame(&manifest.segment_name(position.segment)) {
            Err(error) if self.waits_for(&error, position.segment) => return Ok(Some(RETRY_PAUSE)),
            read => read?,
        };
        let sealed =
            segment::decode(&bytes).and_then(|(head, _)| head.sealed).ok_or_else(|| refusal("names no cut"))?;
        let target = Target { position, resolved_ms: sealed.complete_ms, copies_end: position.segment + 1 };
        target.copy_in(manifest).ok_or_else(expired)?;
        self.state = State::Loading(Opening::Before(target));
        Ok(None)
    }

    pub fn manifest(&self) -> &Manifest {
        self.manifests.newest()
    }

    pub(super) const fn doubt(&self) -> Option<&Doubt> {
        self.manifests.doubt()
    }

    /// The cut that [`Self::take_cut`] would take.
    pub fn mark(&self) -> Option<CutMark> {
        // A cut takes its seed and its settings from the manifest.
        self.mark.filter(|mark| mark.position.continues_in(self.manifest()))
    }

    /// Whether the manifest lists segments that this follower has yet to read.
    pub fn is_behind(&self) -> bool {
        let State::Replaying(place) = self.state else { return true };
        self.manifest().spans.last().is_some_and(|span| place.next.segment < span.end_segment)
    }

    /// Reads the manifest. Keeps the last one if the store has no newer one to offer.
    pub fn refresh(&mut self) {
        let saw_other_cluster = self.manifests.sees_other_cluster();
        self.manifests.refresh();
        self.metrics.other_cluster.set(self.manifests.sees_other_cluster().into());
        match self.doubt() {
            Some(other @ Doubt::OtherCluster { .. }) if !saw_other_cluster => tracing::error!(
                "{other}. The follower keeps its data, which may be the only copy. To give that up, restart it with \
                 --allow-other-cluster"
            ),
            Some(doubt @ (Doubt::Unreadable(_) | Doubt::Gone)) => self.note_stall(doubt.to_string()),
            _ => {}
        }
    }

    /// Works until there is something to report.
    ///
    /// # Errors
    /// The working directory has failed, or an entry cannot be applied. The follower must not be polled again.
    pub fn poll(&mut self) -> Result<Progress, BackupError> {
        loop {
            if matches!(self.state, State::Loading(_)) || !self.is_behind() || self.manifests.sees_other_cluster() {
                self.refresh();
            }
            if self.manifests.sees_other_cluster() {
                return Ok(Progress::Wait(RETRY_PAUSE));
            }
            let progress = match self.state.clone() {
                State::Loading(opening) => self.reopen(opening)?,
                State::Seeking(place, target) => self.seek(place, target)?,
                State::Replaying(place) => self.follow(place)?,
                State::Ended(reason) => Some(Progress::Broken(reason)),
            };
            if let Some(progress) = progress {
                return Ok(progress);
            }
        }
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
        self.has_taken_cut = true;
        Ok(FollowedCut {
            mark,
            cut: Cut::new(self.manifest().seed, mark.position.spread, slots),
            manifest: Arc::clone(self.manifests.newest()),
            has_client_entries: changed.is_none() || entries_before < self.client_entries,
            changed,
        })
    }

    /// Stops collecting changed keys until the next cut is taken.
    pub fn forget_changes(&mut self) {
        self.replay.collect_keys(false);
    }
}

/// The steps of [`Follower::poll`]. Each returns `None` if the next step can follow at once.
impl Follower<'_> {
    fn reopen(&mut self, opening: Opening) -> Result<Option<Progress>, BackupError> {
        let manifest = Arc::clone(self.manifests.newest());
        let (position, copy) = match opening {
            Opening::Newest => return self.load_newest(&manifest),
            Opening::AfterGap(next) => {
                let mut copies = manifest.spans.iter().flat_map(|span| &span.copies);
                (next, copies.find(|copy| copy.first_segment >= next.segment))
            }
            Opening::Before(target) => (target.position, target.copy_in(&manifest)),
        };
        self.state = match copy {
            _ if !position.continues_in(&manifest) => State::Ended(Break::Replaced),
            None => State::Ended(Break::Expired),
            Some(copy) => match (self.load(copy), opening) {
                (Ok(place), Opening::Before(target)) => State::Seeking(place, target),
                (Ok(place), _) => State::Replaying(place),
                (Err(error), _) => match (self.judge(error, copy.first_segment)?, opening) {
                    (None, _) => return Ok(Some(self.wait())),
                    (Some(damage), Opening::Before(target)) => self.fall_back(target, copy.first_segment, damage),
                    (Some(damage), _) => State::Ended(Break::Damaged(damage)),
                },
            },
        };
        Ok(None)
    }

    /// Loads the newest full copy that is intact.
    fn load_newest(&mut self, manifest: &Manifest) -> Result<Option<Progress>, BackupError> {
        if self.unreadable().is_some_and(|name| self.archive.read(name).is_ok()) {
            self.damaged = None;
        }
        // Damage in a copy rules out the older ones only once all have been tried.
        let earlier = self.damaged.clone();
        let copies = self.usable_copies(manifest);
        for copy in &copies {
            let error = match self.load(copy) {
                Ok(place) => {
                    self.damaged = earlier.map(|damage| Damage { unreadable: None, ..damage });
                    self.state = State::Replaying(place);
                    return Ok(None);
                }
                Err(error) => error,
            };
            let Some(damage) = self.judge(error, copies[0].first_segment)? else {
                self.damaged = earlier;
                return Ok(Some(self.wait()));
            };
            tracing::warn!("a full copy is damaged: {damage}");
        }
        if self.after_break == AfterBreak::BridgeGap && self.damaged.is_some() {
            return Err(BackupError::Refused(
                "all recent full copies are damaged: see `pontoon backup --check`".into(),
            ));
        }
        self.note_stall(
            "the backup has no full copy to continue from; `pontoon backup --follow` stores one".to_owned(),
        );
        Ok(Some(self.wait()))
    }

    fn load(&mut self, copy: &FullCopy) -> Result<Place, ReplayError> {
        self.mark = None;
        self.replay.read.clear();
        self.replay.load(self.manifests.newest(), copy)?;
        self.manifests.bind_to_cluster();
        self.metrics.reopens.inc_by(self.has_taken_cut.into());
        let next = CutPosition::of(self.manifest(), copy.first_segment);
        Ok(Place { next, writer: next.writer, first_segment: copy.first_segment, first_ms: copy.first_ms() })
    }

    fn seek(&mut self, mut place: Place, target: Target) -> Result<Option<Progress>, BackupError> {
        let progress = self.advance(&mut place)?;
        self.state = match progress {
            Some(Progress::Wait(_)) => return Ok(progress),
            Some(Progress::Cut(mark)) if mark.position.segment >= target.position.segment => {
                self.state = State::Replaying(place);
                return Ok(progress);
            }
            None | Some(Progress::Cut(_)) => State::Seeking(place, target),
            Some(Progress::Broken(Break::Damaged(damage))) => self.fall_back(target, place.first_segment, damage),
            Some(Progress::Broken(reason)) => State::Ended(reason),
        };
        Ok(None)
    }

    /// The state after damage on the way to the target, from the full copy that begins at the segment `tried`.
    fn fall_back(&self, target: Target, tried: u64, damage: BackupError) -> State {
        let target = Target { copies_end: tried, ..target };
        match target.copy_in(self.manifest()) {
            Some(_) => State::Loading(Opening::Before(target)),
            None => State::Ended(Break::Damaged(damage)),
        }
    }

    fn follow(&mut self, mut place: Place) -> Result<Option<Progress>, BackupError> {
        let progress = self.advance(&mut place)?;
        self.state = State::Replaying(place);
        let Some(Progress::Broken(reason)) = progress else { return Ok(progress) };
        if self.after_break == AfterBreak::BridgeGap {
            self.state = match reason {
                Break::Gap | Break::Expired | Break::Replaced if !self.has_taken_cut => State::Loading(Opening::Newest),
                Break::Gap => {
                    tracing::warn!(
                        "the backup has a gap: the next batch covers it, and undoes writes if the cluster was reverted"
                    );
                    State::Loading(Opening::AfterGap(place.next))
                }
                _ => State::Ended(reason),
            };
            return Ok(None);
        }
        // An object that cannot be read may return, unless a later full copy makes it unnecessary first.
        let may_return = matches!(reason, Break::Damaged(_)) && self.unreadable().is_some();
        if may_return && self.usable_copies(self.manifest()).is_empty() {
            self.note_stall(reason.to_string());
            return Ok(Some(self.wait()));
        }
        self.state = State::Loading(Opening::Newest);
        Ok(Some(Progress::Broken(reason)))
    }

    /// Replays the next segment, if there is one.
    fn advance(&mut self, place: &mut Place) -> Result<Option<Progress>, BackupError> {
        let is_last = |span: &BackupSpan| self.manifest().spans.last().is_some_and(|last| std::ptr::eq(last, span));
        let end_segment = match self.span_of(*place) {
            Err(reason) => return Ok(Some(Progress::Broken(reason))),
            Ok(span) if place.next.segment < span.end_segment => span.end_segment,
            Ok(span) if is_last(span) => return Ok(Some(self.wait())),
            Ok(_) => return Ok(Some(Progress::Broken(Break::Gap))),
        };
        let error = match self.replay_segment(*place, end_segment) {
            Ok(mark) => {
                place.writer = self.manifest().writer_of(place.next.segment);
                place.next.segment += 1;
                return Ok(mark.map(Progress::Cut));
            }
            Err(error) => error,
        };
        let Some(damage) = self.judge(error, place.next.segment)? else { return Ok(Some(self.wait())) };
        // The backup removes what has expired, and the manifest may be old.
        self.refresh();
        let reason = match self.span_of(*place).err() {
            Some(reason) => reason,
            None if self.waits_for(&damage, place.next.segment) => return Ok(Some(self.wait())),
            None => Break::Damaged(damage),
        };
        Ok(Some(Progress::Broken(reason)))
    }

    /// Whether an error only means that this segment has yet to arrive: a replicated bucket may get the manifest first. A segment that is
    /// really lost is marked so, and followed by a new full copy. If only the replication has lost it, there is no mark.
    fn waits_for(&mut self, error: &BackupError, segment: u64) -> bool {
        const REPLICATION_LAG_MAX_MS: u64 = 15 * 60_000;
        let is_missing = matches!(error, BackupError::Damaged { what, .. } if what == MISSING);
        let manifest = self.manifest();
        let latest_ms = manifest.spans.last().map_or(0, |span| span.until_ms);
        let next_copy = manifest.spans.iter().flat_map(|span| &span.copies).find(|copy| copy.first_segment > segment);
        let is_lost = next_copy.is_some_and(|copy| {
            manifest.lost.has_segment(segment) || latest_ms > copy.first_ms() + REPLICATION_LAG_MAX_MS
        });
        let may_arrive = is_missing && !is_lost;
        if may_arrive {
            self.note_stall(error.to_string());
        }
        may_arrive
    }

    /// Returns `None` if the segment seals no cut. After a failed read, it can be called again.
    fn replay_segment(&mut self, place: Place, end_segment: u64) -> Result<Option<CutMark>, ReplayError> {
        let position = CutPosition::of(self.manifest(), place.next.segment);
        self.replay.read.clear();
        let head = self.replay.read_segment(self.manifests.newest(), position.segment..end_segment)?;
        self.trouble = None;
        self.damaged.take_if(|damage| damage.unreadable.is_some());
        let Some(sealed) = head.sealed else { return Ok(None) };
        // Between two cuts, the shards are at none.
        self.mark = None;
        self.replay.apply_to(&sealed)?;
        if sealed.complete_ms >= place.first_ms {
            self.replay.meet_dependencies()?;
            self.mark = Some(CutMark { position, resolved_ms: sealed.complete_ms, written_ms: head.written_ms });
        }
        Ok(self.mark)
    }

    /// Records damage at this segment and returns it, or returns `None` for an outage of the store. Other errors are fatal.
    fn judge(&mut self, error: ReplayError, segment: u64) -> Result<Option<BackupError>, BackupError> {
        let (unreadable, damage) = match error {
            ReplayError::Unreadable { cause: BackupError::Unavailable(trouble), .. } => {
                self.note_stall(trouble);
                return Ok(None);
            }
            ReplayError::Unreadable { object, cause } => (Some(object), cause),
            ReplayError::Failed(damage @ BackupError::Damaged { .. }) => (None, damage),
            ReplayError::Failed(error) => return Err(error),
        };
        self.damaged = Some(Damage { backup: self.manifest().backup, segment, unreadable });
        Ok(Some(damage))
    }

    fn wait(&self) -> Progress {
        Progress::Wait(if self.unreadable().is_some() { RETRY_PAUSE } else { POLL_PAUSE })
    }

    fn unreadable(&self) -> Option<&str> {
        self.damaged.as_ref()?.unreadable.as_deref()
    }

    /// The full copies of the last span that no known damage follows, newest first.
    fn usable_copies<'m>(&self, manifest: &'m Manifest) -> Vec<&'m FullCopy> {
        let damage = self.damaged.as_ref().filter(|damage| damage.backup == manifest.backup);
        let newest = manifest.spans.last().into_iter().flat_map(|span| span.copies.iter().rev());
        newest.filter(|copy| damage.is_none_or(|damage| damage.segment < copy.first_segment)).collect()
    }

    fn span_of(&self, place: Place) -> Result<&BackupSpan, Break> {
        if !place.next.continues_in(self.manifest()) {
            return Err(Break::Replaced);
        }
        // The next span may start with the number after the end of this one.
        let known = place.next.segment.saturating_sub(1).max(place.first_segment);
        let manifest = self.manifest();
        match manifest.spans.iter().find(|span| span.segments().contains(&known)) {
            Some(span) if manifest.writer_of(known) == place.writer => Ok(span),
            None if known < manifest.next_segment => Err(Break::Expired),
            // The store was rolled back, and another process has continued from there with the same numbers.
            _ => Err(Break::Replaced),
        }
    }

    /// Logs a condition that the follower waits out, once.
    fn note_stall(&mut self, trouble: String) {
        if self.trouble.as_ref() != Some(&trouble) {
            tracing::warn!("the follower is stalled, and is retrying: {trouble}");
            self.trouble = Some(trouble);
        }
    }
}
