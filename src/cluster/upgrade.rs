//! Finds the processes that block a cluster's next [feature level](crate::topology::Level). The catalog's leader uses this pure logic to
//! raise the level, and the CLI to suggest the next step of a rolling upgrade. Also has the metric that reports a process's release.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::protocol::internal::control::{NodeReport, ProxyReport};
use crate::protocol::prose::size;
use crate::protocol::reports::memory::{CacheLimit, OwnLimits};
use crate::topology::gates::DIVIDED_MACHINES_FROM;
use crate::topology::{Catalog, Level, NodeName, Release, ShardId, ShardName};

/// Registers the `build_info` metric with this process's release.
pub fn register_metrics(registry: &mut Registry) {
    let info = Family::<_, Gauge>::default();
    info.get_or_create(&[("version", Release::own().version)]).set(1);
    registry.register("build_info", "The release that the process runs", info);
}

/// Describes the nodes and proxies that do not support a feature level, or did not respond. `reports` covers every node in the catalog.
pub fn hindrances<'a>(
    level: Level,
    reports: impl Iterator<Item = (&'a NodeName, Result<&'a NodeReport, &'a str>)>,
) -> Vec<String> {
    let mut found = Vec::new();
    let mut proxies = BTreeMap::new();
    for (node, report) in reports {
        match report {
            Err(reason) => found.push(format!("node `{node}` does not answer: {reason}")),
            Ok(report) if report.release.level < level => {
                found.push(format!("node `{node}` runs release {}", report.release.version));
            }
            Ok(report) => proxies.extend(report.proxies.iter().map(|proxy| (&proxy.run_id, proxy))),
        }
    }
    let older = proxies.into_values().filter(|proxy| proxy.release.level < level);
    found.extend(older.map(|proxy| format!("{} runs release {}", name_of(proxy), proxy.release.version)));
    found
}

/// Clients fill a paused cache until it is just over its limit. That must not prolong the pause, for example on a node that returns late.
const CACHE_SLACK_ONE_IN: u64 = 64;

/// Describes the nodes that keep the catalog of an old release from [`Level::OLDEST`], because their data exceeds their limit by its
/// footprint, or may do so. An upgrade must not evict keys by surprise.
pub fn outgrown_limits<'a>(catalog: &Catalog, reports: impl Iterator<Item = &'a NodeReport>) -> Vec<String> {
    let config = catalog.memory.config;
    if catalog.level >= Level::OLDEST || config.has_disk() {
        return Vec::new();
    }
    let mut lines = Vec::new();
    let mut largest_bytes = None;
    for report in reports {
        let node = &report.node;
        // An earlier release reports prices, and a node with an earlier catalog may not know its limit.
        if let Err(reason) = report.release.check(catalog.level) {
            lines.push(format!("node `{node}`: {reason}"));
            continue;
        } else if report.cluster.is_none() || report.revision < catalog.revision {
            lines.push(format!("node `{node}` has not caught up with the catalog, so its limit is unknown"));
            continue;
        } else if report.memory_limit_bytes == 0 {
            continue;
        }
        // A replica that has just been loaded may not be in the node's total yet.
        let bytes = report.memory_bytes.max(report.replicas.iter().map(|replica| replica.bytes).sum());
        let slack_bytes = if config.policy.evicts() { report.memory_limit_bytes / CACHE_SLACK_ONE_IN } else { 0 };
        if let Some(excess_bytes) = bytes.checked_sub(report.memory_limit_bytes).filter(|bytes| *bytes > slack_bytes) {
            let [taken, limit, excess] = [bytes, report.memory_limit_bytes, excess_bytes].map(size);
            let effect =
                if config.policy.evicts() { format!(", and would evict {excess} of keys") } else { String::new() };
            lines.push(format!(
                "node `{node}` counts {taken} against a limit of {limit}, refuses writes that add data{effect}"
            ));
            largest_bytes = largest_bytes.max(Some(bytes));
        } else if let Some(shard) = unloaded_shard(catalog, report).filter(|_| config.policy.evicts()) {
            lines.push(format!("node `{node}` has not caught up with shard {shard}, so its size is unknown"));
        }
    }
    if let Some(bytes) = largest_bytes {
        let other_way =
            if config.policy.evicts() { "run `pontoon upgrade --finish --allow-eviction`" } else { "delete keys" };
        lines.push(format!(
            "configure a limit of {} with `CONFIG SET maxmemory` or --max-memory, or {other_way}",
            sufficient_limit(bytes)
        ));
    } else if !lines.is_empty() && config.policy.evicts() {
        lines.push("if that lasts, run `pontoon upgrade --finish --allow-eviction`".to_owned());
    }
    lines
}

