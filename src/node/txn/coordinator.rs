//! The two-phase commit coordinator. It retries a transaction until it is decided, and resends the commit until every participant has
//! applied its write set.
//!
//! Invariants:
//! - Only an applied `Decide` commits, and an attempt whose `Decide` is in the log is never aborted.
//! - A lock is aborted (`Withdraw`) only if the state has no commit decision for it, and none can still be applied.
//! - A request whose decision is in the log is never refused as not executed.

use std::collections::{BTreeMap, BTreeSet};

use super::super::answers::Ticket;
use super::attempt::{Approach, AttemptFate, TxnAttempt, TxnRequest};
use super::participant::Participant;
use super::queue::{ClusterState, Group, TxnQueue};
use super::turn;
use super::{AWAITED_MARK, Addressee, OBSERVED_MARK, PATIENCE, TxnAction, TxnActions, TxnContext, TxnCounts, time_for};
use crate::keyspace::{Applied, Experience, ForkedRun};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::txn::{DecidedWrite, LockDecision, LockName, TxnBody, TxnMessage, TxnStep};
use crate::protocol::script::calls_max;
use crate::protocol::wire::Wire;
use crate::topology::compact::CollectMap;
use crate::topology::{ShardId, Slot, SlotLocation};

/// The most attempts that a shard coordinates concurrently.
const ATTEMPTS_MAX: usize = 200_000;
/// Limits on the number and total size of a shard's stored commit decisions.
const DECISIONS_MAX: usize = 10_000;
const DECISION_BYTES_MAX: usize = 256 << 20;

/// A shard leader's in-memory state as coordinator.
#[derive(Debug, Default)]
pub struct Coordinator {
    pub counts: TxnCounts,
    arrivals: Vec<TxnRequest>,
    last_arrival: u64,
    queue: TxnQueue,
    attempts: BTreeMap<u64, TxnAttempt>,
    last_attempt: u64,
    /// Groups that restart at the next tick.
    paused: Vec<(Group, Approach)>,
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
    experience: Experience,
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

/// Whether a request needs an attempt here. If not, it is answered from the reply cache, refused or redirected.
fn is_new(request: &TxnRequest, context: &TxnContext<'_>, actions: &mut TxnActions) -> bool {
    let (ticket, record, mut reply) = (request.ticket, request.start.slots[0], Vec::new());
    if context.keyspace.owns(record).is_none() {
        actions.0.push(TxnAction::Elsewhere(ticket, record, request.deadline));
        return false;
    }
    match context.keyspace.known_write(request.identity, &mut reply) {
        None => return true,
        Some(Applied::Repeated) => actions.0.push(TxnAction::Repeat(ticket, reply)),
        Some(Applied::Cancelled) => actions.refuse(ticket, RefusalReason::Cancelled),
        Some(_) => actions.refuse(ticket, RefusalReason::Forgotten),
    }
    false
}

impl Coordinator {
    /// Whether [`Self::begin_arrivals`] has something to do.
    pub fn has_arrivals(&self) -> bool {
        !self.arrivals.is_empty() || self.queue.has_ready()
    }

    /// The requests that wait for a place in a group.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    pub fn is_busy(&self) -> bool {
        self.has_begun_any(&[]) || !self.finished.is_empty() || self.waiting() > 0
    }

    /// Whether a transaction is in progress, or a participant has not acknowledged its commit yet. What may be waiting for a `skipped`
    /// shard does not count.
    pub fn has_begun_any(&self, skipped: &[ShardId]) -> bool {
        self.attempts.values().any(|attempt| attempt.locks().all(|(shard, ..)| !skipped.contains(&shard)))
            || !self.paused.is_empty() && skipped.is_empty()
            || self.unfinished.keys().any(|(shard, _)| !skipped.contains(shard))
    }

    pub fn note_heard(&mut self, shard: ShardId) {
        if self.silent.remove(&shard) {
            self.queue.wake_uncontended();
        }
    }

