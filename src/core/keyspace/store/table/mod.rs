//! The records of one database in one slot, in hash order, with an expiry index.
//!
//! Invariants: `expiries` contains exactly the (due, position) pairs of the records; `held` and `expiring` are sums over all keys,
//! including the cold ones, which have no record in memory (`residency`). The version counter and the clock belong to the slot.

mod residency;

use residency::Residency;

pub use residency::{DiskExtras, SMALL_BYTES_MAX, TableSummary};

use super::big_keys::Grade;
use super::holdings::Holdings;
use super::key::Key;
use super::record::{HashPosition, Record};
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::{ExpireAt, Value, ValueType, earlier};
use crate::protocol::reports::measures::BIG_KEY_BYTES_MIN;

/// The records of one database in one slot, with their indexes and totals.
#[derive(Clone, Debug, Default)]
pub struct Table {
    held: Holdings,
    expiring: u64,
    /// The sum of the records' footprints. It wraps, and means nothing, once the table has a residency.
    footprint: u64,
    records: ChunkMap<Record>,
    expiries: ChunkMap<Expiry>,
    /// The positions of task queues, so that leaders can find them without a scan.
    queues: Option<Box<ChunkMap<HashPosition>>>,
    /// The positions of big keys, biggest first.
    big: Option<Box<ChunkMap<BigPlace>>>,
    /// The grade of the biggest key.
    biggest: Option<Grade>,
    /// The keys that are only on disk.
    cold_keys: u64,
    /// A lower bound on their due times.
    cold_due: Option<ExpireAt>,
    /// `None` until a checkpoint stores the table.
    residency: Option<Box<Residency>>,
}

type Expiry = (ExpireAt, HashPosition);
type BigPlace = (Grade, HashPosition);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sums {
    /// Keys, those expired and not yet removed included.
    pub keys: u64,
    /// Keys and memory by type.
    pub held: Holdings,
    /// Keys with an expiry of their own.
    pub expiring: u64,
    /// Only its changes have a meaning, and only while the table is not stored.
    pub footprint: u64,
    /// The grade of its biggest key, if that is big.
    pub biggest: Option<Grade>,
}

impl Table {
    /// The resident records in hash order.
    pub const fn records(&self) -> &ChunkMap<Record> {
        &self.records
    }

    /// The expiry index of the resident records, earliest first.
    pub const fn expiries(&self) -> &ChunkMap<Expiry> {
        &self.expiries
    }

    #[inline]
    pub const fn sums(&self) -> Sums {
        let keys = self.records.len() as u64 + self.cold_keys;
        Sums { keys, held: self.held, expiring: self.expiring, footprint: self.footprint, biggest: self.biggest }
    }

    /// The sum of the records' footprints. For a stored table, whose records come and go, it is an estimate.
    pub fn footprint(&self) -> u64 {
        if self.residency.is_none() {
            return self.footprint;
        }
        Record::estimate_footprints(self.held.bytes(), self.sums().keys, self.expiring)
    }

    /// The records that hold queues, and perhaps others at their positions.
    pub fn records_at_queues(&self) -> impl Iterator<Item = &Record> {
        self.queues.iter().flat_map(|queues| queues.iter()).flat_map(|position| self.records_at(*position))
    }

    /// The number of positions that hold queues, which is the same on all replicas.
    pub fn queue_positions(&self) -> usize {
        self.queues.as_ref().map_or(0, |queues| queues.len())
    }

    /// The grades and positions of big keys, biggest first.
    pub fn big_places(&self) -> impl Iterator<Item = BigPlace> {
        self.big.iter().flat_map(|big| big.iter().copied())
    }

    /// The records for an entry of the big-key index. Two keys may share an entry.
    pub fn big_records_at(&self, (grade, position): BigPlace) -> impl Iterator<Item = &Record> {
        self.records_at(position).filter(move |record| Grade::of(record.bytes()) == Some(grade))
    }

    /// Whether it has no keys, and no removals that a checkpoint has yet to store.
    pub const fn is_unused(&self) -> bool {
        self.sums().keys == 0 && self.residency.is_none()
    }

    pub const fn has_queues(&self) -> bool {
        self.queues.is_some()
    }

    /// The earliest expiry of a key or a field, by the slot's time. It may be too early if keys are cold.
    #[inline]
    pub fn next_expiry(&self) -> Option<ExpireAt> {
        earlier(self.expiries.first().map(|&(at, _)| at), self.cold_due)
    }

