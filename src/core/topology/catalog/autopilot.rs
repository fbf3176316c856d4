//! The catalog's part of automatic placement: it checks and records the planner's decisions, and stores pauses
//! (docs/internals/autopilot.md).
//!
//! Invariants:
//! - A decision applies only to the file and the replicas that its planner saw, and only if no pause forbids it (A1).
//! - No decision leaves a shard with fewer replicas than the file asks for (A2).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::planted::{self, Bug};
use crate::topology::config::PlacementConfig;
use crate::topology::{Catalog, CatalogOutcome, NodeName, ReplicaId, ShardId, ShardName, ShardRecord};

/// Part of the result of apply: changing it needs a feature level.
const LOGGED_MAX: usize = 100;

/// The settings and the history of automatic placement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AutopilotRecord {
    pub placement: Option<PlacementConfig>,
    /// At most one for each node, and one for the cluster. Some may have expired.
    pub pauses: Vec<Pause>,
    /// The latest decisions, oldest first.
    pub log: VecDeque<Decision>,
    /// The number of decisions so far.
    pub decided: u64,
    /// The shards whose replicas count as several each, because of an oversized slot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bulks: Vec<(ShardId, u32)>,
    /// The version of `shards.toml` under which it last moved slots. That file's confirmations do not cover those moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_slots_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The node whose replicas are not repaired. `None` pauses all repair and balancing.
    pub node: Option<NodeName>,
    /// In Unix milliseconds, like `until_ms`.
    pub since_ms: u64,
    /// `None` lasts until the operator ends it.
    pub until_ms: Option<u64>,
}

/// Why a decision is taken, from the most urgent to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Motive {
    /// Takes back a move that is still copying.
    Undo,
    Repair,
    /// Gives a stalled move another target.
    Retry,
    /// Empties a node that was removed, or has no capacity.
    Drain,
    /// Follows a changed number of replicas.
    Resize,
    Spread,
    /// Takes data off a node that is nearly full.
    Relieve,
    Balance,
    /// Moves slots from a shard with too much data or load.
    Even,
    /// Adds a shard.
    Grow,
    /// Changes how many replicas each of a shard's counts as.
    Weigh,
}

impl Motive {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Undo => "undo",
            Self::Repair => "repair",
            Self::Retry => "retry",
            Self::Drain => "drain",
            Self::Resize => "resize",
            Self::Spread => "spread",
            Self::Relieve => "relieve",
            Self::Balance => "balance",
            Self::Even => "even",
            Self::Grow => "grow",
            Self::Weigh => "weigh",
        }
    }

    /// Whether it restores a voter, or ends a move that is in the way of that.
    pub const fn is_urgent(self) -> bool {
        matches!(self, Self::Undo | Self::Repair | Self::Retry)
    }

    /// Whether a shard lacks the replicas that the file asks for until it is done.
    pub const fn is_needed(self) -> bool {
        self.is_urgent() || self.is_ordered()
    }

    /// Whether it waits for all other moves, and for the end of an upgrade.
    pub const fn is_optional(self) -> bool {
        matches!(self, Self::Relieve | Self::Balance)
    }

    /// Whether the file itself asks for it.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::Drain | Self::Resize)
    }
}

/// A change of one replica of one shard, or of its slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// In Unix milliseconds, on the planner's clock.
    pub at_ms: u64,
    #[serde(rename = "kind")]
    pub motive: Motive,
    pub shard: ShardName,
    /// `None` adds a replica.
    pub from: Option<NodeName>,
    /// `None` removes a replica.
    pub to: Option<NodeName>,
    /// What changes, if it is not a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// The size of the data to copy.
    pub bytes: u64,
    pub reason: String,
}

/// What a decision assumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Premise {
    version: u64,
    shard: ShardId,
    replicas: Vec<ReplicaId>,
    leaving: Vec<ReplicaId>,
}

impl Premise {
    pub fn of(catalog: &Catalog, shard: &ShardRecord) -> Self {
        let [replicas, leaving] = [&shard.replicas, &shard.leaving].map(|all| all.iter().map(|it| it.id).collect());
        Self { version: catalog.version, shard: shard.id, replicas, leaving }
    }
}

