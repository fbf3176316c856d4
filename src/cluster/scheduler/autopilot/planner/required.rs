//! The moves that a dead node, the file or the spread requires.
//!
//! A shard has one change at a time, so a repair first undoes a move that is still copying. It does so even if the
//! move's target is paused, because undoing takes no voter from that node.

use std::collections::BTreeSet;

use super::super::facts::GroupIndex;
use super::super::history::STALLED_AFTER;
use super::{Fitness, Obstacle, Planner};
use crate::planted::{self, Bug};
use crate::protocol::prose::{count_of, named, size};
use crate::topology::catalog::autopilot::Motive;
use crate::topology::compact::CompactSort;
use crate::topology::placement::{Breach, SiteIndex, shuffled};

/// Repairs.
impl Planner<'_> {
    /// Replaces the replicas of dead nodes, and the targets of stalled moves.
    pub(super) fn repair(&mut self) {
        let mut groups: Vec<GroupIndex> = self.automatic().map(|(group, _)| group).collect();
        groups.compact_sort_by_key(|group| (*group != GroupIndex::CATALOG, self.facts.groups[*group].able.len()));
        let outage = self.outage();
        for group in groups {
            self.abandon_ineligible_target(group);
            self.report_repeated_copies(group);
            for (site, motive) in self.failed_members(group) {
                self.repair_member(group, site, motive, outage.as_deref());
            }
        }
    }

    /// The members to replace, with those that are still joining first.
    fn failed_members(&self, group: GroupIndex) -> Vec<(SiteIndex, Motive)> {
        let is_stalled = |site| self.facts.groups[group].joiner_on(self.name(site)).is_some_and(|it| it.is_stalled);
        let failure = |site: SiteIndex| match () {
            // A node that is not eligible is drained, which neither a pause nor an outage delays.
            () if !self.is_eligible(site) => None,
            () if self.is_dead(site) => Some((site, Motive::Repair)),
            () => is_stalled(site).then_some((site, Motive::Retry)),
        };
        let mut failed = Vec::from_iter(self.members[group].iter().copied().filter_map(failure));
        failed.compact_sort_by_key(|(site, _)| !self.is_joiner(group, *site));
        failed
    }

    fn repair_member(&mut self, group: GroupIndex, site: SiteIndex, motive: Motive, outage: Option<&str>) {
        let cause = match motive {
            Motive::Repair => self.cause_of_death(site),
            _ => format!("the copy to {} got no further for {} min", self.name(site), STALLED_AFTER.as_secs() / 60),
        };
        let obstacle = if self.is_paused(None) {
            Obstacle::Passing("the autopilot is paused".to_owned())
        } else if self.is_paused(Some(site)) {
            Obstacle::Passing(format!("{} is paused", self.name(site)))
        } else if !self.has_leader(group, motive) || self.undo(group, &cause) == Some(site) {
            return;
        } else if let Some(outage) = outage
            && group != GroupIndex::CATALOG
        {
            Obstacle::Blocked(outage.to_owned())
        } else {
            self.replace(group, motive, Some(site), cause);
            return;
        };
        self.obstacles.push((group, motive, obstacle));
    }

    /// Reports a copy to a node at which another has stalled lately. Otherwise a move could change between such nodes for ever.
    fn report_repeated_copies(&mut self, group: GroupIndex) {
        for joiner in self.facts.groups[group].joiners.iter().filter(|joiner| !joiner.is_stalled) {
            let node = &joiner.replica.node;
            if self.layout.site(node).is_some_and(|site| self.facts.nodes[site].has_failed) {
                let reason = format!("copies to {node} have stalled, and one is being tried again. Check its log");
                self.obstacles.push((group, Motive::Retry, Obstacle::Blocked(reason)));
            }
        }
    }

    /// Ends a move whose target is no longer eligible. No other change of the group can start before that.
    fn abandon_ineligible_target(&mut self, group: GroupIndex) {
        if Some(self.members[group].len()) > self.shards[group].settings.automatic_voters {
            return;
        }
        let is_ineligible = |site: &SiteIndex| !self.is_eligible(*site) && self.is_joiner(group, *site);
        let Some(site) = self.members[group].iter().copied().find(is_ineligible) else { return };
        let cause = self.cause_of_drain(site);
        if self.is_paused(None) || self.undo(group, &cause).is_none() {
            self.replace(group, Motive::Drain, Some(site), cause);
        }
    }

    /// Why no data is repaired now, if so many hosts are silent that it may be a partition (A4).
    fn outage(&self) -> Option<String> {
        let used =
            || self.layout.sites.iter().zip(&self.facts.nodes).filter(|(it, _)| it.replicas > 0 && it.capacity > 0);
        let hosts = BTreeSet::from_iter(used().map(|(site, _)| site.host)).len();
        let silent = BTreeSet::from_iter(used().filter(|(_, node)| !node.is_heard).map(|(site, _)| site.host)).len();
        (silent > 1 && silent * 4 > hosts && !planted::is(Bug::RepairDuringPartition)).then(|| {
            format!("{silent} of {hosts} hosts are silent, which may be a partition. If their nodes are gone, remove them from the file")
        })
    }

    /// Takes back the group's move, if it is still copying and the old voter can stay. Returns its target.
    fn undo(&mut self, group: GroupIndex, cause: &str) -> Option<SiteIndex> {
        let facts = &self.facts.groups[group];
        let may_stay = |site: &SiteIndex| {
            self.facts.nodes[*site].works() && self.is_eligible(*site) && !self.is_paused(Some(*site))
        };
        let voting = self.shards[group].leaving.iter().filter(|it| facts.votes(it.id));
        let old = voting.filter_map(|it| self.layout.site(&it.node)).find(may_stay)?;
        // With several new replicas, it is not known which one replaces the old voter.
        let [joiner] = &facts.joiners[..] else { return None };
        if facts.leader.is_none() || self.last_moves[group].is_some() {
            return None;
        }
        let new = self.layout.site(&joiner.replica.node)?;
        self.add(group, Motive::Undo, Some(new), Some(old), cause.to_owned());
        Some(new)
    }

    /// The automatic shards whose replicas on these nodes could not be rebuilt elsewhere, because of an obstacle that `counts`.
    pub fn unrepaired_after_losing(
        mut self,
        lost: &[SiteIndex],
        counts: fn(&Obstacle) -> bool,
    ) -> BTreeSet<GroupIndex> {
        for site in lost {
            self.fitness[*site] = Fitness::Unfit;
        }
        let mut groups = BTreeSet::new();
        for (group, _) in self.automatic() {
            for from in Vec::from_iter(self.members[group].iter().copied().filter(|site| lost.contains(site))) {
                match self.target(group, Motive::Repair, Some(from), None) {
                    Ok(to) => self.shift(group, Some(from), Some(to)),
                    Err(obstacle) if counts(&obstacle) => drop(groups.insert(group)),
                    Err(_) => {}
                }
            }
        }
        groups
    }
}

