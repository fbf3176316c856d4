//! The two-phase commit coordinator. It retries a transaction until it is decided, and resends the commit until every participant has
//! applied its write set.
//!
//! Invariants:
//! - Only an applied `Decide` commits, and an attempt whose `Decide` is in the log is never aborted.
//! - A lock is aborted (`Withdraw`) only if the state has no commit decision for it, and none can still be applied.

use std::collections::{BTreeMap, BTreeSet};

use super::attempt::{Approach, AttemptFate, TxnAttempt, TxnRequest};
use super::participant::Participant;
use super::{Addressee, PATIENCE, TxnAction, TxnActions, TxnContext, TxnCounts, time_for};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::txn::{LockDecision, LockName, TxnBody, TxnMessage, TxnStep};
use crate::protocol::script::calls_max;
use crate::protocol::wire::Wire;
use crate::topology::{ShardId, Slot, SlotLocation};

/// The most transactions that a shard coordinates concurrently.
const REQUESTS_MAX: usize = 200_000;
/// Limits on the number and total size of a shard's stored commit decisions.
const DECISIONS_MAX: usize = 10_000;
const DECISION_BYTES_MAX: usize = 256 << 20;

/// A shard leader's in-memory state as coordinator.
#[derive(Debug, Default)]
pub struct Coordinator {
    pub counts: TxnCounts,
    arrivals: Vec<TxnRequest>,
    attempts: BTreeMap<u64, TxnAttempt>,
    last_attempt: u64,
    /// Transactions that restart at the next tick.
    paused: Vec<(TxnRequest, Approach)>,
    /// When each unacknowledged commit is resent, by participant and lock.
    unfinished: BTreeMap<(ShardId, u64), Moment>,
    /// Acknowledged decisions, encoded for the next `Forget` entry.
    finished: Vec<u8>,
    /// Slot locations that are newer than the catalog.
    moved: BTreeMap<Slot, SlotLocation>,
    /// Shards that made an attempt time out and have sent nothing since.
    silent: BTreeSet<ShardId>,
    /// An upper bound (exclusive) on all timestamps given to scripts.
    date_us: u64,
}

/// The latest known owner of a slot.
fn owner_of(slot: Slot, moved: &BTreeMap<Slot, SlotLocation>, context: &TxnContext<'_>) -> ShardId {
    if context.keyspace.owns(slot).is_some() {
        return context.shard;
    }
    let range = context.catalog.range_of(slot);
    let heard = moved.get(&slot).copied().into_iter().chain(context.keyspace.location(slot));
    heard.filter(|it| it.epoch > range.epoch).max_by_key(|it| it.epoch).map_or(range.owner, |it| it.owner)
}

impl Coordinator {
    pub const fn has_arrivals(&self) -> bool {
        !self.arrivals.is_empty()
    }

    pub fn is_busy(&self) -> bool {
        self.has_begun_any() || !self.finished.is_empty()
    }

    /// Whether a transaction is in progress, or a participant has not acknowledged its commit yet.
    pub fn has_begun_any(&self) -> bool {
        !(self.attempts.is_empty() && self.paused.is_empty() && self.unfinished.is_empty())
    }

    pub fn note_heard(&mut self, shard: ShardId) {
        self.silent.remove(&shard);
    }

    /// Drops all state except the counters. Transactions whose decision is in the log are answered when it is applied.
    pub fn reset(&mut self, actions: &mut TxnActions) {
        let Self { counts, last_attempt, date_us, arrivals, attempts, paused, .. } = std::mem::take(self);
        *self = Self { counts, last_attempt, date_us, ..Self::default() };
        let undecided = attempts.into_values().filter(|attempt| !attempt.is_deciding).map(|attempt| attempt.request);
        let requests = undecided.chain(arrivals).chain(paused.into_iter().map(|(request, _)| request));
        requests.for_each(|request| actions.refuse(request.ticket, RefusalReason::NotLeader));
    }

    /// Takes over the decisions of earlier leaders.
    pub fn inherit(&mut self, context: &TxnContext<'_>) {
        self.unfinished = context.keyspace.ledger().decisions().keys().map(|lock| (*lock, context.now)).collect();
    }

    pub fn arrive(&mut self, request: TxnRequest) {
        self.arrivals.push(request);
    }

    pub fn begin_arrivals(&mut self, context: &TxnContext<'_>, own: &mut Participant, actions: &mut TxnActions) {
        let ledger = context.keyspace.ledger();
        let is_full = ledger.decisions().len() >= DECISIONS_MAX || ledger.decision_bytes() >= DECISION_BYTES_MAX;
        for request in std::mem::take(&mut self.arrivals) {
            if is_full || self.attempts.len() + self.paused.len() >= REQUESTS_MAX {
                actions.refuse(request.ticket, RefusalReason::Busy);
            } else {
                self.begin(request, Approach::AT_ONCE, context, own, actions);
            }
        }
    }

