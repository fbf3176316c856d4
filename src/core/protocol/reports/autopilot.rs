//! What nodes report for automatic placement, and what the planner reports about its last round.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::prose::{named, size};
use crate::topology::catalog::autopilot::{Decision, Motive};
use crate::topology::{NodeName, ShardId, ShardName};

/// What the planner needs beyond the rest of a node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementReport {
    pub disk_hangs: bool,
    /// The memory of its machine, or zero if that is unknown.
    pub machine_memory_bytes: u64,
    /// How much of its data the policy could evict.
    pub evictable_bytes: u64,
    /// How much has arrived of each snapshot that it is receiving.
    pub received_bytes: Vec<(ShardId, u64)>,
    /// Present if it runs the planner.
    pub round: Option<RoundReport>,
    /// Present if it measures the slots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<super::slots::SlotReport>,
}

/// The state after the planner's last round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoundReport {
    /// The version of the file that it followed.
    pub version: u64,
    /// How much downtime is counted against each node that is silent or has a full disk, now or lately.
    pub silent_ms: BTreeMap<NodeName, u64>,
    pub running: Vec<RunningMove>,
    /// The moves that start as soon as their nodes and shards are free.
    pub queued: usize,
    pub waiting: Vec<Waiting>,
}

/// A replica that is being added to its shard, or removed from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningMove {
    pub shard: ShardName,
    pub from: Vec<NodeName>,
    pub to: Option<NodeName>,
    pub progress: String,
}

/// Moves that cannot start, for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    #[serde(rename = "kind")]
    pub motive: Motive,
    pub shards: Vec<ShardName>,
    pub reason: String,
    /// Whether only an operator, or a node that returns, can end the wait.
    pub is_blocked: bool,
}

impl RoundReport {
    /// The moves that raise an alert. A node that cannot give data away has the alert about its memory.
    pub fn blocked(&self) -> impl Iterator<Item = &Waiting> {
        self.waiting.iter().filter(|waiting| waiting.is_blocked && !waiting.motive.is_optional())
    }
}

impl Waiting {
    pub fn text(&self) -> String {
        format!("{} {}: {}", self.motive.name(), named(&self.shards).unwrap_or_default(), self.reason)
    }
}

impl RunningMove {
    pub fn text(&self) -> String {
        format!("{}: {}, {}", self.shard, route(named(&self.from), self.to.as_ref()), self.progress)
    }
}

/// Like `repair s3: n4 -> n7, 1.9 GiB. n4 has been silent for 10 min`.
pub fn decision_text(decision: &Decision) -> String {
    let Decision { motive, shard, from, to, change, bytes, reason, .. } = decision;
    let change = change.clone().unwrap_or_else(|| route(named(from), to.as_ref()));
    let copied = if *bytes > 0 { format!(", {}", size(*bytes)) } else { String::new() };
    format!("{} {shard}: {change}{copied}. {reason}", motive.name())
}

fn route(from: Option<String>, to: Option<&NodeName>) -> String {
    match (from, to) {
        (Some(from), Some(to)) => format!("{from} -> {to}"),
        (None, Some(to)) => format!("adds {to}"),
        (from, None) => format!("removes {}", from.unwrap_or_default()),
    }
}
