//! One lock of a transaction attempt, as its coordinator sees it: the operations, their answers, and what remains to be sent.
//!
//! Every run issues its operations again. As long as they equal the earlier ones, their answers stay valid. At the first difference the
//! rest is dropped. If the participant has prepared a dropped write, it is sent a `Reset` and the remaining writes.
//!
//! Invariant: an answer is stored only if the participant gave it after exactly the writes that precede its operation here.
//!
//! A `Reset` is numbered like an operation, so duplicated messages do no harm.

use std::collections::VecDeque;
use std::sync::Arc;

use super::prediction::{OperationTraits, Predictor};
use crate::planted::{self, Bug};
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::txn::{Directive, OperationAnswer, PrepareReport, TRAVEL_BYTES_MAX};
use crate::protocol::script::Shortage;
use crate::protocol::wire::Wire;
use crate::protocol::wire::take_if_present;
use crate::topology::{Database, DatabaseSet, ShardId, Slot};

/// The operations of one message end with the first that exceeds this size.
const PIECE_BYTES: usize = 512 << 10;
/// The most bytes of answers that a part stores. A script has as much memory.
pub(super) const ANSWER_BYTES_MAX: usize = 4 * TRAVEL_BYTES_MAX;
/// The least that a script pays for an operation. It bounds the coordinator's work in one run.
const OPERATION_STEPS_MIN: u32 = 20;

/// Whether an operation is needed for its answer, for the write set, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Answer,
    Work,
    Both,
}

/// Whether an operation adds data, which decides the shortages that fail its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Growth {
    None,
    /// Its command is neither flagged as adding data nor known to free memory.
    Possible,
    /// Its command is flagged as adding data, and runs in this database.
    Certain(Database),
}

/// An operation that some run has issued.
#[derive(Clone, Copy, Debug)]
pub(super) struct Issued {
    start: usize,
    purpose: Purpose,
    pub growth: Growth,
    /// Where its answer starts, once it is prepared.
    answer_start: usize,
    /// What a script pays for it.
    pub steps: u32,
    /// The step limit of its script, if it is metered.
    pub steps_max: Option<u32>,
    /// Whether a run has seen its answer.
    pub is_seen: bool,
    pub traits: OperationTraits,
}

/// What the participant's next answer belongs to.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    /// A `Reset`, or a write that is repeated after it.
    Repetition,
    Operation,
    /// A `Fetch` or a `Collect`.
    Values,
}

/// One participant of an attempt: slots of one shard that are locked together, with their operations.
#[derive(Debug)]
pub struct AttemptPart {
    pub shard: ShardId,
    pub slots: Vec<Slot>,
    /// Whether only a speculative run has needed it so far.
    pub is_guessed: bool,
    /// `slots` in the [coverage format](coverage), and how many there were then.
    slot_runs: Option<(usize, Arc<[u8]>)>,
    pub(super) is_locked: bool,
    pub(super) shortage: Option<Shortage>,
    /// The databases that have reached their allowances in its shard.
    pub(super) full_databases: DatabaseSet,
    operations: Vec<u8>,
    pub(super) issued: Vec<Issued>,
    /// How many of them the current run has issued, and the size of the writes among those.
    used: usize,
    work_bytes: usize,
    /// How many of them have an answer.
    prepared: usize,
    answers: Vec<u8>,
    /// Whether the participant may still hold effects of dropped operations.
    must_reset: bool,
    /// The items of this round, of which the first `sent` bytes are answered, and the end of each unanswered one.
    outbox: Vec<u8>,
    sent: usize,
    awaited: VecDeque<(usize, Awaited)>,
    /// The cost of the operations that were prepared in this round.
    round_steps: u64,
    answered: u32,
}

impl AttemptPart {
    /// The shortage that fails one of its operations, if any.
    pub(super) fn shortage_for(&self, index: usize) -> Option<Shortage> {
        match self.issued[index].growth {
            Growth::None => None,
            Growth::Possible => self.shortage.filter(|shortage| *shortage == Shortage::CriticalMemory),
            Growth::Certain(database) => {
                let stops_all = !self.full_databases.is_empty() && planted::is(Bug::QuotaStopsOthers);
                self.shortage.or((self.full_databases.contains(database) || stops_all).then_some(Shortage::Memory))
            }
        }
    }