    /// Drops all state except the counters, and refuses the requests.
    pub fn reset(&mut self, actions: &mut TxnActions) {
        let Self { counts, last_attempt, date_us, arrivals, queue, attempts, paused, .. } = std::mem::take(self);
        *self = Self { counts, last_attempt, date_us, ..Self::default() };
        let mut undecided = arrivals;
        for TxnAttempt { group: Group { members, .. }, is_deciding, is_answered, .. } in attempts.into_values() {
            if !is_deciding {
                undecided.extend(members);
            } else if members.len() > 1 && !is_answered {
                // The next leader may commit the group. A single request waits for its own entry instead.
                let mut reason = RefusalReason::Unknown;
                if planted::is(Bug::DecidingGroupRefused) {
                    reason = RefusalReason::NotLeader;
                }
                members.iter().for_each(|member| actions.refuse(member.ticket, reason));
            }
        }
        undecided.extend(paused.into_iter().flat_map(|(group, _)| group.members).chain(queue.into_requests()));
        undecided.into_iter().for_each(|request| actions.refuse(request.ticket, RefusalReason::NotLeader));
    }

    /// Takes over the decisions of earlier leaders.
    pub fn inherit(&mut self, context: &TxnContext<'_>) {
        self.unfinished = context.keyspace.ledger().decisions().keys().map(|lock| (*lock, context.now)).collect_map();
    }

    pub fn arrive(&mut self, mut request: TxnRequest) {
        self.last_arrival += 1;
        request.number = self.last_arrival;
        self.arrivals.push(request);
    }

    /// Queues the arrivals, and begins the groups that need not wait.
    pub fn begin_arrivals(&mut self, context: &TxnContext<'_>, own: &mut Participant, actions: &mut TxnActions) {
        let ledger = context.keyspace.ledger();
        let is_full = ledger.decisions().len() >= DECISIONS_MAX || ledger.decision_bytes() >= DECISION_BYTES_MAX;
        let mut shed = Vec::new();
        for request in std::mem::take(&mut self.arrivals) {
            if request.is_retry && !is_new(&request, context, actions) {
                continue;
            }
            if is_full || self.queue.is_full() || self.attempts.len() + self.paused.len() >= ATTEMPTS_MAX {
                actions.refuse(request.ticket, RefusalReason::Busy);
            } else {
                shed.extend(self.with_queue(context, |queue, cluster| queue.admit(request, cluster)));
            }
        }
        while let Some(group) = self.with_queue(context, |queue, cluster| queue.next_group(cluster, &mut shed)) {
            let approach = group.members[0].approach;
            self.begin(group, approach, context, own, actions);
        }
        if !shed.is_empty() {
            // An idle coordinator gets no ticks, and would keep refusing by an old measurement.
            self.queue.forget_idle_lanes();
        }
        for request in shed {
            if !request.is_retry {
                self.counts.shed += 1;
                actions.refuse(request.ticket, RefusalReason::Shed);
            } else if is_new(&request, context, actions) {
                // `Shed` is final, and would leave the outcome of an earlier copy unknown although there is time to learn it.
                actions.refuse(request.ticket, RefusalReason::Busy);
            }
        }
    }

