//! Plans greedy moves from the present layout to the end state, the most urgent first.
//!
//! The plan includes moves that cannot start yet. Otherwise a move would take the second-best node whenever the best one is busy, and need
//! another move later. `round` picks those that can start.
//!
//! Each move takes the node with room that spreads the shard best, and then the one that is furthest below its share.
//! Ties are broken differently for each shard, so that many nodes can take part in a repair. An automatic catalog is
//! repaired, drained and spread like a shard, but never moved for balance.

mod balance;
mod fitness;
mod required;
mod room;

use std::collections::BTreeMap;

use typed_index_collections::{TiSlice, TiVec};

use self::fitness::Fitness;
use self::room::NodeSpace;
use super::facts::{Facts, GroupIndex};
use crate::planted::{self, Bug};
use crate::topology::catalog::autopilot::Motive;
use crate::topology::placement::{Layout, Limits, SiteIndex};
use crate::topology::{Catalog, NodeName, NodeRecord, ShardId, ShardRecord};

/// A change of one replica.
#[derive(Clone, Debug)]
pub(super) struct Move {
    pub group: GroupIndex,
    pub motive: Motive,
    pub from: Option<SiteIndex>,
    pub to: Option<SiteIndex>,
    /// Why the replica leaves, or why one is added.
    pub cause: String,
    /// Whether it is the first of its group in this plan.
    pub is_first: bool,
}

impl Move {
    /// The node that receives a copy. The target of an undone move still has its data.
    pub fn copied_to(&self) -> Option<SiteIndex> {
        if self.motive == Motive::Undo { None } else { self.to }
    }
}

/// Why a move that is needed is not in the plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// It ends by itself, or is the operator's wish.
    Passing(String),
    Blocked(String),
    NoRoom(String),
}

#[derive(Clone)]
pub(super) struct Planner<'a> {
    catalog: &'a Catalog,
    facts: &'a Facts,
    shards: &'a TiSlice<GroupIndex, ShardRecord>,
    records: TiVec<SiteIndex, &'a NodeRecord>,
    /// `None` ignores pauses.
    now_ms: Option<u64>,
    layout: Layout,
    /// By the number of voters.
    limits: BTreeMap<usize, Limits>,
    fitness: TiVec<SiteIndex, Fitness>,
    spaces: TiVec<SiteIndex, NodeSpace>,
    /// The nodes of each group after the moves so far.
    members: TiVec<GroupIndex, Vec<SiteIndex>>,
    moves: Vec<Move>,
    /// The position of each group's latest move in `moves`.
    last_moves: TiVec<GroupIndex, Option<usize>>,
    obstacles: Vec<(GroupIndex, Motive, Obstacle)>,
}

/// The planner's result.
pub(super) struct Plan {
    pub moves: Vec<Move>,
    /// With the group and the motive of the move that each prevents.
    pub obstacles: Vec<(GroupIndex, Motive, Obstacle)>,
}

impl<'a> Planner<'a> {
    pub fn new(catalog: &'a Catalog, facts: &'a Facts, now_ms: Option<u64>) -> Self {
        let layout = Layout::of(catalog);
        let mut planner = Self {
            catalog,
            facts,
            shards: TiSlice::from_ref(&catalog.shards),
            records: catalog.nodes.values().collect(),
            now_ms,
            limits: BTreeMap::new(),
            fitness: TiVec::new(),
            spaces: facts.nodes.iter().map(NodeSpace::of).collect(),
            members: catalog.shards.iter().map(|shard| layout.sites_of(&shard.replicas)).collect(),
            layout,
            moves: Vec::new(),
            last_moves: vec![None; catalog.shards.len()].into(),
            obstacles: Vec::new(),
        };
        planner.fitness = facts.nodes.keys().map(|site| planner.fitness_of(site).0).collect();
        let mut counted = planner.layout.clone();
        if planted::is(Bug::RepairCrowdsZone) {
            for site in facts.nodes.keys().filter(|site| !facts.nodes[*site].is_heard) {
                counted.sites[site].capacity = 0;
            }
        }
        for voters in catalog.shards.iter().filter_map(|shard| shard.settings.automatic_voters) {
            planner.limits.entry(voters).or_insert_with(|| counted.limits(voters));
        }
        planner.count_replicas();
        planner
    }

