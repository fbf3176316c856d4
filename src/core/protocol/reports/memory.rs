//! A proxy's memory requests to nodes, for `INFO` and `CONFIG`: the JSON of
//! [`Kind::Memory`](crate::protocol::internal::frame::Kind::Memory).
//!
//! A request is `null` or a [change](crate::topology::MemoryChange), which only the catalog's leader acts on. Nodes respond immediately,
//! so the sender of a change repeats it until the responses reflect it.

use serde::{Deserialize, Serialize};

use super::store::StoreReport;
use crate::protocol::prose::size;
use crate::topology::Revision;
use crate::topology::config::MemoryConfig;

/// What a node needs whatever its data: code, buffers and log windows.
const OVERHEAD_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// What counts against the limit.
    pub used_bytes: u64,
    /// The node's own limit (`--max-memory`); zero: none.
    pub own_limit_bytes: u64,
    /// Its share of its cgroup, if it derives a limit from that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<CgroupShare>,
    /// The memory of its machine; zero: unknown.
    #[serde(default)]
    pub machine_bytes: u64,
    /// The cluster's limit and policy, as currently applied by the node.
    pub config: MemoryConfig,
    /// The revision of the catalog with which those changed last.
    pub changed: Revision,
    /// Keys that its leaders evicted since it started.
    pub evicted_keys: u64,
    /// Keys that expired in shards that it led, since it started.
    #[serde(default)]
    pub expired_keys: u64,
    /// Present with `disk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreReport>,
}

impl MemoryReport {
    /// The effective limit, or zero for no limit.
    pub fn limit_bytes(&self) -> u64 {
        // A merged report can have both: the limit of one node, and the cgroup of another.
        let of_others = OwnLimits { set_bytes: 0, cgroup: self.cgroup }.limit_bytes(self.config.limit_bytes);
        lower_limit(self.own_limit_bytes, of_others)
    }

    /// The memory that the node could use at most, or zero if that is unknown.
    pub fn system_bytes(&self) -> u64 {
        lower_limit(self.machine_bytes, self.cgroup.map_or(0, CgroupShare::bytes))
    }

    /// Combines two nodes' reports: the higher usage, the lower limit, the newer settings and the sum of evictions.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            used_bytes: self.used_bytes.max(other.used_bytes),
            own_limit_bytes: lower_limit(self.own_limit_bytes, other.own_limit_bytes),
            machine_bytes: lower_limit(self.machine_bytes, other.machine_bytes),
            cgroup: self.cgroup.into_iter().chain(other.cgroup).min_by_key(|share| share.bytes()),
            evicted_keys: self.evicted_keys.saturating_add(other.evicted_keys),
            expired_keys: self.expired_keys.saturating_add(other.expired_keys),
            store: self.store.into_iter().chain(other.store).reduce(StoreReport::merge),
            ..if other.changed > self.changed { other } else { self }
        }
    }
}

/// The limits that a node has in addition to the cluster's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLimits {
    /// `--max-memory`; zero: none.
    pub set_bytes: u64,
    /// Its share of its cgroup, unless it was started with `--max-memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<CgroupShare>,
}

impl OwnLimits {
    /// The share that determines the limit, if one does. Any configured limit wins.
    pub fn deciding_share(self, cluster_bytes: u64) -> Option<CgroupShare> {
        self.cgroup.filter(|_| self.set_bytes == 0 && cluster_bytes == 0)
    }

    /// The limit on the size of the node's data under these settings, or zero for no limit.
    pub fn data_limit_bytes(self, config: MemoryConfig) -> u64 {
        if config.has_disk() { config.disk_bytes } else { self.limit_bytes(config.limit_bytes) }
    }

    /// The effective limit under this limit of the cluster, or zero for no limit.
    pub fn limit_bytes(self, cluster_bytes: u64) -> u64 {
        self.deciding_share(cluster_bytes).map_or(lower_limit(self.set_bytes, cluster_bytes), CgroupShare::limit_bytes)
    }
}

/// A cgroup's memory limit, and the number of nodes that share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CgroupShare {
    pub cgroup_bytes: u64,
    pub nodes: u64,
}

impl CgroupShare {
    /// The memory that one node may use in all.
    pub fn bytes(self) -> u64 {
        self.cgroup_bytes / self.nodes.max(1)
    }

    /// The limit for one node's data. The other half is for fragmentation, and for the copies that snapshots and moves hold.
    pub fn limit_bytes(self) -> u64 {
        (self.bytes().saturating_sub(OVERHEAD_BYTES) / 2).max(self.bytes() / 8).max(1)
    }

    /// The data beyond which the node is certain to run out of memory, whatever limit is configured.
    pub fn data_bytes_max(self) -> u64 {
        self.bytes().saturating_sub(OVERHEAD_BYTES).max(self.limit_bytes())
    }
}

impl std::fmt::Display for CgroupShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "derived from a cgroup's limit of {}", size(self.cgroup_bytes))?;
        if self.nodes > 1 { write!(f, " that {} nodes share", self.nodes) } else { Ok(()) }
    }
}

/// The lower of two limits, where zero is none.
pub fn lower_limit(one: u64, other: u64) -> u64 {
    if one == 0 || other == 0 { one.max(other) } else { one.min(other) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_limit_wins_over_the_derived_one() {
        let cgroup = Some(CgroupShare { cgroup_bytes: 2048 << 20, nodes: 2 });
        for (own, cluster, expected) in [(0, 0, 480), (4000, 0, 4000), (0, 100, 100), (0, 700, 700), (0, 4000, 4000)] {
            assert_eq!(OwnLimits { set_bytes: own << 20, cgroup }.limit_bytes(cluster << 20), expected << 20);
        }
        assert_eq!(OwnLimits::default().limit_bytes(0), 0);
    }
}
