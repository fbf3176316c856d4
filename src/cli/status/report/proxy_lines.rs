//! The lines of `status` about proxies.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::internal::control::ProxyReport;
use crate::protocol::prose::named;

/// One line for each flag with which proxies change what their clients see.
pub fn proxy_flags(proxies: &[ProxyReport]) -> Vec<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for proxy in proxies {
        let order = proxy.order.as_ref().map(|limit| format!("--order {limit}"));
        for flag in order.into_iter().chain(proxy.outage_errors.map(|_| "--outage-errors redis".to_owned())) {
            *counts.entry(flag).or_default() += 1;
        }
    }
    counts.into_iter().map(|(flag, count)| format!("proxies with {flag}: {count} of {}", proxies.len())).collect()
}

/// One line for each non-Redis protocol that a proxy serves.
pub fn other_ports(proxies: &[ProxyReport]) -> Vec<String> {
    let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for proxy in proxies {
        for (protocol, port) in &proxy.other_ports {
            places.entry(protocol).or_default().push(format!("{}:{port}", proxy.from.as_deref().unwrap_or_default()));
        }
    }
    places
        .into_iter()
        .filter_map(|(protocol, places)| Some(format!("clients of {protocol}: at {}", named(places)?)))
        .collect()
}

/// One line for each zone that has proxies, unless none has a zone.
pub fn proxy_zones(proxies: &[ProxyReport]) -> Vec<String> {
    if proxies.iter().all(|proxy| proxy.zone.is_none()) {
        return Vec::new();
    }
    let mut zones: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for proxy in proxies {
        let zone = proxy.zone.as_ref().map_or_else(|| "without a zone".to_owned(), |zone| format!("in zone {zone}"));
        zones.entry(zone).or_default().push(format!("{}:{}", proxy.from.as_deref().unwrap_or_default(), proxy.port));
    }
    zones.into_iter().map(|(zone, places)| format!("proxies {zone}: {}", places.join(", "))).collect()
}

/// A warning for each zone of a proxy that no node has.
pub fn unknown_zones<'a>(proxies: &'a [ProxyReport], of_nodes: impl Iterator<Item = &'a str>) -> Vec<String> {
    let of_proxies: BTreeSet<&str> = proxies.iter().filter_map(|proxy| proxy.zone.as_deref()).collect();
    let warning = |zone| {
        format!(
            "warning: no node is in zone {zone}, so its proxies read from any zone: check their --zone and each node's `zone`"
        )
    };
    of_proxies.difference(&of_nodes.collect()).map(warning).collect()
}
