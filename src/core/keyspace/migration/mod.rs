//! Slot migration between shards, as replicated state: what the source and the target decide at apply (docs/internals/slot-moves.md).
//!
//! A move is one attempt to transfer some slots from a source to a target. It has a [`MoveId`], and an epoch for each slot that acts as a
//! fencing token. The source numbers its moves and assigns the epochs: the highest that it ever used for the slot, plus one. Only the owner
//! may start an attempt, so a slot's epochs form a single chain and are never reused.
//!
//! - The source ([`export`]) keeps serving the slots while `Copying`, and tracks dirty keys ([`changes`]). It keeps the earlier state of
//!   large values, so that only a patch is sent. While `Frozen`, it holds the data but does not serve it. The move then ends as `Gone`, or
//!   is rolled back under the next epoch.
//! - The target ([`import`]) assembles the pieces in a staging area, where keys are invisible and do not expire. A single entry decides the
//!   outcome: if the data is valid, all slots become owned atomically; otherwise the attempt is refused permanently.
//! - Both permanently record ([`past`]) the highest epoch under which they owned a slot, the highest that they refused, and where the slot
//!   went. So any replica can report the outcome of an attempt, however late it is asked.
//!
//! The source's leader reads the data from its state ([`reader`]) in bounded pieces ([`piece`]). Each piece carries a resume cursor, which
//! the target stores.
//!
//! **Blocked clients** move with their slot, in order. They are neither served nor cancelled while it is frozen. If a client waits for keys
//! in several slots that do not freeze together, no single shard can keep it. It is released at the freeze, and its proxy retries with the
//! same write ID. A client whose `BLMOVE` destination has moved away is released when an element becomes available. At `Gone`, the source
//! releases all clients that moved. Their proxies retry at the target, where they keep their queue positions.
//!
//! **The reply cache.** A write ID stands for one execution and one reply, on any shard. So the target merges replies as they arrive,
//! before the decision. The source does not remove them at `Gone`: they are dropped as usual, when their session acknowledges them or goes
//! idle. Sessions are sent after all replies, so a reply dropped in between is below the `low` that arrives with its session.
//!
//! **Ownership counter.** [`Keyspace::ownership`] rises whenever this shard gains slots for which it had refused requests. An entry
//! proposed before its leader saw that change is refused for those slots. Otherwise it could overtake the requests that were refused.
//!
//! Invariants: a slot is in the keyspace's `slots`, or frozen in one export, or neither; it is in at most one export and one import;
//! `copying` contains exactly the slots of exports in the `Copying` phase. All of this is replicated state.
//!
//! A freeze only removes the slot's handle from the served slots, so ownership checks, totals, timers and `SCAN` need
//! no special cases. Freezing, finishing and dropping a slot cost a few map operations, whatever its size. Writes to
//! slots that are not moving pay one bit test.

mod changes;
mod codec;
mod export;
mod import;
mod past;
mod piece;
mod reader;
mod step;
#[cfg(test)]
pub(super) mod tests;
mod time_jump;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::store::full_key::FullKey;
use crate::keyspace::{Keyspace, Store};

use super::store::garbage::Garbage;
use super::store::slot_data::SlotData;
use super::store::slot_set::SlotSet;
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::ImportState;
use crate::topology::{Database, Epoch, MoveId, Slot, SlotEpoch, SlotLocation};

pub use changes::Changes;
pub use codec::{Aside, MovesLoader, MovesPieces};
use export::ExportedSlot;
pub use export::{DataSize, Export, ExportPhase};
pub use import::Import;
pub use past::Past;
pub use reader::{BadCursor, ExportReader, Next, Piece};

/// A shard's active migrations, and its history of finished ones. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Moves {
    last_number: u64,
    exports: BTreeMap<u64, Export>,
    /// The slots of all exports: none is in two.
    exported: BTreeMap<Slot, ExportedSlot>,
    imports: BTreeMap<MoveId, Import>,
    past: Arc<BTreeMap<Slot, Past>>,
    ownership: u64,
    is_closing: bool,
    /// The slots whose dirty keys are tracked.
    copying: SlotSet,
}

impl Moves {
    /// Whether the slot's dirty keys are tracked.
    #[inline]
    pub fn is_tracking(&self, slot: Slot) -> bool {
        self.copying.contains(slot)
    }

    /// Marks a key as replaced or removed. Its base, if any, becomes garbage.
    #[inline]
    pub fn note_replaced(&mut self, slot: Slot, key: FullKey<'_>, garbage: &mut Garbage) {
        if self.is_tracking(slot)
            && let Some(base) = self.changed_mut(slot).and_then(|changed| changed.note_replaced(key))
        {
            garbage.discard(base);
        }
    }

    /// Records a flush of one database in a slot. Returns the obsolete dirty set, for the caller to free.
    pub fn note_reset(&mut self, slot: Slot, database: Database) -> Option<Changes> {
        if self.is_tracking(slot) { self.changed_mut(slot).map(|changed| changed.reset(database)) } else { None }
    }

    /// The slot's dirty set for the current round.
    #[cold]
    pub fn changed_mut(&mut self, slot: Slot) -> Option<&mut Changes> {
        self.exported.get_mut(&slot).map(|exported| &mut exported.changed)
    }

    /// Whether the slot was gained after the ownership counter was `seen`.
    #[inline]
    pub fn is_gained_after(&self, slot: Slot, seen: u64) -> bool {
        if planted::is(Bug::ReturnForgotten) {
            return false;
        }
        seen < self.ownership && self.past.get(&slot).is_some_and(|past| past.gained > seen)
    }

