//! The backlog of committed entries that builds up when scripts exhaust their [time](ScriptPace) budget, or behind a
//! [fork](crate::node::forks), or while keys are fetched from [disk](crate::node::tier). After a restart, its older part may still be
//! [on disk](super::replay).
//!
//! The entry that has to wait holds up everything behind it in its shard's log. The Raft group counts these entries as applied, although
//! the state machine has not applied them.
//!
//! Invariants, while there is a backlog:
//! - No read is executed speculatively, and a snapshot waits for an entry boundary: the state may be in the middle of a pack (a batched
//!   entry).
//! - A new leader accepts no request before it has applied all entries of earlier terms.
//! - No more scripts are proposed, if scripts have caused it.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;

use super::replay::Replay;
use crate::consensus::Committed;
use crate::keyspace::{SlowLimit, unpack};
use crate::net::Moment;
use crate::node::limits::script_pace::ScriptPace;
use crate::planted::{self, Bug};
use crate::protocol::reports::poison::EntryPlace;
use crate::storage::StorageError;
use crate::topology::{LogIndex, Term};

/// A replica with more than this behind the first entry of its backlog accepts no more entries.
const BYTES_MAX: usize = 64 << 20;
const BYTES_WHILE_SHORT_MAX: usize = 256 << 10;
/// A follower that has waited so long for its disk leaves reads to the leader.
const DISK_WAIT_MAX: Duration = Duration::from_millis(5);

/// Committed entries that have not been applied yet.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The node's shared time budget for scripts.
    pace: ScriptPace,
    steps: SlowLimit,
    entries: Vec<Committed>,
    /// What follows `entries`, which are then not empty.
    replay: Option<Box<Replay>>,
    /// Whether a chunk of the replay was read since the last run.
    has_new_chunk: bool,
    /// The index and part of the first entry, while it is being applied on a fork.
    on_fork: Option<(LogIndex, u32)>,
    is_behind_scripts: bool,
    /// Whether entries behind the first were dropped, so that only a snapshot can end the backlog.
    is_cut: bool,
    /// Since when the backlog has existed, if it has waited for the disk.
    cold_since: Option<Moment>,
    /// The last index and part whose keys have been fetched ahead.
    prefetched: (LogIndex, usize),
    /// How many parts of the first entry have been applied.
    parts_applied: usize,
    bytes: usize,
    /// The term of the last fully applied entry, if any.
    applied_term: Option<Term>,
    /// Whether apply stops at the end of the current entry, for a snapshot.
    pauses: bool,
    /// The script steps of this replica that have been charged to the node's budget.
    charged_steps: Cell<u64>,
    ran_at: Cell<u64>,
}

/// The entries that one run of the apply loop may work on.
pub(in crate::node::replica) struct Run {
    /// How many entries it may apply.
    pub entries: usize,
    /// How many parts of the first have been applied before.
    pub parts_applied: usize,
    had_backlog: bool,
}

impl Backlog {
    pub(in crate::node::replica) fn configure(&mut self, pace: ScriptPace, slow_steps: u64) {
        self.pace = pace;
        self.steps = SlowLimit::new(slow_steps);
    }

    pub(in crate::node::replica) fn begin_replay(&mut self, replay: Replay) {
        assert!(self.is_empty(), "the entries on disk come first");
        self.replay = Some(Box::new(replay));
    }

    /// Reads the next entries from disk if all earlier ones are applied. After an error, the rest of the backlog is gone.
    #[inline]
    pub(in crate::node::replica) fn continue_replay(&mut self) -> Result<(), StorageError> {
        let Some(replay) = self.replay.take_if(|_| self.entries.is_empty()) else { return Ok(()) };
        (self.entries, self.replay) = replay.read_chunk()?;
        self.bytes = bytes_of(&self.entries);
        self.has_new_chunk = true;
        Ok(())
    }

    /// Whether the last run has ended only because the next entries were on disk, so that another should follow at once.
    #[inline]
    pub const fn take_new_chunk(&mut self) -> bool {
        std::mem::replace(&mut self.has_new_chunk, false)
    }

    /// Makes all entries wait for the next turn.
    pub fn end_turn(&self) {
        self.steps.exhaust();
    }

