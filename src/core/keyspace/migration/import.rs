//! The target side of a slot migration, as applied from the log.
//!
//! Invariants: staged data is never served and never expires; a slot's `digest` is the sum of its records' digests; a slot is in at most
//! one import, under an epoch that was neither refused nor taken.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::blocking::Waiter;
use super::super::value::{Patcher, Value, ValueBuilder};
use super::Moves;
use super::piece::{self, PieceItem};
use crate::keyspace::Ceiling;
use crate::keyspace::reply_cache::{Kept, ReplyCache};
use crate::keyspace::store::cold::{Depth, Reader};
use crate::keyspace::store::fields::{Fault, Fields, KeyHead};
use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::store::garbage::Garbage;
use crate::keyspace::store::record::{HashPosition, Record, record_digest};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::ExpireAt;
use crate::keyspace::{Keyspace, Store};
use crate::protocol::internal::migration::SlotSeal;
use crate::topology::history::SLOT_CLOCKS_FROM;
use crate::topology::{Database, Epoch, LogTime, MoveId, Slot, SlotEpoch};

/// A migration at its target.
#[derive(Clone, Debug)]
pub struct Import {
    /// The attempt.
    pub id: MoveId,
    /// The sequence of the next piece.
    pub next: u64,
    /// The log time at which it began.
    pub started: LogTime,
    /// The cursor from which the source resumes.
    pub(super) cursor: Vec<u8>,
    pub(super) slots: BTreeMap<Slot, ImportSlot>,
    pub(super) half: Option<PartialKey>,
    pub(super) waiters: Vec<Arc<Waiter>>,
}

#[derive(Clone, Debug)]
pub(super) struct ImportSlot {
    /// The epoch of the attempt.
    pub epoch: Epoch,
    /// The data staged so far.
    pub data: Arc<SlotData>,
    /// The sum of its records' digests.
    pub digest: u64,
    /// The highest version of any record received.
    pub version_max: u64,
}

impl ImportSlot {
    /// Drops the staged keys of a database, and returns the previous data.
    fn reset(&mut self, database: Database) -> Arc<SlotData> {
        let mut rest = self.data.without(|other| other == database);
        // A slot that is being imported gets its versions last.
        rest.set_versions(0, 0);
        // A whole database may have millions of keys, so sum over the smaller side.
        self.digest = match self.data.table(database).filter(|table| table.sums().keys < rest.keys()) {
            Some(gone) => self.digest.wrapping_sub(gone.digest(database)),
            None => rest.tables().map(|(database, table)| table.digest(database)).fold(0, u64::wrapping_add),
        };
        std::mem::replace(&mut self.data, Arc::new(rest))
    }
}

/// A key whose value is only partly received.
#[derive(Clone, Debug)]
pub(super) struct PartialKey {
    pub slot: Slot,
    pub key: OwnedKey,
    pub version: u64,
    pub expire_at: Option<ExpireAt>,
    pub value: PartialValue,
}

/// A value under construction.
#[derive(Clone, Debug)]
pub(super) enum PartialValue {
    New(ValueBuilder),
    /// Built by patching an earlier state.
    Patched(Patcher),
}

impl PartialValue {
    fn push<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], Fault> {
        match self {
            Self::New(builder) => builder.push(bytes),
            Self::Patched(patcher) => patcher.push(bytes),
        }
    }

    fn finish(self) -> Result<Value, Fault> {
        match self {
            Self::New(builder) => builder.finish(),
            Self::Patched(patcher) => patcher.finish(),
        }
    }

    const fn is_complete(&self) -> bool {
        match self {
            Self::New(builder) => builder.is_complete(),
            Self::Patched(patcher) => patcher.is_complete(),
        }
    }

    fn bytes(&self, store: &Store) -> u64 {
        let size_of = |value: &Value| store.counted_bytes_of_value(value);
        match self {
            Self::New(builder) => builder.bytes_by(size_of),
            Self::Patched(patcher) => patcher.bytes_by(size_of),
        }
    }

    fn into_unfinished(self) -> Value {
        match self {
            Self::New(builder) => builder.into_unfinished(),
            Self::Patched(patcher) => patcher.into_unfinished(),
        }
    }
}

impl PartialKey {
    fn of(slot: Slot, head: &KeyHead<'_>, value: PartialValue) -> Self {
        Self { slot, key: head.key.into(), version: head.version, expire_at: head.expire_at, value }
    }
}

impl Import {
    /// Its slots in order, with the epochs of the attempt.
    pub fn slots(&self) -> impl ExactSizeIterator<Item = SlotEpoch> {
        self.slots.iter().map(|(slot, imported)| SlotEpoch { slot: *slot, epoch: imported.epoch })
    }

