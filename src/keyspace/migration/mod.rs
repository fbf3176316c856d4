//! Moves of slots between shards, as replicated state: what both ends decide at apply (docs/internals/slot-moves.md).
//!
//! A move is one attempt to bring some slots from a source to a target: [`MoveId`], with an epoch for each slot. The
//! source counts its moves and gives the epochs out: the highest that it ever used for the slot, plus one. As only the
//! owner may begin an attempt, the epochs of a slot are a chain without branches, and no epoch names two things.
//!
//! - The source ([`export`]): `Copying`, it serves the slots and notes every key that changes ([`changes`]), and of large values
//!   what they were, so that only what changed of them is sent; `Frozen`, it does
//!   not answer for them, and their data is held aside; then they are `Gone`, or undone under the next epoch.
//! - The target ([`import`]): it puts the pieces together aside of what it serves, where nothing expires and nobody sees
//!   them. One entry decides: valid, all slots are owned at once; else the attempt is refused for ever.
//! - Both remember for ever ([`past`]) the highest epoch under which a slot was owned here, the highest that was refused,
//!   and where it went: so any replica can say what became of an attempt, however late it is asked.
//!
//! What the leader of the source sends is read from the state ([`reader`]) in bounded pieces ([`piece`]); the place where it
//! goes on travels with each piece and is kept by the target.
//!
//! **Blocked clients** of a slot move with it, in their order. They are neither served nor cancelled while it is frozen. If a client waits for
//! keys in several slots that do not freeze together, no single shard can keep it. It is released at the freeze, and its proxy asks again
//! under the same name. A client whose `BLMOVE` only writes to a slot that is elsewhere by now is released when there is an element for it.
//! At `Gone` the source releases all clients that moved. Their proxies ask again at the target, where they have their old places.
//!
//! **The reply cache.** A name stands for one execution and one reply, on any shard. So the target takes over replies as they come, before the
//! decision. The source does not remove them at `Gone`: they leave as all replies do, when their session has acknowledged them or is silent.
//! Sessions are sent after all replies. A reply that was dropped in between is below the `low` that comes with its session.
//!
//! **Ownership counter.** [`Keyspace::ownership`] rises whenever slots come to this shard for which it had refused requests. An entry that was
//! proposed before its leader saw that is refused for these slots. Otherwise it would overtake the requests that were refused.
//!
//! Invariants: a slot is in `slots` of the keyspace, or frozen in one export, or neither; it is in one export and one
//! import at most; `copying` has exactly the slots of exports that copy. All of it is replicated state.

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

use std::collections::BTreeMap;
use std::sync::Arc;

use super::store::Keyspace;
use super::store::full_key::FullKey;
use super::store::slot_data::SlotData;
use super::store::slot_set::SlotSet;
use super::value::Value;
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
pub use step::{ExportEndHow, KIND_FIRST, KIND_LAST, Step};

/// All moves of a shard, and what it remembers of those that are over. A copy costs next to nothing.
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
    /// The slots whose changes are noted.
    copying: SlotSet,
}

impl Moves {
    /// Whether changes of the slot are noted.
    #[inline]
    pub fn notes(&self, slot: Slot) -> bool {
        self.copying.contains(slot)
    }

    /// Notes that a key is set anew or removed. What is handed back is not needed any more.
    #[inline]
    pub fn note_replaced(&mut self, slot: Slot, key: FullKey<'_>) -> Option<Value> {
        if self.notes(slot) { self.changed_mut(slot)?.note_replaced(key) } else { None }
    }

    /// Notes that all keys of a database in a slot are gone at once. What is handed back is not needed any more.
    pub fn note_reset(&mut self, slot: Slot, database: Database) -> Option<Changes> {
        if self.notes(slot) { self.changed_mut(slot).map(|changed| changed.reset(database)) } else { None }
    }

    /// Where changes of a slot are noted.
    #[cold]
    pub fn changed_mut(&mut self, slot: Slot) -> Option<&mut Changes> {
        self.exported.get_mut(&slot).map(|exported| &mut exported.changed)
    }

    /// Whether the slot was gained after that ownership.
    #[inline]
    pub fn is_gained_after(&self, slot: Slot, seen: u64) -> bool {
        !planted::is(Bug::ReturnForgotten)
            && seen < self.ownership
            && self.past.get(&slot).is_some_and(|past| past.gained > seen)
    }

    /// The number of the newest export that there ever was.
    pub const fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Notes that a slot is owned from its shard's birth on.
    pub fn note_founded(&mut self, slot: Slot, epoch: Epoch) {
        self.past_of(slot).own(epoch);
    }

    /// The data of slots that are decided about elsewhere.
    pub fn frozen_mut(&mut self) -> impl Iterator<Item = &mut Arc<SlotData>> {
        self.exported.values_mut().filter_map(|exported| exported.frozen.as_mut())
    }

    fn past_of(&mut self, slot: Slot) -> &mut Past {
        Arc::make_mut(&mut self.past).entry(slot).or_default()
    }
}

impl Keyspace {
    /// How often slots came that were not served here: what a leader has seen when it proposes a client's entry.
    pub const fn ownership(&self) -> u64 {
        self.moves.ownership
    }

    /// Where a slot went that was given away; none for all others.
    pub fn location(&self, slot: Slot) -> Option<SlotLocation> {
        let (owner, epoch) = self.moves.past.get(&slot)?.gone?;
        Some(SlotLocation { slot, owner, epoch })
    }

    /// The moves of which this shard is the source.
    pub fn exports(&self) -> impl Iterator<Item = &Export> {
        self.moves.exports.values()
    }

    /// The one of this number.
    pub fn export(&self, number: u64) -> Option<&Export> {
        self.moves.exports.get(&number)
    }

    /// The moves of which this shard is the target.
    pub fn imports(&self) -> impl Iterator<Item = &Import> {
        self.moves.imports.values()
    }

    /// What the target knows of a move. All slots of one share their fate.
    pub fn import_state(&self, id: MoveId, slots: &[SlotEpoch]) -> ImportState {
        // One that runs has slots that were neither taken nor refused under its epochs.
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

    /// What is remembered of each slot that was ever here, or was refused.
    pub fn past(&self) -> impl Iterator<Item = (Slot, &Past)> {
        self.moves.past.iter().map(|(slot, past)| (*slot, past))
    }

    /// Whether the shard takes no more slots.
    pub const fn is_closing(&self) -> bool {
        self.moves.is_closing
    }

    /// How much there is in an owned slot.
    pub fn size_of_slot(&self, slot: Slot) -> Option<DataSize> {
        self.slot(slot).map(|data| DataSize { keys: data.keys(), bytes: data.bytes() })
    }

    /// The same of all owned slots.
    pub fn slot_sizes(&self) -> impl Iterator<Item = (Slot, DataSize)> {
        self.owned().iter().filter_map(|slot| Some((slot, self.size_of_slot(slot)?)))
    }

    /// Bytes of data that is not served: frozen, being imported, or what large values were that changed while they are copied.
    pub fn aside_bytes(&self) -> u64 {
        let exported = self.moves.exported.values();
        let frozen = exported.clone().filter_map(|slot| slot.frozen.as_ref()).map(|data| data.bytes());
        let bases = exported.map(|slot| slot.changed.held_bytes() + slot.sent.held_bytes());
        frozen.chain(bases).chain(self.moves.imports.values().map(Import::bytes)).sum()
    }
}
