//! Whether restored or recovered shards fit their nodes.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use crate::cli::status::gather::Gathered;
use crate::cluster::client::feasibility::{Arrival, Bound, NodeCapacity, Overflow};
use crate::cluster::upgrade::sufficient_limit;
use crate::keyspace::Keyspace;
use crate::protocol::internal::control::NodeReport;
use crate::protocol::prose::size;
use crate::topology::{Catalog, NodeName, ShardId};

type States = BTreeMap<ShardId, Keyspace>;

pub(super) fn capacity_of(report: &NodeReport, catalog: &Catalog) -> NodeCapacity {
    let config = catalog.memory.config;
    NodeCapacity::new(report.own_limits.unwrap_or_default().under(config), config)
}

fn states_on<'a>(node: &'a NodeName, catalog: &'a Catalog, states: &'a States) -> impl Iterator<Item = &'a Keyspace> {
    catalog.replicas_on(node).filter_map(|(shard, _)| states.get(&shard.id))
}

/// What a node's part of these states counts against its limit.
pub(super) fn bytes_on(node: &NodeName, catalog: &Catalog, states: &States) -> u64 {
    states_on(node, catalog, states).map(|state| state.counted_bytes()).sum()
}

/// An estimate of the same on disk.
pub(super) fn disk_bytes_on(node: &NodeName, catalog: &Catalog, states: &States) -> u64 {
    states_on(node, catalog, states).map(|state| state.usage().bytes).sum()
}

/// The data of the fullest node that exceeds its limit, if any does.
pub(super) fn largest_above_limit(catalog: &Catalog, states: &States, gathered: &Gathered) -> Option<u64> {
    let above_limit = |report: &NodeReport| {
        let bytes = bytes_on(&report.node, catalog, states);
        capacity_of(report, catalog).overflow(bytes, Arrival::PutBack).map(|_| bytes)
    };
    gathered.reports().filter_map(above_limit).max()
}

/// Rejects a restore that exceeds a node's memory, or its limit: the node would evict the restored keys, or refuse writes.
pub(super) fn check_memory(
    catalog: &Catalog,
    states: &States,
    gathered: &Gathered,
    allows_eviction: bool,
) -> Result<()> {
    let was_on_disk = states.values().any(|state| state.view().is_some());
    for report in gathered.reports() {
        let node = &report.node;
        let capacity = capacity_of(report, catalog);
        let bytes = bytes_on(node, catalog, states);
        let overflow = capacity.overflow(bytes, Arrival::Restore { was_on_disk });
        if let Some(Overflow { bound, limit_bytes, is_tolerated: false }) = overflow
            && bound != Bound::Container
            && !allows_eviction
        {
            let (name, advice) = match bound {
                Bound::Disk => ("`disk` in [memory]", "raise it".to_owned()),
                _ if was_on_disk => ("its memory limit", "set `disk` in [memory], as the old cluster did".to_owned()),
                Bound::Derived | Bound::Container => (
                    "the limit derived from its container",
                    "give the container more memory, or add shards and nodes".to_owned(),
                ),
                Bound::MaxMemory | Bound::FileLimit => {
                    ("its memory limit (--max-memory)", format!("raise it to {}", sufficient_limit(bytes)))
                }
            };
            let other_way = if capacity.evicts() { ". To evict keys instead, add --allow-eviction" } else { "" };
            let [bytes, limit] = [bytes, limit_bytes].map(size);
            bail!("node `{node}` would have {bytes} of data, and {name} is {limit}: {advice}{other_way}");
        }
        // Keys are evicted only after they are loaded.
        let footprint: u64 = states_on(node, catalog, states).map(|state| state.footprint()).sum();
        if let Some(bytes_max) = capacity.footprint_max().filter(|bytes_max| footprint > *bytes_max) {
            let advice =
                if was_on_disk { "set `disk` in [memory]" } else { "give it more memory, or add shards and nodes" };
            let [bytes, bytes_max] = [footprint, bytes_max].map(size);
            bail!("node `{node}` would have {bytes} of data, and its container holds at most {bytes_max}: {advice}");
        }
    }
    Ok(())
}

/// Warns of each excess that [`check_memory`] tolerates, and of indexes that `disk` makes unusable.
pub(super) fn limit_warnings(catalog: &Catalog, states: &States, gathered: &Gathered) -> Vec<String> {
    let effect = if catalog.memory.config.policy.evicts() { "evict keys" } else { "refuse writes that add data" };
    let warning = |report: &NodeReport| {
        let bytes = bytes_on(&report.node, catalog, states);
        let overflow = capacity_of(report, catalog).overflow(bytes, Arrival::Restore { was_on_disk: false })?;
        let (name, cure) = match overflow.bound {
            Bound::Disk => ("`disk` in [memory]", "raise it"),
            Bound::FileLimit => ("its memory limit", "raise `limit` in [memory], set `disk`"),
            Bound::MaxMemory | Bound::Derived | Bound::Container => {
                ("its memory limit", "give it more memory, set `disk`")
            }
        };
        Some(format!(
            "node `{}` gets {} of data, and {name} is {}, so it may {effect}: {cure}, or add shards and nodes",
            report.node,
            size(bytes),
            size(overflow.limit_bytes)
        ))
    };
    let mut warnings = Vec::from_iter(gathered.reports().filter_map(warning));
    if catalog.memory.config.has_disk() && states.values().any(|state| state.defined_index_count() > 0) {
        warnings.push("the backup has search indexes, which do not work with `disk` in [memory]".to_owned());
    }
    warnings
}

/// Fails if recovered shards do not fit beside the healthy ones. A cache above its limit, or any node slightly above it, gets only a warning.
pub(super) fn check_recovery(
    capacity: NodeCapacity,
    node: &NodeName,
    recovered: u64,
    others: u64,
) -> Result<Option<String>> {
    let Some(overflow) = capacity.overflow(recovered + others, Arrival::Recovery) else { return Ok(None) };
    let [recovered, others, limit] = [recovered, others, overflow.limit_bytes].map(size);
    let (bound, cure) = match overflow.bound {
        Bound::Container => ("its container holds at most", "Give it more memory"),
        _ => ("its limit is", "Raise the limit"),
    };
    let excess = format!(
        "node `{node}` would have {recovered} of recovered data beside {others} of its other shards, and {bound} {limit}"
    );
    ensure!(overflow.is_tolerated, "{excess}. {cure}, or delete keys of those shards, and run the command again");
    let effect = if capacity.evicts() { "keys will be evicted" } else { "it will refuse writes that add data" };
    Ok(Some(format!("{excess}, so {effect}")))
}
