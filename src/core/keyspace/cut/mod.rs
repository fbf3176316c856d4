//! Cuts: all slots of a cluster at one consistent point, and the net difference between two of them (docs/internals/followers.md).
//!
//! `commands` turns a difference into commands for a Redis replica, and `lines` into the lines of a change feed.
//!
//! Invariants:
//! - Nothing is expired in a cut. A key or field is there until its shard has removed it, because a lagging shard can still renew it.
//! - A difference depends only on the two cuts, and lists its keys in the order of a snapshot.

mod commands;
mod lines;
mod lists;
mod streams;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::call::changed_keys::{ChangedKeys, ChangedTable};
use super::rdb::loadable::Libraries;
use super::scripts::library_sources;
use super::store::cold::{Depth, ReadError, Reader};
use super::store::record::{HashPosition, Record};
use super::store::slot_time::SlotTime;
use super::store::table::Table;
use super::value::{Value, ValueType};
use super::{Frozen, Keyspace, RestoredSlot};
use crate::planted::{self, Bug};
use crate::protocol::internal::export::{ExportDialect, LoadedModules};
use crate::topology::{Database, LogTime, SLOT_COUNT, Slot, Spread};

pub use commands::{Batch, BatchError, LackingKeys, ReplicaTarget};
pub use lines::LineFormat;

/// Holding one costs only that later writes copy what they modify.
#[derive(Clone, Debug)]
pub struct Cut {
    seed: u64,
    spread: Spread,
    /// Each slot once, in order.
    slots: Arc<[RestoredSlot]>,
}

/// The way from one cut to a later one.
#[derive(Clone, Copy, Debug)]
pub struct Difference<'a> {
    /// `None` stands for a cut without keys.
    pub before: Option<&'a Cut>,
    pub after: &'a Cut,
    /// `None` if any key may have changed.
    pub changed: Option<&'a ChangedKeys>,
}

/// A key in the earlier and the later cut. At least one version exists, and they differ.
struct KeyChange<'a> {
    database: u8,
    key: &'a [u8],
    before: Option<&'a Record>,
    after: Option<&'a Record>,
    /// The time of its slot in the later cut.
    time: SlotTime,
}

/// One database of one slot.
struct CutTable<'a> {
    table: Option<&'a Table>,
    reader: Reader,
    time: SlotTime,
}

impl Cut {
    pub fn new(seed: u64, spread: Spread, slots: Vec<RestoredSlot>) -> Self {
        assert_eq!(slots.len(), SLOT_COUNT, "a cut has every slot");
        Self { seed, spread, slots: slots.into() }
    }

    pub fn slots(&self) -> &[RestoredSlot] {
        &self.slots
    }

    /// Whether it has no key that a Redis server with these modules could hold.
    pub fn is_empty(&self, modules: LoadedModules) -> bool {
        self.count_keys(|it| it != ValueType::Queue && !it.needs_other_than(modules)) == 0
    }

    pub fn keys_needing_other_than(&self, modules: LoadedModules) -> u64 {
        self.count_keys(|it| it.needs_other_than(modules))
    }

    pub fn queue_count(&self) -> u64 {
        self.count_keys(|it| it == ValueType::Queue)
    }

    fn count_keys(&self, counts: impl Fn(ValueType) -> bool) -> u64 {
        let tables = self.slots.iter().flat_map(|slot| slot.data().tables());
        let held = tables.filter(|(database, _)| self.spread.shows(*database)).map(|(_, table)| table.sums().held);
        held.map(|held| held.iter().filter(|(it, _)| counts(*it)).map(|(_, holding)| holding.keys).sum::<u64>()).sum()
    }

    /// The highest database number that has keys, or zero.
    pub fn highest_database(&self) -> u8 {
        let used = self.slots.iter().flat_map(RestoredSlot::databases).filter(|it| self.spread.shows(*it));
        used.map(Database::number).max().unwrap_or(0)
    }

    /// Whether an import is still filling a database.
    pub fn has_import_hold(&self) -> bool {
        self.slots.iter().any(|slot| slot.data().holds.any())
    }

    /// The cut as one shard, for an export.
    pub fn freeze(&self) -> Frozen {
        let slots = self.slots.iter().map(|slot| (slot.clone(), slot.epoch())).collect();
        let mut frozen = Keyspace::of_slots(self.seed, slots, LogTime(0)).freeze();
        if !planted::is(Bug::CutDropsExpired) {
            frozen.hold_expiry();
        }
        frozen
    }

