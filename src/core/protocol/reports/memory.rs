//! A proxy's memory requests to nodes, for `INFO` and `CONFIG`: the JSON of
//! [`Kind::Memory`](crate::protocol::internal::frame::Kind::Memory).
//!
//! A request is `null` or a [`SettingChange`], which only the catalog's leader acts on. Nodes respond immediately,
//! so the sender of a change repeats it until the responses reflect it.

use serde::{Deserialize, Serialize};

use super::store::StoreReport;
use crate::protocol::internal::control::NodeReport;
use crate::protocol::prose::size;
use crate::protocol::work_limit::WorkLimit;
use crate::topology::Revision;
use crate::topology::config::MemoryConfig;

/// What `CONFIG SET` changes in the catalog.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SettingChange {
    Memory(crate::topology::MemoryChange),
    Events(crate::topology::EventsChange),
}

/// What a node needs whatever its data: code, buffers and log windows.
const OVERHEAD_BYTES: u64 = 64 << 20;
/// The part of that for code, threads and caches.
const FIXED_BYTES: u64 = 32 << 20;
/// What remains of a container is divided into this many units.
const UNITS: u64 = 10;
const UNIT_BYTES_MIN: u64 = 4 << 20;
/// In a large container, the unit is only this part of it, but at least so large. Data gets the rest.
const LARGE_UNIT_ONE_IN: u64 = 64;
const LARGE_UNIT_BYTES_MIN: u64 = 80 << 20;
/// The units that are kept free for one large request.
const WORK_UNITS: u64 = 4;
/// A node with fewer free units is critical.
const CRITICAL_UNITS: u64 = 3;
/// The unit of a node that has only its machine's memory to go by, as a percentage of that.
const MACHINE_UNIT_PERCENT: u64 = 3;
/// Dividing a machine among the nodes of its host leaves each at least this much.
const MACHINE_SHARE_BYTES_MIN: u64 = 256 << 20;
/// The lower limit of `--log-window-bytes`.
const WINDOW_BYTES_MIN: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// What counts against the limit.
    pub used_bytes: u64,
    /// What that node really takes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<ProcessMemory>,
    /// The node's own limit (`--max-memory`); zero: none.
    pub own_limit_bytes: u64,
    /// Its share of its cgroup, if it derives a limit from that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<CgroupShare>,
    /// The limit that its machine's memory gives a cache, unless one is configured; zero: none.
    #[serde(default)]
    pub cache_limit_bytes: u64,
    /// Its share of its cgroup, whatever its limit is; zero: none.
    #[serde(default)]
    pub container_bytes: u64,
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
        let of_others = OwnLimits::new(0, self.cgroup).limit_bytes(self.config.limit_bytes);
        let is_derived = self.config.limit_bytes == 0 && self.config.policy.evicts();
        let of_machines = if is_derived { self.cache_limit_bytes } else { 0 };
        lower_limit(self.own_limit_bytes, lower_limit(of_others, of_machines))
    }

    /// The memory that the node could use at most, or zero if that is unknown.
    pub fn system_bytes(&self) -> u64 {
        let container_bytes = lower_limit(self.container_bytes, self.cgroup.map_or(0, CgroupShare::bytes));
        lower_limit(self.machine_bytes, container_bytes)
    }

    /// Combines two nodes' reports: the higher usage, the lower limit, the newer settings and the sum of evictions.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            used_bytes: self.used_bytes.max(other.used_bytes),
            process: std::cmp::max_by_key(self, other, |it| (it.used_bytes, it.process.is_some())).process,
            own_limit_bytes: lower_limit(self.own_limit_bytes, other.own_limit_bytes),
            cache_limit_bytes: lower_limit(self.cache_limit_bytes, other.cache_limit_bytes),
            container_bytes: lower_limit(self.container_bytes, other.container_bytes),
            machine_bytes: lower_limit(self.machine_bytes, other.machine_bytes),
            cgroup: self.cgroup.into_iter().chain(other.cgroup).min_by_key(|share| share.bytes()),
            evicted_keys: self.evicted_keys.saturating_add(other.evicted_keys),
            expired_keys: self.expired_keys.saturating_add(other.expired_keys),
            store: self.store.into_iter().chain(other.store).reduce(StoreReport::merge),
            ..if other.changed > self.changed { other } else { self }
        }
    }
}

