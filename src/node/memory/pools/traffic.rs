//! Bounds the memory of the requests and replies on all of a node's connections from proxies
//! (docs/internals/containers.md).
//!
//! Invariant: a connection that holds less than an equal part is always served, so one that stalls stops no other.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::offer::{Offer, Pressure};
use crate::protocol::work_limit::WorkLimit;

/// What each thread may hold, and each connection unless there are very many.
pub const PART_BYTES_MIN: usize = 256 << 10;
/// The parts of all connections total at most this many times their queue.
const OVERCOMMIT_MAX: usize = 4;

#[derive(Debug)]
pub struct Traffic {
    /// The limit for requests that wait for an engine, and likewise for unsent replies.
    queue_bytes_max: AtomicUsize,
    /// The limit for what one turn of an engine adds, which the totals lack until the turn ends.
    turn_bytes_max: AtomicUsize,
    request_bytes_max: AtomicUsize,
    is_short: AtomicBool,
    connections: AtomicUsize,
    unsent_bytes: AtomicUsize,
    /// What has arrived of long requests.
    arriving_bytes: AtomicUsize,
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            queue_bytes_max: usize::MAX.into(),
            turn_bytes_max: usize::MAX.into(),
            request_bytes_max: WorkLimit::NONE.request_bytes().into(),
            is_short: false.into(),
            connections: 0.into(),
            unsent_bytes: 0.into(),
            arriving_bytes: 0.into(),
        }
    }
}

impl Traffic {
    pub fn follow(&self, offer: Offer, threads: usize) {
        let bytes = offer.in_flight_bytes as usize;
        self.queue_bytes_max.store(bytes / 2, Relaxed);
        self.turn_bytes_max.store((bytes / threads.max(1)).max(PART_BYTES_MIN), Relaxed);
        self.request_bytes_max.store(offer.work.request_bytes(), Relaxed);
        self.is_short.store(offer.pressure > Pressure::None, Relaxed);
    }

    /// Whether the node's container is nearly full.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Relaxed)
    }

    pub fn request_bytes_max(&self) -> usize {
        self.request_bytes_max.load(Relaxed)
    }

    pub fn add_connection(&self) {
        self.connections.fetch_add(1, Relaxed);
    }

    pub fn remove_connection(&self) {
        self.connections.fetch_sub(1, Relaxed);
    }

    pub fn add_unsent(&self, bytes: usize) {
        self.unsent_bytes.fetch_add(bytes, Relaxed);
    }

    pub fn remove_unsent(&self, bytes: usize) {
        let before = self.unsent_bytes.fetch_sub(bytes, Relaxed);
        debug_assert!(before >= bytes, "only counted bytes are sent");
    }

    /// One connection's equal part of a queue.
    pub fn part_bytes(&self) -> usize {
        let equal_bytes = self.queue_bytes_max.load(Relaxed) / self.connections.load(Relaxed).max(1);
        // Each worker of each proxy has a connection, so a fixed minimum would let their CPUs decide this node's memory.
        equal_bytes.max(PART_BYTES_MIN.min(equal_bytes.saturating_mul(OVERCOMMIT_MAX)))
    }

    /// Whether a connection may get another reply to a read, after those in its queue and those of this turn.
    pub fn takes_reply(&self, queued_bytes: usize, turn_bytes: usize) -> bool {
        let has_room = self.unsent_bytes.load(Relaxed) + turn_bytes <= self.queue_bytes_max.load(Relaxed);
        turn_bytes <= self.turn_bytes_max.load(Relaxed) && (has_room || queued_bytes + turn_bytes <= self.part_bytes())
    }
}

/// The long request that is arriving on one connection.
#[derive(Debug, Default)]
pub struct Arrival {
    length: usize,
    /// Its part of the node's total.
    kept_bytes: usize,
    refusal: Option<RefusalReason>,
}

impl Arrival {
    /// Counts a piece that is not the last. Returns whether the request is still to be kept.
    pub fn add(&mut self, bytes: usize, traffic: &Traffic) -> bool {
        self.length += bytes;
        self.kept_bytes += bytes;
        let total_bytes = traffic.arriving_bytes.fetch_add(bytes, Relaxed) + bytes;
        let bytes_max = traffic.request_bytes_max();
        if self.length > bytes_max {
            self.refusal = Some(RefusalReason::TooLong);
        } else if total_bytes > bytes_max && self.length > traffic.part_bytes() {
            self.refusal = Some(RefusalReason::Backpressure);
        }
        if self.refusal.is_some() {
            traffic.arriving_bytes.fetch_sub(std::mem::take(&mut self.kept_bytes), Relaxed);
        }
        self.refusal.is_none()
    }

    pub const fn has_begun(&self) -> bool {
        self.length > 0
    }

    /// Returns the reason to refuse the request, if it was not kept.
    pub fn end(&mut self, traffic: &Traffic) -> Option<RefusalReason> {
        traffic.arriving_bytes.fetch_sub(self.kept_bytes, Relaxed);
        std::mem::take(self).refusal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Queues of 4 MiB for two connections, and requests of up to 10 MiB.
    fn limited() -> Traffic {
        let traffic = Traffic::default();
        traffic.follow(Offer { work: WorkLimit(40 << 20), in_flight_bytes: 8 << 20, ..Offer::UNLIMITED }, 1);
        traffic.add_connection();
        traffic.add_connection();
        traffic
    }

    #[test]
    fn only_the_connection_that_holds_the_replies_gets_no_more() {
        let traffic = limited();
        traffic.add_unsent(3 * MIB);
        assert!(traffic.takes_reply(3 * MIB, 0));
        traffic.add_unsent(2 * MIB);
        assert!(!traffic.takes_reply(5 * MIB, 0));
        assert!(traffic.takes_reply(0, MIB));
    }

    #[test]
    fn of_two_requests_that_do_not_fit_together_one_arrives() {
        let traffic = limited();
        let mut arrivals = [Arrival::default(), Arrival::default()];
        for turn in 0..16 {
            arrivals[turn % 2].add(MIB, &traffic);
        }
        assert_eq!(arrivals.map(|mut it| it.end(&traffic)), [Some(RefusalReason::Backpressure), None]);

        let mut alone = Arrival::default();
        assert!(alone.add(10 * MIB, &traffic));
        assert!(!alone.add(1, &traffic));
        assert_eq!(alone.end(&traffic), Some(RefusalReason::TooLong));
    }
}
