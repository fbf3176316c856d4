//! Reads a migration's data from the source's state, in bounded pieces.
//!
//! A round visits the slots of the move in order. Round 0 sends all records in hash order, and later rounds send the keys that changed
//! during the previous round. After the freeze come the slots' cached replies, the sessions, the blocked clients, and the seals: digests
//! that the target's data must match.
//!
//! A round sends the value that each key had when the round began. A key that has changed since is left to the next round. Large values
//! modified in place are an exception: their state at the start of the round is kept ([`changes`](super::changes)) and sent. So a large
//! value reaches the target however often it is written, and each later round sends a patch. If a value is replaced while it is being sent,
//! the rest is skipped, and the target drops the partial value.
//!
//! The cursor lets a new leader resume after any piece. Only the digests are recomputed.

use std::borrow::Cow;

use super::super::value::{PatchPlace, StreamPlace, Value};
use super::Moves;
use super::changes::{Base, Change};
use super::export::{Export, ExportedSlot};
use super::piece::{self};
use crate::keyspace::blocking::BlockedClients;
use crate::keyspace::reply_cache::ReplyCache;
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::fields::{Fault, Fields, KeyHead, put_numbers};
use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::store::record::{HashPosition, Record, record_digest};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::{Keyspace, Store};
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::SlotSeal;
use crate::protocol::wire::Wire;
use crate::topology::history::DOCUMENT_PATCHES_FROM;
use crate::topology::{Database, LogTime, SessionId, Slot, WriteId};

/// The maximum number of keys, replies or sessions that one call visits.
const VISITS_MAX: usize = 16_384;
/// Sessions idle for longer are not sent, because all their writes are too old to be executed again.
const SESSION_AGE_MAX_MS: u64 = 90_000;
/// With less space left than this, the next item starts a new piece.
const ROOM_MIN_BYTES: usize = 64;

/// The source leader's position in an export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportReader {
    round: u32,
    place: Place,
    /// The finished seals. `sum` is the one in progress: the last key included, and the partial digest.
    seals: Vec<SlotSeal>,
    sum: (Option<OwnedKey>, u64),
    /// The hash of the cursor sent with the previous piece.
    last: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    /// The keys of this slot, after this one; the first slot if none.
    Keys {
        slot: Option<Slot>,
        after: Option<OwnedKey>,
        half: Option<PartlySent>,
    },
    RoundDone,
    Answers(Option<WriteId>),
    Sessions(Option<SessionId>),
    Waiters(Option<WriteId>),
    Seals,
}

/// A partly sent value. It belongs to the key in `after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartlySent {
    /// The value itself.
    Whole { version: u64, form: u8, size: u64, at: StreamPlace },
    /// A patch against version `base`.
    Patch { base: u64, version: u64, at: PatchPlace },
}

/// What a key held when the round began.
#[derive(Clone, Copy, Debug)]
enum RoundStart<'a> {
    /// Unknown: it has changed since, so the next round sends it.
    Changed,
    /// The key was absent.
    Nothing,
    /// The key had this value.
    Held(KeyHead<'a>, &'a Value),
}

impl<'a> RoundStart<'a> {
    fn of(exported: &'a ExportedSlot, record: Option<&'a Record>, key: FullKey<'a>) -> Self {
        match (exported.changed.find(key), record) {
            (Some(Change { base: Some(base), .. }), _) => {
                Self::Held(KeyHead::new(key, base.version, base.expire_at, &base.value), &base.value)
            }
            (Some(_), _) => Self::Changed,
            (None, Some(record)) => {
                Self::Held(KeyHead::new(key, record.version, record.expire_at(), &record.value), &record.value)
            }
            (None, None) => Self::Nothing,
        }
    }
}

impl Default for Place {
    fn default() -> Self {
        Self::Keys { slot: None, after: None, half: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the cursor of an export")]
pub struct BadCursor;

/// One piece to send to the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The data. If empty, this call found nothing to send, and `next` tells how to continue.
    pub body: Vec<u8>,
    /// The position from which a new leader resumes after this piece.
    pub cursor: Vec<u8>,
    pub next: Next,
}

/// What comes after a piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    More,
    RoundDone,
    /// This is the last piece. The target's slots must match these seals.
    Finish(Vec<SlotSeal>),
}

/// The output buffer for one piece, with its size and work budgets.
struct PieceWriter {
    out: Vec<u8>,
    end: usize,
    visits: usize,
    /// The slot of the last slot item written.
    slot: Option<Slot>,
    patches_documents: bool,
}

impl PieceWriter {
    /// Whether one more item may be looked at.
    fn go_on(&mut self) -> bool {
        let goes = self.visits < VISITS_MAX && (self.out.is_empty() || self.room() >= ROOM_MIN_BYTES);
        self.visits += usize::from(goes);
        goes
    }

