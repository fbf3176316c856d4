//! All parts of a transaction attempt, and the operations that the current run has issued to them.
//!
//! A run is *certain* until it uses a guessed answer or passes over a missing one. What it did until then is *settled*: the next run
//! continues from there. Everything later is speculation, which only serves to find the operations of the next batch.

use std::cell::Cell;
use std::collections::BTreeMap;

pub(super) use super::part::Purpose;
use super::part::{ANSWER_BYTES_MAX, AttemptPart, Growth};
use super::prediction::{Experience, Predictor, Subject, ValueGuesses, reseeded};
use super::scan::ScanStreak;
use crate::keyspace::Keyspace;
use crate::keyspace::store::StoreHeader;
use crate::planted::{self, Bug};
use crate::protocol::command::CommandSpec;
use crate::protocol::excess::Excess;
use crate::protocol::internal::txn::{Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::Shortage;
use crate::protocol::wire::Wire;
use crate::random::Random;
use crate::reclaim::Reclaim;
use crate::topology::{SLOT_COUNT, ShardId, Slot};

/// An attempt that discovers more slots than this locks whole shards, so that further keys need no locks.
const DISCOVERED_SLOTS_MAX: usize = 1024;
/// The size limit of one operation and of one write set. The margin is for what surrounds a value of the largest size.
const PART_BYTES_MAX: usize = TRAVEL_BYTES_MAX + (1 << 20);
/// The size limits of all write sets, which share a log entry, and of all operations.
const WORK_BYTES_MAX: usize = 2 * TRAVEL_BYTES_MAX;
const OPERATION_BYTES_MAX: usize = 4 * TRAVEL_BYTES_MAX;
/// The most operations of an attempt: about one per key of each command. More would miss the deadline, and committing them would stall
/// the nodes long enough to cause elections.
pub(super) const OPERATIONS_MAX: usize = 250_000;
/// The most operations that one run issues speculatively. It bounds how long the run occupies its engine.
const SPECULATIVE_MAX: usize = 60_000;

/// One operation of one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Asked {
    pub part: usize,
    pub index: usize,
    /// Its position among the operations of all parts.
    pub position: usize,
}

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    /// An answer has not come yet.
    Waits,
    /// The data to transfer between shards is too large: about this many bytes.
    TooLong(u64),
    /// It needs more than [`OPERATIONS_MAX`] operations.
    TooMany,
    /// A shard is out of space.
    NoRoom,
    /// The operations have exceeded a limit in one shard.
    Exceeds(Excess),
    /// An operation, or the coordinator's own run, has panicked.
    Failed,
}

/// All parts of an attempt.
#[derive(Debug)]
pub(super) struct Parts {
    pub all: Vec<AttemptPart>,
    /// That of the writes that are queued from now on.
    pub growth: Growth,
    /// Whether operations queued from now on get a guess in place of a missing answer.
    pub guesses: bool,
    /// The step limit of the script that queues operations from now on, if any.
    pub steps_max: Option<u32>,
    /// The maximum lengths of a written key, and of a string.
    pub key_bytes_max: usize,
    pub value_bytes_max: usize,
    /// Whether an import holds a database in the coordinator's shard, so that even a `SET` may be refused.
    pub sees_hold: bool,
    /// That of the coordinator's keyspace, from the first run on.
    pub header: Option<StoreHeader>,
    /// The most bytes of large values that one command has worked on.
    pub large_bytes: u64,
    /// Whether the coordinator sorts for a command.
    pub sorts: bool,
    /// Shards that no guess may lock until the attempt certainly needs them.
    pub avoided: Vec<ShardId>,
    of_slot: BTreeMap<Slot, usize>,
    declared_slots: usize,
    /// The parts before this one have been requested, so their slots are fixed.
    first_open: usize,
    has_run: bool,
    /// The current run's operations in order, each with the offset of its guess in `guessed`.
    trail: Vec<(Asked, Option<usize>)>,
    guessed: Vec<u8>,
    /// How many of them are settled.
    settled: usize,
    is_certain: Cell<bool>,
    /// The size of the current run's operations, and of the writes among them.
    bytes: usize,
    work_bytes: usize,
    /// The size of operations that the coordinator has memory for.
    bytes_max: usize,
    seed: u64,
    predictor: Box<Predictor>,
    value_guesses: ValueGuesses,
    /// The streak after each `SCAN` of the current run, with the position of its first operation.
    scans: Vec<(usize, ScanStreak)>,
    /// Scratch space.
    encoded: Vec<u8>,
    spans: Vec<Span>,
}

