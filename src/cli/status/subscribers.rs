//! The section of `status` on pub/sub subscribers and key-tracking clients.

use std::fmt;

use serde::Serialize;

use super::gather::Gathered;
use super::report::proxies;
use crate::protocol::internal::control::ProxyReport;
use crate::topology::NodeName;

/// A proxy that has subscribers but is not connected to a live node.
#[derive(Debug, Serialize)]
pub struct Unheard {
    proxy: String,
    node: NodeName,
}

impl fmt::Display for Unheard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} does not reach node {}: its subscribers miss the messages routed through that node",
            self.proxy, self.node
        )
    }
}

/// Finds all pairs of such a proxy and node.
pub fn unheard(gathered: &Gathered) -> Vec<Unheard> {
    let mut pairs = Vec::new();
    for proxy in proxies(gathered).iter().filter(|proxy| proxy.listeners.is_some()) {
        let lacking =
            gathered.reports().filter(|report| report.proxies.iter().all(|known| known.run_id != proxy.run_id));
        let proxy = format!("{} at {}:{}", proxy.name, proxy.from.as_deref().unwrap_or_default(), proxy.port);
        pairs.extend(lacking.map(|report| Unheard { proxy: proxy.clone(), node: report.node.clone() }));
    }
    pairs
}

/// A line with the number of subscriptions and tracking clients, if there are any.
pub fn line(proxies: &[ProxyReport]) -> Option<String> {
    let counts = proxies.iter().filter_map(|proxy| proxy.listeners);
    let (sum, some, all) = (counts.clone().sum::<u64>(), counts.count(), proxies.len());
    (sum > 0).then(|| format!("subscribers: {sum} subscriptions and tracking clients at {some} of {all} proxies"))
}
