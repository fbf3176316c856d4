//! How long a node's log may grow before the shards that pin its oldest segment must take snapshots.
//!
//! Freeing a segment can take a snapshot of every shard. A log as long as all snapshots together therefore keeps their cost at about one
//! byte for each logged byte, whatever the size of the data.
//!
//! Invariant: beyond its minimum, the log gets at most half of the disk that is otherwise spare.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The least budget, for each snapshot that may be written at once.
const SEGMENTS_MIN: u64 = 4;

/// The supervisor sets the budget, and the log's writer follows it. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct LogBudget(Arc<Sizes>);

#[derive(Debug, Default)]
struct Sizes {
    snapshots: AtomicU64,
    spare: AtomicU64,
    excess: AtomicU64,
    budget: AtomicU64,
}

impl LogBudget {
    /// `free_bytes` is the disk's free space, and `wanted_bytes` is how much of it must stay free for writes to be accepted.
    pub fn set(&self, snapshot_bytes: u64, free_bytes: u64, wanted_bytes: u64) {
        self.0.snapshots.store(snapshot_bytes, Relaxed);
        // The log's own growth must not shrink its budget.
        self.0.spare.store(free_bytes.saturating_add(self.excess_bytes()).saturating_sub(wanted_bytes), Relaxed);
    }

    /// Records how many segments the log has, and returns how many it may have.
    pub fn review(&self, segments: u64, segment_bytes: u64, permits: usize) -> u64 {
        let least = SEGMENTS_MIN * permits as u64;
        let useful = self.0.snapshots.load(Relaxed) / segment_bytes;
        let affordable = least + self.0.spare.load(Relaxed) / 2 / segment_bytes;
        let allowed = useful.clamp(least, affordable);
        // Segments beyond the budget are pinned by something else, and may never be freed.
        self.0.excess.store(segments.min(allowed).saturating_sub(least) * segment_bytes, Relaxed);
        self.0.budget.store(allowed * segment_bytes, Relaxed);
        allowed
    }

    pub fn bytes(&self) -> u64 {
        self.0.budget.load(Relaxed)
    }

    /// The space that the log would give back on a filling disk.
    pub fn excess_bytes(&self) -> u64 {
        self.0.excess.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_follows_the_snapshots_within_half_of_the_spare_disk() {
        for (snapshots, free, permits, allowed) in
            [(0, 9000, 1, 4), (50, 9000, 2, 8), (500, 9000, 1, 50), (500, 300, 1, 14), (500, 90, 1, 4)]
        {
            let budget = LogBudget::default();
            budget.set(snapshots, free, 100);
            assert_eq!(budget.review(1, 10, permits), allowed, "{snapshots} bytes of snapshots, {free} free");
        }
    }

    #[test]
    fn only_other_files_shrink_the_budget() {
        let budget = LogBudget::default();
        for excess in 0..10 {
            budget.set(500, 300 - 10 * excess, 100);
            assert_eq!(budget.review(5 + excess, 10, 1), 14);
        }
        budget.set(500, 100, 100);
        assert_eq!(budget.review(14, 10, 1), 9);
    }
}
