//! Which keys of a stored table are in memory, and which have changed since the last checkpoint (docs/internals/disk.md).
//!
//! A position is *known* if the table is complete, has records there, or lists it as vacant. All keys of a known position are resident.
//! Any other position holds exactly what the keyspace's view holds.
//!
//! Invariants: only known positions change; a dirty position is known; `cold_due` is at most the due time of every cold key.

use super::{Contribution, Table};
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::store::address::TableId;
use crate::keyspace::store::big_keys::Grade;
use crate::keyspace::store::cache_usage::CacheUsage;
use crate::keyspace::store::holdings::Holdings;
use crate::keyspace::store::key::Key;
use crate::keyspace::store::record::{HashPosition, Record, record_digest};
use crate::keyspace::value::{ExpireAt, Head, Value, ValueType, earlier};
use crate::planted::{self, Bug};
use crate::topology::Database;

/// A value that counts for more is stored apart from its head.
pub const SMALL_BYTES_MAX: usize = 1024;
/// The memory that it takes to list a position as vacant, and as dirty.
const VACANT_BYTES: u64 = 8;
const DIRTY_BYTES: u64 = 32;

/// The state of a table that a checkpoint has stored, or is storing.
#[derive(Clone, Debug)]
pub(super) struct Residency {
    id: TableId,
    /// Set while the table's first checkpoint runs. Until then, `digest` covers only the changes since that checkpoint began.
    is_new: bool,
    /// The sum of [`record_digest`] over all keys.
    digest: u64,
    /// The counted bytes of the cold keys.
    cold_bytes: u64,
    /// The counted bytes of the values that resident heads stand for.
    head_bytes: u64,
    vacant: ChunkMap<HashPosition>,
    /// The positions that changed since the last checkpoint began.
    dirty: ChunkMap<Dirty>,
    /// The positions that the running checkpoint writes.
    writing: ChunkMap<Dirty>,
    /// The counted bytes of the records in those two sets, other than queues.
    dirty_bytes: u64,
    writing_bytes: u64,
}

/// A changed position, with what it had on disk before.
pub type Dirty = (HashPosition, DiskExtras);

/// What the keys of one position have on disk, apart from their own entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskExtras {
    /// The time of its entry in the expiry index.
    pub due: Option<ExpireAt>,
    pub has_parts: bool,
    /// Whether it is listed among the positions that are loaded at startup.
    pub is_preloaded: bool,
}

impl DiskExtras {
    pub fn of<'a>(database: Database, records: impl Iterator<Item = &'a Record>) -> Self {
        records.fold(Self::default(), |sum, record| Self {
            due: earlier(sum.due, record.due()),
            has_parts: sum.has_parts || record.is_large(),
            is_preloaded: sum.is_preloaded || record.stays_resident(database) || record.is_big(),
        })
    }
}

/// What the root records of a table.
#[derive(Clone, Copy, Debug)]
pub struct TableSummary {
    pub id: TableId,
    pub held: Holdings,
    pub expiring: u64,
    pub digest: u64,
    pub due: Option<ExpireAt>,
    pub has_preloaded: bool,
}

impl TableSummary {
    /// The summary of two parts of one table.
    pub fn plus(mut self, other: &Self) -> Self {
        self.held.exchange(&Holdings::default(), &other.held);
        Self {
            expiring: self.expiring + other.expiring,
            digest: self.digest.wrapping_add(other.digest),
            due: earlier(self.due, other.due),
            has_preloaded: self.has_preloaded || other.has_preloaded,
            ..self
        }
    }
}

impl Record {
    pub fn is_large(&self) -> bool {
        self.value.heap_bytes() > SMALL_BYTES_MAX
    }

    /// Queues and the script registry are used without being named, so they are never dropped.
    pub fn stays_resident(&self, database: Database) -> bool {
        database == Database::HIDDEN || self.value.value_type() == ValueType::Queue
    }

    /// A big key keeps its head in memory, for the index of big keys.
    pub fn is_big(&self) -> bool {
        Grade::of(self.bytes()).is_some()
    }

    /// The record with a stand-in for its value.
    pub fn head(&self) -> Self {
        let value = Value::Head(Box::new(Head::of(&self.value)));
        let head = Self::new(self.position, self.key(), value, self.expire_at(), self.version);
        head.accessed.set(self.accessed.get());
        head
    }

