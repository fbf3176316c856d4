//! Chooses eviction victims as the lowest-ranked keys of a uniform sample, whether a key's table holds one key or millions.
//!
//! Each table is divided by hash position into cells of a few keys, and a sample consists of whole cells. A cursor walks the cells with a
//! stride that spreads evenly and visits each cell once per cycle. So no key appears twice in a sample, and none is skipped for long.

use super::{Address, Eviction};
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_shared};
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::entry::Victim;
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::table::{Table, at_or_after};
use crate::keyspace::{Keyspace, Store};
use crate::planted::{self, Bug};
use crate::random::Random;
use crate::topology::{Database, EvictionPolicy, LogTime, Slot};

/// The number of keys sampled per victim.
pub const SAMPLES_PER_VICTIM: u64 = 8;
/// The minimum sample size.
pub const SAMPLES_MIN: u64 = 32;
/// The maximum average number of keys per cell.
const CELL_KEYS: u64 = 4;
/// The same on disk, where each cell costs a read.
const COLD_CELL_KEYS: u64 = 32;
/// Cells are rebuilt when one in this many keys has been added or removed, or after `CELLS_AGE_MAX_MS`.
const CHANGED_ONE_IN: u64 = 16;
const CELLS_AGE_MAX_MS: u64 = 1000;
/// If fewer than one in this many keys have an expiry, they are found through the expiry index.
const SPARSE_ONE_IN: usize = 16;
/// The cache misses of this many cells overlap.
const PREFETCHED_CELLS: usize = 32;
/// The golden ratio: this fraction of a circle as the stride spreads successive positions most evenly.
const STRIDE_PART: f64 = 0.618_033_988_749_895;

/// A key that may be evicted.
#[derive(Clone, Copy, Debug)]
pub struct SampledKey {
    /// The eviction rank: the lowest is evicted first. Ranks are comparable across shards.
    pub worth: u64,
    /// The bytes that evicting it frees.
    pub bytes: u64,
    victim: Victim,
}

/// The cells, and the cursor.
#[derive(Debug, Default)]
pub struct Sampler {
    /// Tables with candidates, each with the number of its first cell.
    firsts: Vec<(u64, Slot, Database)>,
    cells: u64,
    cursor: u64,
    stride: u64,
    /// When the cells were built, and for how many keys.
    cut: (LogTime, u64),
    evicted_keys: u64,
}

/// Part `number` of a table divided into `of` equal parts.
#[derive(Clone, Copy)]
struct Cell {
    slot: Slot,
    database: Database,
    number: u64,
    of: u64,
}

impl Cell {
    const fn address(self, position: HashPosition) -> Address {
        Address { slot: self.slot, database: self.database, position }
    }

    /// Its part of the numbers below `end`.
    const fn range(self, end: u64) -> std::ops::Range<u64> {
        end * self.number / self.of..end * (self.number + 1) / self.of
    }
}

impl Sampler {
    pub const fn note_evicted(&mut self, keys: u64) {
        self.evicted_keys += keys;
    }

    /// Whether to rebuild the cells. Old cells still sample fairly, but miss tables that were empty when they were built.
    fn is_stale(&self, keys: u64, clock: LogTime) -> bool {
        let changed = self.evicted_keys + keys.abs_diff(self.cut.1);
        self.cells == 0 || changed >= keys / CHANGED_ONE_IN || clock.0.abs_diff(self.cut.0.0) > CELLS_AGE_MAX_MS
    }

    fn cut(
        &mut self,
        tables: impl Iterator<Item = (Slot, Database, u64)>,
        cut: (LogTime, u64),
        cell_keys: u64,
        random: &mut Random,
    ) {
        self.firsts.clear();
        (self.cells, self.cut, self.evicted_keys) = (0, cut, 0);
        for (slot, database, keys) in tables.filter(|(_, database, keys)| *keys > 0 && *database != Database::HIDDEN) {
            self.firsts.push((self.cells, slot, database));
            self.cells += keys.div_ceil(cell_keys);
        }
        self.cursor = random.next() >> 1;
        self.stride = (self.cells as f64 * STRIDE_PART) as u64;
        while greatest_common_divisor(self.stride, self.cells) > 1 {
            self.stride += 1;
        }
    }

    fn next_cell(&mut self) -> Cell {
        self.cursor = (self.cursor + self.stride) % self.cells;
        let next = self.firsts.partition_point(|(first, ..)| *first <= self.cursor);
        let (first, slot, database) = self.firsts[next - 1];
        Cell {
            slot,
            database,
            number: self.cursor - first,
            of: self.firsts.get(next).map_or(self.cells, |next| next.0) - first,
        }
    }
}

const fn greatest_common_divisor(one: u64, other: u64) -> u64 {
    if other == 0 { one } else { greatest_common_divisor(other, one % other) }
}

impl Eviction {
    fn worth(&self, cell: Cell, record: &Record, data: &SlotData, clock: LogTime, random: &mut Random) -> u64 {
        let stamp = self.stamp_with_table(cell.address(record.position), record, clock.get());
        let recency = || (u64::MAX >> u8::BITS) - stamp.idle_ms(clock.get());
        match self.policy() {
            policy if policy.is_lru() => recency(),
            policy if policy.is_lfu() => u64::from(stamp.frequency(clock.get())).rotate_right(u8::BITS) | recency(),
            EvictionPolicy::VolatileTtl => {
                record.expire_at().map_or(0, |at| at.get().saturating_sub(data.now_ms(clock)))
            }
            _ => random.next(),
        }
    }
}

