//! Tracks what the log still needs: each group's latest state and compaction point, and the segments that hold its entries.
//! It does no I/O, and decides which segments are free and what a checkpoint contains.
//!
//! Invariants: a group's runs are ordered by index, have no gaps, and all lie after its compaction point. A long entry counts as being in
//! the segment of its first piece.

use std::collections::{BTreeMap, VecDeque};

use super::batch::WriteBatch;
use super::format::LogRecord;
use crate::planted::{self, Bug};
use crate::storage::error::StorageError;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    groups: BTreeMap<u64, Group>,
    /// The segment of the first piece of each long entry that is not joined yet, by group and number.
    unjoined: BTreeMap<(u64, u64), u64>,
}

#[derive(Debug, Default)]
struct Group {
    state: Option<Vec<u8>>,
    compacted: LogPosition,
    last_index: u64,
    runs: VecDeque<Run>,
    /// The lowest generation of the runs. It need not be that of the first run, because of long entries.
    oldest: Option<u64>,
}

/// A position in a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The index; zero before the first entry.
    pub index: u64,
    pub term: u64,
}

/// Consecutive entries of a group in one segment.
#[derive(Debug)]
struct Run {
    generation: u64,
    first: u64,
    last: u64,
}

impl Ledger {
    /// Accounts for a record that is written to the segment of this generation.
    pub(super) fn apply(&mut self, record: LogRecord<'_>, generation: u64) -> Result<(), StorageError> {
        match record {
            LogRecord::Entry { group, index, .. } => {
                self.groups
                    .entry(group)
                    .or_default()
                    .append(index, generation)
                    .map_err(|what| StorageError::refused(group, what))?;
            }
            LogRecord::Piece { group, number, offset: 0, .. } => _ = self.unjoined.insert((group, number), generation),
            LogRecord::Piece { .. } => {}
            LogRecord::Join { group, index, term, kind, number, .. } => {
                let first = self.unjoined.remove(&(group, number));
                let first =
                    first.ok_or_else(|| StorageError::refused(group, format!("entry {index} has no pieces")))?;
                let first = if planted::is(Bug::FirstPiecesFreed) { generation } else { first };
                self.apply(LogRecord::Entry { group, index, term, kind, payload: &[] }, first)?;
            }
            LogRecord::State { group, state } => {
                let kept = self.groups.entry(group).or_default().state.get_or_insert_default();
                kept.clear();
                kept.extend_from_slice(state);
            }
            LogRecord::Compact { group, index, term } => {
                self.groups.entry(group).or_default().compact(LogPosition { index, term });
            }
            LogRecord::Reset { group, index, term } => {
                let group = self.groups.entry(group).or_default();
                group.runs.clear();
                group.oldest = None;
                group.compacted = LogPosition { index, term };
                group.last_index = index;
            }
            LogRecord::Forget { group } => {
                self.groups.remove(&group);
                self.unjoined.retain(|(of, _), _| *of != group);
            }
        }
        Ok(())
    }

    /// Restores a recovered group, given the index and segment generation of each entry.
    pub(super) fn restore(
        &mut self,
        group: u64,
        state: Option<&[u8]>,
        compacted: LogPosition,
        entries: impl Iterator<Item = (u64, u64)>,
    ) -> Result<(), String> {
        let group = self.groups.entry(group).or_default();
        group.state = state.map(<[u8]>::to_vec);
        (group.compacted, group.last_index) = (compacted, compacted.index);
        for (index, generation) in entries {
            group.append(index, generation)?;
        }
        Ok(())
    }

    /// The oldest segment that holds an entry that is needed, and the groups that need it.
    pub(super) fn oldest_needed(&self) -> Option<(u64, Vec<u64>)> {
        let pins = self.groups.iter().filter_map(|(id, group)| Some((group.oldest?, *id)));
        let oldest = pins.clone().map(|(generation, _)| generation).min()?;
        Some((oldest, pins.filter(|(generation, _)| *generation == oldest).map(|(_, id)| id).collect()))
    }

    /// The oldest segment that must stay: for an entry, or for the pieces of one that is still being written.
    pub(super) fn oldest_kept(&self) -> Option<u64> {
        self.oldest_needed().map(|(oldest, _)| oldest).into_iter().chain(self.unjoined.values().copied()).min()
    }

