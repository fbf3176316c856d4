//! One attempt at a group of cross-shard transactions: the prepare phase of two-phase commit, which locks until there are replies to log.
//!
//! The first attempt requests all locks in parallel and waits for none. After a refusal, the next attempt starts with the shard that
//! refused, and continues in shard ID order.
//!
//! Invariant (deadlock freedom): an attempt waits for a lock only if all locks that it holds or has requested are in shards with lower IDs.

use std::time::Duration;

use super::super::answers::Ticket;
use super::batch::Batch;
use super::cover::Cover;
use super::fork::{ForkWait, ForkedStep, TxnFork};
use super::queue::Group;
use super::turn::Turn;
use super::{Addressee, PATIENCE, QUOTA_MARK, TIMES_MARK, TxnAction, TxnActions, TxnContext, time_for};
use crate::keyspace::{Execution, ExecutionStart, Experience, ForkedRun, LockTimes, SourcePin};
use crate::net::Moment;
use crate::node::memory::permits::{COPIES, CROSS_SHARD_COPIES, Permit};
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::txn::batch::Pace;
use crate::protocol::internal::txn::{DecidedWrite, LockDecision, LockName, SlotList, TxnBody, TxnStep};
use crate::protocol::script::may_have_calls;
use crate::protocol::wire::Wire;
use crate::topology::catalog::SlotOwners;
use crate::topology::{DatabaseSet, ShardId, Slot};

/// An attempt with more rounds is slow by itself, and would hold its locks until the longest deadline. So it gets no extra time.
const DELAYED_ROUNDS_MAX: u32 = 128;

/// How long a group is retried because its keys expire between the times of its locks. It ends the retries if clocks are far apart.
const STRADDLING_MAX: Duration = Duration::from_millis(250);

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
    /// The script sources that it refers to by their hashes.
    pub sources: Vec<SourcePin>,
    /// Covers all copies of the request on this node, until it is decided.
    pub permit: Permit,
    /// Whether an earlier copy of the request may have been decided.
    pub is_retry: bool,
    /// Whether it is so quick that it may share a group with requests that it does not conflict with.
    pub is_light: bool,
    /// Whether it may have caused a group to fail, so that it joins no other.
    pub(super) is_alone: bool,
    /// Whether it shares a group only with requests for the same shards.
    pub(super) is_separate: bool,
    /// Its place in the order of arrival.
    pub(super) number: u64,
    /// The strategy of a group that it is the first member of.
    pub(super) approach: Approach,
    /// The slots that it is known to need, if `start` also has guessed ones, or those of later items.
    pub(super) sure_slots: Option<Vec<Slot>>,
    /// Shards where a full disk or a stuck slot has held up one of its attempts. Its guesses avoid them.
    pub(super) avoided_shards: Vec<ShardId>,
    pub(super) batch: Option<Box<Batch>>,
    /// Set once one of its attempts has been refused for lack of memory.
    pub(super) turn: Option<Turn>,
}

impl TxnRequest {
    pub fn new(identity: Identity, ticket: Ticket, came: Moment, deadline: Moment, mut start: ExecutionStart) -> Self {
        let batch = Batch::of(&mut start).map(Box::new);
        let approach = Approach::AT_ONCE;
        Self {
            identity,
            ticket,
            came,
            deadline,
            start,
            sources: Vec::new(),
            permit: Permit::default(),
            is_retry: false,
            is_light: false,
            is_alone: false,
            is_separate: false,
            number: 0,
            approach,
            sure_slots: batch.as_ref().map(|batch| batch.first_slots().into()),
            batch,
            avoided_shards: Vec::new(),
            turn: None,
        }
    }

    /// Whether it is known to need a slot of this shard.
    pub(super) fn needs(&self, shard: ShardId, owner: &dyn Fn(Slot) -> ShardId) -> bool {
        self.sure_slots.as_ref().unwrap_or(&self.start.slots).iter().any(|slot| owner(*slot) == shard)
    }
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
    pub group: Group,
    /// Former members that the execution has left for a later group.
    pub deferred: Vec<TxnRequest>,
    pub approach: Approach,
    /// The earliest deadline of its members.
    pub deadline: Moment,
    /// Whether its commit decision has been proposed. From then on it is never aborted.
    pub is_deciding: bool,
    /// Whether its members have been answered from an applied `DecideGroup`.
    pub is_answered: bool,
    name: LockName,
    execution: Execution,
    /// Set while a run is on a fork.
    fork: Option<ForkWait>,
    /// When slow commands were last known to delay it, here or on another shard.
    delayed_at: Option<Moment>,
    has_scripts: bool,
    /// How many parts were known from the start.
    declared: usize,
    parts: Vec<PartProgress>,
    has_run: bool,
    /// When it first sent further operations to a shard whose lock it held.
    working_since: Option<Moment>,
    replies: Option<Vec<Vec<u8>>>,
    /// The length of its members, which have permits of their own.
    request_bytes: usize,
    cover: Cover,
    times: LockTimes,
}