    pub(super) const fn new(shard: ShardId) -> Self {
        Self {
            shard,
            slots: Vec::new(),
            is_guessed: true,
            slot_runs: None,
            is_locked: false,
            shortage: None,
            full_databases: DatabaseSet::EMPTY,
            operations: Vec::new(),
            issued: Vec::new(),
            used: 0,
            work_bytes: 0,
            prepared: 0,
            answers: Vec::new(),
            must_reset: false,
            outbox: Vec::new(),
            sent: 0,
            awaited: VecDeque::new(),
            round_steps: 0,
            answered: 0,
        }
    }

    /// A copy without operations.
    pub(super) fn outline(&self) -> Self {
        Self { slots: self.slots.clone(), is_guessed: self.is_guessed, ..Self::new(self.shard) }
    }

    /// Its slots in the [coverage format](coverage). Slots are only ever added, so their number tells whether they have changed.
    pub(super) fn slot_runs(&mut self) -> Arc<[u8]> {
        self.slot_runs.take_if(|(count, _)| *count != self.slots.len());
        let (_, runs) = self.slot_runs.get_or_insert_with(|| {
            let mut sorted = self.slots.clone();
            sorted.sort_unstable();
            let mut runs = Vec::new();
            coverage::put(&mut runs, &SlotRuns::of(sorted));
            (self.slots.len(), runs.into())
        });
        Arc::clone(runs)
    }

    pub(super) const fn answer_bytes(&self) -> usize {
        self.answers.len()
    }

    /// How many operations and directives the participant has answered in all.
    pub const fn answered(&self) -> u32 {
        self.answered
    }

    /// The next piece of what the participant has to prepare before the next run.
    pub fn untried(&self) -> &[u8] {
        let last = self.awaited.partition_point(|(end, _)| *end < self.sent + PIECE_BYTES);
        &self.outbox[self.sent..self.awaited.get(last).map_or(self.outbox.len(), |(end, _)| *end)]
    }

    /// The write set to apply at commit.
    pub(super) fn work(&self) -> Vec<u8> {
        let mut work = Vec::with_capacity(self.work_bytes);
        (0..self.used)
            .filter(|index| self.is_work(*index))
            .for_each(|index| work.extend_from_slice(self.encoded(index)));
        work
    }

    pub(super) const fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Whether the current run's operations have at most this size, and no answer to any of them is needed.
    pub(super) fn has_only_unread(&self, bytes_max: usize) -> bool {
        let bytes = self.issued.get(self.used).map_or(self.operations.len(), |next| next.start);
        let is_unread = |issued: &Issued| issued.purpose == Purpose::Work;
        bytes <= bytes_max && self.issued[..self.used].iter().all(is_unread)
    }

    /// The index of the current run's next operation.
    pub(super) const fn next_index(&self) -> usize {
        self.used
    }

    pub(super) fn encoded(&self, index: usize) -> &[u8] {
        &self.operations[self.span(index)]
    }

    /// The participant's answer to an operation, encoded.
    pub(super) fn answer(&self, index: usize) -> Option<&[u8]> {
        (index < self.prepared).then(|| &self.answers[self.answer_start(index)..self.answer_start(index + 1)])
    }

    /// The size of the answers to the operations before this one.
    pub(super) fn answer_start(&self, index: usize) -> usize {
        if index < self.prepared { self.issued[index].answer_start } else { self.answers.len() }
    }

    fn span(&self, index: usize) -> std::ops::Range<usize> {
        self.issued[index].start..self.issued.get(index + 1).map_or(self.operations.len(), |next| next.start)
    }

    fn is_work(&self, index: usize) -> bool {
        self.issued[index].purpose != Purpose::Answer
    }

    /// Issues the current run's next operation.
    pub(super) fn issue(&mut self, encoded: &[u8], purpose: Purpose, predictor: &mut Predictor) -> &mut Issued {
        let index = self.used;
        if index < self.issued.len() && (self.issued[index].purpose != purpose || self.encoded(index) != encoded) {
            self.drop_unused(predictor);
        }
        if index == self.issued.len() {
            self.issued.push(Issued {
                start: self.operations.len(),
                purpose,
                growth: Growth::None,
                answer_start: 0,
                steps: OPERATION_STEPS_MIN,
                steps_max: None,
                is_seen: false,
                traits: OperationTraits::default(),
            });
            self.operations.extend_from_slice(encoded);
        }
        self.used += 1;
        self.work_bytes += if purpose == Purpose::Answer { 0 } else { encoded.len() };
        &mut self.issued[index]
    }

    /// Takes back the current run's last operation, and returns its size. It is kept in case it is issued again.
    pub(super) fn retract(&mut self) -> usize {
        self.used -= 1;
        let bytes = self.span(self.used).len();
        self.work_bytes -= if self.is_work(self.used) { bytes } else { 0 };
        bytes
    }