    pub fn has(&self, slot: Slot) -> bool {
        self.slots.contains_key(&slot)
    }

    /// The number of keys received so far.
    pub fn keys(&self) -> u64 {
        self.slots.values().map(|slot| slot.data.keys()).sum()
    }

    /// Whether all staged keys and values are in memory.
    pub fn has_all_values(&self) -> bool {
        self.slots.values().flat_map(|slot| slot.data.tables()).all(|(_, table)| table.has_all_values())
    }

    /// The size of the staged data, as `store` counts it.
    pub fn bytes(&self, store: &Store) -> u64 {
        let half = self.half.as_ref().map_or(0, |half| half.value.bytes(store));
        half + self.slots.values().map(|slot| store.counted_bytes_of_slot(&slot.data)).sum::<u64>()
    }
}

const OF_ANOTHER_MOVE: Fault = "a slot of another move";

/// The context for applying one piece to an import.
struct Staging<'a> {
    import: &'a mut Import,
    reply_cache: &'a mut ReplyCache,
    ceiling: Ceiling,
    reader: &'a Reader,
    seed: u64,
    now_ms: u64,
    garbage: &'a mut Garbage,
    /// The slot to which subsequent items belong.
    slot: Option<Slot>,
}

impl Staging<'_> {
    fn take(&mut self, body: &[u8]) -> Result<(), Fault> {
        let mut items = Fields(body);
        while !items.0.is_empty() {
            let item = PieceItem::read(&mut items)?;
            if !matches!(item, PieceItem::More)
                && let Some(half) = self.import.half.take()
            {
                self.garbage.discard(half.value.into_unfinished());
            }
            match item {
                PieceItem::Slot(slot) => self.slot = Some(slot),
                PieceItem::Key(head) => {
                    let slot = self.slot_of(head.key)?;
                    if let Some((value, rest)) = Value::from_short_stream(head.form, head.size, items.0) {
                        items.0 = rest;
                        self.stage(slot, head.key, head.version, head.expire_at, value?)?;
                        continue;
                    }
                    let value = PartialValue::New(ValueBuilder::new(head.form, head.size)?);
                    self.continue_value(PartialKey::of(slot, &head, value), &mut items)?;
                }
                PieceItem::Patch { base, head } => {
                    let slot = self.slot_of(head.key)?;
                    let before =
                        self.take_staged(slot, head.key, Depth::Value)?.filter(|record| record.version == base);
                    let before = before.ok_or("a patch of a value that is not here")?;
                    let value = PartialValue::Patched(Patcher::new(before.into_value(), head.form, head.size));
                    self.continue_value(PartialKey::of(slot, &head, value), &mut items)?;
                }
                PieceItem::More => {
                    let half = self.import.half.take().ok_or("more of no value")?;
                    self.continue_value(half, &mut items)?;
                }
                PieceItem::Removed(key) => {
                    let slot = self.slot.ok_or(OF_ANOTHER_MOVE)?;
                    let removed = self.take_staged(slot, key, Depth::Head)?;
                    removed.into_iter().for_each(|record| self.garbage.discard(record.into_value()));
                }
                PieceItem::Reset(database) => {
                    let before = self.imported(self.slot)?.reset(database);
                    self.garbage.discard_slots([before]);
                }
                PieceItem::Session(session) => self.reply_cache.merge_session(session),
                PieceItem::Answer { id, answer } => {
                    let kept = Kept { sequence: id.sequence, slot: self.slot, answer };
                    self.reply_cache.merge_answer(id.session, kept, self.ceiling);
                }
                PieceItem::Shift(shift_ms) => Arc::make_mut(&mut self.imported(self.slot)?.data).shift_ms = shift_ms,
                PieceItem::LeaseTime(ms) => Arc::make_mut(&mut self.imported(self.slot)?.data).lease_lag_ms = ms,
                PieceItem::Holds(holds) => Arc::make_mut(&mut self.imported(self.slot)?.data).holds = holds,
                PieceItem::Forgotten(until) => self.reply_cache.merge_forgotten_until(until),
                PieceItem::Waiter { id, mode, request } => {
                    let waiter = Waiter::of(id, mode, request)?;
                    if !self.import.slots.contains_key(&waiter.slot()) {
                        return Err("a blocked client of another slot");
                    }
                    self.import.waiters.push(Arc::new(waiter));
                }
            }
        }
        Ok(())
    }

    fn imported(&mut self, slot: Option<Slot>) -> Result<&mut ImportSlot, Fault> {
        slot.and_then(|slot| self.import.slots.get_mut(&slot)).ok_or(OF_ANOTHER_MOVE)
    }

    fn slot_of(&self, key: FullKey<'_>) -> Result<Slot, Fault> {
        self.slot.filter(|slot| key.slot() == *slot).ok_or("a key of another slot")
    }

    /// The staged slot, with a key's position in memory. Blocks if that was cold.
    fn fetched(
        &mut self,
        slot: Slot,
        key: FullKey<'_>,
        depth: Depth,
    ) -> Result<(&mut ImportSlot, HashPosition), Fault> {
        let (position, reader) = (HashPosition::of_key(key.bytes, self.seed), self.reader);
        let imported = self.imported(Some(slot))?;
        if reader.may_block()
            && !reader.fetch_into(Arc::make_mut(&mut imported.data).table_mut(key.database), position, depth)
        {
            return Err("a staged key that cannot be read");
        }
        Ok((imported, position))
    }

    /// Removes and returns a key's staged record.
    fn take_staged(&mut self, slot: Slot, key: FullKey<'_>, depth: Depth) -> Result<Option<Record>, Fault> {
        let (imported, position) = self.fetched(slot, key, depth)?;
        let taken = Arc::make_mut(&mut imported.data).table_mut(key.database).remove(position, key.bytes);
        imported.digest = imported.digest.wrapping_sub(taken.as_ref().map_or(0, |it| record_digest(key.database, it)));
        Ok(taken)
    }

    fn continue_value(&mut self, mut half: PartialKey, items: &mut Fields<'_>) -> Result<(), Fault> {
        items.0 = half.value.push(items.0)?;
        if !half.value.is_complete() {
            self.import.half = Some(half);
            return Ok(());
        }
        let value = half.value.finish()?;
        self.stage(half.slot, half.key.as_key(), half.version, half.expire_at, value)
    }

    fn stage(
        &mut self,
        slot: Slot,
        key: FullKey<'_>,
        version: u64,
        expire_at: Option<ExpireAt>,
        value: Value,
    ) -> Result<(), Fault> {
        let now_ms = self.now_ms;
        let (imported, position) = self.fetched(slot, key, Depth::Head)?;
        let record = Record::new(position, key.bytes, value, expire_at, version);
        record.touch(now_ms);
        imported.version_max = imported.version_max.max(version);
        imported.digest = imported.digest.wrapping_add(record_digest(key.database, &record));
        if let Some(old) = Arc::make_mut(&mut imported.data).table_mut(key.database).take_over(record) {
            imported.digest = imported.digest.wrapping_sub(record_digest(key.database, &old));
            self.garbage.discard(old.into_value());
        }
        Ok(())
    }
}