/// Describes the nodes whose data exceeds the share of their machine that this feature level leaves them.
pub fn outgrown_shares<'a>(
    catalog: &Catalog,
    level: Level,
    reports: impl Iterator<Item = &'a NodeReport>,
) -> Vec<String> {
    let begins_to_divide = catalog.level < DIVIDED_MACHINES_FROM && level >= DIVIDED_MACHINES_FROM;
    let Some(file) = catalog.accepted().filter(|_| begins_to_divide) else { return Vec::new() };
    let limit_bytes = catalog.memory.config.limit_bytes;
    let reports = Vec::from_iter(reports);
    // A node that has just restarted may not have loaded its replicas yet.
    let size_of =
        |shard| reports.iter().flat_map(|it| &it.replicas).filter(|it| it.shard == shard).map(|it| it.bytes).max();
    let describe = |report: &&NodeReport| {
        let shards = catalog.replicas_on(&report.node).filter(|_| !catalog.memory.config.has_disk());
        let data_bytes = report.memory_bytes.max(shards.filter_map(|(shard, _)| size_of(shard.id)).sum());
        let (node, before, nodes) = (&report.node, report.own_limits?, file.nodes_on_host_of(&report.node));
        let share = before.machine?.divided(report.placement.machine_memory_bytes, nodes);
        let after = OwnLimits { machine: Some(share), ..before };
        let is_cache = after.unconfigured_machine(limit_bytes).is_some_and(|it| it.cache_limit == CacheLimit::InForce);
        let room_bytes = if is_cache { share.cache_limit_bytes() } else { after.plan(limit_bytes)?.data_bytes_max() };
        (after != before && data_bytes > room_bytes).then(|| {
            let [data, room] = [data_bytes, room_bytes].map(size);
            let effect = if is_cache { "evict keys" } else { "refuse writes" };
            format!(
                "node `{node}` has {data} of data, but its share of a machine with {nodes} nodes would hold {room}, so it would \
                 {effect}: restart it with a sufficient --total-memory"
            )
        })
    };
    reports.iter().filter_map(describe).collect()
}

/// A shard of which the node may still lack data from before the upgrade.
fn unloaded_shard<'a>(catalog: &'a Catalog, report: &'a NodeReport) -> Option<&'a ShardName> {
    let is_loaded = |id| report.replicas.iter().any(|it| it.replica == id && !it.activity.is_unraised);
    let mut replicas = catalog.replicas_on(&report.node);
    replicas
        .find(|(shard, replica)| shard.id != ShardId::CATALOG && !is_loaded(replica.id))
        .map(|(shard, _)| &shard.name)
}

/// A limit that holds so much data and leaves a little room, as an operator writes it.
pub fn sufficient_limit(bytes: u64) -> String {
    const ROOM_ONE_IN: u64 = 16;
    format!("{}mb", (bytes + bytes / ROOM_ONE_IN).div_ceil(1 << 20))
}

