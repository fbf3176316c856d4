//! The three clocks of a queue.
//!
//! | clock | measures | used for |
//! | --- | --- | --- |
//! | date | wall-clock time | `AT`, `DEADLINE`, schedules |
//! | elapsed | the slot's time | delays and pauses |
//! | lease | the slot's time, excluding periods in which the slot was unavailable | leases |
//!
//! Lease time pauses from a leader's last entry to the next leader's first, and while a slot is frozen. Otherwise an outage would expire
//! all leases while the workers' acknowledgements wait for it to end.
//!
//! Invariant: a queue's elapsed time and lease time never decrease, wherever the queue is moved or copied.

use super::keys::KeyWriter;
use crate::keyspace::Store;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::{Collection, DATE_MAX_MS, Queue, Value};
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::LogTime;

wire_struct! {
    /// The current clock readings of a slot.
    pub struct SlotClocks {
        /// Wall-clock time.
        pub date_ms: u64,
        /// The slot's time.
        pub elapsed_ms: u64,
        /// The slot's time, excluding outages.
        pub lease_ms: u64,
        /// The slot's version counter.
        pub version: u64,
    }
}

/// The current clock readings of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueClock {
    /// Wall-clock time.
    pub date_ms: u64,
    /// Elapsed time, for delays and pauses.
    pub elapsed_ms: u64,
    /// Lease time, which pauses during outages.
    pub lease_ms: u64,
    /// The slot's version after the next change. It becomes the number of a new task, or the fencing token of a taken one.
    pub number: u64,
}

impl SlotClocks {
    /// The clock readings of a queue in this slot.
    pub fn of(self, queue: &Queue) -> QueueClock {
        QueueClock {
            date_ms: self.date_ms.min(DATE_MAX_MS),
            elapsed_ms: self.elapsed_ms.saturating_add_signed(queue.head().elapsed_shift_ms),
            lease_ms: self.lease_ms.saturating_add_signed(queue.head().lease_shift_ms),
            number: self.version + 1,
        }
    }
}

impl Store {
    /// The clock readings of a key's slot at log time `clock`.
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
}

impl KeyWriter<'_> {
    /// Stores, through `put`, a value that comes from a slot with the clocks `from`. A queue's clocks continue without a jump, and its task
    /// numbers and tokens keep increasing.
    pub(in crate::keyspace) fn put_moved(
        &mut self,
        key: FullKey<'_>,
        mut value: Value,
        from: SlotClocks,
        put: impl FnOnce(&mut Self, Value),
    ) {
        let Some(queue) = Queue::of_mut(&mut value) else { return put(self, value) };
        let here = self.slot_clocks(key, self.log_time());
        queue.edit_head(|head| {
            head.elapsed_shift_ms =
                head.elapsed_shift_ms.wrapping_add(from.elapsed_ms.wrapping_sub(here.elapsed_ms).cast_signed());
            head.lease_shift_ms =
                head.lease_shift_ms.wrapping_add(from.lease_ms.wrapping_sub(here.lease_ms).cast_signed());
        });
        put(self, value);
        self.note_queue(key);
        self.raise_version(key, from.version);
    }
}
