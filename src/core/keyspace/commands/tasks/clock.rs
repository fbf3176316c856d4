//! Pauses and advances the lease time of slots, which is one of [a queue's clocks](crate::keyspace::call::clocks).
//!
//! A locked slot's lease time cannot be adjusted after an outage, because a lock's write set must have the same effect
//! as its prepare step. So the lock records the pause, which takes effect when it is released.

use std::collections::BTreeMap;

use crate::keyspace::Store;
use crate::keyspace::value::{TaskLine, TaskSpot};
use crate::topology::Slot;

impl Store {
    /// Advances the lease time of each slot to the end of its last lease.
    pub(in crate::keyspace) fn end_leases(&mut self) {
        let mut left_ms = BTreeMap::new();
        for (key, queue) in self.queues() {
            let leases = queue.spots_from(TaskSpot::before(TaskLine::Leases, 0));
            let last_end_ms = leases.last().and_then(|spot| u64::try_from(spot.key).ok()).unwrap_or(0);
            let longest_ms: &mut u64 = left_ms.entry(key.slot()).or_default();
            *longest_ms =
                last_end_ms.saturating_sub(self.slot_clocks(key, self.log_time()).of(queue).lease_ms).max(*longest_ms);
        }
        for (slot, by_ms) in left_ms {
            self.change(slot, Default::default(), |data| {
                data.lease_lag_ms = data.lease_lag_ms.saturating_sub_unsigned(by_ms)
            });
        }
    }

    /// Excludes `by_ms` of leaderless time from the lease time of the selected slots.
    pub(in crate::keyspace) fn pause_leases(&mut self, by_ms: u64, is_selected: impl Fn(Slot) -> bool) {
        let slots: Vec<_> = self.slots_with_queues().filter(|slot| is_selected(*slot)).collect();
        for slot in slots {
            self.change(slot, Default::default(), |data| {
                data.lease_lag_ms = data.lease_lag_ms.saturating_add_unsigned(by_ms)
            });
        }
    }
}