    fn with_queue<R>(
        &mut self,
        context: &TxnContext<'_>,
        work: impl FnOnce(&mut TxnQueue, &ClusterState<'_>) -> R,
    ) -> R {
        let owner = &|slot| owner_of(slot, &self.moved, context);
        work(&mut self.queue, &ClusterState { owner, silent: &self.silent, now: context.now })
    }

    fn begin(
        &mut self,
        mut group: Group,
        approach: Approach,
        context: &TxnContext<'_>,
        own: &mut Participant,
        actions: &mut TxnActions,
    ) {
        let is_silent = approach.first.is_some_and(|shard| self.silent.contains(&shard));
        group.members.retain(|request| {
            let is_late = context.now >= request.deadline;
            if is_late {
                let reason = match request.turn {
                    _ if is_silent => RefusalReason::ShardSilent,
                    Some(_) => RefusalReason::Busy,
                    None => RefusalReason::Locked,
                };
                actions.refuse(request.ticket, reason);
            }
            !is_late && is_new(request, context, actions)
        });
        if group.members.is_empty() {
            return self.queue.end(group.id);
        }
        for member in &mut group.members {
            if member.shortens_at().is_some_and(|at| context.now >= at) {
                member.shorten();
            }
            let start = &mut member.start;
            // Rate limiters use the time as a unique member, so each script gets its own microsecond.
            start.date_us = self.date_us.max(context.date_ms() * 1000);
            self.date_us = start.date_us + calls_max(&start.body) as u64;
        }
        self.last_attempt += 1;
        let name = LockName { coordinator: context.shard, term: context.term, attempt: self.last_attempt, part: 0 };
        let owner = &|slot| owner_of(slot, &self.moved, context);
        let mut attempt = TxnAttempt::new(name, group, approach, &self.experience, owner);
        self.silent.iter().for_each(|shard| attempt.avoid(*shard));
        let silent = attempt.needs().map(|(shard, _)| shard).find(|shard| self.silent.contains(shard));
        // Start with a shard that is likely to block, since locking the others first would be wasted.
        let contended = attempt.needs().next().filter(|(_, slots)| !own.is_free(slots)).map(|(shard, _)| shard);
        attempt.approach.first = silent.or(approach.first).or(contended);
        if silent.is_some() {
            // It may wait until its deadline, and must not keep memory from others meanwhile.
            attempt.group.expected_bytes = 0;
        } else {
            turn::begin(&mut attempt, context, actions);
        }
        self.attempts.insert(name.attempt, attempt);
        self.advance(name.attempt, context, own, actions);
    }

    fn advance(&mut self, number: u64, context: &TxnContext<'_>, own: &mut Participant, actions: &mut TxnActions) {
        let Some(attempt) = self.attempts.get_mut(&number).filter(|attempt| !attempt.is_deciding) else { return };
        if context.now >= attempt.deadline {
            return self.time_out(number, context, actions);
        }
        if attempt.straddles_an_expiry(context.now) {
            // Neither a lock nor a shard was slow, so the strategy stays.
            let approach = attempt.approach;
            let (mut group, _) = self.fail(number, context.shard, actions);
            group.straddling_since.get_or_insert(context.now);
            return self.begin(group, approach, context, own, actions);
        }
        let owner = &|slot| owner_of(slot, &self.moved, context);
        if attempt.advance(context, owner, self.moved.keys().copied(), actions).is_err() {
            return self.await_memory(number, context.shard, 0, context, actions);
        }
        if attempt.needs_split() {
            return self.split(number, context, actions);
        }
        if attempt.is_deciding {
            let here = attempt.locks().filter(|(shard, ..)| *shard == context.shard);
            here.filter_map(|(.., lock)| lock).for_each(|lock| _ = own.end(lock));
            let group = attempt.group.id;
            for request in std::mem::take(&mut attempt.deferred) {
                self.with_queue(context, |queue, cluster| queue.defer(group, request, cluster));
            }
        }
    }

    /// Aborts an attempt for which a shard's node lacks the memory. It restarts at the next tick, in its turn.
    fn await_memory(
        &mut self,
        number: u64,
        shard: ShardId,
        answer_bytes: usize,
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let attempt = self.attempts.get_mut(&number).expect("it is running");
        let was_refused = attempt.group.expected_bytes > 0;
        turn::note_refusal(attempt, answer_bytes, context);
        if was_refused
            && shard != context.shard
            && attempt.group.has_bystander(shard, &|slot| owner_of(slot, &self.moved, context))
        {
            // The shard may keep refusing for long.
            return self.release_bystanders(number, context, actions);
        }
        // Neither a lock nor a shard was slow, so the strategy stays.
        let approach = attempt.approach;
        let (group, _) = self.fail(number, shard, actions);
        self.queue.note_held_up(group.id);
        self.paused.push((group, approach));
    }

    /// Continues an attempt whose run was on a fork.
    pub fn ran(
        &mut self,
        number: u64,
        run: ForkedRun,
        context: &TxnContext<'_>,
        own: &mut Participant,
        actions: &mut TxnActions,
    ) {
        if self.attempts.get_mut(&number).is_some_and(|attempt| attempt.finish_run(run)) {
            self.advance(number, context, own, actions);
        }
    }

    /// Handles a participant's report that slow commands delay an attempt.
    pub fn note_delay(&mut self, name: LockName, context: &TxnContext<'_>) {
        let is_own = (name.coordinator, name.term) == (context.shard, context.term);
        self.attempts.get_mut(&name.attempt).filter(|_| is_own).into_iter().for_each(|it| it.note_delay(context.now));
    }

    /// Aborts an attempt in which a member has run out of time. The others get another.
    fn time_out(&mut self, number: u64, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let mut attempt = self.give_up(number, actions);
        let (mut group, mut is_slow) = (std::mem::take(&mut attempt.group), false);
        self.queue.note_timeout(&group);
        for late in group.members.extract_if(.., |member| context.now >= member.deadline) {
            let cause = attempt.cause_of_timeout(late.came, context.now);
            is_slow |= cause == RefusalReason::RoundTrips;
            actions.refuse(late.ticket, cause);
        }
        // They return before the group ends, so that they stay in its lane, which now has a margin.
        for member in group.members {
            let request = TxnRequest { approach: attempt.approach, is_alone: member.is_alone || is_slow, ..member };
            self.with_queue(context, |queue, cluster| queue.defer(group.id, request, cluster));
        }
        self.queue.end(group.id);
    }

    fn give_up(&mut self, number: u64, actions: &mut TxnActions) -> TxnAttempt {
        let attempt = self.attempts.remove(&number).expect("it was there a moment ago");
        debug_assert!(!attempt.is_deciding, "an attempt whose decision is in the log is never aborted");
        attempt.locks().for_each(|(shard, name, _)| actions.send(shard, Addressee::Leader, TxnBody::Withdraw { name }));
        attempt
    }

    /// Aborts an attempt. Returns its group, including the slots that it discovered, and the strategy for the retry.
    fn fail(&mut self, number: u64, first: ShardId, actions: &mut TxnActions) -> (Group, Approach) {
        let attempt = self.give_up(number, actions);
        let slots = attempt.has_discovered().then(|| attempt.slots(!self.silent.contains(&first)));
        let sure = slots.as_ref().and_then(|all| Some(attempt.slots(false)).filter(|sure| sure.len() < all.len()));
        let TxnAttempt { mut group, approach, .. } = attempt;
        match (slots, &mut group.members[..]) {
            (Some(slots), [only]) => {
                only.sure_slots = only.sure_slots.take().or(sure);
                only.start.slots = slots;
                group.discovered.clear();
            }
            (Some(slots), _) => group.discovered = slots,
            (None, _) => {}
        }
        self.counts.restarts += 1;
        // Raise the timeout: with slow links or disks, every lock looks overdue and every shard unresponsive.
        (group, Approach { first: Some(first), patience: approach.patience + PATIENCE / 2 })
    }

    /// Returns a group's members to the queue, where they keep their order.
    fn dissolve(&mut self, group: Group, approach: Approach, context: &TxnContext<'_>) {
        self.queue.end(group.id);
        self.put_back(group.members, approach, context);
    }

    fn put_back(&mut self, requests: Vec<TxnRequest>, approach: Approach, context: &TxnContext<'_>) {
        for request in requests {
            self.with_queue(context, |queue, cluster| queue.put_back(TxnRequest { approach, ..request }, cluster));
        }
    }

    /// Aborts a group that fails because of an unknown member. Each member is retried alone, without guessed slots or later items.
    fn split(&mut self, number: u64, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let mut group = self.give_up(number, actions).group;
        self.counts.restarts += 1;
        for member in &mut group.members {
            member.is_alone = true;
            member.shorten();
            if let Some(slots) = member.sure_slots.take() {
                member.start.slots = slots;
            }
        }
        self.dissolve(group, Approach::AT_ONCE, context);
    }

    /// Aborts a group that a shard holds up, although not all members need that shard.
    fn release_bystanders(&mut self, number: u64, context: &TxnContext<'_>, actions: &mut TxnActions) {
        if !self.attempts[&number].group.is_merged {
            return self.split(number, context, actions);
        }
        let mut group = self.give_up(number, actions).group;
        self.counts.restarts += 1;
        group.members.iter_mut().for_each(|member| member.is_separate = true);
        self.dissolve(group, Approach::AT_ONCE, context);
    }

    /// Handles a shard that has no disk space for a lock. Only requests that are known to need the shard are refused.
    fn refuse_or_avoid(&mut self, name: LockName, shard: ShardId, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let Some(attempt) = self.attempts.get_mut(&name.attempt) else { return };
        let owner = &|slot| owner_of(slot, &self.moved, context);
        if attempt.avoid_next_time(shard, name.part as usize, owner) {
            return self.split(name.attempt, context, actions);
        }
        if attempt.group.has_bystander(shard, owner) {
            return self.release_bystanders(name.attempt, context, actions);
        }
        let group = self.give_up(name.attempt, actions).group;
        group.members.iter().for_each(|member| actions.refuse(member.ticket, RefusalReason::DiskFull));
        self.queue.end(group.id);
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
            TxnBody::DiskFull { name } if self.preparing(name, context).is_some() => {
                return self.refuse_or_avoid(name, shard, context, actions);
            }
            TxnBody::NoMemory { name, answer_bytes } if self.preparing(name, context).is_some() => {
                return self.await_memory(name.attempt, shard, answer_bytes as usize, context, actions);
            }
            TxnBody::Stuck { name, slots, moved }
                if self.preparing(name, context).is_some_and(|group| group.id > 0) =>
            {
                if SlotLocation::all_in(moved).filter(|moved| self.learn(*moved)).count() > 0 {
                    let (group, approach) = self.fail(name.attempt, shard, actions);
                    return self.dissolve(group, Approach { first: None, ..approach }, context);
                }
                let (part, owner) = (name.part as usize, &|slot| owner_of(slot, &self.moved, context));
                if self.attempts.get_mut(&name.attempt).is_some_and(|it| it.avoid_next_time(shard, part, owner)) {
                    return self.split(name.attempt, context, actions);
                }
                return self.isolate(name.attempt, (shard, &slots.iter().collect()), context, own, actions);
            }
            TxnBody::Tried { name, lock, .. } | TxnBody::Ask { name, lock } if !self.runs(name, context) => {
                return self.answer_about(name, lock, message, context, actions);
            }
            TxnBody::Ask { name, .. } if shard != context.shard => {
                let attempt = self.attempts.get(&name.attempt);
                let is_delayed = attempt.is_some_and(|it| it.is_delayed(context.now));
                if is_delayed || context.is_stalled {
                    actions.send(shard, Addressee::Replica(message.replica), TxnBody::Delayed { name });
                } else if attempt.is_some_and(|it| it.needs_keep_alive(context.now)) {
                    // Otherwise the participant would soon drop what it has prepared.
                    actions.send(shard, Addressee::Replica(message.replica), TxnBody::Waiting { name });
                }
                return;
            }
            TxnBody::Tried { name, .. } | TxnBody::Waiting { name } | TxnBody::Refused { name, .. } => name,
            _ => return,
        };
        let mut body = message.body;
        if let TxnBody::Tried {
            lock,
            from,
            shortage,
            answers: [mark @ (AWAITED_MARK | OBSERVED_MARK), answers @ ..],
            ..
        } = message.body
        {
            body = TxnBody::Tried { name, lock, from, shortage, answers };
            let mut is_shared = self
                .preparing(name, context)
                .is_some_and(|group| *mark == AWAITED_MARK && group.members.len() > 1 || group.has_batch());
            if planted::is(Bug::GroupOvertakesWaiters) {
                is_shared = false;
            }
            if is_shared {
                self.queue.note_awaited(self.attempts[&name.attempt].group.id);
                return self.split(name.attempt, context, actions);
            }
        }
        let Some(attempt) = self.attempts.get_mut(&name.attempt).filter(|_| name.term == context.term) else { return };
        let (could_wait, has_discovered) = (attempt.could_wait(name.part as usize), attempt.has_discovered());
        let had_lock = attempt.has_lock(name.part as usize);
        let held_any_lock = attempt.holds_any_lock();
        if attempt.hear(shard, name.part as usize, body) == AttemptFate::GoesOn {
            // Its turn may have expired while it waited for the first lock.
            if !held_any_lock && attempt.holds_any_lock() {
                turn::announce(attempt, context, actions);
            }
            return self.advance(name.attempt, context, own, actions);
        }
        if could_wait && attempt.group.has_bystander(shard, &|slot| owner_of(slot, &self.moved, context)) {
            // The shard may keep refusing for long.
            return self.release_bystanders(name.attempt, context, actions);
        }
        let is_news = matches!(message.body, TxnBody::Refused { moved: Some(moved), .. } if self.learn(moved));
        let (group, approach) = self.fail(name.attempt, shard, actions);
        if (could_wait || had_lock) && !is_news {
            // A slot is migrating, or the shard is at capacity.
            self.queue.note_held_up(group.id);
            self.paused.push((group, approach));
        } else if has_discovered && group.id > 0 && group.members.len() == 1 {
            // Others may be waiting for the slots that it has discovered, and it can join them.
            self.dissolve(group, approach, context);
        } else {
            self.begin(group, approach, context, own, actions);
        }
    }