    /// The number of the newest export that there ever was.
    pub const fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Records that a slot has been owned since the shard was bootstrapped.
    pub fn note_bootstrapped(&mut self, slot: Slot, epoch: Epoch) {
        self.past_of(slot).own(epoch);
    }

    /// Shifts the clocks of the frozen slots by `by_ms` relative to log time.
    pub fn shift_frozen(&mut self, by_ms: i64) {
        let frozen = self.exported.values_mut().filter_map(|exported| exported.frozen.as_mut());
        frozen.for_each(|data| Arc::make_mut(data).shift_ms += by_ms);
    }

    /// The data of the frozen and the staged slots.
    pub fn in_transit(&self) -> impl Iterator<Item = (Slot, &SlotData)> {
        let frozen = self.exported.iter().filter_map(|(slot, exported)| Some((*slot, exported.frozen.as_deref()?)));
        let staged = self.imports.values().flat_map(|import| &import.slots);
        frozen.chain(staged.map(|(slot, staged)| (*slot, &*staged.data)))
    }

    pub fn data_in_transit(&self, slot: Slot) -> Option<&SlotData> {
        let frozen = self.exported.get(&slot).and_then(|exported| exported.frozen.as_deref());
        frozen.or_else(|| self.imports.values().find_map(|import| Some(&*import.slots.get(&slot)?.data)))
    }

    /// Only for changes of residency: the keys of a frozen slot never change.
    pub fn data_in_transit_mut(&mut self, slot: Slot) -> Option<&mut SlotData> {
        let frozen = self.exported.get_mut(&slot).and_then(|exported| exported.frozen.as_mut());
        let staged = self.imports.values_mut().find_map(|import| Some(&mut import.slots.get_mut(&slot)?.data));
        frozen.or(staged).map(Arc::make_mut)
    }

    fn past_of(&mut self, slot: Slot) -> &mut Past {
        Arc::make_mut(&mut self.past).entry(slot).or_default()
    }
}

impl Store {
    /// The size of an owned slot.
    pub fn size_of_slot(&self, slot: Slot) -> Option<DataSize> {
        self.slot(slot).map(|data| DataSize { keys: data.keys(), bytes: self.counted_bytes_of_slot(data) })
    }

    /// The sizes of all owned slots.
    pub fn slot_sizes(&self) -> impl Iterator<Item = (Slot, DataSize)> {
        self.owned().iter().filter_map(|slot| Some((slot, self.size_of_slot(slot)?)))
    }
}

impl Keyspace {
    /// The ownership counter, which rises whenever the shard gains slots that it did not serve. The leader records it in each client entry.
    pub const fn ownership(&self) -> u64 {
        self.moves.ownership
    }

    /// The new owner of a slot that this shard gave away, or `None` for any other slot.
    pub fn location(&self, slot: Slot) -> Option<SlotLocation> {
        let (owner, epoch) = self.moves.past.get(&slot)?.gone?;
        Some(SlotLocation { slot, owner, epoch })
    }

    /// The moves of which this shard is the source.
    pub fn exports(&self) -> impl Iterator<Item = &Export> {
        self.moves.exports.values()
    }

    /// The export with this number.
    pub fn export(&self, number: u64) -> Option<&Export> {
        self.moves.exports.get(&number)
    }

    /// The moves of which this shard is the target.
    pub fn imports(&self) -> impl Iterator<Item = &Import> {
        self.moves.imports.values()
    }

    /// The state of a move at its target. All slots of a move have the same outcome.
    pub fn import_state(&self, id: MoveId, slots: &[SlotEpoch]) -> ImportState {
        // The slots of an active import have been neither taken nor refused under its epochs.
        if let Some(import) = self.moves.imports.get(&id) {
            return ImportState::Importing { next: import.next, cursor: import.cursor.clone() };
        }
        let mut is_refused = false;
        for SlotEpoch { slot, epoch } in slots {
            let Some(past) = self.moves.past.get(slot) else { continue };
            if past.taken >= *epoch {
                return ImportState::Taken;
            }
            is_refused |= past.refused >= *epoch;
        }
        if is_refused { ImportState::Refused } else { ImportState::Unknown }
    }

    /// The history of each slot that was ever owned or refused here.
    pub fn past(&self) -> impl Iterator<Item = (Slot, &Past)> {
        self.moves.past.iter().map(|(slot, past)| (*slot, past))
    }

    /// Whether the shard owns a slot, or ever did.
    pub fn has_had_slots(&self) -> bool {
        self.ownership() > 0 || !self.owned().is_empty() || self.past().any(|(_, past)| past.taken > Epoch(0))
    }

    /// Whether the shard takes no more slots.
    pub const fn is_closing(&self) -> bool {
        self.moves.is_closing
    }

    /// The memory held for migrations: frozen slots, staged imports, and the bases of large values.
    pub fn aside_bytes(&self) -> u64 {
        self.aside_bytes_as_counted_by(&self.store)
    }

    fn aside_bytes_as_counted_by(&self, store: &Store) -> u64 {
        let exported = self.moves.exported.values();
        let frozen =
            exported.clone().filter_map(|slot| slot.frozen.as_ref()).map(|data| store.counted_bytes_of_slot(data));
        let bases = exported.map(|slot| slot.changed.held_bytes() + slot.sent.held_bytes());
        frozen.chain(bases).chain(self.moves.imports.values().map(|import| import.bytes(store))).sum()
    }
}
