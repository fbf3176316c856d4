//! An undo log that rolls back an entry's changes, so that an aborted script has no effect.
//!
//! While the journal is open, the `KeyWriter` saves each key's record before its first change. Collections are copy-on-write, so
//! this costs only as much as is changed. A long string would be copied whole, so only its modified bytes are saved. Of a
//! Bloom filter, only the bits that an insertion sets are, and of a large sorted set, only the old score of a single changed member.
//!
//! Invariant: the saved parts of a string total at most twice its length (docs/internals/memory.md, M6). Scripts pay by the number of
//! steps, so a step that needs no bytes is still taken.
//!
//! Versions are restored too, so `WATCH` does not notice. A migrating slot resends the affected keys, unless the entry will be run
//! again: that attempt leaves no trace, because other replicas have not made it (docs/internals/disk.md, D2).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::keyspace::Store;
use crate::keyspace::migration::Moves;
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::garbage::Garbage;
use crate::keyspace::store::key::Key;
use crate::keyspace::store::recent_removals::RecentRemovals;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::value::bloom::BeforeInsertion;
use crate::keyspace::value::{Bloom, Collection, ExpireAt, SortedSet, Value};
use crate::planted::{self, Bug};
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
    /// The slots that are saved whole.
    whole_slots: BTreeSet<Slot>,
    /// The keys that are saved in parts, by hash.
    in_parts: BTreeMap<u128, SavedParts>,
    saved: SavedSizes,
    /// The steps that follow a score of the same key. The first score counts as saving its key whole, so scripts do not pay for these.
    uncounted_steps: usize,
}

/// The sizes of the records that are saved whole.
#[derive(Clone, Copy, Debug, Default)]
pub struct SavedSizes {
    /// Those that were replaced or removed, and that only the undo log keeps alive.
    pub replaced_bytes: u64,
    /// Those that are changed in place, which copies the changed parts.
    pub edited_bytes: u64,
}

#[derive(Debug)]
struct SavedParts {
    /// Shared by all its steps, since a key may be long.
    key: Arc<[u8]>,
    /// How many bytes of its string those steps hold, or `None` if they restore all of it.
    bytes: Option<usize>,
}

#[derive(Debug)]
enum StepKey {
    Own(Key),
    Shared(Arc<[u8]>),
}

impl StepKey {
    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Own(key) => key.as_bytes(),
            Self::Shared(bytes) => bytes,
        }
    }
}

fn hash_of(key: FullKey<'_>, seed: u64) -> u128 {
    xxh3_128_with_seed(key.bytes, seed) ^ u128::from(key.database.byte())
}

#[derive(Debug)]
enum Kept {
    Key {
        database: Database,
        key: StepKey,
        counters: Counters,
        before: Before,
    },
    /// A slot before a flush.
    Slot(Slot, Arc<SlotData>),
    /// A later flush of a slot, which undoing the first one covers. It keeps no data alive, but scripts pay for it like any step.
    SlotAgain,
}

/// The version counters of the key's slot.
#[derive(Debug)]
struct Counters {
    version: u64,
    last_removal: u64,
    /// Where the slot has `removals`: the version of the key if it is absent.
    absent: Option<u64>,
    /// Whether `removals` lists the key's bucket.
    is_listed: bool,
    recent_removals: Option<Arc<RecentRemovals>>,
}

/// How a journal ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Keep,
    Undo,
    /// Undoes the changes exactly. The caller restores the state of migrations.
    Erase,
}

#[derive(Debug)]
enum Before {
    Whole(Option<Record>),
    Parts {
        version: u64,
        expire_at: Option<ExpireAt>,
        length: usize,
        parts: Vec<(usize, Box<[u8]>)>,
    },
    Bits {
        version: u64,
        bits: BeforeInsertion,
    },
    /// A member of a sorted set, and its score if it had one. Such a step is always among the first [`SEARCHED_MAX`].
    Score {
        version: u64,
        member: Key,
        score: Option<f64>,
    },
}

impl Journal {
    #[inline]
    pub const fn is_open(&self) -> bool {
        self.is_open
    }

    pub const fn open(&mut self) {
        self.is_open = true;
    }

    pub const fn steps(&self) -> usize {
        self.steps.len() - self.uncounted_steps
    }

    pub const fn saved(&self) -> SavedSizes {
        self.saved
    }

    /// Ends the command for which [ranges were saved](Self::keep_ranges).
    pub const fn end_command(&mut self) {
        self.is_covered = false;
    }

    /// Saves a slot that is being flushed.
    pub fn keep_slot(&mut self, slot: Slot, data: &Arc<SlotData>) {
        if self.is_open {
            let is_first = self.whole_slots.insert(slot);
            self.steps.push(if is_first { Kept::Slot(slot, Arc::clone(data)) } else { Kept::SlotAgain });
        }
    }

    /// Whether a key has yet to be saved whole. If so, the caller must save it.
    fn wants(&mut self, key: FullKey<'_>, seed: u64) -> bool {
        !self.is_whole_in_first_steps(key) && (self.steps.len() < SEARCHED_MAX || self.later.insert(hash_of(key, seed)))
    }

