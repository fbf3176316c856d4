//! Finds the processes that block a cluster's next [feature level](crate::topology::Level). The catalog's leader uses this pure logic to
//! raise the level, and the CLI to suggest the next step of a rolling upgrade. Also has the metric that reports a process's release.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::protocol::internal::control::{NodeReport, ProxyReport};
use crate::protocol::prose::size;
use crate::protocol::reports::memory::CacheLimit;
use crate::topology::gates::MACHINE_LIMITS_FROM;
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
            Ok(report) => {
                proxies.extend(report.proxies.iter().map(|proxy| (&proxy.run_id, proxy)));
                found.extend(oversized_cache(level, report));
            }
        }
    }
    let older = proxies.into_values().filter(|proxy| proxy.release.level < level);
    found.extend(older.map(|proxy| format!("{} runs release {}", name_of(proxy), proxy.release.version)));
    found
}

/// An upgrade must not evict keys, which it would if it gave a cache a limit below its size.
fn oversized_cache(level: Level, report: &NodeReport) -> Option<String> {
    let machine = report.own_limits?.machine.filter(|it| it.cache_limit == CacheLimit::Pending)?;
    let limit_bytes = machine.cache_limit_bytes();
    let would_evict =
        level >= MACHINE_LIMITS_FROM && report.memory_limit_bytes == 0 && report.memory_bytes > limit_bytes;
    would_evict.then(|| {
        format!(
            "node `{}` holds a cache of {}, and feature level {MACHINE_LIMITS_FROM} would limit it to {}: \
             configure a limit first, with `CONFIG SET maxmemory` or --max-memory",
            report.node,
            size(report.memory_bytes),
            size(limit_bytes)
        )
    })
}

/// A description by which an operator can locate a proxy.
pub fn name_of(proxy: &ProxyReport) -> String {
    let from = proxy.from.as_ref().map_or_else(String::new, |from| format!(" at {from}"));
    format!("proxy `{}`{from}, port {}", proxy.name, proxy.port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_that_would_evict_keys_asks_for_a_limit() {
        let hindrances_of = |used_mib: u64, limit_mib: u64| {
            let report = serde_json::json!({
                "node": "n1", "revision": 1, "version": 1, "replicas": [],
                "memory_bytes": used_mib << 20, "memory_limit_bytes": limit_mib << 20,
                "own_limits": { "set_bytes": 0, "machine": { "bytes": 1600 << 20, "cache_limit": "pending" } },
            });
            let report = NodeReport { release: Release::own(), ..serde_json::from_value(report).unwrap() };
            hindrances(MACHINE_LIMITS_FROM, [(&report.node, Ok(&report))].into_iter())
        };
        assert!(hindrances_of(1024, 0).is_empty());
        assert!(hindrances_of(1100, 1200).is_empty());
        assert!(hindrances_of(1100, 0)[0].contains("configure a limit"));
    }
}