/// Edits of the file.
impl Planner<'_> {
    /// Follows changed numbers of replicas, and empties the nodes that are no longer eligible.
    pub(super) fn follow_file(&mut self) {
        for (group, voters) in self.automatic() {
            let cause = format!("the file asks for {}", count_of(voters, "replica"));
            while self.members[group].len() > voters && self.has_leader(group, Motive::Resize) {
                self.add(group, Motive::Resize, self.most_dispensable(group), None, cause.clone());
            }
            // A closing shard needs no new replicas while its old ones work.
            let is_closing = self.shards[group].closing;
            let mut drained = self.members[group].clone();
            drained.retain(|site| !(self.is_eligible(*site) || is_closing && self.facts.nodes[*site].works()));
            drained.compact_sort_by_key(|site| (!self.is_joiner(group, *site), self.facts.nodes[*site].works()));
            for site in drained {
                self.replace(group, Motive::Drain, Some(site), self.cause_of_drain(site));
            }
            while !is_closing
                && self.members[group].len() < voters
                && self.replace(group, Motive::Resize, None, cause.clone())
            {}
        }
    }

    fn cause_of_drain(&self, site: SiteIndex) -> String {
        let what = if self.records[site].leaving { "was removed from the file" } else { "has no capacity" };
        format!("{} {what}", self.name(site))
    }

    /// The member to drop. No working one goes while another does not work (A10).
    fn most_dispensable(&self, group: GroupIndex) -> Option<SiteIndex> {
        let voters = &self.members[group];
        voters.iter().copied().max_by_key(|site| {
            let is_broken = !self.member_works(group, *site) && !planted::is(Bug::WorkingReplicaDropped);
            let is_down = !self.facts.nodes[*site].works() && is_broken;
            let is_joiner = self.is_joiner(group, *site);
            let breach = self.layout.breach(self.limits_of(group), voters, Some(*site), *site);
            let relief = self.layout.relief(*site);
            (is_broken && is_joiner, is_down, is_broken, is_joiner, !self.is_eligible(*site), breach, relief)
        })
    }

    /// Whether the member stores the group's writes, or is on its way to that.
    fn member_works(&self, group: GroupIndex, site: SiteIndex) -> bool {
        let facts = &self.facts.groups[group];
        let keeps_up = match facts.joiner_on(self.name(site)) {
            Some(joiner) => !joiner.is_stalled,
            None => self.shards[group].replica_on(self.name(site)).is_none_or(|it| facts.able.contains(&it.id)),
        };
        keeps_up && self.facts.nodes[site].works()
    }
}

