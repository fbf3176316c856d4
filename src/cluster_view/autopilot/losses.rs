//! Predicts which groups the loss of each zone or host would stop.
//!
//! It counts each group's real voters that are caught up, in both halves of a joint change. A group that has stopped already is left out.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::facts::{Facts, GroupFacts};
use super::planner::Planner;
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
    let mut domains: BTreeMap<(bool, String), Vec<usize>> = BTreeMap::new();
    for (site, node) in catalog.nodes.values().enumerate() {
        let zone = node.zone.clone().map(|zone| (false, zone));
        zone.into_iter().chain([(true, node.host())]).for_each(|domain| domains.entry(domain).or_default().push(site));
    }
    let mut groups_on: BTreeMap<&NodeName, Vec<usize>> = BTreeMap::new();
    for (group, shard) in catalog.shards.iter().enumerate() {
        shard.all_replicas().for_each(|replica| groups_on.entry(&replica.node).or_default().push(group));
    }
    let planner = Planner::new(catalog, facts, None);
    let names = |groups: BTreeSet<usize>| groups.into_iter().map(|group| catalog.shards[group].name.clone()).collect();
    let loss = |((is_host, name), sites): ((bool, String), Vec<usize>)| {
        let lost: BTreeSet<&NodeName> = sites.iter().map(|site| planner.name(*site)).collect();
        let mut stops: BTreeSet<usize> =
            lost.iter().filter_map(|node| groups_on.get(node)).flatten().copied().collect();
        stops.retain(|group| {
            let (shard, facts) = (&catalog.shards[*group], &facts.groups[*group]);
            has_majority(shard, facts, &BTreeSet::new()) && !has_majority(shard, facts, &lost)
        });
        let without_room = planner.clone().without_room_after_losing(&sites).difference(&stops).copied().collect();
        Loss {
            kind: if is_host { "host" } else { "zone" },
            name,
            stops: names(stops),
            without_room: names(without_room),
        }
    };
    domains.into_iter().map(loss).collect()
}

fn has_majority(shard: &ShardRecord, facts: &GroupFacts, lost: &BTreeSet<&NodeName>) -> bool {
    let survives = |id: &&ReplicaId| {
        facts.able.contains(id)
            && shard.all_replicas().any(|replica| replica.id == **id && !lost.contains(&replica.node))
    };
    facts.quorums.iter().all(|voters| voters.iter().filter(survives).count() * 2 > voters.len())
}
