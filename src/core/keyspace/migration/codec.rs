//! Encodes the migration state as a stream of [items](crate::keyspace::store::item_stream), for snapshots and digests. The data of
//! in-transit slots follows in the snapshot as slot records, in the order of [`Moves::aside`].
//!
//! An item is `u8 what | fields`:
//!
//! | what | fields |
//! | --- | --- |
//! | 1 state | `u64 last number`, `u64 ownership`, `u8 closing` |
//! | 2 past | `u16 slot`, `u64` taken, refused, highest, gained, `u8` 1 if it went: `u64 shard`, `u64 epoch` |
//! | 3 export | `u64` number, target, revision, log time, `u8 frozen`, `u32 round` |
//! | 4 slot of the export | `u16 slot`, `u64 epoch`, `u8` flushed flags for changed and sent; both again as `u64` masks if not just db 0 |
//! | 5 keys of that slot | `u8` 0 changed or 1 sent, keys |
//! | 11 base of a key | `u8` 0 changed or 1 sent, `u64` version, expiry or 0, bytes of a patch, size, `u8 form`, key |
//! | 12 continuation of 11 | bytes of the value's stream |
//! | 6 import | `u64` source, number, next, log time, cursor |
//! | 7 slot of the import | `u16 slot`, `u64` epoch, digest, highest version |
//! | 8 partial key of the import | `u16 slot`, `u64` version, expiry or 0, size, `u8 form`, key |
//! | 9 continuation of 8 or 13 | bytes of the value's stream |
//! | 13 partial patch | `u16 slot`, `u64` version, expiry or 0, size, items done, to insert, size so far, `u8` form, form so far, key |
//! | 14 remainder of 13 | bytes of an incomplete operation or item |
//! | 10 waiter of the import | `u128 session`, `u64 sequence`, `u8` [mode](Waiter::mode), request |
//!
//! Invariant: the encoding is canonical. Equal states give equal streams, regardless of their history or memory layout.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::super::blocking::Waiter;
use super::super::value::{Patcher, Patching, StreamPlace, Value, ValueBuilder};
use super::changes::{Base, Change, Changes};
use super::export::{Export, ExportPhase, ExportedSlot};
use super::import::{Import, ImportSlot, PartialKey, PartialValue};
use super::{Moves, Past};
use crate::keyspace::store::fields::{Fault, Fields, put_numbers};
use crate::keyspace::store::full_key::OwnedKey;
use crate::keyspace::store::item_stream::{ItemPieces, ItemReader, ItemSource};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::ExpireAt;
use crate::protocol::wire::Wire;
use crate::topology::{MoveId, Slot, SlotEpoch};

/// Keys in one item.
const KEYS_PER_ITEM: usize = 64;
/// The maximum number of value bytes in one item.
const HALF_ITEM_BYTES: usize = 256 * 1024;

/// The migration state at one log position, as bytes.
pub type MovesPieces = ItemPieces<FrozenMoves>;

/// The migration state at one log position, as items.
#[derive(Clone, Debug)]
pub struct FrozenMoves {
    moves: Moves,
    next: VecDeque<Place>,
}

/// An item that is yet to be written.
#[derive(Clone, Debug)]
enum Place {
    State,
    Past(Slot),
    Export(u64),
    ExportedSlot(SlotEpoch),
    Keys {
        slot: Slot,
        is_sent: bool,
        after: Option<OwnedKey>,
    },
    /// The base of the first key after `after` that has one.
    Base {
        slot: Slot,
        is_sent: bool,
        after: Option<OwnedKey>,
    },
    BaseValue(Arc<Base>, StreamPlace),
    Import(MoveId),
    ImportSlot(MoveId, Slot),
    PartialKey(MoveId),
    HalfItems(MoveId, StreamPlace),
    HalfRest(MoveId, usize),
    Waiter(MoveId, usize),
}