impl Parts {
    /// Creates one part for each shard that owns any of the slots.
    pub fn new(seed: u64, slots: impl Iterator<Item = Slot>, owner: &dyn Fn(Slot) -> ShardId) -> Self {
        let mut parts = Self {
            all: Vec::new(),
            growth: Growth::None,
            guesses: false,
            steps_max: None,
            key_bytes_max: usize::MAX,
            value_bytes_max: usize::MAX,
            sees_hold: false,
            header: None,
            large_bytes: 0,
            sorts: false,
            avoided: Vec::new(),
            of_slot: BTreeMap::new(),
            declared_slots: SLOT_COUNT,
            first_open: 0,
            has_run: false,
            trail: Vec::new(),
            guessed: Vec::new(),
            settled: 0,
            is_certain: Cell::new(true),
            bytes: 0,
            work_bytes: 0,
            bytes_max: usize::MAX,
            seed,
            predictor: Box::new(Predictor::new(seed)),
            value_guesses: ValueGuesses::default(),
            scans: Vec::new(),
            encoded: Vec::new(),
            spans: Vec::new(),
        };
        parts.cover(slots, owner);
        parts.declared_slots = parts.of_slot.len();
        parts
    }

    /// A copy that knows only the shards and slots of the parts.
    pub fn outline(&self) -> Self {
        let all = self.all.iter().map(AttemptPart::outline).collect();
        Self { all, ..Self::new(self.seed, std::iter::empty(), &|_| ShardId::CATALOG) }
    }

    pub fn draw_on(&mut self, experience: &Experience) {
        self.predictor.experience = Some(experience.clone());
    }

    /// Ensures that each slot belongs to a part. The slots that a run discovers get one new part per shard. Returns the part that has
    /// all these slots, if there is one.
    pub fn cover(&mut self, slots: impl Iterator<Item = Slot>, owner: &dyn Fn(Slot) -> ShardId) -> Option<usize> {
        let mut first = None;
        let mut is_of_one = true;
        for slot in slots {
            let part = self.of_slot.get(&slot).copied().unwrap_or_else(|| self.add(slot, owner(slot)));
            self.all[part].is_guessed &= !self.is_certain.get();
            is_of_one &= *first.get_or_insert(part) == part;
        }
        is_of_one.then_some(first.unwrap_or(0))
    }

    /// Ensures that every slot of the cluster belongs to a part.
    pub fn cover_all(&mut self, owner: &dyn Fn(Slot) -> ShardId) {
        if self.of_slot.len() < SLOT_COUNT {
            self.cover(Slot::all(), owner);
        }
        self.all.iter_mut().for_each(|part| part.is_guessed &= !self.is_certain.get());
    }

    /// Covers the remaining slots of all shards that are not avoided, in case they will be needed.
    fn cover_ahead(&mut self, owner: &dyn Fn(Slot) -> ShardId) {
        if self.of_slot.len() == SLOT_COUNT {
            return;
        }
        for slot in Slot::all() {
            if !self.of_slot.contains_key(&slot) && !self.avoided.contains(&owner(slot)) {
                self.add(slot, owner(slot));
            }
        }
    }

    fn add(&mut self, slot: Slot, shard: ShardId) -> usize {
        // A guessed slot never joins a part that is certainly needed, so a retry can do without it.
        if self.first_open == 0 && !self.is_certain() {
            self.first_open = self.all.len();
        }
        let part = (self.first_open..self.all.len()).find(|part| self.all[*part].shard == shard);
        let part = part.unwrap_or(self.all.len());
        if part == self.all.len() {
            self.all.push(AttemptPart::new(shard));
        }
        self.all[part].slots.push(slot);
        self.of_slot.insert(slot, part);
        part
    }

    /// Whether the run may go on with a command on these slots. Guesses that neither an answer nor experience supports lock nothing,
    /// since all coordinators would guess the same keys.
    pub fn may_use(&self, mut slots: impl Iterator<Item = Slot>, owner: &dyn Fn(Slot) -> ShardId) -> bool {
        let is_supported = self.has_run || self.predictor.is_supported();
        let may_lock = |slot| is_supported && (self.avoided.is_empty() || !self.avoided.contains(&owner(slot)));
        self.is_certain.get()
            || self.trail.len() - self.settled < SPECULATIVE_MAX
                && (self.of_slot.len() == SLOT_COUNT
                    || slots.all(|slot| may_lock(slot) || self.of_slot.contains_key(&slot)))
    }

    /// The part of a slot, which must be covered.
    pub fn of(&self, slot: Slot) -> usize {
        self.of_slot[&slot]
    }

    /// Random bits for the next operation. They are the same in every run.
    pub const fn seed(&self) -> u64 {
        Random::new(self.seed ^ ((self.trail.len() as u64) << 32)).next()
    }

    /// Issues the current run's next operation.
    pub fn ask(&mut self, part: usize, purpose: Purpose, operation: Operation<'_>) -> Result<Asked, Halt> {
        self.ask_parsed(part, purpose, operation, None)
    }

