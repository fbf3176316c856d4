//! What is kept of clients and of their requests on the way to a group of servers.

use super::Request;
use super::subscriptions::OwnTopics;
use crate::frontend::routing::request::Answer;
use crate::protocol::internal::frame::ReadLevel;

/// How many queues a shard has: by version of the protocol, and for requests that go on connections of clients' own.
pub const QUEUES: usize = 3;
/// The queue of those.
pub const OWN: usize = 2;

/// A client as servers see it.
#[derive(Debug, Default)]
pub struct RedisClient {
    /// Of its requests that wait for a leader, the ones that a server refused.
    pub refused: u32,
    /// The connection to a server that is its own, while it watches or waits.
    pub own: Option<usize>,
    /// Whether keys are watched on that.
    pub watching: bool,
    /// Whether its requests do not simply go to the groups: it selected a database, or listens in RESP2.
    pub is_aside: bool,
    /// The database that it selected; none: number 0.
    pub database: Option<usize>,
    /// The id of its last write.
    pub last_write: u64,
    /// The id of its last read that a replica may answer.
    pub last_replica_read: u64,
    /// The channels and patterns to which it listens, if any.
    pub listening: Option<Box<OwnTopics>>,
}

/// A request as servers see it.
#[derive(Debug)]
pub struct RedisRequest {
    /// The connection that it was put on.
    pub link: usize,
    /// Whether it goes on a connection of the client's own.
    pub own: bool,
    /// Whether a server refused it, so that later requests of its client may have been taken before it.
    pub refused: bool,
    /// How many replies its bytes cause.
    pub replies: u32,
    /// Its place among all requests of the worker.
    pub sequence: u64,
}

impl Default for RedisRequest {
    fn default() -> Self {
        Self { link: 0, own: false, refused: false, replies: 1, sequence: 0 }
    }
}

impl Request {
    /// Which of its shard's queues it waits in: what waits for one kind of connection holds up nothing else. The requests of a client
    /// are of one kind as long as any of them is unanswered.
    pub fn queue(&self) -> usize {
        if self.backend.own { OWN } else { usize::from(self.resp3) }
    }

    /// Whether a replica may answer it.
    #[inline]
    pub fn is_for_any(&self) -> bool {
        self.level == ReadLevel::Any && !self.write
    }

    /// Whether it relies on what its client's own connection knows, so that no other one will do.
    pub const fn is_guarded(&self) -> bool {
        self.backend.own && !matches!(self.answer, Answer::Block)
    }
}
