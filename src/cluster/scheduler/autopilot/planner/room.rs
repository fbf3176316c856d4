//! Whether a node has room for a replica.
//!
//! A node that gains data keeps some headroom, with one exception: the *successor* of a node may become as full as that node was.
//! Successors are recognized by their replicas and the logged decisions, so that a replacement survives a change of the planner.
//!
//! Without that exception, a node above the usual headroom could never be replaced by an equal one. A node that got
//! replicas by balancing may become only a tenth fuller than the fullest other node, or a shrinking cluster would fill
//! it.

use std::cmp::Reverse;

use super::super::facts::{GroupIndex, NodeFacts};
use super::{Fitness, Planner};
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::FREE_COPY_BYTES;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::compact::CompactSort;
use crate::topology::config::CATALOG_NAME;
use crate::topology::placement::{Avoidance, SiteIndex};
use crate::topology::{NodeName, ReplicaId, ShardId};

/// A node that gains data stays below this part of its limit.
const FILLED_PERCENT_MAX: u64 = 80;
/// The same for a repair. A node above it gives replicas away.
pub(super) const FULL_PERCENT: u64 = 90;
/// The same for a successor. A node at its limit holds a little more than that, and equal nodes are not exactly equally full.
const SUCCESSOR_PERCENT_MAX: u64 = 110;
/// A successor has at least this part of its predecessor's limit. Equal machines report slightly different amounts of memory.
const EQUAL_PERCENT_MIN: u64 = 99;

/// A node's data.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeSpace {
    /// Planned moves and moves in progress count at both ends (A7).
    peak_bytes: u64,
    /// Once all of them are done.
    end_bytes: u64,
    /// Like `end_bytes`, but from the sizes of the shards, which are known even if the node is silent.
    assigned_bytes: u64,
    disk_room_bytes: u64,
    /// Zero means no limit.
    limit_bytes: u64,
    /// Its oldest replica of a data shard. A shard's first replicas count as older than all others.
    oldest: Option<ReplicaId>,
    newest: Option<ReplicaId>,
    /// How many the catalog lists.
    replicas: usize,
}

impl NodeSpace {
    pub fn of(node: &NodeFacts) -> Self {
        Self {
            peak_bytes: node.data_bytes,
            end_bytes: node.data_bytes,
            assigned_bytes: 0,
            disk_room_bytes: node.disk_room_bytes.unwrap_or(u64::MAX),
            limit_bytes: node.limit_bytes,
            oldest: None,
            newest: None,
            replicas: 0,
        }
    }

    pub const fn take(&mut self, bytes: u64) {
        self.assigned_bytes += bytes;
        self.expect(bytes);
    }

    pub const fn give(&mut self, bytes: u64) {
        self.assigned_bytes -= bytes;
        self.release(bytes);
    }

    const fn expect(&mut self, bytes: u64) {
        self.peak_bytes += bytes;
        self.end_bytes += bytes;
        self.disk_room_bytes = self.disk_room_bytes.saturating_sub(bytes);
    }

    const fn release(&mut self, bytes: u64) {
        self.end_bytes = self.end_bytes.saturating_sub(bytes);
    }

    /// How far its data ends above the size at which it gives replicas away.
    pub fn excess_bytes(&self) -> u64 {
        if self.limit_bytes == 0 { 0 } else { self.end_bytes.saturating_sub(part(self.limit_bytes, FULL_PERCENT)) }
    }

    fn holds(&self, bytes: u64, percent: u64) -> bool {
        self.limit_bytes == 0 || bytes <= part(self.limit_bytes, percent)
    }
}

fn part(bytes: u64, percent: u64) -> u64 {
    (u128::from(bytes) * u128::from(percent) / 100) as u64
}

