//! Snapshot scheduling: when a shard's snapshot is written to disk or received from another node, one at a time.
//!
//! The shards of a node share a log, so their snapshots come due together, as do those of all nodes with the same shards. Written
//! concurrently, they would take CPU and disk bandwidth from requests. Written sequentially, they use only what requests leave (see
//! `background.rs`), and the log grows a little meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{Engine, NodeAction};
use crate::consensus::{Message, SnapshotPoint, snapshot_point};
use crate::net::{Clock, Moment};
use crate::node::machine::Machine;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId, ShardId};

/// After a snapshot ran out of disk space, none is written or received for that shard for this many ticks.
const PAUSE_TICKS: u64 = 400;

/// Rewritten entries never grow a batch beyond this size, which is half of its capacity.
const LOGGED_AGAIN_BYTES_MAX: usize = 512 << 20;

/// The queue of snapshots to write, and the one being written.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// In the order in which they came due.
    due: VecDeque<ShardId>,
    writing: Option<ShardId>,
    /// For each shard that ran out of space, the tick until which its snapshots are paused.
    pauses: BTreeMap<ShardId, u64>,
    /// The log index of each shard's last snapshot.
    written: BTreeMap<ShardId, LogIndex>,
    /// Measures how long entries take to apply. Without it only the steps of scripts count.
    clock: Option<Clock>,
}

impl Snapshots {
    pub(super) fn is_writing(&self, shard: ShardId) -> bool {
        self.writing == Some(shard)
    }

    /// Whether a snapshot of this shard recently ran out of disk space.
    pub(super) fn finds_no_room(&self, shard: ShardId, ticks: u64) -> bool {
        self.pauses.get(&shard).is_some_and(|until| ticks < *until)
    }

    /// Drops the state of a removed replica.
    pub(super) fn forget(&mut self, shard: ShardId) {
        self.due.retain(|due| *due != shard);
        self.pauses.remove(&shard);
        self.written.remove(&shard);
    }
}

impl Engine {
    /// Measures apply time with `clock`, so that slow entries of any kind can trigger a snapshot. The clock is used for nothing else.
    pub fn measure_apply_with(&mut self, clock: Clock) {
        self.snapshots.clock = Some(clock);
    }

    /// The time, and the steps of all scripts so far.
    #[inline]
    pub(super) fn apply_begins(&self) -> (Option<Moment>, u64) {
        (self.snapshots.clock.as_ref().map(Clock::now), self.script_pace.steps())
    }

    /// Estimates the replay time of what was applied since `apply_begins`. Scripts are throttled, so they may take longer than their CPU
    /// time.
    #[inline]
    pub(super) fn apply_time_since(&self, (began, steps): (Option<Moment>, u64)) -> Duration {
        let measured = self.snapshots.clock.as_ref().zip(began).map(|(clock, began)| clock.now().since(began));
        measured.unwrap_or_default().max(self.script_pace.time_since(steps))
    }

    /// After a replica's turn: starts its snapshot if due, or one that was waiting for an entry boundary.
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

    /// Queues a snapshot of a shard, unless one is already queued or being written.
    pub fn snapshot(&mut self, shard: ShardId) {
        let waits = self.snapshots.is_writing(shard) || self.snapshots.due.contains(&shard);
        if waits || self.snapshots.finds_no_room(shard, self.ticks) {
            return;
        }
        // Writing the same snapshot again would free no log segment.
        let written = self.snapshots.written.get(&shard);
        if self.replicas.get(&shard).is_some_and(|replica| written >= Some(&replica.applied())) {
            return self.log_again(shard);
        }
        self.snapshots.due.push_back(shard);
        self.write_next_snapshot();
    }

    /// Rewrites a shard's uncommitted entries at the end of the log, so that they stop pinning old segments, as they do after a loss of
    /// quorum. They must all go into one batch, since writing an entry truncates those after it.
    fn log_again(&mut self, shard: ShardId) {
        let Some(replica) = self.replicas.get(&shard) else { return };
        let bytes: usize = replica.group().unapplied().map(|entry| entry.data.len()).sum();
        // The request is repeated after the next batch.
        if self.batch.len() + bytes > LOGGED_AGAIN_BYTES_MAX {
            return;
        }
        for entry in replica.group().unapplied() {
            self.batch.entry(shard.0, entry.index.0, entry.term.0, entry.kind, &entry.data);
        }
    }

    /// Whether a snapshot message is addressed to the current replica, rather than an earlier one on this node.
    pub fn is_for(&self, shard: ShardId, message: &Message) -> bool {
        self.replicas.get(&shard).is_some_and(|replica| replica.id() == ReplicaId(message.to))
    }

