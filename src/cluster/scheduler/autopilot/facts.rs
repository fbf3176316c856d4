//! What the nodes' reports say about each node and each group.

use std::collections::BTreeMap;
use std::time::Duration;

use typed_index_collections::TiVec;

use crate::cluster::scheduler::caught_up::is_caught_up;
use crate::cluster::scheduler::suspects::Suspects;
use crate::protocol::internal::control::{NodeReport, ReplicaReport};
use crate::protocol::internal::frame::Role;
use crate::protocol::reports::memory::lower_limit;
use crate::topology::compact::CollectMap;
use crate::topology::placement::SiteIndex;
use crate::topology::{Catalog, NodeName, ReplicaId, ReplicaRecord, ShardId, ShardRecord};

/// A group's position among the catalog's shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupIndex(usize);

impl GroupIndex {
    pub const CATALOG: Self = Self(0);
}

impl From<usize> for GroupIndex {
    fn from(position: usize) -> Self {
        Self(position)
    }
}

impl From<GroupIndex> for usize {
    fn from(group: GroupIndex) -> Self {
        group.0
    }
}

/// A cluster at one moment. It belongs to the catalog that it was made for.
#[derive(Clone, Debug)]
pub struct Facts {
    pub(super) nodes: TiVec<SiteIndex, NodeFacts>,
    pub(super) groups: TiVec<GroupIndex, GroupFacts>,
    pub(super) releases_differ: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NodeFacts {
    /// Whether it responds with a working disk, as the incarnation that the catalog knows.
    pub responds: bool,
    /// Whether it responds, or a leader of one of its shards hears it.
    pub is_heard: bool,
    /// If so, its replicas store nothing.
    pub disk_is_full: bool,
    pub data_bytes: u64,
    pub evictable_bytes: u64,
    /// Its limit on data, or less if its memory would be short before that. Zero means no limit.
    pub limit_bytes: u64,
    /// How much data its disk can take beyond its reserve, if that is known.
    pub disk_room_bytes: Option<u64>,
    /// For how long it counts as not working (A5).
    pub downtime: Duration,
    /// Whether a move to it has stalled lately.
    pub has_failed: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct GroupFacts {
    pub leader: Option<NodeName>,
    /// The sets of voters that each need a majority: one, or two during joint consensus.
    pub quorums: Vec<Vec<ReplicaId>>,
    /// The replicas that work and are caught up.
    pub able: Vec<ReplicaId>,
    pub bytes: u64,
    /// The desired replicas that do not vote yet.
    pub joiners: Vec<Joiner>,
}

#[derive(Clone, Debug)]
pub(super) struct Joiner {
    pub replica: ReplicaRecord,
    /// How much of its snapshot has arrived.
    pub received_bytes: u64,
    /// The size of its data.
    pub held_bytes: u64,
    /// How many entries it lacks, once it has a snapshot.
    pub lag: Option<u64>,
    pub is_stalled: bool,
}

type Replicas<'a> = BTreeMap<ReplicaId, (&'a NodeReport, &'a ReplicaReport)>;

impl Facts {
    pub fn of<'a>(catalog: &Catalog, reports: impl IntoIterator<Item = &'a NodeReport>) -> Self {
        let is_known = |report: &&NodeReport| {
            let record = catalog.nodes.get(&report.node);
            record.is_some_and(|record| record.incarnation == report.incarnation)
        };
        let reports: BTreeMap<&NodeName, &NodeReport> =
            reports.into_iter().filter(is_known).map(|report| (&report.node, report)).collect_map();
        let replicas: Replicas<'_> =
            reports.values().flat_map(|node| node.replicas.iter().map(move |it| (it.replica, (*node, it)))).collect();
        let leading = reports.values().flat_map(|report| &report.leaders.leading);
        let mut followers: Vec<ReplicaId> = leading.flat_map(|it| it.successors.iter().flatten().copied()).collect();
        followers.sort_unstable();
        let all = catalog.shards.iter().flat_map(ShardRecord::all_replicas);
        let mut heard: Vec<&NodeName> =
            all.filter(|it| followers.binary_search(&it.id).is_ok()).map(|it| &it.node).collect();
        heard.sort_unstable();
        let mut on_host: BTreeMap<String, u64> = BTreeMap::new();
        catalog.nodes.values().for_each(|node| *on_host.entry(node.host()).or_default() += 1);
        let counted_per_price = counted_per_price(reports.values().copied());
        let nodes = catalog.nodes.iter().map(|(name, record)| match reports.get(name) {
            Some(report) => NodeFacts::of(report, on_host[&record.host()], counted_per_price),
            None => NodeFacts { is_heard: heard.binary_search(&name).is_ok(), ..NodeFacts::default() },
        });
        let suspects = Suspects::of(reports.iter().map(|(node, report)| (*node, &report.leaders)));
        let mut releases = reports.values().map(|report| &report.release.version);
        Self {
            nodes: nodes.collect(),
            groups: catalog
                .shards
                .iter()
                .map(|shard| GroupFacts::of(shard, &replicas, &followers, &suspects))
                .collect(),
            releases_differ: releases.next().is_some_and(|first| releases.any(|other| other != first)),
        }
    }

    /// Like [`Self::of`], with the downtime that the planner has counted, for a dry run.
    pub fn as_planned<'a>(catalog: &Catalog, reports: impl IntoIterator<Item = &'a NodeReport>) -> Self {
        let reports = Vec::from_iter(reports);
        let mut facts = Self::of(catalog, reports.iter().copied());
        let Some(round) = reports.iter().find_map(|report| report.placement.round.as_ref()) else { return facts };
        for (name, node) in catalog.nodes.keys().zip(&mut facts.nodes) {
            node.downtime = Duration::from_millis(round.silent_ms.get(name).copied().unwrap_or(0));
        }
        facts
    }

