//! The sections of `status` on the memory limit, eviction and data on disk.

use std::collections::BTreeMap;

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::prose::{count_of, joined, size};
use crate::protocol::reports::memory::CgroupShare;
use crate::protocol::reports::store::StoreReport;
use crate::topology::NodeName;
use crate::topology::compact::CollectMap;
use crate::topology::config::MemoryConfig;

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
    /// The nodes whose cgroup cannot hold a process that reaches the cluster's limit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    above_cgroup: Vec<NodeName>,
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
        // A process uses about 1.5 times its limit.
        let is_too_small = |share: CgroupShare| share.bytes() / 3 * 2 < record.config.limit_bytes;
        let above =
            gathered.reports().filter(|report| report.own_limits.and_then(|it| it.cgroup).is_some_and(is_too_small));
        Self {
            above_cgroup: above.map(|report| report.node.clone()).collect(),
            cgroups: cgroups.collect_map(),
            config: record.config,
            set_by_client: record.config != record.filed,
            evicted_keys: gathered.reports().map(|report| report.evicted_keys).sum(),
            is_limited: gathered.reports().any(|report| report.memory_limit_bytes > 0),
        }
    }

    /// Human-readable lines, or `None` if all settings are at their defaults.
    pub fn line(&self) -> Option<String> {
        let mut alike: BTreeMap<CgroupShare, Vec<&NodeName>> = BTreeMap::new();
        self.cgroups.iter().for_each(|(node, share)| alike.entry(*share).or_default().push(node));
        let derived = alike
            .into_iter()
            .map(|(share, nodes)| format!("memory limit of {}: {}, {share}", joined(nodes), size(share.limit_bytes())));
        let warning = (!self.above_cgroup.is_empty()).then(|| {
            let nodes = joined(&self.above_cgroup);
            format!(
                "warning: the cgroup of {nodes} may run out of memory before the cluster's limit is reached: lower it"
            )
        });
        let lines: Vec<String> = self.settings().into_iter().chain(derived).chain(warning).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    fn settings(&self) -> Option<String> {
        let origin = if self.set_by_client { " (by CONFIG SET, not as in shards.toml)" } else { "" };
        let idle = if self.config.policy.evicts() && !self.is_limited { "; no node has a limit" } else { "" };
        (self.set_by_client || self.config != MemoryConfig::default())
            .then(|| format!("memory: {}{origin}; {} keys evicted{idle}", self.config, self.evicted_keys))
    }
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
