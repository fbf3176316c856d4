//! Incrementally maintained aggregates over a shard's slots: usage, which slots hold keys, and upcoming expiries.

use std::collections::BTreeSet;

use super::big_keys::Grade;
use super::holdings::Holdings;
use super::slot_data::SlotData;
use super::slot_set::SlotSet;
use super::table::Sums;
use crate::keyspace::value::ExpireAt;
use crate::protocol::reports::key_counts::KeyCounts;
use crate::topology::{Database, LogTime, Slot};

/// A keyspace's key counts and memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Keys, those expired and not yet removed included.
    pub keys: u64,
    /// Memory of keys and values, roughly; the same on every replica.
    pub bytes: u64,
    /// Keys with an expiry.
    pub expires: u64,
    /// Keys and bytes by type.
    pub by_type: Holdings,
}

/// The sums of some tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableSums {
    pub keys: u64,
    pub expiring: u64,
    /// The prices of their records.
    pub bytes: u64,
    pub footprint: u64,
    /// The number of those that have keys, and are not part of a slot's own data as the first database's table is.
    pub other_tables: u64,
}

impl TableSums {
    #[inline]
    fn exchange(&mut self, before: &Sums, after: &Sums) {
        self.keys = self.keys - before.keys + after.keys;
        self.expiring = self.expiring - before.expiring + after.expiring;
        self.bytes = self.bytes - before.held.bytes() + after.held.bytes();
        self.footprint = self.footprint.wrapping_sub(before.footprint).wrapping_add(after.footprint);
        self.other_tables = self.other_tables - u64::from(before.keys > 0) + u64::from(after.keys > 0);
    }
}

/// Aggregates over all owned slots.
#[derive(Clone, Debug)]
pub struct Totals {
    /// Usage across all databases.
    pub usage: Usage,
    /// The sum of all footprints, if no table is stored.
    pub footprint: u64,
    /// The sums of all databases except the first.
    pub all_others: TableSums,
    pub owned: SlotSet,
    /// The slots that hold keys.
    pub occupied: SlotSet,
    /// The next expiry of each slot, in log time.
    pub timers: BTreeSet<(ExpireAt, Slot)>,
    /// The tables that have big keys, by the biggest of each.
    pub big_tables: BTreeSet<(Grade, Slot, Database)>,
    /// Whether any slot's clock may differ from log time.
    pub has_shifts: bool,
    /// The number of slots in which expiry is suspended for some database.
    pub held_slots: u32,
    /// The sums of each database except the first, whose sums are the remainder.
    others: [TableSums; Database::COUNT],
}

impl Default for Totals {
    fn default() -> Self {
        let others = [TableSums::default(); Database::COUNT];
        Self {
            usage: Usage::default(),
            footprint: 0,
            all_others: TableSums::default(),
            owned: SlotSet::default(),
            occupied: SlotSet::default(),
            timers: BTreeSet::new(),
            big_tables: BTreeSet::new(),
            has_shifts: false,
            held_slots: 0,
            others,
        }
    }
}

impl Totals {
    #[inline]
    pub fn sums_of(&self, database: Database) -> TableSums {
        if !database.is_first() {
            return self.others[usize::from(database.byte())];
        }
        TableSums {
            keys: self.usage.keys - self.all_others.keys,
            expiring: self.usage.expires - self.all_others.expiring,
            bytes: self.usage.bytes - self.all_others.bytes,
            footprint: self.footprint.wrapping_sub(self.all_others.footprint),
            other_tables: 0,
        }
    }

    pub fn keys_of(&self, database: Database) -> KeyCounts {
        let sums = self.sums_of(database);
        KeyCounts { all: sums.keys, expiring: sums.expiring, mean_ttl_ms: 0 }
    }

    /// Whether something is expired when log time is `clock`.
    #[inline]
    pub fn is_due(&self, clock: LogTime) -> bool {
        self.timers.first().is_some_and(|(at, _)| at.get() <= clock.get())
    }

    /// Accounts for a change in one table of a slot.
    #[inline(always)]
    pub fn exchange(&mut self, slot: Slot, database: Database, before: &Sums, after: &Sums) {
        self.usage.keys = self.usage.keys - before.keys + after.keys;
        self.usage.by_type.exchange(&before.held, &after.held);
        self.usage.bytes = self.usage.by_type.bytes();
        self.usage.expires = self.usage.expires - before.expiring + after.expiring;
        self.footprint = self.footprint.wrapping_sub(before.footprint).wrapping_add(after.footprint);
        if !database.is_first() {
            self.others[usize::from(database.byte())].exchange(before, after);
            self.all_others.exchange(before, after);
        }
        if before.biggest != after.biggest {
            self.regrade(slot, database, before.biggest, after.biggest);
        }
    }

    #[cold]
    fn regrade(&mut self, slot: Slot, database: Database, before: Option<Grade>, after: Option<Grade>) {
        before.map(|grade| self.big_tables.remove(&(grade, slot, database)));
        after.map(|grade| self.big_tables.insert((grade, slot, database)));
    }

    #[inline]
    pub fn set_timer(&mut self, slot: Slot, before: Option<ExpireAt>, after: Option<ExpireAt>) {
        if before != after {
            before.map(|at| self.timers.remove(&(at, slot)));
            after.map(|at| self.timers.insert((at, slot)));
        }
    }

    pub fn add(&mut self, slot: Slot, data: &SlotData) {
        data.tables().for_each(|(database, table)| self.exchange(slot, database, &Sums::default(), &table.sums()));
        self.occupied.set(slot, data.keys() > 0);
        self.held_slots += u32::from(data.holds.any());
        self.set_timer(slot, None, data.next_expiry());
    }

    pub fn take(&mut self, slot: Slot, data: &SlotData) {
        data.tables().for_each(|(database, table)| self.exchange(slot, database, &table.sums(), &Sums::default()));
        self.occupied.set(slot, false);
        self.held_slots -= u32::from(data.holds.any());
        self.set_timer(slot, data.next_expiry(), None);
    }
}
