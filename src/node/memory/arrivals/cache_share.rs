//! Makes a full cache evict keys for data that is about to arrive.

use crate::node::memory::NodeMemory;

/// The part of a full cache's limit that an arriving replica or a copy of slots will get. The other replicas evict down to the rest, until this is dropped.
#[derive(Debug)]
pub struct CacheShare {
    memory: NodeMemory,
    bytes: u64,
}

impl CacheShare {
    /// Divides the limit in proportion to the sizes. `None` unless the limit is too low for both, and eviction can make the room.
    pub fn set_aside(memory: &NodeMemory, arriving_bytes: u64, other_bytes: u64) -> Option<Self> {
        let limit_bytes = memory.divisible_bytes();
        let all_bytes = arriving_bytes.saturating_add(other_bytes);
        if !memory.evicts() || limit_bytes == 0 || all_bytes <= limit_bytes {
            return None;
        }
        let unevictable_bytes = other_bytes.saturating_sub(memory.evictable_bytes());
        // What arrives may lie in a database that loses no keys, so its leader may be unable to shrink it.
        if !memory.sizing().spared.is_empty() {
            let bytes = arriving_bytes.min(limit_bytes.saturating_sub(unevictable_bytes));
            return (bytes > 0).then(|| Self::of(memory, bytes));
        }
        let bytes = (u128::from(limit_bytes) * u128::from(arriving_bytes) / u128::from(all_bytes)) as u64;
        (memory.is_cache() || unevictable_bytes <= limit_bytes - bytes).then(|| Self::of(memory, bytes))
    }

    /// Lowers the limit by so much.
    pub fn of(memory: &NodeMemory, bytes: u64) -> Self {
        memory.set_aside(bytes.cast_signed());
        Self { memory: memory.clone(), bytes }
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for CacheShare {
    fn drop(&mut self) {
        self.memory.set_aside(-self.bytes.cast_signed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::memory::Weight;
    use crate::topology::{DatabaseSet, EvictionPolicy, MemoryRecord, Revision};

    #[test]
    fn a_replica_that_may_not_shrink_gets_all_the_room_that_eviction_can_make() {
        let cache_only = Some(DatabaseSet::EMPTY.with(0));
        for (evict, evictable_bytes, share_bytes) in [(None, 800, 307), (cache_only, 800, 500), (cache_only, 200, 200)]
        {
            let (memory, mut record) = (NodeMemory::new(800), MemoryRecord::default());
            (record.config.policy, record.config.evict) = (EvictionPolicy::AllkeysLru, evict);
            memory.configure(record, Revision(1));
            memory.reweigh(&Weight::default(), &Weight { data_bytes: 800, evictable_bytes, ..Weight::default() });
            assert_eq!(CacheShare::set_aside(&memory, 500, 800).map(|share| share.bytes()), Some(share_bytes));
        }
    }
}
