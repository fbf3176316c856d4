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
use crate::keyspace::value::Value;
use crate::topology::Level;
use crate::topology::history::FOOTPRINTS_FROM;

/// What a replica's node tells its state. It is not replicated.
#[derive(Clone, Debug, Default)]
pub struct LocalSizing {
    /// The cluster's feature level, which the log of an idle shard has not reached yet.
    pub level: Level,
    /// Added to each key's footprint. The simulation uses it to make replicas differ.
    pub padding_bytes: u64,
    /// Each frozen copy of a shard without `disk` holds a strong reference, so that the node can count them.
    pub frozen_copies: Weak<()>,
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
        self.totals.footprint + self.totals.usage.keys * self.sizing.padding_bytes
    }

    #[inline]
    pub fn counted_bytes(&self) -> u64 {
        if self.counts_footprints() { self.footprint() } else { self.totals.usage.bytes }
    }

    pub(in crate::keyspace) fn counted_bytes_of_slot(&self, data: &SlotData) -> u64 {
        if self.counts_footprints() { data.footprint() + data.keys() * self.sizing.padding_bytes } else { data.bytes() }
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
