//! The scratch copy of a lock's slots, on which a participant prepares operations. The replicated state is not modified, so a leader can do
//! this without the log and discard the result at any time.
//!
//! Slots and values are copy-on-write, and long strings get an overlay, so the copy costs only as much as is changed.
//!
//! Prepared reads count as uses for eviction, also at followers.

use std::sync::Arc;

use super::expiries::LockTimes;
use super::scan::ScanStreak;
use crate::keyspace::apply::bounds::RequestCost;
use crate::keyspace::cost::work::{CommandPrices, PricedCommand};
use crate::keyspace::fork::{TurnWork, may_exceed_estimate};
use crate::keyspace::poison::command_names;
use crate::keyspace::store::StoreHeader;
use crate::keyspace::store::cold::Reader;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::slot_time::ShardClock;
use crate::keyspace::tier::{Needs, WorkingSet};
use crate::keyspace::{Apply, Keyspace, Panic, Store, contained};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::command::resolve;
use crate::protocol::excess::{CROSS_SHARD_STEPS_MAX, Excess};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::txn::{
    CollectCursor, Directive, Operation, OperationAnswer, PrepareReport, TRAVEL_BYTES_MAX,
};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::{Wire, take_if_present};
use crate::topology::history::REQUEST_BOUNDS_FROM;
use crate::topology::{Database, Slot};

/// A participant answers once it has done this much work (20 ms at worst) or has this many bytes of answers. The coordinator then resends
/// the remaining operations.
const PIECE_STEPS: u64 = 1_000_000;
const PIECE_BYTES: usize = 1 << 20;
/// The work of handling an operation or a directive, in addition to its command.
const HANDLING_STEPS: u64 = 50;
/// The most keys that one `Collect` visits.
const COLLECTED_KEYS_MAX: usize = 50_000;
/// The largest value that `Collect` returns.
const COLLECTED_BYTES_MAX: usize = 4 << 10;

/// The scratch copy of one lock's slots, after the operations prepared so far.
#[derive(Clone, Debug)]
pub struct Prepared {
    lock: u64,
    slots: Vec<(Slot, Arc<SlotData>)>,
    moment: ShardClock,
    times: LockTimes,
    /// How many bytes the slots may grow. One operation may overshoot, just as one command may exceed the memory limit.
    room_bytes: i64,
    grown_bytes: i64,
    /// The size of the answers so far, which the coordinator keeps.
    answered_bytes: usize,
    /// If set, all further operations get this answer without being run.
    refusal: Option<OperationAnswer<'static>>,
    history: PrepareHistory,
    working_set: WorkingSet,
    cost: RequestCost,
    /// Whether memory was full when the lock was taken.
    is_memory_full: bool,
    /// Whether memory is so full that no command may add anything (M8).
    is_growth_over: bool,
}

/// What a lock's earlier operations mean for the next one.
#[derive(Clone, Debug, Default)]
pub(super) struct PrepareHistory {
    streak: ScanStreak,
    prices: CommandPrices,
}

/// A reusable keyspace for preparing operations. It owns no slots between calls.
#[derive(Debug, Default)]
pub struct ScratchKeyspace(Option<Box<Keyspace>>);

impl Keyspace {
    /// Copies the slots of a lock, if the lock exists. `room_bytes` is the node's free memory.
    pub fn trial(&self, lock: u64, room_bytes: u64) -> Option<Prepared> {
        let held = self.ledger.locks.get(&lock)?;
        let slots = held.slots.iter().map(|slot| Some((*slot, self.slots()[slot.index()].clone()?)));
        // A full node still accepts commands that free memory, such as `RENAME`.
        let room_bytes = i64::try_from(room_bytes.max(TRAVEL_BYTES_MAX as u64)).unwrap_or(i64::MAX);
        let slots = slots.collect::<Option<_>>()?;
        Some(Prepared {
            lock,
            slots,
            moment: held.moment,
            times: LockTimes::NONE,
            room_bytes,
            grown_bytes: 0,
            answered_bytes: 0,
            refusal: None,
            history: PrepareHistory::default(),
            working_set: WorkingSet::default(),
            cost: RequestCost::default(),
            is_memory_full: self.is_memory_full(),
            is_growth_over: self.is_memory_full() && self.ceiling().grant_bytes == 0,
        })
    }

