//! The optional moves: data leaves nodes that are nearly full, and replicas are evened out by count.
//!
//! Counts are exact and do not depend on leaders or load. So every move lowers a sum, and balancing ends without thresholds (A9).

use std::cmp::Reverse;

use typed_index_collections::{TiVec, ti_vec};

use super::super::facts::GroupIndex;
use super::room::FULL_PERCENT;
use super::{Fitness, Obstacle, Planner};
use crate::protocol::prose::count_of;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::compact::CompactSort;
use crate::topology::placement::{SiteIndex, shuffled};

/// The groups whose replicas may leave each node.
type Movable = TiVec<SiteIndex, Vec<GroupIndex>>;

impl Planner<'_> {
    pub(super) fn balance(&mut self) {
        if !self.catalog.balance.auto {
            return;
        }
        let mut movable: Movable = ti_vec![Vec::new(); self.fitness.len()];
        for (group, _) in self.automatic().filter(|(group, _)| *group != GroupIndex::CATALOG && self.is_calm(*group)) {
            for site in &self.members[group] {
                movable[*site].push(group);
            }
        }
        let is_open = |site: &SiteIndex| self.fitness[*site] != Fitness::Unfit && !self.facts.nodes[*site].has_failed;
        let takers: Vec<SiteIndex> = self.fitness.keys().filter(is_open).collect();
        let givers: Vec<SiteIndex> = self.layout.eligible().filter(|site| !self.is_paused(Some(*site))).collect();
        if !self.is_cache() {
            givers.iter().for_each(|from| self.relieve(*from, &mut movable));
        }
        self.even_out(givers, takers, &mut movable);
    }

    fn relieve(&mut self, from: SiteIndex, movable: &mut Movable) {
        while let excess @ 1.. = self.spaces[from].excess_bytes() {
            // The smallest replica that is enough, or else the largest.
            let mut groups = movable[from].clone();
            groups.retain(|group| self.facts.groups[*group].bytes > 0);
            groups.compact_sort_by_key(|group| {
                (self.facts.groups[*group].bytes < excess, self.facts.groups[*group].bytes.abs_diff(excess))
            });
            let Some(&best) = groups.first() else { return };
            let target = |group: GroupIndex| {
                let to = self.target(group, Motive::Relieve, Some(from), None).ok()?;
                self.keeps_spread(group, from, to).then_some((group, to))
            };
            let cause = format!("{} is above {FULL_PERCENT}% of its limit", self.name(from));
            let Some((group, to)) = groups.iter().copied().find_map(target) else {
                let obstacle = Obstacle::NoRoom(format!("{cause}, and no other node can take a replica. Add one"));
                return self.obstacles.push((best, Motive::Relieve, obstacle));
            };
            self.add(group, Motive::Relieve, Some(from), Some(to), cause);
            movable[from].retain(|other| *other != group);
            movable[to].push(group);
        }
    }

    fn keeps_spread(&self, group: GroupIndex, from: SiteIndex, to: SiteIndex) -> bool {
        let limits = self.limits_of(group);
        let voters = &self.members[group];
        let breach = self.layout.admits(limits, voters, Some(from), to);
        breach.is_some_and(|new| new <= self.layout.breach(limits, voters, Some(from), from))
    }

    fn even_out(&mut self, mut givers: Vec<SiteIndex>, mut takers: Vec<SiteIndex>, movable: &mut Movable) {
        // The pairs without a possible move. The next round looks at them again.
        let mut is_spent: TiVec<SiteIndex, TiVec<SiteIndex, bool>> =
            ti_vec![ti_vec![false; movable.len()]; movable.len()];
        loop {
            takers.compact_sort_by_key(|site| (self.layout.cost(*site), self.fitness[*site]));
            givers.compact_sort_by_key(|site| Reverse(self.layout.relief(*site)));
            let mut pairs = takers.iter().flat_map(|to| {
                givers.iter().take_while(|from| self.layout.is_evener(**from, *to, 1)).map(|from| (*from, *to))
            });
            let found = pairs.find_map(|(from, to)| {
                let group = if is_spent[from][to] { None } else { self.cheapest(&movable[from], from, to) };
                is_spent[from][to] = group.is_none();
                Some((group?, from, to))
            });
            let Some((group, from, to)) = found else { return };
            match self.redirectable(group, from, to) {
                Some(at) => {
                    self.shift(group, Some(from), Some(to));
                    self.moves[at].to = Some(to);
                }
                None => {
                    let has = count_of(self.layout.sites[from].replicas as usize, "replica");
                    let cause = format!("{} has {has}, which is more than its share", self.name(from));
                    self.add(group, Motive::Balance, Some(from), Some(to), cause);
                }
            }
            movable[from].retain(|other| *other != group);
            movable[to].push(group);
        }
    }

    /// The group whose replica can move at the lowest cost.
    fn cheapest(&self, groups: &[GroupIndex], from: SiteIndex, to: SiteIndex) -> Option<GroupIndex> {
        let is_possible = |group: &GroupIndex| {
            self.layout.is_evener(from, to, self.bulk(*group))
                && self.keeps_spread(*group, from, to)
                && self.has_room(to, *group, Motive::Balance, None)
        };
        groups.iter().copied().filter(is_possible).min_by_key(|group| {
            let shard = &self.shards[*group];
            let facts = &self.facts.groups[*group];
            let must_wait = self.last_moves[*group].is_some() || !shard.leaving.is_empty();
            let leads = facts.leader.as_ref() == Some(self.name(from));
            // Sizes within a factor of two count as equal, so that noise does not reorder the plan in each round.
            let size = facts.bytes.checked_ilog2();
            (self.redirectable(*group, from, to).is_none(), must_wait, size, leads, shuffled(shard.id.0, to))
        })
    }

    /// The planned move that can simply get another target, which saves a copy.
    fn redirectable(&self, group: GroupIndex, from: SiteIndex, to: SiteIndex) -> Option<usize> {
        self.last_moves[group].filter(|at| {
            let planned = &self.moves[*at];
            planned.copied_to() == Some(from)
                && planned.from != Some(to)
                && self.fitness[to] <= self.worst_fitness(planned.motive, planned.from)
        })
    }
}
