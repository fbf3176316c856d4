//! The tables in memory as a cache of the store: fetching, pinning and dropping records.
//!
//! None of this changes a sum, a version or the replicated state, or raises an event.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{DiskView, Need};
use crate::keyspace::Keyspace;
use crate::keyspace::store::address::{Address, TableId};
use crate::keyspace::store::cache_usage::CacheUsage;
use crate::keyspace::store::cold::layout::{Section, read_keys};
use crate::keyspace::store::cold::reader::{read_stored_keys, read_value_with, read_values};
use crate::keyspace::store::cold::{Depth, ReadError, View};
use crate::keyspace::store::last_access::Stamp;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::table::{Table, at_or_after};
use crate::planted::{self, Bug};
use crate::random::Random;
use crate::topology::{Database, LogTime, Slot};

/// One in this many sampled addresses is dropped.
const SAMPLES_PER_DROP: usize = 4;
/// The most addresses that one call of [`DiskView::least_used`] samples.
const SAMPLES_MAX: usize = 16_384;
/// A sample visits all tables, so it picks one in this many resident keys even if fewer are needed now.
const SAMPLED_ONE_IN: u64 = 32;
/// Records that were used only once are dropped first, while they are more than one in this many.
const PROBATION_ONE_IN: u64 = 8;

/// A fetch of an unknown address stops at the heads if its values are larger, so that the node can plan their memory.
const UNSIZED_BYTES_MAX: u64 = 128 << 10;
/// Larger values take too long to decode for an inline fetch.
const INLINE_BYTES_MAX: u64 = 16 << 10;

/// A replica's local state for keys on disk. It stays with the replica when a fork is adopted.
#[derive(Debug, Default)]
pub struct Tiering {
    /// How often each address is pinned.
    pins: BTreeMap<Address, u32>,
    /// The fetched records in the order of their first use, each with its time. Another time shows that it was used again.
    probation: VecDeque<(Address, Stamp)>,
    /// The rest of the last sample's least used addresses, the next one last. Another time shows that one was used since.
    unused: Vec<(Address, Option<Stamp>)>,
    /// The number of the last checkpoint that began.
    pub(super) checkpoint: u64,
    pub(super) is_checkpointing: bool,
    /// The ownership counter when the keys of all blocked clients were last found resident.
    pub(super) waiters_fetched_at: Option<u64>,
}

impl Tiering {
    /// The state for a fork, which drops nothing and takes no checkpoint.
    pub fn fork(&self) -> Self {
        Self { waiters_fetched_at: self.waiters_fetched_at, ..Self::default() }
    }
}

/// The read of one address, to be run on another thread.
#[derive(Debug)]
#[must_use = "the address stays pinned until the result is installed"]
pub struct Fetch {
    need: Need,
    known_bytes: u64,
    source: Option<(TableId, Arc<dyn View>)>,
}

/// The result of a [`Fetch`].
#[derive(Debug)]
#[must_use = "the address stays pinned until the result is installed"]
pub struct Fetched {
    need: Need,
    table: Option<TableId>,
    records: Result<Vec<Record>, ReadError>,
}

impl Fetched {
    pub const fn address(&self) -> Address {
        self.need.address
    }
}

impl Fetch {
    /// The size of the records, or 0 unless their heads are in memory.
    pub const fn known_bytes(&self) -> u64 {
        self.known_bytes
    }

    /// Reads, checks and decodes. Blocks.
    pub fn run(self) -> Fetched {
        let Self { mut need, known_bytes, source } = self;
        let mut read = |id: TableId, view: &dyn View| {
            let key = id.key(Section::Addresses, need.address.position);
            let stored = read_stored_keys(view, &key)?;
            if known_bytes == 0 && stored.iter().map(|it| it.record.bytes()).sum::<u64>() > UNSIZED_BYTES_MAX {
                need.depth = Depth::Head;
            }
            read_values(view, &key, stored, need.depth)
        };
        let records = source.as_ref().map(|(id, view)| read(*id, &**view).inspect_err(|error| view.report(error)));
        Fetched { need, table: source.map(|(id, _)| id), records: records.unwrap_or(Ok(Vec::new())) }
    }
}