    const fn room(&self) -> usize {
        self.end.saturating_sub(self.out.len())
    }

    fn slot(&mut self, slot: Slot) {
        if self.slot.replace(slot) != Some(slot) {
            piece::put_slot(&mut self.out, slot);
        }
    }

    /// Writes a key with its value. Returns the resume position if it did not fit.
    fn whole(&mut self, head: KeyHead<'_>, value: &Value) -> Option<PartlySent> {
        let room = self.room();
        let at = piece::put_key(&mut self.out, head, value, room)?;
        Some(PartlySent::Whole { version: head.version, form: head.form, size: head.size, at })
    }

    /// Writes a changed key, as a patch if possible. Returns the resume position if it did not fit.
    fn change(&mut self, slot: Slot, head: KeyHead<'_>, value: &Value, base: Option<&Base>) -> Option<PartlySent> {
        let base = base.filter(|base| match (value, &base.value) {
            (Value::Json(_), Value::Json(_)) if self.patches_documents => true,
            (value, base) => value.has_patch_from(base),
        });
        let Some(base) = base else {
            self.slot(slot);
            return self.whole(head, value);
        };
        if KeyHead::new(head.key, base.version, base.expire_at, &base.value) == head {
            return None;
        }
        self.slot(slot);
        piece::put_patch(&mut self.out, base.version, head);
        self.patch(PatchPlace::default(), head, value, base)
    }

    fn patch(&mut self, from: PatchPlace, head: KeyHead<'_>, value: &Value, base: &Base) -> Option<PartlySent> {
        let (room, mut visits) = (self.room(), VISITS_MAX.saturating_sub(self.visits));
        let at = value.write_patch(&base.value, from, room, &mut visits, &mut self.out);
        self.visits = VISITS_MAX - visits;
        at.map(|at| PartlySent::Patch { base: base.version, version: head.version, at })
    }

    /// Continues a partly sent value, unless it was replaced. Returns the resume position if it is still unfinished.
    fn more(&mut self, sent: PartlySent, head: KeyHead<'_>, value: &Value, base: Option<&Base>) -> Option<PartlySent> {
        match sent {
            PartlySent::Whole { version, form, size, at } => {
                let is_it = (version, form, size) == (head.version, head.form, head.size);
                let room = self.room();
                let at = is_it.then(|| piece::put_more(&mut self.out, value, at, room)).flatten()?;
                Some(PartlySent::Whole { version, form, size, at })
            }
            PartlySent::Patch { base: before, version, at } => {
                let base = base.filter(|base| (base.version, head.version) == (before, version))?;
                piece::put_more_follows(&mut self.out);
                self.patch(at, head, value, base)
            }
        }
    }
}

impl Moves {
    /// Returns whether the stage is complete, in which case `place` has advanced to the next stage.
    fn read_keys(&self, store: &Store, export: &Export, place: &mut Place, writer: &mut PieceWriter) -> bool {
        loop {
            let Place::Keys { slot, after, half } = place else { return true };
            let slots = export.slots.iter().map(|known| known.slot);
            let mut rest = slots.filter(|number| slot.is_none_or(|slot| *number >= slot));
            let Some(number) = rest.next() else {
                *place = if export.is_frozen() { Place::Answers(None) } else { Place::RoundDone };
                return true;
            };
            let next_slot = rest.next();
            if *slot != Some(number) {
                (*slot, *after, *half) = (Some(number), None, None);
            }
            if !self.read_slot(store, export.round, number, (after, half), writer) {
                return false;
            }
            // Advance to the next slot, or after the last one to the next stage.
            *place = match next_slot {
                Some(slot) => Place::Keys { slot: Some(slot), after: None, half: None },
                None if export.is_frozen() => Place::Answers(None),
                None => Place::RoundDone,
            };
        }
    }