    /// Removes everything from a scratch keyspace, and returns its slots.
    pub(super) fn vacate(&mut self) -> Vec<(Slot, Arc<SlotData>)> {
        drop(self.take_garbage());
        self.recorder.truncate(0);
        let owned: Vec<Slot> = self.owned().iter().collect();
        owned.into_iter().filter_map(|slot| Some((slot, self.store.take_out(slot)?))).collect()
    }
}

impl Apply<'_> {
    /// Appends the answer to an operation, and returns its work in steps. If it has a step limit, that is what a script pays for it: more
    /// than the limit if the operation was cut short. `spans` is scratch space.
    pub(super) fn prepare_metered(
        &mut self,
        operation: Operation<'_>,
        steps_max: Option<u32>,
        PrepareHistory { streak, prices }: &mut PrepareHistory,
        spans: &mut Vec<Span>,
        answers: &mut Vec<u8>,
    ) -> Result<u32, OperationAnswer<'static>> {
        if self.is_held_flush(operation) {
            return Err(OperationAnswer::Exceeds { limit: Excess::ImportHold });
        }
        let (mut prepared, start) = (Ok(()), answers.len());
        let args = match operation.request() {
            Some(request) if parse_array(request, spans).is_ok() => Some(Args::new(request, spans)),
            _ => None,
        };
        let mut prepare =
            |it: &mut Self, answers: &mut Vec<u8>| prepared = it.prepare_one(operation, args, streak, answers);
        let steps = if let Operation::Command { selection, .. }
        | Operation::Probe { selection, .. }
        | Operation::Survey { selection, .. }
        | Operation::Host { selection, .. } = operation
            && let Some(args) = args
            && let Ok(spec) = resolve(args)
        {
            let command = PricedCommand { database: selection.database, spec, args };
            match steps_max {
                Some(steps_max) => self.priced(prices, command, steps_max.into(), answers, prepare),
                None => self.work_of(Some(prices), command, answers, prepare),
            }
        } else {
            let known = if let Operation::Flush { .. } = operation { self.price_of_flush() } else { 0 };
            known.saturating_add(self.reported_work(steps_max, |it| prepare(it, answers)))
        };
        if steps_max.is_some_and(|most| steps > u64::from(most)) {
            answers.truncate(start);
            OperationAnswer::NoRoom.put(answers);
            prepared = Ok(());
        }
        prepared.map(|()| u32::try_from(steps).unwrap_or(u32::MAX))
    }
}

impl ScratchKeyspace {
    /// Prepares operations on copied slots of `state`, appends an answer for each, and returns their number. It may stop after the first.
    /// Blocks if keys are cold.
    pub fn try_all(&mut self, state: &Keyspace, trial: &mut Prepared, operations: &[u8], answers: &mut Vec<u8>) -> u32 {
        let mut progress = Progress::default();
        self.go_on(&mut progress, state, trial, (operations, None), answers);
        progress.count
    }

    /// Like [`Self::try_all`], up to the first operation that takes at least `slow_steps` or uses a cold key.
    ///
    /// # Errors
    /// The rest of the work, which has taken `trial` and `answers` with it until it is [finished](ForkedPrepare::finish).
    pub fn try_unless_slow(
        &mut self,
        state: &Keyspace,
        trial: &mut Prepared,
        (operations, slow_steps): (&[u8], u64),
        answers: &mut Vec<u8>,
    ) -> Result<u32, Box<ForkedPrepare>> {
        let mut progress = Progress::default();
        let Some(rest) = self.go_on(&mut progress, state, trial, (operations, Some(slow_steps)), answers) else {
            return Ok(progress.count);
        };
        let mut fork = state.fork_of(trial.slots.iter().map(|(slot, _)| *slot));
        fork.ledger.locks.extend(state.ledger.locks.get(&trial.lock).map(|lock| (trial.lock, lock.clone())));
        let slots = std::mem::take(&mut trial.slots);
        Err(Box::new(ForkedPrepare {
            state: Some(fork),
            trial: Prepared { slots, ..trial.clone() },
            operations: rest.to_vec(),
            progress,
            answers: std::mem::take(answers),
            reads: None,
        }))
    }

