//! Guesses the answers that participants will give, so that a run can continue past them and its operations can be sent as one batch
//! (docs/internals/transactions.md). Nothing here affects a result: guesses are always replaced by real answers.
//!
//! The sources of a guess, best first:
//!
//! | source | serves |
//! | --- | --- |
//! | an earlier answer to the same operation, after the same writes to its keys | everything that a wrong guess did not affect |
//! | running the operation on copies of its keys (`copies`, `mirror`) | counters, and members of a group that share a key |
//! | an earlier answer to the same operation as the n-th on its key | pops from a list that is too large to copy |
//! | the last answer to a similar operation, also in an earlier attempt (`experience`), or else the answer for an absent key | keeping a loop going |
//!
//! The last kind is *blind*. A loop that ends on a reply might never end on blind guesses, so a run has a limited credit for them. New
//! answers earn credit in proportion to their size, so batches grow geometrically while speculation pays off.

mod copies;
mod experience;
mod mirror;
mod subject;
#[cfg(test)]
mod tests;
mod value_guesses;

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use experience::Experience;
pub(super) use subject::{Subject, reseeded};
pub(super) use value_guesses::ValueGuesses;

use self::copies::Copies;
use self::mirror::Mirror;
use super::part::AttemptPart;
use super::parts::Asked;
use crate::keyspace::Keyspace;
use crate::keyspace::cost::work::SLOT_SET_STEPS;
use crate::protocol::internal::txn::{Operation, OperationAnswer};
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::wire::Wire;
use crate::random::Random;
use crate::reclaim::Reclaim;

/// The blind guesses that any run may make, and those that each new answer earns in addition to one per byte.
const BASE_CREDIT: usize = 128;
const ANSWER_CREDIT: usize = 8;
/// A run that settles fewer operations than this is *poor*.
const GOOD_RUN_OPERATIONS: usize = 64;
/// After this many poor runs in a row, only every [`RETRY_RUNS`]th run guesses blindly. Wrong guesses of writes cost a `Reset`.
const POOR_RUNS_MAX: u32 = 12;
const RETRY_RUNS: u32 = 8;
/// The size limit of a stored answer, and of each store: answers of dropped operations, examples, and the guesses of a run.
const REMEMBERED_BYTES_MAX: usize = 4 << 20;
const MEMORY_BYTES_MAX: usize = 32 << 20;
/// The size limit of an answer that serves as an example for similar operations. A larger one is often a list of IDs, which would cause
/// many useless operations. So it serves only after this many poor runs, for example in a loop that fails on absent values.
const EXAMPLE_BYTES_MAX: usize = 2 << 10;
const LARGE_EXAMPLES_AFTER_RUNS: u32 = 3;
/// What an entry of a map counts toward [`MEMORY_BYTES_MAX`].
const ENTRY_BYTES: usize = 64;
/// A version that no watched key has.
const OTHER_VERSION: u64 = (1 << 62) - 1;

/// A map whose keys are seeded hashes. A collision only causes a wrong guess.
type ByHash<V> = HashMap<u64, V, BuildHasherDefault<Unhashed>>;

#[derive(Default)]
struct Unhashed(u64);

impl Hasher for Unhashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

const fn mix(hash: u64, with: u64) -> u64 {
    Random::new(hash.rotate_left(23) ^ with).next()
}

/// The hashes under which the answer to an operation is looked up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OperationTraits {
    /// Of the operation and the earlier writes to its keys.
    after_writes: u64,
    /// Of the operation and the number of earlier operations on its first key.
    in_turn: u64,
    /// The [shapes](Subject::shapes), if its answer should become their example.
    shapes: Option<[u64; 2]>,
    follows_write: bool,
}

impl OperationTraits {
    /// The operation's random seed. It does not depend on operations on other keys, so an `SPOP` keeps its answer when those change.
    pub const fn seed(&self) -> u64 {
        self.in_turn
    }
}

/// What the current run has done to a key.
#[derive(Clone, Copy, Debug, Default)]
struct KeyHistory {
    /// A hash chained over the writes, or zero for none.
    writes: u64,
    operations: u64,
}

/// The use of one key by one operation.
#[derive(Clone, Copy, Debug)]
struct Touch {
    asked: Asked,
    key: u64,
    writes_before: u64,
    is_write: bool,
}

/// The answer to a dropped operation, in `Predictor::memory`.
#[derive(Clone, Copy, Debug)]
struct Remembered {
    start: u32,
    end: u32,
    is_seen: bool,
}

