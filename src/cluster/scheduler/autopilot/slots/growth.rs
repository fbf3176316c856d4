//! Adds a shard when shards are too large or too busy, and gives a shard with an oversized slot more of its nodes. Shards are never
//! removed, because a lull would undo the growth.
//!
//! The planner chooses a new shard's slots itself. An edit would give away the shortest ranges first, which are those
//! that balancing has placed, and the check for room needs the real size.
//!
//! A shard is added for load only if the limited shard's node has idle threads, and no slot has over half of its load.

use std::cmp::Reverse;

use typed_index_collections::{TiVec, ti_vec};

use super::moves::PIECE;
use super::shares::Share;
use super::{Inputs, Outcome, Proposal};
use crate::protocol::prose::{count_of, named, size};
use crate::protocol::reports::slots::Measure;
use crate::topology::assignment::TargetRange;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::catalog::slots::SlotChange;
use crate::topology::compact::CompactSort;
use crate::topology::config::PlacementConfig;
use crate::topology::placement::{Avoidance, SiteIndex};
use crate::topology::{SLOT_COUNT, ShardId};

/// A new shard has weight 1, and must get at least half of the mean share.
const MEAN_WEIGHT_MAX: u64 = 2;

impl Inputs<'_> {
    /// `[placement]`, if it allows another shard now.
    fn may_grow(&self) -> Option<PlacementConfig> {
        let has_room = |it: &PlacementConfig| it.max_shards.is_some_and(|most| self.catalog.open_shard_count() < most);
        self.catalog.measured_placement().filter(has_room).filter(|_| self.history.may_grow())
    }

    /// A slot that is too large for any shard does not count: more shards would not help.
    pub(super) fn grow_by_size(&self) -> Outcome {
        let Some(placement) = self.may_grow() else { return Ok(None) };
        let limit_bytes = placement.shard_bytes_max();
        let sizes = (0..SLOT_COUNT as u16).map(|slot| self.shares.bytes.at(slot) as u64);
        let bytes: u64 = sizes.filter(|bytes| *bytes <= limit_bytes).sum();
        let mean_bytes = bytes / self.shares.all.len().max(1) as u64;
        if mean_bytes <= limit_bytes {
            return Ok(None);
        }
        self.add_shard(
            placement,
            format!("the mean shard has {}, and `shard_size` is {}", size(mean_bytes), size(limit_bytes)),
        )
    }

    /// Called only if no slots can move.
    pub(super) fn grow_by_load(&self) -> Outcome {
        let Some(placement) = self.may_grow() else { return Ok(None) };
        let mut limited = self.shares.all.iter().filter(|share| self.history.is_cpu_limited(share.shard.id));
        match limited.find(|share| self.shares.dominant_slot(share, Measure::Load).is_none()) {
            Some(share) => {
                self.add_shard(placement, format!("{} has needed more than one CPU for 10 min", share.shard.name))
            }
            None => Ok(None),
        }
    }

    fn add_shard(&self, placement: PlacementConfig, reason: String) -> Outcome {
        let weights: u64 = self.shares.all.iter().map(|share| u64::from(share.shard.settings.weight)).sum();
        if weights > MEAN_WEIGHT_MAX * self.shares.all.len() as u64 {
            return Err(
                "a new shard is needed, but its weight of 1 would get it too few slots. Lower the other weights",
            );
        }
        let layout = self.planner.layout();
        let mut slots = Vec::new();
        let mut bytes = 0;
        let mut given_bytes: TiVec<SiteIndex, u64> = ti_vec![0; layout.sites.len()];
        for share in &self.shares.all {
            let given = self.contribution(share, weights + 1);
            let of_shard = given.iter().map(|range| self.shares.bytes.sum(range)).sum::<f64>() as u64;
            for site in layout.sites_of(&share.shard.replicas) {
                given_bytes[site] += of_shard;
            }
            bytes += of_shard;
            slots.extend(given);
        }
        let largest_bytes = slots.iter().map(|range| self.shares.largest_slot_bytes(range)).max().unwrap_or(0);
        let avoidance = |site| {
            let can_take =
                self.planner.can_take_slots(site, bytes - given_bytes[site], largest_bytes.min(given_bytes[site]));
            if can_take { Avoidance::None } else { Avoidance::NoRoom }
        };
        let sites = layout.choose(placement.replicas, self.catalog.next_shard.0, avoidance);
        if sites.len() < placement.replicas || sites.iter().any(|site| avoidance(*site) != Avoidance::None) {
            return Err("a new shard is needed, but too few nodes are fit and have room. Add one");
        }
        let name = self.catalog.fresh_shard_names(&[]).next().expect("there is no end of names");
        let nodes = layout.names(&sites);
        let change = format!("new shard on {}", named(&nodes).unwrap_or_default());
        let decisions = vec![self.decision(Motive::Grow, &name, change, bytes, reason)];
        Ok(Some(Proposal { change: SlotChange::AddShard { name, nodes, slots }, decisions }))
    }

    /// The slots that a shard gives to a new one, from the ends of its longest ranges. It keeps its hot and huge ones.
    fn contribution(&self, share: &Share<'_>, weights_after: u64) -> Vec<TargetRange> {
        let mut ranges = share.ranges.clone();
        ranges.compact_sort_by_key(|range| Reverse(range.slot_count()));
        let count = u64::from(ranges.iter().map(TargetRange::slot_count).sum::<u32>()) / weights_after;
        let part_max = (PIECE / weights_after as f64).max(2.0 / SLOT_COUNT as f64);
        let is_small = |slot: &u16| {
            [Measure::Size, Measure::Load].into_iter().all(|it| self.shares.of_slot(*slot, it) <= part_max)
        };
        let slots = ranges.iter().flat_map(|range| (range.first..=range.last).rev()).filter(is_small);
        let slots = Vec::from_iter(slots.take(count as usize));
        let range =
            |run: &[u16]| TargetRange { first: run[run.len() - 1], last: run[0], shard: self.catalog.next_shard };
        slots.chunk_by(|one, next| *one == next + 1).map(range).collect()
    }

    /// `bulks` has how many replicas each share should count as.
    pub(super) fn weigh(&self, bulks: &[(ShardId, f64)]) -> Option<Proposal> {
        let mut all = self.shares.all.iter().zip(bulks);
        let (share, (shard, exact)) =
            all.find(|(_, (shard, bulk))| self.history.is_bulk_due(self.catalog, *shard, *bulk))?;
        let bulk = exact.round() as u32;
        let change = format!("each replica counts as {}", count_of(bulk as usize, "replica"));
        let decisions =
            vec![self.decision(Motive::Weigh, &share.shard.name, change, 0, self.shares.report(share).text())];
        Some(Proposal { change: SlotChange::Weigh { shard: *shard, bulk }, decisions })
    }
}
