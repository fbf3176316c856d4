//! What a shard's data counts against its node's memory limit (docs/internals/memory.md).
//!
//! A record has two sizes. Its *price* is a frozen estimate that is equal on all replicas, so apply may use it. Its *footprint* is what the
//! allocator holds for it, which depends on its history and on the release. Limits, eviction and the planners use the *counted* size: the
//! footprint from feature level 8, unless the shard is tiered, and otherwise the price.
//!
//! Invariant (M25): no result of apply depends on a footprint or a counted size.
//!
//! `MEMORY USAGE` returns the price, because scripts can call it. The sizes by type in `status` are prices too.

use std::sync::Weak;

use super::Store;
use super::record::Record;
use super::slot_data::SlotData;
use super::table::Table;
use crate::keyspace::value::Value;
use crate::topology::gates::COUNTED_TABLES_FROM;
use crate::topology::history::FOOTPRINTS_FROM;
use crate::topology::{Database, DatabaseSet, Level};

/// A table, with the directories and first chunks of its indexes. A spread database has one in each slot.
const TABLE_BYTES: u64 = size_of::<Table>() as u64 + 192;

/// What a replica's node tells its state. It is not replicated.
#[derive(Clone, Debug, Default)]
pub struct LocalSizing {
    /// The cluster's feature level, which the log of an idle shard has not reached yet.
    pub level: Level,
    /// Added to each key's footprint. The simulation uses it to make replicas differ.
    pub padding_bytes: u64,
    /// Each frozen copy of a shard without `disk` holds a strong reference, so that the node can count them.
    pub frozen_copies: Weak<()>,
    /// The databases whose keys this replica never chooses for eviction.
    pub spared: DatabaseSet,
}

impl LocalSizing {
    /// What so many keys take beyond their records, if so many of their tables are not part of a slot's own data.
    #[inline]
    fn overhead_bytes(&self, logged_level: Level, keys: u64, other_tables: u64) -> u64 {
        let counts_tables = other_tables > 0 && logged_level.max(self.level) >= COUNTED_TABLES_FROM;
        keys * self.padding_bytes + if counts_tables { other_tables * TABLE_BYTES } else { 0 }
    }
}

impl Store {
    #[inline]
    pub fn counts_footprints(&self) -> bool {
        self.level().max(self.sizing.level) >= FOOTPRINTS_FROM && !self.is_tiered()
    }

    /// The footprint of the served keys. For those that are stored on disk, it is an estimate.
    #[inline]
    pub fn footprint(&self) -> u64 {
        if self.is_tiered() || self.view.is_some() {
            return self.slots.iter().flatten().map(|data| data.footprint()).sum();
        }
        self.totals.footprint
            + self.sizing.overhead_bytes(self.level(), self.totals.usage.keys, self.totals.all_others.other_tables)
    }

    #[inline]
    pub fn counted_bytes(&self) -> u64 {
        if self.counts_footprints() { self.footprint() } else { self.totals.usage.bytes }
    }

    /// One database's part of the counted size.
    #[inline]
    pub fn counted_bytes_in(&self, database: Database) -> u64 {
        let sums = self.totals.sums_of(database);
        if self.counts_footprints() {
            sums.footprint + self.sizing.overhead_bytes(self.level(), sums.keys, sums.other_tables)
        } else {
            sums.bytes
        }
    }

    pub(in crate::keyspace) fn counted_bytes_of_slot(&self, data: &SlotData) -> u64 {
        if !self.counts_footprints() {
            return data.bytes();
        }
        let other_tables = data.tables().filter(|(database, _)| !database.is_first()).count();
        data.footprint() + self.sizing.overhead_bytes(self.level(), data.keys(), other_tables as u64)
    }

    pub(in crate::keyspace) fn counted_bytes_of(&self, record: &Record) -> u64 {
        if self.counts_footprints() { record.footprint() + self.sizing.padding_bytes } else { record.bytes() }
    }

    pub(in crate::keyspace) fn counted_bytes_of_value(&self, value: &Value) -> u64 {
        if self.counts_footprints() { value.footprint() } else { value.heap_bytes() as u64 }
    }

    pub(in crate::keyspace) const fn sizing(&self) -> &LocalSizing {
        &self.sizing
    }

    pub(in crate::keyspace) fn set_sizing(&mut self, sizing: LocalSizing) {
        self.sizing = sizing;
    }
}
