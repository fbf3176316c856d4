//! Backpressure: decides whether a client's next request may be accepted, from its own usage and the totals of its worker.

use super::client::{Client, MemoryTurn};
use super::core::BackendState;
use super::pushes::UNREAD_BYTES_MAX;
use super::table::ClientTable;
use crate::net::Moment;
use crate::proxy::process::{Readers, WorkerLimits};

/// The number of one client's requests that cannot be sent yet. It changes only together with the totals in [`Backpressure`].
#[derive(Debug, Default)]
pub struct Backlog(u32);

impl Backlog {
    pub const fn is_empty(&self) -> bool {
        self.0 == 0
    }
}

/// The totals over all clients of a worker, and their limits.
#[derive(Debug)]
pub struct Backpressure {
    limits: WorkerLimits,
    waiting: usize,
    waiting_bytes: usize,
    /// The total size of unread replies at the last scan.
    unread_bytes: usize,
}

impl Backpressure {
    pub(crate) const fn new(limits: WorkerLimits) -> Self {
        Self { limits, waiting: 0, waiting_bytes: 0, unread_bytes: 0 }
    }

    /// The number of requests that cannot be sent yet, and their total size.
    pub const fn waiting(&self) -> (usize, usize) {
        (self.waiting, self.waiting_bytes)
    }

    /// Counts `count` requests of one client that start to wait, with `bytes` in total.
    #[inline]
    pub const fn add(&mut self, backlog: &mut Backlog, count: usize, bytes: usize) {
        backlog.0 += count as u32;
        self.waiting += count;
        self.waiting_bytes += bytes;
    }

    /// Counts a request that no longer waits.
    #[inline]
    pub const fn remove(&mut self, backlog: &mut Backlog, bytes: usize) {
        backlog.0 -= 1;
        self.waiting -= 1;
        self.waiting_bytes -= bytes;
    }

    /// Counts a change in the size of a waiting request.
    pub const fn resize(&mut self, old_bytes: usize, new_bytes: usize) {
        self.waiting_bytes = self.waiting_bytes + new_bytes - old_bytes;
    }

    /// Whether a client's next request may be accepted.
    #[inline]
    pub(crate) fn has_room<B: BackendState>(&self, client: &Client<B>, now: Moment) -> bool {
        let limits = &self.limits;
        client.window.has_room()
            && !client.awaits_answer()
            && (!client.draining || client.is_answered())
            && client.in_flight_bytes() < limits.in_flight_bytes_max
            && client.memory_turn != MemoryTurn::Waiting
            && self.is_within_output_limit(client, now)
            && (client.backlog.is_empty()
                || self.waiting < limits.waiting_requests_max && self.waiting_bytes < limits.waiting_bytes_max)
    }

    /// Whether a client has read enough of its replies to be given more.
    #[inline]
    pub fn has_output_room<B: BackendState>(&self, client: &Client<B>, now: Moment) -> bool {
        (client.memory_turn != MemoryTurn::Waiting || client.output.is_empty())
            && self.is_within_output_limit(client, now)
    }

    #[inline]
    fn is_within_output_limit<B: BackendState>(&self, client: &Client<B>, now: Moment) -> bool {
        self.limits.has_output_room(client.output.waiting_bytes(), now.since(client.progress), self.unread_bytes)
    }

    /// Whether a subscriber is so far behind that it must be disconnected.
    #[inline]
    pub(super) const fn is_flooded<B: BackendState>(&self, client: &Client<B>) -> bool {
        let limits = &self.limits;
        let room =
            if self.unread_bytes < limits.outputs_bytes_max { UNREAD_BYTES_MAX } else { limits.output_bytes_max };
        client.output.waiting_bytes() > room || client.in_flight_bytes() > 2 * limits.in_flight_bytes_max
    }

    /// Finds the clients with many unread replies, and updates the total.
    pub(crate) fn scan_readers<B: BackendState>(&mut self, clients: &ClientTable<B>, now: Moment) -> Readers {
        let unread = clients.iter().map(|(id, it)| (id, it.output.waiting_bytes(), now.since(it.progress)));
        let readers = self.limits.scan_readers(unread);
        self.unread_bytes = readers.unread_bytes;
        readers
    }
}
