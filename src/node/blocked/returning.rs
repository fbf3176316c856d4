//! Requests of detached waiters that have come back, held for a moment so that they are logged in their original order.
//!
//! Proxies resend them in any order. Logged as they arrive, the first one would take an element that an earlier waiter, whose request is a
//! millisecond behind, has waited for longer.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::protocol::internal::frame::RequestHead;
use crate::topology::WriteId;

/// How long the first request waits for those of the other detached waiters, whose proxies may be dead.
const GATHER_MAX: Duration = Duration::from_millis(100);

/// A request that was sent again.
#[derive(Debug)]
pub struct Resent {
    pub id: WriteId,
    pub head: RequestHead,
    pub body: Box<[u8]>,
    pub ticket: Ticket,
}

/// The held requests: at most one for each waiter.
#[derive(Debug, Default)]
pub struct Returning {
    /// By their places in the queues.
    requests: BTreeMap<u64, Resent>,
    until: Moment,
}

impl Returning {
    /// Holds the request of the waiter at a place. Returns the ticket of an earlier copy.
    pub fn hold(&mut self, place: u64, request: Resent, now: Moment) -> Option<Ticket> {
        if self.requests.is_empty() {
            self.until = now + GATHER_MAX;
        }
        self.requests.insert(place, request).map(|earlier| earlier.ticket)
    }

    /// Whether the request of the waiter at a place is held.
    pub fn has(&self, place: u64) -> bool {
        self.requests.contains_key(&place)
    }

    /// Whether none is held.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether requests are held, and all that are `expected` have come or the time is over.
    pub fn is_due(&self, now: Moment, expected: impl FnOnce() -> usize) -> bool {
        !self.requests.is_empty() && (now >= self.until || self.requests.len() >= expected())
    }

    /// All of them, the earliest waiter first.
    pub fn take(&mut self) -> impl Iterator<Item = Resent> + use<> {
        std::mem::take(&mut self.requests).into_values()
    }
}
