//! [`Keyspace`]: the slots of one shard, their totals, and the storage primitives on which all commands are built.
//!
//! Invariants: `totals` always matches `slots`; only this file and `undo` modify a slot. All fields except `garbage`, `spans`, `selection`,
//! `sizes`, `eviction`, `recorder` and `draws` are replicated state.
//!
//! A key passed as plain bytes belongs to the selected database. Only entries select a database, so read paths take a [`FullKey`].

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

/// Removed values of at least this size are left for the caller to free on another thread.
const GARBAGE_VALUE_BYTES_MIN: usize = 64 * 1024;

/// The estimated patch size of one in-place edit, in addition to its request: the operation and its framing.
const EDIT_BYTES: u64 = 512;
/// The estimated patch size per item added to or removed from a collection.
const ITEM_BYTES: u64 = 32;

/// The maximum number of expired hash fields removed before a command runs.
const EXPIRED_FIELDS_MAX: usize = 128;

/// The replicated state machine of a data shard.
#[derive(Debug)]
pub struct Keyspace {
    pub(super) seed: u64,
    pub(super) log_time: LogTime,
    /// How far the wall clock is ahead of log time.
    pub(super) wall_distance_ms: i64,
    pub(super) level: Level,
    pub(super) limits: ValueLimits,
    slots: Box<[Option<Arc<SlotData>>]>,
    totals: Totals,
    pub(super) garbage: Garbage,
    /// Scratch space for the arguments of the request being applied.
    pub(super) spans: Vec<Span>,
    /// Clients blocked on keys.
    pub(super) blocking: BlockedClients,
    /// The outcomes of writes, by write ID.
    pub(super) reply_cache: ReplyCache,
    /// Slot migration state.
    pub(super) moves: Moves,
    /// Locks and commit decisions of cross-shard transactions.
    pub(super) ledger: LockLedger,
    /// Sources, budget and counts of scripts.
    pub(super) scripts: super::scripts::Scripts,
    /// The database of the command that is being applied; the default between entries.
    pub(super) selection: Selection,
    /// The `seen` ownership counter of the entry being applied; `u64::MAX` between entries.
    pub(super) seen: u64,
    pub(super) sizes: EntrySizes,
    /// Access tracking and the eviction policy.
    pub(super) eviction: Eviction,
    /// Pending notifications for subscribers.
    pub(super) recorder: Recorder,
    /// Counts RANDOMKEY's draws.
    draws: AtomicU64,
}

/// Size accounting for the entry being applied.
#[derive(Debug)]
pub(super) struct EntrySizes {
    /// The size of the client's request, until it has been charged to a migration patch.
    pub request_bytes: usize,
    /// The offset in the output buffer that the reply must not exceed.
    pub reply_end: usize,
}

/// A key holds a value of another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherType;