    pub fn libraries_for(&self, dialect: ExportDialect) -> Libraries<'_> {
        Libraries::of(self.libraries(), dialect)
    }

    pub fn defined_index_count(&self) -> usize {
        Database::HIDDEN.home().map_or(0, |home| self.slots[home.index()].data().defined_index_count(self.seed))
    }

    fn libraries(&self) -> Vec<&[u8]> {
        let table = Database::HIDDEN.home().and_then(|home| self.slots[home.index()].data().table(Database::HIDDEN));
        table.into_iter().flat_map(|table| library_sources(table, self.seed)).collect()
    }

    fn table(&self, database: Database, slot: Slot) -> CutTable<'_> {
        let slot = &self.slots[slot.index()];
        CutTable { table: slot.data().table(database), reader: slot.reader(), time: slot.held_time() }
    }
}

impl CutTable<'_> {
    fn find(&self, position: HashPosition, key: &[u8]) -> Option<Cow<'_, Record>> {
        self.reader.find(self.table?, position, key).filter(|record| self.shows(record))
    }

    fn records(&self) -> impl Iterator<Item = Cow<'_, Record>> {
        let all = self.table.into_iter().flat_map(|it| self.reader.records_from(it, HashPosition(0), Depth::Value));
        all.filter(|record| self.shows(record))
    }

    /// A queue counts as absent, so one that replaces a key removes it.
    fn shows(&self, record: &Record) -> bool {
        let is_dropped = planted::is(Bug::CutDropsExpired) && record.is_expired(self.time.present_ms());
        !matches!(record.value, Value::Queue(_)) && !is_dropped
    }
}

impl Difference<'_> {
    pub fn changes_libraries(&self) -> bool {
        self.after.libraries() != self.before.map(Cut::libraries).unwrap_or_default()
    }

    pub fn adds_indexes(&self) -> bool {
        self.after.defined_index_count() > self.before.map_or(0, Cut::defined_index_count)
    }

    /// Visits the keys that differ, among those that `wants` selects by database number and name.
    fn visit<E: From<ReadError>>(
        &self,
        wants: &dyn Fn(u8, &[u8]) -> bool,
        visit: &mut dyn FnMut(&KeyChange<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut compare = |database: Database, slot, changed: &ChangedTable| {
            if self.after.spread.shows(database) {
                self.compare_table((database, slot), changed, wants, visit)
            } else {
                Ok(())
            }
        };
        if let Some(changed) = self.changed.filter(|_| self.before.is_some()) {
            return changed.tables().try_for_each(|(database, slot, table)| compare(database, slot, table));
        }
        Database::all()
            .try_for_each(|database| Slot::all().try_for_each(|slot| compare(database, slot, &ChangedTable::All)))
    }

    fn compare_table<E: From<ReadError>>(
        &self,
        (database, slot): (Database, Slot),
        changed: &ChangedTable,
        wants: &dyn Fn(u8, &[u8]) -> bool,
        visit: &mut dyn FnMut(&KeyChange<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let new = self.after.table(database, slot);
        let absent = || CutTable { table: None, reader: Reader::default(), time: new.time };
        let old = self.before.map_or_else(absent, |cut| cut.table(database, slot));
        // A failed read looks like an absent key, so it must be noticed before anything is reported.
        let check_reads = || old.reader.check().and(new.reader.check());
        let mut compare = |before: Option<&Record>, after: Option<&Record>| {
            check_reads()?;
            let Some(key) = after.or(before).map(|record| record.key()) else { return Ok(()) };
            let database = database.number();
            if !wants(database, key) || before.zip(after).is_some_and(|(before, after)| is_same(before, after)) {
                return Ok(());
            }
            visit(&KeyChange { database, key, before, after, time: new.time })
        };
        if let ChangedTable::Keys(keys) = changed {
            let wanted = keys.iter().filter(|key| wants(database.number(), key));
            let mut keys = Vec::from_iter(wanted.map(|key| (HashPosition::of_key(key, self.after.seed), key)));
            keys.sort_unstable();
            return keys.into_iter().try_for_each(|(position, key)| {
                compare(old.find(position, key).as_deref(), new.find(position, key).as_deref())
            });
        }
        let (mut befores, mut afters) = (old.records().peekable(), new.records().peekable());
        loop {
            let order = match (befores.peek(), afters.peek()) {
                (None, None) => return Ok(check_reads()?),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(one), Some(other)) => (one.position, one.key()).cmp(&(other.position, other.key())),
            };
            let before = befores.next_if(|_| order.is_le());
            let after = afters.next_if(|_| order.is_ge());
            compare(before.as_deref(), after.as_deref())?;
        }
    }
}

/// Versions would miss changes, and dates move with a shard's clock. So this compares contents and stored expiries.
fn is_same(before: &Record, after: &Record) -> bool {
    before.expire_at() == after.expire_at() && after.value.has_same_contents(&before.value)
}
