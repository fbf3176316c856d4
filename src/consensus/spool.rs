//! The spool: committed entries that have left the log window while a member or a running backup still lacks them.
//!
//! This is the spool's index, without I/O. Entries are grouped into blocks. The caller writes, reads and removes blocks as
//! [`SpoolTask`]s ask, in any order and at any pace, and reports each [`SpoolOutcome`].
//!
//! Invariants:
//! - The blocks have no gap, and the last one ends where the window starts. So only the oldest block can be dropped.
//! - Terms stay in memory: Raft asks for them synchronously.
//! - A block is served from memory until it is written, and is not removed while its write is under way.
//! - Safety never depends on the spool. After any failure it is dropped, and a member that needed it is sent a snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use super::LogEntry;
use crate::topology::{LogIndex, Term};

/// Bytes that an entry takes in a block, in addition to its data.
const ENTRY_OVERHEAD_BYTES: u64 = 16;
/// Maximum number of concurrent block writes per replica.
const WRITES_MAX: usize = 4;
/// Maximum backlog for a slow disk. If more entries arrive above this limit, the spool is dropped so that it cannot exhaust memory.
const UNWRITTEN_BYTES_MAX: u64 = 128 << 20;

/// Consecutive entries that are written and read together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpoolBlock {
    /// The first entry. Unique among all blocks of a replica.
    pub first: LogIndex,
    pub last: LogIndex,
}

/// File I/O for a spool.
#[derive(Debug)]
pub enum SpoolTask {
    Write(SpoolBlock, Arc<[LogEntry]>),
    Read(SpoolBlock),
    Remove(Vec<SpoolBlock>),
}

#[derive(Debug)]
pub enum SpoolOutcome {
    /// The block is in its file.
    Written(SpoolBlock),
    /// The block could not be written, and has no file.
    NotWritten(SpoolBlock),
    /// The entries of the block.
    Read(SpoolBlock, Arc<[LogEntry]>),
    /// The block is missing, damaged or unreadable.
    NotRead(SpoolBlock),
    /// The removal has ended.
    Removed,
}

/// A spool's size, and its counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpoolUsage {
    /// Bytes of all blocks.
    pub bytes: u64,
    /// Of these, the bytes that are not in files yet.
    pub unwritten_bytes: u64,
    /// Above this the oldest blocks are dropped. Zero: nothing is spooled.
    pub limit_bytes: u64,
    /// Bytes that were read back for followers.
    pub read_bytes: u64,
    /// Bytes that were dropped although they were needed: over the limit, or after a failure.
    pub dropped_bytes: u64,
    /// Number of times that the spool was dropped because its disk failed or was too slow.
    pub failures: u64,
}

#[derive(Debug)]
struct Block {
    range: SpoolBlock,
    /// Total size of all earlier blocks, including dropped ones.
    offset: u64,
    bytes: u64,
    /// The entries, until they are in the file.
    unwritten: Option<Arc<[LogEntry]>>,
}

/// The index of one replica's spool.
#[derive(Debug, Default)]
pub(super) struct LogSpool {
    blocks: VecDeque<Block>,
    /// Each term with its first index, beginning at or before [`Self::start`].
    terms: VecDeque<(LogIndex, Term)>,
    /// The offset of the next block.
    end_offset: u64,
    /// The last entry whose write has been issued.
    issued: LogIndex,
    writes: usize,
    /// Blocks that are about to be sent to followers. `None` while the read is in progress.
    fetched: Vec<(SpoolBlock, Option<Arc<[LogEntry]>>)>,
    tasks: Vec<SpoolTask>,
    usage: SpoolUsage,
}

impl LogSpool {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether it has neither blocks nor file operations to hand out.
    pub(super) fn is_idle(&self) -> bool {
        self.blocks.is_empty() && self.tasks.is_empty()
    }

    pub(super) const fn usage(&self) -> SpoolUsage {
        self.usage
    }

    /// The index before the first entry.
    #[inline]
    pub(super) fn start(&self) -> Option<LogIndex> {
        self.blocks.front().map(|block| LogIndex(block.range.first.0 - 1))
    }

