//! What an entry has to tell listeners: messages of scripts, keyspace events, and which keys have changed.
//!
//! None of it is state, and no reply depends on it. Events and changes are recorded only while the node wants them, so without
//! listeners a command pays one branch for each. Commands raise their events by [`WriteCall::notify`]. The primitives of `store`
//! note changes, `new`, `expired` and `evicted`. A slot's move is no event.

use super::call::WriteCall;
use crate::keyspace::store::Keyspace;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::ExpireAt;
use crate::keyspace::value::Value;
pub use crate::protocol::internal::pubsub::EventClass;
use crate::protocol::internal::pubsub::Notice;
use crate::topology::{Database, WriteId};

/// A buffer that grew past this is not kept for the next entry.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// Past this a batch takes no more events and changes, and says so: a short script can write a long key very often, and pays nothing for
/// notices, since its price must not depend on who listens.
const BATCH_BYTES_MAX: usize = 32 << 20;

/// What is recorded besides messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    /// Keyspace events.
    pub events: bool,
    /// The keys that change.
    pub changes: bool,
}

/// The notices since they were last taken.
#[derive(Debug, Default)]
pub struct Recorder {
    pub(in crate::keyspace) recording: Recording,
    pub(in crate::keyspace) batch: Vec<u8>,
    /// The write whose own command is being carried out.
    pub(in crate::keyspace) writer: Option<WriteId>,
    has_named_writer: bool,
    has_lost_events: bool,
    has_lost_changes: bool,
}

impl Recorder {
    /// Raises a keyspace event.
    #[inline]
    pub(in crate::keyspace) fn event(&mut self, class: EventClass, name: &str, key: FullKey<'_>) {
        if self.recording.events {
            self.record_event(class, name, key);
        }
    }

    /// A key has changed.
    #[inline]
    pub(in crate::keyspace) fn changed(&mut self, key: FullKey<'_>) {
        if self.recording.changes {
            self.record_change(key);
        }
    }

    /// A database was flushed.
    pub(in crate::keyspace) fn flushed(&mut self) {
        if self.recording.changes {
            Notice::Flushed.append(&mut self.batch);
        }
    }

    #[cold]
    fn record_event(&mut self, class: EventClass, name: &str, FullKey { database, bytes: key }: FullKey<'_>) {
        if database == Database::HIDDEN {
            return;
        }
        if self.batch.len() < BATCH_BYTES_MAX {
            Notice::Event { class, database: database.number(), name: name.as_bytes(), key }.append(&mut self.batch);
        } else if !std::mem::replace(&mut self.has_lost_events, true) {
            Notice::EventsLost.append(&mut self.batch);
        }
    }

    #[cold]
    fn record_change(&mut self, key: FullKey<'_>) {
        if key.database == Database::HIDDEN {
            return;
        }
        if self.batch.len() >= BATCH_BYTES_MAX {
            if !std::mem::replace(&mut self.has_lost_changes, true) {
                Notice::Flushed.append(&mut self.batch);
            }
            return;
        }
        if let Some(WriteId { session, sequence }) = self.writer
            && !std::mem::replace(&mut self.has_named_writer, true)
        {
            Notice::Writer { session, sequence }.append(&mut self.batch);
        }
        Notice::Changed { key: key.bytes, by_writer: self.writer.is_some() }.append(&mut self.batch);
    }

    /// Forgets all from this length of the batch on.
    pub(in crate::keyspace) fn truncate(&mut self, length: usize) {
        self.batch.truncate(length);
        self.batch.shrink_to(KEPT_BYTES_MAX);
        (self.has_named_writer, self.has_lost_events, self.has_lost_changes) = (false, false, false);
    }
}

impl Keyspace {
    /// Records this from here on.
    pub const fn set_recording(&mut self, recording: Recording) {
        self.recorder.recording = recording;
    }

    /// Gives `take` the [notices](crate::protocol::internal::pubsub::notices) since the last call, if there are any.
    #[inline]
    pub fn take_notices(&mut self, take: impl FnOnce(&[u8])) {
        if !self.recorder.batch.is_empty() {
            take(&self.recorder.batch);
            self.recorder.truncate(0);
        }
    }

    /// Raises a keyspace event for a key of the selected database.
    #[inline]
    pub(in crate::keyspace) fn notify(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.recorder.event(class, name, FullKey::new(self.selection.database, key));
    }

    /// The same for a change that took items away: `del` follows if none is left.
    #[inline]
    pub(in crate::keyspace) fn notify_removal(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.notify(class, name, key);
        if self.recorder.recording.events && self.peek(key).is_none() {
            self.notify(EventClass::Generic, "del", key);
        }
    }

    /// Raises the events of a key whose time is over: by its own expiry, or by that of its last field.
    pub(in crate::keyspace) fn notify_expired(&mut self, key: FullKey<'_>, expire_at: Option<ExpireAt>) {
        if !self.recorder.recording.events {
            return;
        }
        if expire_at.is_some_and(|at| at.get() <= self.time_of(Some(key), self.log_time).now_ms) {
            self.recorder.event(EventClass::Expired, "expired", key);
        } else {
            self.recorder.event(EventClass::Hash, "hexpired", key);
            self.recorder.event(EventClass::Generic, "del", key);
        }
    }

    /// As [`put`](Self::put), where Redis removes the old value first: the key is `new` in any case.
    pub(in crate::keyspace) fn put_anew(&mut self, key: &[u8], value: Value, expire_at: Option<ExpireAt>) {
        if self.recorder.recording.events
            && let Some(old) = self.peek(key).map(|record| record.expire_at)
        {
            if self.live(self.selected(key), self.log_time).is_none() {
                self.notify_expired(self.selected(key), old);
            }
            self.notify(EventClass::New, "new", key);
        }
        self.put(key, value, expire_at);
    }
}

impl WriteCall<'_> {
    /// Raises a keyspace event, after the change that it is about.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.keyspace.notify(class, name, key);
    }

    /// The same for a change that took items away: `del` follows if none is left.
    #[inline]
    pub fn notify_removal(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.keyspace.notify_removal(class, name, key);
    }

    /// Removes a key and raises `del`; false: there was none.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let was_there = self.keyspace.remove(key);
        if was_there {
            self.notify(EventClass::Generic, "del", key);
        }
        was_there
    }

    /// Sets a key to what a command has computed, and raises this event. An empty result is none, and deletes the key.
    pub fn store_result(&mut self, class: EventClass, name: &str, key: &[u8], result: Option<Value>) {
        match result {
            Some(value) => {
                self.keyspace.put(key, value, None);
                self.notify(class, name, key);
            }
            None => drop(self.delete(key)),
        }
    }
}