    fn dirty_bytes(&self) -> u64 {
        if matches!(self.value, Value::Queue(_)) { 0 } else { self.bytes() }
    }

    fn head_bytes(&self) -> u64 {
        if let Value::Head(head) = &self.value { head.heap_bytes } else { 0 }
    }
}

impl Table {
    /// A table whose keys are all cold.
    pub fn cold(TableSummary { id, held, expiring, digest, due, .. }: TableSummary) -> Self {
        let residency = Residency { is_new: false, digest, cold_bytes: held.bytes(), ..Residency::new(id) };
        let cold_keys = held.iter().map(|(_, holding)| holding.keys).sum();
        Self { held, expiring, cold_keys, cold_due: due, residency: Some(Box::new(residency)), ..Self::default() }
    }

    /// `None` if no checkpoint has begun to store the table.
    pub fn summary(&self) -> Option<TableSummary> {
        let id = self.id()?;
        let has_preloaded = id.database == Database::HIDDEN || self.has_queues() || self.big.is_some();
        let (digest, due) = (self.digest(id.database), self.next_expiry());
        Some(TableSummary { id, held: self.held, expiring: self.expiring, digest, due, has_preloaded })
    }

    pub fn id(&self) -> Option<TableId> {
        self.residency.as_ref().map(|residency| residency.id)
    }

    /// Whether a finished checkpoint contains the table.
    pub fn is_stored(&self) -> bool {
        self.residency.as_ref().is_some_and(|residency| !residency.is_new)
    }

    /// Whether no key is cold.
    pub const fn is_complete(&self) -> bool {
        self.cold_keys == 0
    }

    /// Whether all keys and all their values are in memory.
    pub fn has_all_values(&self) -> bool {
        self.bytes_on_disk_only() == 0
    }

    pub fn cache_usage(&self) -> CacheUsage {
        let (bytes, queue_bytes) = (self.held.bytes(), self.held.of(ValueType::Queue).bytes);
        let dirty_addresses = self.dirty_count() as u64;
        let usage = CacheUsage { resident_bytes: bytes, queue_bytes, dirty_addresses, ..CacheUsage::default() };
        let Some(residency) = &self.residency else { return CacheUsage { dirty_bytes: bytes - queue_bytes, ..usage } };
        let disk_only_bytes = self.bytes_on_disk_only();
        let [dirty_list, writing_list] = [&residency.dirty, &residency.writing].map(|it| it.len() as u64 * DIRTY_BYTES);
        CacheUsage {
            cold_keys: self.cold_keys,
            disk_only_bytes,
            resident_bytes: bytes - disk_only_bytes
                + dirty_list
                + writing_list
                + residency.vacant.len() as u64 * VACANT_BYTES,
            dirty_bytes: residency.dirty_bytes + dirty_list,
            writing_bytes: residency.writing_bytes + writing_list,
            ..usage
        }
    }

    /// A copy for long readers, which holds none of the records that the view has, apart from queues. `None` if it is not stored.
    pub fn without_clean_records(&self) -> Option<Self> {
        let residency = self.residency.as_ref().filter(|it| !it.is_new && it.id.database != Database::HIDDEN)?;
        let mut copy = Self::cold(self.summary()?);
        let dirty = residency.dirty.iter().chain(residency.writing.iter()).map(|(position, _)| *position);
        for position in dirty.chain(self.records_at_queues().map(|record| record.position)) {
            copy.install(position, self.records_at(position).cloned().collect());
        }
        Some(copy)
    }

    /// The counted bytes that are not in memory.
    pub fn bytes_on_disk_only(&self) -> u64 {
        self.residency.as_ref().map_or(0, |residency| residency.cold_bytes + residency.head_bytes)
    }

    /// The positions that the next checkpoint will write.
    pub fn dirty_count(&self) -> usize {
        self.residency.as_ref().map_or(self.records.len(), |residency| residency.dirty.len())
    }

    /// The sum of [`record_digest`] over all keys. It visits the records only if the table is not stored.
    pub fn digest(&self, database: Database) -> u64 {
        match &self.residency {
            Some(residency) if !residency.is_new => residency.digest,
            _ => self.records.iter().map(|record| record_digest(database, record)).fold(0, u64::wrapping_add),
        }
    }

    pub fn knows(&self, position: HashPosition) -> bool {
        let is_vacant = |residency: &Residency| residency.vacant.find(|other| other.cmp(&position)).is_some();
        self.is_complete()
            || self.records_at(position).next().is_some()
            || self.residency.as_deref().is_some_and(is_vacant)
    }

