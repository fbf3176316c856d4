//! A copy of the slots' owners for another thread. Its size follows the number of ranges, not that of the slots.

use std::collections::BTreeMap;

use super::{Catalog, SlotRange};
use crate::topology::{ShardId, Slot};

#[derive(Debug)]
pub struct SlotOwners {
    ranges: Vec<SlotRange>,
    moved: BTreeMap<Slot, ShardId>,
}

impl SlotOwners {
    /// `moved` has the owners that the catalog does not know yet.
    pub fn new(catalog: &Catalog, moved: BTreeMap<Slot, ShardId>) -> Self {
        Self { ranges: catalog.slots.clone(), moved }
    }

    pub fn of(&self, slot: Slot) -> ShardId {
        let range = &self.ranges[self.ranges.partition_point(|range| range.last < slot.number())];
        self.moved.get(&slot).copied().unwrap_or(range.owner)
    }
}