    fn read_slot(
        &self,
        store: &Store,
        round: u32,
        slot: Slot,
        (after, half): (&mut Option<OwnedKey>, &mut Option<PartlySent>),
        writer: &mut PieceWriter,
    ) -> bool {
        let Some(exported) = self.exported.get(&slot) else { return true };
        let Some(data) = exported.frozen.as_deref().or_else(|| store.slot(slot)) else { return true };
        if let Some(sent) = half.take() {
            let key = after.as_ref().map(OwnedKey::as_key).unwrap_or_default();
            let record = store.record_in(data, key);
            let then = RoundStart::of(exported, record.as_deref(), key);
            let base = exported.sent.find(key).and_then(|change| change.base.as_deref());
            *half = if let RoundStart::Held(head, value) = then { writer.more(sent, head, value, base) } else { None };
            if half.is_some() {
                return false;
            }
        }
        if round == 0 {
            return store.read_records(slot, data, exported, (after, half), writer);
        }
        for database in exported.sent.reset_databases().filter(|_| after.is_none()) {
            writer.slot(slot);
            piece::put_reset(&mut writer.out, database);
        }
        let from = after.clone();
        for change in exported.sent.after(from.as_ref().map(OwnedKey::as_key)) {
            if !writer.go_on() {
                return false;
            }
            let key = change.key();
            *after = Some(key.into());
            let record = store.record_in(data, key);
            match RoundStart::of(exported, record.as_deref(), key) {
                RoundStart::Changed => {}
                RoundStart::Nothing => {
                    writer.slot(slot);
                    piece::put_removed(&mut writer.out, key);
                }
                RoundStart::Held(head, value) => *half = writer.change(slot, head, value, change.base.as_deref()),
            }
            if half.is_some() {
                return false;
            }
        }
        true
    }
}

impl ReplyCache {
    fn read_answers(&self, export: &Export, place: &mut Place, writer: &mut PieceWriter) -> bool {
        let Place::Answers(after) = place else { return true };
        let mut said = None;
        for (session, kept) in self.answers_after(*after) {
            if !writer.go_on() {
                return false;
            }
            let id = WriteId { session: session.id, sequence: kept.sequence };
            *after = Some(id);
            if planted::is(Bug::RepliesStayBehind) {
                continue;
            }
            let Some(slot) = kept.slot.filter(|slot| export.has(*slot)) else { continue };
            if said.replace(session.id) != Some(session.id) {
                piece::put_session(&mut writer.out, session);
            }
            writer.slot(slot);
            piece::put_answer(&mut writer.out, session.id, kept);
        }
        *place = Place::Sessions(None);
        true
    }

    fn read_sessions(&self, store: &Store, place: &mut Place, writer: &mut PieceWriter) -> bool {
        let Place::Sessions(after) = place else { return true };
        let heard_min = LogTime(store.log_time().get().saturating_sub(SESSION_AGE_MAX_MS));
        for session in self.sessions_after(*after) {
            if !writer.go_on() {
                return false;
            }
            *after = Some(session.id);
            if session.heard >= heard_min {
                piece::put_session(&mut writer.out, session);
            }
        }
        *place = Place::Waiters(None);
        true
    }
}

impl BlockedClients {
    fn read_waiters(&self, export: &Export, place: &mut Place, writer: &mut PieceWriter) -> bool {
        let Place::Waiters(after) = place else { return true };
        for waiter in self.waiters_after(*after) {
            if !writer.go_on() {
                return false;
            }
            *after = Some(waiter.id);
            if export.has(waiter.slot()) {
                piece::put_waiter(&mut writer.out, waiter);
            }
        }
        *place = Place::Seals;
        true
    }
}

impl Store {
    fn record_in<'a>(&self, data: &'a SlotData, key: FullKey<'_>) -> Option<Cow<'a, Record>> {
        self.reader().find(data.table(key.database)?, self.position(key.bytes), key.bytes)
    }

    fn records_after<'a>(
        &'a self,
        data: &'a SlotData,
        after: Option<FullKey<'_>>,
        depth: Depth,
    ) -> impl Iterator<Item = (Database, Cow<'a, Record>)> {
        let after = after.map(|key| (key.database, self.position(key.bytes), key.bytes));
        let tables = data.tables().filter(move |(database, _)| after.is_none_or(|after| *database >= after.0));
        tables.flat_map(move |(database, table)| {
            let from = after.filter(|after| after.0 == database).map_or(HashPosition(0), |after| after.1);
            let is_sent = move |record: &Cow<'_, Record>| Some((database, record.position, record.key())) <= after;
            self.reader().records_from(table, from, depth).skip_while(is_sent).map(move |record| (database, record))
        })
    }