/// Identifies the data of an in-transit slot, which is held but not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aside {
    /// Frozen, in an export.
    Frozen(Slot),
    /// Staged, in this import.
    Staged(MoveId, Slot),
}

impl Aside {
    pub const fn slot(self) -> Slot {
        match self {
            Self::Frozen(slot) | Self::Staged(_, slot) => slot,
        }
    }
}

impl Moves {
    /// Returns the stream, which is encoded lazily.
    pub fn pieces(self) -> MovesPieces {
        let mut next = VecDeque::from([Place::State]);
        next.extend(self.past.keys().map(|slot| Place::Past(*slot)));
        for (number, export) in &self.exports {
            next.push_back(Place::Export(*number));
            for known in &export.slots {
                next.push_back(Place::ExportedSlot(*known));
                for is_sent in [false, true] {
                    next.push_back(Place::Keys { slot: known.slot, is_sent, after: None });
                    next.push_back(Place::Base { slot: known.slot, is_sent, after: None });
                }
            }
        }
        for (id, import) in &self.imports {
            next.push_back(Place::Import(*id));
            next.extend(import.slots.keys().map(|slot| Place::ImportSlot(*id, *slot)));
            if import.half.is_some() {
                next.push_back(Place::PartialKey(*id));
                next.push_back(Place::HalfItems(*id, StreamPlace::default()));
            }
            next.extend((0..import.waiters.len()).map(|at| Place::Waiter(*id, at)));
        }
        ItemPieces::new(FrozenMoves { moves: self, next })
    }

    /// The data of in-transit slots: frozen ones first, then staged ones.
    pub fn aside(&self) -> Vec<(Aside, Option<Arc<SlotData>>)> {
        let frozen = self.exports.values().filter(|export| export.is_frozen()).flat_map(|export| &export.slots);
        let frozen = frozen.map(|SlotEpoch { slot, .. }| {
            let exported = self.exported.get(slot);
            (Aside::Frozen(*slot), exported.and_then(|exported| exported.frozen.clone()))
        });
        let staged = self.imports.values().flat_map(|import| {
            import.slots.iter().map(|(slot, held)| (Aside::Staged(import.id, *slot), Some(Arc::clone(&held.data))))
        });
        frozen.chain(staged).collect()
    }

    /// Installs the loaded data of an in-transit slot.
    pub fn put_aside(&mut self, aside: Aside, data: SlotData) {
        match aside {
            Aside::Frozen(slot) => {
                if let Some(exported) = self.exported.get_mut(&slot) {
                    exported.frozen = Some(Arc::new(data));
                }
            }
            Aside::Staged(id, slot) => {
                let held = self.imports.get_mut(&id).and_then(|import| import.slots.get_mut(&slot));
                if let Some(held) = held {
                    held.data = Arc::new(data);
                }
            }
        }
    }
}

impl ItemSource for FrozenMoves {
    fn fill(&mut self, item: &mut Vec<u8>) -> bool {
        loop {
            let Some(place) = self.next.pop_front() else { return false };
            // A position may yield no item.
            if self.fill_from(place, item).is_some() {
                return true;
            }
        }
    }
}

