//! How much of the data and of the load each shard has, relative to its weight. Slots count for their targets, so that a move is never
//! planned twice (S2).

use std::collections::BTreeMap;

use super::history::{Profile, SlotHistory};
use crate::protocol::reports::slots::{Measure, OversizedSlot, ShardShare};
use crate::topology::assignment::TargetRange;
use crate::topology::{Catalog, SLOT_COUNT, ShardId, ShardRecord, Slot};

/// Each slot counts as this much larger, so a small cluster stays balanced by count.
const SLOT_BYTES: f64 = 16.0 * 1024.0;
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
    /// With [`SLOT_BYTES`].
    pub total_bytes: f64,
    /// With the floor.
    total_work: Vec<f64>,
}

impl<'a> Shares<'a> {
    /// `None` until the sizes are known.
    pub fn of(catalog: &'a Catalog, history: &'a SlotHistory, is_cache: bool) -> Option<Self> {
        let bytes = history.bytes()?;
        let open = Vec::from_iter(catalog.data_shards().iter().filter(|it| !it.closing && it.settings.weight > 0));
        let weights: f64 = open.iter().map(|shard| f64::from(shard.settings.weight)).sum();
        let floor = f64::from(history.work_floor()) * open.len() as f64;
        let mut shares = Self {
            all: Vec::new(),
            bytes,
            history,
            is_cache,
            total_bytes: bytes.total() + SLOT_BYTES * SLOT_COUNT as f64,
            total_work: history.measurements().iter().map(|it| it.work.total().max(floor)).collect(),
        };
        let mut ranges: BTreeMap<ShardId, Vec<TargetRange>> = BTreeMap::new();
        for range in &catalog.targets {
            ranges.entry(range.shard).or_default().push(*range);
        }
        for shard in open {
            let part = f64::from(shard.settings.weight) / weights;
            let ranges = ranges.remove(&shard.id).unwrap_or_default();
            let mut has = Amount { size: 0.0, loads: vec![0.0; shares.total_work.len()] };
            for range in &ranges {
                has.add(&shares.amount(range), 1.0 / part);
            }
            shares.all.push(Share { shard, part, ranges, has });
        }
        Some(shares)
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
        if self.is_cache { slots / SLOT_COUNT as f64 } else { (bytes + SLOT_BYTES * slots) / self.total_bytes }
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
        let whole = share.part * if measure == Measure::Size { share.has.size } else { share.has.mean_load() };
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
        ShardShare {
            shard: share.shard.name.clone(),
            size_percent: percent(share.has.size),
            load_percent: percent(share.has.mean_load()),
            is_uneven: share.has.excess() > UNEVEN_ABOVE,
            oversized: uneven.find_map(|(measure, _)| self.dominant_slot(share, measure)),
        }
    }
}

fn percent(part: f64) -> u64 {
    (part * 100.0).round() as u64
}
