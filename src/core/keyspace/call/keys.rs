//! [`KeyWriter`]: the primitives on which all write commands are built.
//!
//! Every change to a key passes through here, and is reported to the parts that follow changes: the undo log, the slot's migration, blocked
//! clients, indexes, checked reads and subscribers. A key passed as plain bytes belongs to the selected database.

use std::ops::Deref;
use std::sync::Arc;

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::scope::{Caller, EntryState, Scope};
use crate::keyspace::call::{AwaitedType, meter};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::key::Key;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::{Changed, Expired, Removal, SlotData};
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::keyspace::value::{Collection, ExpireAt, Hash, RangeEditor, SortedSet, Text, Value, bloom};
use crate::keyspace::{Keyspace, Store};
use crate::planted::{self, Bug};
use crate::topology::history::DOCUMENT_PATCHES_FROM;
use crate::topology::{Database, EvictionPolicy, Selection, Slot};

/// The estimated patch size of one in-place edit, in addition to its request: the operation and its framing.
const EDIT_BYTES: u64 = 512;
/// The estimated patch size per item added to or removed from a collection.
const ITEM_BYTES: u64 = 32;
/// The maximum number of expired hash fields removed before a command runs.
const EXPIRED_FIELDS_MAX: usize = 128;

/// Write access to the keys of a shard, and to nothing else. It dereferences to the [`Store`] for reading.
#[derive(Debug)]
pub struct KeyWriter<'a> {
    pub(super) state: &'a mut Keyspace,
    pub(super) entry: &'a mut EntryState,
    pub(super) scope: Scope<'a>,
}

/// A key holds a value of another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherType;

impl Deref for KeyWriter<'_> {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        &self.state.store
    }
}

impl<'a> KeyWriter<'a> {
    #[inline]
    pub const fn new(state: &'a mut Keyspace, entry: &'a mut EntryState, scope: Scope<'a>) -> Self {
        Self { state, entry, scope }
    }
}