    /// Drops the operations that the current run has not issued. Their answers remain useful as guesses.
    fn drop_unused(&mut self, predictor: &mut Predictor) {
        for index in self.used..self.prepared {
            let answer = self.answer(index).unwrap_or_default();
            // After a refusal, the participant refuses everything.
            let is_refusal = matches!(
                OperationAnswer::decoded(answer),
                Some(
                    OperationAnswer::NoRoom
                        | OperationAnswer::TooLong { .. }
                        | OperationAnswer::Exceeds { .. }
                        | OperationAnswer::Failed
                )
            );
            if !is_refusal {
                predictor.remember(self.issued[index].traits, answer);
            }
            self.must_reset |= is_refusal || self.is_work(index);
        }
        if planted::is(Bug::DroppedWritesStay) {
            self.must_reset = false;
        }
        self.answers.truncate(self.answer_start(self.used));
        self.operations.truncate(self.issued[self.used].start);
        self.issued.truncate(self.used);
        self.prepared = self.prepared.min(self.used);
    }

    /// Empties the outbox.
    pub(super) fn begin_round(&mut self) {
        self.outbox.clear();
        self.awaited.clear();
        (self.sent, self.round_steps) = (0, 0);
    }

    /// Queues a `Fetch` or a `Collect`.
    pub(super) fn request_values(&mut self, directive: Directive<'_>) {
        directive.put(&mut self.outbox);
        self.awaited.push_back((self.outbox.len(), Awaited::Values));
    }

    /// Queues the current run's operations up to the last one whose answer is missing and needed.
    pub(super) fn request_answers(&mut self) {
        let mut unprepared = self.prepared..self.used;
        let Some(last) = unprepared.rfind(|index| self.issued[*index].purpose != Purpose::Work) else { return };
        if self.must_reset {
            Directive::Reset.put(&mut self.outbox);
            self.awaited.push_back((self.outbox.len(), Awaited::Repetition));
            for index in 0..self.prepared {
                if self.is_work(index) {
                    self.queue(index, Awaited::Repetition);
                }
            }
        }
        (self.prepared..=last).for_each(|index| self.queue(index, Awaited::Operation));
    }

    fn queue(&mut self, index: usize, awaited: Awaited) {
        let span = self.span(index);
        if let Some(steps_max) = self.issued[index].steps_max {
            Directive::Meter { steps_max }.put(&mut self.outbox);
        }
        self.outbox.extend_from_slice(&self.operations[span]);
        self.awaited.push_back((self.outbox.len(), awaited));
    }

    /// Takes the answers to a prefix of [`untried`](Self::untried). `own` is the index of this part.
    pub(super) fn take_answers(&mut self, own: usize, mut rest: &[u8], predictor: &mut Predictor) {
        let before = self.prepared;
        self.answers.reserve(rest.len());
        while let Some(&(end, awaited)) = self.awaited.front() {
            let report = take_if_present::<PrepareReport<'_>>(&mut rest);
            let start = rest;
            if let Some(PrepareReport::Collected { values, next }) = report {
                predictor.copies.take_collected(own, values, next);
            } else {
                let Some(answer) = OperationAnswer::take(&mut rest) else { break };
                match (awaited, Directive::decoded(&self.outbox[self.sent..end])) {
                    (Awaited::Operation, _) => {
                        self.store_answer(&start[..start.len() - rest.len()], report, predictor);
                    }
                    (Awaited::Values, Some(Directive::Fetch { database, key, .. })) => {
                        predictor.copies.take_fetched(database, key, answer);
                    }
                    _ => {}
                }
            }
            self.awaited.pop_front();
            (self.sent, self.answered) = (end, self.answered + 1);
        }
        // The request has probably exceeded a limit, which the next run will notice. If not, that run queues the rest again.
        let Some(last) = self.issued[before..self.prepared].last() else { return };
        if last.steps_max.is_some_and(|most| self.round_steps > most.into()) || self.answers.len() > ANSWER_BYTES_MAX {
            self.begin_round();
        }
    }

    fn store_answer(&mut self, answer: &[u8], report: Option<PrepareReport<'_>>, predictor: &mut Predictor) {
        let issued = &mut self.issued[self.prepared];
        issued.answer_start = self.answers.len();
        if let Some(PrepareReport::Cost { steps }) = report {
            issued.steps = steps.max(OPERATION_STEPS_MIN);
            self.round_steps += u64::from(steps);
        }
        predictor.learn(issued.traits, answer);
        self.answers.extend_from_slice(answer);
        (self.prepared, self.must_reset) = (self.prepared + 1, false);
    }
}
