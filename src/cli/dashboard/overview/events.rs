//! Merges the events of all nodes into one timeline.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cli::status::gather::Insights;
use crate::protocol::reports::vitals::{EventMark, EventReport};
use crate::topology::NodeName;
use crate::topology::compact::CompactSort;

/// Identical events from different nodes within this interval are merged.
const SAME_WITHIN_MS: u64 = 3000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterEvent {
    /// The time in Unix milliseconds, on the local clock.
    pub at_ms: u64,
    /// The node that saw it first.
    pub node: NodeName,
    pub says: String,
    /// How graphs mark it, if they do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<EventMark>,
}

/// Merges the nodes' events, newest first.
pub fn merged(insights: &Insights) -> Vec<ClusterEvent> {
    let of_nodes = insights.iter().flat_map(|(node, insight)| {
        // Oldest first. The stable sort keeps that order for events with the same timestamp.
        insight.vitals.events.iter().rev().map(move |it| (insight.at_ms.saturating_sub(it.ago_ms), node, it))
    });
    let mut told: Vec<(u64, &NodeName, &EventReport)> = of_nodes.collect();
    told.compact_sort_by_key(|(at_ms, ..)| *at_ms);
    // `all` has each event with the nodes that saw it. `last` has the index of the latest event with each text.
    let mut all: Vec<(u64, &EventReport, Vec<&NodeName>)> = Vec::new();
    let mut last: BTreeMap<&str, usize> = BTreeMap::new();
    for (at_ms, node, event) in told {
        match last.get(&*event.says).map(|at| &mut all[*at]) {
            Some((first_ms, _, nodes)) if at_ms - *first_ms <= SAME_WITHIN_MS && !nodes.contains(&node) => {
                nodes.push(node)
            }
            _ => {
                last.insert(&event.says, all.len());
                all.push((at_ms, event, vec![node]));
            }
        }
    }
    let event = |(at_ms, event, nodes): (u64, &EventReport, Vec<&NodeName>)| {
        // Attribute an unconfirmed report about another node: to a partitioned node, all others appear to be down.
        let is_doubtful = event.is_of_others && nodes.len() == 1 && insights.len() > 1;
        let says = if is_doubtful { format!("{}, as {} sees it", event.says, nodes[0]) } else { event.says.clone() };
        ClusterEvent { at_ms, node: nodes[0].clone(), says, mark: event.mark }
    };
    all.into_iter().rev().map(event).collect()
}
