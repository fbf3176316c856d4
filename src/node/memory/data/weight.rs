//! The totals by which a node divides its excess memory into eviction targets.

use crate::keyspace::{Holding, SAMPLES_MIN, SAMPLES_PER_VICTIM};

/// The most keys sampled per shard to split an excess.
const SAMPLES_PER_SHARD_MAX: u64 = 128;
/// An excess of up to one part in this many of the limit is evicted in one step.
const SMALL_STEP_ONE_IN: u64 = 16;
/// A step takes one part in this many of the rest, so that three nodes that choose different shards do not exceed it.
const LARGE_STEP_ONE_IN: u64 = 3;

/// The data of one engine, or of all, as eviction sees it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weight {
    pub data_bytes: u64,
    pub evictable_bytes: u64,
    pub target_bytes: u64,
    /// The data of replicas that are still catching up. It may have been deleted long ago, so other shards must not evict for it.
    pub starting_bytes: u64,
    /// The same, and also that of followers that have fallen far behind.
    pub outdated_bytes: u64,
    /// The targets of stalled shards. They keep them, or an election would cost the other shards their keys.
    pub stalled_bytes: u64,
    /// The number of replicas that can take a higher target, and their evictable keys.
    pub evictors: u64,
    pub evictor_keys: u64,
    pub evictor_bytes: u64,
}

impl Weight {
    pub const fn replace(&mut self, before: &Self, after: &Self) {
        self.data_bytes = self.data_bytes - before.data_bytes + after.data_bytes;
        self.evictable_bytes = self.evictable_bytes - before.evictable_bytes + after.evictable_bytes;
        self.target_bytes = self.target_bytes - before.target_bytes + after.target_bytes;
        self.starting_bytes = self.starting_bytes - before.starting_bytes + after.starting_bytes;
        self.outdated_bytes = self.outdated_bytes - before.outdated_bytes + after.outdated_bytes;
        self.stalled_bytes = self.stalled_bytes - before.stalled_bytes + after.stalled_bytes;
        self.evictors = self.evictors - before.evictors + after.evictors;
        self.evictor_keys = self.evictor_keys - before.evictor_keys + after.evictor_keys;
        self.evictor_bytes = self.evictor_bytes - before.evictor_bytes + after.evictor_bytes;
    }

    /// What all targets together should be. A large excess is evicted in steps: nodes split it differently, and each
    /// shard evicts the most that any node asks for. Stalled targets do not use up a step.
    pub const fn wanted_bytes(&self, limit_bytes: u64) -> u64 {
        if limit_bytes == 0 {
            return 0;
        }
        let excess = self.data_bytes.saturating_sub(limit_bytes).saturating_sub(self.starting_bytes);
        let rest = excess.saturating_sub(self.stalled_bytes + limit_bytes.div_ceil(SMALL_STEP_ONE_IN));
        excess - rest + rest / LARGE_STEP_ONE_IN
    }

    /// The part of the excess that is in no target yet, if any replica could take it.
    pub const fn undivided_bytes(&self, limit_bytes: u64) -> u64 {
        if self.evictors == 0 { 0 } else { self.wanted_bytes(limit_bytes).saturating_sub(self.target_bytes) }
    }

    /// The fraction of the evictable keys to sample, and how much of the sample would be evicted to free `bytes`.
    pub fn sampling(&self, bytes: u64) -> (f64, Holding) {
        let average_bytes = (self.evictor_bytes / self.evictor_keys.max(1)).max(1);
        let victims = bytes.div_ceil(average_bytes);
        let samples_max = (SAMPLES_PER_SHARD_MAX * self.evictors).max(SAMPLES_MIN);
        let samples = (victims * SAMPLES_PER_VICTIM).clamp(SAMPLES_MIN, samples_max);
        let part = (samples as f64 / self.evictor_keys.max(1) as f64).min(1.0);
        let keys = (samples / SAMPLES_PER_VICTIM).max((victims as f64 * part) as u64).min(victims);
        (part, Holding { keys, bytes: bytes.min(keys * average_bytes) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_excess_is_divided_in_steps_that_a_stalled_shard_does_not_block() {
        for (excess, stalled_bytes, undivided) in [(100, 0, 100), (1000, 0, 400), (1000, 999, 1), (1000, 2000, 0)] {
            let data_bytes = 1600 + excess;
            let target_bytes = stalled_bytes;
            let weight = Weight { data_bytes, target_bytes, stalled_bytes, evictors: 1, ..Weight::default() };
            assert_eq!(weight.undivided_bytes(1600), undivided, "{weight:?}");
        }
    }
}
