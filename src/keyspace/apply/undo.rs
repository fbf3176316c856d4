//! An undo log that rolls back an entry's changes, so that an aborted script has no effect.
//!
//! While the journal is open, the primitives of `store` save each key's record before its first change. Collections are copy-on-write, so
//! this costs only as much as is changed. A long string would be copied whole, so only its modified bytes are saved.
//!
//! Versions are restored too, so `WATCH` does not notice. A migrating slot resends the affected keys.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::call::integer;
use crate::keyspace::commands::bits;
use crate::keyspace::store::Keyspace;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::{ExpireAt, Key, Record};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::Value;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::topology::{Database, Slot};

/// For strings of at least this length, only the modified ranges are saved.
const LONG_STRING_BYTES_MIN: usize = 4096;
/// This many steps are searched linearly for a key. Later ones are tracked in a set.
const SEARCHED_MAX: usize = 8;

/// The undo log: before-images, in the order of the changes.
#[derive(Debug, Default)]
pub struct Journal {
    is_open: bool,
    /// Whether the bytes that the current command modifies in place are already saved.
    is_covered: bool,
    steps: Vec<Kept>,
    /// Hashes of the keys saved whole by steps after the first `SEARCHED_MAX`.
    later: BTreeSet<u128>,
}

#[derive(Debug)]
enum Kept {
    Key {
        database: Database,
        key: Key,
        counters: Counters,
        before: Before,
    },
    /// A slot before a flush.
    Slot(Slot, Arc<SlotData>),
}

/// The version counters of the key's slot.
#[derive(Debug)]
struct Counters {
    version: u64,
    last_removal: u64,
    /// Where the slot has `removals`: the version of the key if it is absent.
    absent: Option<u64>,
}

#[derive(Debug)]
enum Before {
    Whole(Option<Record>),
    Parts { version: u64, expire_at: Option<ExpireAt>, length: usize, parts: Vec<(usize, Box<[u8]>)> },
}

impl Journal {
    #[inline]
    pub const fn is_open(&self) -> bool {
        self.is_open
    }

    pub const fn open(&mut self) {
        self.is_open = true;
    }

    /// The number of undo steps.
    pub const fn steps(&self) -> usize {
        self.steps.len()
    }

    /// Ends the command for which [ranges were saved](Keyspace::keep_parts_for).
    pub const fn end_command(&mut self) {
        self.is_covered = false;
    }

    /// Saves a slot that is being flushed.
    pub fn keep_slot(&mut self, slot: Slot, data: &Arc<SlotData>) {
        if self.is_open {
            self.steps.push(Kept::Slot(slot, Arc::clone(data)));
        }
    }

    /// Whether a key has yet to be saved whole. If so, the caller must save it.
    fn wants(&mut self, wanted: FullKey<'_>, seed: u64) -> bool {
        let keeps_it = |step: &Kept| match step {
            Kept::Key { database, key, before: Before::Whole(_), .. } => {
                FullKey::new(*database, key.as_bytes()) == wanted
            }
            _ => false,
        };
        let hash = || xxh3_128_with_seed(wanted.bytes, seed) ^ u128::from(wanted.database.byte());
        !self.steps.iter().take(SEARCHED_MAX).any(keeps_it)
            && (self.steps.len() < SEARCHED_MAX || self.later.insert(hash()))
    }
}

impl Keyspace {
    /// Call before replacing or removing a key.
    #[inline]
    pub(in crate::keyspace) fn keep_for_undo(&mut self, key: FullKey<'_>) {
        if self.scripts.journal.is_open {
            self.keep_whole(key);
        }
    }

    /// Call before modifying a key's value in place.
    #[inline]
    pub(in crate::keyspace) fn keep_value_for_undo(&mut self, key: FullKey<'_>) {
        if self.scripts.journal.is_open && !self.scripts.journal.is_covered {
            self.keep_whole(key);
        }
    }

    /// Call before changing a key's expiry.
    #[inline]
    pub(in crate::keyspace) fn keep_expiry_for_undo(&mut self, key: FullKey<'_>) {
        if self.scripts.journal.is_open && !self.keep_parts(key, &[]) {
            self.keep_whole(key);
        }
    }