impl Moves {
    /// Starts an import unless its epochs are stale. A refusal is recorded for all its slots, so that the source learns of it.
    pub(super) fn start_import(&mut self, id: MoveId, slots: &[SlotEpoch], store: &Store, garbage: &mut Garbage) {
        if self.imports.contains_key(&id) || slots.is_empty() {
            return;
        }
        let past = |slot: Slot| self.past.get(&slot).copied().unwrap_or_default();
        if slots.iter().any(|wanted| past(wanted.slot).taken >= wanted.epoch) {
            return;
        }
        let is_held = |slot| store.has(slot) || self.exported.contains_key(&slot);
        let running = |wanted: &SlotEpoch| {
            self.imports
                .values()
                .any(|import| import.slots.get(&wanted.slot).is_some_and(|held| held.epoch >= wanted.epoch))
        };
        let is_stale =
            |wanted: &SlotEpoch| past(wanted.slot).refused >= wanted.epoch || is_held(wanted.slot) || running(wanted);
        if self.is_closing || slots.iter().any(is_stale) {
            return self.refuse_imports(slots, garbage);
        }
        self.drop_imports(garbage, |import| slots.iter().any(|wanted| import.slots.contains_key(&wanted.slot)));
        let import_slot = |epoch| ImportSlot { epoch, data: Arc::new(SlotData::new(epoch)), digest: 0, version_max: 0 };
        let slots = slots.iter().map(|SlotEpoch { slot, epoch }| (*slot, import_slot(*epoch))).collect();
        let (started, cursor, waiters) = (store.log_time(), Vec::new(), Vec::new());
        self.imports.insert(id, Import { id, next: 0, started, cursor, slots, half: None, waiters });
    }

