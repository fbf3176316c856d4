//! The sections of `status` on the memory limit, eviction and data on disk.

use std::collections::BTreeMap;

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::prose::{count_of, joined, size};
use crate::protocol::reports::memory::{
    CacheLimit, CgroupShare, MachineShare, MemoryPlan, ProcessMemory, WorkingMemory,
};
use crate::protocol::reports::store::StoreReport;
use crate::topology::compact::CollectMap;
use crate::topology::config::MemoryConfig;
use crate::topology::{NodeName, ShardName};

const SHORT: &str =
    "the container is nearly full, so writes that add data fail: delete keys, or give the node more memory";
const MACHINE_FULL: &str = "the machine has almost no memory available, so writes that add data fail: stop other programs there, or delete keys";
const CRITICAL: &str = "the container is nearly full, and memory is critical, so only requests that add nothing work: \
                        delete keys, or give the node more memory";

const NO_MEMORY: &str = "delete keys, give the node more memory, or add a node";
const EVICTING: &str = "if evicting keys does not free it, give the node more memory";

/// `memory` of `pontoon status --json`.
#[derive(Debug, Serialize)]
pub struct MemoryStatus {
    #[serde(flatten)]
    config: MemoryConfig,
    /// Whether `CONFIG SET` has overridden the accepted file's setting.
    set_by_client: bool,
    /// The total over the responding nodes, since each one started.
    evicted_keys: u64,
    /// The nodes whose limit is derived from their cgroup's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    cgroups: BTreeMap<NodeName, CgroupShare>,
    /// The nodes that plan with their machine's memory, because they have no cgroup limit.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    machines: BTreeMap<NodeName, MachineShare>,
    /// The nodes whose limit is derived from that, by the size of their share.
    #[serde(skip)]
    machine_caches: BTreeMap<u64, Vec<NodeName>>,
    /// The nodes whose cgroup cannot hold a process that reaches its limit on data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    above_cgroup: Vec<NodeName>,
    /// The warnings about containers, each with the nodes that it applies to.
    #[serde(skip)]
    warnings: BTreeMap<String, Vec<NodeName>>,
    /// What each node really takes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    processes: BTreeMap<NodeName, ProcessMemory>,
    /// What each node in a container has left for requests.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    working: BTreeMap<NodeName, WorkingMemory>,
    /// The memory that each node lacks for the snapshots that its replicas wait for, by shard.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    missing: BTreeMap<NodeName, BTreeMap<ShardName, u64>>,
    /// The line about the node that takes the largest part of its container.
    #[serde(skip)]
    tightest: Option<String>,
    /// Whether any node has a limit.
    #[serde(skip)]
    is_limited: bool,
}

impl MemoryStatus {
    pub fn of(gathered: &Gathered) -> Self {
        let record = gathered.catalog.as_ref().map(|catalog| catalog.memory).unwrap_or_default();
        let cgroups = gathered.reports().filter_map(|report| {
            Some((report.node.clone(), report.own_limits?.deciding_share(record.config.limit_bytes)?))
        });
        let mut above_cgroup = Vec::new();
        let mut warnings: BTreeMap<String, Vec<NodeName>> = BTreeMap::new();
        let mut machine_caches: BTreeMap<u64, Vec<NodeName>> = BTreeMap::new();
        let mut missing: BTreeMap<NodeName, BTreeMap<ShardName, u64>> = BTreeMap::new();
        for report in gathered.reports() {
            for replica in &report.replicas {
                let Some(bytes) = replica.activity.missing_memory_bytes else { continue };
                missing.entry(report.node.clone()).or_default().insert(replica.name.clone(), bytes);
                let cure = if record.config.evicts_all_keys() { EVICTING } else { NO_MEMORY };
                let warning =
                    format!("the replica of shard {} waits for {} more memory: {cure}", replica.name, size(bytes));
                warnings.entry(warning).or_default().push(report.node.clone());
            }
            if let Some(bytes) = report.working_memory.and_then(|it| it.lowered_limit_bytes) {
                let warning = format!(
                    "the cache stayed short of memory, so it has lowered its limit to {}: give the node more memory",
                    size(bytes)
                );
                warnings.entry(warning).or_default().push(report.node.clone());
            }
            let machine = report.own_limits.and_then(|limits| limits.unconfigured_machine(record.config.limit_bytes));
            if let Some(machine) = machine.filter(|it| it.cache_limit == CacheLimit::InForce) {
                machine_caches.entry(machine.bytes).or_default().push(report.node.clone());
            }
            if let Some(working) = report.working_memory.filter(|it| it.is_short) {
                let warning = match working {
                    _ if working.is_machine_full => MACHINE_FULL,
                    _ if working.is_critical => CRITICAL,
                    _ => SHORT,
                };
                warnings.entry(warning.to_owned()).or_default().push(report.node.clone());
            }
            let plan = report.own_limits.and_then(|limits| limits.plan(record.config.limit_bytes));
            if let Some(warning) = plan.and_then(MemoryPlan::warning) {
                above_cgroup.push(report.node.clone());
                warnings.entry(warning).or_default().push(report.node.clone());
            }
        }
        let processes = gathered.reports().filter_map(|report| Some((report.node.clone(), report.process_memory?)));
        Self {
            processes: processes.collect_map(),
            working: gathered.reports().filter_map(|it| Some((it.node.clone(), it.working_memory?))).collect_map(),
            tightest: tightest_container(gathered),
            machines: gathered
                .reports()
                .filter_map(|it| Some((it.node.clone(), it.own_limits?.machine?)))
                .collect_map(),
            machine_caches,
            missing,
            above_cgroup,
            warnings,
            cgroups: cgroups.collect_map(),
            config: record.config,
            set_by_client: record.config != record.filed,
            evicted_keys: gathered.reports().map(|report| report.evicted_keys).sum(),
            is_limited: gathered.reports().any(|report| report.memory_limit_bytes > 0),
        }
    }