    /// If a command will modify a few bytes of a long string, saves only those.
    pub(in crate::keyspace) fn keep_parts_for(&mut self, spec: &CommandSpec, args: Args<'_>) {
        let ranges = match spec.id {
            CommandId::Append => Vec::new(),
            CommandId::SetBit => Vec::from_iter(bits::reach_of_setbit(args, self.limits).map(|end| end - 1..end)),
            CommandId::BitField => bits::bytes_of_bitfield(args, self.limits),
            CommandId::SetRange => {
                let start = integer(args, 2).ok().and_then(|start| u64::try_from(start).ok());
                Vec::from_iter(start.map(|start| start..start + args.get(3).len() as u64))
            }
            _ => return,
        };
        self.scripts.journal.is_covered = self.keep_parts(self.selected(args.get(1)), &ranges);
    }

    #[inline(never)]
    fn keep_whole(&mut self, key: FullKey<'_>) {
        if self.scripts.journal.wants(key, self.seed) {
            self.keep(key, Before::Whole(self.record(key).cloned()));
        }
    }

    /// Saves byte ranges of a long string. Returns false if the key does not hold one.
    #[inline(never)]
    fn keep_parts(&mut self, key: FullKey<'_>, ranges: &[Range<u64>]) -> bool {
        let Some(record) = self.record(key) else { return false };
        let bytes = match &record.value {
            Value::String(text) if text.heap_bytes() >= LONG_STRING_BYTES_MIN => text.as_bytes(),
            _ => return false,
        };
        let within = |at: u64| at.min(bytes.len() as u64) as usize;
        let parts =
            ranges.iter().map(|range| (within(range.start), bytes[within(range.start)..within(range.end)].into()));
        let (version, expire_at) = (record.version, record.expire_at);
        self.keep(key, Before::Parts { version, expire_at, length: bytes.len(), parts: parts.collect() });
        true
    }

    fn keep(&mut self, key: FullKey<'_>, before: Before) {
        let data = self.slot(key.slot()).expect("ownership is checked before anything changes");
        let absent = data.removals.as_ref().map(|removals| removals.version(self.position(key.bytes)));
        let counters = Counters { version: data.version(), last_removal: data.last_removal_version(), absent };
        self.scripts.journal.steps.push(Kept::Key {
            database: key.database,
            key: Key::new(key.bytes),
            counters,
            before,
        });
    }

    /// Closes the journal, rolling its changes back if `undoes` is set.
    pub(in crate::keyspace) fn close_journal(&mut self, undoes: bool) {
        self.scripts.journal.is_open = false;
        while let Some(step) = self.scripts.journal.steps.pop() {
            match step {
                Kept::Key { database, key, counters, before } if undoes => {
                    self.undo_key(FullKey::new(database, key.as_bytes()), &counters, before);
                }
                Kept::Slot(slot, data) if undoes => self.undo_flush(slot, data),
                // Large removed values are also referenced by the garbage list, so dropping them here is cheap.
                _ => {}
            }
        }
        self.scripts.journal.steps.shrink_to(4 * SEARCHED_MAX);
        self.scripts.journal.later.clear();
    }

    fn undo_key(&mut self, key: FullKey<'_>, counters: &Counters, before: Before) {
        let (slot, position) = (key.slot(), self.position(key.bytes));
        self.note_replaced(slot, key);
        let mut now = self.change(slot, key.database, |data| data.table_mut(key.database).remove(position, key.bytes));
        let record = match before {
            Before::Whole(record) => record,
            Before::Parts { version, expire_at, length, parts } => now.take().map(|mut record| {
                (record.version, record.expire_at) = (version, expire_at);
                // The value can only have been replaced if an earlier step saved the whole key.
                if let Value::String(text) = &mut record.value
                    && text.len() >= length
                {
                    text.edit(|bytes| {
                        bytes.truncate(length);
                        parts.iter().for_each(|(at, part)| bytes[*at..][..part.len()].copy_from_slice(part));
                    });
                }
                record
            }),
        };
        self.change(slot, key.database, |data| {
            record.into_iter().for_each(|record| data.table_mut(key.database).add(record));
            data.set_versions(counters.version, counters.last_removal);
            match (&mut data.removals, counters.absent) {
                (Some(removals), Some(version)) => removals.note(position, version),
                (removals, _) => *removals = None,
            }
        });
        now.into_iter().for_each(|record| self.discard(record.into_value()));
    }

    fn undo_flush(&mut self, slot: Slot, data: Arc<SlotData>) {
        if self.moves.notes(slot) {
            for (database, record) in data.records() {
                self.note_replaced(slot, FullKey::new(database, record.key.as_bytes()));
            }
        }
        self.take_out(slot).into_iter().for_each(|flushed| self.discard_slot(flushed));
        self.install(slot, Arc::unwrap_or_clone(data));
    }
}