impl Planner<'_> {
    /// Counts the catalog's replicas, and the moves in progress.
    pub(super) fn count_replicas(&mut self) {
        for (shard, group) in self.catalog.shards.iter().zip(&self.facts.groups) {
            for replica in shard.replicas.iter().filter(|_| shard.id != ShardId::CATALOG) {
                let Some(site) = self.layout.site(&replica.node) else { continue };
                let age = if shard.birth.contains(replica) { ReplicaId(0) } else { replica.id };
                let space = &mut self.spaces[site];
                space.assigned_bytes += group.bytes;
                space.replicas += 1;
                space.oldest = Some(space.oldest.map_or(age, |oldest| oldest.min(age)));
                space.newest = space.newest.max(Some(age));
            }
            for joiner in group.joiners.iter().filter(|_| !planted::is(Bug::RoomIgnoresMoves)) {
                let Some(site) = self.layout.site(&joiner.replica.node) else { continue };
                self.spaces[site].expect(group.bytes.saturating_sub(joiner.held_bytes));
            }
            for site in self.layout.sites_of(&shard.leaving) {
                self.spaces[site].release(group.bytes);
            }
        }
    }

    /// Whether the node keeps its headroom if it takes the group's replica.
    pub(super) fn has_room(&self, site: SiteIndex, group: GroupIndex, motive: Motive, from: Option<SiteIndex>) -> bool {
        let facts = &self.facts.groups[group];
        let leaving = &self.shards[group].leaving;
        if leaving.iter().any(|it| it.node == *self.name(site) && facts.votes(it.id)) {
            return true;
        }
        let space = &self.spaces[site];
        let is_urgent = self.restores_voter(motive, from);
        let percent = if is_urgent { FULL_PERCENT } else { FILLED_PERCENT_MAX };
        let bytes = space.peak_bytes + facts.bytes;
        let fits_by_evicting = || self.is_cache() || space.holds(self.facts.unevictable_part_of(bytes), percent);
        let fits =
            facts.bytes == 0 || space.holds(bytes, percent) || (is_urgent || motive.is_ordered()) && fits_by_evicting();
        fits && facts.bytes < space.disk_room_bytes
    }

    /// Whether a node's replicas may grow by `bytes`, while it holds `doubled_bytes` twice.
    /// A node without capacity may, because it has replicas only if they are pinned.
    pub fn can_take_slots(&self, site: SiteIndex, bytes: u64, doubled_bytes: u64) -> bool {
        let space = &self.spaces[site];
        let end_bytes = space.peak_bytes + bytes;
        let fits_at_end = bytes == 0 || space.holds(end_bytes, FILLED_PERCENT_MAX);
        let fits_meanwhile = doubled_bytes <= FREE_COPY_BYTES || space.holds(end_bytes + doubled_bytes, FULL_PERCENT);
        let fits = self.is_cache() || fits_at_end && fits_meanwhile;
        fits && bytes + doubled_bytes < space.disk_room_bytes
            && !self.records[site].leaving
            && self.health_of(site).0 == Fitness::Fit
    }

    /// Whether a successor can take the group's replica.
    pub(super) fn has_room_as_successor(&self, site: SiteIndex, group: GroupIndex) -> bool {
        let bytes = self.facts.groups[group].bytes;
        let space = &self.spaces[site];
        space.holds(space.assigned_bytes + bytes, SUCCESSOR_PERCENT_MAX) && bytes < space.disk_room_bytes
    }

    /// The nodes that replace the removed and dead ones, one for one. Each is as large as those, and has only replicas that are newer
    /// than theirs. Together they can hold all that those have left. Empty if the cluster shrinks instead. The `targets` of
    /// the move at hand are considered first.
    pub(super) fn successors(&self, targets: &[SiteIndex]) -> Vec<SiteIndex> {
        let (mut departing, mut staying): (Vec<_>, Vec<_>) =
            self.spaces.keys().partition(|site| self.is_departing(*site));
        departing.retain(|site| self.spaces[*site].newest.is_some() && !self.is_pinned_only(*site));
        // The limit of a silent node is unknown.
        let usual_limit = staying.iter().map(|site| &self.spaces[*site]).filter(|it| it.newest.is_some());
        let usual_limit = usual_limit.map(|it| it.limit_bytes).filter(|bytes| *bytes > 0).min().unwrap_or(0);
        let limit_of = |site: &SiteIndex| match self.spaces[*site].limit_bytes {
            0 => usual_limit,
            bytes => bytes,
        };
        let limit_needed = part(departing.iter().map(limit_of).max().unwrap_or(0), EQUAL_PERCENT_MIN);
        let newest = departing.iter().filter_map(|site| self.spaces[*site].newest).max();
        staying.retain(|site| {
            let space = &self.spaces[*site];
            space.limit_bytes >= limit_needed && space.oldest.is_none_or(|oldest| Some(oldest) > newest)
        });
        staying.compact_sort_by_key(|site| {
            (!targets.contains(site), self.fitness[*site], self.spaces[*site].oldest.map(Reverse))
        });
        staying.truncate(departing.len());
        let bytes: u64 = staying.iter().chain(&departing).map(|site| self.spaces[*site].assigned_bytes).sum();
        let limit_bytes = staying.iter().map(|site| self.spaces[*site].limit_bytes).sum();
        let percent = if staying.iter().all(|site| self.has_only_inherited(*site)) {
            100
        } else {
            self.fullest_percent(&staying)
        };
        if bytes <= part(part(limit_bytes, percent), SUCCESSOR_PERCENT_MAX) { staying } else { Vec::new() }
    }

    /// Whether the logged decisions show that the node has got all its replicas because their nodes are departing.
    fn has_only_inherited(&self, site: SiteIndex) -> bool {
        let is_departing = |node: &NodeName| self.layout.site(node).is_some_and(|from| self.is_departing(from));
        let to_site = self.catalog.autopilot.log.iter().filter(|it| it.to.as_ref() == Some(self.name(site)));
        let of_data = to_site.filter(|it| it.shard.as_str() != CATALOG_NAME && it.motive.is_needed());
        of_data.filter(|it| it.from.as_ref().is_some_and(is_departing)).count() >= self.spaces[site].replicas
    }

    /// How full the fullest other node is, up to 100.
    fn fullest_percent(&self, except: &[SiteIndex]) -> u64 {
        let others = self.spaces.iter_enumerated().filter(|(site, _)| !except.contains(site));
        let percents = others.filter_map(|(_, space)| (space.assigned_bytes * 100).checked_div(space.limit_bytes));
        percents.max().unwrap_or(0).min(100)
    }

    pub(super) fn is_departing(&self, site: SiteIndex) -> bool {
        !self.is_eligible(site) || self.is_dead(site)
    }

    /// Whether the cluster may move none of the node's replicas.
    fn is_pinned_only(&self, site: SiteIndex) -> bool {
        let mut shards = self.catalog.data_shards().iter().filter(|shard| shard.settings.automatic_voters.is_some());
        shards.all(|shard| shard.replica_on(self.name(site)).is_none())
    }

    /// Whether the nodes are expected to be full.
    pub fn is_cache(&self) -> bool {
        self.catalog.memory.config.evicts_all_keys()
    }

    /// Takes the first members of a new shard back, so that they can be chosen again.
    pub fn clear(&mut self, group: GroupIndex) {
        for site in self.members[group].clone() {
            self.shift(group, Some(site), None);
        }
    }

    /// How badly a node suits new shards of this total size.
    pub fn avoidance(&self, site: SiteIndex, bytes: u64) -> Avoidance {
        let space = &self.spaces[site];
        let end_bytes = space.assigned_bytes + bytes;
        match () {
            () if !space.holds(end_bytes, 100) || bytes >= space.disk_room_bytes => Avoidance::NoRoom,
            () if self.fitness[site] != Fitness::Fit => Avoidance::Unfit,
            () if !space.holds(end_bytes, FILLED_PERCENT_MAX) => Avoidance::NoHeadroom,
            () => Avoidance::None,
        }
    }
}