impl FrozenMoves {
    fn fill_from(&mut self, place: Place, out: &mut Vec<u8>) -> Option<()> {
        match place {
            Place::State => {
                out.push(1);
                put_numbers(out, &[self.moves.last_number, self.moves.ownership]);
                out.push(u8::from(self.moves.is_closing));
            }
            Place::Past(slot) => put_past(out, slot, self.moves.past.get(&slot)?),
            Place::Export(number) => {
                let export = self.moves.exports.get(&number)?;
                out.push(3);
                put_numbers(out, &[number, export.to.get(), export.revision.get(), export.started.get()]);
                out.push(u8::from(export.is_frozen()));
                export.round.put(out);
            }
            Place::ExportedSlot(SlotEpoch { slot, epoch }) => {
                let exported = self.moves.exported.get(&slot)?;
                put_slot(out, 4, slot, &[epoch.get()]);
                let resets = [exported.changed.resets, exported.sent.resets];
                out.extend_from_slice(&resets.map(|bits| bits as u8 & 1));
                if resets.iter().any(|bits| *bits > 1) {
                    put_numbers(out, &resets);
                }
            }
            Place::Keys { slot, is_sent, after } => return self.fill_keys(slot, is_sent, after, out),
            Place::Base { slot, is_sent, after } => return self.fill_base(slot, is_sent, after, out),
            Place::BaseValue(base, from) => {
                out.push(12);
                let next = base.value.write_stream(from, HALF_ITEM_BYTES, out);
                next.into_iter().for_each(|next| self.next.push_front(Place::BaseValue(Arc::clone(&base), next)));
            }
            Place::Import(id) => {
                let import = self.moves.imports.get(&id)?;
                out.push(6);
                put_numbers(out, &[id.source.get(), id.number, import.next, import.started.get()]);
                import.cursor.as_slice().put(out);
            }
            Place::ImportSlot(id, slot) => {
                let held = self.moves.imports.get(&id)?.slots.get(&slot)?;
                put_slot(out, 7, slot, &[held.epoch.get(), held.digest, held.version_max]);
            }
            Place::PartialKey(id) => {
                let half = self.moves.imports.get(&id)?.half.as_ref()?;
                let expire_at = half.expire_at.map_or(0, |at| at.get());
                match &half.value {
                    PartialValue::New(builder) => {
                        put_slot(out, 8, half.slot, &[half.version, expire_at, builder.size()]);
                        out.push(builder.form());
                    }
                    PartialValue::Patched(patcher) => {
                        let (Patching { form, size, at, left }, (value, _)) = (patcher.place(), patcher.so_far());
                        let numbers = [half.version, expire_at, size, at, u64::from(left), value.stream_size()];
                        put_slot(out, 13, half.slot, &numbers);
                        out.extend_from_slice(&[form, value.stream_form()]);
                    }
                }
                half.key.as_key().put(out);
            }
            Place::HalfItems(id, from) => return self.fill_half(id, from, out),
            Place::HalfRest(id, from) => {
                let (what, rest) = match &self.moves.imports.get(&id)?.half.as_ref()?.value {
                    PartialValue::New(builder) => (9, builder.so_far().1),
                    PartialValue::Patched(patcher) => (14, patcher.so_far().1),
                };
                let bytes = rest.get(from..).filter(|bytes| !bytes.is_empty())?;
                let end = bytes.len().min(HALF_ITEM_BYTES);
                out.push(what);
                out.extend_from_slice(&bytes[..end]);
                self.next.push_front(Place::HalfRest(id, from + end));
            }
            Place::Waiter(id, at) => {
                let waiter = self.moves.imports.get(&id)?.waiters.get(at)?;
                out.push(10);
                waiter.put(out);
            }
        }
        Some(())
    }

    /// A slot's dirty keys: from the previous round if `is_sent`, otherwise from the current one.
    fn changes(&self, slot: Slot, is_sent: bool) -> Option<&Changes> {
        let exported = self.moves.exported.get(&slot)?;
        Some(if is_sent { &exported.sent } else { &exported.changed })
    }

    fn fill_keys(&mut self, slot: Slot, is_sent: bool, after: Option<OwnedKey>, out: &mut Vec<u8>) -> Option<()> {
        let changes = self.changes(slot, is_sent)?;
        let keys: Vec<_> =
            changes.after(after.as_ref().map(OwnedKey::as_key)).take(KEYS_PER_ITEM).map(Change::key).collect();
        let last = *keys.last()?;
        out.extend_from_slice(&[5, u8::from(is_sent)]);
        keys.iter().for_each(|key| key.put(out));
        let after = Some(last.into());
        self.next.push_front(Place::Keys { slot, is_sent, after });
        Some(())
    }