impl KeyWriter<'_> {
    /// A writer with another database selected.
    pub const fn within(&mut self, database: Database) -> KeyWriter<'_> {
        let selection = Selection { database, ..self.scope.selection };
        KeyWriter { state: self.state, entry: self.entry, scope: Scope { selection, ..self.scope } }
    }

    pub const fn selection(&self) -> Selection {
        self.scope.selection
    }

    pub const fn caller(&self) -> Caller {
        self.scope.caller
    }

    /// Whether memory was full when the client's entry began. Never true in a cross-shard transaction, whose write set must have the
    /// same effect as its prepare step.
    pub const fn began_with_full_memory(&self) -> bool {
        self.scope.is_memory_full
    }

    pub fn admits(&self, slot: Slot) -> bool {
        self.state.admits(slot, self.scope.caller.seen)
    }

    pub fn admits_all(&self) -> bool {
        self.state.admits_all(self.scope.caller.seen)
    }

    /// The eviction policy of this replica. No reply may depend on it.
    pub const fn policy(&self) -> EvictionPolicy {
        self.state.eviction.policy()
    }

    /// Whether an attached client waits on a key for this type.
    pub fn is_awaited(&self, key: &[u8], awaited: AwaitedType) -> bool {
        !self.scope.hides_waiters && self.state.blocking.awaits(self.selected(key), awaited)
    }

    /// A key of the selected database.
    #[inline]
    pub const fn selected<'a>(&self, key: &'a [u8]) -> FullKey<'a> {
        FullKey::new(self.scope.selection.database, key)
    }

    /// The record of a key of the selected database, expired or not.
    #[inline]
    pub fn peek(&self, key: &[u8]) -> Option<&Record> {
        self.record(self.selected(key))
    }

    /// Sets a key in an owned slot, replacing any previous value.
    pub fn put(&mut self, key: &[u8], value: Value, expire_at: Option<ExpireAt>) {
        let key = self.selected(key);
        self.put_at(key.slot(), self.position(key.bytes), key, value, expire_at);
    }

    #[inline(always)]
    fn put_at(
        &mut self,
        slot: Slot,
        position: HashPosition,
        key: FullKey<'_>,
        value: Value,
        expire_at: Option<ExpireAt>,
    ) {
        let now_ms = self.log_time().get();
        self.entry.journal.keep_key(&self.state.store, key);
        self.state.blocking.note_ready(key);
        self.state.moves.note_replaced(slot, key, &mut self.state.garbage);
        self.state.indexes.mark(key, slot, position);
        self.state.store.changes.note_key(position);
        if self.state.last_transactions.is_running() {
            self.note_put_by_transaction(key, &value, expire_at);
        }
        let old = self.state.store.change(slot, key.database, |data| data.put(position, key, value, expire_at, now_ms));
        self.state.recorder.changed(key, self.scope.writer);
        match old {
            Some(value) => self.state.garbage.discard(value),
            None => self.state.recorder.event(EventClass::New, "new", key),
        }
    }

    /// Notes a key that a transaction is about to set, unless it exists, and will exist for just as long.
    #[cold]
    fn note_put_by_transaction(&mut self, key: FullKey<'_>, value: &Value, expire_at: Option<ExpireAt>) {
        let keeps_lifetime = |old: &Record| {
            old.expire_at() == expire_at && old.value.next_field_expiry().or(value.next_field_expiry()).is_none()
        };
        if !self.live_resident(key, self.log_time()).is_some_and(keeps_lifetime) {
            self.state.last_transactions.note_key(key.database);
        }
    }

    /// Like [`Self::edit_and_report`], and notes the key if it has fields that expire, because it goes with the last of them.
    #[cold]
    fn edit_by_transaction(&mut self, key: &[u8], change: &mut dyn FnMut(&mut Value) -> Changed) -> Option<()> {
        let mut has_timers = false;
        let edited = self.edit_and_report(key, &mut |value| {
            has_timers = value.next_field_expiry().is_some();
            let changed = change(value);
            has_timers |= value.next_field_expiry().is_some();
            changed
        });
        if has_timers {
            self.state.last_transactions.note_key(self.scope.selection.database);
        }
        edited
    }

    /// Modifies a value in place. Returns `None` if the key does not exist.
    #[inline]
    pub fn edit<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Value) -> (Changed, R)) -> Option<R> {
        let mut change = Some(change);
        let mut result = None;
        self.edit_value(key, &mut |value| {
            let (changed, returned) = change.take().expect("a value is edited once")(value);
            result = Some(returned);
            changed
        });
        result
    }

    /// The body of [`Self::edit`]. It is not generic, so that its many callers share one copy.
    #[inline(never)]
    fn edit_value(&mut self, key: &[u8], change: &mut dyn FnMut(&mut Value) -> Changed) -> Option<()> {
        match self.state.last_transactions.is_running() {
            true => self.edit_by_transaction(key, change),
            false => self.edit_and_report(key, change),
        }
    }

    fn edit_and_report(&mut self, key: &[u8], change: &mut dyn FnMut(&mut Value) -> Changed) -> Option<()> {
        let change = |value: &mut Value| (change(value), ());
        let key = self.selected(key);
        let (slot, position, now_ms) = (key.slot(), self.position(key.bytes), self.log_time().get());
        // Avoid a copy-on-write of an empty slot.
        if !self.occupied().contains(slot) {
            return None;
        }
        self.entry.journal.keep_value(&self.state.store, key);
        if !planted::is(Bug::EditUnrecorded) {
            self.state.store.changes.note_key(position);
        }
        if !planted::is(Bug::IndexMissesEdit) {
            self.state.indexes.mark(key, slot, position);
        }
        if !self.state.moves.is_tracking(slot) && !self.state.recorder.recording().changes {
            return self.state.store.change(slot, key.database, |data| data.edit(position, key, now_ms, change));
        }
        let before = if self.state.moves.is_tracking(slot) { Some(self.note_edit(slot, key)?) } else { None };
        let version = self.slot(slot).map(SlotData::version);
        let edited = self.state.store.change(slot, key.database, |data| data.edit(position, key, now_ms, change));
        before.into_iter().for_each(|before| self.note_edited(slot, key, before));
        // A follower also needs the changes that clients cannot watch.
        if self.slot(slot).map(SlotData::version) != version || self.state.recorder.collects_keys() {
            self.state.recorder.changed(key, self.scope.writer);
        }
        edited
    }

    /// Tells the slot's migration that a key is about to be modified in place. Returns its item count, if it exists.
    #[cold]
    fn note_edit(&mut self, slot: Slot, key: FullKey<'_>) -> Option<u64> {
        let position = self.position(key.bytes);
        let record = self.state.store.slot(slot)?.find(position, key)?;
        if let Some(changed) = self.state.moves.changed_mut(slot) {
            changed.note_edited(key.database, record, self.state.store.working_set_bytes());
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
        let mut request = std::mem::take(&mut self.entry.request_bytes) as u64;
        // An item changes about as many pages of a filter as it has bytes in the request.
        if let Value::Bloom(filter) = &now {
            request = filter.heap_bytes().min(request * bloom::PAGE_BYTES as u64);
        }
        if let Some(changed) = self.state.moves.changed_mut(slot) {
            changed.note_patch(key, bytes + request, &now);
        }
    }

    /// Replaces a key's document with a later version. While the slot moves, that counts as an edit, so that only a patch is sent.
    pub fn put_document(&mut self, key: &[u8], mut document: Value, expire_at: Option<ExpireAt>) {
        let is_moving = self.state.moves.is_tracking(self.selected(key).slot());
        if !is_moving || self.level() < DOCUMENT_PATCHES_FROM || self.peek(key).is_none() {
            return self.put(key, document, expire_at);
        }
        self.edit_value(key, &mut |value| {
            std::mem::swap(value, &mut document);
            Changed::Yes
        });
        self.state.garbage.discard(document);
    }

    /// Replaces a key's string. An existing key keeps its expiry and its string's notes.
    #[inline]
    pub fn replace_text(&mut self, key: &[u8], mut text: Text) {
        let key = self.selected(key);
        let slot = key.slot();
        let position = self.position(key.bytes);
        let record = self.slot(slot).and_then(|data| data.find(position, key));
        if let Some(Value::String(old)) = record.map(|record| &record.value)
            && old.has_notes()
        {
            text = text.with_notes(old.notes());
        }
        self.put_at(slot, position, key, Value::String(text), record.and_then(|record| record.expire_at()));
    }

    /// Modifies a string in place. Returns `None` if the key does not hold a string.
    pub fn edit_text<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Text) -> R) -> Option<R> {
        self.edit(key, |value| match value {
            Value::String(text) => (Changed::Yes, Some(change(text))),
            _ => (Changed::No, None),
        })?
    }

    /// Modifies ranges of a string in place, starting from an empty one if the key is absent. The caller must have checked the key's type.
    pub fn edit_ranges<R>(&mut self, key: &[u8], change: impl FnOnce(&mut RangeEditor<'_>) -> (Changed, R)) -> R {
        if self.peek(key).is_none() {
            let mut bytes = Vec::new();
            let (_, result) = change(&mut RangeEditor::InPlace(&mut bytes));
            self.put(key, Value::String(Text::raw(bytes)), None);
            return result;
        }
        let may_overlay = self.scope.is_scratch;
        let edited = self.edit(key, |value| {
            let Value::String(text) = value else { unreachable!("the command has checked the type") };
            text.edit_ranges(may_overlay, change)
        });
        edited.expect("the key was there a moment ago")
    }

    /// Modifies a collection in place, starting from an empty one if the key is absent, and removes the key if it ends up empty. The caller
    /// must have checked the key's type ([`WriteCall::collection`](super::call::WriteCall)).
    pub fn edit_collection<C: Collection, R>(&mut self, key: &[u8], change: impl FnOnce(&mut C) -> (Changed, R)) -> R {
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

    /// Like [`Self::edit_collection`], for a change that sets the score of this member at most.
    #[inline]
    pub fn edit_score<R>(
        &mut self,
        key: &[u8],
        member: &[u8],
        change: impl FnOnce(&mut SortedSet) -> (Changed, R),
    ) -> R {
        if self.entry.journal.is_open() && self.peek(key).is_some() {
            let key = self.selected(key);
            self.entry.journal.keep_score(&self.state.store, key, member);
        }
        let result = self.edit_collection(key, change);
        self.entry.journal.end_command();
        result
    }

    /// Modifies an existing collection with one lookup, and removes the key if it ends up empty. Returns `None` if the key is absent.
    #[inline]
    pub fn edit_present<C: Collection, R>(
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
    pub fn set_expiry(&mut self, key: &[u8], expire_at: Option<ExpireAt>) -> bool {
        let key = self.selected(key);
        let (slot, position) = (key.slot(), self.position(key.bytes));
        self.entry.journal.keep_expiry(&self.state.store, key);
        if self.state.last_transactions.is_running() {
            self.state.last_transactions.note_key(key.database);
            self.state.indexes.mark(key, slot, position);
        }
        self.state.store.changes.note_key(position);
        if self.state.moves.is_tracking(slot) {
            self.note_edit(slot, key);
        }
        self.state.recorder.changed(key, self.scope.writer);
        self.state.store.change(slot, key.database, |data| data.set_expiry(position, key, expire_at))
    }

    /// Modifies an existing key without changing its version. The slot's version still rises.
    pub fn keeping_version(&mut self, key: &[u8], change: impl FnOnce(&mut Self)) {
        let Some((position, version)) = self.peek(key).map(|record| (record.position, record.version)) else { return };
        change(self);
        let key = self.selected(key);
        self.state.store.change(key.slot(), key.database, |data| data.restore_version(position, key, version));
    }

    /// Removes a key. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.take(key).map(|record| self.state.garbage.discard(record.into_value())).is_some()
    }

    /// Removes a key and returns its record.
    pub fn take(&mut self, key: &[u8]) -> Option<Record> {
        self.take_as(key, self.removal_by_write())
    }

    fn take_as(&mut self, key: &[u8], removal: Removal) -> Option<Record> {
        // Avoid a copy-on-write of the slot if the key is absent.
        let position = self.peek(key)?.position;
        let key = self.selected(key);
        let slot = key.slot();
        self.entry.journal.keep_key(&self.state.store, key);
        self.state.moves.note_replaced(slot, key, &mut self.state.garbage);
        self.state.recorder.changed(key, self.scope.writer);
        self.state.blocking.note_removed(key);
        self.state.indexes.mark(key, slot, position);
        self.state.store.changes.note_key(position);
        self.state.last_transactions.note_key(key.database);
        let is_tracked = self.tracks_removal_of(key);
        self.state.store.change(slot, key.database, |data| {
            if is_tracked {
                data.track_removals();
            }
            data.remove_as(position, key, removal)
        })
    }

    /// Lazy expiry: removes an expired key, or some of its expired fields. Commands do not see the remaining ones, and sweeps remove them.
    pub fn remove_if_expired(&mut self, key: &[u8]) {
        if !self.is_due(self.log_time()) {
            return;
        }
        let now_ms = self.time_of(Some(self.selected(key)), self.log_time()).now_ms;
        let Some(record) = self.peek(key).filter(|record| record.is_due(now_ms)) else { return };
        let (is_expired, expire_at) = (record.is_expired(now_ms), record.expire_at());
        // Expiry is not a change by the client whose command happens to find it.
        let writer = self.scope.writer.take();
        if is_expired {
            let record = self.take_as(key, self.removal_by_expiry());
            record.into_iter().for_each(|record| self.state.garbage.discard(record.into_value()));
            self.notify_expired(self.selected(key), expire_at);
        } else {
            let remove = |keys: &mut Self| {
                let removed = keys.edit_collection(key, |hash: &mut Hash| {
                    (Changed::Yes, hash.remove_expired(now_ms, EXPIRED_FIELDS_MAX))
                });
                meter::spend(removed * meter::BUILD_STEPS);
            };
            if self.removal_by_expiry() == Removal::ExpiryKeepingVersions {
                self.keeping_version(key, remove);
            } else {
                remove(self);
            }
            self.notify(EventClass::Hash, "hexpired", key);
        }
        self.scope.writer = writer;
    }

    /// Removes at most `removals_max` expired keys and fields of a slot.
    pub fn sweep(&mut self, slot: Slot, removals_max: u32) {
        let (now, mut left, removal) = (self.log_time(), removals_max as usize, self.removal_by_expiry());
        while left > 0
            && !self.state.is_locked(slot)
            && let Some((database, record)) = self.slot(slot).and_then(|data| data.first_due(now))
        {
            let position = record.position;
            let due = self.state.moves.is_tracking(slot).then(|| Key::new(record.key()));
            self.state.store.changes.note_key(position);
            let before = due.and_then(|key| self.note_edit(slot, FullKey::new(database, key.as_bytes())));
            match self.state.store.change(slot, database, |data| data.remove_one_expired(now, left, removal)) {
                Some(Expired::Key(record)) => {
                    left -= 1;
                    let key = FullKey::new(database, record.key());
                    self.state.moves.note_replaced(slot, key, &mut self.state.garbage);
                    self.state.recorder.changed(key, self.scope.writer);
                    self.state.indexes.mark(key, slot, position);
                    self.notify_expired(key, record.expire_at());
                    self.state.blocking.note_removed(key);
                    self.state.garbage.discard(record.into_value());
                }
                Some(Expired::Fields(key, count)) => {
                    left -= count.min(left);
                    let key = FullKey::new(database, key.as_bytes());
                    before.into_iter().for_each(|before| self.note_edited(slot, key, before));
                    self.state.recorder.changed(key, self.scope.writer);
                    self.state.indexes.mark(key, slot, position);
                    self.state.recorder.event(EventClass::Hash, "hexpired", key);
                }
                None => break,
            }
        }
    }

    /// Flushes the databases selected by `goes` from those of `slots` that are owned. Slots without such keys are not modified.
    pub fn clear(&mut self, slots: impl IntoIterator<Item = Slot>, goes: impl Fn(Database) -> bool) {
        self.state.recorder.flushed();
        for slot in slots {
            if !self.slot(slot).is_some_and(|data| data.tables().any(|(database, _)| goes(database))) {
                continue;
            }
            let Some(data) = self.state.store.take_out(slot) else { continue };
            self.entry.journal.keep_slot(slot, &data);
            self.state.blocking.note_flushed(slot, &goes);
            self.state.last_transactions.note_table();
            self.state.store.install(slot, data.without(&goes));
            for (mut database, _) in data.tables().filter(|(database, _)| goes(*database)) {
                self.state.recorder.table_replaced(database, slot);
                if database.is_first() {
                    self.state.indexes.mark_slot(slot);
                }
                if planted::is(Bug::FlushNotedForFirst) {
                    database = Database::FIRST;
                }
                if let Some(changes) = self.state.moves.note_reset(slot, database) {
                    self.state.garbage.add(changes);
                }
            }
            self.state.garbage.discard_slots([data]);
        }
    }

    /// Counts a long reply as load.
    #[inline]
    pub fn count_own_reply(&self, args: crate::protocol::resp::request::Args<'_>, bytes: usize) {
        self.state.count_reply(self.selected(b"").database, args, bytes);
    }

    /// Raises a keyspace event for a key of the selected database.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.notify_at(class, name, self.selected(key));
    }

    /// Raises an event for a change that removed items, followed by `del` if the key is now gone.
    #[inline]
    pub fn notify_removal(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.notify(class, name, key);
        if self.state.recorder.recording().events && self.peek(key).is_none() {
            self.notify(EventClass::Generic, "del", key);
        }
    }

    /// Raises the events for a key that expired, either itself or through its last hash field.
    pub fn notify_expired(&mut self, key: FullKey<'_>, expire_at: Option<ExpireAt>) {
        if expire_at.is_some_and(|at| at.get() <= self.time_of(Some(key), self.log_time()).now_ms) {
            self.state.recorder.expired_keys += 1;
            self.state.recorder.event(EventClass::Expired, "expired", key);
        } else {
            self.state.recorder.event(EventClass::Hash, "hexpired", key);
            self.state.recorder.event(EventClass::Generic, "del", key);
        }
    }

    /// Like [`put`](Self::put), but always raises `new`, for commands where Redis deletes the old value first.
    pub fn put_as_new(&mut self, key: &[u8], value: Value, expire_at: Option<ExpireAt>) {
        if self.state.recorder.recording().events
            && let Some(old) = self.peek(key).map(|record| record.expire_at())
        {
            if self.live(self.selected(key), self.log_time()).is_none() {
                self.notify_expired(self.selected(key), old);
            }
            self.notify(EventClass::New, "new", key);
        }
        self.put(key, value, expire_at);
    }

    /// Raises a keyspace event for a key of any database.
    #[inline]
    pub fn notify_at(&mut self, class: EventClass, name: &str, key: FullKey<'_>) {
        self.state.recorder.event(class, name, key);
    }

    /// Signals that a key modified in place may now satisfy blocked clients.
    #[inline]
    pub fn note_ready(&mut self, key: FullKey<'_>) {
        self.state.blocking.note_ready(key);
    }

    /// Has the leader check a queue again.
    pub fn note_queue(&mut self, key: FullKey<'_>) {
        self.state.queue_news.note(key);
    }

    /// Raises the version counter of a key's slot to at least `version`.
    pub fn raise_version(&mut self, key: FullKey<'_>, version: u64) {
        self.state.store.change(key.slot(), key.database, |data| {
            data.set_versions(data.version().max(version), data.last_removal_version());
        });
    }

    /// Replaces the expiry holds of an owned slot.
    pub fn set_holds(&mut self, slot: Slot, holds: SlotHolds) {
        if let Some(mut data) = self.state.store.take_out(slot) {
            Arc::make_mut(&mut data).holds = holds;
            self.state.store.install(slot, data);
        }
    }
}
