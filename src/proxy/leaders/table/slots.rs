//! The slot map: each slot's owner at the highest known epoch, and the order in which owners changed.
//!
//! Updates arrive in any order, from catalogs and from shards that refuse a request. An epoch always belongs to the same owner, and later
//! owners have higher epochs. So the update with the higher epoch is the newer one, whatever its source.
//! Changes are counted, so one comparison shows whether anything has changed since the last check.
//!
//! Invariant: a slot's epoch never decreases.

use std::sync::OnceLock;

use crate::protocol::internal::coverage::SlotRuns;
use crate::proxy::process::ShardIndex;
use crate::topology::{Epoch, SLOT_COUNT, Slot};

/// The owner and the epoch of each slot.
#[derive(Debug)]
pub struct Slots {
    /// Every request needs both, so they share a cache line.
    owners: Box<[(ShardIndex, Epoch)]>,
    changed_at: Box<[u64]>,
    changes: u64,
    /// Derived from `owners` on demand.
    by_owner: OnceLock<Vec<(ShardIndex, SlotRuns)>>,
}

impl Default for Slots {
    /// A map with no known owners.
    fn default() -> Self {
        Self {
            owners: vec![(ShardIndex::NONE, Epoch(0)); SLOT_COUNT].into_boxed_slice(),
            changed_at: vec![0; SLOT_COUNT].into_boxed_slice(),
            changes: 0,
            by_owner: OnceLock::new(),
        }
    }
}

impl Slots {
    /// The owner of a slot as far as known.
    pub fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        Some(self.owners[slot.index()].0).filter(|owner| *owner != ShardIndex::NONE)
    }

    /// The slots of each owner, in the order of their first slots.
    pub fn by_owner(&self) -> &[(ShardIndex, SlotRuns)] {
        self.by_owner.get_or_init(|| {
            let mut all: Vec<(ShardIndex, SlotRuns)> = Vec::new();
            for slot in Slot::all() {
                let Some(owner) = self.owner(slot) else { continue };
                match all.iter_mut().rfind(|(shard, _)| *shard == owner) {
                    Some((_, runs)) => runs.push(slot.index()..slot.index() + 1),
                    None => all.push((owner, SlotRuns::of([slot]))),
                }
            }
            all
        })
    }

    /// The epoch of its ownership.
    pub fn epoch(&self, slot: Slot) -> Epoch {
        self.owners[slot.index()].1
    }

    /// The number of changes. Learning a slot's first owner does not count, since no request was routed to the slot before.
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    /// The number of a slot's last change; zero if there was none.
    pub fn changed_at(&self, slot: Slot) -> u64 {
        self.changed_at[slot.index()]
    }

    /// Counts another kind of change that affects queued requests.
    pub const fn count_change(&mut self) {
        self.changes += 1;
    }

    /// Records a slot's owner and returns the previous one. Returns `None` if the update is not newer than what is known.
    pub fn merge(&mut self, slot: Slot, owner: ShardIndex, epoch: Epoch) -> Option<Option<ShardIndex>> {
        let at = slot.index();
        let before = self.owner(slot);
        if before.is_some() && epoch <= self.epoch(slot) {
            return None;
        }
        self.owners[at] = (owner, epoch);
        self.by_owner.take();
        if before.is_some() {
            self.changes += 1;
            self.changed_at[at] = self.changes;
        }
        Some(before)
    }
}