    /// Starts receiving a snapshot at `point`, if the shard's replica can use it. Returns the replica's ID.
    ///
    /// # Errors
    /// The reason why the snapshot is declined.
    pub fn begin_receiving(&mut self, shard: ShardId, point: &SnapshotPoint) -> Result<ReplicaId, &'static str> {
        let replica = self.replicas.get_mut(&shard).ok_or("no replica of that shard here")?;
        let is_news = replica.group().applied().index < point.index || replica.group().has_requested(point.index);
        if !is_news || replica.failure().is_some() {
            return Err("the replica does not need it");
        }
        // Two snapshots at the same index would be written to the same file.
        if replica.snapshots().is_receiving() || self.snapshots.is_writing(shard) {
            return Err("the replica is writing another snapshot");
        }
        if self.snapshots.finds_no_room(shard, self.ticks) {
            return Err("its disk was recently full");
        }
        replica.snapshots_mut().set_receiving(true);
        Ok(replica.id())
    }

    /// Cancels a transfer that [`begin_receiving`](Self::begin_receiving) accepted but that did not complete.
    pub fn stop_receiving(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.snapshots_mut().set_receiving(false);
        }
    }

    /// Called when a received snapshot is on disk and loaded. `message` has its log position.
    pub fn snapshot_received(&mut self, shard: ShardId, message: Message, state: Machine, bytes: u64) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        replica.snapshots_mut().set_receiving(false);
        let point = snapshot_point(&message);
        replica.group_mut().step(message);
        // The group may no longer need it. It stays on disk for the next start either way.
        if let Some(point) = point.filter(|p| replica.group().takes_snapshot(p.index)) {
            replica.snapshots_mut().stage(point.index, state, bytes);
        } else {
            self.actions.push(NodeAction::Discard(state));
        }
        self.mark(shard);
    }

    /// Reports whether a snapshot sent to a replica arrived.
    pub fn snapshot_sent(&mut self, shard: ShardId, to: ReplicaId, arrived: bool) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.group_mut().report_snapshot(to, arrived);
            replica.counts_mut().snapshots_sent += u64::from(arrived);
            self.mark(shard);
        }
    }

    /// Called when a shard's snapshot is durable, so that its log can be compacted up to `point`.
    pub fn snapshot_written(&mut self, shard: ShardId, point: &SnapshotPoint, bytes: u64) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.counts_mut().snapshots_written += 1;
            replica.snapshots_mut().written(bytes);
            self.snapshots.written.insert(shard, point.index);
            self.batch.compact(shard.0, point.index.0, point.term.0);
        }
        self.snapshots.writing = None;
        self.write_next_snapshot();
    }

    /// Called when writing a snapshot failed for lack of space. It can be retried after a pause.
    pub fn snapshot_failed(&mut self, shard: ShardId) {
        self.found_no_room(shard);
        self.snapshots.writing = None;
        self.write_next_snapshot();
    }

    /// Cancels a transfer accepted by [`begin_receiving`](Self::begin_receiving) that ran out of disk space, and pauses further ones.
    pub fn no_room_to_receive(&mut self, shard: ShardId) {
        self.stop_receiving(shard);
        self.found_no_room(shard);
    }

    fn found_no_room(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.counts_mut().snapshots_failed += 1;
            self.snapshots.pauses.insert(shard, self.ticks + PAUSE_TICKS);
        }
    }

    fn write_next_snapshot(&mut self) {
        while self.snapshots.writing.is_none()
            && let Some(shard) = self.snapshots.due.pop_front()
        {
            let Some(replica) = self.replicas.get_mut(&shard) else { continue };
            // A replica that is receiving a snapshot is about to have a newer one on disk. A skipped snapshot comes due again.
            let is_fit =
                !replica.snapshots().is_receiving() && replica.failure().is_none() && !replica.log().has_diverged();
            let (mut point, mut is_within_entry) =
                (replica.log().state_point(), replica.log().backlog().is_within_entry());
            if planted::is(Bug::SnapshotBesideBacklog) {
                (point, is_within_entry) = (Some(replica.group().applied().clone()), false);
            }
            if is_fit && is_within_entry {
                replica.log_mut().backlog_mut().pause_after_entry();
                return self.snapshots.due.push_front(shard);
            }
            if replica.log_mut().backlog_mut().resume() {
                replica.schedule(&mut self.dirty);
            }
            let Some(point) = point.filter(|_| is_fit) else { continue };
            let Some(state) = replica.machine().freeze() else { continue };
            replica.snapshots_mut().begin_writing();
            self.snapshots.pauses.remove(&shard);
            self.snapshots.writing = Some(shard);
            if planted::is(Bug::CompactedBeforeSnapshot) {
                self.batch.compact(shard.0, point.index.0, point.term.0);
            }
            self.actions.push(NodeAction::WriteSnapshot { shard, point, state });
        }
    }
}
