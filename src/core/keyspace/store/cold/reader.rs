//! Blocking reads of a view: single addresses, and tables in hash order, merged with their resident records.
//!
//! A read that fails ends early, and the reader remembers the error. Whoever made the reader checks for that once, and then discards the
//! result. So commands and serializers need no error paths of their own.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::keyspace::store::address::TableId;
use crate::keyspace::store::cold::layout::{self, Section, StoredKey, damaged};
use crate::keyspace::store::cold::{Depth, ReadError, StoredEntry, View};
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::table::{Table, at_or_after};
use crate::keyspace::value::{Head, Value, ValueBuilder};
use crate::topology::Database;

/// The most addresses that one range read returns.
const PAGE_ADDRESSES: usize = 64;
/// A chunk ends after the address with which its values reach this size.
const CHUNK_BYTES: u64 = 1 << 20;

/// The permission to block on a view. The default has none, and can read only what is in memory.
#[derive(Clone, Debug, Default)]
pub struct Reader(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    view: Arc<dyn View>,
    failure: OnceLock<ReadError>,
    reads: AtomicU64,
}

impl Reader {
    pub fn new(view: Option<&Arc<dyn View>>) -> Self {
        Self(view.map(|view| {
            Arc::new(Shared { view: Arc::clone(view), failure: OnceLock::new(), reads: AtomicU64::new(0) })
        }))
    }

    pub const fn may_block(&self) -> bool {
        self.0.is_some()
    }

    /// The first error of this reader or of a clone.
    pub fn check(&self) -> Result<(), ReadError> {
        self.0.as_ref().and_then(|shared| shared.failure.get()).cloned().map_or(Ok(()), Err)
    }

    /// How many reads this reader and its clones have begun.
    pub fn reads(&self) -> u64 {
        self.0.as_ref().map_or(0, |shared| shared.reads.load(Relaxed))
    }

    /// Makes all further reads fail, those of clones too.
    pub fn cancel(&self) {
        if let Some(shared) = &self.0 {
            shared.failure.get_or_init(|| ReadError::Store("the read was cancelled".into()));
        }
    }

    /// Runs a read. Returns `None` if it fails, or if an earlier one has failed.
    pub(in crate::keyspace) fn attempt<T>(&self, read: impl FnOnce(&dyn View) -> Result<T, ReadError>) -> Option<T> {
        let Shared { view, failure, reads } =
            self.0.as_deref().expect("cold keys are read only where blocking is allowed");
        if failure.get().is_some() {
            return None;
        }
        reads.fetch_add(1, Relaxed);
        read(&**view).inspect_err(|error| view.report(error)).map_err(|error| failure.set(error)).ok()
    }

    /// Brings a position of a table into memory. Returns false if that failed.
    pub fn fetch_into(&self, table: &mut Table, position: HashPosition, depth: Depth) -> bool {
        let Some(id) = table.id().filter(|_| table.lacks(position, depth).is_some()) else { return true };
        self.attempt(|view| table.install_fetched(id, position, depth, read_address(view, id, position, depth)?))
            .is_some()
    }