/// The two sizes of some data (`keyspace/store/sizing.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSizes {
    pub price_bytes: u64,
    pub footprint_bytes: u64,
}

impl NodeReport {
    /// The size of its data, in memory or not.
    pub fn data_bytes(&self) -> u64 {
        self.store.map_or(self.memory_bytes, |store| store.data_bytes)
    }

    /// Its data by both measures, with all else that counts against its limit.
    pub fn data_sizes(&self) -> DataSizes {
        let mut sum = DataSizes { price_bytes: self.data_bytes(), footprint_bytes: self.data_bytes() };
        for replica in &self.replicas {
            let Some(sizes) = replica.activity.sizes else { continue };
            sum.price_bytes = (sum.price_bytes + sizes.price_bytes).saturating_sub(replica.bytes);
            sum.footprint_bytes = (sum.footprint_bytes + sizes.footprint_bytes).saturating_sub(replica.bytes);
        }
        sum
    }

    /// The size at which it evicts keys or refuses writes: `disk`, or else its memory limit. Zero means no limit.
    pub fn data_limit_bytes(&self) -> u64 {
        self.store.map_or(self.memory_limit_bytes, |store| store.data_limit_bytes)
    }
}

/// A node's memory, as the kernel and the allocator count it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessMemory {
    pub resident_bytes: u64,
    /// The resident memory without the pages of files, such as the program's. This is what must fit into a container.
    pub anonymous_bytes: u64,
    /// The size of all live allocations.
    pub allocated_bytes: u64,
}

impl ProcessMemory {
    /// How many bytes are resident for each that is allocated.
    pub fn fragmentation_ratio(self) -> f64 {
        self.anonymous_bytes as f64 / self.allocated_bytes.max(1) as f64
    }
}

/// What a node in a container has left for requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkingMemory {
    /// What one request may take now.
    pub limit_bytes: u64,
    /// Whether its container is so full that its shards take no more data.
    pub is_short: bool,
    /// Whether it is so full that they run only reads, removals, and scripts and transactions that add nothing.
    #[serde(default)]
    pub is_critical: bool,
    /// Whether other processes have taken the memory that it lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_machine_full: bool,
    /// The limit on data that a cache has given itself, because it stayed short of memory at its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lowered_limit_bytes: Option<u64>,
}

/// The limits that a node has in addition to the cluster's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLimits {
    /// `--max-memory`; zero: none.
    pub set_bytes: u64,
    /// Its share of its cgroup, unless it was started with `--max-memory 0`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<CgroupShare>,
    /// Its share of its machine's memory, if it has no cgroup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineShare>,
}

impl OwnLimits {
    pub const fn new(set_bytes: u64, cgroup: Option<CgroupShare>) -> Self {
        Self { set_bytes, cgroup, machine: None }
    }

    /// The same node's limits in a cluster with these settings.
    #[must_use]
    pub fn under(self, config: MemoryConfig) -> Self {
        let cache_limit = if config.policy.evicts() { CacheLimit::InForce } else { CacheLimit::None };
        let enlarged = |share: CgroupShare| CgroupShare {
            // With `disk`, the limit counts prices, which can be below the real size.
            larger_limit_bytes: larger_limit_bytes(share.bytes()).filter(|_| !config.has_disk()),
            ..share
        };
        let machine = self.machine.map(|machine| MachineShare { cache_limit, ..machine });
        Self { cgroup: self.cgroup.map(enlarged), machine, ..self }
    }

    /// The share of the machine, if no limit is configured that would win over the one that it gives a cache.
    pub fn unconfigured_machine(self, cluster_bytes: u64) -> Option<MachineShare> {
        self.machine.filter(|_| self.set_bytes == 0 && cluster_bytes == 0)
    }

    /// The share that determines the limit, if one does. Any configured limit wins.
    pub fn deciding_share(self, cluster_bytes: u64) -> Option<CgroupShare> {
        self.cgroup.filter(|_| self.set_bytes == 0 && cluster_bytes == 0)
    }

    /// The limit on the size of the node's data under these settings, or zero for no limit.
    pub fn data_limit_bytes(self, config: MemoryConfig) -> u64 {
        if config.has_disk() { config.disk_bytes } else { self.limit_bytes(config.limit_bytes) }
    }

