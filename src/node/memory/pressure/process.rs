//! The memory that a node really takes, as the kernel and the allocator count it. The nodes of one process get equal parts.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::net::cgroup::{available_memory_bytes, machine_memory_bytes, machine_reserve_bytes};
use crate::net::gauge::{Anchor, read_process_bytes, read_purging_above};
use crate::net::usage::resident_and_anonymous_bytes;
use crate::net::{Allocator, Moment};
use crate::protocol::reports::memory::{MemoryPlan, ProcessMemory};

/// How often the allocator's statistics are read.
const STATISTICS_INTERVAL: Duration = Duration::from_millis(200);
/// How often free pages are returned only so that requests can borrow them.
const LENDING_INTERVAL: Duration = Duration::from_millis(500);

static NODES: AtomicU64 = AtomicU64::new(0);

/// Counts a node among those of this process, until it is dropped.
pub struct RunningNode(());

impl RunningNode {
    pub fn count() -> Self {
        NODES.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        NODES.fetch_sub(1, Relaxed);
    }
}

/// One node's part of the process. This reads a file and locks the allocator's arenas, so it is only for reports.
pub fn measure() -> ProcessMemory {
    let nodes = NODES.load(Relaxed).max(1);
    let (resident_bytes, anonymous_bytes) = resident_and_anonymous_bytes();
    ProcessMemory {
        resident_bytes: resident_bytes / nodes,
        anonymous_bytes: anonymous_bytes / nodes,
        allocated_bytes: Allocator::allocated_bytes() / nodes,
    }
}

/// Returns the allocator's free memory to the system if the node is near the end of its container.
pub fn purge_if_tight(plan: Option<MemoryPlan>) {
    if let Some(plan) = plan {
        read_purging_above(plan.tight_bytes() * NODES.load(Relaxed).max(1));
    }
}

fn used_bytes() -> u64 {
    read_process_bytes() / NODES.load(Relaxed).max(1)
}

/// What must be added to a node's used memory, so that it becomes short when its machine is down to the reserve. Far from that, nothing
/// is added, or the node's offer would follow every other program.
fn crowded_bytes(plan: MemoryPlan, own_bytes: u64, machine_bytes: u64, available_bytes: u64) -> u64 {
    let reserve_bytes = machine_reserve_bytes(machine_bytes, own_bytes);
    if available_bytes >= 2 * reserve_bytes {
        return 0;
    }
    (plan.tight_bytes() + reserve_bytes).saturating_sub(own_bytes + available_bytes)
}

#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryReading {
    /// Anonymous resident memory, and what the kernel charges besides. It is measured only in a container.
    pub resident_bytes: u64,
    /// How much of its plan it cannot use, because other processes have filled its machine. That counts as used.
    pub crowded_bytes: u64,
    pub anchor: Anchor,
    pub allocated_bytes: u64,
    /// The free space in partly used pages.
    pub waste_bytes: u64,
}

/// Measures a node's memory at each tick, and has free pages returned where they would distort that.
#[derive(Debug, Default)]
pub struct MemoryGauge {
    last: MemoryReading,
    statistics_at: Moment,
    purged_at: Moment,
}

impl MemoryGauge {
    pub fn read(&mut self, plan: Option<MemoryPlan>, data_bytes: u64, now: Moment) -> MemoryReading {
        if now.since(self.statistics_at) >= STATISTICS_INTERVAL {
            let nodes = NODES.load(Relaxed).max(1);
            self.statistics_at = now;
            self.last.allocated_bytes = Allocator::allocated_bytes() / nodes;
            self.last.waste_bytes = (Allocator::active_bytes() / nodes).saturating_sub(self.last.allocated_bytes);
            let crowded =
                |plan| Some(crowded_bytes(plan, used_bytes(), machine_memory_bytes(), available_memory_bytes()?));
            self.last.crowded_bytes = plan.filter(|plan| plan.is_of_machine()).and_then(crowded).unwrap_or(0);
        }
        self.last.resident_bytes = plan.map_or(0, |plan| self.resident_bytes(plan, data_bytes, now));
        self.last.anchor = Anchor::now(NODES.load(Relaxed).max(1) as u32);
        self.last
    }

    fn resident_bytes(&mut self, plan: MemoryPlan, data_bytes: u64, now: Moment) -> u64 {
        let bytes = used_bytes();
        // A machine has no share for data that the free pages would take from requests, until it is half full.
        let lendable_bytes = if plan.is_of_machine() { bytes } else { plan.unused_bytes(data_bytes) };
        let limits_lending = bytes + lendable_bytes > plan.tight_bytes();
        if bytes + self.last.crowded_bytes > plan.tight_bytes()
            || limits_lending && now.since(self.purged_at) >= LENDING_INTERVAL
        {
            Allocator::purge();
            self.purged_at = now;
            return used_bytes();
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::memory::NodeMemory;

    #[test]
    fn a_full_machine_makes_a_node_short_unless_the_node_is_small() {
        let memory = NodeMemory::default();
        memory.share_machine(4000 << 20);
        let plan = memory.plan().unwrap();
        for (own_mib, available_mib, is_short) in [(900, 599, true), (900, 601, false), (50, 51, false), (50, 49, true)]
        {
            let crowded = crowded_bytes(plan, own_mib << 20, 4000 << 20, available_mib << 20);
            assert_eq!((own_mib << 20) + crowded > plan.tight_bytes(), is_short, "{own_mib}, {available_mib}");
        }
        assert_eq!(crowded_bytes(plan, 900 << 20, 4000 << 20, 1200 << 20), 0);
    }
}
