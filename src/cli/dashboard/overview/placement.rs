//! Which replica is on which node and in which zone.

use std::collections::BTreeMap;

use crate::cli::diagnosis::{ClusterFacts, Severity};
use crate::topology::NodeName;
use crate::topology::compact::CompactSort;

/// A row of the placement table.
#[derive(Debug, Default)]
pub struct PlacementLine {
    pub zone: String,
    pub host: String,
    pub node: String,
    pub severity: Severity,
    /// The shards that the node leads, and those of its other replicas.
    pub leads: Vec<String>,
    pub follows: Vec<String>,
}

/// One line for each node, sorted by zone and host.
pub(super) fn lines(facts: &ClusterFacts<'_>) -> Vec<PlacementLine> {
    let mut lines: BTreeMap<&NodeName, PlacementLine> = BTreeMap::new();
    for (node, record) in facts.gathered.catalog.iter().flat_map(|catalog| &catalog.nodes) {
        let (zone, host) = (record.zone.clone().unwrap_or_default(), record.host.clone().unwrap_or_default());
        let severity = if facts.gathered.report(node).is_some() { Severity::Fine } else { Severity::Critical };
        lines.insert(node, PlacementLine { zone, host, node: node.to_string(), severity, ..PlacementLine::default() });
    }
    for shard in &facts.shards {
        for replica in &shard.status.replicas {
            let Some(line) = lines.get_mut(&replica.node) else { continue };
            let name = format!("{}{}", shard.status.name, if replica.leaving { " (leaving)" } else { "" });
            if shard.leader == Some(&replica.node) { line.leads.push(name) } else { line.follows.push(name) }
        }
    }
    let mut lines = Vec::from_iter(lines.into_values());
    lines.compact_sort_by(|one, other| (&one.zone, &one.host).cmp(&(&other.zone, &other.host)));
    lines
}
