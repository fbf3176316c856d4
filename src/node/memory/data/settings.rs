//! Everything that determines a node's limit on data, and the limit that follows from it.

use crate::protocol::reports::memory::{CacheLimit, CgroupShare, MachineShare, MemoryPlan, OwnLimits, lower_limit};
use crate::topology::{MemoryRecord, Revision};

/// However large its arriving replicas are, a cache keeps 1/N of its limit for its data.
const KEPT_ONE_IN: u64 = 16;

#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    pub own_limit_bytes: u64,
    pub cgroup: Option<CgroupShare>,
    /// The node's share of its machine's memory, which counts only without a cgroup. Zero means that it is unknown.
    pub machine_bytes: u64,
    /// The same once the nodes of its host divide the machine, and whether the feature level has them do that.
    pub divided_machine_bytes: u64,
    pub divides_machine: bool,
    pub cluster: MemoryRecord,
    /// Where `cluster` is from. Engines adopt a catalog at different times, and a late one must not undo a newer setting.
    pub revision: Revision,
    /// Whether the policy is suspended ([`Catalog::pauses_eviction`](crate::topology::Catalog::pauses_eviction)).
    pub is_eviction_paused: bool,
    /// The limit that a cache has given itself because it stayed short, or zero.
    pub lowered_limit_bytes: u64,
    /// What a cache keeps free for the replicas that it is about to receive.
    pub set_aside_bytes: u64,
    pub padding_bytes: u64,
}

impl Settings {
    pub fn own_limits(&self) -> OwnLimits {
        let has_machine = self.cgroup.is_none() && self.machine_bytes > 0;
        let bytes = if self.divides_machine { self.divided_machine_bytes } else { self.machine_bytes };
        let machine = has_machine.then_some(MachineShare { bytes, cache_limit: CacheLimit::None });
        let own = OwnLimits { set_bytes: self.own_limit_bytes, cgroup: self.cgroup, machine };
        own.under(self.cluster.config)
    }

    pub const fn evicts(&self) -> bool {
        self.cluster.config.policy.evicts() && !self.is_eviction_paused
    }

    fn lowered_limit_bytes(&self) -> u64 {
        lower_limit(self.own_limits().limit_bytes(self.cluster.config.limit_bytes), self.lowered_limit_bytes)
    }

    /// What a cache divides between its data and arriving replicas. A configured limit may exceed what the container can hold.
    pub fn divisible_bytes(&self) -> u64 {
        self.lowered_limit_bytes().min(self.plan().map_or(u64::MAX, MemoryPlan::limit_bytes_max))
    }

    /// The limit on data that is in force.
    pub fn limit_bytes(&self) -> u64 {
        match self.cluster.config {
            config if config.has_disk() => config.disk_bytes,
            config if !self.evicts() => self.own_limits().limit_bytes(config.limit_bytes),
            _ if self.set_aside_bytes == 0 => self.lowered_limit_bytes(),
            _ => {
                let bytes = self.divisible_bytes();
                bytes.saturating_sub(self.set_aside_bytes).max(bytes.div_ceil(KEPT_ONE_IN))
            }
        }
    }

    pub fn plan(&self) -> Option<MemoryPlan> {
        self.own_limits().plan(self.cluster.config.limit_bytes)
    }
}