impl DiskView<&Keyspace> {
    pub fn is_pinned(&self, address: Address) -> bool {
        self.keyspace.tiering.pins.contains_key(&address)
    }

    /// The size that the records at an address have with their values, or 0 unless their heads are in memory.
    pub fn known_bytes_at(&self, address: Address) -> u64 {
        self.keyspace.records_at(address).map(Record::bytes).sum()
    }

    /// The size of the records at an address, if the view may lack their last change.
    pub fn dirty_bytes_at(&self, address: Address) -> u64 {
        let table = self.keyspace.table_at(address).filter(|table| table.is_dirty(address.position));
        table.map_or(0, |table| table.records_at(address.position).map(Record::bytes).sum())
    }

    fn stamp_at(&self, address: Address) -> Option<Stamp> {
        self.keyspace.records_at(address).next().map(|record| record.accessed.get())
    }

    fn resident_keys(&self) -> u64 {
        self.keyspace.usage().keys - self.keyspace.served_cache_usage().cold_keys
    }

    fn read_cached(&self, Need { address, depth }: Need) -> Option<(TableId, Vec<Record>)> {
        let id = self.keyspace.table_at(address).filter(|table| table.is_stored())?.id()?;
        let view = self.keyspace.view()?;
        let key = id.key(Section::Addresses, address.position);
        let stored = read_keys(&key, &view.get_cached(&key).ok()?.unwrap_or_default()).ok()?;
        if depth == Depth::Value && stored.iter().map(|it| it.record.bytes()).sum::<u64>() > INLINE_BYTES_MAX {
            return None;
        }
        let read = |stored| read_value_with(|part_key| view.get_cached(part_key), &key, stored, depth).ok();
        Some((id, stored.into_iter().map(read).collect::<Option<_>>()?))
    }

    /// All addresses in memory that a checkpoint has seen, vacant ones included.
    pub fn cached_addresses(&self) -> Vec<Address> {
        let mut addresses = Vec::new();
        for (id, table) in self.keyspace.stored_tables() {
            let positions = table.records().iter().map(|record| record.position).chain(table.vacant_positions());
            addresses.extend(positions.map(|position| id.address(position)));
        }
        addresses.dedup();
        addresses
    }

    /// About `count` clean addresses to drop: the least recently used of a sample. Vacant positions count as unused.
    pub fn least_used(&self, count: usize, clock: LogTime, random: &mut Random) -> Vec<Address> {
        let size = |table: &Table| (table.records().len() + table.vacant_count()) as u64;
        let total: u64 = self.keyspace.stored_tables().map(|(_, table)| size(table)).sum();
        let wanted = count.saturating_mul(SAMPLES_PER_DROP).min(SAMPLES_MAX) as u64;
        let mut sample = Vec::new();
        for (id, table) in self.keyspace.stored_tables().filter(|(_, table)| size(table) > 0) {
            // Round stochastically, since most tables are too small for one sample.
            let mut share =
                |len: usize| ((len as u64 * wanted + random.next() % total) / total).min(len as u64) as usize;
            let (records, vacant) = (share(table.records().len()), share(table.vacant_count()));
            if records + vacant == 0 {
                continue;
            }
            let from = table.records().range_from(at_or_after(HashPosition(random.next() as u32)));
            let used = from.chain(table.records().iter()).take(records);
            let used = used.filter(|record| !record.value.is_head() || !record.is_big());
            let used = used.filter(|record| !record.stays_resident(id.database));
            let used =
                used.map(|record| (self.keyspace.eviction.stamp_of(record).idle_ms(clock.get()), record.position));
            let unused = table.vacant_positions().filter(|position| !table.is_dirty(*position)).take(vacant);
            let all = used.filter(|(_, position)| !table.is_dirty(*position)).chain(unused.map(|it| (u64::MAX, it)));
            sample.extend(all.map(|(idle_ms, position)| (std::cmp::Reverse(idle_ms), id.address(position))));
        }
        sample.sort_unstable();
        sample.into_iter().take(count.min(SAMPLES_MAX / SAMPLES_PER_DROP)).map(|(_, address)| address).collect()
    }

    /// Includes the slots in transit, and visits each of them.
    pub fn cache_usage(&self) -> CacheUsage {
        let mut usage = self.keyspace.served_cache_usage();
        self.keyspace.moves.in_transit().for_each(|(_, data)| usage += data.cache_usage());
        usage
    }
}

