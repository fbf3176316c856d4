//! An engine's records on their way to the log, and what waits for them to be durable.
//!
//! All shards of a node share the log, so a batch with a 60 MiB entry would hold up their writes. A *long* entry is therefore written in
//! pieces, over several batches. The pieces mean nothing until a record joins them. Meanwhile its shard's records are *delayed*, and later
//! added to one batch together, so a crash never leaves a part of what Raft asked to be written at once.
//!
//! Invariants:
//! - At most one batch is being written. The next one accumulates meanwhile.
//! - A shard's records, and the messages that wait for them, keep their order.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::consensus::{LogEntry, PendingMessages};
use crate::planted::{self, Bug};
use crate::storage::WriteBatch;
use crate::topology::ShardId;

/// A batch takes at least this fraction of the long entries that wait.
const BACKLOG_BATCHES: usize = 32;

/// What may happen only once a batch is durable.
#[derive(Default)]
pub struct AfterSync {
    /// Acknowledgments and votes.
    pub messages: Vec<(ShardId, PendingMessages)>,
    /// The shards whose logs the batch drops.
    pub forgotten: Vec<ShardId>,
}

/// The part of a long entry that has not been added to a batch yet.
struct LongEntry {
    number: u64,
    offset: usize,
    data: Bytes,
}

/// Records of one shard that wait for the pieces of their long entries, and for the shard's earlier delayed records.
struct Delayed {
    shard: ShardId,
    long: VecDeque<LongEntry>,
    records: WriteBatch,
    messages: Vec<PendingMessages>,
    /// Whether pieces have been written. It then takes no more records, or a stream of long entries would never become durable.
    has_begun: bool,
}

impl Delayed {
    fn bytes(&self) -> usize {
        self.records.len() + self.long.iter().map(|entry| entry.data.len()).sum::<usize>()
    }

    /// Adds pieces of up to `bytes_max` in total to the batch, and returns their size.
    fn add_pieces(&mut self, batch: &mut WriteBatch, bytes_max: usize) -> usize {
        let mut added = 0;
        while added < bytes_max
            && let Some(entry) = self.long.front_mut()
        {
            let piece = entry.data.split_to(entry.data.len().min(bytes_max - added));
            batch.piece(self.shard.0, entry.number, entry.offset as u64, &piece);
            self.has_begun = true;
            entry.offset += piece.len();
            added += piece.len();
            if entry.data.is_empty() {
                self.long.pop_front();
            }
        }
        added
    }
}

#[derive(Default)]
pub struct LogBuffer {
    batch: WriteBatch,
    /// Requests received since the last batch was taken.
    requests: usize,
    accumulating: AfterSync,
    in_flight: Option<AfterSync>,
    /// The size above which an entry is long, and the least that the pieces in one batch may have. `None` if no entry is long.
    piece_bytes: Option<usize>,
    /// The size of the pieces in the last batch, and of everything else that the node wrote with them.
    written_piece_bytes: usize,
    other_bytes: usize,
    delayed: VecDeque<Delayed>,
    long_entries: u64,
}

impl LogBuffer {
    /// From now on, writes entries above this size in pieces.
    pub const fn split_above(&mut self, bytes: usize) {
        assert!(bytes > 0);
        self.piece_bytes = Some(bytes);
    }

    fn is_long(&self, entry: &LogEntry) -> bool {
        self.piece_bytes.is_some_and(|bytes| entry.data.len() > bytes)
    }

    pub fn is_delayed(&self, shard: ShardId) -> bool {
        self.delayed.iter().any(|delayed| delayed.shard == shard)
    }

    /// The delayed records that take a shard's new ones.
    #[cold]
    fn delay(&mut self, shard: ShardId) -> &mut Delayed {
        let last = self.delayed.iter().rposition(|delayed| delayed.shard == shard);
        let position = last.filter(|position| !self.delayed[*position].has_begun).unwrap_or_else(|| {
            let (long, records, messages) = Default::default();
            self.delayed.push_back(Delayed { shard, long, records, messages, has_begun: false });
            self.delayed.len() - 1
        });
        &mut self.delayed[position]
    }

    /// Where a shard's next records belong. All that are added before the next [`Self::begin_write`] become durable atomically.
    #[inline]
    pub fn records_of(&mut self, shard: ShardId) -> &mut WriteBatch {
        let is_delayed = self.is_delayed(shard) && !planted::is(Bug::RecordsOvertakeLongEntry);
        if is_delayed { &mut self.delay(shard).records } else { &mut self.batch }
    }

    /// Call this before adding any of the records that belong with these entries.
    #[inline]
    pub fn expect(&mut self, shard: ShardId, entries: &[LogEntry]) {
        if entries.iter().any(|entry| self.is_long(entry)) {
            self.delay(shard);
        }
    }