    fn fill_base(&mut self, slot: Slot, is_sent: bool, after: Option<OwnedKey>, out: &mut Vec<u8>) -> Option<()> {
        let changes = self.changes(slot, is_sent)?;
        let has_base = |change: &&Change| change.base.is_some();
        let change = changes.after(after.as_ref().map(OwnedKey::as_key)).find(has_base)?;
        let base = change.base.as_ref()?;
        let expire_at = base.expire_at.map_or(0, |at| at.get());
        out.extend_from_slice(&[11, u8::from(is_sent)]);
        put_numbers(out, &[base.version, expire_at, change.patch_bytes, base.value.stream_size()]);
        out.push(base.value.stream_form());
        change.key().put(out);
        let (base, after) = (Arc::clone(base), Some(change.key().into()));
        self.next.push_front(Place::Base { slot, is_sent, after });
        self.next.push_front(Place::BaseValue(base, StreamPlace::default()));
        Some(())
    }

    fn fill_half(&mut self, id: MoveId, from: StreamPlace, out: &mut Vec<u8>) -> Option<()> {
        let value = match &self.moves.imports.get(&id)?.half.as_ref()?.value {
            PartialValue::New(builder) => builder.so_far().0,
            PartialValue::Patched(patcher) => Some(patcher.so_far().0.clone()),
        };
        let Some(value) = value.filter(|value| value.stream_size() > 0) else {
            self.next.push_front(Place::HalfRest(id, 0));
            return None;
        };
        out.push(9);
        let next = value.write_stream(from, HALF_ITEM_BYTES, out);
        self.next.push_front(next.map_or(Place::HalfRest(id, 0), |next| Place::HalfItems(id, next)));
        Some(())
    }
}

fn put_slot(out: &mut Vec<u8>, what: u8, slot: Slot, numbers: &[u64]) {
    out.push(what);
    slot.put(out);
    put_numbers(out, numbers);
}

fn put_past(out: &mut Vec<u8>, slot: Slot, past: &Past) {
    put_slot(out, 2, slot, &[past.taken.get(), past.refused.get(), past.highest.get(), past.gained]);
    out.push(u8::from(past.gone.is_some()));
    past.gone.into_iter().for_each(|(to, epoch)| put_numbers(out, &[to.get(), epoch.get()]));
}

/// Rebuilds the migration state from its stream, which must arrive in order but may be split anywhere.
#[derive(Debug, Default)]
pub struct MovesLoader {
    items: ItemReader,
    moves: Moves,
    past: BTreeMap<Slot, Past>,
    /// The export, slot and import to which subsequent items implicitly refer.
    export: Option<u64>,
    exported: Option<Slot>,
    import: Option<MoveId>,
    /// A partially loaded base.
    base: Option<LoadingBase>,
    /// The partially loaded intermediate state of a value that is being patched.
    patched: Option<(ValueBuilder, Patching)>,
}

/// A partially loaded base, with its key and the dirty set that it belongs to.
#[derive(Debug)]
struct LoadingBase {
    is_sent: bool,
    key: OwnedKey,
    version: u64,
    expire_at: Option<ExpireAt>,
    patch_bytes: u64,
    value: ValueBuilder,
}

