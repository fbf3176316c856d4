//! Resent requests of detached waiters, held briefly so that they are logged in their original order.
//!
//! Proxies resend them in any order. If they were logged on arrival, the first could take an element from an older waiter whose request is
//! a millisecond behind.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::protocol::internal::frame::RequestHead;
use crate::topology::WriteId;

/// How long the first request waits for those of the other detached waiters, whose proxies may be dead.
const GATHER_MAX: Duration = Duration::from_millis(100);

/// A resent blocking request.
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
    /// Keyed by the waiter's position in the wait order.
    requests: BTreeMap<u64, Resent>,
    until: Moment,
}

impl Returning {
    /// Holds the request of the waiter at `place`. Returns the ticket of an earlier copy, if there is one.
    pub fn hold(&mut self, place: u64, request: Resent, now: Moment) -> Option<Ticket> {
        if self.requests.is_empty() {
            self.until = now + GATHER_MAX;
        }
        self.requests.insert(place, request).map(|earlier| earlier.ticket)
    }

    /// Whether the request of the waiter at `place` is held.
    pub fn has(&self, place: u64) -> bool {
        self.requests.contains_key(&place)
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether to release the held requests: all that are `expected` have arrived, or the timeout has passed.
    pub fn is_due(&self, now: Moment, expected: impl FnOnce() -> usize) -> bool {
        !self.requests.is_empty() && (now >= self.until || self.requests.len() >= expected())
    }

    /// Takes all held requests, oldest waiter first.
    pub fn take(&mut self) -> impl Iterator<Item = Resent> + use<> {
        std::mem::take(&mut self.requests).into_values()
    }
}