    /// Returns the remaining operations if it has stopped before a slow one.
    fn go_on<'a>(
        &mut self,
        Progress { count, steps }: &mut Progress,
        state: &Keyspace,
        trial: &mut Prepared,
        (mut rest, slow_steps): (&'a [u8], Option<u64>),
        answers: &mut Vec<u8>,
    ) -> Option<&'a [u8]> {
        let scratch = &mut **self.0.get_or_insert_with(|| Box::new(Keyspace::new(state.seed())));
        let may_block = slow_steps.is_none();
        trial.occupy(scratch, state, may_block);
        let (mut answer, mut spans, mut slow) = (Vec::new(), Vec::new(), None);
        while *steps < PIECE_STEPS && answers.len() < PIECE_BYTES {
            let from = rest;
            let directive = take_if_present::<Directive<'_>>(&mut rest);
            let steps_max = if let Some(Directive::Meter { steps_max }) = directive { Some(steps_max) } else { None };
            if let Some(directive) = directive.filter(|_| steps_max.is_none()) {
                *steps += trial.follow(directive, state, scratch, answers);
            } else if let Some(operation) = Operation::take(&mut rest) {
                // A buffer of its own, so that the size limit does not depend on the other answers of the piece.
                answer.clear();
                let out = &mut answer;
                let limits = (steps_max, slow_steps);
                let prepared = contained(|| trial.prepare_unless_slow(operation, limits, scratch, &mut spans, out));
                let Some(cost) = prepared.unwrap_or_else(|panic| {
                    out.clear();
                    trial.fail(&panic, operation, (scratch, may_block), state).put(out);
                    Some(0)
                }) else {
                    slow = Some(from);
                    break;
                };
                trial.times.note(operation, state, scratch, &mut spans);
                steps_max.iter().for_each(|_| PrepareReport::Cost { steps: cost }.put(answers));
                answers.extend_from_slice(&answer);
                *steps += u64::from(cost);
            } else {
                break;
            }
            (*count, *steps) = (*count + 1, *steps + HANDLING_STEPS);
        }
        scratch.take_reads().into_iter().for_each(|reads| state.adopt_reads(&reads));
        trial.slots = scratch.vacate();
        scratch.store.set_reader(Reader::default());
        if !planted::is(Bug::ScratchKeepsView) {
            scratch.store.replace_view(None);
        }
        slow
    }
}

/// How far a participant has got with the operations of one message.
#[derive(Debug, Default)]
struct Progress {
    count: u32,
    steps: u64,
}

/// The rest of a message's operations, from a slow one on, with all that is needed to prepare them on another thread.
#[derive(Debug)]
pub struct ForkedPrepare {
    /// The locked slots as they were before any operation. It is freed once the operations have run.
    state: Option<Keyspace>,
    trial: Prepared,
    operations: Vec<u8>,
    progress: Progress,
    answers: Vec<u8>,
    reads: Option<Vec<u8>>,
}

impl ForkedPrepare {
    /// The operations that it has yet to run.
    pub fn operations(&self) -> &[u8] {
        &self.operations
    }

    pub fn run(&mut self) {
        let (Some(state), operations) = (self.state.take(), std::mem::take(&mut self.operations)) else { return };
        let Self { progress, trial, answers, .. } = self;
        ScratchKeyspace::default().go_on(progress, &state, trial, (&operations, None), answers);
        self.reads = state.take_reads();
    }