    fn is_whole_in_first_steps(&self, wanted: FullKey<'_>) -> bool {
        self.steps.iter().take(SEARCHED_MAX).any(|step| match step {
            Kept::Key { database, key, before: Before::Whole(_), .. } => {
                FullKey::new(*database, key.as_bytes()) == wanted
            }
            _ => false,
        })
    }

    fn has_score_of(&self, wanted: FullKey<'_>) -> bool {
        self.steps.iter().take(SEARCHED_MAX).any(|step| match step {
            Kept::Key { database, key, before: Before::Score { .. }, .. } => {
                FullKey::new(*database, key.as_bytes()) == wanted
            }
            _ => false,
        })
    }

    fn saved_parts(&mut self, key: FullKey<'_>, seed: u64) -> &mut SavedParts {
        let hash = hash_of(key, seed);
        let is_whole = self.is_whole_in_first_steps(key) || self.later.contains(&hash);
        let saved = self.in_parts.entry(hash).or_insert_with(|| SavedParts { key: key.bytes.into(), bytes: Some(0) });
        if is_whole {
            saved.bytes = None;
        }
        saved
    }

    /// Call before replacing or removing a key.
    #[inline]
    pub fn keep_key(&mut self, store: &Store, key: FullKey<'_>) {
        if self.is_open {
            self.saved.replaced_bytes += self.keep_whole(store, key);
        }
    }

    /// Call before modifying a key's value in place.
    #[inline]
    pub fn keep_value(&mut self, store: &Store, key: FullKey<'_>) {
        if self.is_open && !self.is_covered {
            self.saved.edited_bytes += self.keep_whole(store, key);
        }
    }

    /// Call before changing a key's expiry.
    #[inline]
    pub fn keep_expiry(&mut self, store: &Store, key: FullKey<'_>) {
        if self.is_open && !self.keep_parts(store, key, &[]) {
            self.saved.edited_bytes += self.keep_whole(store, key);
        }
    }

    /// Call before a command that modifies only these bytes of a string, or appends to it. If the string is long, only they are saved.
    pub fn keep_ranges(&mut self, store: &Store, key: FullKey<'_>, ranges: &[Range<u64>]) {
        self.is_covered = self.keep_parts(store, key, ranges);
    }

    /// Call before a command that adds these items to a filter. If they are few, only their bits are saved.
    pub fn keep_bits<'a>(&mut self, store: &Store, key: FullKey<'_>, items: impl ExactSizeIterator<Item = &'a [u8]>) {
        let Some(record) = store.record(key) else { return };
        if let Some(bits) = Bloom::of(&record.value).and_then(|filter| filter.before_insertion(items)) {
            let name = StepKey::Shared(Arc::clone(&self.saved_parts(key, store.seed()).key));
            self.keep(store, key, name, Before::Bits { version: record.version, bits });
            self.is_covered = true;
        }
    }

    /// Call right before an edit that sets only this member's score, and [end](Self::end_command) it afterward. Saving a large set whole
    /// would make the edit copy a path in each of its trees. The step and its size count the same either way.
    pub fn keep_score(&mut self, store: &Store, key: FullKey<'_>, member: &[u8]) {
        if self.steps.len() >= SEARCHED_MAX || self.is_whole_in_first_steps(key) {
            return;
        }
        let Some(record) = store.record(key) else { return };
        let Some(set) = SortedSet::of(&record.value).filter(|set| set.is_large()) else { return };
        let before = Before::Score { version: record.version, member: Key::new(member), score: set.score(member) };
        self.saved.edited_bytes += self.keep_counted_once(store, key, before, record.bytes());
        self.is_covered = true;
    }

    /// Returns the size of what it has saved.
    #[inline(never)]
    fn keep_whole(&mut self, store: &Store, key: FullKey<'_>) -> u64 {
        if !self.wants(key, store.seed()) {
            return 0;
        }
        let record = store.record(key);
        self.keep_counted_once(store, key, Before::Whole(record.cloned()), record.map_or(0, Record::bytes))
    }

    /// Saves a record of this size, or a score in its place. Returns the size that counts.
    fn keep_counted_once(&mut self, store: &Store, key: FullKey<'_>, before: Before, bytes: u64) -> u64 {
        let is_counted = !self.has_score_of(key);
        self.keep(store, key, StepKey::Own(Key::new(key.bytes)), before);
        self.uncounted_steps += usize::from(!is_counted);
        if is_counted { bytes } else { 0 }
    }

    /// Saves byte ranges of a long string. Returns false if the key does not hold one.
    #[inline(never)]
    fn keep_parts(&mut self, store: &Store, key: FullKey<'_>, ranges: &[Range<u64>]) -> bool {
        let Some(record) = store.record(key) else { return false };
        let bytes = match &record.value {
            Value::String(text) if text.heap_bytes() >= LONG_STRING_BYTES_MIN => text.as_bytes(),
            _ => return false,
        };
        let within = |at: u64| at.min(bytes.len() as u64) as usize;
        let ranges = ranges.iter().map(|range| within(range.start)..within(range.end));
        let saved = self.saved_parts(key, store.seed());
        if planted::is(Bug::UndoKeepsEveryPart) {
            saved.bytes = Some(0);
        }
        // Each part also takes its own header.
        let added: usize = ranges.clone().map(|range| range.len() + size_of::<(usize, Box<[u8]>)>()).sum();
        let total = saved.bytes.map(|before| before + added);
        saved.bytes = total.filter(|total| *total < bytes.len());
        let parts = match total {
            None if planted::is(Bug::UndoDropsSteps) => return true,
            None => Vec::new(),
            Some(total) if total >= bytes.len() => vec![(0, bytes[..].into())],
            Some(_) => ranges.map(|range| (range.start, bytes[range].into())).collect(),
        };
        let name = StepKey::Shared(Arc::clone(&saved.key));
        let before =
            Before::Parts { version: record.version, expire_at: record.expire_at(), length: bytes.len(), parts };
        self.keep(store, key, name, before);
        true
    }

    fn keep(&mut self, store: &Store, key: FullKey<'_>, name: StepKey, before: Before) {
        let data = store.slot(key.slot()).expect("ownership is checked before anything changes");
        let absent = data.removals.as_ref().map(|removals| removals.version(store.position(key.bytes)));
        let is_listed = data.removals.as_ref().is_some_and(|removals| removals.lists(store.position(key.bytes)));
        let (last_removal, recent_removals) = (data.last_removal_version(), data.recent_removals.clone());
        let counters = Counters { version: data.version(), last_removal, absent, is_listed, recent_removals };
        self.steps.push(Kept::Key { database: key.database, key: name, counters, before });
    }

    pub fn close(&mut self, outcome: Outcome, store: &mut Store, moves: &mut Moves, garbage: &mut Garbage) {
        self.is_open = false;
        let (undoes, erases) = (outcome != Outcome::Keep, outcome == Outcome::Erase);
        let mut rollback = Rollback { store, moves, garbage, erases };
        while let Some(step) = self.steps.pop() {
            match step {
                Kept::Key { database, key, counters, before } if undoes => {
                    rollback.undo_key(FullKey::new(database, key.as_bytes()), &counters, before);
                }
                Kept::Slot(slot, data) if undoes => rollback.undo_flush(slot, data),
                // Large removed values are also referenced by the garbage list, so dropping them here is cheap.
                _ => {}
            }
        }
        self.steps.shrink_to(4 * SEARCHED_MAX);
        self.later.clear();
        self.whole_slots.clear();
        self.in_parts.clear();
        self.saved = SavedSizes::default();
        self.uncounted_steps = 0;
    }
}

