//! Decides which of a replica's logged entries are in memory when it starts (docs/internals/memory.md, M10).
//!
//! A replica with a poison entry or without a state loads its whole log, which a recovery or a relay needs.

use crate::consensus::{LogEntry, SnapshotPoint};
use crate::node::replica::{Replay, log_entry};
use crate::planted::{self, Bug};
use crate::storage::{EntryReader, RecoveredGroup, StorageError, UnloadedEntries};
use crate::topology::{LogIndex, Term};

/// A replica's log after its snapshot.
pub(super) struct LogAfterSnapshot {
    /// The position after which `entries` begin. Its members are the snapshot's.
    pub start: SnapshotPoint,
    pub entries: Vec<LogEntry>,
    /// The entries between the snapshot and `start`.
    pub replay: Option<Replay>,
    /// The membership changes among those.
    pub changes: Vec<LogEntry>,
}

impl LogAfterSnapshot {
    pub const fn empty(start: SnapshotPoint) -> Self {
        Self { start, entries: Vec::new(), replay: None, changes: Vec::new() }
    }

    /// Whether the log has the snapshot's term at its index. Otherwise the logged entries were never committed, and the log must restart
    /// after the snapshot.
    pub fn continues(snapshot: &SnapshotPoint, logged: &RecoveredGroup) -> bool {
        let index = snapshot.index.0;
        let loaded_term = || logged.entries.iter().find(|entry| entry.index == index).map(|entry| entry.term);
        let compacted_term = (logged.compacted.index == index).then_some(logged.compacted.term);
        compacted_term.or_else(loaded_term).or_else(|| logged.unloaded.term(index)) == Some(snapshot.term.0)
    }

    /// Takes the entries that recovery has loaded.
    pub fn of_loaded(snapshot: SnapshotPoint, logged: RecoveredGroup) -> Self {
        let after = logged.entries.into_iter().filter(|entry| entry.index > snapshot.index.0);
        let entries = after.map(log_entry).collect();
        Self { entries, ..Self::empty(snapshot) }
    }

    /// Loads the entries after `committed`, which a leader may still replace, and as many before them as fit into `bytes_max`. Lagging
    /// followers are likely to need those.
    pub fn of_unloaded(
        snapshot: SnapshotPoint,
        mut unloaded: UnloadedEntries,
        reader: &EntryReader,
        committed: LogIndex,
        bytes_max: u64,
    ) -> Result<Self, StorageError> {
        unloaded.drop_up_to(snapshot.index.0);
        let Some(indexes) = unloaded.indexes() else { return Ok(Self::empty(snapshot)) };
        let mut bytes = 0_u64;
        let stays_on_disk = |index: &u64| {
            bytes += unloaded.loaded_bytes(*index);
            bytes > bytes_max && (*index <= committed.0 || planted::is(Bug::UncommittedEntryReplayed))
        };
        let last_on_disk = indexes.clone().rev().find(stays_on_disk).unwrap_or(snapshot.index.0);
        let entries = reader.read(&unloaded, last_on_disk + 1..=*indexes.end())?.into_iter().map(log_entry).collect();
        unloaded.truncate(last_on_disk + 1);
        let mut changes = Vec::new();
        for index in unloaded.special() {
            changes.extend(reader.read(&unloaded, index..=index)?.into_iter().map(log_entry));
        }
        let term = unloaded.term(last_on_disk).map_or(snapshot.term, Term);
        let start = SnapshotPoint { index: LogIndex(last_on_disk), term, members: snapshot.members };
        Ok(Self { start, entries, replay: Replay::new(unloaded, reader.clone()), changes })
    }
}
