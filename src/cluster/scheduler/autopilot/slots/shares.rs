//! How much of the data and of the load each shard has, relative to its weight. In plans, slots count for their targets, so that a move is never
//! planned twice (S2).

use std::collections::BTreeMap;

use super::history::{Profile, SlotHistory};
use crate::protocol::reports::slots::{Measure, OversizedSlot, ShardShare};
use crate::topology::assignment::TargetRange;
use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, SLOT_COUNT, ShardId, ShardRecord, Slot};

/// Each shard counts as having its share of this much more data, so a small imbalance moves nothing. No move changes it.
/// Damping per slot would make moves of empty slots look like progress.
const DAMPING_BYTES: f64 = 256.0 * 1024.0 * 1024.0;
/// A shard that lacks more than this part of its share, compared with the median shard, is underfull.
pub(super) const UNDERFULL_BY: f64 = 0.25;
/// An uneven shard gives until it is down to this, so that the next small change does not make it uneven again.
pub(super) const EVEN_UP_TO: f64 = 1.1;
/// A shard with more than this multiple of its share is uneven.
pub(super) const UNEVEN_ABOVE: f64 = 1.2;
/// Load is not called uneven from fewer measurements.
const MEASUREMENTS_MIN: usize = 3;

/// Data and load, as parts of the cluster's or as multiples of a shard's share.
#[derive(Clone, Debug)]
pub(super) struct Amount {
    pub size: f64,
    /// One for each measurement.
    pub loads: Vec<f64>,
}

impl Amount {
    pub fn add(&mut self, other: &Self, factor: f64) {
        self.size += other.size * factor;
        for (load, other) in self.loads.iter_mut().zip(&other.loads) {
            *load += other * factor;
        }
    }

    pub fn mean_load(&self) -> f64 {
        self.loads.iter().sum::<f64>() / self.loads.len().max(1) as f64
    }

    /// The load that it has had in all measurements.
    fn lasting_load(&self) -> f64 {
        if self.loads.len() < MEASUREMENTS_MIN { 0.0 } else { self.loads.iter().copied().fold(f64::MAX, f64::min) }
    }

    pub fn excess(&self) -> f64 {
        self.size.max(self.lasting_load())
    }
}

#[derive(Clone, Debug)]
pub(super) struct Share<'a> {
    pub shard: &'a ShardRecord,
    /// Its weight, as a part of all.
    pub part: f64,
    pub ranges: Vec<TargetRange>,
    /// In multiples of its share.
    pub has: Amount,
}

impl Share<'_> {
    pub fn highest(&self) -> f64 {
        self.has.size.max(self.has.mean_load())
    }

    fn slots(&self) -> impl Iterator<Item = u16> {
        self.ranges.iter().flat_map(|range| range.first..=range.last)
    }
}

pub(super) struct Shares<'a> {
    /// The open shards with a weight above 0.
    pub all: Vec<Share<'a>>,
    pub bytes: &'a Profile,
    history: &'a SlotHistory,
    /// In a cache, sizes follow the nodes' memory, and no move would even them out. So all slots count as equally large.
    is_cache: bool,
    /// With [`DAMPING_BYTES`].
    pub total_bytes: f64,
    /// With the floor.
    total_work: Vec<f64>,
    /// The size and the load of the median shard, up to 1. One oversized slot leaves all other shards below their shares.
    median: [f64; 2],
}

impl<'a> Shares<'a> {
    /// `None` until the sizes are known.
    pub fn of(catalog: &'a Catalog, history: &'a SlotHistory, is_cache: bool) -> Option<Self> {
        Self::of_ranges(catalog, history, is_cache, &catalog.targets)
    }

    /// The shares by where the slots are now, which is what operators are shown.
    pub fn at_present(catalog: &'a Catalog, history: &'a SlotHistory, is_cache: bool) -> Option<Self> {
        let owned = catalog.slots.iter().map(|it| TargetRange { first: it.first, last: it.last, shard: it.owner });
        Self::of_ranges(catalog, history, is_cache, &Vec::from_iter(owned))
    }

    fn of_ranges(catalog: &'a Catalog, history: &'a SlotHistory, is_cache: bool, all: &[TargetRange]) -> Option<Self> {
        let bytes = history.bytes()?;
        let open = Vec::from_iter(catalog.data_shards().iter().filter(|it| !it.closing && it.settings.weight > 0));
        let weights: f64 = open.iter().map(|shard| f64::from(shard.settings.weight)).sum();
        let floor = f64::from(history.work_floor()) * open.len() as f64;
        let mut shares = Self {
            all: Vec::new(),
            bytes,
            history,
            is_cache,
            total_bytes: bytes.total() + DAMPING_BYTES,
            median: [0.0; 2],
            total_work: history.measurements().iter().map(|it| it.work.total().max(floor)).collect(),
        };
        let mut ranges: BTreeMap<ShardId, Vec<TargetRange>> = BTreeMap::new();
        for range in all {
            ranges.entry(range.shard).or_default().push(*range);
        }
        for shard in open {
            let part = f64::from(shard.settings.weight) / weights;
            let ranges = ranges.remove(&shard.id).unwrap_or_default();
            let mut has = Amount { size: shares.damping(), loads: vec![0.0; shares.total_work.len()] };
            for range in &ranges {
                has.add(&shares.amount(range), 1.0 / part);
            }
            shares.all.push(Share { shard, part, ranges, has });
        }
        shares.median = [shares.median_of(|has| has.size), shares.median_of(Amount::mean_load)];
        Some(shares)
    }

