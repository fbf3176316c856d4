//! Removing a replica from the engine: its pending requests are refused, and its log is dropped with the next batch.
//!
//! Invariant: a new replica of the same shard may be added only after `LogForgotten`, when no write of the old one is still
//! in flight.

use super::Engine;
use crate::keyspace::Garbage;
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job};
use crate::node::answers::Answers;
use crate::planted::{self, Bug};
use crate::topology::{LogTime, ReplicaId, ShardId};

/// The replicas whose removal waits for a snapshot to be written or received.
#[derive(Debug, Default)]
pub(super) struct Removals {
    delayed: Vec<(ShardId, ReplicaId)>,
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
        self.run_queue.remove(shard);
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

    /// Drops a shard's log. [`LogForgotten`](crate::node::actions::NodeAction::LogForgotten) reports when that is durable.
    pub fn forget_log(&mut self, shard: ShardId) {
        self.log.forget(shard);
    }
}