/// An attempt has been refused a permit on its coordinator's node.
#[derive(Debug)]
pub struct NoPermit;

/// Whether an attempt can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFate {
    GoesOn,
    /// The attempt failed. The next one starts with this shard.
    Fails(ShardId),
}

impl TxnAttempt {
    /// `group` must not be empty.
    pub fn new(
        name: LockName,
        group: Group,
        approach: Approach,
        experience: &Experience,
        owner: &dyn Fn(Slot) -> ShardId,
    ) -> Self {
        let mut starts = Vec::new();
        let mut batches = Vec::new();
        for member in &group.members {
            batches.extend(member.is_batch().then(|| starts.len()..starts.len() + member.item_count()));
            member.put_starts(&mut starts);
        }
        starts[0].slots.extend(&group.discovered);
        let has_scripts = starts.iter().any(|start| may_have_calls(&start.body));
        let mut execution = Execution::new(starts, owner);
        if has_scripts {
            execution.draw_on(experience);
        }
        batches.into_iter().for_each(|items| execution.mark_batch(items));
        group.members.iter().flat_map(|member| &member.avoided_shards).for_each(|shard| execution.avoid(*shard));
        Self {
            deadline: group.members.iter().map(|member| member.deadline).min().unwrap_or_default(),
            request_bytes: group.members.iter().map(|member| member.start.body.len()).sum(),
            cover: Cover::default(),
            times: LockTimes::NONE,
            group,
            deferred: Vec::new(),
            approach,
            is_deciding: false,
            is_answered: false,
            name,
            declared: execution.parts().len(),
            execution,
            fork: None,
            delayed_at: None,
            has_scripts,
            parts: Vec::new(),
            has_run: false,
            working_since: None,
            replies: None,
        }
    }

    pub const fn name(&self) -> LockName {
        self.name
    }

    /// The size of its operations and their answers so far.
    pub fn traffic_bytes(&self) -> usize {
        self.execution.traffic_bytes()
    }

    /// What the coordinator must cover if the attempt has so much traffic. It has more copies of each byte than a participant.
    pub const fn own_bytes(&self, traffic_bytes: usize) -> usize {
        traffic_bytes.saturating_sub(self.request_bytes) * CROSS_SHARD_COPIES as usize / COPIES as usize
    }

    /// Covers its traffic (M18). A retry claims what the refused attempt had reached, so that it waits without taking any lock.
    fn take_permits(&mut self, context: &TxnContext<'_>) -> Result<(), NoPermit> {
        let bytes = self.own_bytes(self.traffic_bytes().max(self.group.expected_bytes));
        if self.cover.extend_to(bytes, self.name, context) { Ok(()) } else { Err(NoPermit) }
    }

    /// How many of its finished members and items have a write set.
    pub const fn writers(&self) -> u64 {
        self.execution.writers()
    }

    /// Keeps guessed keys from tying the attempt to a shard that does not answer.
    pub fn avoid(&mut self, shard: ShardId) {
        self.execution.avoid(shard);
    }

    /// The slots that the next attempt should lock from the start. The first member's record slot stays first.
    pub fn slots(&self, with_guessed: bool) -> Vec<Slot> {
        let parts = self.execution.parts().iter().filter(|part| with_guessed || !part.is_guessed);
        let record = self.group.members[0].start.slots[0];
        let others = parts.flat_map(|part| &part.slots).copied().filter(|slot| *slot != record);
        std::iter::once(record).chain(others).collect()
    }

    /// Notes that a shard cannot lock a part soon. Returns whether a retry may do without the shard, because only a guess of this attempt
    /// or an earlier one may have led there. That happens at most once for each member and shard.
    pub fn avoid_next_time(&mut self, shard: ShardId, part: usize, owner: &dyn Fn(Slot) -> ShardId) -> bool {
        let is_guessed = self.execution.parts().get(part).is_some_and(|it| it.is_guessed);
        let (may_be_guess, mut is_news) = (is_guessed || self.group.has_bystander(shard, owner), false);
        for member in &mut self.group.members {
            if may_be_guess && !member.needs(shard, owner) && !member.avoided_shards.contains(&shard) {
                member.avoided_shards.push(shard);
                is_news = true;
            }
        }
        is_news
    }