    fn read_records(
        &self,
        slot: Slot,
        data: &SlotData,
        exported: &ExportedSlot,
        (after, half): (&mut Option<OwnedKey>, &mut Option<PartlySent>),
        writer: &mut PieceWriter,
    ) -> bool {
        let mut last = None;
        let mut is_over = true;
        // Heads, so that a large value is read only if this piece has room for it.
        for (database, record) in self.records_after(data, after.as_ref().map(OwnedKey::as_key), Depth::Head) {
            if !writer.go_on() {
                is_over = false;
                break;
            }
            let key = FullKey::new(database, record.key());
            let whole = if record.value.is_head() { self.record_in(data, key) } else { Some(Cow::Borrowed(&*record)) };
            if let RoundStart::Held(head, value) = RoundStart::of(exported, whole.as_deref(), key) {
                writer.slot(slot);
                *half = writer.whole(head, value);
            }
            drop(whole);
            last = Some((database, record));
            if half.is_some() {
                is_over = false;
                break;
            }
        }
        if let Some((database, record)) = last {
            *after = Some(FullKey::new(database, record.key()).into());
        }
        is_over
    }
}

impl Keyspace {
    /// Reads the next piece of an export, of about `bytes_max` bytes. Returns `None` if there is no such export, or if the reader's round
    /// has not started on this replica. If keys may be cold, use [`Self::read_export_blocking`].
    pub fn read_export(&self, number: u64, reader: &mut ExportReader, bytes_max: usize) -> Option<Piece> {
        let export = self.export(number)?;
        if reader.round > export.round {
            return None;
        }
        if reader.round < export.round {
            *reader = ExportReader { round: export.round, last: reader.last, ..ExportReader::default() };
        }
        let mut writer = PieceWriter {
            out: Vec::new(),
            end: bytes_max,
            visits: 0,
            slot: None,
            patches_documents: self.level() >= DOCUMENT_PATCHES_FROM,
        };
        let next = loop {
            let is_done = match &reader.place {
                Place::Keys { .. } => self.moves.read_keys(self, export, &mut reader.place, &mut writer),
                Place::RoundDone => break Next::RoundDone,
                Place::Answers(_) => self.reply_cache.read_answers(export, &mut reader.place, &mut writer),
                Place::Sessions(_) => self.reply_cache.read_sessions(self, &mut reader.place, &mut writer),
                Place::Waiters(_) => self.blocking.read_waiters(export, &mut reader.place, &mut writer),
                Place::Seals => {
                    let frozen: Vec<(Slot, &SlotData)> =
                        self.moves.frozen(export).map(|(slot, data)| (slot, &**data)).collect();
                    if reader.read_seals(&frozen, self, &mut writer) {
                        // The target applies it at once, and refuses writes while its log time is behind it. Only the last piece
                        // raises that log time.
                        piece::put_forgotten(&mut writer.out, self.reply_cache.forgotten_until());
                        for (slot, data) in frozen.iter().filter(|(_, data)| data.holds.any()) {
                            writer.slot(*slot);
                            piece::put_holds(&mut writer.out, data.holds);
                        }
                        for (slot, data) in
                            frozen.into_iter().filter(|(_, it)| it.shift_ms != 0 || it.lease_lag_ms != 0)
                        {
                            writer.slot(slot);
                            piece::put_times(&mut writer.out, data);
                        }
                        break Next::Finish(reader.seals.clone());
                    }
                    false
                }
            };
            if !is_done {
                break Next::More;
            }
        };
        let cursor = reader.cursor();
        if writer.out.is_empty() && !matches!(next, Next::Finish(_)) {
            return Some(Piece { body: writer.out, cursor, next });
        }
        let body = piece::after(std::mem::replace(&mut reader.last, piece::mark_of(&cursor)), &writer.out);
        Some(Piece { body, cursor, next })
    }
}

