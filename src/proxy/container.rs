//! What follows from the memory limit of a proxy's cgroup (docs/internals/memory.md). It is read once, at startup.

use crate::frontend::limits::memory::ClientMemory;
use crate::net::Allocator;
use crate::net::cgroup::Cgroups;
use crate::net::usage::resident_and_anonymous_bytes;

/// For code, threads and caches.
const FIXED_BYTES: usize = 32 << 20;
/// What a connection may take without being counted: its state, its TLS session, and a few short requests.
const CLIENT_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug)]
pub struct ProxyContainer {
    limit_bytes: usize,
    /// What is left for clients.
    free_bytes: usize,
}

impl ProxyContainer {
    pub fn find() -> Option<Self> {
        let bytes = Cgroups::system().limited().iter().map(|group| group.limit_bytes).min()? as usize;
        let container = Self { limit_bytes: bytes, free_bytes: bytes.saturating_sub(FIXED_BYTES).max(bytes / 2) };
        let clients_max = container.clients_max();
        tracing::info!(container_mib = bytes >> 20, clients_max, "the proxy keeps within its cgroup's memory limit");
        Some(container)
    }

    pub const fn limit_bytes(self) -> usize {
        self.limit_bytes
    }

    pub const fn clients_max(self) -> usize {
        self.free_bytes / CLIENT_BYTES
    }

    pub fn client_memory(self) -> ClientMemory {
        ClientMemory::new(Some(self.free_bytes), purge_above)
    }
}

/// The allocator would keep free pages for ten seconds, in which a proxy frees many times its container.
pub fn purge_above(bytes: usize) {
    if resident_and_anonymous_bytes().1 > bytes as u64 {
        Allocator::purge();
    }
}