impl DiskView<&mut Keyspace> {
    /// Keeps an address in memory, once it is there, until the matching [`Self::unpin`].
    pub fn pin(&mut self, address: Address) {
        *self.keyspace.tiering.pins.entry(address).or_default() += 1;
    }

    pub fn unpin(&mut self, address: Address) {
        match self.keyspace.tiering.pins.get_mut(&address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.keyspace.tiering.pins.remove(&address),
        }
    }

    /// Ends a pin after the use for which the address was fetched. Unless it is used again, it is among the first to be dropped, so that
    /// one pass over all data does not displace the hot keys.
    pub fn unpin_after_use(&mut self, address: Address) {
        self.unpin(address);
        let stamp = self.keyspace.disk().stamp_at(address);
        self.keyspace.tiering.probation.extend(stamp.map(|stamp| (address, stamp)));
        if self.keyspace.tiering.probation.len() as u64 > self.keyspace.disk().resident_keys() {
            self.keyspace.tiering.probation.drain(..self.keyspace.tiering.probation.len().min(2));
        }
    }

    /// Drops the least valuable of at most `count` addresses, until about `bytes` are freed. Returns how many were.
    pub fn shrink(&mut self, bytes: u64, count: usize, clock: LogTime, random: &mut Random) -> u64 {
        let (before, kept) = (
            self.keyspace.disk().cache_usage().resident_bytes,
            self.keyspace.disk().resident_keys() / PROBATION_ONE_IN,
        );
        let average = (before / self.keyspace.disk().resident_keys().max(1)).max(1);
        let (mut chosen, mut left) = (Vec::new(), bytes);
        while left > 0 && chosen.len() < count && self.keyspace.tiering.probation.len() as u64 > kept {
            let Some((address, stamp)) = self.keyspace.tiering.probation.pop_front() else { break };
            let is_clean = self.keyspace.table_at(address).is_some_and(|table| !table.is_dirty(address.position));
            if let Some(record) =
                self.keyspace.records_at(address).next().filter(|it| is_clean && it.accessed.get() == stamp)
            {
                left = left.saturating_sub(record.bytes());
                chosen.push(address);
            }
        }
        if left > 0 && chosen.len() < count {
            let wanted = (left.div_ceil(average) as usize).min(count - chosen.len());
            if self.keyspace.tiering.unused.is_empty() {
                let batch = wanted.max((self.keyspace.disk().resident_keys() / SAMPLED_ONE_IN) as usize);
                let unused = self.keyspace.disk().least_used(batch, clock, random).into_iter().rev();
                self.keyspace.tiering.unused =
                    unused.map(|address| (address, self.keyspace.disk().stamp_at(address))).collect();
            }
            let next =
                self.keyspace.tiering.unused.split_off(self.keyspace.tiering.unused.len().saturating_sub(wanted));
            chosen.extend(
                next.into_iter().filter(|(at, stamp)| self.keyspace.disk().stamp_at(*at) == *stamp).map(|(at, _)| at),
            );
        }
        for stamp in chosen.iter().filter_map(|address| self.keyspace.disk().stamp_at(*address)) {
            self.keyspace.eviction.note_unstamped(stamp, clock.get());
        }
        self.drop_records(chosen);
        before.saturating_sub(self.keyspace.disk().cache_usage().resident_bytes)
    }

    /// Pins the address, so that no newer version can come and go while the fetch runs (D5).
    pub fn start_fetch(&mut self, need: Need) -> Fetch {
        if !planted::is(Bug::FetchUnpinned) {
            self.pin(need.address);
        }
        let id = self.keyspace.table_at(need.address).filter(|table| table.is_stored()).and_then(Table::id);
        Fetch {
            need,
            known_bytes: self.keyspace.disk().known_bytes_at(need.address),
            source: id.zip(self.keyspace.view().cloned()),
        }
    }

