//! What a participant's prepared transactions will add to its shard (docs/internals/memory.md).
//!
//! A prepared transaction commits whatever the memory is by then, and its growth counts as used only once it has. So many concurrent ones
//! would each be allowed the whole free memory. A participant therefore refuses a lock that adds much while others are about to, and its
//! coordinator tries again.

use std::collections::BTreeMap;

use crate::planted::{self, Bug};

/// A lock that adds no more than this is not counted, and never waits for a large one that is stuck.
const UNCOUNTED_BYTES_MAX: u64 = 16 << 10;
/// What the locks of a shard may always add together, so that ordinary transactions run concurrently on a small node too.
const CONCURRENT_BYTES_MIN: u64 = 1 << 20;

/// The growth of locks whose write sets may not have been applied yet.
#[derive(Debug, Default)]
pub struct PreparedGrowth {
    by_lock: BTreeMap<u64, u64>,
}

impl PreparedGrowth {
    pub fn counts(&self, lock: u64) -> bool {
        self.by_lock.contains_key(&lock)
    }

    pub fn forget(&mut self, lock: u64) {
        self.by_lock.remove(&lock);
    }

    /// Notes that a lock will add `bytes` in all. Returns `false` if it must give way, because the others already exceed the shard's
    /// slack. `is_held` tells whether the applied state still has a lock.
    pub fn admit(&mut self, lock: u64, bytes: u64, slack_bytes: u64, is_held: impl Fn(u64) -> bool) -> bool {
        let admitted = self.by_lock.remove(&lock).unwrap_or(0);
        if bytes <= UNCOUNTED_BYTES_MAX {
            return true;
        }
        self.by_lock.retain(|other, _| is_held(*other));
        let others: u64 = self.by_lock.values().sum();
        let fits = bytes <= admitted || others <= slack_bytes.max(CONCURRENT_BYTES_MIN);
        if !fits && !planted::is(Bug::PreparedGrowthIgnored) {
            return false;
        }
        self.by_lock.insert(lock, bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn one_lock_may_overshoot_and_the_next_waits_until_it_is_applied() {
        let mut growth = PreparedGrowth::default();
        let all_held = |_| true;
        assert!(growth.admit(1, 3 * MIB, 4 * MIB, all_held));
        assert!(growth.admit(2, 50 * MIB, 4 * MIB, all_held));
        assert!(!growth.admit(3, MIB, 4 * MIB, all_held));
        assert!(growth.admit(4, 100, 4 * MIB, all_held), "a small one passes");
        assert!(growth.admit(1, 3 * MIB, 4 * MIB, all_held), "so do further operations that add nothing");
        assert!(growth.admit(5, MIB, 4 * MIB, |lock| lock != 2));
    }
}