    /// Whether the view may lack the last change of a position.
    pub fn is_dirty(&self, position: HashPosition) -> bool {
        let Some(residency) = self.residency.as_ref().filter(|residency| !residency.is_new) else { return true };
        let has = |set: &ChunkMap<Dirty>| set.find(|(other, _)| other.cmp(&position)).is_some();
        if planted::is(Bug::DroppedWhileCheckpointed) {
            return has(&residency.dirty);
        }
        has(&residency.dirty) || has(&residency.writing)
    }

    pub fn vacant_positions(&self) -> impl Iterator<Item = HashPosition> {
        self.residency.iter().flat_map(|residency| residency.vacant.iter().copied())
    }

    pub fn vacant_count(&self) -> usize {
        self.residency.as_ref().map_or(0, |residency| residency.vacant.len())
    }

    /// A miss never counts as absence (D1).
    #[cold]
    pub(super) fn assert_known(&self, position: HashPosition) {
        assert!(self.knows(position), "{position:?} of {:?} was used before it was fetched", self.id());
    }

    /// Marks a position dirty, and subtracts its records from the sums that [`Self::after_change`] adds them to.
    #[inline(never)]
    pub(super) fn before_change(&mut self, position: HashPosition) {
        self.assert_known(position);
        let Some(mut residency) = self.residency.take() else { return };
        let (database, order) = (residency.id.database, |(other, _): &Dirty| other.cmp(&position));
        let was_dirty = residency.dirty.find(order).is_some();
        if !was_dirty {
            residency.dirty.insert((position, DiskExtras::of(database, self.records_at(position))), order);
        }
        for record in self.records_at(position) {
            residency.digest = residency.digest.wrapping_sub(record_digest(database, record));
            residency.head_bytes -= record.head_bytes();
            residency.dirty_bytes =
                residency.dirty_bytes.saturating_sub(if was_dirty { record.dirty_bytes() } else { 0 });
        }
        self.residency = Some(residency);
    }

    #[inline(never)]
    pub(super) fn after_change(&mut self, position: HashPosition) {
        let Some(mut residency) = self.residency.take() else { return };
        let mut is_vacant = true;
        for record in self.records_at(position) {
            residency.digest = residency.digest.wrapping_add(record_digest(residency.id.database, record));
            residency.head_bytes += record.head_bytes();
            residency.dirty_bytes += record.dirty_bytes();
            is_vacant = false;
        }
        residency.set_vacant(position, is_vacant);
        self.residency = Some(residency);
    }

    /// Makes a position known, given its stored records. What is resident or vacant already is newer, and stays (D5), except that a
    /// head gets its value. Changes no sum or version.
    pub fn install(&mut self, position: HashPosition, fetched: Vec<Record>) {
        let is_known = self.knows(position);
        let Some(mut residency) = self.residency.take() else { return };
        if !is_known {
            residency.set_vacant(position, fetched.is_empty());
        }
        for record in fetched {
            let key = Key::new(record.key());
            let order = |other: &Record| other.order(position, key.as_bytes());
            if !is_known {
                self.cold_keys -= 1;
                residency.cold_bytes -= record.bytes();
                residency.head_bytes += record.head_bytes();
                let added = Contribution::of(&record);
                self.records.insert(record, order);
                self.index(position, None, Some(added));
            } else if !record.value.is_head()
                && let Some(head) = self.records.find_mut(order).filter(|resident| resident.value.is_head())
            {
                residency.head_bytes -= head.head_bytes();
                head.value = record.into_value();
            }
        }
        self.residency = Some(residency);
        self.cold_due = self.cold_due.filter(|_| self.cold_keys > 0);
    }

    /// Keeps an empty position known, even after the table ceases to be complete.
    pub fn keep_vacant(&mut self, position: HashPosition) {
        let is_vacant = self.knows(position) && self.records_at(position).next().is_none();
        self.residency.iter_mut().filter(|_| is_vacant).for_each(|residency| residency.set_vacant(position, true));
    }

