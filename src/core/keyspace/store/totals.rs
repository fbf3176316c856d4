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

/// Aggregates over all owned slots.
#[derive(Clone, Debug)]
pub struct Totals {
    /// Usage across all databases.
    pub usage: Usage,
    /// The sum of all footprints, if no table is stored.
    pub footprint: u64,
    /// The number of tables that have keys, in all databases except the first.
    pub other_tables: u64,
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
    /// The key counts of each database except the first, whose counts are the remainder.
    others: [KeyCounts; Database::COUNT],
}

impl Default for Totals {
    fn default() -> Self {
        let others = [KeyCounts::default(); Database::COUNT];
        Self {
            usage: Usage::default(),
            footprint: 0,
            other_tables: 0,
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
    pub fn keys_of(&self, database: Database) -> KeyCounts {
        if !database.is_first() {
            return self.others[usize::from(database.byte())];
        }
        let others: KeyCounts = self.others.into_iter().sum();
        KeyCounts { all: self.usage.keys - others.all, expiring: self.usage.expires - others.expiring, mean_ttl_ms: 0 }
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
            let counts = &mut self.others[usize::from(database.byte())];
            self.other_tables = self.other_tables - u64::from(before.keys > 0) + u64::from(after.keys > 0);
            counts.all = counts.all - before.keys + after.keys;
            counts.expiring = counts.expiring - before.expiring + after.expiring;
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