    /// The plan under this limit of the cluster. A node without a container has none.
    pub fn plan(self, cluster_bytes: u64) -> Option<MemoryPlan> {
        let limit_bytes = self.limit_bytes(cluster_bytes);
        let of_cgroup = self.cgroup.map(|share| MemoryPlan { share, limit_bytes, is_of_machine: false });
        of_cgroup.or(self.machine.map(MachineShare::plan))
    }

    /// The effective limit under this limit of the cluster, or zero for no limit.
    pub fn limit_bytes(self, cluster_bytes: u64) -> u64 {
        if let Some(share) = self.deciding_share(cluster_bytes) {
            return share.limit_bytes();
        }
        match self.unconfigured_machine(cluster_bytes) {
            Some(machine) if machine.cache_limit == CacheLimit::InForce => machine.cache_limit_bytes(),
            _ => lower_limit(self.set_bytes, cluster_bytes),
        }
    }
}

/// A node's part of the memory of a machine without a cgroup limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineShare {
    pub bytes: u64,
    pub cache_limit: CacheLimit,
}

/// Whether a machine's memory limits the data of a node that has no configured limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheLimit {
    /// The policy evicts nothing. The alias lets an operator's command tell a node below feature level 7 how to upgrade.
    #[serde(alias = "pending")]
    None,
    InForce,
}

impl MachineShare {
    /// What remains of this share if so many nodes divide a machine. The nodes of one process have done that already.
    #[must_use]
    pub fn divided(self, machine_bytes: u64, nodes_on_host: usize) -> Self {
        let bytes = (machine_bytes / nodes_on_host.max(1) as u64).max(MACHINE_SHARE_BYTES_MIN);
        Self { bytes: self.bytes.min(bytes), ..self }
    }

    pub fn cache_limit_bytes(self) -> u64 {
        self.plan().limit_bytes
    }

    /// The plan sets aside the largest share for data, whatever limit is configured.
    fn plan(self) -> MemoryPlan {
        let plan = MemoryPlan { share: CgroupShare::new(self.bytes, 1), limit_bytes: 0, is_of_machine: true };
        MemoryPlan { limit_bytes: plan.limit_bytes_max(), ..plan }
    }
}

/// A cgroup's memory limit or `--total-memory`, and the number of nodes that share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CgroupShare {
    pub cgroup_bytes: u64,
    pub nodes: u64,
    /// Whether the size is that of `--total-memory`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_declared: bool,
    /// The machine's memory, if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_bytes: Option<u64>,
    /// The limit on data, if it is above the default because the container is large.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub larger_limit_bytes: Option<u64>,
}

impl CgroupShare {
    pub const fn new(cgroup_bytes: u64, nodes: u64) -> Self {
        Self { cgroup_bytes, nodes, is_declared: false, machine_bytes: None, larger_limit_bytes: None }
    }

    /// The same on a machine with so much memory. Zero means that it is unknown.
    #[must_use]
    pub fn on_machine(self, bytes: u64) -> Self {
        Self { machine_bytes: (1..self.cgroup_bytes).contains(&bytes).then_some(bytes), ..self }
    }

    /// The memory that one node may use in all.
    pub fn bytes(self) -> u64 {
        self.machine_bytes.unwrap_or(self.cgroup_bytes) / self.nodes.max(1)
    }

    /// The limit for one node's data.
    pub fn limit_bytes(self) -> u64 {
        self.larger_limit_bytes.unwrap_or_else(|| default_limit_bytes(self.bytes()))
    }
}

/// The other half of a container is for fragmentation, and for the copies that snapshots and moves hold.
fn default_limit_bytes(container_bytes: u64) -> u64 {
    (container_bytes.saturating_sub(OVERHEAD_BYTES) / 2).max(container_bytes / 8).max(1)
}

/// Requests and logs do not need half of a large container. This is what their units and the allocator's waste leave, if that is more.
fn larger_limit_bytes(container_bytes: u64) -> Option<u64> {
    let unit_bytes = (container_bytes / LARGE_UNIT_ONE_IN).max(LARGE_UNIT_BYTES_MIN);
    let bytes = container_bytes.checked_sub(FIXED_BYTES + UNITS * unit_bytes)? / 5 * 4;
    (bytes > default_limit_bytes(container_bytes)).then_some(bytes)
}

