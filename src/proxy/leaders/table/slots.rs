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

/// Entries of [`Slots::ownerships`] that no slot uses any more are dropped at this length.
const OWNERSHIPS_MAX: usize = 2 * SLOT_COUNT;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ownership {
    owner: ShardIndex,
    epoch: Epoch,
}

/// The owner and the epoch of each slot.
#[derive(Debug)]
pub struct Slots {
    /// Each slot's position in `ownerships`. Every request looks up a random slot, so this table must be small enough to stay in the CPU cache.
    positions: Box<[u16]>,
    /// The slots of a range share an entry.
    ownerships: Vec<Ownership>,
    changed_at: Box<[u64]>,
    changes: u64,
    /// Derived on demand.
    by_owner: OnceLock<Vec<(ShardIndex, SlotRuns)>>,
}

impl Default for Slots {
    /// A map with no known owners.
    fn default() -> Self {
        Self {
            positions: vec![0; SLOT_COUNT].into_boxed_slice(),
            ownerships: vec![Ownership { owner: ShardIndex::NONE, epoch: Epoch(0) }],
            changed_at: vec![0; SLOT_COUNT].into_boxed_slice(),
            changes: 0,
            by_owner: OnceLock::new(),
        }
    }
}

impl Slots {
    /// The owner of a slot as far as known.
    #[inline]
    pub fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        Some(self.ownership(slot).owner).filter(|owner| *owner != ShardIndex::NONE)
    }

    fn ownership(&self, slot: Slot) -> Ownership {
        self.ownerships[usize::from(self.positions[slot.index()])]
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
        self.ownership(slot).epoch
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
        if self.ownerships.len() == OWNERSHIPS_MAX {
            self.drop_unused_ownerships();
        }
        self.assign(slot, Ownership { owner, epoch });
        self.by_owner.take();
        if before.is_some() {
            self.changes += 1;
            self.changed_at[at] = self.changes;
        }
        Some(before)
    }

    fn assign(&mut self, slot: Slot, ownership: Ownership) {
        if self.ownerships.last() != Some(&ownership) {
            self.ownerships.push(ownership);
        }
        self.positions[slot.index()] = u16::try_from(self.ownerships.len() - 1).expect("unused entries are dropped");
    }

    fn drop_unused_ownerships(&mut self) {
        let ownerships = std::mem::take(&mut self.ownerships);
        for slot in Slot::all() {
            self.assign(slot, ownerships[usize::from(self.positions[slot.index()])]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_keep_their_owners_through_more_changes_than_positions_can_number() {
        let mut slots = Slots::default();
        let mut expected = vec![(None, Epoch(0)); SLOT_COUNT];
        for change in 1..=100_000_u32 {
            // The odd slots never get an owner.
            let slot = Slot::new((change * 62 % SLOT_COUNT as u32) as u16).unwrap();
            let owner = ShardIndex(change % 5);
            let epoch = Epoch(change.into());
            assert_eq!(slots.merge(slot, owner, epoch), Some(expected[slot.index()].0));
            expected[slot.index()] = (Some(owner), epoch);
        }
        assert!(Slot::all().map(|slot| (slots.owner(slot), slots.epoch(slot))).eq(expected));
        assert!(slots.ownerships.len() <= OWNERSHIPS_MAX);
    }
}
