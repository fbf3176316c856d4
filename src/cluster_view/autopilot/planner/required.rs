//! The moves that a dead node, the file or the spread requires.

use std::collections::BTreeSet;

use super::super::history::STALLED_AFTER;
use super::{Obstacle, Planner, Standing};
use crate::planted::{self, Bug};
use crate::protocol::prose::{count_of, named, size};
use crate::topology::ShardId;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::placement::{Breach, shuffled};

impl Planner<'_> {
    /// Replaces the replicas of dead nodes, and the targets of stalled moves.
    pub(super) fn repair(&mut self) {
        let mut groups: Vec<usize> = self.automatic().map(|(group, _)| group).collect();
        groups.sort_by_key(|group| (*group > 0, self.facts.groups[*group].able.len()));
        let outage = self.outage();
        for group in groups {
            self.abandon_unfit_target(group);
            let (shard, facts) = (&self.catalog.shards[group], &self.facts.groups[group]);
            let joiner = |site: usize| facts.joiners.iter().find(|it| it.replica.node == *self.name(site));
            // A node that is not eligible is drained, which neither a pause nor an outage delays.
            let eligible = self.members[group].iter().copied().filter(|site| self.layout.sites[*site].capacity > 0);
            let mut failed: Vec<(usize, Motive, bool)> = eligible
                .filter_map(|site| match joiner(site) {
                    joiner if self.is_dead(site) => Some((site, Motive::Repair, joiner.is_some())),
                    joiner => joiner?.is_stalled.then_some((site, Motive::Retry, true)),
                })
                .collect();
            failed.sort_by_key(|(.., is_joiner)| !is_joiner);
            for (site, motive, _) in failed {
                let cause = match motive {
                    Motive::Repair => self.silent_for(site),
                    _ => format!(
                        "the copy to {} got no further for {} min",
                        self.name(site),
                        STALLED_AFTER.as_secs() / 60
                    ),
                };
                let obstacle = if self.is_paused(None) {
                    Obstacle::Passing("the autopilot is paused".to_owned())
                } else if self.is_paused(Some(site)) {
                    Obstacle::Passing(format!("{} is paused", self.name(site)))
                } else if !self.has_leader(group, motive) || self.undo(group, &cause) == Some(site) {
                    continue;
                } else if let Some(outage) = outage.as_ref().filter(|_| shard.id != ShardId::CATALOG) {
                    Obstacle::Blocked(outage.clone())
                } else {
                    self.replace(group, motive, Some(site), cause);
                    continue;
                };
                self.obstacles.push((group, motive, obstacle));
            }
        }
    }

    /// Ends a move whose target is no longer eligible. No other change of the group can start before that.
    fn abandon_unfit_target(&mut self, group: usize) {
        let is_unfit = |site: &usize| self.layout.sites[*site].capacity == 0 && self.is_joiner(group, *site);
        let is_surplus = Some(self.members[group].len()) > self.catalog.shards[group].settings.automatic_voters;
        if let Some(site) = self.members[group].iter().copied().find(is_unfit).filter(|_| !is_surplus) {
            let cause = self.unfit_cause(site);
            if self.is_paused(None) || self.undo(group, &cause).is_none() {
                self.replace(group, Motive::Drain, Some(site), cause);
            }
        }
    }

    fn unfit_cause(&self, site: usize) -> String {
        let what = if self.records[site].leaving { "was removed from the file" } else { "has no capacity" };
        format!("{} {what}", self.name(site))
    }

    /// Why no data is repaired now, if so many hosts are silent that it may be a partition (A4).
    fn outage(&self) -> Option<String> {
        let used =
            || self.layout.sites.iter().zip(&self.facts.nodes).filter(|(it, _)| it.replicas > 0 && it.capacity > 0);
        let hosts: BTreeSet<usize> = used().map(|(site, _)| site.host).collect();
        let silent: BTreeSet<usize> = used().filter(|(_, node)| !node.is_heard).map(|(site, _)| site.host).collect();
        let (silent, hosts) = (silent.len(), hosts.len());
        (silent > 1 && silent * 4 > hosts && !planted::is(Bug::RepairDuringPartition)).then(|| {
            format!("{silent} of {hosts} hosts are silent, which may be a partition. If their nodes are gone, remove them from the file")
        })
    }

    /// Takes back the group's move, if it is still copying and the old voter can stay. Returns its target.
    fn undo(&mut self, group: usize, cause: &str) -> Option<usize> {
        let (shard, facts) = (&self.catalog.shards[group], &self.facts.groups[group]);
        let may_stay = |site: &usize| {
            self.facts.nodes[*site].is_heard && self.layout.sites[*site].capacity > 0 && !self.is_paused(Some(*site))
        };
        let old = shard
            .leaving
            .iter()
            .filter(|it| facts.votes(it.id))
            .filter_map(|it| self.layout.site(&it.node))
            .find(may_stay)?;
        // With several new replicas, it is not known which one replaces the old voter.
        let ([joiner], Some(_), None) = (&facts.joiners[..], &facts.leader, self.last_moves[group]) else {
            return None;
        };
        let new = self.layout.site(&joiner.replica.node)?;
        self.add(group, Motive::Undo, (Some(new), Some(old)), cause.to_owned());
        Some(new)
    }

    /// Follows changed numbers of replicas, and empties the nodes that are no longer eligible.
    pub(super) fn follow_file(&mut self) {
        for (group, voters) in self.automatic() {
            let cause = format!("the file asks for {}", count_of(voters, "replica"));
            while self.members[group].len() > voters && self.has_leader(group, Motive::Resize) {
                self.add(group, Motive::Resize, (self.most_dispensable(group), None), cause.clone());
            }
            // A closing shard needs no new replicas while its old ones work.
            let is_closing = self.catalog.shards[group].closing;
            let mut unfit = self.members[group].clone();
            unfit.retain(|site| {
                self.layout.sites[*site].capacity == 0 && !(is_closing && self.facts.nodes[*site].is_heard)
            });
            unfit.sort_by_key(|site| (!self.is_joiner(group, *site), self.facts.nodes[*site].is_heard));
            for site in unfit {
                self.replace(group, Motive::Drain, Some(site), self.unfit_cause(site));
            }
            while !is_closing
                && self.members[group].len() < voters
                && self.replace(group, Motive::Resize, None, cause.clone())
            {}
        }
    }

    pub fn is_joiner(&self, group: usize, site: usize) -> bool {
        self.facts.groups[group].joiners.iter().any(|joiner| joiner.replica.node == *self.name(site))
    }

    fn most_dispensable(&self, group: usize) -> Option<usize> {
        let voters = &self.members[group];
        voters.iter().copied().max_by_key(|site| {
            let breach = self.layout.breach(self.limits_of(group), voters, Some(*site), *site);
            let is_unfit = self.layout.sites[*site].capacity == 0;
            (
                self.is_joiner(group, *site),
                !self.facts.nodes[*site].is_heard,
                is_unfit,
                breach,
                self.layout.relief(*site),
            )
        })
    }

    /// Moves voters that share a zone or host with too many others, or leave the leader zones without one.
    pub(super) fn spread(&mut self) {
        for (group, _) in self.automatic() {
            while self.is_calm(group) && self.spread_one(group) {}
        }
    }

    fn spread_one(&mut self, group: usize) -> bool {
        let (limits, voters) = (self.limits_of(group), &self.members[group]);
        let breach =
            |site: &usize| (self.layout.breach(limits, voters, Some(*site), *site), self.layout.relief(*site), *site);
        let mut breaches: Vec<_> = voters.iter().map(breach).filter(|it| it.0 != Breach::default()).collect();
        breaches.sort_unstable();
        let mut first_obstacle = None;
        for (breach, _, from) in breaches.into_iter().rev().filter(|(.., from)| !self.is_paused(Some(*from))) {
            match self.target(group, Motive::Spread, Some(from), Some(breach)) {
                Ok(to) => {
                    let cause = match breach {
                        Breach { crowds_zone: true, .. } => {
                            format!("too many voters share the zone of {}", self.name(from))
                        }
                        Breach { crowds_host: true, .. } => {
                            format!("too many voters share the host of {}", self.name(from))
                        }
                        Breach { .. } => "no voter is in a leader zone".to_owned(),
                    };
                    self.add(group, Motive::Spread, (Some(from), Some(to)), cause);
                    return true;
                }
                Err(obstacle) => drop(first_obstacle.get_or_insert(obstacle)),
            }
        }
        self.obstacles.extend(first_obstacle.map(|obstacle| (group, Motive::Spread, obstacle)));
        false
    }

    /// Whether the group can change its members. Otherwise this records why not (A2).
    fn has_leader(&mut self, group: usize, motive: Motive) -> bool {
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
    fn replace(&mut self, group: usize, motive: Motive, from: Option<usize>, cause: String) -> bool {
        if !self.has_leader(group, motive) {
            return false;
        }
        match self.target(group, motive, from, None) {
            Ok(to) => self.add(group, motive, (from, Some(to)), cause),
            Err(obstacle) => {
                self.obstacles.push((group, motive, obstacle));
                return false;
            }
        }
        true
    }

    /// The worst standing that a move's target may have. A shard that lacks a voter does not wait for a better node.
    pub(super) fn patience(&self, motive: Motive, from: Option<usize>) -> Standing {
        let is_urgent = motive <= Motive::Retry || from.is_some_and(|from| !self.facts.nodes[from].is_heard);
        if is_urgent { Standing::Ready } else { Standing::Expected }
    }

    /// The best node for a replica. With `to_mend`, it must break less than that.
    pub(super) fn target(
        &self,
        group: usize,
        motive: Motive,
        from: Option<usize>,
        to_mend: Option<Breach>,
    ) -> Result<usize, Obstacle> {
        let (limits, voters, facts) = (self.limits_of(group), &self.members[group], &self.facts.groups[group]);
        let admitted = |site| Some((self.layout.admits(limits, voters, from, site)?, site));
        let mut sites: Vec<(Breach, usize)> = self.layout.eligible().filter_map(admitted).collect();
        sites.retain(|(breach, _)| to_mend.is_none_or(|old| *breach < old));
        if sites.is_empty() {
            let reason = format!("no other node keeps the voters spread. Add one{}", self.in_zones(from));
            return Err(Obstacle::Blocked(reason));
        }
        let nearest = sites.iter().map(|(_, site)| (self.standings[*site], *site)).min().expect("there is one");
        if nearest.0 > self.patience(motive, from) {
            let reason = format!("no node can take the replica now: {}", self.judge(nearest.1).1);
            let is_passing = nearest.0 == Standing::Expected && self.facts.nodes[nearest.1].responds;
            return Err(if is_passing { Obstacle::Passing(reason) } else { Obstacle::Blocked(reason) });
        }
        sites.retain(|(_, site)| self.standings[*site] <= self.patience(motive, from));
        // Only a move that is needed goes to a failed target, as a last resort.
        sites.retain(|(_, site)| motive < Motive::Spread || !self.facts.nodes[*site].has_failed);
        if sites.is_empty() {
            return Err(Obstacle::Passing("its possible targets rest for an hour after a stalled copy".to_owned()));
        }
        let seed = self.catalog.shards[group].id.0;
        let rank = |(breach, site): &&(Breach, usize)| {
            let (has_failed, cost) = (self.facts.nodes[*site].has_failed, self.layout.cost(*site));
            (*breach, has_failed, cost, self.standings[*site], shuffled(seed, *site))
        };
        let best = sites.iter().filter(|(_, site)| self.has_room(*site, group, motive)).min_by_key(rank);
        best.map(|(_, site)| *site).ok_or_else(|| {
            let (zones, bytes) = (self.in_zones(sites.iter().map(|(_, site)| *site)), size(facts.bytes));
            Obstacle::NoRoom(format!("no node{zones} has room for {bytes}. Add one, or raise the limit"))
        })
    }

    /// Like ` in eu-1a, eu-1b`, or nothing without zones.
    pub fn in_zones(&self, sites: impl IntoIterator<Item = usize>) -> String {
        let zones: BTreeSet<&String> = sites.into_iter().filter_map(|site| self.records[site].zone.as_ref()).collect();
        named(zones).map(|zones| format!(" in {zones}")).unwrap_or_default()
    }

    /// The automatic shards whose replicas on these nodes would find no room elsewhere.
    pub fn without_room_after_losing(mut self, lost: &[usize]) -> BTreeSet<usize> {
        lost.iter().for_each(|site| self.standings[*site] = Standing::Barred);
        let mut groups = BTreeSet::new();
        for (group, _) in self.automatic() {
            for from in Vec::from_iter(self.members[group].iter().copied().filter(|site| lost.contains(site))) {
                match self.target(group, Motive::Repair, Some(from), None) {
                    Ok(to) => self.shift(group, Some(from), Some(to)),
                    Err(Obstacle::NoRoom(_)) => drop(groups.insert(group)),
                    Err(_) => {}
                }
            }
        }
        groups
    }
}
