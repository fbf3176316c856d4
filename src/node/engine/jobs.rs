//! Passes the [forks](crate::node::forks) of slow commands, and the jobs of [tiered](crate::node::tier) replicas, between the replicas and
//! the shell.

use super::{Engine, Replica};
use crate::keyspace::Garbage;
use crate::net::Moment;
use crate::node::actions::{Job, NodeAction};
use crate::node::answers::Answers;
use crate::node::forks::ForkDone;
use crate::node::tier::{TierDone, TierEvent};
use crate::topology::LogTime;

impl Engine {
    /// Handles the result of a [`Job::Fork`]. A turn must follow.
    pub fn fork_done(&mut self, done: ForkDone, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let shard = done.shard();
        self.is_active = true;
        match self.replicas.get_mut(&shard) {
            Some(replica) => {
                replica.fork_done(done, &mut self.buffers.turn(now, wall, answers));
                replica.follow_quarantine(&mut self.actions, now);
            }
            None => self.actions.push(Job::Free(Garbage::of(done)).into()),
        }
        self.mark(shard);
    }

    /// Handles the result of a [`Job::Tier`]. A turn must follow.
    pub fn tier_done(&mut self, done: TierDone, now: Moment) {
        let shard = done.shard();
        self.is_active |= !done.is_routine();
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return self.actions.push(Job::Free(Garbage::of(done)).into());
        };
        match replica.tier_done(done, now) {
            Some(TierEvent::Checkpointed(point, bytes)) => self.snapshot_written(shard, &point, bytes),
            Some(TierEvent::NotCheckpointed) => self.snapshot_failed(shard),
            Some(TierEvent::Abandoned) => self.end_writing(shard),
            Some(TierEvent::Failed(error)) => self.actions.push(NodeAction::Failed(error).into()),
            None => {}
        }
        self.mark(shard);
    }

    /// Ends a replica's turn: makes the calls for which apply has stopped, and collects the forks that may start.
    #[inline]
    pub(super) fn start_forks(&mut self, replica: &mut Replica) {
        if replica.pass_stops(&mut self.actions) {
            self.run_queue.push(replica);
        }
        replica.start_forks(&mut self.actions);
    }

    /// Runs all forks on this thread, and leaves the other actions. Returns whether there were any.
    #[cfg(test)]
    pub(in crate::node) fn run_forks(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) -> bool {
        let mut has_run = false;
        while let Some(at) =
            self.actions.iter().position(|action| matches!(action, super::EngineAction::Job(Job::Fork(_))))
        {
            if let super::EngineAction::Job(Job::Fork(job)) = self.actions.remove(at) {
                self.fork_done(job.run(), now, wall, answers);
            }
            self.turn(now, wall, answers);
            has_run = true;
        }
        has_run
    }
}
