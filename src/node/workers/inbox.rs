//! What waits for an engine: batches of client requests, and events, which are everything else.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::{Outlet, Scope};
use crate::net::Moment;
use crate::node::engine::Conditions;
use crate::protocol::internal::frame::Kind;
use crate::storage::WriteBatch;
use crate::topology::NodeName;

/// Messages from peers are dropped while an engine has this much waiting. Their senders repeat them.
/// Pausing the link instead would delay the heartbeats of all shards.
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Work that runs in an engine's turn.
pub type Call = Box<dyn FnOnce(Scope<'_>) + Send>;

pub enum Event {
    Raft(Bytes),
    /// Any other message for one shard.
    Message(Kind, Vec<u8>),
    /// The number of ticks that have passed, which is more than one after a sleep.
    Tick(u64, Arc<Conditions>),
    /// The engine's batch is durable. It was part of a write of this size.
    Written(WriteBatch, usize),
    Link(NodeName, LinkState),
    Call(Call),
}

#[derive(Clone, Debug)]
pub enum LinkState {
    Up {
        outlet: Arc<Outlet>,
        keeps_leases: bool,
    },
    /// `refused` means that nothing listens at the peer's address.
    Down {
        refused: bool,
    },
}

/// The requests for one engine from one read of a connection.
pub struct RequestBatch {
    pub from: Arc<Outlet>,
    /// Deadlines count from this time.
    pub arrived: Moment,
    pub requests: Requests,
    /// How much of it has been handled.
    pub offset: usize,
}

pub enum Requests {
    /// Payloads, each after its length as a `u32`.
    Many(Vec<u8>),
    /// The payload of a large request.
    One(Vec<u8>),
    /// Work that must run in order with the connection's requests.
    Call(Call),
}

impl Requests {
    /// The size for backpressure. It is never zero, so that a count of zero means that nothing is queued.
    pub(super) const fn bytes(&self) -> usize {
        match self {
            Self::Many(bytes) | Self::One(bytes) => bytes.len(),
            Self::Call(_) => 1,
        }
    }
}

#[derive(Default)]
pub struct Inbox {
    pub(super) requests: VecDeque<RequestBatch>,
    pub(super) events: Vec<Event>,
    pub(super) message_bytes: usize,
    /// While a tick waits, the number of ticks that have passed since it was posted.
    pub(super) tick_age: Option<u64>,
    /// Whether a sender woke other engines at the same time.
    pub(super) is_marked: bool,
}

impl Inbox {
    pub(super) fn add(&mut self, event: Event) {
        let bytes = match &event {
            Event::Raft(payload) => payload.len(),
            Event::Message(_, payload) => payload.len(),
            _ => return self.events.push(event),
        };
        if self.message_bytes < MESSAGE_BYTES_MAX {
            self.message_bytes += bytes;
            self.events.push(event);
        }
    }
}
