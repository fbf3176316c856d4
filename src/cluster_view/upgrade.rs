//! Finds the processes that block a cluster's next [feature level](crate::topology::Level). The catalog's leader uses this pure logic to
//! raise the level, and the CLI to suggest the next step of a rolling upgrade. Also has the metric that reports a process's release.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::protocol::internal::control::{NodeReport, ProxyReport};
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

/// A description by which an operator can locate a proxy.
pub fn name_of(proxy: &ProxyReport) -> String {
    let from = proxy.from.as_ref().map_or_else(String::new, |from| format!(" at {from}"));
    format!("proxy `{}`{from}, port {}", proxy.name, proxy.port)
}
