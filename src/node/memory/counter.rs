//! A number that the replicas of one engine share.

use std::sync::atomic::{AtomicU64, Ordering};

/// Works like a `Cell`, and costs the same. It is atomic only so that its engine can move between threads: one thread at a time may
/// change it.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Adds with wrap-around, and returns the sum.
    #[inline]
    pub fn add(&self, amount: u64) -> u64 {
        let sum = self.get().wrapping_add(amount);
        self.set(sum);
        sum
    }
}
