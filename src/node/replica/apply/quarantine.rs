//! What a replica knows about a poison entry: one that has panicked in apply, or has exceeded the time limit (docs/internals/poison.md).
//!
//! ```text
//!   Clear --panic--> Failed <--panic or timeout-- Retrying --success--> Passed --applied--> Clear
//!     |                 |                            ^
//!     +--timeout--> Overdue        restart: Ahead ---+
//! ```
//!
//! A snapshot that includes the entry leads back to `Clear` from any stage.
//!
//! Invariants: while it is stopped, the replica applies nothing, serves nothing and does not lead. No entry is ever skipped.
//!
//! Outside `Clear`, the commit index is stored at once, because after a restart there may be no leader to supply it. A
//! replay applies earlier poison entries on forks. Otherwise two entries that fail only in place would take turns to
//! fail, one at each start. A retry that loops occupies one CPU until its process ends.

use std::time::Duration;

use crate::net::Moment;
use crate::protocol::reports::poison::{
    ApplyFailure, EntryPlace, EntrySummary, PoisonEntry, PoisonRecord, PoisonStage,
};
use crate::topology::{LogIndex, ReplicaId};

/// A longer gap between two ticks means that the process was paused, and its forks with it.
const TICK_GAP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Quarantine {
    /// Present unless the stage is `Clear`.
    entry: Option<PoisonEntry>,
    stage: PoisonStage,
    /// The indexes of earlier poison entries that this start has yet to replay, in order.
    earlier: Vec<LogIndex>,
    is_sealed: bool,
    has_other_history: bool,
    /// Whether the record on disk is out of date.
    is_unsaved: bool,
    fork: Option<ForkTimer>,
}

/// How long one part has been running on a fork.
#[derive(Clone, Copy, Debug)]
struct ForkTimer {
    place: EntryPlace,
    ticked: Moment,
    elapsed: Duration,
}

impl Quarantine {
    pub fn restored(PoisonRecord { entry, earlier, is_sealed, has_other_history, .. }: PoisonRecord) -> Self {
        let stage = if entry.is_some() { PoisonStage::Ahead } else { PoisonStage::Clear };
        Self { entry, stage, earlier, is_sealed, has_other_history, ..Self::default() }
    }

    pub const fn entry(&self) -> Option<&PoisonEntry> {
        self.entry.as_ref()
    }

    pub const fn stage(&self) -> PoisonStage {
        self.stage
    }

    pub const fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Whether there is an entry or a seal. The replica then keeps its log in memory, for a recovery.
    #[inline]
    pub const fn is_active(&self) -> bool {
        !matches!(self.stage, PoisonStage::Clear) || self.is_sealed
    }

    /// Whether the apply loop has to consult it.
    #[inline]
    pub const fn limits_apply(&self) -> bool {
        self.is_active() || !self.earlier.is_empty()
    }

    #[inline]
    pub const fn is_stopped(&self) -> bool {
        matches!(self.stage, PoisonStage::Retrying | PoisonStage::Failed)
    }

    #[inline]
    pub const fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    /// The last index that may be applied without precautions, if there is a limit.
    #[inline]
    pub fn last_safe_index(&self) -> Option<LogIndex> {
        let ahead = self.entry.as_ref().filter(|_| self.stage == PoisonStage::Ahead).map(|entry| entry.place.index);
        let next = ahead.into_iter().chain(self.earlier.first().copied()).min()?;
        Some(LogIndex(next.0.saturating_sub(1)))
    }

    /// Forgets the earlier entries that the state includes, or all unless it `can_fork`. Returns the index of the next one.
    pub fn next_earlier(&mut self, applied: LogIndex, can_fork: bool) -> Option<LogIndex> {
        self.earlier.retain(|index| *index > applied && can_fork);
        self.earlier.first().copied()
    }

