//! The limit on the buffers of all clients together.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::proxy::server::container::{ProxyContainer, purge_above};

const BYTES_MAX: usize = 1 << 30;
/// A client is charged in whole steps, rounded down. So one with short calls touches no shared counter, and is never disconnected.
const STEP_BYTES: usize = 16 << 10;
/// In a container, free pages are returned whenever buffers have grown by this much.
const PURGE_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub struct BufferBudget {
    bytes_max: usize,
    is_in_container: bool,
    used: AtomicUsize,
    grown: AtomicUsize,
}

impl BufferBudget {
    pub fn new(container: Option<ProxyContainer>) -> Self {
        let bytes_max = container.map_or(BYTES_MAX, |container| BYTES_MAX.min(container.limit_bytes() / 2));
        Self { bytes_max, is_in_container: container.is_some(), used: AtomicUsize::new(0), grown: AtomicUsize::new(0) }
    }

    pub const fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub const fn share(&self) -> BudgetShare<'_> {
        BudgetShare { budget: self, bytes: 0 }
    }

    fn take(&self, bytes: usize) -> bool {
        if self.is_in_container && self.grown.fetch_add(bytes, Relaxed) % PURGE_BYTES + bytes >= PURGE_BYTES {
            purge_above(self.bytes_max);
        }
        self.used.try_update(Relaxed, Relaxed, |used| Some(used + bytes).filter(|sum| *sum <= self.bytes_max)).is_ok()
    }
}

/// What one client is charged. Dropping it returns that.
#[derive(Debug)]
pub struct BudgetShare<'a> {
    budget: &'a BufferBudget,
    bytes: usize,
}

impl BudgetShare<'_> {
    /// Returns false if the client needs more than is left.
    pub fn resize(&mut self, held_bytes: usize) -> bool {
        let bytes = held_bytes - held_bytes % STEP_BYTES;
        if bytes < self.bytes {
            self.budget.used.fetch_sub(self.bytes - bytes, Relaxed);
        } else if bytes > self.bytes && !self.budget.take(bytes - self.bytes) {
            return false;
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for BudgetShare<'_> {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_client_that_needs_more_is_refused() {
        let budget = BufferBudget::new(None);
        let mut large = budget.share();
        let mut small = budget.share();
        assert!(large.resize(BYTES_MAX));
        assert!(small.resize(1000));
        assert!(!small.resize(STEP_BYTES));
        assert!(large.resize(BYTES_MAX));
        drop(large);
        assert!(small.resize(BYTES_MAX));
    }
}