#[derive(Debug)]
pub(super) struct Predictor {
    pub copies: Copies,
    /// Set if the attempt has scripts.
    pub experience: Option<Experience>,
    seed: u64,
    /// Shapes outlast the attempt, so they have the cluster's seed.
    shape_seed: u64,
    histories: ByHash<KeyHistory>,
    touches: Vec<Touch>,
    remembered: ByHash<Remembered>,
    memory: Vec<u8>,
    examples: ByHash<Vec<u8>>,
    example_bytes: usize,
    mirror: Mirror,
    /// Whether a script is running whose blind guesses so far are all from experience.
    is_supported: bool,
    /// How many blind guesses the current run may still make.
    credit: usize,
    /// How many operations were settled when it began.
    settled: usize,
    poor_runs: u32,
    /// Whether any of the poor runs has dropped an operation, which a wrong guess had caused.
    was_wrong: bool,
}

/// It may shrink only between two runs.
impl Reclaim for Predictor {
    fn bytes(&self) -> usize {
        let entries = self.remembered.len() + self.examples.len();
        self.memory.capacity() + self.example_bytes + ENTRY_BYTES * entries + self.copies.bytes()
    }

    /// The copies go last, because they take round trips to fetch again.
    fn shrink(&mut self, bytes_max: usize) {
        self.memory = Vec::new();
        self.remembered = ByHash::default();
        self.examples = ByHash::default();
        self.example_bytes = 0;
        if self.copies.bytes() > bytes_max {
            self.copies = Copies::new(self.seed);
        }
    }
}

impl Predictor {
    pub fn new(seed: u64) -> Self {
        Self {
            copies: Copies::new(seed),
            experience: None,
            seed,
            shape_seed: 0,
            histories: ByHash::default(),
            touches: Vec::new(),
            remembered: ByHash::default(),
            memory: Vec::new(),
            examples: ByHash::default(),
            example_bytes: 0,
            mirror: Mirror::default(),
            is_supported: false,
            credit: 0,
            settled: 0,
            poor_runs: 0,
            was_wrong: false,
        }
    }

    pub fn begin_run(&mut self, keyspace: &Keyspace, settled: usize, request_bytes: usize) {
        self.mirror.set_header(keyspace.header());
        self.shape_seed = keyspace.seed();
        (self.settled, self.credit) = (settled, 0);
        self.earn(BASE_CREDIT + request_bytes / 4);
    }

    pub fn end_run(&mut self, settled: usize) {
        self.mirror.clear();
        let is_poor = settled < self.settled + GOOD_RUN_OPERATIONS;
        self.poor_runs = if is_poor { self.poor_runs + 1 } else { 0 };
        // Runs are also short if they end at an operation without a guess, such as `SCAN`. That is no reason to stop guessing.
        self.was_wrong &= is_poor;
        self.copies.end_run(is_poor);
    }

    /// Called when a script begins, and when it ends.
    pub const fn set_in_script(&mut self, is_in_script: bool) {
        self.is_supported = is_in_script && self.experience.is_some();
    }

    pub const fn is_supported(&self) -> bool {
        self.is_supported
    }

    const fn earn(&mut self, credit: usize) {
        if !self.was_wrong || self.poor_runs < POOR_RUNS_MAX || self.poor_runs.is_multiple_of(RETRY_RUNS) {
            self.credit += credit;
        }
    }

    /// Called when a run sees an answer for the first time.
    pub const fn credit_answer(&mut self, answer: &[u8]) {
        self.earn(ANSWER_CREDIT + answer.len());
    }

    /// Records the current run's next operation. `encoded` is the operation with a seed of zero.
    pub fn note(&mut self, asked: Asked, subject: &Subject<'_>, encoded: &[u8], is_write: bool) -> OperationTraits {
        let operation = xxh3_64_with_seed(encoded, self.seed);
        let mut traits = OperationTraits { after_writes: operation, ..OperationTraits::default() };
        let (first, seed) = (self.touches.len(), self.seed);
        // The operations without keys on one part count as having a key in common.
        let stand_in = subject.keys.is_empty().then(|| mix(seed, asked.part as u64));
        for key in subject.keys.iter().map(|(database, key, _)| copies::hash_of(seed, *database, key)).chain(stand_in) {
            let history = self.histories.entry(key).or_default();
            history.operations += 1;
            if self.touches.len() == first {
                traits.in_turn = mix(!operation, key.wrapping_add(history.operations));
            }
            traits.after_writes = mix(traits.after_writes, history.writes);
            traits.follows_write |= history.writes != 0;
            self.touches.push(Touch { asked, key, writes_before: history.writes, is_write });
            if is_write {
                history.writes = traits.after_writes;
            }
        }
        if stand_in.is_some() {
            traits.after_writes = traits.in_turn;
        }
        traits
    }

    /// Forgets the operations from this position on.
    pub fn back_to(&mut self, position: usize) {
        while let Some(touch) = self.touches.pop_if(|touch| touch.asked.position >= position) {
            let history = self.histories.entry(touch.key).or_default();
            *history = KeyHistory { writes: touch.writes_before, operations: history.operations - 1 };
        }
        self.mirror.back_to(self.touches.len());
    }

