//! The notifications that an entry produces: messages published by scripts, keyspace events, and changed keys.
//!
//! Notifications are not replicated state, and no reply depends on them. Events and changes are recorded only while the node asks for them,
//! so without subscribers each costs one branch. Commands raise events with [`WriteCall::notify`]. The `KeyWriter` records changes
//! and raises `new`, `expired` and `evicted`. Migrating a slot raises no events.

use crate::keyspace::Keyspace;
use crate::keyspace::call::WriteCall;
use crate::keyspace::call::changed_keys::ChangedKeys;
use crate::keyspace::store::full_key::FullKey;

use crate::keyspace::value::Value;
use crate::protocol::command::{CommandId, resolve};
pub use crate::protocol::internal::pubsub::EventClass;
use crate::protocol::internal::pubsub::{Notice, NoticeKind, notices};
use crate::protocol::internal::round::StagedPart;
use crate::protocol::internal::txn::Operation;
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::{Database, Slot, WriteId};

/// A buffer that grew past this is not kept for the next entry.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// Beyond this size, a batch drops further events and changes and records the loss. A short script can write a long key many times, and is
/// not charged for notifications, because its cost must not depend on who subscribes.
const BATCH_BYTES_MAX: usize = 32 << 20;

/// What is recorded besides messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    /// Keyspace events.
    pub events: bool,
    /// The keys that change.
    pub changes: bool,
}

/// Buffers notifications until the node takes them.
#[derive(Debug, Default)]
pub struct Recorder {
    recording: Recording,
    batch: Vec<u8>,
    has_named_writer: bool,
    has_lost_events: bool,
    has_lost_changes: bool,
    has_flushed: bool,
    /// The keys that have expired since the node last asked.
    pub expired_keys: u64,
    /// In a follower, changes are collected here instead of the batch.
    collected: Option<Box<ChangedKeys>>,
}

impl Recorder {
    pub fn of_everything() -> Self {
        Self { recording: Recording { events: true, changes: true }, ..Self::default() }
    }

    /// Takes over the notices of a fork.
    pub fn adopt(&mut self, fork: &mut Self) {
        self.batch.append(&mut fork.batch);
        self.expired_keys += std::mem::take(&mut fork.expired_keys);
    }

    #[inline]
    pub const fn recording(&self) -> Recording {
        self.recording
    }

    pub fn batch(&self) -> &[u8] {
        &self.batch
    }

    pub fn publish(&mut self, is_sharded: bool, channel: &[u8], body: &[u8]) {
        Notice::Message { is_sharded, channel, body }.append(&mut self.batch);
    }

    #[inline]
    pub fn event(&mut self, class: EventClass, name: &str, key: FullKey<'_>) {
        if self.recording.events {
            self.record_event(class, name, key);
        }
    }

    /// Records that a key has changed, through the command of `writer` if there is one.
    #[inline]
    pub fn changed(&mut self, key: FullKey<'_>, writer: Option<&WriteId>) {
        if self.recording.changes {
            self.record_change(key, writer);
        }
    }

    pub const fn collects_keys(&self) -> bool {
        self.collected.is_some()
    }

    /// Records that any key of a database in a slot may have changed.
    pub fn table_replaced(&mut self, database: Database, slot: Slot) {
        if let Some(collected) = &mut self.collected {
            collected.note_table(database, slot);
        }
    }

    pub fn flushed(&mut self) {
        if self.recording.changes {
            self.has_flushed = true;
            Notice::Flushed.append(&mut self.batch);
        }
    }

    /// Records the keys that another shard's write set names. That shard applies it only after the client has its reply, which is too late
    /// for the client's cache. Only that shard raises keyspace events, because a false or repeated event would do harm.
    #[cold]
    pub fn foreign_changes(&mut self, write_set: &[u8]) {
        let mut spans = Vec::new();
        for operation in Operation::all_in(write_set) {
            match operation {
                Operation::Command { selection, request, .. } if parse_array(request, &mut spans).is_ok() => {
                    self.coming_command(selection.database, Args::new(request, &spans));
                }
                Operation::Put { database, key, .. } | Operation::Remove { database, key } => {
                    self.record_change(FullKey::new(database, key), None);
                }
                Operation::Flush { .. } | Operation::PutDatabase { .. } => self.foreign_flush(),
                _ => {}
            }
        }
    }

