//! The data of one slot: a table for each database that has keys there, and its version counter.
//!
//! All of a slot's state is here, so that the slot can be frozen, moved or dropped as one handle.
//!
//! Invariants: `version` is at least every record's version and `last_removal_version`; `others` is sorted by database. An empty table is
//! equivalent to a missing one.

use std::sync::Arc;

use super::cache_usage::CacheUsage;
use super::full_key::FullKey;
use super::key::Key;
use super::recent_removals::{LISTED_MAX, RecentRemovals, UNTAGGED_LISTED_MAX};
use super::record::{HashPosition, Record};
use super::removals::LastRemovals;
use super::table::{Sums, Table};
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::keyspace::value::{Collection, ExpireAt, Hash, Value, shifted};
use crate::planted::{self, Bug};
use crate::topology::{Database, Epoch, LogTime};

#[derive(Clone, Debug, Default)]
pub struct SlotData {
    /// The ownership epoch under which the data is held.
    pub epoch: Epoch,
    /// How far the slot's clock is ahead of log time.
    pub shift_ms: i64,
    /// How far the lease clock of its queues lags the slot's clock. While the slot is not served: the paused lease time, or zero without
    /// queues.
    pub lease_lag_ms: i64,
    /// The databases in which expiry is suspended.
    pub holds: SlotHolds,
    /// Removal versions for the whole database stored in this slot. Created at its first removal.
    pub removals: Option<Box<LastRemovals>>,
    /// The same for the other databases. Once it exists, it sees all their removals.
    pub recent_removals: Option<Arc<RecentRemovals>>,
    version: u64,
    last_removal_version: u64,
    tables: Tables,
}

/// The first database is stored inline, because most slots have no other.
#[derive(Clone, Debug, Default)]
struct Tables {
    first: Table,
    others: Vec<(Database, Table)>,
}

/// Whether a command changed a value: only then does its version rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    Yes,
    No,
}

/// What the removal of a key means to clients that watch an absent key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The key was there until now.
    Write,
    /// Like `Write`, but watchers see it dated right after the key's last write (feature level 9).
    DatedWrite,
    /// The key was already absent to clients. Its removal is dated right after its last write.
    Expiry,
    /// Like `Expiry`. In addition, a hash keeps its version when expired fields are removed (feature level 3).
    ExpiryKeepingVersions,
}

impl Changed {
    pub const fn when(is_changed: bool) -> Self {
        if is_changed { Self::Yes } else { Self::No }
    }
}

/// What an expiry sweep removed.
#[derive(Debug)]
pub enum Expired {
    Key(Record),
    /// This many fields of the hash at this key.
    Fields(Key, usize),
}