    /// The record of `key`, expired or not. Its position must have been fetched.
    pub fn find(&self, position: HashPosition, key: &[u8]) -> Option<&Record> {
        let found = self.resident(position, key);
        if found.is_none() && !self.is_complete() {
            self.assert_known(position);
        }
        found
    }

    /// The record of `key` if it is in memory. `None` does not mean that the key is absent.
    #[inline]
    pub fn resident(&self, position: HashPosition, key: &[u8]) -> Option<&Record> {
        self.records.find(|record| record.order(position, key))
    }

    /// Calls `change` with a record and `given`. It must not change the key. Returns `given` as the error if there is no such record.
    #[inline]
    pub fn edit<G, R>(
        &mut self,
        position: HashPosition,
        key: &[u8],
        given: G,
        change: impl FnOnce(&mut Record, G) -> R,
    ) -> Result<R, G> {
        if self.residency.is_some() && self.find(position, key).is_some() {
            self.before_change(position);
        }
        let Some(record) = self.records.find_mut(|record| record.order(position, key)) else { return Err(given) };
        let before = Contribution::of(record);
        let result = change(record, given);
        let after = Contribution::of(record);
        if before != after || self.residency.is_some() {
            self.account(position, Some(before), Some(after));
        }
        Ok(result)
    }

    /// Appends a loaded record, which must sort after all others. Its version is at most the slot's.
    pub fn load(&mut self, record: Record) {
        debug_assert!(self.residency.is_none(), "a stored table tracks its changes");
        self.account(record.position, None, Some(Contribution::of(&record)));
        self.records.push_last(record);
    }

    /// Releases spare capacity after a load or an import.
    pub fn fit(&mut self) {
        self.records.fit();
    }

    /// Inserts a migrated record with its version unchanged, and returns the record that it replaces.
    pub fn take_over(&mut self, record: Record) -> Option<Record> {
        let position = record.position;
        let is_last = self.records.last().is_none_or(|last| last.order(position, record.key()).is_lt());
        if is_last && self.residency.is_none() {
            self.load(record);
            return None;
        }
        let key = Key::new(record.key());
        self.edit(position, key.as_bytes(), record, std::mem::replace).map_err(|record| self.add(record)).ok()
    }

    pub fn remove(&mut self, position: HashPosition, key: &[u8]) -> Option<Record> {
        if self.residency.is_some() {
            self.find(position, key)?;
            self.before_change(position);
        }
        let record = self.records.remove(|record| record.order(position, key))?;
        self.account(position, Some(Contribution::of(&record)), None);
        Some(record)
    }

    /// The next record to sweep at `now_ms`, because the key or some of its fields have expired.
    pub fn first_due(&self, now_ms: u64) -> Option<&Record> {
        let &(due, position) = self.expiries.first().filter(|(at, _)| at.get() <= now_ms)?;
        let is_due = |record: &&Record| record.position == position && record.due() == Some(due);
        self.records.range_from(at_or_after(position)).find(is_due)
    }

    /// Counts the keys and fields expired at `now_ms`, up to `most`. Keys that share an index entry count once.
    pub fn count_expired(&self, now_ms: u64, most: usize) -> usize {
        let mut count = 0;
        for &(due, position) in self.expiries.iter().take_while(|(at, _)| at.get() <= now_ms) {
            let is_due = |record: &&Record| record.position == position && record.due() == Some(due);
            let record = self.records.range_from(at_or_after(position)).find(is_due);
            count += record.map_or(1, |record| record.count_expired(now_ms)).max(1);
            if count >= most {
                return most;
            }
        }
        count
    }

    /// Adds a record whose key is not there.
    pub fn add(&mut self, record: Record) {
        let position = record.position;
        let added = Contribution::of(&record);
        if self.residency.is_some() {
            self.before_change(position);
        }
        self.records.insert_by(record, |other, new| other.order(position, new.key()));
        self.account(position, None, Some(added));
    }

    /// Updates the totals and indexes for a record that changed from `before` to `after`. Call it after the change.
    #[inline(always)]
    fn account(&mut self, position: HashPosition, before: Option<Contribution>, after: Option<Contribution>) {
        if let Some(standing) = before {
            self.held.take(standing.value_type, standing.bytes);
            self.expiring -= u64::from(standing.expires);
            self.footprint = self.footprint.wrapping_sub(standing.footprint);
        }
        if let Some(standing) = after {
            self.held.add(standing.value_type, standing.bytes);
            self.expiring += u64::from(standing.expires);
            self.footprint = self.footprint.wrapping_add(standing.footprint);
        }
        self.index(position, before, after);
        if self.residency.is_some() {
            self.after_change(position);
        }
    }