    /// Whether entries wait because this turn has done enough work.
    #[inline]
    pub fn awaits_next_turn(&self) -> bool {
        self.steps.ends_turn() && !self.is_empty() && !self.is_on_fork()
    }

    /// The threshold for slow commands.
    #[inline]
    pub(in crate::node::replica) const fn steps(&self) -> &SlowLimit {
        &self.steps
    }

    /// Whether a write is being applied on a fork, which will replace the state.
    #[inline]
    pub const fn is_on_fork(&self) -> bool {
        self.on_fork.is_some()
    }

    /// Notes that the next entry goes to a fork. Returns its index and part, and its data.
    pub(in crate::node::replica) fn begin_fork(&mut self) -> Option<((LogIndex, u32), Bytes)> {
        let first = self.entries.first()?;
        let data = first.data.slice_ref(unpack(&first.data).nth(self.parts_applied)?.ok()?);
        Some((*self.on_fork.insert((first.index, self.parts_applied as u32)), data))
    }

    /// Returns whether the backlog was waiting for the fork of this entry. It is not if a snapshot has been installed since (C10).
    pub(in crate::node::replica) fn end_fork(&mut self, place: (LogIndex, u32)) -> bool {
        self.on_fork.take_if(|awaited| *awaited == place).is_some()
    }

    /// Whether the last run stopped because the script budget was spent.
    pub(in crate::node::replica) const fn is_behind_scripts(&self) -> bool {
        self.is_behind_scripts
    }

    pub(in crate::node::replica) const fn set_behind_scripts(&mut self, is_behind: bool) {
        self.is_behind_scripts = is_behind;
    }

    pub(in crate::node::replica) fn note_cold(&mut self, now: Moment) {
        self.cold_since = self.cold_since.or(Some(now)).filter(|_| !self.is_empty());
    }

    #[inline]
    pub(in crate::node::replica) fn is_stuck_on_disk(&self, now: Moment) -> bool {
        self.cold_since.is_some_and(|since| now.since(since) >= DISK_WAIT_MAX)
    }

    /// The first part, and those among the next `most` that no earlier call has returned.
    pub(in crate::node::replica) fn parts_to_fetch_for(&mut self, most: usize) -> Vec<(LogIndex, Bytes)> {
        let parts =
            self.entries.iter().flat_map(|entry| unpack(&entry.data).enumerate().map(move |part| (entry, part)));
        let mut found = Vec::new();
        for (entry, (number, data)) in parts.skip(self.parts_applied).take(most) {
            if let Ok(data) = data
                && !data.is_empty()
                && (found.is_empty() || (entry.index, number) > self.prefetched)
            {
                self.prefetched = self.prefetched.max((entry.index, number));
                found.push((entry.index, entry.data.slice_ref(data)));
            }
        }
        found
    }

    pub const fn is_pausing(&self) -> bool {
        self.pauses
    }

    /// Adds entries to the backlog.
    pub(in crate::node::replica) fn append(&mut self, committed: &mut Vec<Committed>) {
        let bytes = bytes_of(committed);
        if let Some(replay) = self.replay.as_mut().filter(|_| !planted::is(Bug::ReplayOvertaken)) {
            return replay.defer(committed, bytes);
        }
        self.bytes += bytes;
        self.entries.append(committed);
    }

    /// Drops all entries but the first, which marks how far the state got.
    pub(in crate::node::replica) fn cut(&mut self) {
        self.entries.truncate(1);
        self.replay = None;
        self.bytes = bytes_of(&self.entries);
        self.is_cut = true;
    }

