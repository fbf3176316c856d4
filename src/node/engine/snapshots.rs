//! Snapshot scheduling: when a shard's snapshot is written to disk or received from another node.
//!
//! The shards of a node share a log, so their snapshots come due together, as do those of all nodes with the same shards. Written
//! concurrently, they would take CPU and disk bandwidth from requests. Written a [few at a time](SnapshotPermits), they use only what
//! requests leave (see `background.rs`), and the log grows a little meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Engine;
use super::cpu_share::CpuShare;
use crate::consensus::{Message, SnapshotPoint, snapshot_point};
use crate::net::{Clock, Moment, lock};
use crate::node::actions::{EngineAction, Job, NodeAction};
use crate::node::machine::Machine;
use crate::node::replica::Replica;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, NodeName, ReplicaId, ShardId};

/// After a snapshot ran out of disk space, none is written or received for that shard for this many ticks.
const PAUSE_TICKS: u64 = 400;
/// The pause after a checkpoint that failed. It is short, because writers may be waiting for the next one.
const CHECKPOINT_PAUSE_TICKS: u64 = 40;

/// Rewritten entries never grow a batch beyond this size, which is half of its capacity.
const LOGGED_AGAIN_BYTES_MAX: usize = 512 << 20;

/// Limits how many snapshots a node writes at once, and serves shards in the order in which they came due. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct SnapshotPermits(Arc<Mutex<PermitQueue>>);

#[derive(Debug, Default)]
struct PermitQueue {
    /// The shards whose snapshots are being written, and then those that wait.
    shards: VecDeque<ShardId>,
    /// The number of permits beyond the first.
    extra: usize,
}

impl SnapshotPermits {
    /// Sets the number of permits. There is always at least one.
    pub fn set_count(&self, count: usize) {
        lock(&self.0).extra = count.saturating_sub(1);
    }

    pub fn count(&self) -> usize {
        lock(&self.0).extra + 1
    }

    fn request(&self, shard: ShardId) {
        lock(&self.0).shards.push_back(shard);
    }

    fn is_granted(&self, shard: ShardId) -> bool {
        let queue = lock(&self.0);
        queue.shards.iter().take(queue.extra + 1).any(|first| *first == shard)
    }

    /// Returns a permit, or withdraws the request for one. Returns the last shard that has one now.
    fn release(&self, shard: ShardId) -> Option<ShardId> {
        let mut queue = lock(&self.0);
        queue.shards.retain(|other| *other != shard);
        queue.shards.get(queue.extra).copied()
    }
}

/// An engine's queue of snapshots to write, and those being written.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    permits: SnapshotPermits,
    /// In the order in which they came due.
    due: VecDeque<ShardId>,
    writing: Vec<ShardId>,
    /// For each shard that ran out of space, the tick until which its snapshots are paused.
    pauses: BTreeMap<ShardId, u64>,
    /// The log index of each shard's last snapshot.
    written: BTreeMap<ShardId, LogIndex>,
    /// Measures how long entries take to apply. Without it only the steps of scripts count.
    clock: Option<Clock>,
    pub(super) cpu_share: CpuShare,
}

impl Snapshots {
    pub(super) fn new(permits: SnapshotPermits) -> Self {
        Self { permits, ..Self::default() }
    }

    pub(super) fn is_writing(&self, shard: ShardId) -> bool {
        self.writing.contains(&shard)
    }

    /// Whether a snapshot of this shard recently ran out of disk space.
    pub(super) fn finds_no_room(&self, shard: ShardId, ticks: u64) -> bool {
        self.pauses.get(&shard).is_some_and(|until| ticks < *until)
    }
}

/// Sends a snapshot message to a node, together with the state at its `index`.
pub(super) fn send_snapshot(replica: &mut Replica, node: NodeName, message: Message, index: LogIndex) {
    if replica.log().health().has_lost_state() {
        return replica.group_mut().report_snapshot(ReplicaId(message.to), false);
    }
    replica.stop_at(index, move |replica, actions| {
        let (shard, to, log) = (replica.shard(), ReplicaId(message.to), replica.log());
        // The state may have passed the index of a message that waited for the disk.
        let is_current = log.state_index() == index && !log.backlog().is_within_entry() && !log.has_failed();
        match is_current.then(|| replica.machine().freeze()).flatten() {
            Some(state) => {
                let message = Box::new(message);
                let footprint = replica.announced_bytes();
                actions.push(NodeAction::SendSnapshot { shard, to, node, message, state, footprint }.into());
            }
            None => replica.group_mut().report_snapshot(to, false),
        }
    });
}

impl Engine {
    /// Drops the snapshot state of a removed replica.
    pub(super) fn forget_snapshots(&mut self, shard: ShardId) {
        self.snapshots.due.retain(|due| *due != shard);
        self.snapshots.pauses.remove(&shard);
        self.snapshots.written.remove(&shard);
        self.release_permit(shard);
    }