    /// Whether it needs slots that it did not start with.
    pub fn has_discovered(&self) -> bool {
        self.execution.parts().len() > self.declared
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

    /// Whether a part has its lock, so that a refusal is not due to lock ordering either.
    pub fn has_lock(&self, part: usize) -> bool {
        self.parts.get(part).is_some_and(|it| it.lock.is_some())
    }

    pub fn holds_any_lock(&self) -> bool {
        self.parts.iter().any(|part| part.lock.is_some())
    }

    /// What a member that arrived at `came` spent most of its time on, when its deadline has passed.
    pub fn cause_of_timeout(&self, came: Moment, now: Moment) -> RefusalReason {
        let is_long = |since: Moment| now.since(since) >= now.since(came) / 2;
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
    pub fn advance(
        &mut self,
        context: &TxnContext<'_>,
        owner: &dyn Fn(Slot) -> ShardId,
        moved: impl Iterator<Item = Slot>,
        actions: &mut TxnActions,
    ) -> Result<(), NoPermit> {
        while !self.is_deciding && self.fork.is_none() && !self.needs_split() {
            self.take_permits(context)?;
            if self.parts.iter().any(|part| part.inquiry.is_some()) || self.has_run && self.ask_next(context, actions) {
                break;
            }
            if let Some(replies) = self.replies.take() {
                self.decide(replies, actions);
                break;
            }
            if !context.may_run_scripts && self.has_scripts {
                break;
            }
            if !self.has_scripts && self.execution.next_steps() >= context.slow_steps {
                // If another slot has just moved, its former owner will say so.
                let owners = SlotOwners::new(context.catalog, moved.map(|slot| (slot, owner(slot))).collect());
                let run = Box::new(self.execution.fork(context.keyspace, owners));
                let step = ForkedStep::Run { attempt: self.name.attempt, run };
                let fork = TxnFork::new(step, self.fork.insert(ForkWait::new(context.now)));
                actions.0.push(TxnAction::Fork(
                    fork.paid_by(self.group.members.iter().map(|member| member.ticket).collect()),
                ));
                break;
            }
            let began = (context.stopwatch)();
            let replies = self.execution.run_counting(context.keyspace, owner, context.subscribers);
            self.charge_members((context.stopwatch)().since(began), actions);
            if !self.note_run(replies) {
                return self.take_permits(context);
            }
        }
        Ok(())
    }

    /// Divides the time of a run among the members.
    fn charge_members(&self, took: Duration, actions: &mut TxnActions) {
        let members = &self.group.members;
        if let Some(share) = took.checked_div(members.len() as u32).filter(|share| !share.is_zero()) {
            actions.0.extend(members.iter().map(|member| TxnAction::Charge(member.ticket, share)));
        }
    }

    /// Whether its run has panicked, and its members must be retried one by one to find the cause.
    pub const fn needs_split(&self) -> bool {
        self.execution.needs_split()
    }

    /// Restarts the members' deadlines, up to the longest one. A retry would only begin the slow work again.
    pub fn note_delay(&mut self, now: Moment) {
        if self.execution.rounds() > DELAYED_ROUNDS_MAX {
            return;
        }
        for member in &mut self.group.members {
            member.deadline = member.deadline.max((now + deadlines::SHORT).min(member.came + deadlines::LONGEST));
        }
        self.deadline = self.group.members.iter().map(|member| member.deadline).min().unwrap_or(self.deadline);
        self.delayed_at = Some(now);
    }

    pub fn is_delayed(&self, now: Moment) -> bool {
        self.delayed_at.is_some_and(|at| now.since(at) < deadlines::SHORT)
    }

    /// Whether it may still need what its participants have prepared, and has run for so long that they could soon drop that.
    pub fn needs_keep_alive(&self, now: Moment) -> bool {
        !self.is_deciding && self.group.members.iter().any(|member| now.since(member.came) >= deadlines::SHORT / 2)
    }

    pub fn reclaim(&mut self, bytes_max: usize) {
        self.execution.reclaim(bytes_max);
    }

    /// Whether its run has been on a fork for long.
    pub fn has_long_run(&self, now: Moment) -> bool {
        self.fork.as_ref().is_some_and(|fork| fork.is_long(now))
    }

    /// Takes back the execution after a run on a fork. Returns whether the attempt can advance now.
    pub fn finish_run(&mut self, run: ForkedRun) -> bool {
        self.fork = None;
        let replies = run.finish(&mut self.execution);
        self.note_run(replies)
    }

    /// Returns `false` if the run has yielded, and continues at the next tick. Or a result has the wrong type, and the deadline ends the
    /// attempt.
    fn note_run(&mut self, replies: Option<Vec<Vec<u8>>>) -> bool {
        (self.replies, self.has_run) = (replies, true);
        self.parts.resize(self.execution.parts().len(), PartProgress::default());
        self.replies.is_some() || self.needs_split() || (0..self.parts.len()).any(|part| self.is_wanting(part))
    }

    fn is_wanting(&self, part: usize) -> bool {
        self.parts[part].lock.is_none() || self.replies.is_none() && !self.execution.parts()[part].untried().is_empty()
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
            TxnBody::Tried { lock, from, shortage, mut answers, .. }
                if from == self.execution.parts()[part].answered() =>
            {
                *progress = PartProgress { lock: Some(lock), inquiry: None };
                if let [TIMES_MARK, rest @ ..] = answers {
                    answers = rest;
                    let Some(times) = LockTimes::take(&mut answers) else { return AttemptFate::Fails(shard) };
                    self.times = self.times.and(times);
                }
                let mut full_databases = DatabaseSet::EMPTY;
                if let [QUOTA_MARK, low, high, rest @ ..] = answers {
                    full_databases = DatabaseSet(u16::from_le_bytes([*low, *high]));
                    answers = rest;
                }
                self.execution.note_full_databases(part, full_databases);
                self.execution.take_answers(part, shortage, answers);
            }
            TxnBody::Refused { .. } => return AttemptFate::Fails(shard),
            _ => {}
        }
        AttemptFate::GoesOn
    }

    /// Whether it must begin again, because a key has expired between the times of its locks.
    pub fn straddles_an_expiry(&self, now: Moment) -> bool {
        let may_retry = self.group.straddling_since.is_none_or(|since| now.since(since) < STRADDLING_MAX);
        self.times.straddle_an_expiry() && may_retry && !planted::is(Bug::ExpiryStraddled)
    }

    /// Whether a shard has left it without a response for longer than its patience.
    pub fn awaits_silent_shard(&self, now: Moment) -> bool {
        let mut silences = self.parts.iter().filter_map(|part| part.inquiry?.silent_since);
        silences.any(|since| now.since(since) >= self.approach.patience)
    }

    /// Resends unanswered requests.
    pub fn repeat(
        &mut self,
        context: &TxnContext<'_>,
        owner: &dyn Fn(Slot) -> ShardId,
        actions: &mut TxnActions,
    ) -> AttemptFate {
        let now = context.now;
        let holds_others = self.locks().nth(1).is_some() || self.group.expected_bytes > 0;
        for part in 0..self.parts.len() {
            let Some(inquiry) = self.parts[part].inquiry.filter(|inquiry| inquiry.repeat_at <= now) else {
                continue;
            };
            let of = &self.execution.parts()[part];
            let is_silent = inquiry.silent_since.is_some_and(|since| now.since(since) >= self.approach.patience);
            // Release the locks and the memory claimed in advance, or other clients would wait for a shard that they do not use.
            let delays_others = is_silent && (holds_others || self.group.has_bystander(of.shard, owner));
            if delays_others || owner(of.slots[0]) != of.shard {
                return AttemptFate::Fails(of.shard);
            }
            let to = if inquiry.silent_since.is_some() { Addressee::All } else { Addressee::Leader };
            self.ask(part, inquiry.patience_ms, to, context, actions);
        }
        AttemptFate::GoesOn
    }

    fn decide(&mut self, replies: Vec<Vec<u8>>, actions: &mut TxnActions) {
        let pace = if self.approach.first.is_some() { Pace::Shrink } else { Pace::Grow };
        let mut of_items = replies.into_iter();
        let members = self.group.members.iter().enumerate();
        let mut replies: Vec<_> = members.map(|(at, member)| member.take_reply(&mut of_items, at == 0, pace)).collect();
        let mut are_deferred = replies.iter().map(Vec::is_empty);
        self.deferred = self.group.members.extract_if(.., |_| are_deferred.next() == Some(true)).collect();
        replies.retain(|reply| !reply.is_empty());
        let mut decisions = Vec::new();
        for (shard, name, lock) in self.locks() {
            let (lock, work) = (lock.expect("all parts are locked"), self.execution.work(name.part as usize));
            if shard == self.name.coordinator {
                LockDecision::Here { lock, work: &work }.put(&mut decisions);
            } else if !work.is_empty() {
                LockDecision::There { shard, lock, work: &work }.put(&mut decisions);
            }
        }
        let (attempt, decisions) = (self.name.attempt, &decisions[..]);
        if let ([TxnRequest { identity, ticket, deadline, start, .. }], [reply]) =
            (&self.group.members[..], &replies[..])
        {
            let (identity, slot) = (*identity, start.slots[0]);
            actions.log(TxnStep::Decide { attempt, identity, slot, reply, decisions }, Some((*ticket, *deadline)));
        } else {
            let mut members = Vec::new();
            for (member, reply) in self.group.members.iter().zip(&replies) {
                DecidedWrite { identity: member.identity, slot: member.start.slots[0], reply }.put(&mut members);
            }
            actions.log(TxnStep::DecideGroup { attempt, members: &members, decisions }, None);
        }
        self.is_deciding = true;
    }
}
