//! How near each shard is to losing its majority, by what its replicas told.

use std::collections::BTreeMap;

use crate::cli::gather::Gathered;
use crate::cli::membership::is_stranger;
use crate::cli::report::{ShardStatus, StatusReport};
use crate::protocol::control::{NodeReport, ReplicaReport};
use crate::protocol::frame::Role;
use crate::topology::{NodeName, ReplicaId, ShardId, ShardRecord};

/// One Raft group.
pub struct ShardHealth<'a> {
    pub record: &'a ShardRecord,
    pub status: &'a ShardStatus,
    /// The node that says it leads; or one that does not answer here, and that most voters follow.
    pub leader: Option<&'a NodeName>,
    pub voters: usize,
    /// The voters that answered and could vote.
    pub answering: usize,
    /// Those of them that have the leader's state and hear it.
    pub working: usize,
    /// The nodes of the voters that did not answer.
    pub away: Vec<&'a NodeName>,
    /// The nodes of replicas that answered and count for nothing: they stopped, hear no leader, or are not made yet.
    pub idle: Vec<&'a NodeName>,
}

impl<'a> ShardHealth<'a> {
    /// Of all groups, the catalog's first.
    pub fn all(gathered: &'a Gathered, status: &'a StatusReport) -> Vec<Self> {
        let Some(catalog) = &gathered.catalog else { return Vec::new() };
        let reports = gathered.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let nodes: BTreeMap<&NodeName, &NodeReport> =
            reports.filter(|report| !is_stranger(catalog, report)).map(|report| (&report.node, report)).collect();
        let replicas: BTreeMap<ReplicaId, &ReplicaReport> =
            nodes.values().flat_map(|node| &node.replicas).map(|replica| (replica.replica, replica)).collect();
        let statuses = status.catalog.iter().chain(&status.shards);
        let of = |(record, status)| Self::of(record, status, &replicas, |node| nodes.contains_key(node));
        catalog.shards.iter().zip(statuses).map(of).collect()
    }

    fn of(
        record: &'a ShardRecord,
        status: &'a ShardStatus,
        replicas: &BTreeMap<ReplicaId, &ReplicaReport>,
        answers: impl Fn(&NodeName) -> bool,
    ) -> Self {
        let told = || record.all_replicas().filter_map(|replica| replicas.get(&replica.id));
        let best =
            told().filter(|it| !it.voters.is_empty()).max_by_key(|it| (it.term, it.role == Role::Leader, it.applied));
        let voters = best.map_or_else(|| record.replicas.iter().map(|it| it.id).collect(), |it| it.voters.clone());
        let is_followed = |id| told().filter(|it| it.leader == Some(id)).count() > voters.len() / 2;
        let unseen = record.all_replicas().find(|replica| !answers(&replica.node) && is_followed(replica.id));
        let leader = status.leader.as_ref().or(unseen.map(|replica| &replica.node));
        let (away, idle) = Default::default();
        let mut health = Self { record, status, leader, voters: voters.len(), answering: 0, working: 0, away, idle };
        for replica in record.all_replicas() {
            let (votes, report) = (voters.contains(&replica.id), replicas.get(&replica.id));
            if !answers(&replica.node) {
                health.away.extend(votes.then_some(&replica.node));
                continue;
            }
            // One that its node has not formed yet will vote in a moment.
            let may_vote = votes && report.is_none_or(|it| it.failed.is_none());
            let works = may_vote && report.is_none_or(|it| it.leader.is_some() && it.applied.get() > 0);
            health.answering += usize::from(may_vote);
            health.working += usize::from(works);
            health.idle.extend((!works).then_some(&replica.node));
        }
        health
    }

    pub fn is_catalog(&self) -> bool {
        self.record.id == ShardId::CATALOG
    }

    /// How many more voters it needs for a majority.
    pub const fn lacking(&self) -> usize {
        (self.voters / 2 + 1).saturating_sub(self.answering)
    }

    /// Whether it has a leader, and has used up the failures that it was made for.
    pub const fn has_no_spare(&self) -> bool {
        self.leader.is_some() && self.working < self.voters && self.working <= self.voters / 2 + 1
    }
}
