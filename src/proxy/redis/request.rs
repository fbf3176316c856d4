//! The Redis backend's state for clients and their requests.

use super::subscriptions::OwnTopics;
use super::{Client, Request};
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::clients::Answer;

/// The number of queues per shard: one per protocol version, and one for requests on dedicated connections.
pub const QUEUES: usize = 3;
/// The index of the queue for dedicated connections.
pub const OWN: usize = 2;

#[derive(Debug, Default)]
pub struct RedisClient {
    /// How many of its requests wait for a leader after a refusal.
    pub refused: u32,
    /// Its dedicated server connection, while it watches keys or blocks.
    pub own: Option<usize>,
    /// Whether keys are watched on that connection.
    pub watching: bool,
    /// Whether its requests need special routing, because it selected a database or is a RESP2 subscriber.
    pub has_special_routing: bool,
    /// The database that it selected, or `None` for database 0.
    pub database: Option<usize>,
    /// The ID of its last write.
    pub last_write: u64,
    /// The ID of its last read that a replica may answer.
    pub last_replica_read: u64,
    /// Its subscriptions, if any.
    pub topics: Option<Box<OwnTopics>>,
}

#[derive(Debug)]
pub struct RedisRequest {
    /// The connection that it was sent on.
    pub link: usize,
    /// Whether it uses the client's dedicated connection.
    pub own: bool,
    /// Whether a server refused it, so that later requests of its client may have overtaken it.
    pub refused: bool,
    /// How many replies it produces.
    pub replies: u32,
    /// Its position in the order of all the worker's requests.
    pub sequence: u64,
}

impl Default for RedisRequest {
    fn default() -> Self {
        Self { link: 0, own: false, refused: false, replies: 1, sequence: 0 }
    }
}

impl Client {
    /// Whether it may send only pub/sub commands.
    pub fn is_resp2_subscriber(&self) -> bool {
        self.backend.topics.is_some() && !self.session.resp3()
    }
}

impl Request {
    /// The shard queue that it waits in. Each kind of connection has its own, so that one kind cannot block another. All unanswered
    /// requests of a client are of the same kind.
    pub fn queue(&self) -> usize {
        if self.backend.own { OWN } else { usize::from(self.resp3) }
    }

    /// Whether a replica may answer it.
    #[inline]
    pub fn is_for_any(&self) -> bool {
        self.level == ReadLevel::Any && !self.write
    }

    /// Whether it depends on the `WATCH` state of its client's dedicated connection, and so cannot use another one.
    pub const fn is_guarded(&self) -> bool {
        self.backend.own && !matches!(self.answer, Answer::Block)
    }
}
