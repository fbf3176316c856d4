//! Plans greedy moves from the present layout to the end state, the most urgent first.
//!
//! The plan includes moves that cannot start yet. Otherwise a move would take the second-best node whenever the best one is busy, and need
//! another move later. `round` picks those that can start.

mod balance;
mod required;

use std::collections::BTreeMap;
use std::time::Duration;

use super::facts::Facts;
use super::history::HEALTHY_FOR;
use crate::planted::{self, Bug};
use crate::protocol::prose::duration;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::placement::{Layout, Limits};
use crate::topology::{Catalog, NodeName, NodeRecord, ShardId};

/// A shorter silence, like that of a restart, does not keep replicas off a node.
const HICCUP: Duration = Duration::from_secs(10);
/// How long a node's share is kept for it while it is absent.
const EXPECTED_FOR_MAX: Duration = Duration::from_secs(600);
/// A node that gains data stays below this part of its limit.
const FILLED_PERCENT_MAX: u64 = 80;
/// The same for a repair. A node above it gives replicas away.
const FULL_PERCENT: u64 = 90;

/// Whether a node can take replicas (A6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Ready,
    /// It should be ready soon, so its share is kept for it.
    Expected,
    Barred,
}

/// A change of one replica. Groups and nodes are indexes.
#[derive(Clone, Debug)]
pub(super) struct Move {
    pub group: usize,
    pub motive: Motive,
    pub from: Option<usize>,
    pub to: Option<usize>,
    /// Why the replica leaves, or why one is added.
    pub cause: String,
    /// Whether it is the first of its group in this plan.
    pub is_first: bool,
}

/// Why a move that is needed is not in the plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// It ends by itself, or is the operator's wish.
    Passing(String),
    Blocked(String),
    NoRoom(String),
}

/// A node's data, in bytes.
#[derive(Clone, Copy, Debug)]
struct Holding {
    /// Planned moves and moves in progress count at both ends (A7).
    peak: u64,
    /// Once all of them are done.
    end: u64,
    disk_room: u64,
}

#[derive(Clone)]
pub(super) struct Planner<'a> {
    catalog: &'a Catalog,
    facts: &'a Facts,
    records: Vec<&'a NodeRecord>,
    /// `None` ignores pauses.
    now_ms: Option<u64>,
    layout: Layout,
    /// By the number of voters.
    limits: BTreeMap<usize, Limits>,
    standings: Vec<Standing>,
    holdings: Vec<Holding>,
    /// The nodes of each group after the moves so far.
    members: Vec<Vec<usize>>,
    moves: Vec<Move>,
    /// The index of each group's latest move.
    last_moves: Vec<Option<usize>>,
    obstacles: Vec<(usize, Motive, Obstacle)>,
}

/// The planner's result.
pub(super) struct Plan {
    pub moves: Vec<Move>,
    /// With the group and the motive of the move that each prevents.
    pub obstacles: Vec<(usize, Motive, Obstacle)>,
}

impl<'a> Planner<'a> {
    pub fn new(catalog: &'a Catalog, facts: &'a Facts, now_ms: Option<u64>) -> Self {
        let layout = Layout::of(catalog);
        let holdings = facts.nodes.iter().map(|node| Holding {
            peak: node.data_bytes,
            end: node.data_bytes,
            disk_room: node.disk_room_bytes.unwrap_or(u64::MAX),
        });
        let mut planner = Self {
            catalog,
            facts,
            records: catalog.nodes.values().collect(),
            now_ms,
            limits: BTreeMap::new(),
            standings: Vec::new(),
            holdings: holdings.collect(),
            members: catalog.shards.iter().map(|shard| layout.sites_of(&shard.replicas)).collect(),
            layout,
            moves: Vec::new(),
            last_moves: vec![None; catalog.shards.len()],
            obstacles: Vec::new(),
        };
        planner.standings = (0..facts.nodes.len()).map(|site| planner.judge(site).0).collect();
        let mut counted = planner.layout.clone();
        if planted::is(Bug::RepairCrowdsZone) {
            counted
                .sites
                .iter_mut()
                .zip(&facts.nodes)
                .filter(|(_, it)| !it.is_heard)
                .for_each(|(it, _)| it.capacity = 0);
        }
        for voters in catalog.shards.iter().filter_map(|shard| shard.settings.automatic_voters) {
            planner.limits.entry(voters).or_insert_with(|| counted.limits(voters));
        }
        planner.count_moves_in_progress();
        planner
    }