    /// Gives back the trial and the answers, and returns the number of operations that the whole message has got answered.
    pub fn finish(self, state: &Keyspace, trial: &mut Prepared, answers: &mut Vec<u8>) -> u32 {
        self.reads.iter().for_each(|reads| state.adopt_reads(reads));
        (*trial, *answers) = (self.trial, self.answers);
        self.progress.count
    }
}

impl Prepared {
    pub const fn times(&self) -> LockTimes {
        self.times
    }

    /// Moves the slots into a scratch keyspace, and makes that stand in for `state`.
    fn occupy(&mut self, scratch: &mut Keyspace, state: &Keyspace, may_block: bool) {
        scratch.store.set_header(StoreHeader { clock: self.moment, ..state.header() });
        scratch.track_reads_for(state);
        // Locked slots do not change, so the current view has their cold keys however old the copy is.
        if !planted::is(Bug::ScratchKeepsView) || scratch.view().is_none() {
            scratch.store.replace_view(state.view().cloned());
        }
        scratch.store.set_reader(Reader::new(scratch.view().filter(|_| may_block)));
        self.slots.drain(..).for_each(|(slot, data)| scratch.store.install(slot, data));
        scratch.garbage.set_immediate(true);
    }

    /// Appends the answer to an operation, and returns its cost in steps. Returns `None` instead if it needs a fork.
    fn prepare_unless_slow(
        &mut self,
        operation: Operation<'_>,
        (steps_max, slow_steps): (Option<u32>, Option<u64>),
        scratch: &mut Keyspace,
        spans: &mut Vec<Span>,
        answers: &mut Vec<u8>,
    ) -> Option<u32> {
        let is_ready = !scratch.is_tiered() || self.fetch_for(operation, steps_max.is_some(), scratch);
        if let Some(slow_steps) = slow_steps.filter(|_| !is_ready || self.refusal.is_none()) {
            let estimate = if is_ready { scratch.estimate_operation(operation, slow_steps, spans) } else { u64::MAX };
            let turn = TurnWork::new(slow_steps);
            if estimate >= slow_steps {
                return None;
            }
            if turn.is_notable(estimate) && operation.request().is_some_and(may_exceed_estimate) {
                return self.attempt(operation, (steps_max, turn), scratch, answers);
            }
        }
        self.refusal = self.refusal.or((!is_ready).then_some(OperationAnswer::NoRoom));
        Some(self.prepare(operation, steps_max, scratch, answers))
    }

    /// Like [`Self::prepare`], but restores everything and returns `None` if the operation exceeds the allowance.
    fn attempt(
        &mut self,
        operation: Operation<'_>,
        (steps_max, turn): (Option<u32>, TurnWork),
        scratch: &mut Keyspace,
        answers: &mut Vec<u8>,
    ) -> Option<u32> {
        let copy = |slot: Slot| Some((slot, scratch.slots()[slot.index()].clone()?));
        let slots = Vec::from_iter(scratch.owned().iter().filter_map(copy));
        let before = self.clone();
        let start = answers.len();
        let mut cost = 0;
        if turn.measure(0, || cost = self.prepare(operation, steps_max, scratch, answers)).is_some() {
            return Some(cost);
        }
        answers.truncate(start);
        *self = before;
        drop(scratch.vacate());
        for (slot, data) in slots {
            scratch.store.install(slot, data);
        }
        None
    }

