//! Which processes keep a cluster from its next [level](crate::topology::Level): pure, for the catalog's leader, which raises it, and for the
//! operator's command, which says what to do next. And the metric by which others see who runs which release.

use std::collections::BTreeMap;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::protocol::internal::control::{NodeReport, ProxyReport};
use crate::topology::{Level, NodeName, Release};

/// Adds the release of this process.
pub fn register_metrics(registry: &mut Registry) {
    let info = Family::<_, Gauge>::default();
    info.get_or_create(&[("version", Release::own().version)]).set(1);
    registry.register("build_info", "The release that the process runs", info);
}

/// Nodes and proxies that do not understand a level, or did not say, in words. `reports`: every node of the catalog.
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
            // What an older node passes on of a proxy lacks its release.
            Ok(report) => proxies.extend(report.proxies.iter().map(|proxy| (&proxy.run_id, proxy))),
        }
    }
    let older = proxies.into_values().filter(|proxy| proxy.release.level < level);
    found.extend(older.map(|proxy| format!("{} runs release {}", name_of(proxy), proxy.release.version)));
    found
}

/// A proxy as people find it.
pub fn name_of(proxy: &ProxyReport) -> String {
    let from = proxy.from.as_ref().map_or_else(String::new, |from| format!(" at {from}"));
    format!("proxy `{}`{from}, port {}", proxy.name, proxy.port)
}
