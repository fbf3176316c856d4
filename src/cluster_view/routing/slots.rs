//! Which shard has each slot, by the highest epoch that was heard of, and in which order that changed.
//!
//! Messages about slots that moved come in any order, from catalogs and from shards that refuse a request. Each epoch belongs to one owner
//! for ever, and later owners have higher epochs. So the message with the higher epoch is the newer one, whoever sent it.
//! Changes are counted. So one comparison of numbers says whether anything has changed since the last look.
//!
//! Invariant: the epoch of a slot never falls.

use super::ShardIndex;
use crate::topology::{Epoch, SLOT_COUNT, Slot};

/// The owner and the epoch of each slot.
#[derive(Debug)]
pub struct Slots {
    /// Every request needs both, so they share a cache line.
    owners: Box<[(ShardIndex, Epoch)]>,
    changed_at: Box<[u64]>,
    changes: u64,
}

impl Slots {
    /// Nothing is known of any slot.
    pub fn new() -> Self {
        Self {
            owners: vec![(ShardIndex::NONE, Epoch(0)); SLOT_COUNT].into_boxed_slice(),
            changed_at: vec![0; SLOT_COUNT].into_boxed_slice(),
            changes: 0,
        }
    }

    /// The owner of a slot as far as known.
    pub fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        Some(self.owners[slot.index()].0).filter(|owner| *owner != ShardIndex::NONE)
    }

    /// The epoch of its ownership.
    pub fn epoch(&self, slot: Slot) -> Epoch {
        self.owners[slot.index()].1
    }

    /// How many changes there were. What a slot had first is none: nobody asked for it before.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    /// The number of a slot's last change; zero if there was none.
    pub fn changed_at(&self, slot: Slot) -> u64 {
        self.changed_at[slot.index()]
    }

    /// Something else changed that requests have to follow.
    pub const fn count_change(&mut self) {
        self.changes += 1;
    }

    /// Notes who owns a slot, unless something newer is known. Returns the owner before.
    pub fn merge(&mut self, slot: Slot, owner: ShardIndex, epoch: Epoch) -> Option<Option<ShardIndex>> {
        let at = slot.index();
        let before = self.owner(slot);
        if before.is_some() && epoch <= self.epoch(slot) {
            return None;
        }
        self.owners[at] = (owner, epoch);
        if before.is_some() {
            self.changes += 1;
            self.changed_at[at] = self.changes;
        }
        Some(before)
    }
}
