//! Removing a replica from the engine: its pending requests are refused, and its log is dropped with the next batch.
//!
//! Invariant: a new replica of the same shard may be added only after [`NodeAction::LogForgotten`], when no write of the old one is still
//! in flight.

use super::{Engine, EngineAction, Job, NodeAction};
use crate::keyspace::Garbage;
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::planted::{self, Bug};
use crate::topology::{LogTime, ReplicaId, ShardId};

/// The replicas that are being removed.
#[derive(Debug, Default)]
pub(super) struct Removals {
    /// Those that wait for a snapshot to be written or received.
    delayed: Vec<(ShardId, ReplicaId)>,
    /// Those whose logs are dropped in the batch that is accumulating.
    gathering: Vec<ShardId>,
    /// Those whose logs are dropped in the batch that is being written.
    in_flight: Vec<ShardId>,
}

impl Engine {
    /// Removes exactly this replica, as soon as no snapshot of it is being written or received.
    pub fn remove_replica(
        &mut self,
        (shard, id): (ShardId, ReplicaId),
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) {
        let Some(replica) = self.replicas.get(&shard) else { return };
        let mut is_named = replica.id() == id;
        if planted::is(Bug::LateOrderObeyed) {
            is_named = true;
        }
        if !is_named {
            return;
        }
        if self.snapshots.is_writing(shard) || replica.group().is_receiving() {
            return self.removals.delayed.push((shard, id));
        }
        let mut replica = self.replicas.remove(&shard).expect("just seen");
        replica.dissolve(&mut self.buffers.turn(now, wall, answers));
        replica.group_mut().limit_spool(0);
        self.start_spool_jobs(&mut replica);
        self.actions.push(Job::Free(Garbage::of(replica)).into());
        self.parts.retain(|(of, _)| *of != shard);
        self.dirty.retain(|of| *of != shard);
        self.forget_snapshots(shard);
        self.weigh_memory();
        self.actions.push(EngineAction::StatusChanged);
        self.forget_log(shard);
    }

    pub(super) fn retry_removals(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        for replica in std::mem::take(&mut self.removals.delayed) {
            self.remove_replica(replica, now, wall, answers);
        }
    }

    /// Drops a shard's log. [`NodeAction::LogForgotten`] reports when that is durable.
    pub fn forget_log(&mut self, shard: ShardId) {
        self.batch.forget(shard.0);
        self.removals.gathering.push(shard);
    }

    pub(super) fn forgetting_taken(&mut self) {
        self.removals.in_flight.append(&mut self.removals.gathering);
    }

    pub(super) fn forgetting_written(&mut self) {
        self.actions.extend(self.removals.in_flight.drain(..).map(|shard| NodeAction::LogForgotten(shard).into()));
    }
}