/// The parts that a rollback changes.
struct Rollback<'a> {
    store: &'a mut Store,
    moves: &'a mut Moves,
    garbage: &'a mut Garbage,
    erases: bool,
}

impl Rollback<'_> {
    fn undo_key(&mut self, key: FullKey<'_>, counters: &Counters, before: Before) {
        let (slot, position) = (key.slot(), self.store.position(key.bytes));
        self.moves.note_replaced(slot, key, self.garbage);
        let mut now =
            self.store.change(slot, key.database, |data| data.table_mut(key.database).remove(position, key.bytes));
        let record = match before {
            Before::Whole(record) => record,
            Before::Parts { version, expire_at, length, parts } => now.take().map(|mut record| {
                record.version = version;
                record.set_expiry(expire_at);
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
            Before::Bits { version, bits } => now.take().map(|mut record| {
                record.version = version;
                if let Some(filter) = Bloom::of_mut(&mut record.value) {
                    filter.undo_insertion(&bits);
                }
                record
            }),
            Before::Score { version, member, score } => now.take().map(|mut record| {
                record.version = version;
                let set = SortedSet::of_mut(&mut record.value).expect("all later changes have been undone");
                match score {
                    Some(score) => _ = set.put(member.as_bytes(), score),
                    None => _ = set.remove(member.as_bytes()),
                }
                record
            }),
        };
        self.store.change(slot, key.database, |data| {
            record.into_iter().for_each(|record| data.table_mut(key.database).add(record));
            data.set_versions(counters.version, counters.last_removal);
            data.recent_removals.clone_from(&counters.recent_removals);
            match (&mut data.removals, counters.absent) {
                (Some(removals), Some(_)) if self.erases && !counters.is_listed => removals.forget(position),
                (Some(removals), Some(version)) => removals.note(position, version),
                (removals, _) => *removals = None,
            }
        });
        now.into_iter().for_each(|record| self.garbage.discard(record.into_value()));
    }

    fn undo_flush(&mut self, slot: Slot, data: Arc<SlotData>) {
        if self.moves.is_tracking(slot) && !self.erases {
            for (database, record) in self.store.reader().records_of(&data, Depth::Head) {
                self.moves.note_replaced(slot, FullKey::new(database, record.key()), self.garbage);
            }
        }
        self.garbage.discard_slots(self.store.take_out(slot));
        self.store.install(slot, Arc::unwrap_or_clone(data));
    }
}