    /// Removes a position from memory, and returns the values to free. A dirty position stays (D4). Changes no sum or version.
    pub fn unload(&mut self, position: HashPosition) -> Vec<Value> {
        let Some(id) = self.id().filter(|_| !self.is_dirty(position)) else { return Vec::new() };
        let records: Vec<Record> = self.records_at(position).cloned().collect();
        if records.iter().any(|record| record.stays_resident(id.database)) {
            return Vec::new();
        }
        let Some(mut residency) = self.residency.take() else { return Vec::new() };
        residency.set_vacant(position, false);
        let (keeps_heads, mut freed) = (records.iter().any(Record::is_big), Vec::new());
        for record in records {
            let key = Key::new(record.key());
            let order = |other: &Record| other.order(position, key.as_bytes());
            if !keeps_heads {
                self.records.remove(order);
                self.index(position, Some(Contribution::of(&record)), None);
                (self.cold_keys, self.cold_due) = (self.cold_keys + 1, earlier(self.cold_due, record.due()));
                residency.cold_bytes += record.bytes();
                residency.head_bytes -= record.head_bytes();
            } else if record.is_large() && !record.value.is_head() {
                let head = record.head();
                residency.head_bytes += head.head_bytes();
                self.records.insert(head, order);
            }
            freed.push(record.into_value());
        }
        self.residency = Some(residency);
        freed
    }

    /// A lower bound on the due times of the cold keys.
    pub const fn cold_due(&self) -> Option<ExpireAt> {
        self.cold_due
    }

    pub const fn set_cold_due(&mut self, due: Option<ExpireAt>) {
        self.cold_due = due;
    }

    /// Whether [`Self::begin_checkpoint`] would do anything.
    pub fn has_changes(&self) -> bool {
        self.dirty_count() > 0
    }

    /// Whether the running checkpoint writes anything of the table.
    pub fn is_being_written(&self) -> bool {
        self.residency.as_ref().is_some_and(|residency| residency.is_new || residency.writing.len() > 0)
    }

    /// Hands the dirty positions to a checkpoint. A table that was never stored gets `id`, and an empty one gives up its own.
    pub fn begin_checkpoint(&mut self, id: TableId) {
        let (is_empty, writing_bytes) = (self.sums().keys == 0, self.cache_usage().dirty_bytes);
        match &mut self.residency {
            _ if is_empty => *self = Self::default(),
            Some(residency) => {
                residency.writing = std::mem::take(&mut residency.dirty);
                residency.writing_bytes = std::mem::take(&mut residency.dirty_bytes);
            }
            None => self.residency = Some(Box::new(Residency { writing_bytes, ..Residency::new(id) })),
        }
    }

    /// What the checkpoint that has just begun must write.
    pub fn to_write(&self) -> Vec<Dirty> {
        let Some(residency) = &self.residency else { return Vec::new() };
        if !residency.is_new {
            return residency.writing.iter().copied().collect();
        }
        let mut all: Vec<Dirty> = self.records.iter().map(|record| (record.position, DiskExtras::default())).collect();
        all.dedup();
        all
    }

    /// `first_digest` is the table's digest when the checkpoint began. It counts only if that was the table's first.
    pub fn finish_checkpoint(&mut self, first_digest: u64) {
        let Some(residency) = &mut self.residency else { return };
        if std::mem::take(&mut residency.is_new) {
            residency.digest = residency.digest.wrapping_add(first_digest);
        }
        (residency.writing, residency.writing_bytes) = (ChunkMap::default(), 0);
    }

    /// Takes back the positions of a failed checkpoint, with what they still have on disk.
    pub fn abort_checkpoint(&mut self) {
        self.residency.take_if(|residency| residency.is_new);
        let Some(residency) = &mut self.residency else { return };
        residency.dirty_bytes += std::mem::take(&mut residency.writing_bytes);
        for &(position, extras) in std::mem::take(&mut residency.writing).iter() {
            residency.dirty.insert((position, extras), |(other, _)| other.cmp(&position));
        }
    }
}

impl Residency {
    fn new(id: TableId) -> Self {
        let (vacant, dirty, writing) = Default::default();
        Self {
            id,
            is_new: true,
            digest: 0,
            cold_bytes: 0,
            head_bytes: 0,
            vacant,
            dirty,
            writing,
            dirty_bytes: 0,
            writing_bytes: 0,
        }
    }

    fn set_vacant(&mut self, position: HashPosition, is_vacant: bool) {
        if is_vacant {
            self.vacant.insert(position, |other| other.cmp(&position));
        } else {
            self.vacant.remove(|other| other.cmp(&position));
        }
    }
}