    /// Human-readable lines, or `None` if all settings are at their defaults.
    pub fn line(&self, is_verbose: bool) -> Option<String> {
        let mut alike: BTreeMap<CgroupShare, Vec<&NodeName>> = BTreeMap::new();
        self.cgroups.iter().for_each(|(node, share)| alike.entry(*share).or_default().push(node));
        let derived = alike
            .into_iter()
            .map(|(share, nodes)| format!("memory limit of {}: {}, {share}", joined(nodes), size(share.limit_bytes())));
        let of_machines = self.machine_caches.iter().map(|(&bytes, nodes)| {
            let limit = size(MachineShare { bytes, cache_limit: CacheLimit::InForce }.cache_limit_bytes());
            format!("memory limit of {}: {limit}, derived from {} of the machine's memory", joined(nodes), size(bytes))
        });
        let warnings = self.warnings.iter().map(|(warning, nodes)| format!("warning: on {}, {warning}", joined(nodes)));
        let least = self.working.values().map(|it| it.limit_bytes).min();
        let working = least.map(|bytes| format!("working memory: one request may take {}", size(bytes)));
        let lines: Vec<String> = self
            .settings()
            .into_iter()
            .chain(derived)
            .chain(of_machines)
            .chain(self.tightest.clone().into_iter().chain(working).filter(|_| is_verbose))
            .chain(warnings)
            .collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    fn settings(&self) -> Option<String> {
        let origin = if self.set_by_client { " (by CONFIG SET, not as in shards.toml)" } else { "" };
        let idle = if self.config.policy.evicts() && !self.is_limited { "; no node has a limit" } else { "" };
        (self.set_by_client || self.config != MemoryConfig::default())
            .then(|| format!("memory: {}{origin}; {} keys evicted{idle}", self.config, self.evicted_keys))
    }
}

fn tightest_container(gathered: &Gathered) -> Option<String> {
    let contained = gathered.reports().filter_map(|report| {
        let limits = report.own_limits?;
        Some((&report.node, report.process_memory?.anonymous_bytes, limits.plan(0)?.container_bytes(), limits.cgroup))
    });
    let (node, used, container, cgroup) = contained.max_by_key(|(_, used, all, _)| used * 100 / all.max(&1))?;
    let source = match cgroup {
        Some(share) if share.machine_bytes.is_some() => " (the machine's memory, which is below its limit)",
        Some(share) if share.is_declared => " (--total-memory)",
        Some(_) => "",
        None => " (the machine's memory: it sees no cgroup limit)",
    };
    Some(format!("fullest container: {node} takes {} of {}{source}", size(used), size(container)))
}

/// One line about the data of a node with `disk`.
pub fn store_line(node: &NodeName, store: &StoreReport) -> String {
    let full = if store.data_bytes > store.data_limit_bytes { " (full)" } else { "" };
    let (data, limit, resident) = (size(store.data_bytes), size(store.data_limit_bytes), store.resident_percent());
    let parts = [
        Some(format!("data of {node}: {data} of {limit}{full}, {resident}% in memory")),
        Some(format!("files {}, up to {}", size(store.file_bytes), count_of(store.runs as usize, "run"))),
        store.counts.hit_percent().map(|percent| format!("hit rate {percent}%")),
        store.counts.mean_fetch_us().map(|us| format!("fetches take {:.2} ms", us as f64 / 1e3)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