impl AutopilotRecord {
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    pub fn pauses_at(&self, now_ms: u64) -> impl Iterator<Item = &Pause> {
        self.pauses.iter().filter(move |pause| pause.until_ms.is_none_or(|until_ms| now_ms < until_ms))
    }

    /// Whether this node is paused or, for `None`, the cluster.
    pub fn is_paused(&self, node: Option<&NodeName>, now_ms: u64) -> bool {
        self.pauses_at(now_ms).any(|pause| pause.node.as_ref() == node)
    }

    pub(super) fn record(&mut self, decision: Decision) {
        self.log.push_back(decision);
        self.log.drain(..self.log.len().saturating_sub(LOGGED_MAX));
        self.decided += 1;
    }

    fn forbids(&self, decision: &Decision) -> bool {
        let is_paused = |node| self.is_paused(node, decision.at_ms);
        let touches = |node: &Option<NodeName>| node.is_some() && self.is_paused(node.as_ref(), decision.at_ms);
        // Undoing a move to a paused node takes no voter from it, and the repair of another node may depend on that.
        let is_replaced = touches(&decision.from) && decision.motive != Motive::Undo;
        touches(&decision.to) || !decision.motive.is_ordered() && (is_paused(None) || is_replaced)
    }
}

impl Catalog {
    pub(super) fn apply_place(&mut self, premise: &Premise, decision: &Decision) -> CatalogOutcome {
        match self.nodes_after(premise, decision) {
            Ok(nodes) => {
                let outcome = self.changed();
                self.set_replicas(premise.shard, &nodes);
                self.autopilot.record(decision.clone());
                outcome
            }
            Err(reason) => self.refused(format!("shard `{}`: {reason}", decision.shard)),
        }
    }

    fn nodes_after(&self, premise: &Premise, decision: &Decision) -> Result<Vec<NodeName>, &'static str> {
        const OUTDATED: &str = "its replicas or the file have changed since the decision";
        let shard = self.shard(premise.shard).ok_or(OUTDATED)?;
        if *premise != Premise::of(self, shard) && !planted::is(Bug::LateDecisionApplies) {
            return Err(OUTDATED);
        }
        let voters = shard.settings.automatic_voters.ok_or("it is placed by hand")?;
        if self.autopilot.forbids(decision) && !planted::is(Bug::DecisionIgnoresPause) {
            return Err("the autopilot is paused");
        }
        let Decision { from, to, .. } = decision;
        let is_free = |node| shard.replica_on(node).is_none() && self.nodes.get(node).is_some_and(|it| !it.leaving);
        if from == to || !from.iter().all(|node| shard.replica_on(node).is_some()) || !to.iter().all(is_free) {
            return Err("the decision does not fit its nodes");
        }
        let kept = shard.replicas.iter().map(|replica| &replica.node).filter(|node| Some(*node) != from.as_ref());
        let nodes: Vec<NodeName> = kept.chain(to).cloned().collect();
        if nodes.len().abs_diff(voters) > shard.replicas.len().abs_diff(voters) && !planted::is(Bug::DecisionDropsVoter)
        {
            return Err("the file asks for another number of replicas");
        }
        Ok(nodes)
    }

    /// A pause that has already expired ends the earlier one. For the cluster, it ends all.
    pub(super) fn apply_pause(&mut self, pause: &Pause) -> CatalogOutcome {
        if let Some(node) = pause.node.as_ref().filter(|node| !self.nodes.contains_key(node)) {
            return self.unknown(node);
        }
        let is_end = pause.until_ms.is_some_and(|until_ms| until_ms <= pause.since_ms);
        let is_replaced = |other: &Pause| other.node == pause.node || is_end && pause.node.is_none();
        let others = self.autopilot.pauses_at(pause.since_ms).filter(|other| !is_replaced(other));
        let pauses: Vec<Pause> = others.chain((!is_end).then_some(pause)).cloned().collect();
        if pauses == self.autopilot.pauses {
            return CatalogOutcome::Same { version: self.version };
        }
        self.autopilot.pauses = pauses;
        self.changed()
    }
}