    fn release_permit(&mut self, shard: ShardId) {
        self.snapshots.writing.retain(|writing| *writing != shard);
        self.actions.extend(self.snapshots.permits.release(shard).map(EngineAction::SnapshotPermitted));
    }

    /// Measures apply time with `clock`, so that slow entries of any kind can trigger a snapshot. The clock is used for nothing else.
    pub fn measure_apply_with(&mut self, clock: Clock) {
        self.snapshots.clock = Some(clock);
    }

    /// The time, and the steps of all scripts so far.
    #[inline]
    pub(super) fn apply_begins(&mut self) -> (Option<Moment>, u64) {
        if let Some(clock) = &self.snapshots.clock {
            self.snapshots.cpu_share.begin(clock);
        }
        (self.snapshots.clock.as_ref().map(Clock::now), self.shared.script_pace.steps())
    }

    /// Records the time since `apply_begins`, and estimates the replay time of what was applied. Scripts are throttled, so they may take
    /// longer than their CPU time.
    #[inline]
    pub(super) fn count_apply_time(&mut self, replica: &mut Replica, (began, steps): (Option<Moment>, u64)) {
        let mut used = Duration::ZERO;
        if let Some((clock, began)) = self.snapshots.clock.as_ref().zip(began) {
            let elapsed = clock.now().since(began);
            replica.counts_mut().apply_time += elapsed;
            used = self.snapshots.cpu_share.end(clock, elapsed);
        }
        replica.snapshots_mut().count_time(used.max(self.shared.script_pace.time_since(steps)));
    }