    fn begin(
        &mut self,
        mut request: TxnRequest,
        approach: Approach,
        context: &TxnContext<'_>,
        own: &mut Participant,
        actions: &mut TxnActions,
    ) {
        let record = request.start.slots[0];
        if context.now >= request.deadline {
            let is_silent = approach.first.is_some_and(|shard| self.silent.contains(&shard));
            let reason = if is_silent { RefusalReason::ShardSilent } else { RefusalReason::Locked };
            return actions.refuse(request.ticket, reason);
        }
        if context.keyspace.owns(record).is_none() {
            return actions.0.push(TxnAction::Elsewhere(request.ticket, record, request.deadline));
        }
        // Rate limiters use the time as a unique member, so each script gets its own microsecond.
        request.start.date_us = self.date_us.max(context.date_ms * 1000);
        self.date_us = request.start.date_us + calls_max(&request.start.body) as u64;
        self.last_attempt += 1;
        let name = LockName { coordinator: context.shard, term: context.term, attempt: self.last_attempt, part: 0 };
        let mut attempt = TxnAttempt::new(name, request, approach, context.keyspace.level(), &|slot| {
            owner_of(slot, &self.moved, context)
        });
        let silent = attempt.needs().map(|(shard, _)| shard).find(|shard| self.silent.contains(shard));
        // Start with a shard that is likely to block, since locking the others first would be wasted.
        let contended = attempt.needs().next().filter(|(_, slots)| !own.is_free(slots)).map(|(shard, _)| shard);
        attempt.approach.first = silent.or(approach.first).or(contended);
        self.attempts.insert(name.attempt, attempt);
        self.advance(name.attempt, context, own, actions);
    }

    fn advance(&mut self, number: u64, context: &TxnContext<'_>, own: &mut Participant, actions: &mut TxnActions) {
        let Some(attempt) = self.attempts.get_mut(&number).filter(|attempt| !attempt.is_deciding) else { return };
        if context.now >= attempt.request.deadline {
            let attempt = self.give_up(number, actions);
            return actions.refuse(attempt.request.ticket, attempt.cause_of_timeout(context.now));
        }
        attempt.advance(context, &|slot| owner_of(slot, &self.moved, context), actions);
        if attempt.is_deciding {
            let here = attempt.locks().filter(|(shard, ..)| *shard == context.shard);
            here.filter_map(|(.., lock)| lock).for_each(|lock| _ = own.end(lock));
        }
    }

    fn give_up(&mut self, number: u64, actions: &mut TxnActions) -> TxnAttempt {
        let attempt = self.attempts.remove(&number).expect("it was there a moment ago");
        attempt.locks().for_each(|(shard, name, _)| actions.send(shard, Addressee::Leader, TxnBody::Withdraw { name }));
        attempt
    }

    /// Aborts an attempt. Returns its request, including the slots that it discovered, and the strategy for the retry.
    fn fail(&mut self, number: u64, first: ShardId, actions: &mut TxnActions) -> (TxnRequest, Approach) {
        let attempt = self.give_up(number, actions);
        let slots = attempt.needs().flat_map(|(_, slots)| slots).copied().collect();
        let TxnAttempt { mut request, approach, .. } = attempt;
        request.start.slots = slots;
        self.counts.restarts += 1;
        // Raise the timeout: with slow links or disks, every lock looks overdue and every shard unresponsive.
        (request, Approach { first: Some(first), patience: approach.patience + PATIENCE / 2 })
    }

    /// Handles a message from a participant.
    pub fn hear(
        &mut self,
        message: &TxnMessage<'_>,
        context: &TxnContext<'_>,
        own: &mut Participant,
        actions: &mut TxnActions,
    ) {
        let shard = message.from;
        let name = match message.body {
            TxnBody::Finished { lock } => return self.forget(shard, lock),
            TxnBody::DiskFull { name } if self.runs(name, context) && !self.attempts[&name.attempt].is_deciding => {
                let attempt = self.give_up(name.attempt, actions);
                return actions.refuse(attempt.request.ticket, RefusalReason::DiskFull);
            }
            TxnBody::Tried { name, lock, .. } | TxnBody::Ask { name, lock } if !self.runs(name, context) => {
                return self.answer_about(name, lock, message, context, actions);
            }
            TxnBody::Tried { name, .. } | TxnBody::Waiting { name } | TxnBody::Refused { name, .. } => name,
            _ => return,
        };
        let Some(attempt) = self.attempts.get_mut(&name.attempt).filter(|_| name.term == context.term) else { return };
        let could_wait = attempt.could_wait(name.part as usize);
        if attempt.hear(shard, name.part as usize, message.body) == AttemptFate::GoesOn {
            return self.advance(name.attempt, context, own, actions);
        }
        let mut is_news = false;
        if let TxnBody::Refused { moved: Some(moved), .. } = message.body
            && self.moved.get(&moved.slot).is_none_or(|known| known.epoch < moved.epoch)
        {
            self.moved.insert(moved.slot, moved);
            is_news = true;
        }
        let (request, approach) = self.fail(name.attempt, shard, actions);
        if could_wait && !is_news {
            // A slot is migrating, or the shard is at capacity.
            self.paused.push((request, approach));
        } else {
            self.begin(request, approach, context, own, actions);
        }
    }

