//! When a shard's state is written to disk, its own or one from another node: one at a time.
//!
//! The shards of a node share a log, so they come due together, and so do those of all nodes whose shards are the same.
//! Written all at once they would take the processors and the disk from the requests; one after the other they take what
//! the requests leave (see `background.rs`), and the log grows a little further meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{Engine, NodeAction};
use crate::consensus::{Message, SnapshotPoint, snapshot_point};
use crate::net::{Clock, Moment};
use crate::node::machine::Machine;
use crate::node::replica::SinceSnapshot;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId, ShardId};

/// For so long after one that found no room on the disk, no snapshot of that shard is written, nor taken from another node.
const PAUSE_TICKS: u64 = 400;

/// No batch gets longer by entries that are in the log already: half of what one can hold.
const LOGGED_AGAIN_BYTES_MAX: usize = 512 << 20;

/// Which states are to be written, and which is.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// In the order in which they came due.
    due: VecDeque<ShardId>,
    writing: Option<ShardId>,
    /// Until which tick there is no room for a shard's.
    pauses: BTreeMap<ShardId, u64>,
    /// The position of each shard's last one.
    written: BTreeMap<ShardId, LogIndex>,
    /// Measures how long entries take to apply. Without it only the steps of scripts count.
    clock: Option<Clock>,
}

impl Snapshots {
    /// Whether the state of this shard is on its way to the disk.
    pub(super) fn is_writing(&self, shard: ShardId) -> bool {
        self.writing == Some(shard)
    }

    /// Whether one of this shard has found no room on the disk a moment ago.
    pub(super) fn finds_no_room(&self, shard: ShardId, ticks: u64) -> bool {
        self.pauses.get(&shard).is_some_and(|until| ticks < *until)
    }

    /// The replica is gone.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.due.retain(|due| *due != shard);
        self.pauses.remove(&shard);
        self.written.remove(&shard);
    }
}

impl Engine {
    /// Lets slow entries of any kind make a snapshot due. The clock decides nothing else.
    pub fn measure_apply_with(&mut self, clock: Clock) {
        self.snapshots.clock = Some(clock);
    }

    /// The time, and the steps of all scripts so far.
    #[inline]
    pub(super) fn apply_begins(&self) -> (Option<Moment>, u64) {
        (self.snapshots.clock.as_ref().map(Clock::now), self.script_pace.steps())
    }

    /// How long a replay of what was applied since then would take. Scripts are paced, and may take longer than they compute.
    #[inline]
    pub(super) fn apply_time_since(&self, (began, steps): (Option<Moment>, u64)) -> Duration {
        let measured = self.snapshots.clock.as_ref().zip(began).map(|(clock, began)| clock.now().since(began));
        measured.unwrap_or_default().max(self.script_pace.time_since(steps))
    }

    /// After a replica's turn: starts its snapshot if that is due, and one that waited for the end of an entry.
    #[inline]
    pub(super) fn follow_snapshots(&mut self, shard: ShardId, is_due: bool) {
        // In the middle of the first entry after a snapshot there is nothing new to write.
        let is_new = |replica: &super::Replica| self.snapshots.written.get(&shard) < Some(&replica.applied());
        if is_due && self.replica(shard).is_some_and(is_new) {
            self.snapshot(shard);
        }
        if !self.snapshots.due.is_empty() {
            self.write_next_snapshot();
        }
    }

    /// Writes the state of a shard as a snapshot when its turn comes, if it is not due already.
    pub fn snapshot(&mut self, shard: ShardId) {
        let waits = self.snapshots.is_writing(shard) || self.snapshots.due.contains(&shard);
        if waits || self.snapshots.finds_no_room(shard, self.ticks) {
            return;
        }
        // The same state once more would let go of nothing.
        let written = self.snapshots.written.get(&shard);
        if self.replicas.get(&shard).is_some_and(|replica| written >= Some(&replica.applied())) {
            return self.log_again(shard);
        }
        self.snapshots.due.push_back(shard);
        self.write_next_snapshot();
    }

    /// What needs old segments though the state is on disk was never committed, as when the shard has lost its majority. It is written again
    /// at the log's end, all in one batch: an entry replaces those after it.
    fn log_again(&mut self, shard: ShardId) {
        let Some(replica) = self.replicas.get(&shard) else { return };
        let bytes: usize = replica.group.unapplied().map(|entry| entry.data.len()).sum();
        // Asked again after the next batch.
        if self.batch.len() + bytes > LOGGED_AGAIN_BYTES_MAX {
            return;
        }
        for entry in replica.group.unapplied() {
            self.batch.entry(shard.0, entry.index.0, entry.term.0, entry.kind, &entry.data);
        }
    }

