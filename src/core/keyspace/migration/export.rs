//! The source side of a slot migration, as applied from the log.
//!
//! Invariants: an export has at least one slot; it holds its slots' data exactly while it is frozen; a frozen slot never changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Moves;
use super::changes::Changes;
use crate::keyspace::entry::ExportEndHow;
use crate::keyspace::store::garbage::Garbage;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::Value;
use crate::keyspace::{Keyspace, Store};
use crate::planted::{self, Bug};
use crate::topology::{Epoch, LogTime, MoveId, Revision, ShardId, Slot, SlotEpoch};

/// A migration at its source, with its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// Its sequence number among this shard's exports.
    pub number: u64,
    pub to: ShardId,
    /// The catalog revision that requested it.
    pub revision: Revision,
    /// The log time at which it began.
    pub started: LogTime,
    pub phase: ExportPhase,
    /// The current round. Round 0 is the full copy, and later rounds send only changes.
    pub round: u32,
    /// Its slots in order, with the epochs of the attempt.
    pub slots: Vec<SlotEpoch>,
}

/// The phase of a migration at its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportPhase {
    /// The slots are served.
    Copying,
    /// The slots are not served, and their data does not change.
    Frozen,
}

/// The per-slot state of an export.
#[derive(Clone, Debug, Default)]
pub(super) struct ExportedSlot {
    /// What changed in this round.
    pub changed: Changes,
    /// What changed in the round before, and is sent in this one.
    pub sent: Changes,
    /// The data, while it is frozen.
    pub frozen: Option<Arc<SlotData>>,
}

/// The number and size of a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    pub keys: u64,
    /// Bytes of keys and values, roughly.
    pub bytes: u64,
}

impl Export {
    /// The migration's ID, given the ID of this shard.
    pub const fn id(&self, source: ShardId) -> MoveId {
        MoveId { source, number: self.number }
    }

    /// Whether its slots are not served any more.
    pub const fn is_frozen(&self) -> bool {
        matches!(self.phase, ExportPhase::Frozen)
    }

    /// The attempt's epoch for a slot, or `None` if the slot is not in this export.
    pub fn epoch_of(&self, slot: Slot) -> Option<Epoch> {
        let at = self.slots.binary_search_by_key(&slot, |known| known.slot).ok()?;
        Some(self.slots[at].epoch)
    }

    pub fn has(&self, slot: Slot) -> bool {
        self.epoch_of(slot).is_some()
    }
}

impl Moves {
    /// The frozen slots of an export, with their data.
    pub fn frozen(&self, export: &Export) -> impl Iterator<Item = (Slot, &Arc<SlotData>)> {
        export.slots.iter().filter_map(|known| Some((known.slot, self.exported.get(&known.slot)?.frozen.as_ref()?)))
    }

    pub(super) fn start_export(&mut self, to: ShardId, revision: Revision, slots: &[Slot], store: &Store) {
        let is_free = |slot: &Slot| store.has(*slot) && !self.exported.contains_key(slot);
        // Ignore duplicates.
        let slots: BTreeSet<Slot> = slots.iter().copied().filter(is_free).collect();
        if slots.is_empty() {
            return;
        }
        let started = store.log_time();
        self.last_number += 1;
        let (number, phase, round) = (self.last_number, ExportPhase::Copying, 0);
        let start = |slot| {
            self.exported.insert(slot, ExportedSlot::default());
            self.copying.set(slot, true);
            SlotEpoch { slot, epoch: self.past_of(slot).next_epoch() }
        };
        let slots = slots.into_iter().map(start).collect();
        self.exports.insert(number, Export { number, to, revision, started, phase, round, slots });
    }

    pub(super) fn next_round(&mut self, number: u64, round: u32, garbage: &mut Garbage) -> bool {
        let Some(export) = self.exports.get_mut(&number) else { return false };
        if export.phase != ExportPhase::Copying || export.round.checked_add(1) != Some(round) {
            return false;
        }
        export.round = round;
        for SlotEpoch { slot, .. } in &export.slots {
            if let Some(exported) = self.exported.get_mut(slot) {
                let sent = std::mem::replace(&mut exported.sent, std::mem::take(&mut exported.changed));
                garbage.add(sent);
            }
        }
        true
    }

    /// Rolls an export back, giving its slots fresh epochs. If they were frozen, the ownership counter rises, so that requests refused in
    /// the meantime are not overtaken.
    fn undo_export(&mut self, number: u64, store: &mut Store, garbage: &mut Garbage) {
        let Some(export) = self.exports.remove(&number) else { return };
        if export.is_frozen() {
            self.ownership += 1;
        }
        for SlotEpoch { slot, .. } in export.slots {
            let (data, ownership) = (self.forget_exported(slot, garbage), self.ownership);
            let past = self.past_of(slot);
            let epoch = past.next_epoch();
            past.own(epoch);
            match data {
                Some(data) => {
                    past.gained = ownership;
                    store.put_back(slot, data, epoch);
                }
                None => store.set_epoch(slot, epoch),
            }
        }
    }