/// A description by which an operator can locate a proxy.
pub fn name_of(proxy: &ProxyReport) -> String {
    let from = proxy.from.as_ref().map_or_else(String::new, |from| format!(" at {from}"));
    format!("proxy `{}`{from}, port {}", proxy.name, proxy.port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::EvictionPolicy::{self, AllkeysLru, Noeviction};
    use crate::topology::{ClusterId, Release, Revision, ShardsConfig};

    fn catalog(policy: EvictionPolicy) -> Catalog {
        let text = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let mut catalog = Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(text, "f").unwrap(), &BTreeMap::new());
        catalog.memory.config.policy = policy;
        catalog
    }

    fn report(data_mib: u64, limit_mib: u64) -> NodeReport {
        let replica = serde_json::json!({
            "shard": 1, "name": "a", "replica": catalog(Noeviction).data_shards()[0].replicas[0].id, "role": "leader", "term": 1,
            "leader": 1, "applied": 1, "committed": 1, "keys": 1, "bytes": data_mib << 20, "slots": 1, "readable": true,
        });
        let report = serde_json::json!({
            "node": "n1", "revision": 1, "version": 1, "replicas": [replica], "memory_limit_bytes": limit_mib << 20,
        });
        NodeReport { cluster: Some(ClusterId(1)), release: Release::own(), ..serde_json::from_value(report).unwrap() }
    }

    fn check(policy: EvictionPolicy, report: &NodeReport) -> String {
        outgrown_limits(&catalog(policy), [report].into_iter()).join("; ")
    }

    #[test]
    fn a_node_above_its_limit_holds_the_catalog_back_and_names_the_limit_that_suffices() {
        for (data_mib, limit_mib) in [(100, 100), (101, 100), (1500, 0)] {
            assert_eq!(check(AllkeysLru, &report(data_mib, limit_mib)), "");
        }
        let of_cache = check(AllkeysLru, &report(160, 100));
        assert!(["evict 60.0 MiB", "170mb", "--allow-eviction"].iter().all(|it| of_cache.contains(it)), "{of_cache}");
        let of_store = check(Noeviction, &report(160, 100));
        assert!(of_store.contains("170mb") && !of_store.contains("--allow"), "{of_store}");
    }

    #[test]
    fn a_node_that_has_more_than_its_share_of_a_machine_holds_the_upgrade_back() {
        let mut catalog = Catalog { level: Level::OLDEST, ..catalog(Noeviction) };
        catalog.config_text += "[[node]]\nname = 'n2'\naddr = 'h:2'\n";
        for (cache_limit, data_mib, expected) in [
            (CacheLimit::None, 600, None),
            (CacheLimit::None, 900, Some("refuse writes")),
            (CacheLimit::InForce, 700, Some("evict keys")),
        ] {
            let machine = Some(crate::protocol::reports::memory::MachineShare { bytes: 2000 << 20, cache_limit });
            let own_limits = Some(OwnLimits { machine, ..OwnLimits::default() });
            let mut report = NodeReport { own_limits, ..report(data_mib, 0) };
            report.placement.machine_memory_bytes = 2000 << 20;
            let text = outgrown_shares(&catalog, Level::NEWEST, [&report].into_iter()).concat();
            assert!(
                expected.map_or(text.is_empty(), |it| text.contains(it) && text.contains("--total-memory")),
                "{text}"
            );
        }
    }

    #[test]
    fn a_cache_that_is_still_loading_does_not_pass_for_empty() {
        let mut replaying = report(1, 100);
        replaying.replicas[0].activity.is_unraised = true;
        let unopened = NodeReport { replicas: Vec::new(), ..report(0, 100) };
        for loading in [replaying, unopened] {
            let text = check(AllkeysLru, &loading);
            assert!(
                text.starts_with("node `n1` has not caught up with shard a") && text.contains("--allow-eviction"),
                "{text}"
            );
            assert_eq!(check(Noeviction, &loading), "");
        }
    }

    #[test]
    fn a_node_that_counts_prices_or_may_not_know_its_limit_does_not_pass() {
        let previous = NodeReport { release: Release { level: Level::OLDEST, ..Release::own() }, ..report(1, 100) };
        assert!(check(AllkeysLru, &previous).contains("cannot run beside"));
        let behind = NodeReport { revision: Revision(0), ..report(1, 0) };
        assert!(check(AllkeysLru, &behind).contains("its limit is unknown"));
    }
}