    /// The same for a caller that may have parsed the operation's command.
    pub fn ask_parsed(
        &mut self,
        part: usize,
        purpose: Purpose,
        mut operation: Operation<'_>,
        parsed: Option<(&'static CommandSpec, Args<'_>)>,
    ) -> Result<Asked, Halt> {
        if self.trail.len() >= OPERATIONS_MAX {
            return Err(Halt::TooMany);
        }
        if let Operation::Put { value, .. } = operation
            && !self.value_guesses.admit(value.len(), self.is_certain.get())
        {
            return Err(Halt::Waits);
        }
        let asked = Asked { part, index: self.all[part].next_index(), position: self.trail.len() };
        self.encoded.clear();
        reseeded(operation, 0).put(&mut self.encoded);
        let subject = Subject::of(operation, parsed, &mut self.spans);
        let mut traits = self.predictor.note(asked, &subject, &self.encoded, purpose != Purpose::Answer);
        operation = reseeded(operation, traits.seed());
        operation.put_seed(&mut self.encoded);
        let issued = self.all[part].issue(&self.encoded, purpose, &mut self.predictor);
        issued.growth = if purpose == Purpose::Answer { Growth::None } else { self.growth };
        // A write whose answer nobody reads must not be cut short, since it would be committed in full.
        issued.steps_max = self.steps_max.filter(|_| purpose != Purpose::Work);
        let (is_seen, mut guess) = (issued.is_seen, None);
        let (answer, start, mut steps) = (self.all[part].answer(asked.index), self.guessed.len(), None);
        let is_answered = answer.is_some();
        match answer {
            Some(answer) if !is_seen => self.predictor.credit_answer(answer),
            None if self.guesses && purpose != Purpose::Work => {
                steps = self.predictor.guess(operation, &subject, &mut traits, &self.all, &mut self.guessed);
                guess = steps.map(|_| start);
            }
            _ => {}
        }
        let issued = &mut self.all[part].issued[asked.index];
        (issued.traits, issued.is_seen, issued.steps) = (traits, is_answered, issued.steps.max(steps.unwrap_or(0)));
        self.trail.push((asked, guess));
        self.bytes += self.encoded.len();
        self.work_bytes += if purpose == Purpose::Answer { 0 } else { self.encoded.len() };
        if self.bytes > self.bytes_max {
            return Err(Halt::Exceeds(Excess::Memory));
        }
        let of = &self.all[part];
        let sizes = [
            (self.encoded.len().max(of.work_bytes()), PART_BYTES_MAX),
            (self.work_bytes, WORK_BYTES_MAX),
            (self.bytes, OPERATION_BYTES_MAX),
            (of.answer_start(asked.index), ANSWER_BYTES_MAX),
        ];
        sizes
            .iter()
            .find(|(bytes, most)| bytes > most)
            .map_or(Ok(asked), |(bytes, _)| Err(Halt::TooLong(*bytes as u64)))
    }

    /// Call it before a command that moves values between shards. Stops guessing where that would not pay.
    pub const fn begin_moving_values(&mut self) -> Result<(), Halt> {
        if self.value_guesses.are_allowed() {
            return Ok(());
        }
        self.guesses = false;
        if self.is_certain() { Ok(()) } else { Err(Halt::Waits) }
    }

