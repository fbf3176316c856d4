//! What a replica tells its node's [hub](crate::node::pubsub): how far the log is applied, and what each entry has for listeners.

use super::{Part, Replica, Turn};
use crate::keyspace::Keyspace;
use crate::node::answers::Ticket;
use crate::node::pubsub::LogProgress;
use crate::protocol::internal::pubsub::FeedPosition;
use crate::topology::{LogIndex, LogTime};

impl Replica {
    /// How far the state is; none: there are no keys here, or the replica has stopped.
    pub fn log_progress(&self) -> Option<LogProgress> {
        let keyspace = self.machine.keyspace().filter(|_| self.failed.is_none())?;
        let applied = if self.backlog.is_empty() { self.state_index } else { self.applied() };
        let is_unused = keyspace.log_time() == LogTime(0) || keyspace.ownership() == 0 && keyspace.owned().is_empty();
        Some(LogProgress { shard: self.shard, applied, is_unused })
    }

    pub(super) fn resume_feed(&mut self, turn: &mut Turn<'_>) {
        if let (Some(progress), Some(hub), Some(keyspace)) =
            (self.log_progress(), turn.answers.hub(), self.machine.keyspace_mut())
        {
            keyspace.set_recording(hub.resume(progress, turn.now));
        }
    }

    pub(super) fn advance_feed(&self, turn: &mut Turn<'_>) {
        if let (Some(progress), Some(hub)) = (self.log_progress(), turn.answers.hub()) {
            hub.advance(progress, turn.now);
        }
    }

    /// After the replies of an entry: an invalidation must not overtake them.
    #[inline]
    pub(super) fn tell_notices(&mut self, part: &Part<'_>, turn: &mut Turn<'_>) {
        if let Some(keyspace) = self.machine.keyspace_mut() {
            let position = FeedPosition { index: part.index.0, part: part.number };
            keyspace.take_notices(|batch| turn.answers.tell(self.shard, position, batch, turn.now));
        }
    }

    /// Asked before a request too, so that the answer is about that one.
    #[inline]
    pub(super) fn take_read_nothing(&self) -> bool {
        self.machine.keyspace().is_some_and(Keyspace::take_read_nothing)
    }

    /// Answers the request that was just carried out.
    #[inline]
    pub(super) fn reply(&self, ticket: Ticket, index: LogIndex, turn: &mut Turn<'_>) {
        if self.take_read_nothing() {
            turn.answers.read_nothing(ticket);
        }
        turn.answers.reply(ticket, index, turn.scratch);
    }
}