    /// Whether this is the index of the entry.
    pub fn is_at(&self, index: LogIndex) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.place.index == index)
    }

    /// Stops the replica after a panic.
    pub fn note_panic(&mut self, place: EntryPlace, summary: Option<EntrySummary>, is_starting: bool) {
        self.record(PoisonEntry { place, failure: ApplyFailure::Panic, was_starting: is_starting, summary });
        self.stage = PoisonStage::Failed;
    }

    /// Notes that a fork has exceeded the time limit. It keeps running, because it may only be slow.
    pub fn note_timeout(&mut self, place: EntryPlace, summary: Option<EntrySummary>, is_starting: bool) {
        // Forgetting the entry that lies ahead could cost another restart.
        if self.stage == PoisonStage::Ahead {
            return;
        }
        self.record(PoisonEntry { place, failure: ApplyFailure::Timeout, was_starting: is_starting, summary });
        self.stage = if self.is_stopped() { PoisonStage::Failed } else { PoisonStage::Overdue };
    }

    fn record(&mut self, mut entry: PoisonEntry) {
        if let Some(first) = self.entry.as_ref().filter(|first| first.place.index == entry.place.index) {
            // The first attempt may have applied and answered the part at which this one stops.
            let may_have_passed = entry.place < first.place || first.failure != entry.failure;
            entry.was_starting = first.was_starting || may_have_passed;
        }
        self.is_unsaved |= self.entry.as_ref() != Some(&entry);
        self.entry = Some(entry);
    }

    /// Stops the replica before the entry, which it has reached after a restart.
    pub fn begin_retry(&mut self, summary: Option<EntrySummary>) {
        assert_eq!(self.stage, PoisonStage::Ahead, "an entry is retried once per start");
        let entry = self.entry.clone().expect("there is an entry ahead");
        self.record(PoisonEntry { summary, ..entry });
        self.stage = PoisonStage::Retrying;
    }

    pub fn pass(&mut self) {
        assert!(self.is_stopped(), "only a retry passes");
        self.stage = PoisonStage::Passed;
    }

    /// Forgets the entry once the state includes it. Returns it then.
    pub fn note_applied(&mut self, applied: LogIndex) -> Option<PoisonEntry> {
        let entry = self.entry.take_if(|entry| entry.place.index <= applied)?;
        self.stage = PoisonStage::Clear;
        self.is_unsaved = true;
        Some(entry)
    }

    pub const fn has_other_history(&self) -> bool {
        self.has_other_history
    }

    pub const fn note_other_history(&mut self) {
        self.has_other_history = true;
    }

    pub const fn seal(&mut self) {
        self.is_sealed = true;
    }

    /// Leaves the time since the last tick out of the fork's running time.
    pub const fn skip_time(&mut self, now: Moment) {
        if let Some(timer) = &mut self.fork {
            timer.ticked = now;
        }
    }

    /// Times the part that is being retried, or is `on_fork`. Returns it at the tick at which it exceeds the limit.
    pub fn tick(&mut self, on_fork: Option<EntryPlace>, limit: Duration, now: Moment) -> Option<EntryPlace> {
        let retried = self.entry.as_ref().filter(|_| self.stage == PoisonStage::Retrying).map(|entry| entry.place);
        let running = on_fork.or(retried);
        let before = self.fork.take().filter(|timer| Some(timer.place) == running);
        let place = running?;
        let earlier = before.map_or(Duration::ZERO, |timer| timer.elapsed);
        let elapsed = earlier + before.map_or(Duration::ZERO, |timer| now.since(timer.ticked).min(TICK_GAP_MAX));
        self.fork = Some(ForkTimer { place, ticked: now, elapsed });
        (earlier < limit && limit <= elapsed).then_some(place)
    }

    /// The record to store. The file keeps its own list of earlier entries.
    pub fn take_record(&mut self, replica: ReplicaId) -> PoisonRecord {
        self.is_unsaved = false;
        PoisonRecord {
            replica,
            entry: self.entry.clone(),
            earlier: Vec::new(),
            is_sealed: self.is_sealed,
            has_other_history: self.has_other_history,
        }
    }
}