    /// The participant's answer, or else a guess. A guess makes the rest of the run speculative.
    pub fn answer(&self, asked: Asked) -> Result<OperationAnswer<'_>, Halt> {
        let guess = || {
            let guess = &self.guessed[self.trail[asked.position].1?..];
            if !planted::is(Bug::GuessesTrusted) {
                self.speculate();
            }
            Some(guess)
        };
        match self.all[asked.part].answer(asked.index).or_else(guess).and_then(|mut it| OperationAnswer::take(&mut it))
        {
            Some(OperationAnswer::NoRoom) => Err(Halt::NoRoom),
            Some(OperationAnswer::Exceeds { limit }) => Err(Halt::Exceeds(limit)),
            Some(OperationAnswer::Failed) => Err(Halt::Failed),
            Some(answer) => Ok(answer),
            // A settled operation is not issued again, so `ask` does not see that the answers before it are too long.
            None => match self.all[asked.part].answer_bytes() {
                bytes if bytes > ANSWER_BYTES_MAX => Err(Halt::TooLong(bytes as u64)),
                _ => Err(Halt::Waits),
            },
        }
    }

    /// Waits for an operation without a result to be prepared.
    pub fn confirm(&self, asked: Asked) -> Result<(), Halt> {
        match self.answer(asked)? {
            OperationAnswer::TooLong { bytes } => Err(Halt::TooLong(bytes)),
            _ => Ok(()),
        }
    }

    /// The reply to a command or a probe.
    pub fn reply(&self, asked: Asked) -> Result<&[u8], Halt> {
        match self.answer(asked)? {
            OperationAnswer::Reply { reply } => Ok(reply),
            OperationAnswer::TooLong { bytes } => Err(Halt::TooLong(bytes)),
            _ => Err(Halt::Waits),
        }
    }

    /// The number of operations that the current run has issued.
    pub const fn position(&self) -> usize {
        self.trail.len()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub const fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// What a script pays for the operations from this position on.
    pub fn steps_since(&self, position: usize) -> u64 {
        let steps = |(asked, _): &(Asked, _)| u64::from(self.all[asked.part].issued[asked.index].steps);
        self.trail[position..].iter().map(steps).sum()
    }

    /// The shortage of a shard to which the operations from this position on add data.
    pub fn shortage_since(&self, position: usize) -> Option<Shortage> {
        self.all.iter().find(|part| part.shortage.is_some() || !part.full_databases.is_empty())?;
        self.trail[position..].iter().find_map(|(asked, _)| self.all[asked.part].shortage_for(asked.index))
    }

    pub fn scan_streak(&self) -> ScanStreak {
        self.scans.last().map(|(_, streak)| *streak).unwrap_or_default()
    }

    pub fn note_scan(&mut self, first: Asked, streak: ScanStreak) {
        self.scans.push((first.position, streak));
    }

    pub fn are_locked(&self) -> bool {
        self.all.iter().all(|part| part.is_locked)
    }

    pub const fn is_certain(&self) -> bool {
        self.is_certain.get()
    }

    /// Makes the rest of the run speculative.
    pub fn speculate(&self) {
        self.is_certain.set(false);
    }

    /// Settles the operations so far if the run is still certain, and returns whether it is.
    pub const fn settle(&mut self) -> bool {
        if self.is_certain() {
            self.settled = self.trail.len();
        }
        self.is_certain()
    }

    /// Takes back the operations from this position on.
    pub fn back_to(&mut self, position: usize) {
        for (asked, _) in self.trail.drain(position..).rev() {
            let part = &mut self.all[asked.part];
            self.work_bytes -= part.work_bytes();
            self.bytes -= part.retract();
            self.work_bytes += part.work_bytes();
        }
        self.scans.truncate(self.scans.partition_point(|(at, _)| *at < position));
        self.settled = self.settled.min(position);
        self.predictor.back_to(position);
    }

    /// Begins a run after the settled operations. `request_bytes` is the size of the requests that it executes.
    pub fn begin_run(&mut self, keyspace: &Keyspace, request_bytes: usize) {
        self.back_to(self.settled);
        self.is_certain.set(true);
        self.value_guesses.begin_run();
        self.avoided.retain(|shard| self.all.iter().all(|part| part.shard != *shard || part.is_guessed));
        self.header = Some(keyspace.header());
        self.key_bytes_max = keyspace.limits().key_bytes_max as usize;
        self.value_bytes_max = keyspace.limits().value_bytes_max as usize;
        self.sees_hold = keyspace.has_holds();
        self.bytes_max = keyspace.ceiling().work.traveling_bytes();
        self.all.iter_mut().for_each(AttemptPart::begin_round);
        self.predictor.begin_run(keyspace, self.settled, request_bytes);
    }

    /// Ends a run. Unless it was the last, queues the next batch for each part.
    pub fn end_run(&mut self, is_last: bool, owner: &dyn Fn(Slot) -> ShardId) {
        let settled = self.settled;
        self.predictor.end_run(settled);
        if is_last {
            return;
        }
        // A settled operation may have a guess that nothing used. It must stay valid until the answer arrives.
        let kept = self.trail[settled..].iter().find_map(|(_, guess)| *guess);
        self.guessed.truncate(kept.unwrap_or(self.guessed.len()));
        self.trail[settled..].iter_mut().for_each(|(_, guess)| *guess = None);
        if self.predictor.copies.is_collecting() || self.of_slot.len() > self.declared_slots + DISCOVERED_SLOTS_MAX {
            self.cover_ahead(owner);
        }
        self.predictor.copies.request(&mut self.all, &self.of_slot, self.bytes_max);
        self.all.iter_mut().for_each(AttemptPart::request_answers);
        self.first_open = self.all.len();
        self.has_run = true;
    }

    /// Sets the step limit of the script that begins, or notes with `None` that it has ended.
    pub fn set_script(&mut self, steps_max: Option<u64>) {
        self.steps_max = steps_max.and_then(|steps| u32::try_from(steps).ok());
        self.predictor.set_in_script(steps_max.is_some());
    }

    pub fn predictions(&mut self) -> &mut impl Reclaim {
        &mut *self.predictor
    }

    pub fn take_answers(&mut self, part: usize, shortage: Option<Shortage>, answers: &[u8]) {
        let of = &mut self.all[part];
        (of.is_locked, of.shortage) = (true, shortage);
        of.take_answers(part, answers, &mut self.predictor);
    }
}