    /// Whether a state with this message is meant for the replica that is here, not for an earlier one of this node.
    pub fn is_for(&self, shard: ShardId, message: &Message) -> bool {
        self.replicas.get(&shard).is_some_and(|replica| replica.id == ReplicaId(message.to))
    }

    /// Whether a state that stands for `point` is of use to a shard's replica. Returns the replica, if so.
    ///
    /// # Errors
    /// It is of no use, and why.
    pub fn begin_receiving(&mut self, shard: ShardId, point: &SnapshotPoint) -> Result<ReplicaId, &'static str> {
        let replica = self.replicas.get_mut(&shard).ok_or("no replica of that shard here")?;
        let is_news = replica.group.applied().index < point.index || replica.group.has_requested(point.index);
        if !is_news || replica.failed.is_some() {
            return Err("the replica has no use for it");
        }
        // Two of the same index would be written to one file.
        if replica.receiving || self.snapshots.is_writing(shard) {
            return Err("the replica is writing another state");
        }
        if self.snapshots.finds_no_room(shard, self.ticks) {
            return Err("its disk was full a moment ago");
        }
        replica.receiving = true;
        Ok(replica.id)
    }

    /// A state that [`begin_receiving`](Self::begin_receiving) let in did not come to its end.
    pub fn stop_receiving(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.receiving = false;
        }
    }

    /// A state from another node is on disk and in memory; the message says where it stands.
    pub fn snapshot_received(&mut self, shard: ShardId, message: Message, state: Machine, bytes: u64) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        replica.receiving = false;
        let point = snapshot_point(&message);
        replica.group.step(message);
        // The group may have no use for it any more; it is on disk for the next start all the same.
        if let Some(point) = point.filter(|p| replica.group.takes_snapshot(p.index)) {
            replica.staged = Some((point.index, state));
            replica.snapshot_bytes = bytes;
        } else {
            self.actions.push(NodeAction::Discard(state));
        }
        self.mark(shard);
    }

    /// A snapshot on its way to a replica arrived, or did not.
    pub fn snapshot_sent(&mut self, shard: ShardId, to: ReplicaId, arrived: bool) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.group.report_snapshot(to, arrived);
            replica.counts.snapshots_sent += u64::from(arrived);
            self.mark(shard);
        }
    }

    /// A snapshot of a shard is durable: its log need not go back further.
    pub fn snapshot_written(&mut self, shard: ShardId, point: &SnapshotPoint, bytes: u64) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.counts.snapshots_written += 1;
            replica.snapshot_bytes = bytes;
            self.snapshots.written.insert(shard, point.index);
            self.batch.compact(shard.0, point.index.0, point.term.0);
        }
        self.snapshots.writing = None;
        self.write_next_snapshot();
    }

    /// Writing a snapshot failed for want of space; it may be tried again after a while.
    pub fn snapshot_failed(&mut self, shard: ShardId) {
        self.found_no_room(shard);
        self.snapshots.writing = None;
        self.write_next_snapshot();
    }

    /// A state that [`begin_receiving`](Self::begin_receiving) let in found no room on the disk; none is let in for a while.
    pub fn no_room_to_receive(&mut self, shard: ShardId) {
        self.stop_receiving(shard);
        self.found_no_room(shard);
    }

    fn found_no_room(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.counts.snapshots_failed += 1;
            self.snapshots.pauses.insert(shard, self.ticks + PAUSE_TICKS);
        }
    }

    fn write_next_snapshot(&mut self) {
        while self.snapshots.writing.is_none()
            && let Some(shard) = self.snapshots.due.pop_front()
        {
            let Some(replica) = self.replicas.get_mut(&shard) else { continue };
            // One that is receiving a state is about to have a newer one on disk. One that is left out comes due again.
            let is_fit = !replica.receiving && replica.failed.is_none() && !replica.differs();
            let ignores_backlog = planted::is(Bug::SnapshotBesideBacklog);
            if is_fit && replica.backlog.is_within_entry() && !ignores_backlog {
                replica.backlog.pause_after_entry();
                return self.snapshots.due.push_front(shard);
            }
            if replica.backlog.resume() && !std::mem::replace(&mut replica.dirty, true) {
                self.dirty.push(shard);
            }
            let point = if ignores_backlog { Some(replica.point()) } else { replica.state_point() };
            let Some(point) = point.filter(|_| is_fit) else { continue };
            let Some(state) = replica.machine.freeze() else { continue };
            replica.since_snapshot = SinceSnapshot::default();
            self.snapshots.pauses.remove(&shard);
            self.snapshots.writing = Some(shard);
            if planted::is(Bug::CompactedBeforeSnapshot) {
                self.batch.compact(shard.0, point.index.0, point.term.0);
            }
            self.actions.push(NodeAction::WriteSnapshot { shard, point, state });
        }
    }
}
