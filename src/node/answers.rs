//! Routing of replies: the engine addresses a request by its ticket, and its worker maps tickets to connections.

use std::time::Duration;

use super::pubsub::LogProgress;
use crate::keyspace::Recording;
use crate::net::Moment;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::pubsub::{FeedPosition, Topics};
use crate::topology::{LogIndex, ReplicaId, ShardId, SlotLocation};

/// The return address of one request on one connection. Opaque to the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The connection's index in the worker's table.
    pub connection: u32,
    /// The connection's ID, which is unique on the node. Replies to an earlier connection with this index are dropped.
    pub connection_generation: u32,
    /// The id of the request on its connection.
    pub id: u64,
    /// The client that the request came from (docs/internals/consistency.md: in order, R1).
    pub client: u64,
    /// The generation of (client, shard) (docs/internals/consistency.md: in order, R1).
    pub generation: u32,
    /// The shard that the request was sent to.
    pub shard: ShardId,
}

/// Identifies one client on one connection, in all its generations.
pub type Client = (u32, u32, u64);

impl Ticket {
    pub const fn sender(&self) -> Client {
        (self.connection, self.connection_generation, self.client)
    }

    /// The `connection` value for clients of the node's own RESP port.
    pub const OWN_PORT: u32 = u32::MAX;

    /// Whether the request came from a proxy, which can retry it.
    pub const fn is_of_proxy(&self) -> bool {
        self.connection != Self::OWN_PORT
    }
}

/// Receives the engine's responses. Each ticket gets exactly one, unless its connection has closed.
pub trait Answers {
    /// The request was executed at `index`; `reply` is RESP, or JSON for the catalog's own requests.
    fn reply(&mut self, ticket: Ticket, index: LogIndex, reply: &[u8]);
    /// The request was not executed, or its outcome is unknown.
    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason, leader: Option<ReplicaId>);
    /// The request was not executed because the shard does not own one of its slots. `moved` is the slot's location, if known.
    fn redirect(&mut self, ticket: Ticket, moved: Option<SlotLocation>);
    /// The request will be refused later. Until then, the connection accepts none of its client's subsequent requests
    /// (docs/internals/consistency.md: in order, R1).
    fn hold_line(&mut self, ticket: Ticket);
    /// Whether the response can still be delivered: the connection is open and its peer shows signs of life.
    fn is_awaited(&self, ticket: Ticket, now: Moment) -> bool;
    /// Counts closed connections that may have had waiters. While it is unchanged, only a silent peer makes [`Self::is_awaited`] false.
    fn closed_connections(&self) -> u64 {
        0
    }
    /// Whether an earlier request of the same generation was refused, or that is no longer known. If so, this one must not be accepted
    /// (docs/internals/consistency.md: in order, R1).
    fn is_refused(&self, _ticket: Ticket) -> bool {
        false
    }
    /// Whether to execute a read now. If not, its sender retries it.
    fn takes_read(&mut self, _ticket: Ticket) -> bool {
        true
    }
    /// Called with a replica's position before it applies entries. Returns which notifications it must record, if there is a pub/sub hub.
    fn resume_feed(&mut self, _progress: LogProgress) -> Option<Recording> {
        None
    }
    /// Called after it has applied them and published their notifications, with what it recorded.
    fn advance_feed(&mut self, _progress: LogProgress, _recorded: Recording) {}
    /// Publishes the pub/sub notifications that a log entry produced.
    fn tell(&mut self, _shard: ShardId, _position: FeedPosition, _batch: &[u8], _now: Moment) {}
    /// Calls `read` with the subscriptions, if there is a pub/sub hub. This takes its lock.
    fn read_topics(&self, _read: &mut dyn FnMut(&Topics<u32>)) {}
    /// Marks the next reply as that of a script that read no key.
    fn read_nothing(&mut self, _ticket: Ticket) {}
    /// Reads a clock that also runs during a turn. No decision may depend on it.
    fn stopwatch(&self) -> Moment {
        Moment::default()
    }
    /// Charges a request's user for time that the node has spent on it. This must precede its reply.
    fn charge(&mut self, _ticket: Ticket, _took: Duration) {}
}

/// Work for a request whose user is charged for it. Plain commands are too short to be timed.
pub struct Timing {
    ticket: Ticket,
    began: Moment,
}

impl Timing {
    pub fn begin(ticket: Ticket, answers: &dyn Answers) -> Self {
        Self { ticket, began: answers.stopwatch() }
    }

    pub fn end(self, answers: &mut dyn Answers) {
        answers.charge(self.ticket, answers.stopwatch().since(self.began));
    }
}
