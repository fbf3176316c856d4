//! Reservations of a node's free memory, for requests that add more than their shard's share of it (docs/internals/memory.md).
//!
//! Invariant (M7): a reservation is granted only if it is the oldest, or fits the free memory together with all older ones.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use crate::net::lock;
use crate::planted::{self, Bug};

/// At most one for each shard that the node leads.
#[derive(Debug, Default)]
pub struct Reservations {
    /// Their sizes, in the order of their arrival.
    queue: Mutex<BTreeMap<u64, u64>>,
    total_bytes: AtomicU64,
}

/// A place in the queue, until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    all: Arc<Reservations>,
    number: u64,
    bytes: u64,
}

impl Reservations {
    pub fn request(self: &Arc<Self>, bytes: u64) -> Reservation {
        let mut queue = lock(&self.queue);
        let number = queue.last_key_value().map_or(0, |(last, _)| last + 1);
        queue.insert(number, bytes);
        self.total_bytes.fetch_add(bytes, Relaxed);
        Reservation { all: Arc::clone(self), number, bytes }
    }

    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Relaxed)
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
        self.all.total_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m7_only_the_oldest_reservation_may_exceed_the_free_memory() {
        let all = Arc::new(Reservations::default());
        let [first, second, third] = [500, 60, 40].map(|bytes| all.request(bytes));
        assert_eq!([&first, &second, &third].map(|it| it.is_granted(|| 100)), [true, false, false]);
        drop(first);
        let fourth = all.request(1);
        assert_eq!([&second, &third, &fourth].map(|it| it.is_granted(|| 100)), [true, true, false]);
        assert_eq!(all.total_bytes(), 101);
    }
}