/// The spread.
impl Planner<'_> {
    /// Moves voters that share a zone or host with too many others, or leave the leader zones without one.
    pub(super) fn spread(&mut self) {
        for (group, _) in self.automatic() {
            while self.is_calm(group) && self.spread_one(group) {}
        }
    }

    fn spread_one(&mut self, group: GroupIndex) -> bool {
        let voters = &self.members[group];
        let breach = |site: &SiteIndex| {
            (self.layout.breach(self.limits_of(group), voters, Some(*site), *site), self.layout.relief(*site), *site)
        };
        let mut breaches: Vec<_> = voters.iter().map(breach).filter(|it| it.0 != Breach::default()).collect();
        breaches.retain(|(.., from)| !self.is_paused(Some(*from)));
        breaches.sort_unstable();
        let mut first_obstacle = None;
        for (breach, _, from) in breaches.into_iter().rev() {
            match self.target(group, Motive::Spread, Some(from), Some(breach)) {
                Ok(to) => {
                    self.add(group, Motive::Spread, Some(from), Some(to), self.cause_of_spread(breach, from));
                    return true;
                }
                Err(obstacle) => drop(first_obstacle.get_or_insert(obstacle)),
            }
        }
        if let Some(obstacle) = first_obstacle {
            self.obstacles.push((group, Motive::Spread, obstacle));
        }
        false
    }

    fn cause_of_spread(&self, breach: Breach, from: SiteIndex) -> String {
        match breach {
            Breach { crowds_zone: true, .. } => format!("too many voters share the zone of {}", self.name(from)),
            Breach { crowds_host: true, .. } => format!("too many voters share the host of {}", self.name(from)),
            Breach { .. } => "no voter is in a leader zone".to_owned(),
        }
    }
}