    /// Takes the facts of nodes that have not registered yet from their reports, where there are any.
    pub(super) fn add_new_nodes(&mut self, catalog: &Catalog, reports: &[NodeReport]) {
        for ((name, record), node) in catalog.nodes.iter().zip(&mut self.nodes) {
            if record.incarnation.is_none()
                && let Some(report) = reports.iter().find(|report| report.node == *name)
            {
                let on_host = catalog.nodes.values().filter(|other| other.host() == record.host()).count();
                *node = NodeFacts::of(report, on_host as u64, counted_per_price(reports.iter()));
            }
        }
    }

    /// The facts once an edit's own changes are complete: new nodes run, and every group has its desired replicas and slots.
    pub fn after_edit(&self, before: &Catalog, after: &Catalog) -> Self {
        let known: BTreeMap<&NodeName, &NodeFacts> = before.nodes.keys().zip(&self.nodes).collect_map();
        let limit_bytes = self.nodes.iter().map(|node| node.limit_bytes).max().unwrap_or(0);
        let fresh = NodeFacts { responds: true, is_heard: true, limit_bytes, ..NodeFacts::default() };
        let has_run = |name: &NodeName| before.nodes.get(name).is_some_and(|node| node.incarnation.is_some());
        let node = |name: &NodeName| if has_run(name) { known[name].clone() } else { fresh.clone() };
        let mut facts = Self { nodes: after.nodes.keys().map(node).collect(), groups: TiVec::new(), ..*self };
        let old: BTreeMap<ShardId, &GroupFacts> = before.shards.iter().map(|it| it.id).zip(&self.groups).collect_map();
        let is_resharded = before.targets != after.targets;
        let slot_bytes = self.groups.iter().map(|it| it.bytes).sum::<u64>() / crate::topology::SLOT_COUNT as u64;
        for shard in &after.shards {
            let old = old.get(&shard.id);
            let bytes = match old {
                Some(old) if !is_resharded => old.bytes,
                // Slots may differ widely in size, so only those that it gains count as average.
                Some(old) if before.measured_placement().is_some() => {
                    let gained = after.target_count(shard.id).saturating_sub(before.target_count(shard.id));
                    let kept = after.target_count(shard.id) - gained;
                    old.bytes / u64::from(before.target_count(shard.id).max(1)) * u64::from(kept)
                        + slot_bytes * u64::from(gained)
                }
                _ => slot_bytes * u64::from(after.target_count(shard.id)),
            };
            let leader = old.map_or_else(|| Some(shard.replicas[0].node.clone()), |old| old.leader.clone());
            facts.groups.push(GroupFacts { leader, bytes, ..GroupFacts::default() });
        }
        facts.settle(after);
        facts
    }

    /// How much of so many bytes would remain after all that can be evicted is gone, going by the cluster as a whole.
    pub(super) fn unevictable_part_of(&self, bytes: u64) -> u64 {
        let all_bytes: u64 = self.nodes.iter().map(|node| node.data_bytes).sum();
        let evictable_bytes: u64 = self.nodes.iter().map(|node| node.evictable_bytes.min(node.data_bytes)).sum();
        bytes - (u128::from(bytes) * u128::from(evictable_bytes) / u128::from(all_bytes.max(1))) as u64
    }

    /// Assumes that every group has exactly its desired replicas.
    pub(super) fn settle(&mut self, catalog: &Catalog) {
        let is_heard: BTreeMap<&NodeName, bool> =
            catalog.nodes.keys().zip(self.nodes.iter().map(|node| node.is_heard)).collect_map();
        for (shard, group) in catalog.shards.iter().zip(&mut self.groups) {
            group.quorums = vec![shard.replicas.iter().map(|replica| replica.id).collect()];
            group.able = shard.replicas.iter().filter(|it| is_heard[&it.node]).map(|it| it.id).collect();
            group.joiners.clear();
        }
    }
}

