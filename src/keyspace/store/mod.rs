//! [`Keyspace`]: the slots of one shard, the sums over them, and the few primitives that every command is made of.
//!
//! Invariants: `totals` always agrees with `slots`; nothing outside of this file and `undo`
//! changes a slot. All but `garbage`, `spans`, `selection`, `sizes`, `eviction`, `recorder` and `draws` is replicated state.
//!
//! A key that is given as bytes is one of the selected database. Only an entry selects one, so whatever a read may call takes a [`FullKey`].

mod big_keys;
mod digest;
pub(super) mod full_key;
pub(super) mod holdings;
pub(super) mod limits;
pub(super) mod record;
pub(super) mod removals;
pub(super) mod slot_data;
pub(super) mod slot_set;
pub(super) mod slot_time;
pub(super) mod table;
pub(super) mod totals;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::apply::events::{EventClass, Recorder};
use super::apply::reply_cache::ReplyCache;
use super::blocking::BlockedClients;
use super::commands::keys::SlotHolds;
use super::eviction::Eviction;
use super::migration::{Changes, Moves};
use super::txn::LockLedger;
use super::value::{Collection, Hash, Text, Value};
use crate::planted::{self, Bug};
use crate::protocol::internal::control::DatabaseReport;
use crate::protocol::reports::key_counts::KeyCounts;
use crate::protocol::resp::request::Span;
use crate::topology::{Database, Epoch, Level, LogTime, SLOT_COUNT, Selection, Slot};
use big_keys::Grade;
use full_key::FullKey;
use limits::ValueLimits;
use record::{ExpireAt, HashPosition, Record};
use slot_data::{Changed, Expired, Removal, SlotData};
use slot_set::SlotSet;
use totals::{Totals, Usage};

/// A removed value this large is left for the caller to free off the thread.
const GARBAGE_VALUE_BYTES_MIN: usize = 64 * 1024;

/// What a change of a value is counted for beside its request, in a patch: the operation, and what lies around it.
const EDIT_BYTES: u64 = 512;
/// What an item is counted for by which a collection grows or shrinks.
const ITEM_BYTES: u64 = 32;

/// How many expired fields a command removes before it begins, at most.
const EXPIRED_FIELDS_MAX: usize = 128;

/// The state machine of a data shard (see the module of the folder).
#[derive(Debug)]
pub struct Keyspace {
    pub(super) seed: u64,
    pub(super) log_time: LogTime,
    /// How far the wall clock is ahead of it.
    pub(super) wall_distance_ms: i64,
    pub(super) level: Level,
    pub(super) limits: ValueLimits,
    slots: Box<[Option<Arc<SlotData>>]>,
    totals: Totals,
    pub(super) garbage: Garbage,
    /// Room for the arguments of the request that is being applied.
    pub(super) spans: Vec<Span>,
    /// Who waits for which key.
    pub(super) blocking: BlockedClients,
    /// What became of writes that have a name.
    pub(super) reply_cache: ReplyCache,
    /// Slots on their way.
    pub(super) moves: Moves,
    /// Locks and decisions of transactions over several shards.
    pub(super) ledger: LockLedger,
    /// Sources, budget and counts of scripts.
    pub(super) scripts: super::scripts::Scripts,
    /// The database of the command that is being applied; the default between entries.
    pub(super) selection: Selection,
    /// The ownership that the leader of the entry had seen that is being applied; all of it between entries.
    pub(super) seen: u64,
    pub(super) sizes: EntrySizes,
    /// Which keys are in use, and which are to go.
    pub(super) eviction: Eviction,
    /// What listeners are to be told.
    pub(super) recorder: Recorder,
    /// Counts RANDOMKEY's draws.
    draws: AtomicU64,
}

/// Of the entry that is being applied.
#[derive(Debug)]
pub(super) struct EntrySizes {
    /// The bytes of the client's request, until they are counted as those of a patch.
    pub request_bytes: usize,
    /// Where the reply must end, in its buffer.
    pub reply_end: usize,
}

/// A key holds a value of another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherType;

/// What was removed and takes long to free. Drop it on another thread.
#[derive(Debug, Default)]
pub struct Garbage {
    slots: Vec<Arc<SlotData>>,
    values: Vec<Value>,
    pub(super) changes: Vec<Changes>,
}

impl Garbage {
    /// Whether there is nothing to free.
    pub const fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.values.is_empty() && self.changes.is_empty()
    }
}