    /// Brings an address into memory if that needs no wait for the disk, and returns the size of the values that it read. Errors are
    /// left for a [`Fetch`] to report.
    pub fn fetch_inline(&mut self, need: Need) -> Option<u64> {
        let (id, records) = self.keyspace.disk().read_cached(need)?;
        let bytes = records.iter().filter(|record| !record.value.is_head()).map(Record::bytes).sum();
        let Need { address, depth } = need;
        let install = |table: &mut Table| table.install_fetched(id, address.position, depth, records);
        self.keyspace.change_table(address.slot, address.database, install)?.ok()?;
        Some(bytes)
    }

    /// Ends a fetch and its pin. The records are ignored if their table has been replaced meanwhile (D6).
    pub fn install(
        &mut self,
        Fetched { need: Need { address, depth }, table, records }: Fetched,
    ) -> Result<(), ReadError> {
        self.unpin(address);
        let (records, current) = (records?, self.keyspace.table_at(address).and_then(Table::id));
        let Some(id) = table.filter(|id| Some(*id) == current || planted::is(Bug::FetchOfAnyGeneration)) else {
            return Ok(());
        };
        let install = |table: &mut Table| table.install_fetched(id, address.position, depth, records);
        let installed = self.keyspace.change_table(address.slot, address.database, install).unwrap_or(Ok(()));
        installed.inspect_err(|error| self.keyspace.view().into_iter().for_each(|view| view.report(error)))
    }

    /// Removes addresses from memory, except those that are dirty, pinned, awaited or always resident. Returns the counted bytes freed.
    ///
    /// Each call visits all blocked clients, so pass many addresses at once.
    pub fn drop_records(&mut self, addresses: impl IntoIterator<Item = Address>) -> u64 {
        let awaited = self.keyspace.disk().awaited_addresses();
        for &address in &awaited {
            if self.keyspace.table_at(address).is_some_and(|table| table.is_stored() && table.is_complete()) {
                self.keyspace.change_table(address.slot, address.database, |table| table.keep_vacant(address.position));
            }
        }
        let mut freed_bytes = 0;
        for address in addresses {
            if self.keyspace.tiering.pins.contains_key(&address) || awaited.binary_search(&address).is_ok() {
                continue;
            }
            let freed = self.keyspace.change_table(address.slot, address.database, |table| {
                let before = table.bytes_on_disk_only();
                let values = table.unload(address.position);
                freed_bytes += table.bytes_on_disk_only() - before;
                values
            });
            freed.into_iter().flatten().for_each(|value| self.keyspace.garbage.discard(value));
        }
        freed_bytes
    }

    /// Like [`Self::drop_records`], for every address in memory.
    pub fn drop_all_records(&mut self) -> u64 {
        let addresses = self.keyspace.disk().cached_addresses();
        self.drop_records(addresses)
    }

    /// Switches to a view with the same content in other files. No checkpoint may be running.
    pub fn refresh_view(&mut self, view: Arc<dyn View>) {
        assert!(!self.keyspace.tiering.is_checkpointing, "the view may have the changes of that checkpoint");
        let old = self.keyspace.store.replace_view(Some(view));
        self.keyspace.garbage.add(old);
    }
}

impl Keyspace {
    /// The served slots and those in transit. No slot is there twice.
    pub(super) fn held_data(&self) -> impl Iterator<Item = (Slot, &SlotData)> {
        let served = self.owned().iter().filter_map(|slot| Some((slot, self.slot(slot)?)));
        served.chain(self.moves.in_transit())
    }

    pub(super) fn stored_tables(&self) -> impl Iterator<Item = (TableId, &Table)> {
        let tables = self.held_data().flat_map(|(_, data)| data.all_tables());
        tables.filter(|(_, table)| table.is_stored()).filter_map(|(_, table)| Some((table.id()?, table)))
    }

    pub(super) fn table_at(&self, Address { slot, database, .. }: Address) -> Option<&Table> {
        self.slot(slot).or_else(|| self.moves.data_in_transit(slot))?.table(database)
    }

    /// Changes the residency of a table, whether its slot is served or in transit.
    pub(super) fn change_table<R>(
        &mut self,
        slot: Slot,
        database: Database,
        change: impl FnOnce(&mut Table) -> R,
    ) -> Option<R> {
        if self.has(slot) {
            return Some(self.store.change(slot, database, |data| change(data.table_mut(database))));
        }
        self.moves.data_in_transit_mut(slot).map(|data| change(data.table_mut(database)))
    }
}
