//! The memory that a node really takes, as the kernel and the allocator count it. The nodes of one process get equal parts.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::Allocator;
use crate::net::usage::resident_and_anonymous_bytes;
use crate::protocol::reports::memory::ProcessMemory;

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