    fn count_moves_in_progress(&mut self) {
        for (shard, group) in self.catalog.shards.iter().zip(&self.facts.groups) {
            for joiner in group.joiners.iter().filter(|_| !planted::is(Bug::RoomIgnoresMoves)) {
                let Some(site) = self.layout.site(&joiner.replica.node) else { continue };
                self.holdings[site].gain(group.bytes.saturating_sub(joiner.held_bytes));
            }
            for site in self.layout.sites_of(&shard.leaving) {
                self.holdings[site].lose(group.bytes);
            }
        }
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

    /// The node's standing, and the reason unless it is ready.
    pub fn judge(&self, site: usize) -> (Standing, String) {
        let (record, node) = (self.records[site], &self.facts.nodes[site]);
        let patience = self.repair_after_ms().map_or(EXPECTED_FOR_MAX, Duration::from_millis).min(EXPECTED_FOR_MAX);
        // No silence is counted against a node that only the leaders of its shards hear, so it would be expected for ever.
        let absent = if node.silence < patience && !node.is_heard { Standing::Expected } else { Standing::Barred };
        let (standing, reason) = match () {
            () if self.layout.sites[site].capacity == 0 => (Standing::Barred, "takes no replicas".to_owned()),
            () if self.is_paused(Some(site)) => (Standing::Barred, "is paused".to_owned()),
            () if record.evicted => (Standing::Barred, "has its leaders evicted".to_owned()),
            () if record.incarnation.is_none() && !node.responds => (absent, "has not started".to_owned()),
            () if !node.responds => (absent, "does not respond".to_owned()),
            () if node.silence > HICCUP => {
                (Standing::Expected, format!("has been back for less than {} min", HEALTHY_FOR.as_secs() / 60))
            }
            () => return (Standing::Ready, String::new()),
        };
        (standing, format!("{} {reason}", self.name(site)))
    }

    /// Whether a new replica of the group gets no further, and so holds up its other changes.
    pub fn is_stuck(&self, group: usize) -> bool {
        let is_dead = |node| self.layout.site(node).is_some_and(|site| self.is_dead(site));
        self.facts.groups[group].joiners.iter().any(|joiner| joiner.is_stalled || is_dead(&joiner.replica.node))
    }

    pub fn is_ready(&self, site: usize) -> bool {
        self.standings[site] == Standing::Ready
    }

    fn repair_after_ms(&self) -> Option<u64> {
        self.catalog.autopilot.placement?.repair_after_ms
    }

    fn is_dead(&self, site: usize) -> bool {
        let node = &self.facts.nodes[site];
        !node.is_heard && self.repair_after_ms().is_some_and(|ms| node.silence >= Duration::from_millis(ms))
    }

    fn is_paused(&self, site: Option<usize>) -> bool {
        let node = site.map(|site| self.name(site));
        self.now_ms.is_some_and(|now_ms| self.catalog.autopilot.is_paused(node, now_ms))
    }

    pub fn name(&self, site: usize) -> &NodeName {
        &self.layout.sites[site].name
    }

    fn silent_for(&self, site: usize) -> String {
        let ms = self.facts.nodes[site].silence.as_millis() as u64;
        format!("{} has been silent for {}", self.name(site), duration(ms))
    }

    /// The groups that the cluster places, with their numbers of voters.
    fn automatic(&self) -> impl Iterator<Item = (usize, usize)> + use<'a> {
        let groups = self.catalog.shards.iter().enumerate();
        groups.filter_map(|(group, shard)| Some((group, shard.settings.automatic_voters?)))
    }

    fn limits_of(&self, group: usize) -> Limits {
        self.limits[&self.catalog.shards[group].settings.automatic_voters.expect("only automatic groups are planned")]
    }

    /// Whether a move that nothing forces may touch a group (A6).
    fn is_calm(&self, group: usize) -> bool {
        let is_up = |site: &usize| {
            self.facts.nodes[*site].is_heard
                || self.standings[*site] == Standing::Expected && self.is_planned(group, *site)
        };
        !self.catalog.shards[group].closing
            && self.facts.groups[group].leader.is_some()
            && self.members[group].iter().all(is_up)
    }

    /// Whether only this plan has put a replica of the group on the node.
    fn is_planned(&self, group: usize, site: usize) -> bool {
        self.catalog.shards[group].replica_on(self.name(site)).is_none()
    }

    fn has_room(&self, site: usize, group: usize, motive: Motive) -> bool {
        let (bytes, holding) = (self.facts.groups[group].bytes, self.holdings[site]);
        let is_urgent = motive <= Motive::Retry;
        let percent = if is_urgent { FULL_PERCENT } else { FILLED_PERCENT_MAX };
        let may_evict = self.is_cache() && (is_urgent || motive.is_ordered());
        let limit_bytes = self.facts.nodes[site].limit_bytes;
        let fits = limit_bytes == 0 || bytes == 0 || may_evict || holding.peak + bytes <= part(limit_bytes, percent);
        let leaving = self.catalog.shards[group].leaving.as_slice();
        let has_it = leaving.iter().any(|it| it.node == *self.name(site) && self.facts.groups[group].votes(it.id));
        has_it || fits && bytes < holding.disk_room
    }

    /// Whether the nodes are expected to be full.
    fn is_cache(&self) -> bool {
        let policy = self.catalog.memory.config.policy;
        policy.evicts() && !policy.is_volatile()
    }

    fn add(&mut self, group: usize, motive: Motive, (from, to): (Option<usize>, Option<usize>), cause: String) {
        self.shift(group, from, to);
        let is_first = self.last_moves[group].replace(self.moves.len()).is_none();
        self.moves.push(Move { group, motive, from, to, cause, is_first });
    }

    fn shift(&mut self, group: usize, from: Option<usize>, to: Option<usize>) {
        let (shard, bytes) = (&self.catalog.shards[group], self.facts.groups[group].bytes);
        let counted = u32::from(shard.id != ShardId::CATALOG && !shard.closing);
        if let Some(from) = from {
            self.members[group].retain(|site| *site != from);
            self.layout.sites[from].replicas -= counted;
            self.holdings[from].lose(bytes);
        }
        if let Some(to) = to {
            self.members[group].push(to);
            self.layout.sites[to].replicas += counted;
            self.holdings[to].gain(bytes);
        }
    }
}

impl Holding {
    const fn gain(&mut self, bytes: u64) {
        (self.peak, self.end) = (self.peak + bytes, self.end + bytes);
        self.disk_room = self.disk_room.saturating_sub(bytes);
    }

    const fn lose(&mut self, bytes: u64) {
        self.end = self.end.saturating_sub(bytes);
    }
}

fn part(bytes: u64, percent: u64) -> u64 {
    (u128::from(bytes) * u128::from(percent) / 100) as u64
}