impl ExportReader {
    /// The key whose value the last piece left unfinished, if any.
    pub(in crate::keyspace) fn unfinished_key(&self) -> Option<FullKey<'_>> {
        if let Place::Keys { after: Some(key), half: Some(_), .. } = &self.place { Some(key.as_key()) } else { None }
    }

    /// Resumes from a cursor. An empty cursor means the beginning.
    pub fn resume(cursor: &[u8]) -> Result<Self, BadCursor> {
        if cursor.is_empty() { Ok(Self::default()) } else { Self::read(cursor).map_err(|_| BadCursor) }
    }

    fn read(cursor: &[u8]) -> Result<Self, Fault> {
        let fields = &mut Fields(cursor);
        let round = fields.get()?;
        let place = match fields.get::<u8>()? {
            0 => Place::Keys {
                slot: option(fields, Fields::get)?,
                after: option(fields, Fields::key)?.map(OwnedKey::from),
                half: option(fields, read_half)?,
            },
            1 => Place::RoundDone,
            2 => Place::Answers(option(fields, Fields::get)?),
            3 => Place::Sessions(option(fields, Fields::get)?),
            4 => Place::Waiters(option(fields, Fields::get)?),
            5 => Place::Seals,
            _ => return Err("no such stage"),
        };
        fields.end()?;
        Ok(Self { round, place, last: piece::mark_of(cursor), ..Self::default() })
    }

    /// Encodes the position, so that a new leader can resume from it.
    pub fn cursor(&self) -> Vec<u8> {
        let mut out = self.round.to_le_bytes().to_vec();
        match &self.place {
            Place::Keys { slot, after, half } => {
                out.push(0);
                slot.put(&mut out);
                put_option(&mut out, after.as_ref(), |out, key| key.as_key().put(out));
                put_option(&mut out, *half, |out, half| match half {
                    PartlySent::Whole { version, form, size, at } => {
                        let (item, byte) = at.parts();
                        out.extend_from_slice(&[0, form]);
                        put_numbers(out, &[version, size, item, byte]);
                    }
                    PartlySent::Patch { base, version, at } => {
                        out.push(1);
                        put_numbers(out, &[base, version, at.base, at.item, at.byte]);
                    }
                });
            }
            Place::RoundDone => out.push(1),
            Place::Answers(after) => {
                out.push(2);
                after.put(&mut out);
            }
            Place::Sessions(after) => {
                out.push(3);
                after.put(&mut out);
            }
            Place::Waiters(after) => {
                out.push(4);
                after.put(&mut out);
            }
            Place::Seals => out.push(5),
        }
        out
    }

    /// Computes the slots' seals incrementally, and returns whether all are done.
    fn read_seals(&mut self, frozen: &[(Slot, &SlotData)], store: &Store, writer: &mut PieceWriter) -> bool {
        while let Some((_, data)) = frozen.get(self.seals.len()) {
            let (after, mut sum) = std::mem::take(&mut self.sum);
            // A stored table keeps its digest, so cold keys are not read.
            if data.tables().any(|(_, table)| table.is_stored()) {
                sum = data.tables().map(|(database, table)| table.digest(database)).fold(0, u64::wrapping_add);
            } else {
                let mut last: Option<(Database, Cow<'_, Record>)> = None;
                for (database, record) in store.records_after(data, after.as_ref().map(OwnedKey::as_key), Depth::Head) {
                    if writer.visits >= VISITS_MAX {
                        let last = last.map(|(database, it)| OwnedKey::from(FullKey::new(database, it.key())));
                        self.sum = (last.or_else(|| after.clone()), sum);
                        return false;
                    }
                    writer.visits += 1;
                    sum = record_digest(database, &record).wrapping_add(sum);
                    last = Some((database, record));
                }
            }
            let (version, last_removal_version) = (data.version(), data.last_removal_version());
            self.seals.push(SlotSeal { version, last_removal_version, digest: sum });
        }
        true
    }
}

fn put_option<T>(out: &mut Vec<u8>, option: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.push(u8::from(option.is_some()));
    if let Some(value) = option {
        put(out, value);
    }
}

/// Reads an option. Unlike [`Wire`], it accepts only 0 and 1 as the flag.
fn option<'a, T>(
    fields: &mut Fields<'a>,
    read: impl FnOnce(&mut Fields<'a>) -> Result<T, Fault>,
) -> Result<Option<T>, Fault> {
    match fields.array()? {
        [0] => Ok(None),
        [1] => read(fields).map(Some),
        _ => Err("no such flag"),
    }
}

fn read_half(fields: &mut Fields<'_>) -> Result<PartlySent, Fault> {
    if fields.array()? == [1] {
        let (base, version) = (fields.get()?, fields.get()?);
        let at = PatchPlace { base: fields.get()?, item: fields.get()?, byte: fields.get()? };
        return Ok(PartlySent::Patch { base, version, at });
    }
    let (form, version, size) = (fields.get()?, fields.get()?, fields.get()?);
    let (item, byte) = (fields.get()?, fields.get()?);
    let at =
        StreamPlace::of_parts(item, byte).filter(|_| item <= size).ok_or("a position past the end of the value")?;
    Ok(PartlySent::Whole { version, form, size, at })
}