    /// The term at an index between [`Self::start`] and the window.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        self.start().filter(|start| *start <= index)?;
        let runs = self.terms.partition_point(|(from, _)| *from <= index);
        Some(self.terms[runs - 1].1)
    }

    /// Takes entries that leave the window. `term_before` is the term of the entry before them. A block ends once it has more than
    /// `block_bytes` of data.
    pub(super) fn append(&mut self, term_before: Term, entries: impl Iterator<Item = LogEntry>, block_bytes: usize) {
        if self.usage.unwritten_bytes > UNWRITTEN_BYTES_MAX {
            self.fail();
        }
        let (mut block, mut data_bytes) = (Vec::new(), 0);
        let mut entries = entries.peekable();
        while let Some(entry) = entries.next() {
            if self.terms.is_empty() {
                self.terms.push_back((LogIndex(entry.index.0 - 1), term_before));
            }
            if self.terms.back().is_some_and(|(_, term)| *term != entry.term) {
                self.terms.push_back((entry.index, entry.term));
            }
            data_bytes += entry.data.len();
            block.push(entry);
            if data_bytes > block_bytes || entries.peek().is_none() {
                self.push(std::mem::take(&mut block), std::mem::take(&mut data_bytes));
            }
        }
        self.limit(self.usage.limit_bytes);
        self.issue_writes();
    }

    fn push(&mut self, entries: Vec<LogEntry>, data_bytes: usize) {
        let range = SpoolBlock { first: entries[0].index, last: entries[entries.len() - 1].index };
        let bytes = data_bytes as u64 + entries.len() as u64 * ENTRY_OVERHEAD_BYTES;
        self.blocks.push_back(Block { range, offset: self.end_offset, bytes, unwritten: Some(entries.into()) });
        self.end_offset += bytes;
        self.usage.bytes += bytes;
        self.usage.unwritten_bytes += bytes;
    }

    fn issue_writes(&mut self) {
        let next = self.place(self.issued.next());
        for block in self.blocks.range(next..).take(WRITES_MAX - self.writes) {
            let entries = block.unwritten.clone().expect("its write was not asked for yet");
            self.tasks.push(SpoolTask::Write(block.range, entries));
            self.issued = block.range.last;
            self.writes += 1;
        }
    }

    /// Sets the limit, and drops the oldest blocks that exceed it.
    pub(super) fn limit(&mut self, bytes: u64) {
        self.usage.limit_bytes = bytes;
        if self.usage.bytes > bytes {
            let before = self.usage.bytes;
            self.drop_oldest(self.blocks.partition_point(|block| self.end_offset - block.offset > bytes));
            self.usage.dropped_bytes += before - self.usage.bytes;
        }
    }

    /// Drops the blocks that have no entry after `index`.
    pub(super) fn release(&mut self, index: LogIndex) {
        self.drop_oldest(self.blocks.partition_point(|block| block.range.last <= index));
    }

    fn fail(&mut self) {
        self.usage.failures += 1;
        self.usage.dropped_bytes += self.usage.bytes;
        self.drop_oldest(self.blocks.len());
    }

    fn drop_oldest(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        let mut files = Vec::new();
        for block in self.blocks.drain(..count) {
            self.usage.bytes -= block.bytes;
            match block.unwritten {
                Some(_) => self.usage.unwritten_bytes -= block.bytes,
                None => files.push(block.range),
            }
        }
        self.tasks.extend((!files.is_empty()).then_some(SpoolTask::Remove(files)));
        match self.start() {
            Some(start) => {
                let runs = self.terms.partition_point(|(from, _)| *from <= start);
                self.terms.drain(..runs - 1);
                self.fetched.retain(|(range, _)| range.last > start);
            }
            None => (self.terms, self.fetched) = Default::default(),
        }
    }

    /// The number of blocks that end before `index`.
    pub(super) fn place(&self, index: LogIndex) -> usize {
        self.blocks.partition_point(|block| block.range.last < index)
    }

    fn holding(&self, index: LogIndex) -> Option<&Block> {
        self.blocks.get(self.place(index)).filter(|block| block.range.first <= index)
    }

    /// Bytes of the blocks that have an entry after `index`.
    pub(super) fn bytes_after(&self, index: LogIndex) -> u64 {
        self.blocks.get(self.place(index.next())).map_or(0, |block| self.end_offset - block.offset)
    }

    /// The entries from `index` to the end of its block, if they are in memory.
    pub(super) fn entries(&self, index: LogIndex) -> Option<&[LogEntry]> {
        let block = self.holding(index)?;
        let fetched = || self.fetched.iter().find(|(range, _)| *range == block.range)?.1.as_ref();
        block.unwritten.as_ref().or_else(fetched)?.get((index.0 - block.range.first.0) as usize..)
    }

    /// The block that must be read to get the entry at `index`.
    pub(super) fn block_to_read(&self, index: LogIndex) -> Option<SpoolBlock> {
        self.holding(index).filter(|_| self.entries(index).is_none()).map(|block| block.range)
    }

    /// Requests reads of the blocks at these [places](Self::place), and frees all other fetched blocks.
    pub(super) fn fetch(&mut self, places: &[usize]) {
        let blocks = places.iter().filter_map(|place| self.blocks.get(*place));
        let wanted = blocks.filter(|block| block.unwritten.is_none()).map(|block| block.range);
        // Pending reads stay listed, so that a stalled disk is not asked for the same block twice.
        self.fetched.retain(|(range, entries)| entries.is_none() || wanted.clone().any(|it| it == *range));
        for range in wanted {
            if self.fetched.iter().all(|(known, _)| *known != range) {
                self.fetched.push((range, None));
                self.tasks.push(SpoolTask::Read(range));
            }
        }
    }

    #[inline]
    pub(super) fn next_task(&mut self) -> Option<SpoolTask> {
        self.tasks.pop()
    }

    /// Handles the result of a task. Its block may have been dropped in the meantime.
    pub(super) fn complete(&mut self, outcome: SpoolOutcome) {
        match outcome {
            SpoolOutcome::Written(range) => {
                self.writes -= 1;
                let place = self.place(range.first);
                match self.blocks.get_mut(place).filter(|block| block.range == range) {
                    Some(block) => {
                        block.unwritten = None;
                        self.usage.unwritten_bytes -= block.bytes;
                    }
                    None => self.tasks.push(SpoolTask::Remove(vec![range])),
                }
            }
            SpoolOutcome::Read(range, entries) => {
                self.usage.read_bytes += self.holding(range.first).map_or(0, |block| block.bytes);
                if let Some((_, fetched)) = self.fetched.iter_mut().find(|(known, _)| *known == range) {
                    *fetched = Some(entries);
                }
            }
            SpoolOutcome::NotWritten(range) | SpoolOutcome::NotRead(range) => {
                self.writes -= usize::from(matches!(outcome, SpoolOutcome::NotWritten(_)));
                if self.holding(range.first).is_some() {
                    self.fail();
                }
            }
            SpoolOutcome::Removed => {}
        }
        self.issue_writes();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Entries of 100 bytes each, in blocks of two. An entry's term is a tenth of its index.
    fn append(spool: &mut LogSpool, indexes: std::ops::Range<u64>) {
        let data = Bytes::from(vec![0; 100 - ENTRY_OVERHEAD_BYTES as usize]);
        let entry = |index| LogEntry { index: LogIndex(index), term: Term(index / 10), kind: 0, data: data.clone() };
        spool.append(Term((indexes.start - 1) / 10), indexes.map(entry), 100);
    }

    fn limited(bytes: u64) -> LogSpool {
        let mut spool = LogSpool::default();
        spool.limit(bytes);
        spool
    }

    #[test]
    fn the_oldest_blocks_are_dropped_at_the_limit_and_the_rest_keeps_its_terms() {
        let mut spool = limited(2_000);
        append(&mut spool, 10..20);
        assert_eq!([8, 9, 10].map(|index| spool.term(LogIndex(index))), [None, Some(Term(0)), Some(Term(1))]);
        append(&mut spool, 20..40);
        assert_eq!((spool.start(), spool.usage().dropped_bytes), (Some(LogIndex(19)), 1_000));
        let terms = [18, 19, 20, 39].map(|index| spool.term(LogIndex(index)).map(|term| term.0));
        assert_eq!(terms, [None, Some(1), Some(2), Some(3)]);
        spool.release(LogIndex(36));
        assert_eq!((spool.start(), spool.bytes_after(LogIndex(37))), (Some(LogIndex(35)), 200));
    }

    #[test]
    fn a_block_that_is_dropped_during_its_write_is_removed_afterwards() {
        let mut spool = limited(10_000);
        append(&mut spool, 10..30);
        let writes: Vec<_> = std::iter::from_fn(|| spool.next_task()).collect();
        assert_eq!(writes.len(), WRITES_MAX);
        spool.release(LogIndex(29));
        assert!(spool.next_task().is_none());
        for task in writes {
            let SpoolTask::Write(range, _) = task else { panic!("{task:?}") };
            spool.complete(SpoolOutcome::Written(range));
            assert!(matches!(spool.next_task(), Some(SpoolTask::Remove(blocks)) if blocks == [range]));
        }
        assert_eq!(spool.usage(), SpoolUsage { limit_bytes: 10_000, ..SpoolUsage::default() });
    }

    #[test]
    fn a_disk_that_hangs_does_not_exhaust_the_memory() {
        let (mut spool, data) = (limited(u64::MAX), Bytes::from(vec![0; 1 << 20]));
        for index in 1..1_000 {
            let entry = LogEntry { index: LogIndex(index), term: Term(1), kind: 0, data: data.clone() };
            spool.append(Term(1), std::iter::once(entry), 100);
            assert!(spool.usage().bytes < UNWRITTEN_BYTES_MAX + (2 << 20));
        }
        assert_eq!((spool.usage().failures, spool.tasks.len()), (7, WRITES_MAX));
    }
}