    pub fn plan(&mut self) -> Plan {
        self.repair();
        self.follow_file();
        if !self.is_paused(None) {
            self.spread();
            self.balance();
        }
        Plan { moves: std::mem::take(&mut self.moves), obstacles: std::mem::take(&mut self.obstacles) }
    }

    pub fn shard(&self, group: GroupIndex) -> &'a ShardRecord {
        &self.shards[group]
    }

    pub fn bulk(&self, group: GroupIndex) -> u32 {
        self.catalog.bulk(self.shards[group].id)
    }

    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    pub fn name(&self, site: SiteIndex) -> &NodeName {
        &self.layout.sites[site].name
    }

    /// Whether a new replica of the group gets no further, and so holds up its other changes.
    pub fn is_stuck(&self, group: GroupIndex) -> bool {
        let is_dead = |node| self.layout.site(node).is_some_and(|site| self.is_dead(site));
        self.facts.groups[group].joiners.iter().any(|joiner| joiner.is_stalled || is_dead(&joiner.replica.node))
    }

    pub fn is_joiner(&self, group: GroupIndex, site: SiteIndex) -> bool {
        self.facts.groups[group].joiner_on(self.name(site)).is_some()
    }

    /// Whether this node is paused or, for `None`, the cluster.
    fn is_paused(&self, site: Option<SiteIndex>) -> bool {
        let node = site.map(|site| self.name(site));
        self.now_ms.is_some_and(|now_ms| self.catalog.autopilot.is_paused(node, now_ms))
    }

    /// The groups that the cluster places, with their numbers of voters.
    fn automatic(&self) -> impl Iterator<Item = (GroupIndex, usize)> + use<'a> {
        self.shards.iter_enumerated().filter_map(|(group, shard)| Some((group, shard.settings.automatic_voters?)))
    }

    fn limits_of(&self, group: GroupIndex) -> Limits {
        self.limits[&self.shards[group].settings.automatic_voters.expect("only automatic groups are planned")]
    }

    /// Whether a move that nothing forces may touch a group (A6).
    fn is_calm(&self, group: GroupIndex) -> bool {
        let is_up = |site: &SiteIndex| {
            self.facts.nodes[*site].works() || self.fitness[*site] == Fitness::Expected && self.is_planned(group, *site)
        };
        !self.shards[group].closing
            && self.facts.groups[group].leader.is_some()
            && self.members[group].iter().all(is_up)
    }

    /// Whether only this plan has put a replica of the group on the node.
    fn is_planned(&self, group: GroupIndex, site: SiteIndex) -> bool {
        self.shards[group].replica_on(self.name(site)).is_none()
    }

    fn add(
        &mut self,
        group: GroupIndex,
        motive: Motive,
        from: Option<SiteIndex>,
        to: Option<SiteIndex>,
        cause: String,
    ) {
        self.shift(group, from, to);
        let is_first = self.last_moves[group].is_none();
        self.last_moves[group] = Some(self.moves.len());
        self.moves.push(Move { group, motive, from, to, cause, is_first });
    }

    fn shift(&mut self, group: GroupIndex, from: Option<SiteIndex>, to: Option<SiteIndex>) {
        let shard = &self.shards[group];
        let bytes = self.facts.groups[group].bytes;
        if shard.id != ShardId::CATALOG && !shard.closing {
            self.layout.shift(from, to, self.bulk(group));
        }
        if let Some(from) = from {
            self.members[group].retain(|site| *site != from);
            self.spaces[from].give(bytes);
        }
        if let Some(to) = to {
            self.members[group].push(to);
            self.spaces[to].take(bytes);
        }
    }
}
