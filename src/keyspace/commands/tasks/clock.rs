//! The times that a queue lives in.
//!
//! | time | counts | for |
//! | --- | --- | --- |
//! | date | what the wall clock shows | `AT`, `DEADLINE`, schedules |
//! | elapsed | the time of the slot | delays and pauses |
//! | lease | the same, without the time in which nobody could answer for the slot | leases |
//!
//! Lease time stands still from a leader's last entry to the first of the next one, and while a slot is frozen. Else an outage would end
//! all leases while their workers' answers wait for it to be over.
//!
//! Invariant: elapsed time and lease time of a queue never go back, wherever it is moved or copied to.

use std::collections::BTreeMap;

use crate::keyspace::store::Keyspace;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::{Collection, DATE_MAX_MS, Queue, TaskLine, TaskSpot, Value};
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::LogTime;

wire_struct! {
    /// The present in a slot.
    pub struct SlotClocks {
        /// The date.
        pub date_ms: u64,
        /// Its time.
        pub elapsed_ms: u64,
        /// Its lease time.
        pub lease_ms: u64,
        /// Its version.
        pub version: u64,
    }
}

/// The present in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueClock {
    /// The date.
    pub date_ms: u64,
    /// Elapsed time.
    pub elapsed_ms: u64,
    /// Lease time.
    pub lease_ms: u64,
    /// The version that the slot has after the next change: the number of a task that is put, the token of one that is taken.
    pub number: u64,
}

impl SlotClocks {
    /// The present in a queue of this slot.
    pub fn of(self, queue: &Queue) -> QueueClock {
        QueueClock {
            date_ms: self.date_ms.min(DATE_MAX_MS),
            elapsed_ms: self.elapsed_ms.saturating_add_signed(queue.head().elapsed_shift_ms),
            lease_ms: self.lease_ms.saturating_add_signed(queue.head().lease_shift_ms),
            number: self.version + 1,
        }
    }
}

impl Keyspace {
    /// The present in the slot of a key when log time is `clock`.
    pub fn slot_clocks(&self, key: FullKey<'_>, clock: LogTime) -> SlotClocks {
        let (time, data) = (self.time_of(Some(key), clock), self.slot(key.slot()));
        let lease_ms = data.map_or(time.present_ms(), |data| data.lease_time_ms(clock));
        SlotClocks {
            date_ms: time.date_ms(),
            elapsed_ms: time.present_ms(),
            lease_ms,
            version: data.map_or(0, SlotData::version),
        }
    }

    /// Lets a key's value be what it was at a key whose slot had these clocks. `put` stores it. A queue goes on with its times, and its
    /// numbers and tokens go on rising.
    pub(in crate::keyspace) fn put_moved(
        &mut self,
        key: FullKey<'_>,
        mut value: Value,
        from: SlotClocks,
        put: impl FnOnce(&mut Self, Value),
    ) {
        let Some(queue) = Queue::of_mut(&mut value) else { return put(self, value) };
        let here = self.slot_clocks(key, self.log_time);
        queue.edit_head(|head| {
            head.elapsed_shift_ms =
                head.elapsed_shift_ms.wrapping_add(from.elapsed_ms.wrapping_sub(here.elapsed_ms).cast_signed());
            head.lease_shift_ms =
                head.lease_shift_ms.wrapping_add(from.lease_ms.wrapping_sub(here.lease_ms).cast_signed());
        });
        put(self, value);
        self.blocking.queue_news.note(key);
        self.change(key.slot(), key.database, |data| {
            data.set_versions(data.version().max(from.version), data.last_removal_version());
        });
    }

    /// Lets the lease time of each slot go on to where its last lease ends.
    pub(in crate::keyspace) fn end_leases(&mut self) {
        let mut left_ms = BTreeMap::new();
        for (key, queue) in self.queues() {
            let leases = queue.spots_from(TaskSpot::before(TaskLine::Leases, 0));
            let last_end_ms = leases.last().and_then(|spot| u64::try_from(spot.key).ok()).unwrap_or(0);
            let longest_ms: &mut u64 = left_ms.entry(key.slot()).or_default();
            *longest_ms =
                last_end_ms.saturating_sub(self.slot_clocks(key, self.log_time).of(queue).lease_ms).max(*longest_ms);
        }
        for (slot, by_ms) in left_ms {
            self.change(slot, Default::default(), |data| {
                data.lease_lag_ms = data.lease_lag_ms.saturating_sub_unsigned(by_ms)
            });
        }
    }

    /// So much time has gone by without a leader. A locked slot is left alone: its work has to do what its trial did.
    pub(super) fn pause_leases(&mut self, by_ms: u64) {
        let slots: Vec<_> = self.slots_with_queues().filter(|slot| !self.ledger.closes(*slot)).collect();
        for slot in slots {
            self.change(slot, Default::default(), |data| {
                data.lease_lag_ms = data.lease_lag_ms.saturating_add_unsigned(by_ms)
            });
        }
    }
}