impl Keyspace {
    /// A keyspace that owns no slots. `seed` is the catalog's.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            log_time: LogTime::default(),
            wall_distance_ms: 0,
            level: Level::FIRST,
            limits: ValueLimits::default(),
            slots: vec![None; SLOT_COUNT].into(),
            totals: Totals::default(),
            garbage: Garbage::default(),
            spans: Vec::new(),
            blocking: BlockedClients::default(),
            reply_cache: ReplyCache::default(),
            moves: Moves::default(),
            ledger: LockLedger::default(),
            scripts: Default::default(),
            selection: Selection::DEFAULT,
            seen: u64::MAX,
            sizes: EntrySizes { request_bytes: 0, reply_end: usize::MAX },
            eviction: Eviction::default(),
            recorder: Recorder::default(),
            draws: AtomicU64::new(0),
        }
    }

    /// Takes an empty slot into ownership, at the shard's birth. A slot that is owned already keeps its data.
    pub fn own(&mut self, slot: Slot, epoch: Epoch) {
        if !self.totals.owned.contains(slot) {
            self.install(slot, SlotData::new(epoch));
            self.moves.note_founded(slot, epoch);
        }
    }

    /// The epoch under which the slot is owned, if it is.
    pub fn owns(&self, slot: Slot) -> Option<Epoch> {
        self.slot(slot).map(|data| data.epoch)
    }

    /// Whether the slot is owned.
    pub(super) fn has(&self, slot: Slot) -> bool {
        self.totals.owned.contains(slot)
    }

    /// Whether the slot is owned and not locked, and was owned when the entry that is being applied was proposed (docs/internals/consistency.md: judged at apply, R5).
    pub(super) fn admits(&self, slot: Slot) -> bool {
        self.totals.owned.contains(slot) && !self.is_locked(slot) && !self.moves.is_gained_after(slot, self.seen)
    }

    #[inline]
    fn is_locked(&self, slot: Slot) -> bool {
        self.ledger.closes(slot) && !planted::is(Bug::LockedSlotsOpen)
    }

    /// The same of all slots.
    pub(super) fn admits_all(&self) -> bool {
        self.seen >= self.ownership() && self.totals.owned.len() == SLOT_COUNT && self.ledger.locks().is_empty()
    }

    /// The slots owned.
    pub const fn owned(&self) -> &SlotSet {
        &self.totals.owned
    }

    /// The shard's clock.
    pub const fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// The highest level of the entries that were applied. It decides what apply does where releases differ, so that a log that is applied
    /// again gives what it gave, and replicas agree whatever they run.
    pub const fn level(&self) -> Level {
        self.level
    }

    /// An entry of this level is about to be applied.
    pub fn rise(&mut self, level: Level) {
        self.level = self.level.max(level);
    }

    /// What apply refuses.
    pub const fn limits(&self) -> ValueLimits {
        self.limits
    }

    /// How much it holds.
    pub const fn usage(&self) -> Usage {
        self.totals.usage
    }

    /// The keys of a database.
    pub fn keys_of(&self, database: Database) -> KeyCounts {
        self.totals.keys_of(database)
    }

    /// The databases of clients that have keys here, or a hold on expiry.
    pub fn databases(&self) -> Vec<DatabaseReport> {
        let holds = if self.has_holds() {
            SlotHolds::in_any_of(self.slots.iter().filter_map(Option::as_deref))
        } else {
            SlotHolds::default()
        };
        let report = |database: Database| {
            let bytes = database.home().and_then(|slot| self.slot(slot)).map(|data| data.sums(database).held.bytes());
            DatabaseReport { database, keys: self.keys_of(database).all, bytes, is_held: holds.has(database) }
        };
        Database::all()
            .filter(|it| *it != Database::HIDDEN)
            .map(report)
            .filter(|it| it.keys > 0 || it.is_held)
            .collect()
    }

    /// When the next key expires.
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.totals.timers.first().map(|(at, _)| LogTime(at.get()))
    }

    /// Slots with keys or fields that are expired at `clock`, the longest due first, and how many of each are to go so that they are at
    /// most `removals_max` together: the leader logs a [`Sweep`](super::Entry::Sweep) for each.
    pub fn due_sweeps(&self, clock: LogTime, removals_max: usize) -> Vec<(Slot, u32)> {
        let (mut left, mut sweeps) = (removals_max, Vec::new());
        let due = self.totals.timers.iter().take_while(|(at, _)| at.get() <= clock.get());
        for &(_, slot) in due.filter(|(_, slot)| !self.is_locked(*slot)) {
            let count = self.slot(slot).map_or(0, |data| data.count_expired(clock, left));
            sweeps.push((slot, count as u32));
            left -= count;
            if left == 0 {
                break;
            }
        }
        sweeps
    }

    /// What was removed since the last call and takes long to free; none if there is nothing.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        (!self.garbage.is_empty()).then(|| std::mem::take(&mut self.garbage))
    }

    /// The version of a key: that of its record, or of the last removal that may have been its own. None: the slot is not owned.
    pub fn version_of(&self, database: Database, key: &[u8]) -> Option<u64> {
        let data = self.slot(database.slot(key))?;
        let live = self.live(FullKey::new(database, key), self.log_time);
        Some(live.map_or_else(|| data.absent_version(database, self.position(key)), |record| record.version))
    }

    /// A number that changes with each change in a slot. None: it is not owned.
    pub fn slot_version(&self, slot: Slot) -> Option<u64> {
        self.slot(slot).map(SlotData::version)
    }

    /// How many items a key holds, if it is there.
    pub fn items_of(&self, database: Database, key: &[u8]) -> Option<u64> {
        self.live(FullKey::new(database, key), self.log_time).map(|record| record.value.stream_size())
    }

    /// A key of the selected database.
    #[inline]
    pub(super) const fn selected<'a>(&self, key: &'a [u8]) -> FullKey<'a> {
        FullKey::new(self.selection.database, key)
    }

    /// Does something with another database selected.
    pub(super) fn within<R>(&mut self, database: Database, change: impl FnOnce(&mut Self) -> R) -> R {
        let before = std::mem::replace(&mut self.selection.database, database);
        let result = change(self);
        self.selection.database = before;
        result
    }

    pub(super) fn slot(&self, slot: Slot) -> Option<&SlotData> {
        self.slots[slot.index()].as_deref()
    }

    pub(super) fn slots(&self) -> &[Option<Arc<SlotData>>] {
        &self.slots
    }

    /// Whether a slot may have a time that is not log time.
    pub(super) const fn has_shifts(&self) -> bool {
        self.totals.has_shifts
    }

    /// Whether expiry is held anywhere.
    pub(super) const fn has_holds(&self) -> bool {
        self.totals.held_slots > 0
    }

    /// The owned slots that hold keys.
    pub(super) const fn occupied(&self) -> &SlotSet {
        &self.totals.occupied
    }

    /// The tables that have big keys, the one with the biggest first.
    pub(super) fn big_tables(&self) -> impl Iterator<Item = &(Grade, Slot, Database)> {
        self.totals.big_tables.iter()
    }

    /// The record of a key of the selected database, expired or not.
    #[inline]
    pub(super) fn peek(&self, key: &[u8]) -> Option<&Record> {
        self.record(self.selected(key))
    }

    /// The record of a key, expired or not.
    pub(super) fn record(&self, key: FullKey<'_>) -> Option<&Record> {
        let slot = key.slot();
        if !self.totals.occupied.contains(slot) {
            return None;
        }
        self.slot(slot)?.find(self.position(key.bytes), key)
    }

    /// The record of a key, unless it is expired when log time is `clock`.
    pub(super) fn live(&self, key: FullKey<'_>, clock: LogTime) -> Option<&Record> {
        let record = self.record(key)?;
        (!record.is_expired(self.time_of(Some(key), clock).now_ms)).then_some(record)
    }

    /// Whether a key, or a field of it, expires after log time and at or before `clock`.
    pub(super) fn is_unsettled(&self, key: FullKey<'_>, clock: LogTime) -> bool {
        if clock <= self.log_time || !self.totals.is_due(clock) {
            return false;
        }
        let [from_ms, to_ms] = [self.log_time, clock].map(|clock| self.time_of(Some(key), clock).now_ms);
        self.record(key).is_some_and(|record| record.expires_between(from_ms, to_ms) && !record.is_expired(from_ms))
    }

    /// Sets a key of an owned slot, whatever it was before.
    pub(super) fn put(&mut self, key: &[u8], value: Value, expire_at: Option<ExpireAt>) {
        let key = self.selected(key);
        let (slot, position, now_ms) = (key.slot(), self.position(key.bytes), self.log_time.get());
        self.keep_for_undo(key);
        self.blocking.note_ready(key);
        self.note_replaced(slot, key);
        let old = self.change(slot, key.database, |data| data.put(position, key, value, expire_at, now_ms));
        self.recorder.changed(key);
        match old {
            Some(value) => self.discard(value),
            None => self.recorder.event(EventClass::New, "new", key),
        }
    }

    /// Changes a value in place; none: no such key.
    #[inline]
    pub(super) fn edit<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Value) -> (Changed, R)) -> Option<R> {
        let key = self.selected(key);
        let (slot, position, now_ms) = (key.slot(), self.position(key.bytes), self.log_time.get());
        // A slot without keys is not copied.
        if !self.totals.occupied.contains(slot) {
            return None;
        }
        self.keep_value_for_undo(key);
        if !self.moves.notes(slot) && !self.recorder.recording.changes {
            return self.change(slot, key.database, |data| data.edit(position, key, now_ms, change));
        }
        let before = if self.moves.notes(slot) { Some(self.note_edit(slot, key)?) } else { None };
        let version = self.slot(slot).map(SlotData::version);
        let edited = self.change(slot, key.database, |data| data.edit(position, key, now_ms, change));
        before.into_iter().for_each(|before| self.note_edited(slot, key, before));
        if self.slot(slot).map(SlotData::version) != version {
            self.recorder.changed(key);
        }
        edited
    }

    /// Notes that a key is about to be changed in place; how many items it has, if it is there.
    #[cold]
    fn note_edit(&mut self, slot: Slot, key: FullKey<'_>) -> Option<u64> {
        let position = self.position(key.bytes);
        let record = self.slots[slot.index()].as_deref()?.find(position, key)?;
        if let Some(changed) = self.moves.changed_mut(slot) {
            changed.note_edited(key.database, record);
        }
        Some(record.value.stream_size())
    }

    /// Notes how much more there is to say of a key that was changed in place and had so many items before.
    #[cold]
    fn note_edited(&mut self, slot: Slot, key: FullKey<'_>, before: u64) {
        let Some(now) = self.record(key).map(|record| record.value.clone()) else { return };
        let items = now.stream_size().abs_diff(before);
        let is_string = matches!(now, Value::String(_));
        let bytes = EDIT_BYTES + items * if is_string { 1 } else { ITEM_BYTES };
        // What comes with one request is counted once, however many commands it has.
        let request = std::mem::take(&mut self.sizes.request_bytes) as u64;
        if let Some(changed) = self.moves.changed_mut(slot) {
            changed.note_patch(key, bytes + request, &now);
        }
    }

    /// Notes that a key is set anew, or removed.
    pub(super) fn note_replaced(&mut self, slot: Slot, key: FullKey<'_>) {
        let base = self.moves.note_replaced(slot, key);
        base.into_iter().for_each(|value| self.discard(value));
    }

    /// Gives a key other bytes. If it is there, it keeps its expiry and the notes of its string.
    #[inline]
    pub(super) fn replace_text(&mut self, key: &[u8], mut text: Text) {
        let record = self.peek(key);
        if let Some(Value::String(old)) = record.map(|record| &record.value)
            && old.has_notes()
        {
            text = text.with_notes(old.notes());
        }
        self.put(key, Value::String(text), record.and_then(|record| record.expire_at));
    }

    /// Changes a string in place; none: no such string.
    pub(super) fn edit_text<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Text) -> R) -> Option<R> {
        self.edit(key, |value| match value {
            Value::String(text) => (Changed::Yes, Some(change(text))),
            _ => (Changed::No, None),
        })?
    }

    /// Changes a collection in place, an empty one if the key is not there, and removes the key if nothing is left. The
    /// key does not hold another type: the command has made sure ([`WriteCall::collection`](super::apply::call::WriteCall)).
    pub(super) fn edit_collection<C: Collection, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut C) -> (Changed, R),
    ) -> R {
        if self.peek(key).is_none() {
            let mut collection = C::default();
            let (_, result) = change(&mut collection);
            if !collection.is_empty() {
                self.put(key, collection.into_value(), None);
            }
            return result;
        }
        let edited = self.edit(key, |value| {
            let collection = C::of_mut(value).expect("the command has checked the type");
            let (changed, result) = change(collection);
            (changed, (result, collection.is_empty()))
        });
        let (result, is_empty) = edited.expect("the key was there a moment ago");
        if is_empty {
            self.remove(key);
        }
        result
    }

    /// Changes the collection that a key holds, in one look-up, and removes the key if nothing is left; none: no such
    /// key.
    #[inline]
    pub(super) fn edit_present<C: Collection, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut C) -> (Changed, R),
    ) -> Result<Option<R>, OtherType> {
        let edited = self.edit(key, |value| match C::of_mut(value) {
            Some(collection) => {
                let (changed, result) = change(collection);
                (changed, Ok((result, collection.is_empty())))
            }
            None => (Changed::No, Err(OtherType)),
        });
        let Some((result, is_empty)) = edited.transpose()? else { return Ok(None) };
        if is_empty {
            self.remove(key);
        }
        Ok(Some(result))
    }

    /// Sets or takes away an expiry; false: no such key.
    pub(super) fn set_expiry(&mut self, key: &[u8], expire_at: Option<ExpireAt>) -> bool {
        let key = self.selected(key);
        let (slot, position) = (key.slot(), self.position(key.bytes));
        self.keep_expiry_for_undo(key);
        if self.moves.notes(slot) {
            self.note_edit(slot, key);
        }
        self.recorder.changed(key);
        self.change(slot, key.database, |data| data.set_expiry(position, key, expire_at))
    }

    /// Changes a key that is there, and leaves it its version. That of its slot rises all the same.
    pub(super) fn keeping_version(&mut self, key: &[u8], change: impl FnOnce(&mut Self)) {
        let Some((position, version)) = self.peek(key).map(|record| (record.position, record.version)) else { return };
        change(self);
        let key = self.selected(key);
        self.change(key.slot(), key.database, |data| data.restore_version(position, key, version));
    }

    /// Removes a key; false: there was none.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        self.take(key).map(|record| self.discard(record.into_value())).is_some()
    }

    /// Takes a key out.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        self.take_as(key, Removal::Write)
    }

    fn take_as(&mut self, key: &[u8], removal: Removal) -> Option<Record> {
        // A slot is not copied for a key that is not there.
        self.peek(key)?;
        let key = self.selected(key);
        let (slot, position) = (key.slot(), self.position(key.bytes));
        self.keep_for_undo(key);
        self.note_replaced(slot, key);
        self.recorder.changed(key);
        self.blocking.note_removed(key);
        self.change(slot, key.database, |data| data.remove_as(position, key, removal))
    }

    /// Removes a key if it is expired, or some of its fields that are: commands do not see the others, and sweeps
    /// remove them.
    pub(super) fn remove_if_expired(&mut self, key: &[u8]) {
        if !self.totals.is_due(self.log_time) {
            return;
        }
        let now_ms = self.time_of(Some(self.selected(key)), self.log_time).now_ms;
        let Some(record) = self.peek(key).filter(|record| record.is_due(now_ms)) else { return };
        let (is_expired, expire_at) = (record.is_expired(now_ms), record.expire_at);
        let writer = self.recorder.writer.take();
        if is_expired {
            let record = self.take_as(key, self.removal_by_expiry());
            record.into_iter().for_each(|record| self.discard(record.into_value()));
            self.notify_expired(self.selected(key), expire_at);
        } else {
            self.edit_collection(key, |hash: &mut Hash| {
                (Changed::Yes, hash.remove_expired(now_ms, EXPIRED_FIELDS_MAX))
            });
            self.notify(EventClass::Hash, "hexpired", key);
        }
        self.recorder.writer = writer;
    }

    /// Removes at most `removals_max` expired keys and fields of a slot.
    pub(super) fn sweep(&mut self, slot: Slot, removals_max: u32) {
        let (now, mut left, removal) = (self.log_time, removals_max as usize, self.removal_by_expiry());
        while left > 0
            && !self.is_locked(slot)
            && let Some((database, record)) = self.slot(slot).and_then(|data| data.first_due(now))
        {
            let due = self.moves.notes(slot).then(|| record.key.clone());
            let before = due.and_then(|key| self.note_edit(slot, FullKey::new(database, key.as_bytes())));
            match self.change(slot, database, |data| data.remove_one_expired(now, left, removal)) {
                Some(Expired::Key(record)) => {
                    left -= 1;
                    let key = FullKey::new(database, record.key.as_bytes());
                    self.note_replaced(slot, key);
                    self.recorder.changed(key);
                    self.notify_expired(key, record.expire_at);
                    self.blocking.note_removed(key);
                    self.discard(record.into_value());
                }
                Some(Expired::Fields(key, count)) => {
                    left -= count.min(left);
                    let key = FullKey::new(database, key.as_bytes());
                    before.into_iter().for_each(|before| self.note_edited(slot, key, before));
                    self.recorder.changed(key);
                    self.recorder.event(EventClass::Hash, "hexpired", key);
                }
                None => break,
            }
        }
    }

    /// Removes all keys of some databases from these slots, as far as they are owned. A slot without such keys stays as it is.
    pub(super) fn clear(&mut self, slots: impl IntoIterator<Item = Slot>, goes: impl Fn(Database) -> bool) {
        self.recorder.flushed();
        for slot in slots {
            if !self.slot(slot).is_some_and(|data| data.tables().any(|(database, _)| goes(database))) {
                continue;
            }
            let Some(data) = self.take_out(slot) else { continue };
            self.scripts.journal.keep_slot(slot, &data);
            self.blocking.note_flushed(slot, &goes);
            self.install(slot, data.without(&goes));
            for (database, _) in data.tables().filter(|(database, _)| goes(*database)) {
                let database = if planted::is(Bug::FlushNotedForFirst) { Database::FIRST } else { database };
                self.garbage.changes.extend(self.moves.note_reset(slot, database));
            }
            self.garbage.slots.push(data);
        }
    }

    /// Takes an owned slot out: it is not served any more.
    pub(super) fn take_out(&mut self, slot: Slot) -> Option<Arc<SlotData>> {
        let data = self.slots[slot.index()].take()?;
        self.totals.take(slot, &data);
        self.totals.owned.set(slot, false);
        Some(data)
    }

    /// Makes what was taken out the data of the slot again, under another epoch.
    pub(super) fn put_back(&mut self, slot: Slot, data: Arc<SlotData>, epoch: Epoch) {
        let mut data = Arc::unwrap_or_clone(data);
        data.epoch = epoch;
        data.resume_leases(self.log_time);
        self.install(slot, data);
    }

    /// Sets the epoch of an owned slot.
    pub(super) fn set_epoch(&mut self, slot: Slot, epoch: Epoch) {
        if let Some(data) = &mut self.slots[slot.index()] {
            Arc::make_mut(data).epoch = epoch;
        }
    }

    /// Makes `data` the data of a slot that is not owned so far.
    pub(super) fn install(&mut self, slot: Slot, data: impl Into<Arc<SlotData>>) {
        let data = data.into();
        debug_assert!(self.slots[slot.index()].is_none(), "a slot's data is taken out before other data comes in");
        self.totals.add(slot, &data);
        self.totals.has_shifts |= data.shift_ms != 0;
        self.totals.owned.set(slot, true);
        self.slots[slot.index()] = Some(data);
    }

    /// Lets the times of all slots be so much further ahead of log time.
    pub(super) fn shift_all(&mut self, by_ms: i64) {
        self.totals.has_shifts = true;
        self.ledger.shift(by_ms);
        for data in self.slots.iter_mut().flatten().chain(self.moves.frozen_mut()) {
            Arc::make_mut(data).shift_ms += by_ms;
        }
        let due = |slot| Some((self.slot(slot)?.next_expiry()?, slot));
        self.totals.timers = self.totals.owned.iter().filter_map(due).collect();
    }

    /// A number that differs from call to call, for choices that no two replicas need to make alike.
    pub(super) fn draw(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.draws.fetch_add(1, Relaxed).to_le_bytes(), self.seed)
    }

    pub(super) fn position(&self, key: &[u8]) -> HashPosition {
        HashPosition::of_key(key, self.seed)
    }

    pub(super) fn discard_slot(&mut self, data: Arc<SlotData>) {
        self.garbage.slots.push(data);
    }

    pub(super) fn discard(&mut self, value: Value) {
        if value.heap_bytes() >= GARBAGE_VALUE_BYTES_MIN {
            self.garbage.values.push(value);
        }
    }

    /// Changes what an owned slot holds of one database, and keeps the totals in line.
    pub(super) fn change<R>(&mut self, slot: Slot, database: Database, change: impl FnOnce(&mut SlotData) -> R) -> R {
        let data = self.slots[slot.index()].as_mut().expect("ownership is checked before anything changes");
        let data = Arc::make_mut(data);
        let (before, was_due) = (data.sums(database), data.next_expiry());
        let result = change(data);
        let after = data.sums(database);
        self.totals.exchange(slot, database, &before, &after);
        if (before.keys == 0) != (after.keys == 0) {
            self.totals.occupied.set(slot, after.keys > 0 || data.keys() > 0);
        }
        self.totals.set_timer(slot, was_due, data.next_expiry());
        result
    }
}
