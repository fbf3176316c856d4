//! What a replica reports to its node's pub/sub [hub](crate::node::pubsub): its applied index, and each entry's notifications.

use super::{Part, Replica, Turn};
use crate::keyspace::Keyspace;
use crate::node::answers::Ticket;
use crate::node::pubsub::LogProgress;
use crate::protocol::internal::pubsub::FeedPosition;
use crate::topology::{LogIndex, LogTime};

impl Replica {
    /// The apply progress. `None` if the replica has no keyspace or has stopped.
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

    /// Publishes an entry's notifications. Call it after sending the entry's replies, which an invalidation must not overtake.
    #[inline]
    pub(super) fn tell_notices(&mut self, part: &Part<'_>, turn: &mut Turn<'_>) {
        if let Some(keyspace) = self.machine.keyspace_mut() {
            let position = FeedPosition { index: part.index.0, part: part.number };
            keyspace.take_notices(|batch| turn.answers.tell(self.shard, position, batch, turn.now));
        }
    }

    /// Takes the flag for a script that read no key. It is also called before a request, to clear the flag.
    #[inline]
    pub(super) fn take_read_nothing(&self) -> bool {
        self.machine.keyspace().is_some_and(Keyspace::take_read_nothing)
    }

    /// Sends the reply to the request that was just executed.
    #[inline]
    pub(super) fn reply(&self, ticket: Ticket, index: LogIndex, turn: &mut Turn<'_>) {
        if self.take_read_nothing() {
            turn.answers.read_nothing(ticket);
        }
        turn.answers.reply(ticket, index, turn.scratch);
    }
}
