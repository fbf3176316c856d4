//! Where an answer goes: the engine knows tickets, the shell knows sockets.

use super::pubsub::Hub;
use crate::net::Moment;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::pubsub::FeedPosition;
use crate::topology::{LogIndex, ReplicaId, ShardId, SlotLocation};

/// Names one request of one connection until it is answered. Opaque to the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The connection's place in the shell's table.
    pub connection: u32,
    /// Which of the connections that had this place; answers to an earlier one are dropped.
    pub connection_generation: u32,
    /// The id of the request on its connection.
    pub id: u64,
    /// The client that the request came from (docs/internals/consistency.md: in order, R1).
    pub client: u64,
    /// The generation of (client, shard) (docs/internals/consistency.md: in order, R1).
    pub generation: u32,
    /// The shard that was asked.
    pub shard: ShardId,
}

impl Ticket {
    /// The connection of the clients of a node's own port.
    pub const OWN_PORT: u32 = u32::MAX;

    /// Whether a proxy sent the request, and can send it again.
    pub const fn is_of_proxy(&self) -> bool {
        self.connection != Self::OWN_PORT
    }
}

/// Takes answers from the engine. Each ticket gets exactly one, unless its connection is gone.
pub trait Answers {
    /// The request was executed at `index`; `reply` is RESP, or JSON for the catalog's own requests.
    fn reply(&mut self, ticket: Ticket, index: LogIndex, reply: &[u8]);
    /// The request was not executed, or nobody knows whether it was.
    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason, leader: Option<ReplicaId>);
    /// The shard does not own a slot of the request, which was not executed; `moved` says where it is, if that is known.
    fn redirect(&mut self, ticket: Ticket, moved: Option<SlotLocation>);
    /// The request will be refused, but not yet: until then its connection takes nothing that its client sent behind it
    /// (docs/internals/consistency.md: in order, R1).
    fn hold_line(&mut self, ticket: Ticket);
    /// Whether somebody would still take the answer: the connection is open, and its other end gives signs of life.
    fn is_awaited(&self, ticket: Ticket, now: Moment) -> bool;
    /// How many connections that may have had waiters were closed. While this is unchanged, only silence makes [`Self::is_awaited`] false.
    fn closed_connections(&self) -> u64 {
        0
    }
    /// Whether an earlier request of its generation was refused, or nobody can tell any more: then it must not be taken
    /// (docs/internals/consistency.md: in order, R1).
    fn is_refused(&self, _ticket: Ticket) -> bool {
        false
    }
    /// Whether a read is to be executed now. If not, its sender retries it.
    fn takes_read(&mut self, _ticket: Ticket) -> bool {
        true
    }
    /// Who follows the logs for listeners, if anybody does.
    fn hub(&mut self) -> Option<&mut Hub> {
        None
    }
    /// An entry has notices for them.
    fn tell(&mut self, _shard: ShardId, _position: FeedPosition, _batch: &[u8], _now: Moment) {}
    /// The request that is answered next is a script that has read no key.
    fn read_nothing(&mut self, _ticket: Ticket) {}
}