    fn damping(&self) -> f64 {
        if self.is_cache { 0.0 } else { DAMPING_BYTES / self.total_bytes }
    }

    fn median_of(&self, measure: fn(&Amount) -> f64) -> f64 {
        let mut all = Vec::from_iter(self.all.iter().map(|share| measure(&share.has)));
        all.compact_sort_by(f64::total_cmp);
        all.get(all.len().saturating_sub(1) / 2).map_or(0.0, |median| median.min(1.0))
    }

    /// How much of its share a shard lacks in size, or has lacked in load in all measurements. It is zero if the shard
    /// has enough of the other.
    pub fn lack(&self, share: &Share<'_>) -> f64 {
        if share.highest() > EVEN_UP_TO {
            return 0.0;
        }
        let loads = &share.has.loads;
        let peak_load = if loads.len() < MEASUREMENTS_MIN { 1.0 } else { loads.iter().copied().fold(0.0, f64::max) };
        (self.median[0] - share.has.size).max(self.median[1] - peak_load)
    }

    pub fn largest_slot_bytes(&self, range: &TargetRange) -> u64 {
        (range.first..=range.last).map(|slot| self.bytes.at(slot) as u64).max().unwrap_or(0)
    }

    /// The part of the cluster's data and load that these slots have.
    pub fn amount(&self, range: &TargetRange) -> Amount {
        let loads = self.history.measurements().iter().zip(&self.total_work);
        Amount {
            size: self.size(self.bytes.sum(range), f64::from(range.slot_count())),
            loads: loads.map(|(it, total)| it.work.sum(range) / total).collect(),
        }
    }

    fn size(&self, bytes: f64, slots: f64) -> f64 {
        if self.is_cache { slots / SLOT_COUNT as f64 } else { bytes / self.total_bytes }
    }

    /// One slot's part of the cluster's data, or its mean part of the load.
    pub fn of_slot(&self, slot: u16, measure: Measure) -> f64 {
        if measure == Measure::Size {
            return self.size(self.bytes.at(slot), 1.0);
        }
        let loads = self.history.measurements().iter().zip(&self.total_work);
        loads.map(|(it, total)| it.work.at(slot) / total).sum::<f64>() / self.total_work.len().max(1) as f64
    }

    /// The slot that has over half of a shard's data or load, if any.
    pub fn dominant_slot(&self, share: &Share<'_>, measure: Measure) -> Option<OversizedSlot> {
        let whole =
            share.part * if measure == Measure::Size { share.has.size - self.damping() } else { share.has.mean_load() };
        let number = share.slots().find(|slot| 2.0 * self.of_slot(*slot, measure) > whole)?;
        let slot = Slot::new(number)?;
        let cause = match measure {
            Measure::Size => self.history.cause(slot, |report| &report.large_keys),
            Measure::Load => self.history.cause(slot, |report| &report.busy_keys),
        };
        Some(OversizedSlot { slot, measure, percent: percent(self.of_slot(number, measure) / whole), cause })
    }

    pub fn report(&self, share: &Share<'_>) -> ShardShare {
        let is_busy = share.has.lasting_load() > UNEVEN_ABOVE || self.history.lacks_cpu_now(share.shard.id);
        let measures = [(Measure::Load, is_busy), (Measure::Size, share.has.size > UNEVEN_ABOVE)];
        let mut uneven = measures.into_iter().filter(|(_, is_too_much)| *is_too_much);
        let bytes: f64 = share.ranges.iter().map(|range| self.bytes.sum(range)).sum();
        let share_bytes = self.bytes.total() * share.part;
        ShardShare {
            shard: share.shard.name.clone(),
            size_percent: percent(if share_bytes > 0.0 { bytes / share_bytes } else { 1.0 }),
            load_percent: percent(share.has.mean_load()),
            is_uneven: share.has.excess() > UNEVEN_ABOVE || self.lack(share) > UNDERFULL_BY,
            oversized: uneven.find_map(|(measure, _)| self.dominant_slot(share, measure)),
        }
    }
}

fn percent(part: f64) -> u64 {
    (part * 100.0).round() as u64
}
