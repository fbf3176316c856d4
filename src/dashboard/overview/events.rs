//! The events of all nodes, as one story.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::protocol::reports::vitals::EventReport;
use crate::status::gather::Insights;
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
        insight.vitals.events.iter().rev().map(move |it| (insight.at_ms.saturating_sub(it.ago_ms), node, it))
    });
    let mut told: Vec<(u64, &NodeName, &EventReport)> = of_nodes.collect();
    told.sort_by_key(|(at_ms, ..)| *at_ms);
    // Each event with all who saw it, and where the last one in these words is.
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
        // To a node that is cut off, all others are gone.
        let is_doubtful = event.is_of_others && nodes.len() == 1 && insights.len() > 1;
        let says = if is_doubtful { format!("{}, as {} sees it", event.says, nodes[0]) } else { event.says.clone() };
        ClusterEvent { at_ms, node: nodes[0].clone(), says }
    };
    all.into_iter().rev().map(event).collect()
}