impl Store {
    fn prefetch_cells(&self, cells: &[Cell]) {
        cells.iter().for_each(|cell| prefetch(&self.slots()[cell.slot.index()]));
        cells.iter().filter_map(|cell| self.slot(cell.slot)).for_each(prefetch_shared);
        let searches = Vec::from_iter(cells.iter().filter_map(|cell| {
            let start = HashPosition(cell.range(1 << u32::BITS).start as u32);
            Some((self.slot(cell.slot)?.table(cell.database)?.records(), start))
        }));
        ChunkMap::search_together(searches.iter().copied(), |record| record.position).for_each(drop);
        for (records, start) in searches {
            records.range_from(at_or_after(start)).take(CELL_KEYS as usize).for_each(Record::prefetch_body);
        }
    }

    fn visit(&self, cell: Cell, data: &SlotData, is_volatile: bool, mut each: impl FnMut(&Record)) {
        // Tasks and locks are not cache data, so they are never evicted.
        let may_go = |record: &&Record| {
            (!is_volatile || record.expire_at().is_some())
                && !matches!(record.value, super::super::value::Value::Queue(_))
        };
        let Some(table) = data.table(cell.database) else { return };
        let positions = cell.range(1 << u32::BITS);
        if !table.is_complete() && self.reader().may_block() {
            let from = self.reader().records_from(table, HashPosition(positions.start as u32), Depth::Head);
            let within = from.take_while(|record| u64::from(record.position.0) < positions.end);
            return within.filter(|record| may_go(&&**record)).for_each(|record| each(&record));
        }
        let (records, expiries) = (table.records(), table.expiries());
        if is_volatile && expiries.len() < records.len() / SPARSE_ONE_IN {
            let ranks = cell.range(expiries.len() as u64);
            let indexed = expiries.iter().skip(ranks.start as usize).take(ranks.count());
            let found = indexed.flat_map(|&(_, position)| self.records_at(cell.address(position)));
            return found.filter(may_go).for_each(each);
        }
        let from = records.range_from(at_or_after(HashPosition(positions.start as u32)));
        from.take_while(|record| u64::from(record.position.0) < positions.end).filter(may_go).for_each(each);
    }
}

impl Keyspace {
    /// Chooses victims that free `bytes`, lowest rank first. They free less if one sample does not suffice.
    pub fn choose_victims(&self, bytes: u64, keys_max: u64, clock: LogTime, random: &mut Random) -> Vec<Victim> {
        let evictable = self.evictable();
        let Some(average_bytes) = evictable.bytes.checked_div(evictable.keys) else { return Vec::new() };
        let wanted = bytes.div_ceil(average_bytes).min(keys_max);
        let samples = (wanted * SAMPLES_PER_VICTIM).max(SAMPLES_MIN);
        let mut sample = self.sample(samples as f64 / evictable.keys as f64, clock, random);
        let most = if samples >= evictable.keys { keys_max } else { samples / SAMPLES_PER_VICTIM } as usize;
        if most < sample.len() {
            sample.select_nth_unstable_by_key(most, |candidate| candidate.worth);
            sample.truncate(most);
        }
        sample.sort_unstable_by_key(|candidate| candidate.worth);
        let mut freed = 0;
        let is_needed = |candidate: &&SampledKey| {
            freed += candidate.bytes;
            freed - candidate.bytes < bytes
        };
        sample.iter().take_while(is_needed).map(|it| it.victim).collect()
    }

    /// Samples about the fraction `part` of the keys that the policy may evict.
    pub fn sample(&self, part: f64, clock: LogTime, random: &mut Random) -> Vec<SampledKey> {
        let mut is_volatile = self.eviction.policy.is_volatile();
        if planted::is(Bug::PersistentEvicted) {
            is_volatile = false;
        }
        let is_spared = |database| self.sizing().spared.contains(database) && !planted::is(Bug::SparedEvicted);
        let (mut sampler, keys) = (self.eviction.sampler.borrow_mut(), self.evictable().keys);
        if part >= 1.0 || sampler.is_stale(keys, clock) {
            let count = |table: &Table| if is_volatile { table.sums().expiring } else { table.sums().keys };
            let slots = self.occupied().iter().filter_map(|slot| Some((slot, self.slot(slot)?)));
            let tables = slots
                .flat_map(|(slot, data)| data.tables().map(move |(database, table)| (slot, database, count(table))));
            let tables = tables.filter(|(_, database, _)| !is_spared(*database));
            let cell_keys = if self.reader().may_block() { COLD_CELL_KEYS } else { CELL_KEYS };
            sampler.cut(tables, (clock, keys), cell_keys, random);
        }
        // Round stochastically, so that a small shard gets its fair share of a sample across many shards.
        let cells = (sampler.cells as f64 * part + random.next() as f64 / u64::MAX as f64) as u64;
        let cells = Vec::from_iter((0..cells.min(sampler.cells)).map(|_| sampler.next_cell()));
        let mut sample = Vec::with_capacity(cells.len());
        for batch in cells.chunks(PREFETCHED_CELLS) {
            self.prefetch_cells(batch);
            for &cell in batch {
                // The cells may be older than the setting.
                let Some(data) = self.slot(cell.slot).filter(|_| !is_spared(cell.database)) else { continue };
                self.visit(cell, data, is_volatile, |record| {
                    sample.push(SampledKey {
                        worth: self.eviction.worth(cell, record, data, clock, random),
                        bytes: self.counted_bytes_of(record),
                        victim: Victim { address: cell.address(record.position), version: record.version },
                    });
                });
            }
        }
        sample
    }
}