/// Targets.
impl Planner<'_> {
    /// Whether the group can change its members. Otherwise this records why not (A2).
    fn has_leader(&mut self, group: GroupIndex, motive: Motive) -> bool {
        let has_leader = self.facts.groups[group].leader.is_some();
        if !has_leader {
            let removed = self.members[group].iter().filter(|site| self.records[**site].leaving);
            let back =
                named(removed.map(|site| self.name(*site))).map(|nodes| format!("put {nodes} back in the file, and "));
            let reason = format!(
                "it has no leader. Start its nodes; if their disks are lost, {}run `pontoon recover --in-place`",
                back.unwrap_or_default()
            );
            self.obstacles.push((group, motive, Obstacle::Blocked(reason)));
        }
        has_leader
    }

    /// Plans a new replica, in place of one or in addition. Otherwise this records why not.
    fn replace(&mut self, group: GroupIndex, motive: Motive, from: Option<SiteIndex>, cause: String) -> bool {
        if !self.has_leader(group, motive) {
            return false;
        }
        match self.target(group, motive, from, None) {
            Ok(to) => self.add(group, motive, from, Some(to), cause),
            Err(obstacle) => {
                self.obstacles.push((group, motive, obstacle));
                return false;
            }
        }
        true
    }

    /// The best node for a replica. With `to_mend`, it must break less than that.
    pub(super) fn target(
        &self,
        group: GroupIndex,
        motive: Motive,
        from: Option<SiteIndex>,
        to_mend: Option<Breach>,
    ) -> Result<SiteIndex, Obstacle> {
        let mut sites = self.fit_targets(group, motive, from, to_mend)?;
        let seed = self.shards[group].id.0;
        sites.sort_by_cached_key(|(breach, site)| {
            let has_failed = self.facts.nodes[*site].has_failed;
            (*breach, has_failed, self.layout.cost(*site), self.fitness[*site], shuffled(seed, *site))
        });
        let best_first = || sites.iter().map(|(_, site)| *site);
        if let Some(site) = best_first().find(|site| self.has_room(*site, group, motive, from)) {
            return Ok(site);
        }
        let is_replacement = from.is_some_and(|from| self.is_departing(from));
        let successors = if is_replacement { self.successors(&Vec::from_iter(best_first())) } else { Vec::new() };
        let successor = best_first().find(|site| successors.contains(site) && self.has_room_as_successor(*site, group));
        successor.ok_or_else(|| self.no_room(group, best_first()))
    }

    /// The nodes that keep the spread and are fit enough for the move, each with the rules that it would still break.
    fn fit_targets(
        &self,
        group: GroupIndex,
        motive: Motive,
        from: Option<SiteIndex>,
        to_mend: Option<Breach>,
    ) -> Result<Vec<(Breach, SiteIndex)>, Obstacle> {
        let limits = self.limits_of(group);
        let admitted = |site| Some((self.layout.admits(limits, &self.members[group], from, site)?, site));
        let mut sites: Vec<(Breach, SiteIndex)> = self.layout.eligible().filter_map(admitted).collect();
        sites.retain(|(breach, _)| to_mend.is_none_or(|old| *breach < old));
        let Some((fitness, fittest)) = sites.iter().map(|(_, site)| (self.fitness[*site], *site)).min() else {
            let reason = format!("no other node keeps the voters spread. Add one{}", self.in_zones(from));
            return Err(Obstacle::Blocked(reason));
        };
        let worst = self.worst_fitness(motive, from);
        if fitness > worst {
            let node = &self.facts.nodes[fittest];
            let reason = format!("no node can take the replica now: {}", self.fitness_of(fittest).1);
            return Err(match () {
                () if node.disk_is_full => Obstacle::NoRoom(reason),
                () if fitness == Fitness::Expected && node.responds => Obstacle::Passing(reason),
                () => Obstacle::Blocked(reason),
            });
        }
        sites.retain(|(_, site)| self.fitness[*site] <= worst);
        // Only a move that is needed goes to a failed target, as a last resort.
        sites.retain(|(_, site)| motive.is_needed() || !self.facts.nodes[*site].has_failed);
        if sites.is_empty() {
            return Err(Obstacle::Passing("its possible targets rest for an hour after a stalled copy".to_owned()));
        }
        Ok(sites)
    }

    fn no_room(&self, group: GroupIndex, targets: impl Iterator<Item = SiteIndex>) -> Obstacle {
        let bytes = size(self.facts.groups[group].bytes);
        Obstacle::NoRoom(format!("no node{} has room for {bytes}. Add one, or raise the limit", self.in_zones(targets)))
    }

    /// Like ` in eu-1a, eu-1b`, or nothing without zones.
    fn in_zones(&self, sites: impl IntoIterator<Item = SiteIndex>) -> String {
        let zones: BTreeSet<&String> = sites.into_iter().filter_map(|site| self.records[site].zone.as_ref()).collect();
        named(zones).map(|zones| format!(" in {zones}")).unwrap_or_default()
    }
}
