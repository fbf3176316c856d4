//! The limits of one proxy worker. Every queue and wait is bounded here.

pub mod health;
pub mod memory;
pub mod order;
pub mod process_gauge;
pub mod reply_queue;
pub mod window;
mod worker_part;

use std::time::Duration;

use super::ids::ClientId;
use crate::protocol::deadlines;

/// The limits of one worker. Unless noted otherwise, reaching one applies backpressure: the client's socket is no longer read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerLimits {
    /// Requests of one client that are not answered yet; fewer while its replies are large ([`window`]).
    pub pipeline_depth_max: u32,
    /// Bytes of those requests.
    pub in_flight_bytes_max: usize,
    /// The soft limit on one client's unread reply bytes, which applies while it is reading. See [`Self::has_output_room`].
    pub output_bytes_max: usize,
    /// The hard limit on one client's unread reply bytes.
    pub output_bytes_hard_max: usize,
    /// When all clients together have more unread bytes than this, none may exceed [`Self::output_bytes_max`].
    pub outputs_bytes_max: usize,
    /// How long a client at its output limit may read nothing before it is disconnected.
    pub unread_max: Duration,
    /// What each worker adds to the process's limit on client connections. Further ones are answered with an error and closed.
    pub connections_max: usize,
    /// Requests that wait for a node, of all clients. Past it a client that has a waiting request is not read.
    pub waiting_requests_max: usize,
    /// Bytes of those requests, with the same effect.
    pub waiting_bytes_max: usize,
    /// Bytes that one client may watch and queue in a transaction. Beyond this, the transaction aborts.
    pub transaction_bytes_max: usize,
    /// The same limit for all clients together.
    pub transactions_bytes_max: usize,
    /// Bytes that one node connection may have to send; more requests wait.
    pub link_bytes_max: usize,
    /// How long a small request may wait for its answer; see [`Self::timeout`].
    pub request_deadline: Duration,
    /// The largest reply that is accepted from a node.
    pub reply_bytes_max: usize,
}

/// A client's output limit is multiplied by [`ROOM_GROWS`] for each such interval in which it reads nothing.
const ROOM_GROWS_EVERY: Duration = Duration::from_millis(100);
const ROOM_GROWS: usize = 8;

/// The result of a scan for clients with many unread replies.
#[derive(Debug, Default)]
pub struct Readers {
    pub unread_bytes: usize,
    /// The clients whose output limit may have grown.
    pub full: Vec<ClientId>,
    /// The clients to disconnect.
    pub late: Vec<ClientId>,
}

impl WorkerLimits {
    /// The timeout of a request, counted from its last byte. `unanswered_bytes` is the size of its client's unanswered requests, including
    /// this one.
    #[inline]
    pub fn timeout(&self, unanswered_bytes: usize) -> Duration {
        deadlines::with_bytes(self.request_deadline, unanswered_bytes)
    }

    /// Whether to accept more requests from a client that has `unread_bytes` of replies and has read nothing for `unread_for`. The limit
    /// grows with time, because many clients send a whole pipeline before they read the first reply: waiting for them to read would
    /// deadlock.
    #[inline]
    pub fn has_output_room(&self, unread_bytes: usize, unread_for: Duration, unread_by_all: usize) -> bool {
        if unread_bytes < self.output_bytes_max {
            return true;
        }
        let grown = u32::try_from(unread_for.as_millis() / ROOM_GROWS_EVERY.as_millis()).unwrap_or(u32::MAX);
        let room = self.output_bytes_max.saturating_mul(ROOM_GROWS.saturating_pow(grown));
        unread_bytes < room.min(self.output_bytes_hard_max) && unread_by_all < self.outputs_bytes_max
    }

    /// Scans all clients, given as (ID, unread bytes, time since the last read).
    pub fn scan_readers(&self, clients: impl Iterator<Item = (ClientId, usize, Duration)> + Clone) -> Readers {
        let unread_bytes = clients.clone().map(|(_, unread, _)| unread).sum();
        let full = clients.filter(|(_, unread, _)| *unread >= self.output_bytes_max);
        let (late, full): (Vec<_>, Vec<_>) = full.partition(|(_, unread, unread_for)| {
            *unread_for >= self.unread_max && !self.has_output_room(*unread, *unread_for, unread_bytes)
        });
        let ids = |clients: Vec<(ClientId, _, _)>| clients.into_iter().map(|(id, ..)| id).collect();
        Readers { unread_bytes, full: ids(full), late: ids(late) }
    }
}

impl Default for WorkerLimits {
    fn default() -> Self {
        Self {
            pipeline_depth_max: 1024,
            in_flight_bytes_max: 64 * 1024 * 1024,
            output_bytes_max: 1024 * 1024,
            output_bytes_hard_max: 256 * 1024 * 1024,
            outputs_bytes_max: 1024 * 1024 * 1024,
            unread_max: Duration::from_secs(60),
            connections_max: 50_000,
            waiting_requests_max: 65_536,
            waiting_bytes_max: 256 * 1024 * 1024,
            transaction_bytes_max: 64 * 1024 * 1024,
            transactions_bytes_max: 256 * 1024 * 1024,
            link_bytes_max: 64 * 1024 * 1024,
            request_deadline: deadlines::SHORT,
            reply_bytes_max: 1024 * 1024 * 1024,
        }
    }
}

/// Larger payloads are shared instead of copied.
pub const COPY_BYTES_MAX: usize = 16 * 1024;
