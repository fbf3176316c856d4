//! Walks over an engine's data while the allocator wastes much memory, and moves values out of sparse pages
//! (docs/internals/containers.md).

use std::time::Duration;

use super::Conditions;
use super::replicas::Replicas;
use crate::keyspace::{DefragmentCursor, Relocation};
use crate::net::{Allocator, Moment};
use crate::node::memory::process::MemoryReading;
use crate::topology::ShardId;

/// Waste is tolerated up to 1/N of the allocated bytes, and up to a fixed size. A short node tolerates half as much.
const WASTE_ONE_IN: u64 = 6;
const WASTE_BYTES_MIN: u64 = 12 << 20;
/// The allocations that a node examines in one tick. They take about a millisecond.
const ALLOCATIONS_PER_TICK: usize = 2000;
/// It works this many times as fast while it is short of memory, or has a quarter more than the tolerated waste. That is before the
/// waste exceeds its part of the container.
const HURRY_FACTOR: usize = 8;
/// Some waste is not in the data. So a walk is repeated only once the waste has changed by 1/N, or after a rest.
const CHANGE_ONE_IN: u64 = 16;
const REST: Duration = Duration::from_secs(60);
const REST_WHILE_SHORT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Defragmenter {
    /// The shards that the current walk has yet to finish, and its position in the last of them.
    shards: Vec<ShardId>,
    cursor: DefragmentCursor,
    /// The waste when the last walk began, and the time of its last step.
    waste_bytes: u64,
    walked_at: Moment,
}

impl Defragmenter {
    /// Takes a step if one is needed. Returns whether it did.
    pub(super) fn tick(&mut self, replicas: &mut Replicas, conditions: &Conditions, now: Moment) -> bool {
        let MemoryReading { allocated_bytes, waste_bytes, .. } = conditions.memory;
        let is_short = conditions.offer.is_short();
        let tolerated_bytes = (allocated_bytes / WASTE_ONE_IN).max(WASTE_BYTES_MIN) / if is_short { 2 } else { 1 };
        let has_rested = now.since(self.walked_at) >= if is_short { REST_WHILE_SHORT } else { REST };
        let has_changed = waste_bytes.abs_diff(self.waste_bytes) > self.waste_bytes / CHANGE_ONE_IN;
        if waste_bytes <= tolerated_bytes {
            self.waste_bytes = 0;
        } else if self.shards.is_empty() && (has_changed || has_rested) {
            self.shards.extend(replicas.values().filter(|it| it.keyspace().is_some()).map(|it| it.shard()));
            self.waste_bytes = waste_bytes;
        }
        if self.shards.is_empty() {
            return false;
        }
        let factor = if is_short || waste_bytes > tolerated_bytes / 4 * 5 { HURRY_FACTOR } else { 1 };
        let budget = (factor * ALLOCATIONS_PER_TICK * replicas.len()).div_ceil(conditions.replicas.max(1));
        Allocator::without_cache(|| self.step(replicas, budget.max(1)));
        self.walked_at = now;
        true
    }

    fn step(&mut self, replicas: &mut Replicas, budget: usize) {
        // SAFETY: a relocation asks only about the contents of live allocations, which follow their start or a reference count.
        let is_sparse = |address| unsafe { Allocator::is_sparse(address) };
        let mut step = Relocation::new(is_sparse, Allocator::slab_bytes_max(), budget);
        while let Some(shard) = self.shards.last() {
            let keyspace = replicas.get_mut(shard).and_then(|replica| replica.log_mut().keyspace_mut());
            if keyspace.is_some_and(|keyspace| !keyspace.defragment(&mut self.cursor, &mut step)) {
                return;
            }
            self.shards.pop();
            self.cursor = DefragmentCursor::default();
        }
    }
}