    fn runs(&self, name: LockName, context: &TxnContext<'_>) -> bool {
        let attempt = self.attempts.get(&name.attempt).filter(|_| name.term == context.term);
        if planted::is(Bug::AbortedWhileDeciding) {
            return attempt.is_some_and(|attempt| !attempt.is_deciding);
        }
        attempt.is_some()
    }

    /// Resolves a participant's in-doubt lock, whose attempt is not running here. Without a decision, it is aborted (presumed abort).
    fn answer_about(
        &mut self,
        name: LockName,
        lock: u64,
        message: &TxnMessage<'_>,
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let (shard, asker) = (message.from, Addressee::Replica(message.replica));
        // A later leader may be running it, or have decided it.
        let mut is_later = name.term > context.term;
        if planted::is(Bug::AbortedByStaleLeader) {
            is_later = false;
        }
        // If there is a commit decision, `tick` keeps resending it.
        if !is_later && !context.keyspace.ledger().decisions().contains_key(&(shard, lock)) {
            actions.send(shard, asker, TxnBody::Withdraw { name });
        }
    }

    /// Called when an attempt's `Decide` has been applied, whatever its outcome.
    pub fn decided(&mut self, number: u64, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let Some(attempt) = self.attempts.remove(&number) else { return };
        self.counts.decided += 1;
        self.counts.took += context.now.since(attempt.request.came);
        for (shard, name, lock) in attempt.locks().filter(|(shard, ..)| *shard != context.shard) {
            if !lock.is_some_and(|lock| self.tell(shard, lock, Addressee::Leader, context, actions)) {
                actions.send(shard, Addressee::Leader, TxnBody::Withdraw { name });
            }
        }
    }

    /// Sends the commit for a lock, with its write set. Returns `false` if there is no decision for the lock.
    fn tell(
        &mut self,
        shard: ShardId,
        lock: u64,
        to: Addressee,
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) -> bool {
        let Some(work) = context.keyspace.ledger().decisions().get(&(shard, lock)) else { return false };
        actions.send(shard, to, TxnBody::Finish { lock, work });
        self.unfinished.insert((shard, lock), context.repeat_at() + time_for(work.len()) * 3);
        if planted::is(Bug::DecisionForgottenEarly) {
            self.forget(shard, lock);
        }
        true
    }

    fn forget(&mut self, shard: ShardId, lock: u64) {
        if self.unfinished.remove(&(shard, lock)).is_some() {
            LockDecision::There { shard, lock, work: &[] }.put(&mut self.finished);
        }
    }

    pub fn tick(&mut self, context: &TxnContext<'_>, own: &mut Participant, actions: &mut TxnActions) {
        let mut again = std::mem::take(&mut self.paused);
        let running = self.attempts.iter().filter(|(_, attempt)| !attempt.is_deciding);
        for number in running.map(|(number, _)| *number).collect::<Vec<_>>() {
            let attempt = self.attempts.get_mut(&number).expect("only itself ends an attempt");
            match attempt.repeat(context, &|slot| owner_of(slot, &self.moved, context), actions) {
                AttemptFate::GoesOn => self.advance(number, context, own, actions),
                AttemptFate::Fails(shard) => {
                    self.silent.insert(shard);
                    again.push(self.fail(number, shard, actions));
                }
            }
        }
        again.into_iter().for_each(|(request, approach)| self.begin(request, approach, context, own, actions));
        let due = self.unfinished.iter().filter(|(_, at)| **at <= context.now);
        for (shard, lock) in due.map(|(lock, _)| *lock).collect::<Vec<_>>() {
            if context.is_retired(shard) || !self.tell(shard, lock, Addressee::All, context, actions) {
                self.forget(shard, lock);
            }
        }
        if !self.finished.is_empty() {
            actions.log(TxnStep::Forget { decisions: &std::mem::take(&mut self.finished) }, None);
        }
        self.moved.retain(|slot, moved| moved.epoch > context.catalog.range_of(*slot).epoch);
    }
}
