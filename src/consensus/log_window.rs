//! The in-memory part of a group's log, from which Raft reads entries.
//!
//! Entries share their bytes with the messages that brought them. The window's start moves with [`LogWindow::compact`]:
//! older entries that are still needed go to the spool, and a follower that needs more than that is sent a snapshot. The log on disk may
//! go back further; only a restart reads it.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{Entry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use super::codec::entry_type;
use super::spool::LogSpool;
use super::{HardState, SnapshotPoint};
use crate::topology::{LogIndex, Term};

/// The window never shrinks its capacity below this many entries.
const ROOM_ENTRIES_MIN: usize = 4096;

/// One entry, as stored in the on-disk log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub index: LogIndex,
    /// The term it was proposed in.
    pub term: Term,
    /// Zero for data. Other values are membership changes.
    pub kind: u8,
    pub data: Bytes,
}

impl LogEntry {
    pub(super) fn of(entry: Entry) -> Self {
        let kind = entry.get_entry_type() as u8;
        Self { index: LogIndex(entry.index), term: Term(entry.term), kind, data: entry.data }
    }

    /// Converts to a raft-rs entry. `None` if the kind is unknown.
    pub(super) fn into_raft(self) -> Option<Entry> {
        let mut entry = Entry { term: self.term.0, index: self.index.0, data: self.data, ..Entry::default() };
        entry.set_entry_type(entry_type(self.kind)?);
        Some(entry)
    }
}

/// The storage that raft-rs reads.
#[derive(Debug)]
pub(super) struct LogWindow {
    /// The index and term before the first entry, and the members that raft-rs starts with.
    start: SnapshotPoint,
    /// The applied point, which is the position of any snapshot sent to a follower.
    applied: SnapshotPoint,
    hard_state: HardState,
    entries: VecDeque<Entry>,
    entries_bytes: usize,
    /// The term of the last entry, or of `start`.
    last_term: Term,
    /// The entries up to `start` that are still needed.
    pub(super) spool: LogSpool,
    /// Whether a block that is not in memory yields no entries instead of an error, so that an empty append is sent.
    pub(super) probes: bool,
}

impl LogWindow {
    pub(super) fn new(start: SnapshotPoint, hard_state: HardState) -> Self {
        let (entries, spool) = (VecDeque::new(), LogSpool::default());
        let (applied, last_term) = (start.clone(), start.term);
        Self { applied, start, hard_state, entries, entries_bytes: 0, last_term, spool, probes: false }
    }

    /// Appends entries, the first of which may replace an old tail.
    ///
    /// Invariant: no gap. raft-rs never makes one.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        self.last_term = Term(last.term);
        assert!(first.index <= self.last() + 1 && first.index > self.start.index.0, "a gap in the log");
        let keep = (first.index - self.start.index.0 - 1) as usize;
        let replaced: usize = self.entries.drain(keep..).map(|e| e.data.len()).sum();
        self.entries_bytes -= replaced;
        self.entries_bytes += entries.iter().map(|e| e.data.len()).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Removes the entries up to `index`, which must be applied. Those after `unneeded` go to the spool, in blocks of `block_bytes`.
    pub(super) fn compact(&mut self, index: LogIndex, unneeded: LogIndex, block_bytes: usize) {
        let index = index.0.min(self.applied.index.0);
        if index <= self.start.index.0 {
            return;
        }
        let Ok(term) = self.term(index) else { return };
        let count = (index - self.start.index.0) as usize;
        let spooled_after = unneeded.0.clamp(self.start.index.0, index);
        let Ok(term_before) = self.term(spooled_after) else { return };
        self.spool.release(unneeded);
        let mut dropped = 0;
        let removed = self.entries.drain(..count).inspect(|entry| dropped += entry.data.len());
        let spooled = removed.filter(|entry| entry.index > spooled_after).map(LogEntry::of);
        self.spool.append(Term(term_before), spooled, block_bytes);
        self.entries_bytes -= dropped;
        // A restart loads all entries since the last snapshot, possibly millions, so release the excess capacity.
        let room = (2 * self.entries.len()).max(ROOM_ENTRIES_MIN);
        if self.entries.capacity() > 2 * room {
            self.entries.shrink_to(room);
        }
        (self.start.index, self.start.term) = (LogIndex(index), Term(term));
    }