    /// Records a slot's location. Returns whether it is new.
    fn learn(&mut self, moved: SlotLocation) -> bool {
        let is_news = self.moved.get(&moved.slot).is_none_or(|known| known.epoch < moved.epoch);
        if is_news {
            self.moved.insert(moved.slot, moved);
        }
        is_news
    }

    /// Handles slots that an attempt will not get soon from a shard: only the requests that need one of them keep waiting.
    fn isolate(
        &mut self,
        number: u64,
        (shard, stuck): (ShardId, &BTreeSet<Slot>),
        context: &TxnContext<'_>,
        own: &mut Participant,
        actions: &mut TxnActions,
    ) {
        let is_stuck = |member: &TxnRequest| member.start.slots.iter().any(|slot| stuck.contains(slot));
        let group @ Group { id, members, .. } = &self.attempts[&number].group;
        let (count, stuck_count) = (members.len(), members.iter().filter(|member| is_stuck(member)).count());
        if count > 1 && stuck_count == 0 || group.has_batch() {
            return self.split(number, context, actions);
        }
        self.queue.note_stuck(*id, stuck);
        if count > 1 && stuck_count < count {
            let (mut group, approach) = self.fail(number, shard, actions);
            group.discovered.clear();
            let free = group.members.extract_if(.., |member| !is_stuck(member)).collect();
            self.put_back(free, Approach::AT_ONCE, context);
            self.begin(group, approach, context, own, actions);
        }
    }