    /// Writes the state that a new segment must repeat, so that older segments are needed only for their entries.
    pub(super) fn checkpoint(&self, batch: &mut WriteBatch) {
        for (id, group) in &self.groups {
            if group.compacted != LogPosition::default() {
                batch.compact(*id, group.compacted.index, group.compacted.term);
            }
            if let Some(state) = &group.state {
                batch.state(*id, state);
            }
        }
    }
}

impl Group {
    fn append(&mut self, index: u64, generation: u64) -> Result<(), String> {
        if index <= self.compacted.index {
            return Err(format!("entry {index} is at or below the compacted index {}", self.compacted.index));
        }
        if index > self.last_index + 1 {
            return Err(format!("entry {index} leaves a gap after the last index {}", self.last_index));
        }
        if index <= self.last_index {
            while self.runs.back().is_some_and(|run| run.first >= index) {
                self.runs.pop_back();
            }
            self.find_oldest();
        }
        self.last_index = index;
        match self.runs.back_mut() {
            Some(run) if run.generation == generation => run.last = index,
            Some(run) => {
                run.last = index - 1;
                self.start_run(index, generation);
            }
            None => self.start_run(index, generation),
        }
        Ok(())
    }

    fn start_run(&mut self, index: u64, generation: u64) {
        self.runs.push_back(Run { generation, first: index, last: index });
        self.oldest = Some(self.oldest.map_or(generation, |oldest| oldest.min(generation)));
    }

    fn find_oldest(&mut self) {
        self.oldest = self.runs.iter().map(|run| run.generation).min();
    }

    fn compact(&mut self, position: LogPosition) {
        if position.index <= self.compacted.index {
            return;
        }
        self.compacted = position;
        self.last_index = self.last_index.max(position.index);
        while self.runs.front().is_some_and(|run| run.last <= position.index) {
            self.runs.pop_front();
        }
        self.find_oldest();
        if let Some(run) = self.runs.front_mut() {
            run.first = run.first.max(position.index + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(ledger: &mut Ledger, group: u64, indexes: std::ops::RangeInclusive<u64>, generation: u64) {
        for index in indexes {
            ledger.apply(LogRecord::Entry { group, index, term: 1, kind: 0, payload: b"" }, generation).unwrap();
        }
    }

    #[test]
    fn a_segment_is_needed_until_its_entries_are_compacted_or_replaced() {
        let mut ledger = Ledger::default();
        append(&mut ledger, 1, 1..=10, 1);
        append(&mut ledger, 2, 1..=5, 2);
        append(&mut ledger, 1, 11..=20, 3);
        assert_eq!(ledger.oldest_needed(), Some((1, vec![1])));
        ledger.apply(LogRecord::Compact { group: 1, index: 9, term: 1 }, 3).unwrap();
        assert_eq!(ledger.oldest_needed(), Some((1, vec![1])));
        append(&mut ledger, 1, 10..=10, 3);
        assert_eq!(ledger.oldest_needed(), Some((2, vec![2])), "entry 10 was replaced, and with it those after it");
        append(&mut ledger, 1, 11..=11, 4);
        ledger.apply(LogRecord::Reset { group: 2, index: 50, term: 4 }, 4).unwrap();
        assert_eq!(ledger.oldest_needed(), Some((3, vec![1])));
        append(&mut ledger, 2, 51..=51, 4);
        ledger.apply(LogRecord::Forget { group: 1 }, 4).unwrap();
        assert_eq!(ledger.oldest_needed(), Some((4, vec![2])));
    }

    #[test]
    fn entries_without_a_place_are_refused() {
        let mut ledger = Ledger::default();
        let entry = |index| LogRecord::Entry { group: 7, index, term: 1, kind: 0, payload: b"" };
        let refusal = |ledger: &mut Ledger, index| ledger.apply(entry(index), 1).unwrap_err().to_string();
        assert_eq!(refusal(&mut ledger, 2), "group 7: entry 2 leaves a gap after the last index 0");
        ledger.apply(LogRecord::Reset { group: 7, index: 5, term: 5 }, 1).unwrap();
        assert_eq!(refusal(&mut ledger, 5), "group 7: entry 5 is at or below the compacted index 5");
        ledger.apply(entry(6), 1).unwrap();
    }
}