impl std::fmt::Display for CgroupShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (source, bytes) = match self.machine_bytes {
            Some(bytes) => ("the machine's memory", bytes),
            _ if self.is_declared => ("--total-memory", self.cgroup_bytes),
            _ => ("a cgroup's limit", self.cgroup_bytes),
        };
        write!(f, "derived from {source} of {}", size(bytes))?;
        if self.nodes > 1 { write!(f, " that {} nodes share", self.nodes) } else { Ok(()) }
    }
}

/// How a node divides its container's memory (docs/internals/memory.md). Every size that depends on the container is computed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    share: CgroupShare,
    /// The effective limit on the data in memory.
    limit_bytes: u64,
    /// Whether the container is only the machine's memory, for which the rules are milder.
    /// The operator has not chosen that size. A cache there still evicts by counted size, because evicting by the gauge
    /// could empty it.
    is_of_machine: bool,
}

impl MemoryPlan {
    pub const fn is_of_machine(self) -> bool {
        self.is_of_machine
    }

    pub fn container_bytes(self) -> u64 {
        self.share.bytes()
    }

    /// The highest limit on data that leaves enough of the container for everything else.
    pub fn limit_bytes_max(self) -> u64 {
        let derived_bytes =
            self.share.larger_limit_bytes.unwrap_or_else(|| default_limit_bytes(self.container_bytes()));
        (self.container_bytes().saturating_sub(OVERHEAD_BYTES) / 3 * 2).max(derived_bytes)
    }

    /// Whether the limit on data fits the container. One that does not is obeyed all the same, because lowering it could evict keys.
    pub fn fits(self) -> bool {
        self.limit_bytes <= self.limit_bytes_max()
    }

    /// The unit of all other shares: a tenth of what remains after the data, the allocator's waste and the fixed part.
    pub fn unit_bytes(self) -> u64 {
        if self.is_of_machine {
            return (self.container_bytes() / 100 * MACHINE_UNIT_PERCENT).max(UNIT_BYTES_MIN);
        }
        let data_bytes = self.limit_bytes.min(self.limit_bytes_max());
        let left_bytes = self.container_bytes().saturating_sub(FIXED_BYTES + data_bytes + data_bytes / 4);
        (left_bytes / UNITS).max(UNIT_BYTES_MIN)
    }

    /// The log window of each of the node's replicas. It borrows a part of what the data does not use, because entries that leave it early
    /// are written to disk a second time.
    pub fn window_bytes(self, replicas: usize, data_bytes: u64) -> u64 {
        ((self.unit_bytes() / 2 + self.unused_bytes(data_bytes) / 4) / replicas.max(1) as u64).max(WINDOW_BYTES_MIN)
    }

    /// The entries that may wait for the node's disk, and those that may wait for one peer.
    pub fn queued_entries_bytes(self) -> u64 {
        self.unit_bytes()
    }

    /// How far writes may be ahead of eviction.
    pub fn overshoot_bytes(self) -> u64 {
        self.unit_bytes() / 2
    }

    /// The resident memory above which the allocator must not keep free pages. A node that stays above it is *short*.
    pub fn tight_bytes(self) -> u64 {
        self.container_bytes().saturating_sub(UNITS / 2 * self.unit_bytes())
    }

    /// The most data with which a node need not be short, whatever its limit is.
    pub fn data_bytes_max(self) -> u64 {
        self.tight_bytes().saturating_sub(FIXED_BYTES).max(self.limit_bytes_max())
    }

    /// The used memory above which a node gives back what it keeps only for convenience, so that it need not become short.
    pub fn reclaiming_bytes(self) -> u64 {
        self.tight_bytes().saturating_sub(self.unit_bytes() * 3 / 2)
    }

    /// The used memory above which a node is *critical*, and admits only what is known to be safe.
    pub fn critical_bytes(self) -> u64 {
        self.container_bytes().saturating_sub(CRITICAL_UNITS * self.unit_bytes())
    }

    /// The working memory that is always there for one request.
    pub fn reserved_work_bytes(self) -> u64 {
        WORK_UNITS * self.unit_bytes()
    }

