//! What follows from the memory that a proxy can get (docs/internals/containers.md). It is read once, at startup.

use crate::net::cgroup::{Cgroups, machine_memory_bytes};
use crate::net::usage::resident_and_anonymous_bytes;
use crate::net::{Allocator, kernel_memory};
use crate::protocol::reports::memory::lower_limit;
use crate::proxy::process::{ClientMemory, ProcessGauge};

/// For code, threads and caches.
const FIXED_BYTES: usize = 32 << 20;
/// What a connection may take without being counted: its state, its TLS session, and a few short requests.
const CLIENT_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct ContainerOptions {
    /// `--total-memory`.
    pub total_bytes: Option<u64>,
    /// Whether nodes run in the same process. Closing clients would not free their memory, and would keep out those that delete keys.
    pub has_nodes: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct ProxyContainer {
    limit_bytes: usize,
    /// What is left for clients.
    free_bytes: usize,
    /// Whether it is only the machine's memory, which does not lower the limit on clients.
    is_of_machine: bool,
    has_nodes: bool,
}

impl ProxyContainer {
    /// The least of the cgroup's limit, `--total-memory` and the machine's memory.
    pub fn find(options: ContainerOptions) -> Option<Self> {
        let cgroup = Cgroups::system().tightest();
        let limit = cgroup.iter().map(|group| group.limit_bytes).chain(options.total_bytes).min();
        let bytes = Some(lower_limit(limit.unwrap_or(0), machine_memory_bytes())).filter(|bytes| *bytes > 0)?;
        if !options.has_nodes {
            kernel_memory::watch(cgroup.zip(Some(bytes)));
        }
        let source = match Some(bytes) {
            least if least == options.total_bytes => "--total-memory",
            least if least == limit => "its cgroup's memory limit",
            _ => "its machine's memory",
        };
        let bytes = bytes as usize;
        let free_bytes = bytes.saturating_sub(FIXED_BYTES).max(bytes / 2);
        let container =
            Self { limit_bytes: bytes, free_bytes, is_of_machine: limit.is_none(), has_nodes: options.has_nodes };
        if limit.is_some() {
            let clients_max = container.clients_max();
            tracing::info!(container_mib = bytes >> 20, clients_max, "the proxy keeps within {source}");
        }
        Some(container)
    }

    pub const fn limit_bytes(self) -> usize {
        self.limit_bytes
    }

    pub const fn clients_max(self) -> usize {
        if self.is_of_machine { usize::MAX } else { self.free_bytes / CLIENT_BYTES }
    }

    pub fn client_memory(self) -> ClientMemory {
        let memory = ClientMemory::new(Some(self.free_bytes), purge_above);
        if self.has_nodes { memory } else { memory.with_gauge(ProcessGauge::new(self.limit_bytes as u64)) }
    }
}

/// The allocator would keep free pages for ten seconds, in which a proxy frees many times its container.
pub fn purge_above(bytes: usize) {
    if resident_and_anonymous_bytes().1 > bytes as u64 {
        Allocator::purge();
    }
}
