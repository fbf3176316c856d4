//! Predicts which groups the loss of each zone or host would stop.
//!
//! It counts each group's real voters that are caught up, in both halves of a joint change. A group that has stopped already is left out.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::facts::{Facts, GroupFacts, GroupIndex};
use super::planner::{Obstacle, Planner};
use crate::topology::placement::SiteIndex;
use crate::topology::{Catalog, NodeName, ReplicaId, ShardName, ShardRecord};

/// The effect of losing one zone or one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// `zone` or `host`.
    pub kind: &'static str,
    pub name: String,
    /// The shards that would have no majority, which may include the catalog.
    pub stops: Vec<ShardName>,
    /// The automatic shards whose replicas would find no room on the other nodes.
    pub without_room: Vec<ShardName>,
}

impl Loss {
    /// Leaves out the shards that will be gone.
    pub(super) fn forget_closing(&mut self, catalog: &Catalog) {
        self.stops.retain(|name| catalog.shard_named(name).is_some());
        self.without_room.retain(|name| catalog.shard_named(name).is_some());
    }
}

/// All zones, and then all hosts.
pub fn losses(catalog: &Catalog, facts: &Facts) -> Vec<Loss> {
    let mut domains: BTreeMap<(bool, String), Vec<SiteIndex>> = BTreeMap::new();
    for (site, node) in facts.nodes.keys().zip(catalog.nodes.values()) {
        if let Some(zone) = &node.zone {
            domains.entry((false, zone.clone())).or_default().push(site);
        }
        domains.entry((true, node.host())).or_default().push(site);
    }
    let mut groups_on: BTreeMap<&NodeName, Vec<GroupIndex>> = BTreeMap::new();
    for (group, shard) in facts.groups.keys().zip(&catalog.shards) {
        shard.all_replicas().for_each(|replica| groups_on.entry(&replica.node).or_default().push(group));
    }
    let planner = Planner::new(catalog, facts, None);
    let names =
        |groups: BTreeSet<GroupIndex>| groups.into_iter().map(|group| planner.shard(group).name.clone()).collect();
    let loss = |((is_host, name), sites): ((bool, String), Vec<SiteIndex>)| {
        let lost: BTreeSet<&NodeName> = sites.iter().map(|site| planner.name(*site)).collect();
        let mut stops: BTreeSet<GroupIndex> =
            lost.iter().filter_map(|node| groups_on.get(node)).flatten().copied().collect();
        stops.retain(|group| {
            let survives =
                |lost: &BTreeSet<&NodeName>| has_majority(planner.shard(*group), &facts.groups[*group], lost);
            survives(&BTreeSet::new()) && !survives(&lost)
        });
        let without_room = planner.clone().unrepaired_after_losing(&sites, |it| matches!(it, Obstacle::NoRoom(_)));
        let without_room = without_room.difference(&stops).copied().collect();
        Loss {
            kind: if is_host { "host" } else { "zone" },
            name,
            stops: names(stops),
            without_room: names(without_room),
        }
    };
    domains.into_iter().map(loss).collect()
}

/// The automatic shards whose replicas on these nodes could not be rebuilt on the others.
pub fn unrepairable(catalog: &Catalog, facts: &Facts, lost: &[&NodeName]) -> Vec<ShardName> {
    let sites = facts.nodes.keys().zip(catalog.nodes.keys()).filter(|(_, node)| lost.contains(node));
    let sites = Vec::from_iter(sites.map(|(site, _)| site));
    let planner = Planner::new(catalog, facts, None);
    let groups = planner.clone().unrepaired_after_losing(&sites, |it| !matches!(it, Obstacle::Passing(_)));
    groups.into_iter().map(|group| planner.shard(group).name.clone()).collect()
}

fn has_majority(shard: &ShardRecord, facts: &GroupFacts, lost: &BTreeSet<&NodeName>) -> bool {
    let survives = |id: &&ReplicaId| {
        facts.able.contains(id)
            && shard.all_replicas().any(|replica| replica.id == **id && !lost.contains(&replica.node))
    };
    facts.quorums.iter().all(|voters| voters.iter().filter(survives).count() * 2 > voters.len())
}