    /// Replaces the scratch keyspace that a panic has left half changed. Returns the answer to that operation and to all later ones.
    #[cold]
    fn fail(
        &mut self,
        panic: &Panic,
        operation: Operation<'_>,
        (scratch, may_block): (&mut Keyspace, bool),
        state: &Keyspace,
    ) -> OperationAnswer<'static> {
        let names = operation.request().map(|request| command_names(RequestBody::Command(request)));
        panic.fail_request("the prepare of a cross-shard request", &names.unwrap_or_default());
        let damaged = std::mem::replace(scratch, Keyspace::new(state.seed()));
        drop(contained(|| drop(damaged)));
        self.occupy(scratch, state, may_block);
        self.follow(Directive::Reset, state, scratch, &mut Vec::new());
        *self.refusal.insert(OperationAnswer::Failed)
    }

    /// Whether an operation can be answered: its keys are in memory, or it is refused. Blocks only if `scratch` may.
    fn fetch_for(&mut self, operation: Operation<'_>, is_metered: bool, scratch: &mut Keyspace) -> bool {
        let add = |needs: &mut Needs, it: &Keyspace| needs.add_operation(it, operation, is_metered);
        if self.refusal.is_none() && scratch.may_exceed_working_set() {
            let Some(sizes) = scratch.fetch_sizes(add) else { return false };
            self.refusal = (!self.working_set.admits(scratch, sizes)).then_some(OperationAnswer::NoRoom);
        }
        self.refusal.is_some() || !scratch.has_cold_keys() || scratch.fetch_all(|it| it.gather(add))
    }

    /// Appends the answer to an operation, and returns its cost in steps.
    fn prepare(
        &mut self,
        operation: Operation<'_>,
        steps_max: Option<u32>,
        scratch: &mut Keyspace,
        answers: &mut Vec<u8>,
    ) -> u32 {
        memory_hook::before_command();
        let before = scratch.usage().bytes.cast_signed();
        let refusal = self.refusal.or((self.grown_bytes > self.room_bytes).then_some(OperationAnswer::NoRoom));
        let start = answers.len();
        // What the operations add is in memory twice while the transaction commits.
        let work = scratch.ceiling().work.less(2 * self.grown_bytes());
        let prepare = || {
            scratch.with_context(|apply, spans| {
                apply.scope.is_scratch = true;
                apply.scope.work = work;
                apply.prepare_metered(operation, steps_max, &mut self.history, spans, answers)
            })
        };
        let mut prepared = refusal.map_or_else(prepare, Err);
        // An answer that lacks a key must not reach the coordinator, which aborts on this refusal.
        if scratch.reader().check().is_err() {
            answers.truncate(start);
            prepared = Err(OperationAnswer::NoRoom);
        }
        let grown_bytes = scratch.usage().bytes.cast_signed() - before;
        if let Ok(steps) = prepared
            && scratch.level() >= REQUEST_BOUNDS_FROM
            && let Err(limit) = self.count(operation, grown_bytes, steps_max.map_or(steps, |_| 0))
        {
            answers.truncate(start);
            prepared = Err(OperationAnswer::Exceeds { limit });
        }
        self.answered_bytes += answers.len() - start;
        if prepared.is_ok()
            && self.answered_bytes >= work.less(2 * grown_bytes.max(0).cast_unsigned()).logged_reply_bytes()
        {
            answers.truncate(start);
            prepared = Err(OperationAnswer::Exceeds { limit: Excess::Memory });
        }
        if self.is_growth_over
            && matches!(operation, Operation::Command { .. })
            && grown_bytes > (-self.grown_bytes).max(0)
        {
            answers.truncate(start);
            prepared = Err(OperationAnswer::NoRoom);
        }
        self.refusal = prepared.err();
        self.refusal.iter().for_each(|refusal| refusal.put(answers));
        // An operation that was cut short may have left half of its changes.
        if prepared.is_ok_and(|cost| steps_max.is_some_and(|most| cost > most)) {
            self.refusal = Some(OperationAnswer::NoRoom);
        }
        self.grown_bytes += grown_bytes;
        prepared.unwrap_or(0)
    }

    /// Counts an operation against the limits of a request. `steps` leaves out what a script pays from its own budget.
    fn count(&mut self, operation: Operation<'_>, grown_bytes: i64, steps: u32) -> Result<(), Excess> {
        // Other operations move values between shards, which a full node accepts.
        if let Operation::Command { .. } = operation {
            self.cost.add_growth(None, grown_bytes, self.is_memory_full)?;
        }
        self.cost.add_work(steps.into(), CROSS_SHARD_STEPS_MAX)
    }

    /// How much larger the operations so far would make the shard.
    pub fn grown_bytes(&self) -> u64 {
        u64::try_from(self.grown_bytes).unwrap_or(0)
    }

    /// Appends the answer to a directive, and returns its cost in steps.
    fn follow(
        &mut self,
        directive: Directive<'_>,
        state: &Keyspace,
        scratch: &mut Keyspace,
        answers: &mut Vec<u8>,
    ) -> u64 {
        let locked = state.ledger.locks.get(&self.lock).map_or(&[][..], |lock| &lock.slots);
        match directive {
            Directive::Reset => {
                drop(scratch.vacate());
                let slots = locked.iter().filter_map(|slot| Some((*slot, state.slots()[slot.index()].clone()?)));
                slots.for_each(|(slot, data)| scratch.store.install(slot, data));
                (self.grown_bytes, self.refusal, self.history) = (0, None, PrepareHistory::default());
                self.cost = RequestCost::default();
                self.answered_bytes = 0;
                self.working_set = WorkingSet::default();
                OperationAnswer::Nothing.put(answers);
                0
            }
            Directive::Fetch { database, key, bytes_max } => {
                let fetched = self.fetch(state, FullKey::new(database, key), bytes_max as usize);
                match &fetched {
                    None => OperationAnswer::Nothing.put(answers),
                    Some(Ok(value)) => OperationAnswer::Lent { value }.put(answers),
                    Some(Err(bytes)) => OperationAnswer::TooLong { bytes: *bytes }.put(answers),
                }
                0
            }
            Directive::Collect { database, prefix, from } => {
                let mut values = Vec::new();
                let next = self.collect(state, locked, (database, prefix), from, &mut values);
                PrepareReport::Collected { values: &values, next }.put(answers);
                PIECE_STEPS / 2
            }
            Directive::Meter { .. } => 0,
        }
    }

    /// A value as it was when the lock was taken. It only serves guesses, so a cold one counts as too long.
    fn fetch(&self, state: &Store, key: FullKey<'_>, bytes_max: usize) -> Option<Result<Vec<u8>, u64>> {
        if !state.slot(key.slot())?.table(key.database)?.knows(state.position(key.bytes)) {
            return Some(Err(bytes_max as u64 + 1));
        }
        let record = state.live(key, self.moment.time)?;
        // Spares serializing the start of a value that is far too large.
        let bytes = record.value.heap_bytes();
        Some(if bytes > 8 * bytes_max || record.value.is_head() {
            Err(bytes as u64)
        } else {
            state.serialize(key, record, bytes_max)
        })
    }

    fn collect(
        &self,
        state: &Store,
        locked: &[Slot],
        (database, prefix): (Database, &[u8]),
        from: CollectCursor,
        values: &mut Vec<u8>,
    ) -> Option<CollectCursor> {
        let mut visited = 0;
        for (index, slot) in locked.iter().enumerate().skip(from.slot as usize) {
            let skipped = if index == from.slot as usize { from.keys as usize } else { 0 };
            let records = state.slot(*slot).into_iter().flat_map(SlotData::records);
            for (keys, (of, record)) in records.enumerate().skip(skipped) {
                if visited == COLLECTED_KEYS_MAX || values.len() >= PIECE_BYTES {
                    return Some(CollectCursor { slot: index as u32, keys: keys as u32 });
                }
                visited += 1;
                let key = record.key();
                if of == database
                    && key.starts_with(prefix)
                    && let Some(Ok(value)) = self.fetch(state, FullKey::new(database, key), COLLECTED_BYTES_MAX)
                {
                    Operation::Put { database, key, value: &value }.put(values);
                }
            }
        }
        None
    }
}