/// The planner has one size for each shard, which is what it counts against a limit. Disk space is estimated by price, so this factor
/// converts it.
fn counted_per_price<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> f64 {
    let sizes = reports.map(|report| (report.data_bytes(), report.data_sizes().price_bytes));
    let (counted, price) = sizes.fold((1, 1), |sum, (counted, price)| (sum.0 + counted, sum.1 + price));
    counted as f64 / price as f64
}

impl NodeFacts {
    /// Whether its replicas can store writes.
    pub const fn works(&self) -> bool {
        self.is_heard && !self.disk_is_full
    }

    fn of(report: &NodeReport, nodes_on_host: u64, counted_per_price: f64) -> Self {
        let responds = !report.placement.disk_hangs;
        let disk = &report.disk;
        let limit_bytes = match report.own_limits.and_then(|own| own.plan(report.memory_limit_bytes)) {
            Some(plan) if plan.is_of_machine() && report.data_limit_bytes() == 0 => {
                // The plans of a host's nodes may add up to a multiple of its memory.
                let machine_bytes = report.placement.machine_memory_bytes.max(plan.container_bytes());
                plan.data_bytes_max() / (nodes_on_host * plan.container_bytes() / machine_bytes).max(1)
            }
            Some(plan) if report.store.is_none() => lower_limit(report.data_limit_bytes(), plan.data_bytes_max()),
            _ if report.data_limit_bytes() == 0 => report.placement.machine_memory_bytes / nodes_on_host,
            _ => report.data_limit_bytes(),
        };
        let disk_room_bytes = disk.free_bytes.map(|free| {
            let room_bytes = if disk.is_full { 0 } else { free.saturating_sub(disk.wanted_bytes) };
            (room_bytes as f64 * counted_per_price) as u64
        });
        Self {
            responds,
            is_heard: responds,
            disk_is_full: disk.is_full,
            data_bytes: report.data_bytes(),
            evictable_bytes: report.placement.evictable_bytes,
            limit_bytes,
            disk_room_bytes,
            ..Self::default()
        }
    }
}

impl GroupFacts {
    fn of(shard: &ShardRecord, replicas: &Replicas<'_>, followers: &[ReplicaId], suspects: &Suspects) -> Self {
        let reported = shard.all_replicas().filter_map(|replica| replicas.get(&replica.id).copied());
        let Some((node, best)) = reported.max_by_key(|(_, it)| (it.role == Role::Leader, it.term, it.applied)) else {
            return Self { quorums: vec![shard.replicas.iter().map(|it| it.id).collect()], ..Self::default() };
        };
        let lag_of = |report: &ReplicaReport| {
            (report.applied.0 > 0 && report.failed.is_none()).then(|| best.committed.0.saturating_sub(report.applied.0))
        };
        let is_able = |replica: &&ReplicaRecord| {
            let report = replicas.get(&replica.id).map(|(_, report)| *report);
            let is_known =
                report.is_some() || best.activity.in_step.is_some() || followers.binary_search(&replica.id).is_ok();
            is_known && is_caught_up(replica, report, best, suspects)
        };
        let joiner = |replica: &ReplicaRecord| {
            let found = replicas.get(&replica.id);
            let mut received = found.into_iter().flat_map(|(node, _)| &node.placement.received_bytes);
            Joiner {
                replica: replica.clone(),
                received_bytes: received.find(|(id, _)| *id == shard.id).map_or(0, |(_, bytes)| *bytes),
                held_bytes: found.map_or(0, |(_, report)| report.bytes),
                lag: found.and_then(|(_, report)| lag_of(report)),
                is_stalled: false,
            }
        };
        Self {
            leader: (best.role == Role::Leader).then(|| node.node.clone()),
            quorums: if best.joint_voters.is_empty() { vec![best.voters.clone()] } else { best.joint_voters.clone() },
            able: shard.all_replicas().filter(is_able).map(|replica| replica.id).collect(),
            bytes: if shard.id == ShardId::CATALOG { 0 } else { best.bytes },
            joiners: shard.replicas.iter().filter(|it| !best.voters.contains(&it.id)).map(joiner).collect(),
        }
    }

    pub fn joiner_on(&self, node: &NodeName) -> Option<&Joiner> {
        self.joiners.iter().find(|joiner| joiner.replica.node == *node)
    }

    pub fn votes(&self, replica: ReplicaId) -> bool {
        self.quorums.iter().any(|voters| voters.contains(&replica))
    }
}
