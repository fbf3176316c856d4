//! One attempt at a cross-shard transaction: the prepare phase of two-phase commit, which acquires locks until there is a reply to log.
//!
//! The first attempt requests all locks in parallel and waits for none. After a refusal, the next attempt starts with the shard that
//! refused, and continues in shard ID order.
//!
//! Invariant (deadlock freedom): an attempt waits for a lock only if all locks that it holds or has requested are in shards with lower IDs.

use std::time::Duration;

use super::super::answers::Ticket;
use super::{Addressee, PATIENCE, TxnActions, TxnContext, time_for};
use crate::keyspace::{Execution, ExecutionStart};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::txn::{LockDecision, LockName, SlotList, TxnBody, TxnStep};
use crate::protocol::script::may_have_calls;
use crate::protocol::wire::Wire;
use crate::topology::{Level, ShardId, Slot};

/// Operations up to this size are piggybacked on the lock request, which is resent while it waits.
const FIRST_BYTES_MAX: usize = 16 << 10;
/// The longest resend interval, whatever the round-trip time: a participant drops a queued lock request that is not renewed.
const REPEAT_MAX: Duration = Duration::from_millis(200);

/// A client's request, over all its attempts.
#[derive(Debug)]
pub struct TxnRequest {
    /// The request's identity, which stays the same in every retry.
    pub identity: Identity,
    pub ticket: Ticket,
    /// When the request arrived.
    pub came: Moment,
    /// No commit decision is made after this time.
    pub deadline: Moment,
    /// The input of the execution. Slots that an attempt discovers are added to it.
    pub start: ExecutionStart,
}

/// The locking strategy of an attempt.
#[derive(Clone, Copy, Debug)]
pub struct Approach {
    /// The shard to lock first. `None` locks all shards in parallel.
    pub first: Option<ShardId>,
    /// How long the attempt keeps its locks while it waits for an unresponsive shard or an overdue lock.
    pub patience: Duration,
}

impl Approach {
    pub const AT_ONCE: Self = Self { first: None, patience: PATIENCE };
}

/// The progress of one part of the transaction.
#[derive(Clone, Copy, Debug, Default)]
struct PartProgress {
    lock: Option<u64>,
    inquiry: Option<Inquiry>,
}

/// An unanswered message to a participant.
#[derive(Clone, Copy, Debug)]
struct Inquiry {
    patience_ms: u32,
    repeat_at: Moment,
    /// When a response from the shard became due.
    silent_since: Option<Moment>,
}

/// The coordinator's state for one attempt.
#[derive(Debug)]
pub struct TxnAttempt {
    pub request: TxnRequest,
    pub approach: Approach,
    /// Whether its commit decision has been proposed. From then on it is never aborted.
    pub is_deciding: bool,
    name: LockName,
    execution: Execution,
    /// How many parts were known from the start.
    declared: usize,
    parts: Vec<PartProgress>,
    has_run: bool,
    /// When it first sent further operations to a shard whose lock it held.
    working_since: Option<Moment>,
    reply: Option<Vec<u8>>,
}

/// Whether an attempt can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFate {
    GoesOn,
    /// The attempt failed. The next one starts with this shard.
    Fails(ShardId),
}

impl TxnAttempt {
    pub fn new(
        name: LockName,
        request: TxnRequest,
        approach: Approach,
        level: Level,
        owner: &dyn Fn(Slot) -> ShardId,
    ) -> Self {
        let execution = Execution::new(vec![request.start.clone()], level, owner);
        let (declared, parts) = (execution.parts().len(), Vec::new());
        Self {
            request,
            approach,
            is_deciding: false,
            name,
            execution,
            declared,
            parts,
            has_run: false,
            working_since: None,
            reply: None,
        }
    }

    /// The shards and slots that it needs so far.
    pub fn needs(&self) -> impl Iterator<Item = (ShardId, &[Slot])> {
        self.execution.parts().iter().map(|part| (part.shard, &part.slots[..]))
    }