    /// The group of an attempt that is running here and can still be aborted.
    fn preparing(&self, name: LockName, context: &TxnContext<'_>) -> Option<&Group> {
        let attempt = self.attempts.get(&name.attempt).filter(|_| name.term == context.term)?;
        (!attempt.is_deciding).then_some(&attempt.group)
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

    /// Answers the members of a group whose `DecideGroup` has committed.
    pub fn answer_group(&mut self, number: u64, decided: &[u8], mut reply: impl FnMut(Ticket, &[u8])) {
        let Some(attempt) = self.attempts.get_mut(&number) else { return };
        debug_assert!(attempt.is_deciding && !attempt.is_answered, "a group is answered once, after its decision");
        attempt.is_answered = true;
        for (member, decided) in attempt.group.members.iter().zip(DecidedWrite::all_in(decided)) {
            reply(member.ticket, decided.reply);
        }
    }

    /// Called when an attempt's decision has been applied, whatever its outcome.
    pub fn decided(&mut self, number: u64, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let Some(attempt) = self.attempts.remove(&number) else { return };
        debug_assert!(attempt.is_deciding, "only an attempt that has logged a decision is decided");
        for (shard, name, lock) in attempt.locks().filter(|(shard, ..)| *shard != context.shard) {
            if !lock.is_some_and(|lock| self.tell(shard, lock, Addressee::Leader, context, actions)) {
                actions.send(shard, Addressee::Leader, TxnBody::Withdraw { name });
            }
        }
        turn::end(&attempt, context, actions);
        let writers = attempt.writers();
        let TxnAttempt { group, is_answered, .. } = attempt;
        if group.members.len() > 1 && !is_answered {
            // A member was not new. The next attempt will leave it out.
            self.counts.restarts += 1;
            return self.dissolve(group, Approach::AT_ONCE, context);
        }
        self.queue.complete(group.id, group.members.len(), context.now);
        self.counts.decided += group.members.len() as u64;
        self.counts.writes += writers;
        self.counts.grouped += if is_answered { group.members.len() as u64 } else { 0 };
        group.members.iter().for_each(|member| self.counts.took += context.now.since(member.came));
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
            attempt.reclaim(context.kept_bytes_max);
            // An attempt that holds no lock may be waiting for a dead shard, and must not delay others meanwhile.
            if attempt.holds_any_lock() {
                turn::announce(attempt, context, actions);
            }
            if attempt.has_long_run(context.now) {
                attempt.note_delay(context.now);
            }
            if attempt.is_delayed(context.now) || attempt.awaits_silent_shard(context.now) {
                self.queue.note_held_up(attempt.group.id);
            }
            if attempt.is_delayed(context.now) {
                actions.0.push(TxnAction::Delayed);
            }
            match attempt.repeat(context, &|slot| owner_of(slot, &self.moved, context), actions) {
                AttemptFate::GoesOn => self.advance(number, context, own, actions),
                AttemptFate::Fails(shard) => {
                    let owner = &|slot| owner_of(slot, &self.moved, context);
                    let has_bystander = attempt.group.has_bystander(shard, owner);
                    let all_need_it = attempt.group.members.iter().all(|member| member.needs(shard, owner));
                    self.silent.insert(shard);
                    if has_bystander {
                        self.release_bystanders(number, context, actions);
                    } else if !all_need_it && attempt.group.id > 0 {
                        // It needs other shards than the requests that wait for it.
                        let (group, approach) = self.fail(number, shard, actions);
                        self.dissolve(group, approach, context);
                    } else {
                        self.queue.note_held_up(attempt.group.id);
                        again.push(self.fail(number, shard, actions));
                    }
                }
            }
        }
        again.into_iter().for_each(|(group, approach)| self.begin(group, approach, context, own, actions));
        self.queue.forget_idle_lanes();
        self.with_queue(context, TxnQueue::shorten_delayed_batches);
        while let Some(request) = self.queue.pop_expired(context.now) {
            let is_silent = self.with_queue(context, |_, cluster| cluster.needs_silent_shard(&request));
            actions.refuse(request.ticket, if is_silent { RefusalReason::ShardSilent } else { RefusalReason::Locked });
        }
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