impl SlotData {
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, ..Self::default() }
    }

    /// An empty slot with given version counters, for loading.
    pub fn with_versions(epoch: Epoch, version: u64, last_removal_version: u64) -> Self {
        Self { epoch, version, last_removal_version, ..Self::default() }
    }

    /// The slot's time when log time is `clock`.
    pub const fn now_ms(&self, clock: LogTime) -> u64 {
        clock.get().saturating_add_signed(self.shift_ms)
    }

    /// The time up to which keys of a database are expired when log time is `clock`. Zero while expiry is suspended.
    pub const fn expired_until_ms(&self, database: Database, clock: LogTime) -> u64 {
        if self.holds.has(database) { 0 } else { self.now_ms(clock) }
    }

    /// The lease clock when log time is `clock`.
    pub const fn lease_time_ms(&self, clock: LogTime) -> u64 {
        self.now_ms(clock).saturating_add_signed(self.lease_lag_ms.saturating_neg())
    }

    /// Pauses the lease clock when the slot stops being served.
    pub fn stop_leases(&mut self, clock: LogTime) {
        self.lease_lag_ms = if self.has_queues() { self.lease_time_ms(clock).cast_signed() } else { 0 };
    }

    /// Resumes the lease clock when the slot is served again, on any shard.
    pub const fn resume_leases(&mut self, clock: LogTime) {
        if self.lease_lag_ms != 0 {
            self.lease_lag_ms = self.now_ms(clock).cast_signed().saturating_sub(self.lease_lag_ms);
        }
    }

    pub fn has_queues(&self) -> bool {
        self.tables().any(|(_, table)| table.has_queues())
    }

    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The version by which a key was last removed.
    pub const fn last_removal_version(&self) -> u64 {
        self.last_removal_version
    }

    /// The version of a key that is not there.
    pub fn absent_version(&self, database: Database, position: HashPosition) -> u64 {
        let removals = self.removals.as_ref().filter(|_| database.is_whole());
        removals.map_or(self.last_removal_version, |removals| removals.version(position))
    }

    /// Starts to tell removals apart, from the next one on.
    pub fn track_removals(&mut self) {
        self.recent_removals.get_or_insert_with(|| Arc::new(RecentRemovals::new(self.last_removal_version)));
    }

    /// The latest date at which an absent key may have been removed. It can be earlier than [`Self::absent_version`].
    pub fn removal_date(&self, database: Database, position: HashPosition) -> u64 {
        let recent = self.recent_removals.as_ref().filter(|_| !database.is_whole());
        recent.map_or_else(|| self.absent_version(database, position), |recent| recent.date(position))
    }

    /// Overwrites the version counters with those of another copy of the slot.
    pub const fn set_versions(&mut self, version: u64, last_removal_version: u64) {
        (self.version, self.last_removal_version) = (version, last_removal_version);
    }

    #[inline]
    pub fn table(&self, database: Database) -> Option<&Table> {
        if database.is_first() {
            return Some(&self.tables.first);
        }
        self.tables.others.iter().find(|(other, _)| *other == database).map(|(_, table)| table)
    }

    /// Direct access to a table, for records that already have versions: from a snapshot or a migration.
    pub fn table_mut(&mut self, database: Database) -> &mut Table {
        self.tables.of(database)
    }

    /// The tables that have keys, in the order of their databases.
    pub fn tables(&self) -> impl Iterator<Item = (Database, &Table)> {
        self.all_tables().filter(|(_, table)| table.sums().keys > 0)
    }

    /// The tables, including empty ones.
    pub fn all_tables(&self) -> impl Iterator<Item = (Database, &Table)> {
        let others = self.tables.others.iter().map(|(database, table)| (*database, table));
        std::iter::once((Database::FIRST, &self.tables.first)).chain(others)
    }

    pub fn cache_usage(&self) -> CacheUsage {
        let mut usage = CacheUsage::default();
        self.all_tables().for_each(|(_, table)| usage += table.cache_usage());
        usage
    }

    /// Adds one table to a sum, or subtracts it. Not inlined, so that it costs shards without a disk nothing.
    #[inline(never)]
    pub fn count_table(
        &self,
        database: Database,
        sum: &mut CacheUsage,
        operation: impl Fn(&mut CacheUsage, CacheUsage),
    ) {
        if let Some((_, table)) = self.all_tables().find(|(other, _)| *other == database) {
            operation(sum, table.cache_usage());
        }
    }

    /// The resident records: by database, then in hash order.
    pub fn records(&self) -> impl Iterator<Item = (Database, &Record)> {
        self.tables().flat_map(|(database, table)| table.records().iter().map(move |record| (database, record)))
    }

    #[inline]
    pub fn sums(&self, database: Database) -> Sums {
        self.table(database).map(Table::sums).unwrap_or_default()
    }

    /// The keys of all databases.
    pub fn keys(&self) -> u64 {
        self.tables().map(|(_, table)| table.sums().keys).sum()
    }

    pub fn footprint(&self) -> u64 {
        self.tables().map(|(_, table)| table.footprint()).sum()
    }

    /// The price of all keys.
    pub fn bytes(&self) -> u64 {
        self.tables().map(|(_, table)| table.sums().held.bytes()).sum()
    }

    /// The earliest expiry of a key or a field, by log time.
    #[inline]
    pub fn next_expiry(&self) -> Option<ExpireAt> {
        let is_plain = self.tables.others.is_empty() && !self.holds.any();
        let at = if is_plain { self.tables.first.next_expiry()? } else { self.earliest()?.0 };
        Some(shifted(at, self.shift_ms.saturating_neg()))
    }

    /// The record of `key`, expired or not.
    #[inline]
    pub fn find(&self, position: HashPosition, key: FullKey<'_>) -> Option<&Record> {
        self.table(key.database)?.find(position, key.bytes)
    }

    /// Sets a key and returns its previous value.
    pub fn put(
        &mut self,
        position: HashPosition,
        key: FullKey<'_>,
        value: Value,
        expire_at: Option<ExpireAt>,
        now_ms: u64,
    ) -> Option<Value> {
        self.version += 1;
        let (table, version) = (self.tables.of(key.database), self.version);
        let replaced = table.edit(position, key.bytes, value, |record, value| {
            record.touch(now_ms);
            record.set_expiry(expire_at);
            let body = &mut **record;
            body.version = version;
            std::mem::replace(&mut body.value, value)
        });
        let record = match replaced {
            Ok(old) => return Some(old),
            Err(value) => Record::new(position, key.bytes, value, expire_at, version),
        };
        record.touch(now_ms);
        table.add(record);
        None
    }

    /// Releases spare capacity after a load or an import.
    pub fn fit(&mut self) {
        self.tables.first.fit();
        self.tables.others.iter_mut().for_each(|(_, table)| table.fit());
    }

    /// Modifies a value in place and returns the result of `change`. The version rises only if `change` reports a modification.
    pub fn edit<R>(
        &mut self,
        position: HashPosition,
        key: FullKey<'_>,
        now_ms: u64,
        change: impl FnOnce(&mut Value) -> (Changed, R),
    ) -> Option<R> {
        let edited = self.tables.of(key.database).edit(position, key.bytes, change, |record, change| {
            debug_assert!(!record.value.is_head(), "a head is never changed in place");
            record.touch(now_ms);
            let (changed, result) = change(&mut record.value);
            if changed == Changed::Yes {
                self.version += 1;
                record.version = self.version;
            }
            result
        });
        edited.ok()
    }

    /// Sets or clears an expiry. Returns whether the key exists.
    pub fn set_expiry(&mut self, position: HashPosition, key: FullKey<'_>, expire_at: Option<ExpireAt>) -> bool {
        let edited = self.tables.of(key.database).edit(position, key.bytes, expire_at, |record, expire_at| {
            debug_assert!(!record.value.is_head(), "a head is never changed in place");
            self.version += 1;
            record.set_expiry(expire_at);
            record.version = self.version;
        });
        edited.is_ok()
    }

    /// Resets a key to an earlier version.
    pub fn restore_version(&mut self, position: HashPosition, key: FullKey<'_>, version: u64) {
        _ = self.tables.of(key.database).edit(position, key.bytes, version, |record, version| record.version = version);
    }

    #[cfg(test)]
    pub fn remove(&mut self, position: HashPosition, key: FullKey<'_>) -> Option<Record> {
        self.remove_as(position, key, Removal::Write)
    }

    /// Removes a key that was deleted, or has expired.
    pub fn remove_as(&mut self, position: HashPosition, key: FullKey<'_>, removal: Removal) -> Option<Record> {
        let record = self.tables.of(key.database).remove(position, key.bytes)?;
        self.version += 1;
        self.note_removal(key.database, &record, removal);
        if !key.database.is_first() {
            self.tables.free_unused();
        }
        Some(record)
    }

    /// Replaces the records of a database in one change. Those of `table` must have the version after the current one, or an earlier one.
    pub fn replace_table(&mut self, database: Database, table: Table, expired_until_ms: u64) {
        let old = std::mem::replace(self.tables.of(database), table);
        assert!(old.is_complete(), "a table was replaced before it was fetched");
        self.version += 1;
        for record in old.records().iter() {
            let removal = if record.is_expired(expired_until_ms) { Removal::Expiry } else { Removal::Write };
            self.note_removal(database, record, removal);
        }
    }

    #[inline]
    fn note_removal(&mut self, database: Database, record: &Record, removal: Removal) {
        let is_write = matches!(removal, Removal::Write | Removal::DatedWrite);
        let after_last_write = record.version + 1;
        let before = self.last_removal_version;
        self.last_removal_version = before.max(if is_write { self.version } else { after_last_write });
        if database.is_whole() {
            let date = if removal == Removal::Write { self.version } else { after_last_write };
            let removals = self.removals.get_or_insert_with(|| Box::new(LastRemovals::new(before)));
            removals.note(record.position, date.max(removals.version(record.position)));
        } else if let Some(recent) = self.recent_removals.as_mut().filter(|_| !planted::is(Bug::RecentRemovalUnnoted)) {
            let is_untagged = removal == Removal::DatedWrite && memchr::memchr(b'{', record.key()).is_none();
            let listed_max = if is_untagged { UNTAGGED_LISTED_MAX } else { LISTED_MAX };
            Arc::make_mut(recent).note(record.position, after_last_write, listed_max);
        }
    }

    /// The next record to sweep at `log_time`, because the key or some of its fields have expired.
    pub fn first_due(&self, log_time: LogTime) -> Option<(Database, &Record)> {
        let (_, database) = self.earliest()?;
        Some((database, self.table(database)?.first_due(self.now_ms(log_time))?))
    }

    /// Counts the keys and fields expired at `log_time`, up to `most`.
    pub fn count_expired(&self, log_time: LogTime, most: usize) -> usize {
        let count =
            |(database, table): (_, &Table)| table.count_expired(self.expired_until_ms(database, log_time), most);
        self.tables().map(count).sum::<usize>().min(most)
    }

    /// Removes the key that is [due first](Self::first_due), or at most `fields_max` expired fields of it. None: nothing is due.
    pub fn remove_one_expired(&mut self, log_time: LogTime, fields_max: usize, removal: Removal) -> Option<Expired> {
        let ((database, record), now_ms) = (self.first_due(log_time)?, self.now_ms(log_time));
        let (position, bytes, version) = (record.position, Key::new(record.key()), record.version);
        let key = FullKey::new(database, bytes.as_bytes());
        if record.is_expired(now_ms) {
            return self.remove_as(position, key, removal).map(Expired::Key);
        }
        let removed = self.edit(position, key, log_time.get(), |value| {
            let count = Hash::of_mut(value).map_or(0, |hash| hash.remove_expired(now_ms, fields_max));
            (Changed::Yes, count)
        });
        if removal == Removal::ExpiryKeepingVersions {
            self.restore_version(position, key, version);
        }
        removed.map(|count| Expired::Fields(bytes, count))
    }

    /// A copy of the slot with the databases selected by `goes` flushed.
    pub fn without(&self, goes: impl Fn(Database) -> bool) -> Self {
        let version = self.version + 1;
        let mut rest = Self { holds: self.holds, ..Self::with_versions(self.epoch, version, version) };
        for (database, table) in self.tables().filter(|(database, _)| !goes(*database)) {
            *rest.tables.of(database) = table.clone();
            (rest.shift_ms, rest.lease_lag_ms) = (self.shift_ms, self.lease_lag_ms);
            if database.is_whole() {
                rest.removals.clone_from(&self.removals);
            }
        }
        rest
    }

    /// The earliest expiry by the slot's time, and in which database.
    fn earliest(&self) -> Option<(ExpireAt, Database)> {
        let expiring = self.tables().filter(|(database, _)| !self.holds.has(*database));
        expiring.filter_map(|(database, table)| Some((table.next_expiry()?, database))).min()
    }
}