    /// After a replica's turn: starts its snapshot if due, or one that was waiting for an entry boundary.
    #[inline]
    pub(super) fn follow_snapshots(&mut self, shard: ShardId, is_due: bool) {
        // In the middle of the first entry after a snapshot there is nothing new to write.
        let is_new = |replica: &Replica| self.snapshots.written.get(&shard) < Some(&replica.applied());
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
        if waits || !self.replicas.contains_key(&shard) || self.snapshots.finds_no_room(shard, self.timer.ticks()) {
            return;
        }
        // Writing the same snapshot again would free no log segment.
        let written = self.snapshots.written.get(&shard);
        if self.replicas.get(&shard).is_some_and(|replica| written >= Some(&replica.applied())) {
            return self.log_again(shard);
        }
        if let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.is_tiered()) {
            // A checkpoint needs no permit: memory waits for it, and it writes only what has changed.
            let was_pausing = replica.log().backlog().is_pausing();
            if replica.begin_checkpoint() {
                self.snapshots.pauses.remove(&shard);
                self.snapshots.writing.push(shard);
                if let Some(point) = replica.log().state_point().filter(|_| planted::is(Bug::CompactedBeforeCheckpoint))
                {
                    self.log.records_of(shard).compact(shard.0, point.index.0, point.term.0);
                }
                self.run_queue.push(replica);
            } else if was_pausing && !replica.log().backlog().is_pausing() {
                self.run_queue.push(replica);
            }
            return;
        }
        self.snapshots.due.push_back(shard);
        self.snapshots.permits.request(shard);
        self.write_next_snapshot();
    }

    /// Rewrites a shard's uncommitted entries at the end of the log, so that they stop pinning old segments, as they do after a loss of
    /// quorum. They must all go into one batch, since writing an entry truncates those after it.
    fn log_again(&mut self, shard: ShardId) {
        let Some(replica) = self.replicas.get(&shard) else { return };
        // A replica that has stopped at a poison entry also keeps the committed entries from there on.
        let is_stopped = replica.log().quarantine().is_stopped();
        let after = if is_stopped { replica.applied() } else { replica.group().applied().index };
        // Writing only the later entries would free nothing, and be requested again without end.
        if replica.group().entries_after(after).next().is_none_or(|first| first.index != after.next()) {
            return;
        }
        let bytes: usize = replica.group().entries_after(after).map(|entry| entry.data.len()).sum();
        // The request is repeated after the next batch.
        if self.log.bytes() + bytes > LOGGED_AGAIN_BYTES_MAX || self.log.is_delayed(shard) {
            return;
        }
        for entry in replica.group().entries_after(after) {
            self.log.records_of(shard).entry(shard.0, entry.index.0, entry.term.0, entry.kind, &entry.data);
        }
    }

    /// Starts receiving the snapshot of this message, if it is addressed to the shard's current replica, and that can use it.
    ///
    /// # Errors
    /// The reason why the snapshot is declined.
    pub fn begin_receiving(&mut self, shard: ShardId, message: &Message) -> Result<(), &'static str> {
        let point = snapshot_point(message).ok_or("it is no snapshot")?;
        let id = ReplicaId(message.to);
        let replica = self.replicas.get_mut(&shard).filter(|replica| replica.id() == id);
        let replica = replica.ok_or("it is addressed to a different replica")?;
        replica.group_mut().check_snapshot(message);
        if replica.group().conflict().is_some() && replica.failure().is_none() {
            self.give_up_history(shard);
            return Err("the replica has another history");
        }
        let is_news = replica.group().applied().index < point.index || replica.group().has_requested(point.index);
        if !is_news || replica.failure().is_some() {
            return Err("the replica does not need it");
        }
        // Two snapshots at the same index would be written to the same file.
        if replica.group().is_receiving() || self.snapshots.is_writing(shard) {
            return Err("the replica is writing another snapshot");
        }
        if self.snapshots.finds_no_room(shard, self.timer.ticks()) {
            return Err("its disk was recently full");
        }
        replica.group_mut().begin_receiving(point.index);
        Ok(())
    }

    /// Called when no piece of a snapshot has arrived for a while, and again if the sender resumes.
    pub fn set_sender_idle(&mut self, shard: ShardId, is_idle: bool) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.group_mut().set_sender_idle(is_idle);
            self.mark(shard);
        }
    }

    /// Cancels a transfer that [`begin_receiving`](Self::begin_receiving) accepted but that did not complete.
    pub fn stop_receiving(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.group_mut().stop_receiving();
            replica.snapshot_room_mut().transfer_failed();
        }
    }

    /// Called when a received snapshot is on disk and loaded. `message` has its log position.
    pub fn snapshot_received(&mut self, shard: ShardId, message: Message, state: Machine, bytes: u64) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        replica.group_mut().stop_receiving();
        replica.snapshot_room_mut().arrived();
        let point = snapshot_point(&message);
        replica.group_mut().step(message);
        // The group may no longer need it. It stays on disk for the next start either way.
        if let Some(point) = point.filter(|p| replica.group().takes_snapshot(p.index)) {
            replica.snapshots_mut().stage(point.index, state, bytes);
        } else {
            self.actions.push(Job::Discard(state).into());
        }
        self.mark(shard);
    }

    /// Reports whether the snapshot that the replica `from` sent has arrived.
    pub fn snapshot_sent(&mut self, (shard, from): (ShardId, ReplicaId), to: ReplicaId, arrived: bool) {
        if let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.id() == from) {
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
            self.log.records_of(shard).compact(shard.0, point.index.0, point.term.0);
        }
        self.end_writing(shard);
    }

    pub(super) fn end_writing(&mut self, shard: ShardId) {
        self.release_permit(shard);
        self.write_next_snapshot();
    }

    /// Called when writing a snapshot failed for lack of space. It can be retried after a pause.
    pub fn snapshot_failed(&mut self, shard: ShardId) {
        let is_checkpoint = self.replica(shard).is_some_and(Replica::is_tiered);
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.snapshots_mut().writing_failed();
        }
        self.found_no_room(shard, if is_checkpoint { CHECKPOINT_PAUSE_TICKS } else { PAUSE_TICKS });
        self.end_writing(shard);
    }

    /// Cancels a transfer accepted by [`begin_receiving`](Self::begin_receiving) that ran out of disk space, and pauses further ones.
    pub fn no_room_to_receive(&mut self, shard: ShardId) {
        self.stop_receiving(shard);
        self.found_no_room(shard, PAUSE_TICKS);
    }

    fn found_no_room(&mut self, shard: ShardId, pause_ticks: u64) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.counts_mut().snapshots_failed += 1;
            self.snapshots.pauses.insert(shard, self.timer.ticks() + pause_ticks);
        }
    }

    /// Starts the snapshots that are due and have a permit.
    pub fn write_next_snapshot(&mut self) {
        while let Some(shard) = self.snapshots.due.front().copied().filter(|it| self.snapshots.permits.is_granted(*it))
        {
            self.snapshots.due.pop_front();
            let Some(replica) = self.replicas.get_mut(&shard) else {
                self.release_permit(shard);
                continue;
            };
            // A skipped snapshot comes due again. A shard that has become tiered meanwhile takes a checkpoint instead.
            let is_fit = replica.is_fit() && !replica.is_tiered();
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
                self.run_queue.push(replica);
            }
            let Some((point, state)) = point.filter(|_| is_fit).and_then(|it| Some((it, replica.machine().freeze()?)))
            else {
                self.release_permit(shard);
                continue;
            };
            replica.begin_snapshot();
            self.snapshots.pauses.remove(&shard);
            self.snapshots.writing.push(shard);
            if planted::is(Bug::CompactedBeforeSnapshot) {
                self.log.records_of(shard).compact(shard.0, point.index.0, point.term.0);
            }
            self.actions.push(NodeAction::WriteSnapshot { shard, replica: replica.id(), point, state }.into());
        }
        // It may have paused for a permit that was then withdrawn.
        if let Some(replica) = self.snapshots.due.front().and_then(|shard| self.replicas.get_mut(shard))
            && replica.log_mut().backlog_mut().resume()
        {
            self.run_queue.push(replica);
        }
    }
}
