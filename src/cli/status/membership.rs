//! Membership changes for `status`: replicas in the catalog that are not voters yet, voters that are no longer in the catalog, and shards
//! that have lost every replica with their data.

use serde::Serialize;

use crate::protocol::internal::control::{NodeReport, ReplicaReport};
use crate::protocol::internal::frame::Role;
use crate::protocol::reports::poison::PoisonReport;
use crate::topology::{Catalog, NodeName, ReplicaId, ReplicaRecord, ShardName, ShardRecord};

/// Whether a replica is joining or leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// It is becoming a voter.
    Joins,
    /// It is being removed as a voter.
    Leaves,
}

/// A replica that is part of a pending membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberInTransit {
    shard: ShardName,
    replica: ReplicaId,
    direction: Direction,
    /// `None` for a replica that is leaving because its disk is lost.
    node: Option<NodeName>,
    /// The applied index of a joining replica, if it has reported one.
    applied: Option<u64>,
    /// The leader's commit index.
    committed: u64,
    /// The leader's description of the whole change.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_says: Option<String>,
}

impl MemberInTransit {
    /// A shard's pending changes, according to its leader. `reports` are the reports of its replicas, with their nodes.
    pub fn of(record: &ShardRecord, reports: &[(&NodeName, &ReplicaReport)]) -> Vec<Self> {
        let leader = reports.iter().filter(|(_, r)| r.role == Role::Leader).max_by_key(|(_, r)| r.term);
        let Some((_, leader)) = leader else { return Vec::new() };
        let transit = |replica, direction, node: Option<&NodeName>, applied| Self {
            shard: record.name.clone(),
            replica,
            direction,
            node: node.cloned(),
            applied,
            committed: leader.committed.get(),
            leader_says: leader.change.clone(),
        };
        let joining = |r: &ReplicaRecord| {
            let applied =
                reports.iter().find(|(_, report)| report.replica == r.id).map(|(_, report)| report.applied.get());
            transit(r.id, Direction::Joins, Some(&r.node), applied)
        };
        let joins = record.replicas.iter().filter(|r| !leader.voters.contains(&r.id)).map(joining);
        let leaving = record.leaving.iter().map(|r| transit(r.id, Direction::Leaves, Some(&r.node), None));
        let known = |id: &ReplicaId| record.all_replicas().any(|r| r.id == *id);
        let unknown = leader.voters.iter().filter(|id| !known(id));
        let unknown = unknown.map(|id| transit(*id, Direction::Leaves, None, None));
        let all: Vec<Self> = joins.chain(leaving).chain(unknown).collect();
        if !all.is_empty() || leader.change.is_none() {
            return all;
        }
        // They are voters, but not every replica that would be needed after a restart knows that yet.
        record.replicas.iter().filter(|r| r.id != leader.replica).map(joining).collect()
    }

    pub fn text(&self) -> String {
        let Self { shard, replica, node, committed, .. } = self;
        let node = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let what = match (self.direction, self.applied) {
            (Direction::Leaves, _) if node.is_empty() => "leaves once its replacement is a voter".to_owned(),
            (Direction::Leaves, _) => "leaves".to_owned(),
            (Direction::Joins, None) => "joins once its node is up".to_owned(),
            (Direction::Joins, Some(0)) => "joining, waiting for a snapshot".to_owned(),
            (Direction::Joins, Some(applied)) => format!("joins: has {applied} of {committed} entries"),
        };
        format!("shard {shard}: replica {replica}{node} {what}")
    }
}

/// A replica that has stopped, while its node keeps running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StoppedReplica {
    pub shard: ShardName,
    pub node: NodeName,
    reason: String,
    /// Whether the reason is a damaged store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// Set if the reason is a poison entry or a seal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poison: Option<PoisonReport>,
}

impl StoppedReplica {
    /// The replicas of a shard that reported a failure.
    pub fn of(record: &ShardRecord, reports: &[(&NodeName, &ReplicaReport)]) -> Vec<Self> {
        let stopped = reports.iter().filter_map(|(node, replica)| {
            let (reason, damaged) = (replica.failed.clone()?, replica.activity.is_damaged);
            let poison = replica.activity.poison.clone().filter(|poison| poison.reason(record.id).is_some());
            Some(Self { shard: record.name.clone(), node: (*node).clone(), reason, damaged, poison })
        });
        stopped.collect()
    }

    pub fn text(&self) -> String {
        format!("shard {}: the replica on {} stopped: {}", self.shard, self.node, self.reason)
    }
}

/// Whether no replica can still have the shard's data: each one joined after the shard was bootstrapped, and has reported that it is empty.
pub fn is_lost(record: &ShardRecord, reports: &[(&NodeName, &ReplicaReport)]) -> bool {
    record.all_replicas().all(|replica| {
        let formed = record.birth.iter().any(|first| first.id == replica.id);
        let empty =
            |(_, report): &(&NodeName, &ReplicaReport)| report.replica == replica.id && report.applied.get() == 0;
        !formed && reports.iter().any(empty)
    })
}

/// Whether a node's incarnation (its data directory) differs from the one that the catalog has under its name.
pub fn has_other_incarnation(catalog: &Catalog, report: &NodeReport) -> bool {
    let known = catalog.nodes.get(&report.node).and_then(|node| node.incarnation);
    known.zip(report.incarnation).is_some_and(|(known, its)| known != its)
}
