//! The coordinator's copies of values as they were when their slots were locked, and the choice of which ones to fetch.
//!
//! Most keys need no copy, because one real answer is all that a run wants from them. Fetching escalates as guesses fail:
//! 1. A small value is fetched if it is used after a write, often, or in several runs.
//! 2. A large value is fetched once it has been missed in several poor runs, unless it is only an operand of a command across shards.
//! 3. If poor runs keep reaching new keys, each key probably names the next, as in a linked list. Whole shards are then locked, and every
//!    round collects more of the small values whose keys have the same prefix.

use std::collections::BTreeMap;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::part::AttemptPart;
use super::{ByHash, Subject};
use crate::keyspace::store::full_key::FullKey;
use crate::protocol::internal::txn::{CollectCursor, Directive, Operation, OperationAnswer};
use crate::protocol::wire::Wire;
use crate::topology::{Database, Slot};

/// The size limits of a value that is fetched in the first and in the second step, and of all copies.
const SMALL_BYTES_MAX: usize = 16 << 10;
const LARGE_BYTES_MAX: usize = 8 << 20;
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// What a copy counts in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;
/// How many misses in one run count as frequent use.
const FREQUENT_MISSES: u32 = 8;
/// In how many poor runs a large value is missed before it is fetched.
const LARGE_AFTER_RUNS: u32 = 5;
/// How many poor runs reach a new key before values are collected.
const COLLECT_AFTER_RUNS: usize = 16;

pub(super) fn hash_of(seed: u64, database: Database, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, seed ^ u64::from(database.byte()))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum CopyState {
    #[default]
    Unknown,
    Requested,
    /// It exceeds the limit of the first step.
    Large,
    Absent,
    /// Its place in `Copies::values`.
    Present(Range<usize>),
}

#[derive(Debug, Default)]
struct KeyCopy {
    state: CopyState,
    misses: u32,
    /// In how many runs it was missed, and the value of `Copies::run` in the last of them.
    runs: u32,
    last_run: u32,
    is_refetched: bool,
}

/// A scan of all parts for small values.
#[derive(Debug)]
struct Collection {
    database: Database,
    prefix: Vec<u8>,
    /// Where each part continues, or `None` if it is done. Parts beyond the end have not begun.
    cursors: Vec<Option<CollectCursor>>,
}

#[derive(Debug)]
pub(in crate::keyspace::txn) struct Copies {
    seed: u64,
    keys: ByHash<KeyCopy>,
    values: Vec<u8>,
    bytes: usize,
    /// The keys to fetch in the next round, and whether each may be large.
    wanted: Vec<(Database, Vec<u8>, bool)>,
    run: u32,
    was_poor: bool,
    /// The first new key that the current run missed, and whether for a write. A read replaces a write, as the likelier link of a chain.
    new_key: Option<(Database, Vec<u8>, bool)>,
    /// Those keys of the latest poor runs.
    links: Vec<(Database, Vec<u8>)>,
    collection: Option<Collection>,
}

impl Copies {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            keys: ByHash::default(),
            values: Vec::new(),
            bytes: 0,
            wanted: Vec::new(),
            run: 1,
            was_poor: false,
            new_key: None,
            links: Vec::new(),
            collection: None,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn hash(&self, key: FullKey<'_>) -> u64 {
        hash_of(self.seed, key.database, key.bytes)
    }

    /// Whether the value of the key with this hash is known, or known to be absent.
    pub(super) fn has(&self, key: u64) -> bool {
        self.bytes > 0
            && self.keys.get(&key).is_some_and(|copy| matches!(copy.state, CopyState::Absent | CopyState::Present(_)))
    }

    pub(super) fn has_all(&self, subject: &Subject<'_>) -> bool {
        self.bytes > 0 && subject.keys.iter().all(|(database, key, _)| self.has(hash_of(self.seed, *database, key)))
    }

    /// The value as `Lend` returns it.
    pub(super) fn value(&self, key: u64) -> Option<&[u8]> {
        if let CopyState::Present(place) = &self.keys.get(&key)?.state { self.values.get(place.clone()) } else { None }
    }