impl Tables {
    #[inline]
    fn of(&mut self, database: Database) -> &mut Table {
        if database.is_first() { &mut self.first } else { self.other(database) }
    }

    fn other(&mut self, database: Database) -> &mut Table {
        let at = self.others.binary_search_by_key(&database, |(other, _)| *other).unwrap_or_else(|at| {
            self.others.reserve_exact(1);
            self.others.insert(at, (database, Table::default()));
            at
        });
        &mut self.others[at].1
    }

    /// An empty table is not counted, so it must not take memory.
    fn free_unused(&mut self) {
        self.others.retain(|(_, table)| !table.is_unused());
        self.others.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::value::Text;

    fn text(bytes: &[u8]) -> Value {
        Value::String(Text::encode(bytes))
    }

    fn at(ms: u64) -> Option<ExpireAt> {
        ExpireAt::new(ms)
    }

    #[test]
    fn keys_that_share_position_and_expiry_expire_one_by_one() {
        let mut slot = SlotData::new(Epoch(1));
        let same = HashPosition(7);
        for key in [&b"a"[..], b"b", b"c"] {
            slot.put(same, FullKey::first(key), text(b"1"), at(100), 0);
        }
        slot.set_expiry(same, FullKey::first(b"b"), at(200));
        assert_eq!(slot.next_expiry(), at(100));
        let mut removed = |now_ms| match slot.remove_one_expired(LogTime(now_ms), 1, Removal::Write)? {
            Expired::Key(record) => Some(record.key().to_vec()),
            Expired::Fields(..) => None,
        };
        assert_eq!(removed(99), None);
        assert_eq!(removed(150), Some(b"a".to_vec()));
        assert_eq!(removed(150), Some(b"c".to_vec()));
        assert_eq!(removed(150), None);
        assert_eq!(
            (slot.next_expiry(), slot.sums(Database::FIRST).expiring, slot.sums(Database::FIRST).keys),
            (at(200), 1, 1)
        );
    }

    #[test]
    fn absent_keys_have_the_version_of_the_last_removal() {
        let mut slot = SlotData::new(Epoch(1));
        slot.put(HashPosition(1), FullKey::first(b"a"), text(b"1"), None, 0);
        slot.put(HashPosition(2), FullKey::first(b"b"), text(b"1"), None, 0);
        assert_eq!((slot.version(), slot.last_removal_version()), (2, 0));
        slot.remove(HashPosition(1), FullKey::first(b"a"));
        assert_eq!((slot.version(), slot.last_removal_version()), (3, 3));
        slot.edit(HashPosition(2), FullKey::first(b"b"), 0, |_| (Changed::Yes, ()));
        assert_eq!((slot.version(), slot.last_removal_version()), (4, 3));
        slot.edit(HashPosition(2), FullKey::first(b"b"), 0, |_| (Changed::No, ()));
        assert_eq!(slot.version(), 4);
        assert_eq!(slot.without(|_| true).last_removal_version(), 5);
    }

    #[test]
    fn fields_expire_in_steps_and_take_the_key_with_them() {
        let mut slot = SlotData::new(Epoch(1));
        let mut hash = Hash::default();
        for number in 0..10 {
            hash.put(format!("f{number}").as_bytes(), b"v", at(100 + number));
        }
        slot.put(HashPosition(1), FullKey::first(b"h"), hash.into_value(), at(500), 0);
        assert_eq!((slot.next_expiry(), slot.sums(Database::FIRST).expiring), (at(100), 1));
        assert!(matches!(slot.remove_one_expired(LogTime(105), 4, Removal::Write), Some(Expired::Fields(_, 4))));
        assert!(matches!(slot.remove_one_expired(LogTime(105), 4, Removal::Write), Some(Expired::Fields(_, 2))));
        assert!(slot.remove_one_expired(LogTime(105), 4, Removal::Write).is_none());
        assert_eq!(slot.next_expiry(), at(106));
        assert!(
            matches!(slot.remove_one_expired(LogTime(109), 1, Removal::Write), Some(Expired::Key(_))),
            "all fields are expired"
        );
        assert_eq!(slot.sums(Database::FIRST), Sums::default());
    }

    #[test]
    fn a_table_is_freed_with_its_last_key() {
        let mut slot = SlotData::new(Epoch(1));
        let keys = [&b"a"[..], b"b"].map(|name| FullKey::new(Database::HIDDEN, name));
        keys.iter().for_each(|key| drop(slot.put(HashPosition(1), *key, text(b"1"), None, 0)));
        let tables_left = keys.map(|key| slot.remove(HashPosition(1), key).map(|_| slot.tables.others.capacity()));
        assert_eq!(tables_left, [Some(1), Some(0)]);
    }

    #[test]
    fn sums_return_to_zero() {
        let mut slot = SlotData::new(Epoch(1));
        slot.put(HashPosition(1), FullKey::first(b"a"), text(&[b'x'; 100]), at(5), 0);
        slot.put(HashPosition(1), FullKey::first(b"a"), text(&[b'x'; 5000]), None, 0);
        slot.edit(HashPosition(1), FullKey::first(b"a"), 0, |value| {
            let Value::String(text) = value else { panic!("a string was put") };
            (Changed::Yes, text.edit(|bytes| bytes.push(b'y')))
        });
        slot.set_expiry(HashPosition(1), FullKey::first(b"a"), at(9));
        slot.remove(HashPosition(1), FullKey::first(b"a"));
        assert_eq!(slot.sums(Database::FIRST), Sums::default());
    }
}