    /// The record of a key with its value, resident or not.
    pub fn find<'a>(&self, table: &'a Table, position: HashPosition, key: &[u8]) -> Option<Cow<'a, Record>> {
        let resident = table.resident(position, key);
        if resident.map_or_else(|| table.knows(position), |record| !record.value.is_head()) {
            return resident.map(Cow::Borrowed);
        }
        let id = table.id()?;
        let stored = self.attempt(|view| read_address(view, id, position, Depth::Value))?;
        stored.into_iter().find(|record| record.key() == key).map(Cow::Owned)
    }

    /// The records of a table from a position on, resident or not. Installs nothing.
    pub fn records_from<'a>(
        &'a self,
        table: &'a Table,
        from: HashPosition,
        depth: Depth,
    ) -> impl Iterator<Item = Cow<'a, Record>> + use<'a> {
        let is_resident = if depth == Depth::Head { table.is_complete() } else { table.has_all_values() };
        let mut resident = is_resident.then(|| table.records().range_from(at_or_after(from)));
        let (mut next, mut chunk) = (Some(from), Vec::new().into_iter());
        std::iter::from_fn(move || {
            if let Some(resident) = &mut resident {
                return resident.next().map(Cow::Borrowed);
            }
            if chunk.as_slice().is_empty() {
                let records = self.chunk(table, next?, depth);
                next = records.last().and_then(|last| last.position.next());
                chunk = records.into_iter();
            }
            chunk.next().map(Cow::Owned)
        })
    }

    /// The records of a slot, resident or not: by database, then in hash order.
    pub fn records_of<'a>(
        &'a self,
        data: &'a SlotData,
        depth: Depth,
    ) -> impl Iterator<Item = (Database, Cow<'a, Record>)> + use<'a> {
        data.tables().flat_map(move |(database, table)| {
            self.records_from(table, HashPosition(0), depth).map(move |record| (database, record))
        })
    }

    /// The records of a bounded number of addresses from a position on. Empty at the end of the table.
    pub fn chunk(&self, table: &Table, from: HashPosition, depth: Depth) -> Vec<Record> {
        let read = |id| self.attempt(|view| read_chunk(view, id, table, from, depth));
        table.id().and_then(read).unwrap_or_default()
    }
}

impl Table {
    /// How much of a position has to be fetched before it can be used at `depth`, if anything.
    pub(in crate::keyspace) fn lacks(&self, position: HashPosition, depth: Depth) -> Option<Depth> {
        self.survey(position, depth).0
    }

    /// Like [`Self::lacks`], with the size of the known records at the position, other than queues.
    #[inline]
    pub(in crate::keyspace) fn survey(&self, position: HashPosition, depth: Depth) -> (Option<Depth>, u64) {
        let (mut is_known, mut lacks_value, mut bytes) = (false, false, 0);
        for record in self.records_at(position) {
            is_known = true;
            // Any command may remove expired fields first.
            lacks_value |=
                record.value.is_head() && (depth == Depth::Value || record.value.next_field_expiry().is_some());
            bytes += if matches!(record.value, Value::Queue(_)) { 0 } else { record.bytes() };
        }
        if is_known || self.knows(position) { (lacks_value.then_some(Depth::Value), bytes) } else { (Some(depth), 0) }
    }

    /// Fails if a head is left without the value that was fetched for it. Otherwise it would be fetched again and again.
    pub(in crate::keyspace) fn install_fetched(
        &mut self,
        id: TableId,
        position: HashPosition,
        depth: Depth,
        records: Vec<Record>,
    ) -> Result<(), ReadError> {
        self.install(position, records);
        if depth == Depth::Value && self.lacks(position, depth).is_some() {
            return Err(damaged(&id.key(Section::Addresses, position))("a missing key"));
        }
        Ok(())
    }
}

pub(in crate::keyspace) fn read_stored_keys(view: &dyn View, key: &[u8]) -> Result<Vec<StoredKey>, ReadError> {
    layout::read_keys(key, &view.get(key)?.unwrap_or_default())
}

pub(in crate::keyspace) fn read_address(
    view: &dyn View,
    id: TableId,
    position: HashPosition,
    depth: Depth,
) -> Result<Vec<Record>, ReadError> {
    let key = id.key(Section::Addresses, position);
    read_values(view, &key, read_stored_keys(view, &key)?, depth)
}

pub(in crate::keyspace) fn read_values(
    view: &dyn View,
    key: &[u8],
    stored: Vec<StoredKey>,
    depth: Depth,
) -> Result<Vec<Record>, ReadError> {
    stored.into_iter().map(|stored| read_value(view, key, stored, depth)).collect()
}

fn read_value(view: &dyn View, key: &[u8], stored: StoredKey, depth: Depth) -> Result<Record, ReadError> {
    read_value_with(|part_key| view.get(part_key), key, stored, depth)
}

