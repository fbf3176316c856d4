//! The memory that a node really takes, as the kernel and the allocator count it. The nodes of one process get equal parts.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::Allocator;
use crate::net::usage::resident_and_anonymous_bytes;
use crate::protocol::reports::memory::{MemoryPlan, ProcessMemory};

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

/// Returns the allocator's free memory to the system if the node is near the end of its container. The allocator would otherwise keep it for
/// ten seconds, and a node can free many times its container in that time.
pub fn purge_if_tight(plan: Option<MemoryPlan>) {
    let Some(plan) = plan else { return };
    if resident_and_anonymous_bytes().1 / NODES.load(Relaxed).max(1) > plan.tight_bytes() {
        Allocator::purge();
    }
}
