//! Decides how much each [`Reclaim`](crate::reclaim::Reclaim) of a node may keep (docs/internals/containers.md).
//!
//! They belong to different threads, so nothing compares them. One size applies to all, and it falls while memory is scarce. That shrinks
//! the largest first, and stops as soon as enough is free.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::protocol::reports::memory::MemoryPlan;

/// A cache of this size is never shrunk. A few scripts fit into it.
pub const KEPT_BYTES_MIN: usize = 64 << 10;
/// The size starts at 1/N of a unit.
const FIRST_ONE_IN: u64 = 4;
/// At each tick with enough memory, the size grows by 1/N.
const GROWTH_ONE_IN: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reclaiming {
    kept_bytes_max: usize,
}

impl Default for Reclaiming {
    fn default() -> Self {
        Self { kept_bytes_max: usize::MAX }
    }
}

impl Reclaiming {
    /// The size above which a cache must shrink. It is `usize::MAX` while memory is ample.
    pub const fn kept_bytes_max(self) -> usize {
        self.kept_bytes_max
    }

    /// Whether memory is scarce, or was so a few seconds ago.
    pub const fn is_active(self) -> bool {
        self.kept_bytes_max != usize::MAX
    }

    /// Whether the caches have nothing more to give.
    pub const fn is_exhausted(self) -> bool {
        self.kept_bytes_max == KEPT_BYTES_MIN
    }

    pub fn tick(&mut self, plan: Option<MemoryPlan>, used_bytes: u64) {
        let Some(plan) = plan else {
            *self = Self::default();
            return;
        };
        let first_bytes = (plan.unit_bytes() / FIRST_ONE_IN) as usize;
        let bytes = self.kept_bytes_max;
        self.kept_bytes_max = if used_bytes > plan.tight_bytes() {
            KEPT_BYTES_MIN
        } else if used_bytes > plan.reclaiming_bytes() {
            (bytes / 2).min(first_bytes).max(KEPT_BYTES_MIN)
        } else if bytes < first_bytes {
            bytes + bytes / GROWTH_ONE_IN
        } else {
            usize::MAX
        };
    }
}

/// A node's frozen copies: those of snapshots, backups, exports and `verify`. Each keeps alive whatever writes replace, so their holders
/// must finish or give up when memory runs out. Clones share the same state.
/// Read forks are not counted: they end with their request, and every slow read would otherwise stop removals. Nor are
/// shards with `disk`, whose copies keep little memory alive, but can take long to read.
#[derive(Clone, Debug, Default)]
pub struct FrozenCopies(Arc<CopyState>);

#[derive(Debug, Default)]
struct CopyState {
    /// Each copy holds a reference.
    counter: Arc<()>,
    are_spills_wanted: AtomicBool,
    is_critical: AtomicBool,
    spills: AtomicUsize,
}

/// Counts a frozen copy as being written to a file, until it is dropped.
#[derive(Debug)]
pub struct RunningSpill(Arc<CopyState>);

impl FrozenCopies {
    /// While the node is critical, a copy is ended once it has not been read for this long.
    pub const IDLE_MAX: Duration = Duration::from_secs(5);

    pub fn counter(&self) -> Weak<()> {
        Arc::downgrade(&self.0.counter)
    }

    pub fn any(&self) -> bool {
        Arc::strong_count(&self.0.counter) > 1
    }

    /// Asks the threads that read copies to write their rest to disk.
    pub fn set_spills_wanted(&self, are_wanted: bool) {
        self.0.are_spills_wanted.store(are_wanted, Relaxed);
    }

    pub fn begin_spill_if_wanted(&self) -> Option<RunningSpill> {
        self.0.are_spills_wanted.load(Relaxed).then(|| {
            self.0.spills.fetch_add(1, Relaxed);
            RunningSpill(Arc::clone(&self.0))
        })
    }

    pub fn running_spills(&self) -> usize {
        self.0.spills.load(Relaxed)
    }

    pub fn set_critical(&self, is_critical: bool) {
        self.0.is_critical.store(is_critical, Relaxed);
    }

    pub fn is_critical(&self) -> bool {
        self.0.is_critical.load(Relaxed)
    }
}

impl Drop for RunningSpill {
    fn drop(&mut self) {
        self.0.spills.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::memory::{CgroupShare, OwnLimits};

    #[test]
    fn caches_shrink_before_a_node_is_short_and_grow_again_slowly() {
        let plan = OwnLimits::new(0, Some(CgroupShare::new(256 << 20, 1))).plan(0).unwrap();
        let mut reclaiming = Reclaiming::default();
        let mut kib_after = |ticks, used_bytes| {
            for _ in 0..ticks {
                reclaiming.tick(Some(plan), used_bytes);
            }
            reclaiming.kept_bytes_max() >> 10
        };
        assert_eq!(kib_after(9, plan.reclaiming_bytes()), usize::MAX >> 10);
        assert_eq!(kib_after(2, plan.tight_bytes()), 1331);
        assert_eq!(kib_after(1, plan.tight_bytes() + 1), 64);
        assert_eq!(kib_after(1, 0), 66);
        assert_eq!(kib_after(200, 0), usize::MAX >> 10);
    }
}