    /// The part of the data's share that is unused, with the allocator's waste on it.
    pub fn unused_bytes(self, data_bytes: u64) -> u64 {
        self.limit_bytes.min(self.limit_bytes_max()).saturating_sub(data_bytes) / 4 * 5
    }

    /// The limit for one request. It may borrow what the data does not use, as far as that is really free.
    pub fn work_limit(self, data_bytes: u64, resident_bytes: u64) -> WorkLimit {
        let free_bytes = self.tight_bytes().saturating_sub(resident_bytes);
        let lent_bytes = if self.is_of_machine { free_bytes } else { self.unused_bytes(data_bytes).min(free_bytes) };
        WorkLimit(self.reserved_work_bytes() + lent_bytes)
    }

    /// What writes in flight may take, and likewise cached replies. Each may borrow a part of the free memory.
    pub fn traffic_bytes(self, resident_bytes: u64) -> u64 {
        (self.tight_bytes().saturating_sub(resident_bytes) / 8).max(self.unit_bytes())
    }

    /// What the clients of the node's own port may hold. It is less than one request may take, because their writes are copied.
    pub fn own_port_bytes(self, data_bytes: u64) -> u64 {
        3 * self.unit_bytes() + self.unused_bytes(data_bytes) / 2
    }

    /// The unit of a node that has a limit on its data, but no container.
    pub fn unit_for_limit(limit_bytes: u64) -> u64 {
        (limit_bytes / UNITS).max(UNIT_BYTES_MIN)
    }

    /// How much of the log a restart may load into memory.
    pub fn loaded_log_bytes(self) -> u64 {
        if self.is_of_machine { self.unit_bytes() } else { self.unit_bytes() / 2 }
    }

    /// How much deleted data a restart may revive in each replica, while the node has `used_bytes` of data.
    pub fn revived_bytes(self, replicas: usize, used_bytes: u64) -> u64 {
        (self.limit_bytes.saturating_sub(used_bytes) + self.unit_bytes()) / replicas.max(1) as u64
    }

    /// The longest log that is safe beside `used_bytes` of data. A replica with a poison entry reads its whole log at its start.
    pub fn log_bytes_max(self, used_bytes: u64) -> u64 {
        self.container_bytes().saturating_sub(used_bytes) / 2
    }

    /// The warning for a limit that does not fit.
    pub fn warning(self) -> Option<String> {
        let [limit, container, most] = [self.limit_bytes, self.container_bytes(), self.limit_bytes_max()].map(size);
        (!self.fits()).then(|| {
            format!(
                "a limit of {limit} on data does not fit a container of {container}, so the kernel may kill the node: \
                 lower the limit to {most} or less, or give the node more memory"
            )
        })
    }
}

