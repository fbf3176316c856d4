//! Removing a replica from the engine: its pending requests are refused, and its log is dropped with the next batch.
//!
//! Invariant: a new replica of the same shard may be added only after [`NodeAction::LogForgotten`], when no write of the old one is still
//! in flight.

use super::{Engine, NodeAction};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::topology::{LogTime, ShardId};

/// Shards whose logs are being dropped.
#[derive(Debug, Default)]
pub(super) struct Forgetting {
    /// Those in the batch that is accumulating.
    gathering: Vec<ShardId>,
    /// Those in the batch that is being written.
    in_flight: Vec<ShardId>,
}

impl Engine {
    /// Removes a shard's replica, unless a snapshot of it is being written or received. Returns whether it is gone.
    pub fn remove_replica(&mut self, shard: ShardId, now: Moment, wall: LogTime, answers: &mut dyn Answers) -> bool {
        let Some(replica) = self.replicas.get(&shard) else { return true };
        if self.snapshots.is_writing(shard) || replica.snapshots().is_receiving() {
            return false;
        }
        let mut replica = self.replicas.remove(&shard).expect("just seen");
        replica.dissolve(&mut self.buffers.turn(now, wall, answers));
        replica.group_mut().limit_spool(0);
        self.start_spool_jobs(&mut replica);
        self.parts.retain(|(of, _)| *of != shard);
        self.dirty.retain(|of| *of != shard);
        self.snapshots.forget(shard);
        self.actions.push(NodeAction::StatusChanged);
        self.forget_log(shard);
        true
    }

    /// Drops a shard's log. [`NodeAction::LogForgotten`] reports when that is durable.
    pub fn forget_log(&mut self, shard: ShardId) {
        self.batch.forget(shard.0);
        self.forgetting.gathering.push(shard);
    }

    pub(super) fn forgetting_taken(&mut self) {
        self.forgetting.in_flight.append(&mut self.forgetting.gathering);
    }

    pub(super) fn forgetting_written(&mut self) {
        self.actions.extend(self.forgetting.in_flight.drain(..).map(NodeAction::LogForgotten));
    }
}
