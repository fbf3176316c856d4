//! A replica's snapshots: the one that it has received, those taken at marks, and when the next is due on disk, to bound recovery time.
//!
//! Bytes alone do not bound the time: a short script or `SORT ... STORE` can take a thousand times as long as a `SET`.

use std::time::Duration;

use crate::node::machine::{Machine, Marked};
use crate::node::memory::CatchUpGrowth;
use crate::node::memory::ReplayTurn;
use crate::node::memory::SnapshotRoom;
use crate::node::options::EngineOptions;
use crate::planted::{self, Bug};
use crate::topology::LogIndex;

/// The replay time budget for all replicas that replay on one thread.
const NODE_TIME_MAX: Duration = Duration::from_secs(3);
/// The bounds of one replica's share of that.
const REPLICA_TIME_MIN: Duration = Duration::from_millis(100);
const REPLICA_TIME_MAX: Duration = Duration::from_secs(1);
/// A large shard gets one second of replay time per this many bytes of data. That is twice the time that its snapshot takes to write, so
/// slow entries never keep it writing snapshots more than half of the time.
const DATA_BYTES_PER_SECOND: u64 = 32 << 20;
/// Data that has shrunk by less than 1/N is not worth a snapshot, or a cache would write one after another.
const SHRUNK_ONE_IN: u64 = 16;

/// What was applied since the last snapshot, including the replay at startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct SinceSnapshot {
    /// Bytes of entries.
    pub bytes: u64,
    pub entries: u64,
    /// The time spent applying them.
    pub time: Duration,
    /// The largest size of the data.
    pub largest_bytes: u64,
}

#[derive(Default)]
pub struct ReplicaSnapshots {
    /// The size of the last snapshot on disk.
    stored_bytes: u64,
    since: SinceSnapshot,
    /// The largest size of the data before the snapshot that was begun last.
    earlier_largest_bytes: u64,
    /// A received snapshot and its index, kept until the Raft group has processed its snapshot message.
    staged: Option<(LogIndex, Machine)>,
    /// Snapshots taken at marks, which the engine has not collected yet.
    marked: Vec<Marked>,
    pub(super) room: SnapshotRoom,
    pub(super) growth: CatchUpGrowth,
    pub(super) turn: ReplayTurn,
}

impl ReplicaSnapshots {
    pub(super) fn new(stored_bytes: u64) -> Self {
        Self { stored_bytes, ..Self::default() }
    }

    /// Whether a replay waits for memory, so that further entries should stay with the leader.
    #[inline]
    pub const fn awaits_memory(&self) -> bool {
        self.turn.waits()
    }

    /// What a restart would have to replay.
    pub const fn since_last(&self) -> SinceSnapshot {
        self.since
    }

    /// The size on disk of the last snapshot and the entries after it.
    pub const fn disk_bytes(&self) -> u64 {
        self.stored_bytes + self.since.bytes
    }

    pub(super) const fn count_entry(&mut self, bytes: usize) {
        self.since.bytes += bytes as u64 + 32;
        self.since.entries += 1;
    }

    pub fn count_time(&mut self, time: Duration) {
        self.since.time += time;
    }

    /// Whether a snapshot of a state of `data_bytes` is due. `replicas` is the number of the node's replicas per thread.
    #[inline]
    pub fn is_due(&self, options: &EngineOptions, data_bytes: u64, replicas: usize) -> bool {
        let SinceSnapshot { bytes, entries, time, .. } = self.since;
        bytes > options.snapshot_bytes.max(self.stored_bytes)
            || entries > options.snapshot_entries
            || time > REPLICA_TIME_MIN && time > time_allowed(data_bytes, replicas)
    }

    #[inline]
    pub fn note_size(&mut self, data_bytes: u64) {
        self.since.largest_bytes = self.since.largest_bytes.max(data_bytes);
    }

    /// A write that has borrowed memory needs it again when it is replayed, just as deleted data does (M14).
    pub fn note_borrowed(&mut self, data_bytes: u64, borrowed_bytes: u64) {
        if !planted::is(Bug::BorrowedMemoryForgotten) {
            self.note_size(data_bytes + borrowed_bytes);
        }
    }