impl std::fmt::Display for MemoryPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [container, data, waste, fixed, unit] =
            [self.container_bytes(), self.limit_bytes, self.limit_bytes / 4, FIXED_BYTES, self.unit_bytes()].map(size);
        if self.is_of_machine {
            let tight = size(self.tight_bytes());
            return write!(
                f,
                "of {container} of the machine's memory, the node fills at most {tight}, in units of {unit}"
            );
        }
        write!(
            f,
            "of {container}, data gets {data}, the allocator {waste}, and the program {fixed}; \
             the log, snapshots, requests and replies share {UNITS} units of {unit}"
        )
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
    fn a_machine_caps_its_container_and_the_limit_on_data() {
        let own = OwnLimits::new(0, Some(CgroupShare::new(1024 << 20, 1).on_machine(256 << 20)));
        let own = own.under(MemoryConfig::default());
        assert_eq!([own.plan(0).unwrap().container_bytes(), own.limit_bytes(0)], [256 << 20, 96 << 20]);
        assert_eq!(CgroupShare::new(100, 1).on_machine(100), CgroupShare::new(100, 1).on_machine(0));
    }

    #[test]
    fn data_gets_two_thirds_of_a_large_container() {
        let plan =
            |mib: u64, config| OwnLimits::new(0, Some(CgroupShare::new(mib << 20, 1))).under(config).plan(0).unwrap();
        let in_memory = MemoryConfig::default();
        for (mib, percent, work_mib) in
            [(256, 37, 41), (2048, 48, 310), (4096, 63, 320), (8192, 67, 512), (65536, 67, 4096)]
        {
            let large = plan(mib, in_memory);
            let found = (large.limit_bytes * 100 / large.container_bytes(), large.reserved_work_bytes() >> 20);
            assert_eq!((found, large.fits()), ((percent, work_mib), true), "{large}");
        }
        let with_disk = MemoryConfig { disk_bytes: 1 << 40, ..in_memory };
        assert_eq!(plan(8192, with_disk).limit_bytes, 4064 << 20);
    }

    #[test]
    fn a_configured_limit_wins_over_the_derived_one() {
        let cgroup = Some(CgroupShare::new(2048 << 20, 2));
        for (own, cluster, expected) in [(0, 0, 480), (4000, 0, 4000), (0, 100, 100), (0, 700, 700), (0, 4000, 4000)] {
            assert_eq!(OwnLimits::new(own << 20, cgroup).limit_bytes(cluster << 20), expected << 20);
        }
        assert_eq!(OwnLimits::default().limit_bytes(0), 0);
    }

    #[test]
    fn a_merged_report_has_the_process_of_the_fullest_node() {
        let report = |used_bytes, resident_bytes: Option<u64>| {
            let of = |resident_bytes| ProcessMemory { resident_bytes, anonymous_bytes: 0, allocated_bytes: 0 };
            MemoryReport { used_bytes, process: resident_bytes.map(of), ..MemoryReport::default() }
        };
        for (fuller, other) in [
            (report(9, Some(10)), report(5, Some(99))),
            (report(9, None), report(5, Some(99))),
            (report(0, Some(10)), MemoryReport::default()),
        ] {
            assert_eq!([fuller.merge(other).process, other.merge(fuller).process], [fuller.process; 2]);
        }
    }

    fn plan_of(container_mib: u64, limit_mib: u64) -> MemoryPlan {
        let cgroup = Some(CgroupShare::new(container_mib << 20, 1));
        OwnLimits::new(limit_mib << 20, cgroup).plan(0).unwrap()
    }

    #[test]
    fn the_shares_of_a_plan_fit_its_container() {
        assert_eq!([256, 2048].map(|mib| plan_of(mib, 0).unit_bytes() >> 20), [10, 77]);
        for plan in [256, 300, 2048, 1 << 20].map(|mib| plan_of(mib, 0)) {
            let total = FIXED_BYTES + plan.limit_bytes / 4 * 5 + UNITS * plan.unit_bytes();
            assert!(plan.fits() && total <= plan.container_bytes(), "{plan}");
        }
        assert!(plan_of(32, 0).fits() && plan_of(32, 0).unit_bytes() == UNIT_BYTES_MIN);
        assert_eq!(OwnLimits::new(1, None).plan(0), None);
    }

    #[test]
    fn a_limit_that_does_not_fit_is_obeyed_with_a_warning() {
        let [fitting, excessive] = [128, 1024].map(|mib| plan_of(256, mib));
        assert_eq!(fitting.warning(), None);
        assert!(excessive.warning().unwrap().contains(&format!("lower the limit to {}", size(128 << 20))));
        assert_eq!((excessive.limit_bytes, excessive.unit_bytes()), (1024 << 20, fitting.unit_bytes()));
    }

    #[test]
    fn a_machine_limits_only_a_cache_without_a_configured_limit() {
        let limits = |set_bytes, cache_limit| {
            let machine = Some(MachineShare { bytes: 1600 << 20, cache_limit });
            OwnLimits { set_bytes, cgroup: None, machine }
        };
        assert_eq!(limits(0, CacheLimit::None).limit_bytes(0), 0);
        assert_eq!(limits(0, CacheLimit::InForce).limit_bytes(0), 1024 << 20);
        assert_eq!(limits(0, CacheLimit::InForce).limit_bytes(1 << 40), 1 << 40);

        let plan = limits(1 << 40, CacheLimit::InForce).plan(0).unwrap();
        assert_eq!(plan.warning(), None);
        assert_eq!(plan.unit_bytes(), 48 << 20);
        assert_eq!(plan.work_limit(1200 << 20, 1260 << 20), WorkLimit((4 * 48 + 100) << 20), "all free memory is lent");
    }
}
