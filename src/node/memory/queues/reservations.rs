//! Reservations of a node's free memory, for requests that add more than their shard's share of it (docs/internals/memory.md).
//!
//! Invariant (M7): a reservation is granted only if it is the oldest, or fits the free memory together with all older ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::net::lock;
use crate::node::memory::ledger::{Hold, Ledger, Purpose};
use crate::planted::{self, Bug};

/// At most one for each shard that the node leads.
#[derive(Debug, Default)]
pub struct Reservations {
    /// Their sizes, in the order of their arrival.
    queue: Mutex<BTreeMap<u64, u64>>,
}

/// A place in the queue, until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    all: Arc<Reservations>,
    number: u64,
    bytes: u64,
    _hold: Hold,
}

impl Reservations {
    pub fn request(self: &Arc<Self>, ledger: &Ledger, bytes: u64) -> Reservation {
        let mut queue = lock(&self.queue);
        let number = queue.last_key_value().map_or(0, |(last, _)| last + 1);
        queue.insert(number, bytes);
        Reservation { all: Arc::clone(self), number, bytes, _hold: ledger.hold(Purpose::Grant, bytes) }
    }
}

impl Reservation {
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// `free_bytes` is called after the queue has been read, so it sees the growth of every reservation that has left it.
    pub fn is_granted(&self, free_bytes: impl FnOnce() -> u64) -> bool {
        let older_bytes: u64 = lock(&self.all.queue).range(..self.number).map(|(_, bytes)| bytes).sum();
        older_bytes == 0 || older_bytes + self.bytes <= free_bytes() || planted::is(Bug::ReservationPerShard)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let removed = lock(&self.all.queue).remove(&self.number);
        debug_assert_eq!(removed, Some(self.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m7_only_the_oldest_reservation_may_exceed_the_free_memory() {
        let (all, ledger) = (Arc::new(Reservations::default()), Ledger::default());
        let [first, second, third] = [500, 60, 40].map(|bytes| all.request(&ledger, bytes));
        assert_eq!([&first, &second, &third].map(|it| it.is_granted(|| 100)), [true, false, false]);
        drop(first);
        let fourth = all.request(&ledger, 1);
        assert_eq!([&second, &third, &fourth].map(|it| it.is_granted(|| 100)), [true, true, false]);
        assert_eq!(ledger.held_bytes(Purpose::Grant), 101);
    }
}
