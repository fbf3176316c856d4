//! The committed entries that a restart has left on disk, because its log is too long for memory (docs/internals/memory.md, M10).
//!
//! The Raft group starts after them, as if they had been compacted. To the replica they are the older part of its backlog, which reads
//! them a chunk at a time.
//!
//! A follower or a backup that needs such an entry gets a snapshot.

use crate::consensus::{Committed, LogEntry};
use crate::storage::{EntryReader, RecoveredEntry, StorageError, UnloadedEntries};
use crate::topology::{LogIndex, Term};

/// A chunk ends with the entry that brings it to this size.
const CHUNK_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub struct Replay {
    unread: UnloadedEntries,
    reader: EntryReader,
    /// What the group has delivered meanwhile.
    later: Vec<Committed>,
    later_bytes: usize,
}

impl Replay {
    /// `None` if there are no entries.
    pub fn new(unread: UnloadedEntries, reader: EntryReader) -> Option<Self> {
        (!unread.is_empty()).then(|| Self { unread, reader, later: Vec::new(), later_bytes: 0 })
    }

    /// The index of the first entry that has not been read.
    pub(in crate::node::replica) fn next_index(&self) -> u64 {
        *self.unread.indexes().expect("a replay ends with its last entry").start()
    }

    /// Keeps entries that come after those on disk.
    pub(super) fn defer(&mut self, committed: &mut Vec<Committed>, bytes: usize) {
        self.later.append(committed);
        self.later_bytes += bytes;
    }

    pub(super) const fn later_bytes(&self) -> usize {
        self.later_bytes
    }

    /// Reads the next chunk, and returns it with what remains of the replay. The last chunk includes the later entries.
    pub(super) fn read_chunk(mut self: Box<Self>) -> Result<(Vec<Committed>, Option<Box<Self>>), StorageError> {
        let indexes = self.unread.indexes().expect("a replay ends with its last entry");
        let mut bytes = 0;
        let fills_chunk = |index: &u64| {
            bytes += self.unread.loaded_bytes(*index);
            bytes >= CHUNK_BYTES
        };
        let last = indexes.clone().find(fills_chunk).unwrap_or(*indexes.end());
        let entries = self.reader.read(&self.unread, *indexes.start()..=last)?;
        let mut chunk = Vec::from_iter(entries.into_iter().map(|entry| Committed::from(&log_entry(entry))));
        self.unread.drop_up_to(last);
        if self.unread.is_empty() {
            chunk.append(&mut self.later);
            return Ok((chunk, None));
        }
        Ok((chunk, Some(self)))
    }
}

pub fn log_entry(entry: RecoveredEntry) -> LogEntry {
    LogEntry { index: LogIndex(entry.index), term: Term(entry.term), kind: entry.kind, data: entry.payload }
}