    /// The locks that it holds or has requested: the shard, the lock's name, and the lock's number once granted.
    pub fn locks(&self) -> impl Iterator<Item = (ShardId, LockName, Option<u64>)> {
        let asked = self.parts.iter().enumerate().filter(|(_, it)| it.lock.is_some() || it.inquiry.is_some());
        asked.map(|(part, it)| (self.execution.parts()[part].shard, self.name_of(part), it.lock))
    }

    /// Whether a part's lock request may wait without limit, so that a refusal cannot be due to lock ordering.
    pub fn could_wait(&self, part: usize) -> bool {
        self.parts.get(part).and_then(|it| it.inquiry).is_some_and(|inquiry| inquiry.patience_ms == u32::MAX)
    }

    /// What the request spent most of its time on, when its deadline has passed.
    pub fn cause_of_timeout(&self, now: Moment) -> RefusalReason {
        let is_long = |since: Moment| now.since(since) >= now.since(self.request.came) / 2;
        let mut silences = self.parts.iter().filter_map(|part| part.inquiry?.silent_since);
        if silences.any(is_long) {
            RefusalReason::ShardSilent
        } else if self.working_since.is_some_and(is_long) {
            RefusalReason::RoundTrips
        } else if self.has_run {
            RefusalReason::Locked
        } else {
            RefusalReason::Busy
        }
    }

    const fn name_of(&self, part: usize) -> LockName {
        LockName { part: part as u32, ..self.name }
    }

    /// Sends the next lock or prepare requests. When none are left, logs the commit decision.
    pub fn advance(&mut self, context: &TxnContext<'_>, owner: &dyn Fn(Slot) -> ShardId, actions: &mut TxnActions) {
        while !self.is_deciding && self.parts.iter().all(|part| part.inquiry.is_none()) {
            if self.has_run && self.ask_next(context, actions) {
                return;
            }
            if let Some(reply) = self.reply.take() {
                return self.decide(&reply, actions);
            }
            if !context.may_run_scripts && may_have_calls(&self.request.start.body) {
                return;
            }
            (self.reply, self.has_run) =
                (self.execution.run(context.keyspace, owner).and_then(|mut it| it.pop()), true);
            self.parts.resize(self.execution.parts().len(), PartProgress::default());
            if self.reply.is_none() && !(0..self.parts.len()).any(|part| self.is_wanting(part)) {
                // A participant's result has the wrong type. The deadline will end the attempt.
                return;
            }
        }
    }

    fn is_wanting(&self, part: usize) -> bool {
        self.parts[part].lock.is_none() || self.reply.is_none() && !self.execution.parts()[part].untried().is_empty()
    }

    /// Returns whether it sent a request.
    fn ask_next(&mut self, context: &TxnContext<'_>, actions: &mut TxnActions) -> bool {
        let shard_of = |part: usize| self.execution.parts()[part].shard;
        let unlocked = (0..self.declared).filter(|part| self.parts[*part].lock.is_none());
        let next = self
            .approach
            .first
            .and_then(|first| unlocked.min_by_key(|part| (shard_of(*part) != first, shard_of(*part))));
        if let Some(part) = next {
            let patience_ms = match self.locks().map(|(shard, ..)| shard).max() {
                None => u32::MAX,
                Some(_) if planted::is(Bug::LocksInAnyOrder) => u32::MAX,
                Some(highest) if highest < shard_of(part) => self.approach.patience.as_millis() as u32,
                Some(_) => 0,
            };
            self.ask(part, patience_ms, Addressee::Leader, context, actions);
            return true;
        }
        let wanting: Vec<usize> = (0..self.parts.len()).filter(|part| self.is_wanting(*part)).collect();
        wanting.iter().for_each(|part| self.ask(*part, 0, Addressee::Leader, context, actions));
        !wanting.is_empty()
    }