    /// Whether a snapshot is due because a restart would revive too much data that has been deleted (M11).
    #[inline]
    pub fn has_shrunk(&self, options: &EngineOptions, data_bytes: u64) -> bool {
        let shrunk_bytes = self.since.largest_bytes.saturating_sub(data_bytes);
        shrunk_bytes > options.snapshot_shrunk_bytes
            && shrunk_bytes > data_bytes / SHRUNK_ONE_IN
            && !planted::is(Bug::DeletedDataRevived)
    }

    /// Called when the state was frozen to be written.
    pub fn begin_writing(&mut self) {
        self.earlier_largest_bytes = std::mem::take(&mut self.since).largest_bytes;
    }

    /// Called when that snapshot could not be written, so that a restart would still revive the earlier data.
    pub fn writing_failed(&mut self) {
        self.note_size(self.earlier_largest_bytes);
    }

    /// Called when a snapshot of this size is durable.
    pub const fn written(&mut self, bytes: u64) {
        self.stored_bytes = bytes;
    }

    /// Whether a received snapshot is about to replace the state.
    pub const fn is_staged(&self) -> bool {
        self.staged.is_some()
    }

    /// Keeps a received snapshot, which takes `bytes` on disk, until the Raft group has it installed.
    pub fn stage(&mut self, index: LogIndex, machine: Machine, bytes: u64) {
        (self.staged, self.stored_bytes) = (Some((index, machine)), bytes);
    }

    /// Takes the staged snapshot at `index`, which replaces the state.
    pub(super) fn install(&mut self, index: LogIndex) -> Option<Machine> {
        self.since = SinceSnapshot::default();
        self.growth = CatchUpGrowth::default();
        self.staged.take_if(|(staged, _)| *staged == index).map(|(_, machine)| machine)
    }

    pub(super) fn keep_marked(&mut self, marked: Marked) {
        self.marked.push(marked);
    }

    /// Takes the snapshots that were taken at marks.
    pub fn take_marked(&mut self) -> impl Iterator<Item = Marked> {
        self.marked.drain(..)
    }
}

fn time_allowed(data_bytes: u64, replicas: usize) -> Duration {
    let share_ms = NODE_TIME_MAX.as_millis() as u64 / replicas.max(1) as u64;
    let share_ms = share_ms.clamp(REPLICA_TIME_MIN.as_millis() as u64, REPLICA_TIME_MAX.as_millis() as u64);
    Duration::from_millis(share_ms.max(data_bytes / (DATA_BYTES_PER_SECOND / 1000)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_shards_share_a_few_seconds_and_large_ones_get_more() {
        let allowed_ms = |data_bytes, replicas| time_allowed(data_bytes, replicas).as_millis();
        assert_eq!([1, 3, 10, 100].map(|replicas| allowed_ms(1 << 20, replicas)), [1000, 1000, 300, 100]);
        assert_eq!(allowed_ms(4 << 30, 10) / 1000, 128);
    }

    #[test]
    fn m11_a_snapshot_is_due_once_much_of_the_data_is_deleted() {
        let options = EngineOptions { snapshot_shrunk_bytes: 100, ..EngineOptions::default() };
        let mut snapshots = ReplicaSnapshots::default();
        [200, 1000, 300].into_iter().for_each(|bytes| snapshots.note_size(bytes));
        assert_eq!([1000, 900, 899].map(|bytes| snapshots.has_shrunk(&options, bytes)), [false, false, true]);
        assert!(!snapshots.has_shrunk(&EngineOptions::default(), 0), "without a plan");
        snapshots.begin_writing();
        assert!(!snapshots.has_shrunk(&options, 300));
        snapshots.writing_failed();
        assert!(snapshots.has_shrunk(&options, 300));
        snapshots.note_size(10_000);
        assert!(!snapshots.has_shrunk(&options, 9_500), "a small part of a large shard");
    }

    #[test]
    fn m14_a_snapshot_is_due_once_borrowed_memory_is_needed_for_data() {
        let with_free = |snapshot_shrunk_bytes| EngineOptions { snapshot_shrunk_bytes, ..EngineOptions::default() };
        let mut snapshots = ReplicaSnapshots::default();
        snapshots.note_borrowed(100, 500);
        assert!(!snapshots.has_shrunk(&with_free(600), 100));
        assert!(snapshots.has_shrunk(&with_free(400), 100));
    }
}