    /// Stages a piece, and returns whether it was accepted. A malformed piece refuses the whole attempt.
    pub(super) fn import_piece(
        &mut self,
        (id, sequence): (MoveId, u64),
        cursor: &[u8],
        body: &[u8],
        store: &Store,
        reply_cache: &mut ReplyCache,
        garbage: &mut Garbage,
    ) -> bool {
        let (seed, now_ms) = (store.seed(), store.log_time().get());
        let import = self.imports.get_mut(&id).filter(|import| import.next == sequence);
        let Some(import) = import else { return false };
        let Some((mark, body)) = body.split_first_chunk::<8>() else {
            self.drop_imports(garbage, |import| import.id == id);
            return false;
        };
        if u64::from_le_bytes(*mark) != piece::mark_of(&import.cursor) {
            return false;
        }
        import.next += 1;
        import.cursor = cursor.to_vec();
        let result = Staging {
            import,
            reply_cache,
            ceiling: store.ceiling(),
            reader: store.reader(),
            garbage,
            seed,
            now_ms,
            slot: None,
        }
        .take(body);
        if result.is_err() {
            self.drop_imports(garbage, |import| import.id == id);
        }
        result.is_ok()
    }

    /// Permanently refuses these attempts, unless they already succeeded, and drops their staged data.
    pub(super) fn refuse_imports(&mut self, slots: &[SlotEpoch], garbage: &mut Garbage) {
        self.refuse(slots.iter().copied());
        self.drop_imports(garbage, |import| {
            slots.iter().any(|refused| import.slots.get(&refused.slot).is_some_and(|held| held.epoch <= refused.epoch))
        });
    }

    pub(super) fn close(&mut self, garbage: &mut Garbage) {
        self.is_closing = true;
        self.drop_imports(garbage, |_| true);
    }

    fn refuse(&mut self, slots: impl Iterator<Item = SlotEpoch>) {
        slots.for_each(|SlotEpoch { slot, epoch }| self.past_of(slot).refuse(epoch));
    }

    /// Drops imports; they count as refused.
    fn drop_imports(&mut self, garbage: &mut Garbage, which: impl Fn(&Import) -> bool) {
        let ids: Vec<MoveId> = self.imports.values().filter(|import| which(import)).map(|import| import.id).collect();
        for import in ids.iter().filter_map(|id| self.imports.remove(id)).collect::<Vec<_>>() {
            self.refuse(import.slots());
            import.half.into_iter().for_each(|half| garbage.discard(half.value.into_unfinished()));
            garbage.discard_slots(import.slots.into_values().map(|slot| slot.data));
        }
    }
}

impl Keyspace {
    /// The commit point of a migration: either the slots are owned from now on, or this attempt is refused permanently.
    pub(super) fn finish_import(
        &mut self,
        id: MoveId,
        sequence: u64,
        log_time: LogTime,
        seals: &[SlotSeal],
        body: &[u8],
    ) {
        if !self.moves.import_piece((id, sequence), &[], body, &self.store, &mut self.reply_cache, &mut self.garbage) {
            return;
        }
        if !self.moves.imports.get(&id).is_some_and(|import| import.fits(seals)) {
            return self.moves.drop_imports(&mut self.garbage, |import| import.id == id);
        }
        let Some(import) = self.moves.imports.remove(&id) else { return };
        if import.slots.values().any(|slot| slot.data.shift_ms != 0 || slot.data.has_queues()) {
            // Data from a higher feature level can only be stored at that level.
            self.rise(SLOT_CLOCKS_FROM);
        }
        let shift_ms = if self.level().is_first() {
            self.store.advance_time(log_time);
            0
        } else {
            self.catch_up_with(log_time);
            self.shift_from(log_time)
        };
        self.moves.ownership += 1;
        for ((slot, imported), seal) in import.slots.into_iter().zip(seals) {
            let ownership = self.moves.ownership;
            let past = self.moves.past_of(slot);
            past.own(imported.epoch);
            past.gained = ownership;
            let mut data = Arc::unwrap_or_clone(imported.data);
            data.set_versions(seal.version, seal.last_removal_version);
            data.shift_ms += shift_ms;
            data.resume_leases(self.log_time());
            data.fit();
            self.store.install(slot, data);
        }
        self.blocking.take_over(import.waiters, self.store.level());
    }
}

impl Import {
    fn fits(&self, seals: &[SlotSeal]) -> bool {
        self.half.is_none()
            && self.slots.len() == seals.len()
            && self.slots.values().zip(seals).all(|(slot, seal)| {
                slot.digest == seal.digest
                    && slot.version_max <= seal.version
                    && seal.last_removal_version <= seal.version
            })
    }
}