    /// Records the keys that a round's part may write. Another shard may run its own part first, and a client that sees the result must
    /// not have these keys cached any more. They are locked, so it cannot cache their old values again.
    #[cold]
    pub fn staged_changes(&mut self, part: StagedPart<'_>) {
        if part.others().next().is_none() {
            return;
        }
        let mut spans = Vec::new();
        for item in part.items() {
            if parse_array(item.request, &mut spans).is_ok() {
                self.coming_command(item.selection.database, Args::new(item.request, &spans));
            }
        }
    }

    fn coming_command(&mut self, database: Database, args: Args<'_>) {
        let Some(spec) = resolve(args).ok().filter(|spec| spec.is_write()) else { return };
        if matches!(spec.id, CommandId::FlushDb | CommandId::FlushAll | CommandId::SwapDb) {
            return self.foreign_flush();
        }
        for at in spec.key_positions(args) {
            self.record_change(FullKey::new(database, args.get(at)), None);
        }
    }

    fn foreign_flush(&mut self) {
        if !self.has_flushed {
            self.flushed();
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
    fn record_change(&mut self, key: FullKey<'_>, writer: Option<&WriteId>) {
        if key.database == Database::HIDDEN {
            return;
        }
        if let Some(collected) = &mut self.collected {
            return collected.note_key(key);
        }
        if self.batch.len() >= BATCH_BYTES_MAX {
            if !std::mem::replace(&mut self.has_lost_changes, true) {
                Notice::Flushed.append(&mut self.batch);
            }
            return;
        }
        if let Some(&WriteId { session, sequence }) = writer
            && !std::mem::replace(&mut self.has_named_writer, true)
        {
            Notice::Writer { session, sequence }.append(&mut self.batch);
        }
        Notice::Changed { key: key.bytes, by_writer: writer.is_some() }.append(&mut self.batch);
    }

    pub fn truncate(&mut self, length: usize) {
        self.batch.truncate(length);
        self.batch.shrink_to(KEPT_BYTES_MAX);
        (self.has_named_writer, self.has_lost_events, self.has_lost_changes) = (false, false, false);
        self.has_flushed = false;
    }
}

impl Keyspace {
    /// The number of keys that have expired since the last call.
    pub fn take_expired_count(&mut self) -> u64 {
        std::mem::take(&mut self.recorder.expired_keys)
    }

    pub const fn set_recording(&mut self, recording: Recording) {
        self.recorder.recording = recording;
    }

    pub const fn recording(&self) -> Recording {
        self.recorder.recording
    }

    /// Starts or stops collecting the keys that change. Returns those that were collected since the last call.
    pub fn collect_changed_keys(&mut self, collects: bool) -> ChangedKeys {
        self.recorder.recording = Recording { events: false, changes: collects };
        std::mem::replace(&mut self.recorder.collected, collects.then(Box::default)).map(|it| *it).unwrap_or_default()
    }

    /// Drops the notices of the kinds that are not being recorded. A fork records all kinds.
    pub fn drop_unrecorded(&mut self) {
        let (Recording { events, changes }, all) = (self.recorder.recording, std::mem::take(&mut self.recorder.batch));
        let is_recorded = |notice: &Notice<'_>| match notice.kind() {
            NoticeKind::Messages => true,
            NoticeKind::Events => events,
            NoticeKind::Changes => changes,
        };
        notices(&all).filter(is_recorded).for_each(|notice| notice.append(&mut self.recorder.batch));
    }

    /// Gives `take` the [notices] since the last call, if there are any.
    #[inline]
    pub fn take_notices(&mut self, take: impl FnOnce(&[u8])) {
        if !self.recorder.batch.is_empty() {
            take(&self.recorder.batch);
            self.recorder.truncate(0);
        }
    }
}

impl WriteCall<'_> {
    /// Raises a keyspace event. Call it after making the change.
    #[inline]
    pub fn notify(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.keyspace.notify(class, name, key);
    }

    /// Raises an event for a change that removed items, followed by `del` if the key is now gone.
    #[inline]
    pub fn notify_removal(&mut self, class: EventClass, name: &str, key: &[u8]) {
        self.keyspace.notify_removal(class, name, key);
    }

    /// Removes a key and raises `del`. Returns whether the key existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let was_there = self.keyspace.remove(key);
        if was_there {
            self.notify(EventClass::Generic, "del", key);
        }
        was_there
    }

    /// Stores a command's result in a key and raises the event. `None` stands for an empty result, and deletes the key.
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