/// Removed data that is slow to free. Drop it on another thread.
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

    /// Takes ownership of an empty slot when the shard is bootstrapped. A slot that is already owned keeps its data.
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

    /// Whether the slot is owned, unlocked, and was owned when the current entry was proposed (judged at apply, R5).
    pub(super) fn admits(&self, slot: Slot) -> bool {
        self.totals.owned.contains(slot) && !self.is_locked(slot) && !self.moves.is_gained_after(slot, self.seen)
    }

    #[inline]
    fn is_locked(&self, slot: Slot) -> bool {
        self.ledger.closes(slot) && !planted::is(Bug::LockedSlotsOpen)
    }

    /// Whether `admits` holds for every slot.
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

    /// The highest feature level of any applied entry. It selects apply's behavior where releases differ, so that replaying a log gives the
    /// same result, and replicas agree whichever release they run.
    pub const fn level(&self) -> Level {
        self.level
    }

    /// Raises the feature level before an entry of that level is applied.
    pub fn rise(&mut self, level: Level) {
        self.level = self.level.max(level);
    }

    /// The key and value size limits.
    pub const fn limits(&self) -> ValueLimits {
        self.limits
    }

    /// Key counts and memory usage.
    pub const fn usage(&self) -> Usage {
        self.totals.usage
    }

    /// The key counts of a database.
    pub fn keys_of(&self, database: Database) -> KeyCounts {
        self.totals.keys_of(database)
    }

    /// Reports the client-visible databases that have keys or an expiry hold in this shard.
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

    /// Slots with keys or fields expired at `clock`, most overdue first, each with a number of removals. The numbers total at most
    /// `removals_max`. The leader logs a [`Sweep`](super::Entry::Sweep) for each slot.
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

    /// Takes the removed data that is slow to free, if any has accumulated since the last call.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        (!self.garbage.is_empty()).then(|| std::mem::take(&mut self.garbage))
    }

    /// The version of a key's record or, if absent, of the last removal that could have been its own. `None` if the slot is not owned.
    pub fn version_of(&self, database: Database, key: &[u8]) -> Option<u64> {
        let data = self.slot(database.slot(key))?;
        let live = self.live(FullKey::new(database, key), self.log_time);
        Some(live.map_or_else(|| data.absent_version(database, self.position(key)), |record| record.version))
    }

    /// A counter that rises with every change in a slot. `None` if the slot is not owned.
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

    /// Runs `change` with another database selected.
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

    /// Whether any slot's clock may differ from log time.
    pub(super) const fn has_shifts(&self) -> bool {
        self.totals.has_shifts
    }

    /// Whether expiry is suspended in any slot.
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

    /// Sets a key in an owned slot, replacing any previous value.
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

    /// Modifies a value in place. Returns `None` if the key does not exist.
    #[inline]
    pub(super) fn edit<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Value) -> (Changed, R)) -> Option<R> {
        let key = self.selected(key);
        let (slot, position, now_ms) = (key.slot(), self.position(key.bytes), self.log_time.get());
        // Avoid a copy-on-write of an empty slot.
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

    /// Tells the slot's migration that a key is about to be modified in place. Returns its item count, if it exists.
    #[cold]
    fn note_edit(&mut self, slot: Slot, key: FullKey<'_>) -> Option<u64> {
        let position = self.position(key.bytes);
        let record = self.slots[slot.index()].as_deref()?.find(position, key)?;
        if let Some(changed) = self.moves.changed_mut(slot) {
            changed.note_edited(key.database, record);
        }
        Some(record.value.stream_size())
    }

    /// Adds an in-place edit to the key's estimated patch size. `before` is its previous item count.
    #[cold]
    fn note_edited(&mut self, slot: Slot, key: FullKey<'_>, before: u64) {
        let Some(now) = self.record(key).map(|record| record.value.clone()) else { return };
        let items = now.stream_size().abs_diff(before);
        let is_string = matches!(now, Value::String(_));
        let bytes = EDIT_BYTES + items * if is_string { 1 } else { ITEM_BYTES };
        // Count a request's bytes once, however many commands it contains.
        let request = std::mem::take(&mut self.sizes.request_bytes) as u64;
        if let Some(changed) = self.moves.changed_mut(slot) {
            changed.note_patch(key, bytes + request, &now);
        }
    }

    /// Tells the slot's migration that a key is being replaced or removed.
    pub(super) fn note_replaced(&mut self, slot: Slot, key: FullKey<'_>) {
        let base = self.moves.note_replaced(slot, key);
        base.into_iter().for_each(|value| self.discard(value));
    }

    /// Replaces a key's string. An existing key keeps its expiry and its string's notes.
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

    /// Modifies a string in place. Returns `None` if the key does not hold a string.
    pub(super) fn edit_text<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Text) -> R) -> Option<R> {
        self.edit(key, |value| match value {
            Value::String(text) => (Changed::Yes, Some(change(text))),
            _ => (Changed::No, None),
        })?
    }

    /// Modifies a collection in place, starting from an empty one if the key is absent, and removes the key if it ends up empty. The caller
    /// must have checked the key's type ([`WriteCall::collection`](super::apply::call::WriteCall)).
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

    /// Modifies an existing collection with one lookup, and removes the key if it ends up empty. Returns `None` if the key is absent.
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

    /// Sets or clears an expiry. Returns whether the key exists.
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

    /// Modifies an existing key without changing its version. The slot's version still rises.
    pub(super) fn keeping_version(&mut self, key: &[u8], change: impl FnOnce(&mut Self)) {
        let Some((position, version)) = self.peek(key).map(|record| (record.position, record.version)) else { return };
        change(self);
        let key = self.selected(key);
        self.change(key.slot(), key.database, |data| data.restore_version(position, key, version));
    }

    /// Removes a key. Returns whether it existed.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        self.take(key).map(|record| self.discard(record.into_value())).is_some()
    }

    /// Removes a key and returns its record.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Record> {
        self.take_as(key, Removal::Write)
    }

    fn take_as(&mut self, key: &[u8], removal: Removal) -> Option<Record> {
        // Avoid a copy-on-write of the slot if the key is absent.
        self.peek(key)?;
        let key = self.selected(key);
        let (slot, position) = (key.slot(), self.position(key.bytes));
        self.keep_for_undo(key);
        self.note_replaced(slot, key);
        self.recorder.changed(key);
        self.blocking.note_removed(key);
        self.change(slot, key.database, |data| data.remove_as(position, key, removal))
    }

    /// Lazy expiry: removes an expired key, or some of its expired fields. Commands do not see the remaining ones, and sweeps remove them.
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

    /// Flushes the databases selected by `goes` from those of `slots` that are owned. Slots without such keys are not modified.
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

    /// Removes an owned slot from service and returns its data.
    pub(super) fn take_out(&mut self, slot: Slot) -> Option<Arc<SlotData>> {
        let data = self.slots[slot.index()].take()?;
        self.totals.take(slot, &data);
        self.totals.owned.set(slot, false);
        Some(data)
    }

    /// Reinstalls a slot that was taken out, under a new epoch.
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

    /// Takes ownership of a slot that is not yet owned, with this data.
    pub(super) fn install(&mut self, slot: Slot, data: impl Into<Arc<SlotData>>) {
        let data = data.into();
        debug_assert!(self.slots[slot.index()].is_none(), "a slot's data is taken out before other data comes in");
        self.totals.add(slot, &data);
        self.totals.has_shifts |= data.shift_ms != 0;
        self.totals.owned.set(slot, true);
        self.slots[slot.index()] = Some(data);
    }

    /// Shifts the clocks of all slots by `by_ms` relative to log time.
    pub(super) fn shift_all(&mut self, by_ms: i64) {
        self.totals.has_shifts = true;
        self.ledger.shift(by_ms);
        for data in self.slots.iter_mut().flatten().chain(self.moves.frozen_mut()) {
            Arc::make_mut(data).shift_ms += by_ms;
        }
        let due = |slot| Some((self.slot(slot)?.next_expiry()?, slot));
        self.totals.timers = self.totals.owned.iter().filter_map(due).collect();
    }

    /// A pseudorandom number, for choices on which replicas need not agree.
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

    /// Modifies one database of an owned slot, and updates the totals.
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