    fn ask(
        &mut self,
        part: usize,
        patience_ms: u32,
        to: Addressee,
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let (of, name, mut room) = (&self.execution.parts()[part], self.name_of(part), Vec::new());
        let (progress, untried) = (&mut self.parts[part], of.untried());
        let operations = if progress.lock.is_some() || untried.len() <= FIRST_BYTES_MAX { untried } else { &[] };
        let body = match progress.lock {
            Some(lock) => TxnBody::Try { name, lock, from: of.answered(), operations },
            None => TxnBody::Lock { name, slots: SlotList::new(&of.slots, &mut room), patience_ms, operations },
        };
        actions.send(of.shard, to, body);
        self.working_since = self.working_since.or(progress.lock.map(|_| context.now));
        let sending = time_for(operations.len()) + self.execution.patience();
        let answer_due = context.now + sending + context.round_trip * 3;
        let silent_since = progress.inquiry.and_then(|before| before.silent_since).or(Some(answer_due));
        let repeat_at = context.repeat_at().min(context.now + REPEAT_MAX) + sending;
        progress.inquiry = Some(Inquiry { patience_ms, repeat_at, silent_since });
    }

    /// Handles a participant's response for one part.
    pub fn hear(&mut self, shard: ShardId, part: usize, body: TxnBody<'_>) -> AttemptFate {
        let Some(progress) = self.parts.get_mut(part).filter(|_| !self.is_deciding) else { return AttemptFate::GoesOn };
        let Some(inquiry) = &mut progress.inquiry else { return AttemptFate::GoesOn };
        match body {
            TxnBody::Waiting { .. } => inquiry.silent_since = None,
            TxnBody::Tried { lock, .. } if progress.lock.is_some_and(|known| known != lock) => {
                return AttemptFate::Fails(shard);
            }
            TxnBody::Tried { lock, from, shortage, answers, .. } if from == self.execution.parts()[part].answered() => {
                *progress = PartProgress { lock: Some(lock), inquiry: None };
                self.execution.take_answers(part, shortage, answers);
            }
            TxnBody::Refused { .. } => return AttemptFate::Fails(shard),
            _ => {}
        }
        AttemptFate::GoesOn
    }

    /// Resends unanswered requests.
    pub fn repeat(
        &mut self,
        context: &TxnContext<'_>,
        owner: &dyn Fn(Slot) -> ShardId,
        actions: &mut TxnActions,
    ) -> AttemptFate {
        let (now, holds_others) = (context.now, self.locks().nth(1).is_some());
        for part in 0..self.parts.len() {
            let Some(inquiry) = self.parts[part].inquiry.filter(|inquiry| inquiry.repeat_at <= now) else {
                continue;
            };
            let of = &self.execution.parts()[part];
            let is_silent = inquiry.silent_since.is_some_and(|since| now.since(since) >= self.approach.patience);
            // Release the locks, or clients of the other slots would wait for a shard that they do not use.
            if is_silent && holds_others || owner(of.slots[0]) != of.shard {
                return AttemptFate::Fails(of.shard);
            }
            let to = if inquiry.silent_since.is_some() { Addressee::All } else { Addressee::Leader };
            self.ask(part, inquiry.patience_ms, to, context, actions);
        }
        AttemptFate::GoesOn
    }

    fn decide(&mut self, reply: &[u8], actions: &mut TxnActions) {
        let mut decisions = Vec::new();
        for (shard, name, lock) in self.locks() {
            let (lock, work) = (lock.expect("all parts are locked"), self.execution.work(name.part as usize));
            if shard == self.name.coordinator {
                LockDecision::Here { lock, work: &work }.put(&mut decisions);
            } else if !work.is_empty() {
                LockDecision::There { shard, lock, work: &work }.put(&mut decisions);
            }
        }
        let TxnRequest { identity, ticket, deadline, .. } = self.request;
        let (attempt, slot) = (self.name.attempt, self.request.start.slots[0]);
        actions
            .log(TxnStep::Decide { attempt, identity, slot, reply, decisions: &decisions }, Some((ticket, deadline)));
        self.is_deciding = true;
    }
}
