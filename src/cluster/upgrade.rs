//! Finds the processes that block a cluster's next [feature level](crate::topology::Level). The catalog's leader uses this pure logic to
//! raise the level, and the CLI to suggest the next step of a rolling upgrade. Also has the metric that reports a process's release.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::protocol::internal::control::{NodeReport, ProxyReport};
use crate::protocol::prose::size;
use crate::topology::config::MemoryConfig;
use crate::topology::gates::FOOTPRINTS_FROM;
use crate::topology::{Level, NodeName, Release};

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
            // Use only up-to-date nodes: an older node omits the release when it forwards a proxy's report.
            Ok(report) => proxies.extend(report.proxies.iter().map(|proxy| (&proxy.run_id, proxy))),
        }
    }
    let older = proxies.into_values().filter(|proxy| proxy.release.level < level);
    found.extend(older.map(|proxy| format!("{} runs release {}", name_of(proxy), proxy.release.version)));
    found
}

/// Describes the nodes that would exceed their limits at a higher feature level, which may count more or lower a limit. An upgrade must
/// not evict keys or stop writes by surprise.
pub fn outgrown_limits<'a>(
    level: Level,
    config: MemoryConfig,
    reports: impl Iterator<Item = &'a NodeReport>,
) -> Vec<String> {
    let outgrown = |report: &NodeReport| {
        let limit_bytes = limit_bytes_at(level, config, report)?;
        let bytes = if level >= FOOTPRINTS_FROM { report.data_sizes().footprint_bytes } else { report.memory_bytes };
        let is_worse = bytes > report.memory_bytes || limit_bytes != report.memory_limit_bytes;
        (bytes > limit_bytes && is_worse).then(|| (report.node.clone(), bytes, limit_bytes))
    };
    let found = Vec::from_iter(reports.filter_map(outgrown));
    let mut lines = Vec::from_iter(found.iter().map(|(node, bytes, limit_bytes)| {
        let effect = match config.policy.evicts() {
            true => format!("evict {} of keys", size(bytes - limit_bytes)),
            false => "refuse writes that add data".to_owned(),
        };
        let [bytes, limit] = [*bytes, *limit_bytes].map(size);
        format!("at feature level {level}, node `{node}` would count {bytes} against a limit of {limit}, and {effect}")
    }));
    if let Some(bytes) = found.iter().map(|(_, bytes, _)| *bytes).max() {
        let other_way = if config.policy.evicts() { "accept that with --allow-eviction" } else { "delete keys" };
        lines.push(format!(
            "first configure a limit of {} with `CONFIG SET maxmemory` or --max-memory, or {other_way}",
            sufficient_limit(bytes)
        ));
    }
    lines
}

/// A limit that holds so much data and leaves a little room, as an operator writes it.
pub fn sufficient_limit(bytes: u64) -> String {
    const ROOM_ONE_IN: u64 = 16;
    format!("{}mb", (bytes + bytes / ROOM_ONE_IN).div_ceil(1 << 20))
}

/// Warns of the caches that hold more keys once footprints count, and whose disks may be too small for the snapshots of those.
pub fn outgrown_disks<'a>(config: MemoryConfig, reports: impl Iterator<Item = &'a NodeReport>) -> Vec<String> {
    /// The old snapshots, the new ones while they are written, and a log of the same size.
    const COPIES: f64 = 3.0;
    let outgrown = |report: &NodeReport| {
        let limit_bytes = limit_bytes_at(FOOTPRINTS_FROM, config, report).filter(|_| config.policy.evicts())?;
        let sizes = report.data_sizes();
        let earlier_limit_bytes = limit_bytes_at(Level(FOOTPRINTS_FROM.0 - 1), config, report)?;
        let price_bytes = limit_bytes as f64 * sizes.price_bytes as f64 / sizes.footprint_bytes.max(1) as f64;
        let more_bytes = (COPIES * (price_bytes - earlier_limit_bytes as f64)) as u64;
        let room_bytes = report.disk.free_bytes?.saturating_sub(report.disk.wanted_bytes);
        (more_bytes > room_bytes).then(|| {
            format!(
                "from feature level {FOOTPRINTS_FROM}, the cache on node `{}` holds more keys, whose files may need {} more, and its disk has {} to spare: \
                 enlarge the disk, or lower the memory limit",
                report.node,
                size(more_bytes),
                size(room_bytes)
            )
        })
    };
    reports.filter_map(outgrown).collect()
}