    /// Notes that an operation had to be guessed without copies.
    pub(super) fn note_miss(&mut self, subject: &Subject<'_>, follows_write: bool) {
        if subject.deletes() || self.bytes >= TOTAL_BYTES_MAX {
            return;
        }
        for &(database, key, _) in &subject.keys {
            let copy = self.keys.entry(hash_of(self.seed, database, key)).or_default();
            if copy.runs == 0 && self.new_key.as_ref().is_none_or(|(.., is_write)| *is_write && !subject.is_write()) {
                self.new_key = Some((database, key.to_vec(), subject.is_write()));
            }
            copy.misses += 1;
            if std::mem::replace(&mut copy.last_run, self.run) != self.run {
                copy.runs += 1;
            }
            let is_wanted = match copy.state {
                CopyState::Unknown => follows_write || copy.runs > 1 || copy.misses >= FREQUENT_MISSES,
                CopyState::Large if subject.moves_operands() => false,
                CopyState::Large => self.was_poor && copy.runs >= LARGE_AFTER_RUNS && !copy.is_refetched,
                _ => false,
            };
            if is_wanted {
                copy.is_refetched = std::mem::replace(&mut copy.state, CopyState::Requested) == CopyState::Large;
                self.wanted.push((database, key.to_vec(), copy.is_refetched));
            }
        }
    }

    pub(super) fn end_run(&mut self, is_poor: bool) {
        (self.run, self.was_poor) = (self.run + 1, is_poor);
        let link = self.new_key.take().filter(|_| is_poor);
        self.links.extend(link.map(|(database, key, _)| (database, key)));
        if self.links.len() < COLLECT_AFTER_RUNS {
            return;
        }
        // The first keys may belong to the script's preamble.
        let links = std::mem::take(&mut self.links).split_off(COLLECT_AFTER_RUNS / 2);
        let (database, mut prefix) = links[0].clone();
        for (_, key) in &links {
            prefix.truncate(prefix.iter().zip(key).take_while(|(a, b)| a == b).count());
        }
        // Consecutive IDs share their leading digits.
        while prefix.pop_if(|byte| byte.is_ascii_digit()).is_some() {}
        if !self.collection.as_ref().is_some_and(|it| it.database == database && prefix.starts_with(&it.prefix)) {
            self.collection = Some(Collection { database, prefix, cursors: Vec::new() });
        }
    }

    pub const fn is_collecting(&self) -> bool {
        self.collection.is_some()
    }

    /// Queues the directives of the next round.
    pub fn request(&mut self, parts: &mut [AttemptPart], of_slot: &BTreeMap<Slot, usize>, memory_bytes: usize) {
        let share = TOTAL_BYTES_MAX.min(memory_bytes).saturating_sub(self.bytes) / self.wanted.len().max(1);
        for (database, key, is_large) in self.wanted.drain(..) {
            let bytes_max = share.clamp(1, if is_large { LARGE_BYTES_MAX } else { SMALL_BYTES_MAX }) as u32;
            if let Some(part) = of_slot.get(&database.slot(&key)) {
                parts[*part].request_values(Directive::Fetch { database, key: &key, bytes_max });
            }
        }
        if let Some(Collection { database, prefix, cursors }) = self.collection.as_mut().filter(|_| share > 0) {
            cursors.resize(parts.len(), Some(CollectCursor::default()));
            for (part, from) in parts.iter_mut().zip(cursors).filter_map(|(part, from)| Some((part, (*from)?))) {
                part.request_values(Directive::Collect { database: *database, prefix, from });
            }
        }
    }

    pub fn take_fetched(&mut self, database: Database, key: &[u8], answer: OperationAnswer<'_>) {
        let (hash, start) = (hash_of(self.seed, database, key), self.values.len());
        if self.has(hash) {
            return;
        }
        self.keys.entry(hash).or_default().state = match answer {
            OperationAnswer::Nothing => CopyState::Absent,
            OperationAnswer::Lent { value } => {
                self.values.extend_from_slice(value);
                CopyState::Present(start..self.values.len())
            }
            _ => CopyState::Large,
        };
        self.bytes += OVERHEAD_BYTES + self.values.len() - start;
    }

    pub fn take_collected(&mut self, part: usize, values: &[u8], next: Option<CollectCursor>) {
        self.collection.iter_mut().filter_map(|it| it.cursors.get_mut(part)).for_each(|cursor| *cursor = next);
        for put in Operation::all_in(values) {
            if let Operation::Put { database, key, value } = put {
                self.take_fetched(database, key, OperationAnswer::Lent { value });
            }
        }
    }
}
