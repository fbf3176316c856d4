//! Requests for frozen slots, which are held until the migration's outcome determines the owner.
//!
//! Invariant: each ticket is released exactly once, with its slot's outcome.
//!
//! A held request counts as refused immediately, so that its client's later requests cannot overtake it (R1).

use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::topology::Slot;

/// The most held requests per shard.
const HELD_MAX: usize = 200_000;

/// A request that waits for a frozen slot.
#[derive(Clone, Copy, Debug)]
pub struct PendingRequest {
    pub ticket: Ticket,
    /// The slot that it needs.
    pub slot: Slot,
    /// When the request times out.
    pub deadline: Moment,
}

/// The requests that wait in one shard.
#[derive(Debug, Default)]
pub struct PendingRequests {
    requests: Vec<PendingRequest>,
}

impl PendingRequests {
    /// Holds a request. Returns `false` if the queue is full.
    pub fn hold(&mut self, request: PendingRequest) -> bool {
        let has_room = self.requests.len() < HELD_MAX;
        if has_room {
            self.requests.push(request);
        }
        has_room
    }

    pub const fn len(&self) -> usize {
        self.requests.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Removes, in arrival order, the requests for whose slot `fate` returns a value, and pairs each with that value.
    pub fn release<T>(&mut self, mut fate: impl FnMut(Slot) -> Option<T>) -> Vec<(PendingRequest, T)> {
        let mut released = Vec::new();
        self.requests.retain(|request| match fate(request.slot) {
            Some(fate) => {
                released.push((*request, fate));
                false
            }
            None => true,
        });
        released
    }

    /// Removes the requests whose deadline has passed.
    pub fn expired(&mut self, now: Moment) -> Vec<PendingRequest> {
        self.requests.extract_if(.., |request| request.deadline <= now).collect()
    }

    pub fn take(&mut self) -> Vec<PendingRequest> {
        std::mem::take(&mut self.requests)
    }
}