    pub(in crate::node::replica) const fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Whether all committed entries have been applied.
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the backlog is too large to accept more entries.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.exceeds(BYTES_MAX)
    }

    /// The same for a follower, whose node may be short of memory.
    #[inline]
    pub fn refuses_entries(&self, is_short: bool) -> bool {
        self.exceeds(if is_short { BYTES_WHILE_SHORT_MAX } else { BYTES_MAX })
    }

    #[inline]
    fn exceeds(&self, bytes_max: usize) -> bool {
        let bytes = self.bytes + self.replay.as_ref().map_or(0, |replay| replay.later_bytes());
        bytes > bytes_max && bytes - self.entries.first().map_or(0, |first| first.data.len()) > bytes_max
    }

    /// Whether a pack is partly applied.
    pub const fn is_within_entry(&self) -> bool {
        self.parts_applied > 0
    }

    /// Applies nothing beyond the current entry until [`Self::resume`]. Under constant load a backlog may never become empty.
    pub const fn pause_after_entry(&mut self) {
        self.pauses = true;
    }

    /// Ends the pause. Returns whether there was one.
    pub const fn resume(&mut self) -> bool {
        std::mem::replace(&mut self.pauses, false)
    }

    /// The index and term of the first entry that is not fully applied.
    pub(in crate::node::replica) fn first(&self) -> Option<(LogIndex, Term)> {
        self.entries.first().map(|entry| (entry.index, entry.term))
    }

    pub(in crate::node::replica) fn first_entry(&self) -> Option<&Committed> {
        self.entries.first()
    }

    /// The first part that is not applied.
    pub(in crate::node::replica) fn next_place(&self) -> Option<EntryPlace> {
        self.entries.first().map(|entry| EntryPlace { index: entry.index, part: self.parts_applied as u32 })
    }

    /// Orders the node's replicas by when they last ran a script. Higher is more recent.
    pub const fn ran_at(&self) -> u64 {
        self.ran_at.get()
    }

    /// Drops the backlog after a snapshot that includes it was installed.
    pub(in crate::node::replica) fn clear(&mut self) {
        let on_fork = self.on_fork.filter(|_| planted::is(Bug::StaleForkAdopted));
        let steps = SlowLimit::new(self.steps.slow_steps());
        *self = Self { on_fork, pace: self.pace.clone(), steps, ..Self::default() };
    }

    pub(in crate::node::replica) const fn applied_term(&self) -> Option<Term> {
        self.applied_term
    }

    /// Moves the backlog to the front of `committed`, to be applied up to the index `last`.
    pub(in crate::node::replica) fn begin_run(
        &mut self,
        committed: &mut Vec<Committed>,
        last: Option<LogIndex>,
    ) -> Run {
        debug_assert!(!self.is_cut, "entries are applied without a gap");
        let had_backlog = !self.is_empty();
        if had_backlog {
            self.append(committed);
            std::mem::swap(&mut self.entries, committed);
        }
        let parts_applied = std::mem::take(&mut self.parts_applied);
        let entries = if self.pauses { usize::from(parts_applied > 0) } else { committed.len() };
        let entries = last.map_or(entries, |last| committed[..entries].partition_point(|entry| entry.index <= last));
        Run { entries, parts_applied, had_backlog }
    }

    /// Takes back the entries that were not applied, and empties `committed`. `deferred` is the index and part at which the run stopped.
    pub(in crate::node::replica) fn end_run(
        &mut self,
        run: &Run,
        deferred: Option<(LogIndex, u32)>,
        committed: &mut Vec<Committed>,
    ) {
        if let Some((index, part)) = deferred.or_else(|| committed.get(run.entries).map(|entry| (entry.index, 0))) {
            let (done, left) = committed.split_at(committed.partition_point(|entry| entry.index < index));
            self.bytes = if run.had_backlog { self.bytes - bytes_of(done) } else { bytes_of(left) };
            self.applied_term = done.last().map(|entry| entry.term).or(self.applied_term);
            committed.drain(..done.len());
            (self.entries, self.parts_applied) = (std::mem::take(committed), part as usize);
        } else if let Some(last) = committed.last() {
            (self.bytes, self.applied_term, self.cold_since) = (0, Some(last.term), None);
        }
        committed.clear();
    }

    /// Whether the node's budget allows running a script.
    #[inline]
    pub(in crate::node::replica) fn may_run_scripts(&self) -> bool {
        self.pace.has_room()
    }

    /// Charges the node's budget up to `steps`, the total that this replica's scripts have taken.
    #[inline]
    pub(in crate::node::replica) fn charge(&self, steps: u64) {
        if steps > self.charged_steps.get() {
            self.ran_at.set(self.pace.spend(steps - self.charged_steps.replace(steps)));
        }
    }
}

fn bytes_of(entries: &[Committed]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
}