/// `None` if the node has no limit that bounds its data.
fn limit_bytes_at(level: Level, config: MemoryConfig, report: &NodeReport) -> Option<u64> {
    let bytes = report.own_limits?.under(config, level).limit_bytes(config.limit_bytes);
    (bytes > 0 && !config.has_disk()).then_some(bytes)
}

/// A description by which an operator can locate a proxy.
pub fn name_of(proxy: &ProxyReport) -> String {
    let from = proxy.from.as_ref().map_or_else(String::new, |from| format!(" at {from}"));
    format!("proxy `{}`{from}, port {}", proxy.name, proxy.port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::EvictionPolicy::{AllkeysLru, Noeviction};

    /// A node on a plain machine, whose cache gets 1024 MiB from feature level 7 on.
    fn report([price_mib, footprint_mib, limit_mib]: [u64; 3]) -> NodeReport {
        let sizes = serde_json::json!({ "price_bytes": price_mib << 20, "footprint_bytes": footprint_mib << 20 });
        let replica = serde_json::json!({
            "shard": 1, "name": "a", "replica": 1, "role": "leader", "term": 1, "leader": 1, "applied": 1, "committed": 1,
            "keys": 1, "bytes": price_mib << 20, "slots": 1, "readable": true, "voters": [1], "sizes": sizes,
        });
        let report = serde_json::json!({
            "node": "n1", "revision": 1, "version": 1, "replicas": [replica], "disk_free_bytes": 1000 << 20,
            "memory_bytes": price_mib << 20, "memory_limit_bytes": limit_mib << 20,
            "own_limits": { "set_bytes": limit_mib << 20, "machine": { "bytes": 1600 << 20, "cache_limit": "pending" } },
        });
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn an_upgrade_that_would_evict_keys_or_stop_writes_names_the_limit_that_suffices() {
        let check = |policy, sizes| {
            let config = MemoryConfig { policy, ..MemoryConfig::default() };
            outgrown_limits(FOOTPRINTS_FROM, config, [report(sizes)].iter()).join("; ")
        };
        for sizes in [[1024, 1024, 0], [1100, 1100, 1200], [101, 101, 100], [101, 60, 100]] {
            assert_eq!(check(AllkeysLru, sizes), "", "{sizes:?}");
        }
        assert!(check(AllkeysLru, [1100, 1100, 0]).contains("configure a limit"));
        assert_eq!(check(Noeviction, [1100, 1500, 0]), "");
        let of_cache = check(AllkeysLru, [100, 160, 100]);
        assert!(["evict 60.0 MiB", "170mb", "--allow-eviction"].iter().all(|it| of_cache.contains(it)), "{of_cache}");
        let of_store = check(Noeviction, [90, 160, 100]);
        assert!(of_store.contains("refuse writes") && of_store.contains("170mb") && !of_store.contains("--allow"));
    }

    #[test]
    fn a_cache_that_will_hold_more_keys_than_its_disk_gets_a_warning() {
        let config = MemoryConfig { policy: AllkeysLru, ..MemoryConfig::default() };
        let warnings = |sizes| outgrown_disks(config, [report(sizes)].iter()).len();
        assert_eq!([[1000, 1200, 1000], [1000, 800, 1000], [1000, 500, 1000]].map(warnings), [0, 0, 1]);
    }
}