    /// Resets the window to start after a snapshot.
    pub(super) fn install(&mut self, point: SnapshotPoint) {
        self.applied = point.clone();
        self.last_term = point.term;
        self.start = point;
        self.entries.clear();
        self.entries_bytes = 0;
        self.spool.release(LogIndex(u64::MAX));
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(super) fn set_applied(&mut self, index: LogIndex, term: Term) {
        (self.applied.index, self.applied.term) = (index, term);
    }

    pub(super) fn set_members(&mut self, members: super::Members) {
        self.applied.members = members;
    }

    pub(super) const fn applied(&self) -> &SnapshotPoint {
        &self.applied
    }

    pub(super) const fn bytes(&self) -> usize {
        self.entries_bytes
    }

    /// The index before the first entry in memory.
    pub(super) const fn window_start(&self) -> LogIndex {
        self.start.index
    }

    /// The index before the first entry that can be sent.
    #[inline]
    pub(super) fn log_start(&self) -> LogIndex {
        self.spool.start().unwrap_or(self.start.index)
    }

    /// Bytes of the entries after `after`, up to `last`.
    pub(super) fn bytes_between(&self, after: LogIndex, last: LogIndex) -> u64 {
        let place = |index: LogIndex| (index.0.clamp(self.start.index.0, self.last()) - self.start.index.0) as usize;
        let in_window = self.entries.range(place(after)..place(last.max(after))).map(|entry| entry.data.len() as u64);
        self.spool.bytes_after(after).saturating_sub(self.spool.bytes_after(last)) + in_window.sum::<u64>()
    }

    /// The rest of a block of the spool, from `low` and before `high`.
    #[cold]
    fn spooled_entries(&self, low: u64, high: u64, context: &GetEntriesContext) -> raft::Result<Vec<Entry>> {
        const COMPACTED: Error = Error::Store(StorageError::Compacted);
        match self.spool.entries(LogIndex(low)) {
            Some(entries) => {
                let entries = entries.iter().take((high - low) as usize).cloned().map(LogEntry::into_raft);
                entries.collect::<Option<_>>().ok_or(COMPACTED)
            }
            None if low <= self.log_start().0 || !context.can_async() => Err(COMPACTED),
            None if self.probes => Ok(Vec::new()),
            None => Err(Error::Store(StorageError::LogTemporarilyUnavailable)),
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.start.index.0 + self.entries.len() as u64
    }

    pub(super) fn entry(&self, index: LogIndex) -> Option<(Term, Bytes)> {
        self.get(index).map(|entry| (Term(entry.term), entry.data.clone()))
    }

    pub(super) fn get(&self, index: LogIndex) -> Option<&Entry> {
        let place = index.0.checked_sub(self.start.index.0 + 1)?;
        self.entries.get(usize::try_from(place).ok()?)
    }

    pub(super) fn entries_after(&self, index: LogIndex) -> impl Iterator<Item = LogEntry> {
        let before = index.0.saturating_sub(self.start.index.0) as usize;
        self.entries.iter().skip(before).cloned().map(LogEntry::of)
    }

    /// The compaction index, at most `last`, that leaves at most `bytes_max` of entries. Linear in the entries removed.
    pub(super) fn cut_for(&self, bytes_max: usize, last: LogIndex) -> LogIndex {
        let mut bytes = self.entries_bytes;
        let mut index = self.start.index.0;
        for entry in &self.entries {
            if bytes <= bytes_max || entry.index > last.0 {
                break;
            }
            bytes -= entry.data.len();
            index = entry.index;
        }
        LogIndex(index)
    }
}

impl Storage for LogWindow {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let HardState { term, vote, commit } = self.hard_state;
        let mut hard = raft::eraftpb::HardState::default();
        hard.set_term(term.0);
        hard.set_vote(vote.0);
        hard.set_commit(commit.0);
        Ok(RaftState::new(hard, self.start.members.to_conf_state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.start.index.0 {
            return self.spooled_entries(low, high, &context);
        }
        let from = (low - self.start.index.0 - 1) as usize;
        let to = (high - self.start.index.0 - 1) as usize;
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let within = self.entries.range(from..to).enumerate().take_while(|(position, entry)| {
            bytes += entry.data.len() as u64 + 32;
            *position == 0 || bytes <= bytes_max
        });
        Ok(within.map(|(_, entry)| entry.clone()).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start.index.0 {
            return Ok(self.start.term.0);
        }
        if index < self.start.index.0 {
            return self.spool.term(LogIndex(index)).map(|term| term.0).ok_or(Error::Store(StorageError::Compacted));
        }
        // The usual cases need no entry, which would be a cache miss. Terms never decrease along a log.
        let is_in_last_term =
            self.applied.term == self.last_term && (self.applied.index.0..=self.last()).contains(&index);
        if is_in_last_term || index == self.applied.index.0 {
            return Ok(self.applied.term.0);
        }
        let entry = self.entries.get((index - self.start.index.0 - 1) as usize);
        entry.map(|e| e.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log_start().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        if self.applied.index.0 < request_index {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(self.applied.to_snapshot())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::ReplicaId;

    #[test]
    fn a_cut_leaves_what_was_asked_for_and_what_lies_behind_the_last_that_may_go() {
        let mut window = LogWindow::new(SnapshotPoint::birth([ReplicaId(1)]), HardState::default());
        let first = window.start.index.0 + 1;
        let entry = |index| Entry { index, data: vec![0; 100].into(), ..Entry::default() };
        window.append(&(first..first + 10).map(entry).collect::<Vec<_>>());
        assert_eq!(window.cut_for(300, LogIndex(u64::MAX)), LogIndex(first + 6));
        assert_eq!(window.cut_for(300, LogIndex(first + 2)), LogIndex(first + 2), "a member still needs the others");
        assert_eq!(window.cut_for(2000, LogIndex(u64::MAX)), window.start.index);
        window.applied.index = LogIndex(first + 9);
        window.compact(LogIndex(first + 2), LogIndex(u64::MAX), 0);
        assert_eq!((window.bytes(), window.start.index), (700, LogIndex(first + 2)));
    }
}