    /// Drops a slot's export state. Returns its data if it was frozen.
    fn forget_exported(&mut self, slot: Slot, garbage: &mut Garbage) -> Option<Arc<SlotData>> {
        self.copying.set(slot, false);
        let ExportedSlot { changed, sent, frozen } = self.exported.remove(&slot)?;
        garbage.add([changed, sent]);
        frozen
    }

    fn slots_of_export(&self, number: u64) -> Vec<Slot> {
        self.exports.get(&number).into_iter().flat_map(|export| &export.slots).map(|known| known.slot).collect()
    }
}

impl Keyspace {
    /// Estimates how much the export's next round would send, counting up to about `keys_max` keys.
    pub fn changed(&self, number: u64, keys_max: usize) -> DataSize {
        const MEASURED_PATCH_BYTES: usize = 1 << 20;
        let mut sum = DataSize::default();
        let slots = self.export(number).into_iter().flat_map(|export| &export.slots);
        for exported in slots.filter_map(|known| self.moves.exported.get(&known.slot)) {
            for change in exported.changed.after(None).take(keys_max.saturating_sub(sum.keys as usize)) {
                sum.keys += 1;
                let key = change.key();
                let whole = self.resident(key).map_or(0, crate::keyspace::store::record::Record::bytes);
                let patch = match (change.base.as_ref().map(|base| &base.value), self.resident(key).map(|it| &it.value))
                {
                    // A short request can change all of a document, so its size is no estimate.
                    (Some(Value::Json(base)), Some(Value::Json(new))) => new.patch_bytes(base, MEASURED_PATCH_BYTES),
                    (Some(_), _) => change.patch_bytes,
                    (None, _) => u64::MAX,
                };
                sum.bytes += key.bytes.len() as u64 + whole.min(patch);
            }
        }
        sum
    }

    /// The clock shift of a frozen export's first slot. Later adjustments change the shifts of all its slots equally.
    pub fn export_shift_ms(&self, export: &Export) -> i64 {
        self.moves.frozen(export).next().map_or(0, |(_, data)| data.shift_ms)
    }

    pub(super) fn freeze_export(&mut self, number: u64, round: u32) {
        let slots = self.moves.slots_of_export(number);
        // A locked slot cannot be frozen: the transaction's write set would find it gone.
        let mut is_locked = slots.iter().any(|slot| self.ledger.has_any_lock_in(*slot));
        if planted::is(Bug::LockedSlotsFreeze) {
            is_locked = false;
        }
        if is_locked || !self.moves.next_round(number, round, &mut self.garbage) {
            return;
        }
        for slot in &slots {
            let mut data = self.store.take_out(*slot);
            if let Some(data) = data.as_mut().filter(|data| data.lease_lag_ms != 0 || data.has_queues()) {
                Arc::make_mut(data).stop_leases(self.log_time());
            }
            self.moves.copying.set(*slot, false);
            if let Some(exported) = self.moves.exported.get_mut(slot) {
                exported.frozen = data;
            }
        }
        if let Some(export) = self.moves.exports.get_mut(&number) {
            export.phase = ExportPhase::Frozen;
        }
        self.release_split_waiters(&slots);
    }

    pub(super) fn end_export(&mut self, number: u64, how: ExportEndHow) {
        let Some(export) = self.moves.exports.get(&number) else { return };
        match (export.phase, how) {
            (ExportPhase::Frozen, ExportEndHow::Gone) => self.complete_export(number),
            (_, ExportEndHow::UndoRefused) | (ExportPhase::Copying, ExportEndHow::Undo) => {
                self.moves.undo_export(number, &mut self.store, &mut self.garbage)
            }
            (ExportPhase::Copying, ExportEndHow::Gone) | (ExportPhase::Frozen, ExportEndHow::Undo) => {}
        }
    }

    fn complete_export(&mut self, number: u64) {
        self.blocking.release_all(&self.moves.slots_of_export(number));
        let Some(export) = self.moves.exports.remove(&number) else { return };
        for SlotEpoch { slot, epoch } in export.slots {
            self.moves.past_of(slot).gone = Some((export.to, epoch));
            let data = self.moves.forget_exported(slot, &mut self.garbage);
            self.garbage.discard_slots(data);
        }
    }
}
