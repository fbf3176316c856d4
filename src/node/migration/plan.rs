//! Chooses the next batch of slots to migrate, from those that this shard owns and the catalog assigns to others. The batch goes to the
//! target with the fewest batches in progress.
//!
//! A slot is moved only once the catalog records this shard as its owner under the current epoch. So a shard with a stale catalog does not
//! send back a slot that it just received under a newer revision.

use std::collections::BTreeMap;

use crate::keyspace::Keyspace;
use crate::protocol::internal::migration::MOVE_SLOTS_MAX;
use crate::topology::catalog::planned_moves::MoveKind;
use crate::topology::{Catalog, Epoch, Revision, ShardId, Slot};

/// The size limit of a batch, unless a single slot is larger.
const BATCH_BYTES_MAX: u64 = 2 << 20;

/// A slot that must move to another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedSlot {
    pub slot: Slot,
    /// Its epoch here.
    pub epoch: Epoch,
    pub to: ShardId,
    pub kind: MoveKind,
}

/// The outgoing migrations that one catalog revision requires of a shard.
#[derive(Debug, Default)]
pub struct MovePlan {
    revision: Revision,
    wanted: Vec<WantedSlot>,
}

impl MovePlan {
    /// Rebuilds the plan if `catalog` is newer. Returns whether it was.
    pub fn follow(&mut self, shard: ShardId, catalog: &Catalog) -> bool {
        if catalog.revision <= self.revision {
            return false;
        }
        let of_range = |range: crate::topology::assignment::TargetRange| {
            (range.first..=range.last).filter_map(Slot::new).map(move |slot| (slot, range.shard))
        };
        let wanted = catalog.moves_wanted(shard).into_iter().flat_map(of_range);
        let kind_of = catalog.move_kinds();
        self.wanted = wanted
            .map(|(slot, to)| WantedSlot { slot, to, kind: kind_of(slot), epoch: catalog.range_of(slot).epoch })
            .collect();
        self.revision = catalog.revision;
        true
    }

    /// The catalog revision that the plan is based on.
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether it is based on this revision, which wants no slot to move.
    pub fn is_empty_at(&self, revision: Revision) -> bool {
        self.revision == revision && self.wanted.is_empty()
    }

    /// The kind of a slot's move, if it is planned.
    pub fn kind_of(&self, slot: Slot) -> Option<MoveKind> {
        Some(self.wanted[self.wanted.binary_search_by_key(&slot, |wanted| wanted.slot).ok()?].kind)
    }

    /// The planned slots that this shard still owns.
    pub fn left<'a>(&'a self, keyspace: &'a Keyspace) -> impl Iterator<Item = WantedSlot> + 'a {
        self.wanted.iter().copied().filter(|wanted| keyspace.owns(wanted.slot).is_some())
    }

    /// Chooses the next batch. `is_busy` excludes migrating slots, `is_free` selects eligible targets, and `under_way` counts their
    /// batches. A batch for a target that lacks room stays within `room_of` it, or else is the smallest slot.
    pub fn next_batch(
        &self,
        keyspace: &Keyspace,
        is_busy: impl Fn(Slot) -> bool,
        is_free: impl Fn(&ShardId) -> bool,
        under_way: &BTreeMap<ShardId, usize>,
        room_of: impl Fn(ShardId) -> u64,
    ) -> Option<(ShardId, Vec<Slot>)> {
        let may_go = |wanted: &&WantedSlot| keyspace.owns(wanted.slot) == Some(wanted.epoch) && !is_busy(wanted.slot);
        let mut firsts: BTreeMap<ShardId, WantedSlot> = BTreeMap::new();
        for wanted in self.wanted.iter().filter(|wanted| is_free(&wanted.to)).filter(may_go) {
            let first = firsts.entry(wanted.to).or_insert(*wanted);
            // A move that has to wait for room must not hold back one that need not.
            if wanted.kind > first.kind {
                *first = *wanted;
            }
        }
        let load = |to: &ShardId| under_way.get(to).copied().unwrap_or(0);
        let first = firsts.into_values().min_by_key(|wanted| load(&wanted.to))?;
        let same = self.wanted.iter().filter(|w| w.to == first.to && w.kind == first.kind).filter(may_go);
        let sized = same.map(|wanted| (keyspace.size_of_slot(wanted.slot).unwrap_or_default().bytes, wanted.slot));
        let room_bytes = room_of(first.to);
        let (mut slots, mut bytes) = (Vec::new(), 0);
        for (slot_bytes, slot) in sized.clone().filter(|(bytes, _)| *bytes <= room_bytes).take(MOVE_SLOTS_MAX) {
            bytes += slot_bytes;
            if bytes > BATCH_BYTES_MAX.min(room_bytes) && !slots.is_empty() {
                break;
            }
            slots.push(slot);
        }
        if slots.is_empty() {
            slots.push(sized.min()?.1);
        }
        Some((first.to, slots))
    }
}
