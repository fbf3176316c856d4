//! The events of all nodes, as one story.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cli::gather::Insights;
use crate::topology::NodeName;

/// What two nodes say in the same words within this time is one event.
const SAME_WITHIN_MS: u64 = 3000;

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterEvent {
    /// When, by the clock of who asks, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node that saw it first.
    pub node: NodeName,
    /// What.
    pub says: String,
}

/// The newest first.
pub fn merged(insights: &Insights) -> Vec<ClusterEvent> {
    let of_nodes = insights.iter().flat_map(|(node, insight)| {
        // Oldest first, which stays so among those of one moment.
        insight.vitals.events.iter().rev().map(move |it| (insight.at_ms.saturating_sub(it.ago_ms), node, &*it.says))
    });
    let mut all: Vec<(u64, &NodeName, &str)> = of_nodes.collect();
    all.sort_by_key(|(at_ms, ..)| *at_ms);
    let mut last: BTreeMap<&str, (u64, Vec<&NodeName>)> = BTreeMap::new();
    all.retain(|(at_ms, node, says)| match last.get_mut(says) {
        Some((first_ms, nodes)) if at_ms - *first_ms <= SAME_WITHIN_MS && !nodes.contains(node) => {
            nodes.push(node);
            false
        }
        _ => {
            last.insert(says, (*at_ms, vec![node]));
            true
        }
    });
    let event =
        |(at_ms, node, says): (u64, &NodeName, &str)| ClusterEvent { at_ms, node: node.clone(), says: says.to_owned() };
    all.into_iter().rev().map(event).collect()
}