impl MovesLoader {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let mut items = std::mem::take(&mut self.items);
        items.push(bytes, |item| self.take(item))?;
        self.items = items;
        Ok(())
    }

    /// Returns the migration state, without the data of in-transit slots. Fails if the stream is truncated.
    pub fn finish(mut self) -> Result<Moves, Fault> {
        if self.items.is_cut() || self.base.is_some() || self.patched.is_some() {
            return Err("a truncated move");
        }
        self.moves.past = Arc::new(self.past);
        Ok(self.moves)
    }

    fn take(&mut self, item: &[u8]) -> Result<(), Fault> {
        let mut fields = Fields(item);
        match fields.array()? {
            [1] => {
                (self.moves.last_number, self.moves.ownership) = (fields.get()?, fields.get()?);
                self.moves.is_closing = fields.array()? == [1];
            }
            [2] => {
                let (slot, past) = past(&mut fields)?;
                self.past.insert(slot, past);
            }
            [3] => self.take_export(&mut fields)?,
            [4] => self.take_export_slot(&mut fields)?,
            [5] => {
                let is_sent = fields.array()? == [1];
                let changes = self.changes(is_sent)?;
                while !fields.0.is_empty() {
                    changes.note_replaced(fields.key()?);
                }
            }
            [6] => self.take_import(&mut fields)?,
            [7] => {
                let (slot, epoch) = (fields.get()?, fields.get()?);
                let (digest, version_max) = (fields.get()?, fields.get()?);
                let data = Arc::new(SlotData::new(epoch));
                self.import()?.slots.insert(slot, ImportSlot { epoch, data, digest, version_max });
            }
            [8] => {
                let (slot, version, expire_at) = (fields.get()?, fields.get()?, ExpireAt::new(fields.get()?));
                let (size, [form], key) = (fields.get()?, fields.array()?, fields.key()?.into());
                let value = PartialValue::New(ValueBuilder::new(form, size)?);
                self.import()?.half = Some(PartialKey { slot, key, version, expire_at, value });
            }
            [9] => self.take_more(&mut fields)?,
            [11] => {
                let (is_sent, version) = (fields.array()? == [1], fields.get()?);
                let (expire_at, patch_bytes, size) = (ExpireAt::new(fields.get()?), fields.get()?, fields.get()?);
                let ([form], key) = (fields.array()?, fields.key()?.into());
                let value = ValueBuilder::new(form, size)?;
                self.base = Some(LoadingBase { is_sent, key, version, expire_at, patch_bytes, value });
            }
            [12] => self.take_base(fields.rest())?,
            [13] => self.take_half_patch(&mut fields)?,
            [14] => {
                let half = self.import()?.half.as_mut().ok_or("patch data without a patch")?;
                let rest = fields.rest();
                let PartialValue::Patched(patcher) = &mut half.value else { return Err("patch data without a patch") };
                if !patcher.push(rest)?.is_empty() || patcher.is_complete() {
                    return Err("patch data beyond its declared length");
                }
            }
            [10] => {
                let waiter = Waiter::of(fields.get()?, fields.get()?, fields.get()?)?;
                self.import()?.waiters.push(Arc::new(waiter));
            }
            _ => return Err("not a part of a move"),
        }
        fields.end()
    }

    fn take_export(&mut self, fields: &mut Fields<'_>) -> Result<(), Fault> {
        let (number, to) = (fields.get()?, fields.get()?);
        let (revision, started) = (fields.get()?, fields.get()?);
        let phase = if fields.array()? == [1] { ExportPhase::Frozen } else { ExportPhase::Copying };
        let round = fields.get()?;
        (self.export, self.exported) = (Some(number), None);
        let export = Export { number, to, revision, started, phase, round, slots: Vec::new() };
        self.moves.exports.insert(number, export);
        Ok(())
    }

    fn take_export_slot(&mut self, fields: &mut Fields<'_>) -> Result<(), Fault> {
        let (slot, epoch) = (fields.get()?, fields.get()?);
        let first = fields.array()?.map(u64::from);
        let resets = if fields.0.is_empty() { first } else { [fields.get()?, fields.get()?] };
        let [changed, sent] = resets.map(|resets| {
            let mut changes = Changes::default();
            changes.resets = resets;
            changes
        });
        let export =
            self.export.and_then(|number| self.moves.exports.get_mut(&number)).ok_or("a slot without an export")?;
        if export.slots.last().is_some_and(|last| last.slot >= slot) {
            return Err("slots of an export out of order");
        }
        export.slots.push(SlotEpoch { slot, epoch });
        self.moves.copying.set(slot, export.phase == ExportPhase::Copying);
        self.moves.exported.insert(slot, ExportedSlot { changed, sent, frozen: None });
        self.exported = Some(slot);
        Ok(())
    }

    fn changes(&mut self, is_sent: bool) -> Result<&mut Changes, Fault> {
        let exported = self.exported.and_then(|slot| self.moves.exported.get_mut(&slot));
        let exported = exported.ok_or("keys without an exported slot")?;
        Ok(if is_sent { &mut exported.sent } else { &mut exported.changed })
    }

    fn take_base(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let mut loading = self.base.take().ok_or("base data without a base")?;
        if !loading.value.push(bytes)?.is_empty() {
            return Err("base data beyond its declared length");
        }
        if !loading.value.is_complete() {
            self.base = Some(loading);
            return Ok(());
        }
        let LoadingBase { is_sent, key, version, expire_at, patch_bytes, value } = loading;
        let value = value.finish()?;
        self.changes(is_sent)?.put_base(key.as_key(), Base { version, expire_at, value }, patch_bytes);
        Ok(())
    }

    /// Continues a partial value, or one that is being patched.
    fn take_more(&mut self, fields: &mut Fields<'_>) -> Result<(), Fault> {
        const TOO_MUCH: Fault = "value data beyond its declared length";
        let bytes = fields.rest();
        if let Some((mut builder, place)) = self.patched.take() {
            if !builder.push(bytes)?.is_empty() {
                return Err(TOO_MUCH);
            }
            if !builder.is_complete() {
                self.patched = Some((builder, place));
                return Ok(());
            }
            let patcher = Patcher::resume(builder.finish()?, place)?;
            self.import()?.half.as_mut().ok_or(TOO_MUCH)?.value = PartialValue::Patched(patcher);
            return Ok(());
        }
        match &mut self.import()?.half.as_mut().ok_or("value data without a value")?.value {
            PartialValue::New(builder) => builder.push(bytes)?.is_empty().then_some(()).ok_or(TOO_MUCH),
            PartialValue::Patched(_) => Err(TOO_MUCH),
        }
    }

    fn take_half_patch(&mut self, fields: &mut Fields<'_>) -> Result<(), Fault> {
        let (slot, version, expire_at) = (fields.get()?, fields.get()?, ExpireAt::new(fields.get()?));
        let (size, at, left) = (fields.get()?, fields.get()?, fields.get::<u64>()?);
        let (size_before, [form, form_before], key) = (fields.get()?, fields.array()?, fields.key()?.into());
        let place = Patching { form, size, at, left: u32::try_from(left).map_err(|_| "an oversized patch")? };
        let value = if size_before == 0 {
            PartialValue::Patched(Patcher::resume(Value::without_items(form_before)?, place)?)
        } else {
            self.patched = Some((ValueBuilder::new(form_before, size_before)?, place));
            PartialValue::New(ValueBuilder::new(form, size)?)
        };
        self.import()?.half = Some(PartialKey { slot, key, version, expire_at, value });
        Ok(())
    }

    fn take_import(&mut self, fields: &mut Fields<'_>) -> Result<(), Fault> {
        let (id, next, started) = (fields.get()?, fields.get()?, fields.get()?);
        let cursor = fields.get::<&[u8]>()?.to_vec();
        self.import = Some(id);
        let (slots, waiters) = (BTreeMap::new(), Vec::new());
        self.moves.imports.insert(id, Import { id, next, started, cursor, slots, half: None, waiters });
        Ok(())
    }

    fn import(&mut self) -> Result<&mut Import, Fault> {
        self.import.and_then(|id| self.moves.imports.get_mut(&id)).ok_or("a part without an import")
    }
}

fn past(fields: &mut Fields<'_>) -> Result<(Slot, Past), Fault> {
    let slot = fields.get()?;
    let (taken, refused) = (fields.get()?, fields.get()?);
    let (highest, gained) = (fields.get()?, fields.get()?);
    let gone = match fields.array()? {
        [1] => Some((fields.get()?, fields.get()?)),
        _ => None,
    };
    Ok((slot, Past { taken, refused, highest, gained, gone }))
}
