//! How close each shard is to losing its quorum, according to its replicas' reports.

use std::collections::BTreeMap;

use super::connectivity::Connectivity;
use crate::cli::status::gather::Gathered;
use crate::cli::status::report::{ShardStatus, StatusReport};
use crate::cluster::scheduler::caught_up::is_caught_up;
use crate::protocol::internal::control::ReplicaReport;
use crate::protocol::internal::frame::Role;
use crate::topology::compact::CollectMap;
use crate::topology::{NodeName, ReplicaId, ReplicaRecord, ShardId, ShardRecord};

/// The health of one Raft group.
pub struct ShardHealth<'a> {
    pub record: &'a ShardRecord,
    pub status: &'a ShardStatus,
    /// The node that reports itself as leader, or one that is unreachable from here but that the other replicas follow.
    pub leader: Option<&'a NodeName>,
    pub voters: usize,
    /// The nodes of the voters that could vote: they responded, or other nodes can reach them.
    pub living: Vec<&'a NodeName>,
    /// The nodes of the living voters that have the shard's state, know a leader, and have free disk space.
    pub working: Vec<&'a NodeName>,
    /// The nodes of the voters that no node can reach, or that came back without their disks.
    pub away: Vec<&'a NodeName>,
    /// The nodes of the voters whose disks are nearly full.
    pub full: Vec<&'a NodeName>,
    /// The nodes of the remaining replicas that do not count as working: they stopped, have no leader, or are not initialized yet.
    pub idle: Vec<&'a NodeName>,
    /// The nodes of the replicas that are not caught up.
    pub behind: Vec<&'a NodeName>,
    /// Whether so many voters' disks were declared lost or replaced that the rest cannot form a majority.
    pub is_unrecoverable: bool,
}

impl<'a> ShardHealth<'a> {
    /// The health of all Raft groups, the catalog's first.
    pub fn all(gathered: &'a Gathered, status: &'a StatusReport, connectivity: &Connectivity<'a>) -> Vec<Self> {
        let Some(catalog) = &gathered.catalog else { return Vec::new() };
        let replicas: BTreeMap<ReplicaId, &ReplicaReport> = connectivity
            .members
            .values()
            .flat_map(|node| &node.replicas)
            .map(|replica| (replica.replica, replica))
            .collect_map();
        let statuses = status.catalog.iter().chain(&status.shards);
        catalog
            .shards
            .iter()
            .zip(statuses)
            .map(|(record, status)| Self::of(record, status, &replicas, connectivity))
            .collect()
    }

    fn of(
        record: &'a ShardRecord,
        status: &'a ShardStatus,
        replicas: &BTreeMap<ReplicaId, &ReplicaReport>,
        connectivity: &Connectivity<'_>,
    ) -> Self {
        let told = || record.all_replicas().filter_map(|replica| replicas.get(&replica.id));
        let best =
            told().filter(|it| !it.voters.is_empty()).max_by_key(|it| (it.term, it.role == Role::Leader, it.applied));
        let voters = best.map_or_else(|| record.replicas.iter().map(|it| it.id).collect(), |it| it.voters.clone());
        let leads_unseen = |replica: &&ReplicaRecord| {
            let needed = if connectivity.unseen.contains_key(&replica.node) { 1 } else { voters.len() / 2 + 1 };
            !connectivity.members.contains_key(&replica.node)
                && told().filter(|it| it.leader == Some(replica.id)).count() >= needed
        };
        let leader = status.leader.as_ref().or(record.all_replicas().find(leads_unseen).map(|replica| &replica.node));
        // A replica that has not responded may know of a newer membership.
        let kept = || record.all_replicas().filter(|replica| !connectivity.strangers.contains(&&replica.node));
        let all_told = kept().all(|replica| replicas.contains_key(&replica.id));
        let left = kept().filter(|replica| voters.contains(&replica.id)).count();
        let is_unrecoverable = status.lost || leader.is_none() && all_told && left <= voters.len() / 2;
        let is_behind = |it: &&ReplicaRecord| {
            best.is_some_and(|best| !is_caught_up(it, replicas.get(&it.id).copied(), best, &connectivity.suspects))
        };
        let behind = record.all_replicas().filter(is_behind).map(|replica| &replica.node).collect();
        let (living, working, away, full, idle) = Default::default();
        let mut health = Self {
            record,
            status,
            leader,
            voters: voters.len(),
            living,
            working,
            away,
            full,
            idle,
            behind,
            is_unrecoverable,
        };
        for replica in record.all_replicas() {
            health.count(&replica.node, voters.contains(&replica.id), replicas.get(&replica.id).copied(), connectivity);
        }
        // Shards with the same nodes get the same advice, and so share one problem.
        for nodes in [&mut health.away, &mut health.full, &mut health.idle, &mut health.behind] {
            nodes.sort_unstable();
        }
        health
    }

    fn count(
        &mut self,
        node: &'a NodeName,
        votes: bool,
        report: Option<&ReplicaReport>,
        connectivity: &Connectivity<'_>,
    ) {
        let member = connectivity.members.get(node);
        if member.is_none() && !connectivity.unseen.contains_key(node) {
            return self.away.extend(votes.then_some(node));
        }
        // A replica that its node has not created yet will be able to vote shortly.
        let lives = votes && report.is_none_or(|it| it.failed.is_none());
        self.living.extend(lives.then_some(node));
        if lives && member.is_some_and(|member| member.disk.is_full) {
            self.full.push(node);
        } else if lives && report.is_none_or(|it| it.leader.is_some() && it.applied.get() > 0) {
            self.working.push(node);
        } else {
            self.idle.push(node);
        }
    }

    pub fn is_catalog(&self) -> bool {
        self.record.id == ShardId::CATALOG
    }

    pub const fn majority(&self) -> usize {
        self.voters / 2 + 1
    }

    /// How many more voters it needs to elect a leader.
    pub const fn lacking(&self) -> usize {
        self.majority().saturating_sub(self.living.len())
    }

    /// Whether it could elect a leader, but no majority has disk space for writes.
    pub const fn is_full(&self) -> bool {
        self.lacking() == 0 && self.living.len() - self.full.len() < self.majority()
    }

    /// Whether it is serving, but has lost as many voters as it can tolerate.
    pub const fn has_no_spare(&self) -> bool {
        self.leader.is_some()
            && !self.is_full()
            && self.working.len() < self.voters
            && self.working.len() <= self.majority()
    }
}