    /// Updates the indexes, which cover the resident records.
    #[inline(always)]
    fn index(&mut self, position: HashPosition, before: Option<Contribution>, after: Option<Contribution>) {
        let [was_queue, is_queue] = [before, after].map(|it| it.is_some_and(|it| it.value_type == ValueType::Queue));
        if was_queue != is_queue {
            self.index_queue(position, is_queue);
        }
        let [old, new] = [before, after].map(|it| it.map_or(0, |it| it.bytes));
        if old.max(new) >= BIG_KEY_BYTES_MIN && Grade::of(old) != Grade::of(new) {
            self.index_big(position, Grade::of(old), Grade::of(new));
        }
        let (old, new) = (before.and_then(|b| b.due), after.and_then(|a| a.due));
        if old != new {
            self.index_expiry(position, old, new);
        }
    }

    #[cold]
    fn index_queue(&mut self, position: HashPosition, has_come: bool) {
        let is_there =
            has_come || self.records_at(position).any(|record| record.value.value_type() == ValueType::Queue);
        let queues = self.queues.get_or_insert_default();
        if is_there {
            queues.insert(position, |other| other.cmp(&position));
        } else {
            queues.remove(|other| other.cmp(&position));
        }
        self.queues.take_if(|queues| queues.len() == 0);
    }

    #[cold]
    fn index_big(&mut self, position: HashPosition, old: Option<Grade>, new: Option<Grade>) {
        let left = old.filter(|grade| self.big_records_at((*grade, position)).next().is_none());
        let big = self.big.get_or_insert_default();
        if let Some(grade) = left {
            big.remove(|place| place.cmp(&(grade, position)));
        }
        if let Some(grade) = new {
            big.insert((grade, position), |place| place.cmp(&(grade, position)));
        }
        self.biggest = big.first().map(|(grade, _)| *grade);
        self.big.take_if(|big| big.len() == 0);
    }

    /// The resident records of a position.
    pub fn records_at(&self, position: HashPosition) -> impl Iterator<Item = &Record> {
        self.records.range_from(at_or_after(position)).take_while(move |record| record.position == position)
    }

    /// Two keys with the same position and expiry share one index entry.
    fn index_expiry(&mut self, position: HashPosition, old: Option<ExpireAt>, new: Option<ExpireAt>) {
        if let Some(at) = old.filter(|at| !self.records_at(position).any(|record| record.due() == Some(*at))) {
            self.expiries.remove(|item| item.cmp(&(at, position)));
        }
        if let Some(at) = new {
            self.expiries.insert((at, position), |item| item.cmp(&(at, position)));
        }
    }

    /// Moves one chunk of records out of a sparse page, and returns those that may be moved too.
    pub(super) fn relocate_chunk(&mut self, number: usize, step: &mut Relocation) -> &mut [Record] {
        self.expiries.relocate_chunk(number, step);
        self.records.relocate_chunk(number, step)
    }
}

/// A record's contribution to its table's totals and indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Contribution {
    value_type: ValueType,
    bytes: u64,
    footprint: u64,
    expires: bool,
    due: Option<ExpireAt>,
}

impl Contribution {
    #[inline(always)]
    fn of(record: &Record) -> Self {
        // Strings and hashes get their own copies of the code, in which each question about the type is answered already.
        match &record.value {
            Value::String(text) => {
                Self::with(record, ValueType::String, text.heap_bytes() as u64, text.footprint(), None)
            }
            Value::Hash(hash) => {
                Self::with(record, ValueType::Hash, hash.heap_bytes(), hash.footprint(), hash.next_expiry())
            }
            value => {
                let price = value.heap_bytes() as u64;
                Self::with(record, value.value_type(), price, value.footprint(), value.next_field_expiry())
            }
        }
    }

    /// Takes what is known about the record's value.
    #[inline(always)]
    fn with(record: &Record, value_type: ValueType, price: u64, footprint: u64, field_due: Option<ExpireAt>) -> Self {
        let due = earlier(record.expire_at(), field_due);
        let bytes = record.own_price() + price;
        let footprint = record.own_footprint(due.is_some()) + footprint;
        debug_assert_eq!((bytes, footprint, due), (record.bytes(), record.footprint(), record.due()));
        Self { value_type, bytes, footprint, expires: record.expire_at().is_some(), due }
    }
}

/// A comparator that finds the first record at or after `position`.
pub fn at_or_after(position: HashPosition) -> impl Fn(&Record) -> std::cmp::Ordering {
    move |record| record.position.cmp(&position).then(std::cmp::Ordering::Greater)
}