    /// Adds an entry that was [expected](Self::expect).
    #[inline]
    pub fn add_entry(&mut self, shard: ShardId, entry: LogEntry) {
        if !self.is_long(&entry) {
            return self.records_of(shard).entry(shard.0, entry.index.0, entry.term.0, entry.kind, &entry.data);
        }
        debug_assert!(self.is_delayed(shard), "a long entry is expected");
        self.long_entries += 1;
        let number = self.long_entries;
        let delayed = self.delay(shard);
        delayed.records.join(shard.0, entry.index.0, entry.term.0, entry.kind, (number, entry.data.len() as u64));
        delayed.long.push_back(LongEntry { number, offset: 0, data: entry.data });
    }

    /// The size of the records whose writing has not begun.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.batch.len() + self.delayed.iter().filter(|delayed| !delayed.has_begun).map(Delayed::bytes).sum::<usize>()
    }

    pub const fn count_request(&mut self) {
        self.requests += 1;
    }

    pub const fn requests(&self) -> usize {
        self.requests
    }

    /// Holds a replica's messages back until its records so far are durable.
    pub fn hold(&mut self, shard: ShardId, messages: impl Iterator<Item = PendingMessages>) {
        if self.is_delayed(shard) && !planted::is(Bug::LongEntryAcknowledgedEarly) {
            self.delay(shard).messages.extend(messages);
        } else {
            self.accumulating.messages.extend(messages.map(|held| (shard, held)));
        }
    }

    /// Drops a shard's log, and its messages that wait for later batches.
    pub fn forget(&mut self, shard: ShardId) {
        self.delayed.retain(|delayed| delayed.shard != shard);
        self.batch.forget(shard.0);
        self.accumulating.messages.retain(|(of, _)| *of != shard);
        self.accumulating.forgotten.push(shard);
    }

    /// Whether the drop of a shard's log is not durable yet.
    pub fn is_forgetting(&self, shard: ShardId) -> bool {
        self.in_flight.iter().chain([&self.accumulating]).any(|it| it.forgotten.contains(&shard))
    }

    /// Takes the held messages if there is nothing to write, so that they need not wait for a sync.
    pub fn release_unwritten(&mut self) -> Option<Vec<(ShardId, PendingMessages)>> {
        let is_free = self.in_flight.is_none() && self.batch.is_empty() && !self.accumulating.messages.is_empty();
        is_free.then(|| self.release_all())
    }

    /// Takes the messages that wait for the accumulating batch.
    pub fn release_all(&mut self) -> Vec<(ShardId, PendingMessages)> {
        std::mem::take(&mut self.accumulating.messages)
    }

    /// Whether there is a batch, and none is in flight.
    pub fn can_begin_write(&self) -> bool {
        self.in_flight.is_none() && !(self.batch.is_empty() && self.delayed.is_empty())
    }

    pub fn begin_write(&mut self) -> WriteBatch {
        debug_assert!(self.can_begin_write(), "one batch is written at a time");
        if !self.delayed.is_empty() {
            self.add_delayed();
        }
        self.in_flight = Some(std::mem::take(&mut self.accumulating));
        self.requests = 0;
        std::mem::take(&mut self.batch)
    }

    /// Adds the next pieces to the batch, and the records that have no more pieces to wait for.
    #[cold]
    fn add_delayed(&mut self) {
        let mut bytes_left = self.piece_budget();
        let budget = bytes_left;
        let (mut position, mut waiting) = (0, Vec::new());
        while let Some(delayed) = self.delayed.get_mut(position) {
            if !waiting.contains(&delayed.shard) {
                bytes_left -= delayed.add_pieces(&mut self.batch, bytes_left);
                if delayed.long.is_empty() && self.batch.append(&delayed.records) {
                    let Delayed { shard, messages, .. } = self.delayed.remove(position).expect("it was just seen");
                    self.accumulating.messages.extend(messages.into_iter().map(|held| (shard, held)));
                    continue;
                }
                waiting.push(delayed.shard);
            }
            position += 1;
        }
        self.written_piece_bytes = budget - bytes_left;
    }

    /// The size of the pieces in the next batch. It grows with other records, so that long entries get their share of a busy disk, and
    /// with the backlog, so that a stream of them is not limited by the number of syncs.
    fn piece_budget(&self) -> usize {
        let least = self.piece_bytes.expect("only long entries delay records");
        least.max(self.other_bytes).max(self.delayed_bytes() / BACKLOG_BATCHES)
    }

    /// Records the size of the node's last write to its log, which included this engine's batch.
    pub const fn note_write(&mut self, bytes: usize) {
        self.other_bytes = bytes.saturating_sub(std::mem::replace(&mut self.written_piece_bytes, 0));
    }

    /// The size of the long entries and delayed records that are not in any batch yet.
    pub fn delayed_bytes(&self) -> usize {
        self.delayed.iter().map(Delayed::bytes).sum()
    }

    /// Called when the batch in flight is durable. Its buffer is reused.
    pub fn end_write(&mut self, mut batch: WriteBatch) -> AfterSync {
        if self.batch.is_empty() {
            batch.clear();
            self.batch = batch;
        }
        self.in_flight.take().unwrap_or_default()
    }

    pub fn free_if_empty(&mut self) {
        if self.batch.is_empty() && self.delayed.is_empty() {
            self.batch = WriteBatch::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::{LogOptions, SegmentLog, SimulatedDisk};
    use crate::topology::{LogIndex, Term};

    const LONG: ShardId = ShardId(1);
    const OTHER: ShardId = ShardId(2);

    fn append(buffer: &mut LogBuffer, shard: ShardId, index: u64, bytes: usize) {
        let data = (0..bytes).map(|at| (at as u64 + index) as u8).collect();
        let entry = LogEntry { index: LogIndex(index), term: Term(1), kind: 0, data };
        buffer.expect(shard, std::slice::from_ref(&entry));
        buffer.add_entry(shard, entry);
        buffer.hold(shard, [PendingMessages { number: index, messages: Vec::new() }].into_iter());
    }

    /// Writes batches, each beside `other_bytes` of other engines, until a shard's entry is acknowledged. Returns their number.
    fn batches_until(buffer: &mut LogBuffer, entry: (ShardId, u64), other_bytes: usize) -> usize {
        let mut write = || {
            let batch = buffer.begin_write();
            buffer.note_write(batch.len() + other_bytes);
            buffer.end_write(batch).messages.iter().any(|(shard, held)| (*shard, held.number) == entry)
        };
        (1..).find(|_| write()).unwrap()
    }

    #[test]
    fn a_long_entry_gets_its_share_of_a_busy_disk() {
        for (other_bytes, batches) in [(0, 30), (30_000, 3)] {
            let mut buffer = LogBuffer::default();
            buffer.split_above(2_000);
            append(&mut buffer, LONG, 1, 60_000);
            assert_eq!(batches_until(&mut buffer, (LONG, 1), other_bytes), batches);
            assert_eq!(buffer.delayed_bytes(), 0);
        }
    }

    #[test]
    fn short_records_do_not_wait_for_the_long_entry_of_another_shard() {
        let mut buffer = LogBuffer::default();
        buffer.split_above(2_000);
        append(&mut buffer, OTHER, 1, 3_000);
        let batch = buffer.begin_write();
        buffer.end_write(batch);
        append(&mut buffer, LONG, 1, 60_000);
        append(&mut buffer, OTHER, 2, 10);
        assert_eq!(batches_until(&mut buffer, (OTHER, 2), 0), 1);
    }

    #[test]
    fn a_long_entry_delays_only_its_shard_and_is_acknowledged_once_it_survives_a_crash() {
        for crash_after in 1..=12 {
            let disk = SimulatedDisk::new(crash_after);
            let options = LogOptions { segment_bytes: 8192, zero_ahead_bytes: 4096, ..LogOptions::default() };
            let open = || SegmentLog::open(&disk.disk(), Path::new("log"), options.clone()).unwrap();
            let (mut log, mut buffer) = (open().0, LogBuffer::default());
            buffer.split_above(2_000);
            append(&mut buffer, LONG, 1, 19_000);
            let mut acknowledged = Vec::new();
            for number in 1..=crash_after {
                append(&mut buffer, LONG, 1 + number, 10);
                append(&mut buffer, OTHER, number, 10);
                let mut batch = buffer.begin_write();
                assert!(batch.len() < 3_000);
                log.write(&mut batch).and_then(|()| log.sync()).unwrap();
                let done = buffer.end_write(batch).messages;
                assert!(done.iter().any(|(shard, held)| (*shard, held.number) == (OTHER, number)));
                acknowledged.extend(done.iter().filter(|(shard, _)| *shard == LONG).map(|(_, held)| held.number));
            }
            disk.crash();
            let entries = open().1.groups.remove(&LONG.0).unwrap_or_default().entries;
            assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.index)), acknowledged);
            assert_eq!(entries.is_empty(), crash_after < 10);
            assert!(entries.first().is_none_or(|it| it.payload.iter().copied().eq((1..=19_000).map(|at| at as u8))));
        }
    }
}