/// Replaces a head with its value, if `depth` requires that. `key` is that of its address.
pub(in crate::keyspace) fn read_value_with(
    get: impl Fn(&[u8]) -> Result<Option<Bytes>, ReadError>,
    key: &[u8],
    stored: StoredKey,
    depth: Depth,
) -> Result<Record, ReadError> {
    let StoredKey { mut record, parts } = stored;
    let Some(parts) = parts.filter(|_| depth == Depth::Value) else { return Ok(record) };
    let head = Head::of(&record.value);
    let mut builder = ValueBuilder::new(head.form, head.size).map_err(damaged(key))?;
    for part_key in parts.keys(key) {
        let part = get(&part_key)?.ok_or_else(|| damaged(&part_key)("a missing part"))?;
        if !builder.push(&part).map_err(damaged(&part_key))?.is_empty() {
            return Err(damaged(&part_key)("more of a value than announced"));
        }
    }
    let value: Value = builder.finish().map_err(damaged(key))?;
    if Head::of(&value) != head {
        return Err(damaged(key)("a value that does not match its head"));
    }
    record.value = value;
    Ok(record)
}

/// Visits the keys of an index from `from` on, until `visit` returns false.
pub(in crate::keyspace) fn walk_index(
    view: &dyn View,
    mut from: Vec<u8>,
    to: &[u8],
    mut visit: impl FnMut(&[u8]) -> Result<bool, ReadError>,
) -> Result<(), ReadError> {
    // Each later page begins with the last key of the page before.
    let mut seen = 0;
    loop {
        let mut page: Vec<StoredEntry> = view.range(&from, to, PAGE_ADDRESSES)?;
        for (key, _) in page.iter().skip(seen) {
            if !visit(key)? {
                return Ok(());
            }
        }
        let is_full = page.len() == PAGE_ADDRESSES;
        let Some((last, _)) = page.pop().filter(|_| is_full) else { return Ok(()) };
        (from, seen) = (last.to_vec(), 1);
    }
}

fn read_chunk(
    view: &dyn View,
    id: TableId,
    table: &Table,
    mut from: HashPosition,
    depth: Depth,
) -> Result<Vec<Record>, ReadError> {
    loop {
        let page = view.range(&id.key(Section::Addresses, from), &id.end_of(Section::Addresses), PAGE_ADDRESSES)?;
        let resident = table.records().range_from(at_or_after(from)).map(|record| record.position);
        let stored = page.iter().map(|(key, _)| layout::position_in(key));
        // Either side may have positions after its last one here, so the merge ends with the first side that is cut short.
        let sides: [Vec<HashPosition>; 2] = [stored.collect(), resident.take(PAGE_ADDRESSES).collect()];
        let last = sides.iter().filter_map(|side| side.get(PAGE_ADDRESSES - 1).copied()).min();
        let mut positions = sides.concat();
        positions.sort_unstable();
        positions.dedup();
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        for position in positions.into_iter().take_while(|position| last.is_none_or(|last| *position <= last)) {
            let start = chunk.len();
            let key = id.key(Section::Addresses, position);
            let value = page.binary_search_by(|(other, _)| other[..].cmp(&key)).map_or(&[][..], |at| &page[at].1[..]);
            if table.knows(position) {
                for record in table.records_at(position) {
                    chunk.push(complete(view, (&key, value), record, depth)?);
                }
            } else {
                for stored in layout::read_keys(&key, value)? {
                    chunk.push(read_value(view, &key, stored, depth)?);
                }
            }
            bytes += chunk[start..].iter().filter(|record| !record.value.is_head()).map(Record::bytes).sum::<u64>();
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        match last.and_then(HashPosition::next) {
            // All stored keys of this page have been deleted.
            Some(next) if chunk.is_empty() => from = next,
            _ => return Ok(chunk),
        }
    }
}

/// A resident record at `depth`, given the stored entry of its address.
fn complete(view: &dyn View, (key, value): (&[u8], &[u8]), record: &Record, depth: Depth) -> Result<Record, ReadError> {
    if depth == Depth::Head || !record.value.is_head() {
        return Ok(record.clone());
    }
    let stored = layout::read_keys(key, value)?.into_iter().find(|stored| stored.record.key() == record.key());
    read_value(view, key, stored.ok_or_else(|| damaged(key)("a missing key"))?, depth)
}