    /// Keeps the real answer to an operation that is being dropped.
    pub fn remember(&mut self, traits: OperationTraits, answer: &[u8]) {
        self.was_wrong = true;
        if answer.len() > REMEMBERED_BYTES_MAX {
            return;
        }
        if self.memory.len() + ENTRY_BYTES * self.remembered.len() > MEMORY_BYTES_MAX {
            self.memory.clear();
            self.remembered.clear();
        }
        let start = self.memory.len() as u32;
        self.memory.extend_from_slice(answer);
        let remembered = Remembered { start, end: self.memory.len() as u32, is_seen: false };
        self.remembered.insert(traits.after_writes, remembered);
        if traits.follows_write {
            self.remembered.insert(traits.in_turn, remembered);
        }
    }

    /// Takes a real answer as the example for similar operations.
    pub fn learn(&mut self, traits: OperationTraits, answer: &[u8]) {
        let most = if self.poor_runs < LARGE_EXAMPLES_AFTER_RUNS { EXAMPLE_BYTES_MAX } else { REMEMBERED_BYTES_MAX };
        let Some(shapes) = traits.shapes.filter(|_| answer.len() <= most) else { return };
        let is_typical = match OperationAnswer::decoded(answer) {
            Some(OperationAnswer::Reply { reply } | OperationAnswer::Hosted { reply, .. }) => !is_error(reply),
            Some(OperationAnswer::Nothing | OperationAnswer::Lent { .. }) => true,
            _ => false,
        };
        if !is_typical {
            return;
        }
        shapes.into_iter().for_each(|shape| self.set_example(shape, answer));
        // The changes in the answer of a host name keys, which a later attempt may not have locked.
        if let Some(experience) = &self.experience
            && matches!(OperationAnswer::decoded(answer), Some(OperationAnswer::Reply { .. }))
        {
            experience.set_example(shapes[0], answer);
        }
    }

    fn set_example(&mut self, shape: u64, answer: &[u8]) {
        if self.example_bytes + ENTRY_BYTES * self.examples.len() > MEMORY_BYTES_MAX {
            (self.examples, self.example_bytes) = Default::default();
        }
        let example = self.examples.entry(shape).or_default();
        self.example_bytes -= example.capacity();
        answer.clone_into(example);
        self.example_bytes += example.capacity();
    }

    /// Appends a guess of the answer to the operation that was noted last, and returns the steps that the guess took.
    pub fn guess(
        &mut self,
        operation: Operation<'_>,
        subject: &Subject<'_>,
        traits: &mut OperationTraits,
        parts: &[AttemptPart],
        out: &mut Vec<u8>,
    ) -> Option<u32> {
        if out.len() > MEMORY_BYTES_MAX {
            return None;
        }
        if self.recall(traits.after_writes, out) {
            return Some(0);
        }
        if let Operation::Version { .. } = operation {
            return traits
                .follows_write
                .then(|| OperationAnswer::Version { version: OTHER_VERSION }.put(out))
                .map(|()| 0);
        }
        if let Operation::Flush { .. } = operation {
            OperationAnswer::Nothing.put(out);
            return Some(SLOT_SET_STEPS as u32);
        }
        if subject.keys.is_empty() {
            return None;
        }
        if self.copies.has_all(subject) {
            // A chain through copies must not end at the first key of each link that has none.
            self.credit += if traits.follows_write { 0 } else { ANSWER_CREDIT };
            return self.mirror.predict(operation, &self.touches, parts, &self.copies, out);
        }
        self.copies.note_miss(subject, traits.follows_write);
        if traits.follows_write && self.recall(traits.in_turn, out) {
            return Some(0);
        }
        let shapes = *traits.shapes.insert(subject.shapes(self.shape_seed));
        self.credit = self.credit.checked_sub(1)?;
        if self.experience.as_ref().is_some_and(|experience| experience.put_example(shapes[0], out)) {
            return Some(0);
        }
        self.is_supported = false;
        if let Some(example) = shapes.iter().find_map(|shape| self.examples.get(shape)) {
            out.extend_from_slice(example);
            return Some(0);
        }
        let start = out.len();
        let steps = self.mirror.probe(operation, subject, out)?;
        if out.len() - start <= EXAMPLE_BYTES_MAX {
            self.set_example(shapes[1], &out[start..]);
        }
        Some(steps)
    }

    /// Appends a remembered answer, if there is one.
    fn recall(&mut self, hash: u64, out: &mut Vec<u8>) -> bool {
        let Some(remembered) = self.remembered.get_mut(&hash) else { return false };
        let answer = remembered.start as usize..remembered.end as usize;
        if !std::mem::replace(&mut remembered.is_seen, true) {
            self.earn(ANSWER_CREDIT + answer.len());
        }
        out.extend_from_slice(&self.memory[answer]);
        true
    }
}
