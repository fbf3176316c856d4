//! The two-phase commit participant. It grants locks, prepares operations, commits or aborts, and queues requests for locked slots.
//!
//! Its lock table reflects the end of the log, including unapplied entries. So a lock can be granted right behind the previous release, and
//! the leader never proposes a request that apply would refuse while accepting that client's next one
//! (docs/internals/consistency.md: in order, R1).
//!
//! Invariant: a lock's number is not disclosed before the lock is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::super::answers::Ticket;
use super::cover::Cover;
use super::fork::{ForkWait, ForkedStep, TxnFork};
use super::rounds::{Obstacles, StagedLocks};
use super::waiting::{Claim, Claimant, LockRequest, WaitingRoom};
use super::{
    AWAITED_MARK, Addressee, OBSERVED_MARK, PATIENCE, QUOTA_MARK, TIMES_MARK, TxnAction, TxnActions, TxnContext,
    time_for,
};
use crate::keyspace::{AwaitedKeys, ForkedPrepare, Garbage, Keyspace, Prepared, ScratchKeyspace, Step};
use crate::net::Moment;
use crate::node::memory::PreparedGrowth;
use crate::node::parking::ParkedRequest;
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::frame::{LONG_REQUEST_BYTES, RefusalReason};
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::txn::{LockName, SlotList, TxnBody, TxnMessage, TxnStep};
use crate::protocol::wire::Wire;
use crate::topology::gates::EXPIRY_WARNINGS_FROM;
use crate::topology::{LogIndex, ReplicaId, ShardId, Slot};

/// The most locks per shard.
const LOCKS_MAX: usize = 10_000;
/// The most locks whose coordinators are queried in one tick.
const ASKED_MAX: usize = 256;
/// If a queued lock request is not renewed for this long, plus a round trip, its coordinator is presumed to have failed.
const UNREPEATED_MAX: Duration = Duration::from_millis(300);
/// On slow links a `Freeze` stays queued for this many round trips, in addition to [`PATIENCE`]. Few locks are released sooner.
const FREEZE_ROUND_TRIPS: u32 = 50;
/// The cap on that extra time. The migration resends its `Freeze` sooner, which renews the claim.
const FREEZE_CLAIM_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct HeldLock {
    name: LockName,
    slots: Vec<Slot>,
    /// When the lock should have been released. Its age counts from then.
    due: Moment,
    /// When to query its coordinator next.
    ask_at: Moment,
    /// When it may next tell its coordinator of a delay.
    report_at: Moment,
    asker: Addressee,
    /// The operations to prepare once the lock is applied. `None` after it has been applied.
    first: Option<Vec<u8>>,
    /// The prepared state. Also `None` for a lock that an earlier leader prepared.
    tried: Option<Tried>,
}

#[derive(Debug)]
struct Tried {
    trial: Prepared,
    count: u32,
    /// The size of all operations so far.
    operation_bytes: u64,
    /// The latest results, the number of operations before them, and the time by which they should have arrived.
    answers: Vec<u8>,
    from: u32,
    on_way_until: Moment,
    awaited: AwaitedKeys,
    /// Set if the operations cannot be those of a group, or of a batch.
    mark: Option<u8>,
    /// Set while the latest operations are on a fork, which has the trial and the answers.
    fork: Option<ForkWait>,
    /// Whether any operation was slow, so that the trial may be slow to free.
    is_large: bool,
    cover: Cover,
    /// When its coordinator last showed that it still runs the attempt.
    heard_at: Moment,
}

impl Tried {
    /// Takes the permits for its operations and its latest answers (M18). Returns `false` if one is refused.
    fn take_permits(&mut self, name: LockName, asker: Addressee, context: &TxnContext<'_>) -> bool {
        let is_local = || matches!(asker, Addressee::Replica(id) if context.is_on_this_node(name.coordinator, id));
        // The coordinator covers the operations on its own node.
        let is_covered = self.operation_bytes >= LONG_REQUEST_BYTES as u64 && is_local();
        let operation_bytes = if is_covered { 0 } else { self.operation_bytes as usize };
        self.cover.extend_to(operation_bytes + self.answers.len(), name, context)
    }

    /// Notes that the latest operations of a lock have this many answers. Returns `false` if they add too much for now.
    fn note_answers(&mut self, lock: u64, count: u32, growth: &mut PreparedGrowth, context: &TxnContext<'_>) -> bool {
        self.count += count;
        if let Some(slack_bytes) = context.slack_bytes {
            let bytes = self.trial.grown_bytes();
            if !growth.admit(lock, bytes, slack_bytes, |other| context.keyspace.ledger().locks().contains_key(&other)) {
                return false;
            }
            // Records are a little larger than the requests that create them.
            if bytes > slack_bytes + 2 * self.operation_bytes {
                self.mark = Some(AWAITED_MARK);
            }
        }
        let mut marks = Vec::from_iter(self.mark);
        if context.level >= EXPIRY_WARNINGS_FROM {
            marks.push(TIMES_MARK);
            self.trial.times().put(&mut marks);
        }
        if !context.full_databases.is_empty() {
            marks.push(QUOTA_MARK);
            marks.extend(context.full_databases.0.to_le_bytes());
        }
        self.answers.splice(..0, marks);
        true
    }

    /// Whether its coordinator has been silent for a deadline.
    fn is_abandoned(&self, context: &TxnContext<'_>) -> bool {
        let deadline = deadlines::with_bytes(deadlines::SHORT, self.operation_bytes as usize + self.answers.len());
        self.fork.is_none() && context.now.since(self.heard_at) > deadline + 2 * context.round_trip
    }

    /// The message with the latest answers.
    fn report(&mut self, name: LockName, lock: u64, context: &TxnContext<'_>) -> TxnBody<'_> {
        debug_assert!(
            context.keyspace.ledger().locks().contains_key(&lock),
            "a lock is applied before it is disclosed"
        );
        self.on_way_until = context.now + time_for(self.answers.len());
        TxnBody::Tried { name, lock, from: self.from, shortage: context.shortage, answers: &self.answers }
    }
}

/// A shard leader's in-memory state as participant: its lock table and wait queue.
#[derive(Debug, Default)]
pub struct Participant {
    last_lock: u64,
    locks: BTreeMap<u64, HeldLock>,
    by_name: BTreeMap<LockName, u64>,
    /// The slots blocked by locks and `freezes`, and when each is expected to be released.
    closed: BTreeMap<Slot, Moment>,
    staged: StagedLocks,
    /// Locks whose commit is in the log, and where to send the acknowledgement once it is applied.
    ending: BTreeMap<u64, (ShardId, Addressee)>,
    /// Slots whose `Freeze` is in the log but not applied, with the log's last index when it was proposed.
    freezes: Vec<(Vec<Slot>, Option<LogIndex>)>,
    pub waiting: WaitingRoom,
    /// Whether a waiter may be able to proceed.
    has_news: bool,
    scratch: ScratchKeyspace,
    growth: PreparedGrowth,
    /// The large trials of released locks.
    spent: Garbage,
}

impl Participant {
    pub fn is_busy(&self) -> bool {
        !self.closed.is_empty() || !self.staged.is_empty() || self.waiting.len() > 0
    }

    pub fn check_invariants(&self) {
        assert_eq!(self.locks.len(), self.by_name.len(), "every lock has a name of its own");
        if let Some((number, lock)) = self.locks.last_key_value() {
            assert!(*number <= self.last_lock, "lock numbers are never reused");
            assert!(lock.slots.iter().all(|slot| self.closed.contains_key(slot)), "a lock closes its slots");
        }
        assert!(
            self.closed.is_empty() || !self.locks.is_empty() || !self.freezes.is_empty(),
            "only locks and freezes close slots"
        );
    }

    /// Whether a `Freeze` is in the log and not applied, or waits for locks.
    pub fn is_freezing(&self) -> bool {
        let waits = |place| matches!(self.waiting.at(place).by, Claimant::Move(_));
        !self.freezes.is_empty() || self.waiting.places().into_iter().any(waits)
    }

    /// Whether no other transaction has locked or claimed any of these slots. Rounds do not count, because they never wait.
    pub fn is_free(&self, slots: &[Slot]) -> bool {
        !slots.iter().any(|slot| self.closed.contains_key(slot) || self.waiting.is_claimed(*slot))
    }

    /// Whether a round may lock keys of a slot.
    #[inline]
    pub fn is_open_to_stages(&self, slot: Slot) -> bool {
        !self.closed.contains_key(&slot) && (!self.waiting.is_claimed(slot) || planted::is(Bug::ClaimsIgnored))
    }

    pub const fn staged(&self) -> &StagedLocks {
        &self.staged
    }

    pub const fn next_lock(&mut self) -> u64 {
        self.last_lock += 1;
        self.last_lock
    }

    /// Adds the locks of a round's part, which should be released by `due`.
    pub fn lock_keys(&mut self, number: u64, due: Moment, locks: Vec<KeyLock>) {
        self.staged.add(number, due, locks);
    }

    pub fn unlock_keys(&mut self, number: u64) {
        let locks = self.staged.remove(number);
        if self.waiting.len() > 0 {
            locks.into_iter().for_each(|lock| self.waiting.held.note_open(lock.slot()));
            self.has_news = true;
        }
    }

    /// Takes over the locks of earlier leaders. Their coordinators are asked at once.
    pub fn inherit(&mut self, context: &TxnContext<'_>) {
        let ledger = context.keyspace.ledger();
        self.last_lock = ledger.last_lock();
        for (number, lock) in ledger.locks() {
            let (name, slots, now) = (lock.name, lock.slots.clone(), context.now);
            let asker = Addressee::All;
            self.add(
                *number,
                HeldLock { name, slots, due: now, ask_at: now, report_at: now, asker, first: None, tried: None },
            );
        }
    }

    /// Whether a request can proceed now. If not, it is queued.
    pub fn admit(
        &mut self,
        keyspace: &Keyspace,
        (ticket, is_read): (Ticket, bool),
        accesses: Vec<KeyLock>,
        held: impl FnOnce() -> ParkedRequest,
        actions: &mut TxnActions,
    ) -> Result<bool, RefusalReason> {
        let mut is_behind = self.waiting.held.has_queue(ticket, actions);
        if planted::is(Bug::HeldLineOvertaken) {
            is_behind = false;
        }
        // A read must also wait for a lock whose release is logged but not applied yet.
        let ledger = keyspace.ledger();
        let is_blocked = |access: &KeyLock| {
            self.closed.contains_key(&access.slot())
                || self.staged.blocks(*access)
                || is_read && (ledger.closes(access.slot()) || ledger.rounds().blocks(*access))
        };
        if !is_behind && !accesses.iter().any(is_blocked) {
            return Ok(true);
        }
        if self.waiting.is_full() || !self.waiting.held.hold(held(), accesses) {
            return Err(RefusalReason::Busy);
        }
        self.has_news |= !is_behind;
        Ok(false)
    }

    pub fn admit_freeze(&mut self, step: &Step<'static>, slots: Vec<Slot>, now: Moment, round_trip: Duration) -> bool {
        if self.age_of(&slots, now).is_some() {
            let until = now + PATIENCE + (round_trip * FREEZE_ROUND_TRIPS).min(FREEZE_CLAIM_MAX);
            match self.waiting.claim_of_move(step) {
                Some(claim) => claim.until = until,
                None => self.waiting.add(Claim { by: Claimant::Move(step.clone()), slots, until }),
            }
            self.has_news = true;
            return false;
        }
        self.freeze(slots, now + round_trip);
        true
    }

    fn freeze(&mut self, slots: Vec<Slot>, due: Moment) {
        self.closed.extend(slots.iter().map(|slot| (*slot, due)));
        self.freezes.push((slots, None));
    }

    /// Called when the batch of proposals was appended to the log, whose last index is now `last`.
    pub fn proposed(&mut self, last: LogIndex) {
        self.freezes.iter_mut().for_each(|(_, until)| *until = until.or(Some(last)));
    }

    /// Drops the freezes that have been applied. From now on the keyspace determines whether their slots are served.
    pub fn end_freezes(&mut self, applied: LogIndex) {
        let is_applied = |(_, until): &mut (_, Option<LogIndex>)| until.is_some_and(|until| until <= applied);
        for (slots, _) in Vec::from_iter(self.freezes.extract_if(.., is_applied)) {
            self.open(&slots);
        }
    }

    fn open(&mut self, slots: &[Slot]) {
        for slot in slots {
            self.closed.remove(slot);
            self.waiting.held.note_open(*slot);
        }
        self.has_news = true;
    }

    /// Handles a message from a coordinator.
    pub fn hear(&mut self, message: &TxnMessage<'_>, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let (shard, asker) = (message.from, Addressee::Replica(message.replica));
        match message.body {
            TxnBody::Lock { name, operations, .. } if self.by_name.contains_key(&name) => {
                self.try_operations(self.by_name[&name], asker, (0, operations), context, actions);
            }
            TxnBody::Lock { name, slots, patience_ms, operations } => {
                let patience = Duration::from_millis(patience_ms.into());
                self.handle_lock_request(name, (message.replica, patience), (slots, operations), context, actions);
            }
            TxnBody::Try { name, lock, from, operations } if self.by_name.get(&name) == Some(&lock) => {
                self.try_operations(lock, asker, (from, operations), context, actions);
            }
            TxnBody::Try { name, .. } => actions.send(shard, asker, TxnBody::Refused { name, moved: None }),
            TxnBody::Finish { lock, work } => self.finish(lock, work, (shard, asker), context, actions),
            TxnBody::Withdraw { name } => {
                self.has_news |= self.waiting.withdraw(name);
                self.by_name.get(&name).copied().into_iter().for_each(|lock| self.abort(lock, actions));
            }
            _ => {}
        }
    }

    fn handle_lock_request(
        &mut self,
        name: LockName,
        (asker, patience): (ReplicaId, Duration),
        (slots, operations): (SlotList<'_>, &[u8]),
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let (until, to) = (context.now + UNREPEATED_MAX + context.round_trip, Addressee::Replica(asker));
        self.report_stuck(name, slots, to, context, actions);
        if let Some(claim) = self.waiting.claim_of(name) {
            claim.until = until;
            return actions.send(name.coordinator, to, TxnBody::Waiting { name });
        }
        let (request, slots) =
            (LockRequest { name, asker, patience, operations: operations.into() }, Vec::from_iter(slots.iter()));
        let (is_free, age) = (self.is_free(&slots), self.age_of(&slots, context.now));
        if is_free && age.is_none() {
            self.grant(request, slots, context, actions);
        } else if patience.is_zero() && !awaits_only_rounds(is_free, age) || self.waiting.is_full() {
            actions.send(name.coordinator, to, TxnBody::Refused { name, moved: None });
        } else {
            if age < Some(PATIENCE) {
                self.waiting.claimed.extend(&slots);
            }
            self.waiting.add(Claim { by: Claimant::Attempt(request), slots, until });
        }
    }

    /// Tells a coordinator which slots it should not expect soon, so that the members of its group that need none of them can go ahead.
    fn report_stuck(
        &self,
        name: LockName,
        slots: SlotList<'_>,
        to: Addressee,
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let (mut stuck, mut moved) = (Vec::new(), Vec::new());
        for slot in slots.iter() {
            if context.keyspace.owns(slot).is_none() {
                stuck.push(slot);
                context.keyspace.location(slot).into_iter().for_each(|location| location.put(&mut moved));
            } else if self.age_of(&[slot], context.now) >= Some(PATIENCE) {
                stuck.push(slot);
            }
        }
        if !stuck.is_empty() {
            let mut room = Vec::new();
            let body = TxnBody::Stuck { name, slots: SlotList::new(&stuck, &mut room), moved: &moved };
            actions.send(name.coordinator, to, body);
        }
    }

    fn grant(&mut self, request: LockRequest, slots: Vec<Slot>, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let (name, asker, keyspace) = (request.name, Addressee::Replica(request.asker), context.keyspace);
        let foreign = slots.iter().find(|slot| keyspace.owns(**slot).is_none());
        if foreign.is_none() && context.is_disk_full {
            return actions.send(name.coordinator, asker, TxnBody::DiskFull { name });
        }
        if foreign.is_some() || !context.may_lock || self.locks.len() >= LOCKS_MAX {
            let moved = foreign.and_then(|slot| keyspace.location(*slot));
            return actions.send(name.coordinator, asker, TxnBody::Refused { name, moved });
        }
        debug_assert!(self.age_of(&slots, context.now).is_none(), "a slot has one lock at a time");
        self.last_lock += 1;
        actions.log(TxnStep::Lock { lock: self.last_lock, name, slots: SlotList::new(&slots, &mut Vec::new()) }, None);
        let (due, first, ask_at) = (context.lock_due(), Some(request.operations), context.now + PATIENCE);
        self.add(
            self.last_lock,
            HeldLock { name, slots, due, ask_at, report_at: context.now, asker, first, tried: None },
        );
    }

    fn add(&mut self, number: u64, lock: HeldLock) {
        self.closed.extend(lock.slots.iter().map(|slot| (*slot, lock.due)));
        self.by_name.insert(lock.name, number);
        self.locks.insert(number, lock);
    }

    /// Removes a lock whose release is in the log, or about to be. Returns whether it was held.
    pub fn end(&mut self, number: u64) -> bool {
        let Some(lock) = self.locks.remove(&number) else { return false };
        self.by_name.remove(&lock.name);
        self.open(&lock.slots);
        lock.tried.into_iter().filter(|tried| tried.is_large).for_each(|tried| self.spent.add(tried));
        true
    }

    fn abort(&mut self, lock: u64, actions: &mut TxnActions) {
        if self.end(lock) {
            actions.log(TxnStep::Finish { lock, work: &[] }, None);
        }
    }

    /// Called when a `Lock` entry has been applied.
    pub fn locked(&mut self, number: u64, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let Some(lock) = self.locks.get_mut(&number) else { return };
        let (name, asker, first) = (lock.name, lock.asker, lock.first.take().unwrap_or_default());
        if context.keyspace.ledger().locks().contains_key(&number) {
            return self.try_operations(number, asker, (0, &first), context, actions);
        }
        self.end(number);
        actions.send(name.coordinator, asker, TxnBody::Refused { name, moved: None });
    }

    /// Prepares the operations that follow the first `from`, unless they are duplicates, and sends the results.
    fn try_operations(
        &mut self,
        number: u64,
        asker: Addressee,
        (from, operations): (u32, &[u8]),
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let Some(lock) = self.locks.get_mut(&number) else { return };
        let (name, now) = (lock.name, context.now);
        (lock.asker, lock.ask_at) = (asker, now + PATIENCE + context.round_trip * 2);
        if lock.first.is_none() && lock.tried.is_none() && from == 0 {
            let begin = |trial| Tried {
                trial,
                count: 0,
                operation_bytes: 0,
                answers: Vec::new(),
                from,
                on_way_until: now,
                awaited: AwaitedKeys::default(),
                mark: None,
                fork: None,
                is_large: false,
                cover: Cover::default(),
                heard_at: now,
            };
            lock.tried = context.keyspace.trial(number, context.room_bytes).map(begin);
        }
        let Some(tried) = &mut lock.tried else {
            let is_coming = lock.first.is_some();
            // Silence makes the coordinator release the locks of other shards, whose clients should not wait for this one.
            if is_coming && context.is_stalled {
                return;
            }
            let body = if is_coming { TxnBody::Waiting { name } } else { TxnBody::Refused { name, moved: None } };
            return actions.send(name.coordinator, asker, body);
        };
        tried.heard_at = now;
        let is_new = tried.fork.is_none() && from == tried.count && !operations.is_empty();
        if is_new {
            (tried.from, tried.answers) = (from, Vec::new());
            tried.operation_bytes += operations.len() as u64;
            if !tried.take_permits(name, asker, context) {
                return self.give_way(number, actions);
            }
            if tried.awaited.are_taken_by(operations, context.keyspace) {
                tried.mark = Some(AWAITED_MARK);
            } else if tried.awaited.is_observed() {
                tried.mark.get_or_insert(OBSERVED_MARK);
            }
            let work = (operations, context.slow_steps);
            match self.scratch.try_unless_slow(context.keyspace, &mut tried.trial, work, &mut tried.answers) {
                Ok(count) => {
                    if !tried.take_permits(name, asker, context)
                        || !tried.note_answers(number, count, &mut self.growth, context)
                    {
                        return self.give_way(number, actions);
                    }
                }
                Err(prepare) => {
                    let step = ForkedStep::Prepare { lock: number, prepare };
                    actions.0.push(TxnAction::Fork(TxnFork::new(step, tried.fork.insert(ForkWait::new(now)))));
                }
            }
        }
        // `Waiting` keeps the coordinator from taking this shard for silent.
        let is_coming = tried.fork.is_some() || !is_new && now < tried.on_way_until;
        let body = if is_coming { TxnBody::Waiting { name } } else { tried.report(name, number, context) };
        actions.send(name.coordinator, asker, body);
    }

    /// Sends the results of operations that have run on a fork.
    pub fn prepared(
        &mut self,
        number: u64,
        prepare: ForkedPrepare,
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        let Some(HeldLock { name, asker, tried: Some(tried), .. }) = self.locks.get_mut(&number) else { return };
        (tried.fork, tried.is_large) = (None, true);
        tried.heard_at = context.now;
        let count = prepare.finish(context.keyspace, &mut tried.trial, &mut tried.answers);
        if !tried.take_permits(*name, *asker, context) || !tried.note_answers(number, count, &mut self.growth, context)
        {
            return self.give_way(number, actions);
        }
        actions.send(name.coordinator, *asker, tried.report(*name, number, context));
    }

    /// Discards what a lock has prepared for lack of memory, and has its coordinator start over. The lock stays until the coordinator
    /// withdraws it.
    fn give_way(&mut self, number: u64, actions: &mut TxnActions) {
        let Some(lock) = self.locks.get_mut(&number) else { return };
        let Some(tried) = lock.tried.take() else { return };
        let name = lock.name;
        let body = TxnBody::NoMemory { name, answer_bytes: tried.answers.len() as u64 };
        // The others are freed at once, or all that one turn refuses would be in memory together.
        if tried.is_large {
            self.spent.add(tried);
            self.has_news = true;
        }
        actions.send(name.coordinator, lock.asker, body);
    }

    fn finish(
        &mut self,
        mut lock: u64,
        work: &[u8],
        (shard, asker): (ShardId, Addressee),
        context: &TxnContext<'_>,
        actions: &mut TxnActions,
    ) {
        if planted::is(Bug::LockNumberIgnored) && !self.locks.contains_key(&lock) {
            lock = self.locks.iter().find(|(_, it)| it.name.coordinator == shard).map_or(lock, |(number, _)| *number);
        }
        let ledger = context.keyspace.ledger();
        let mut is_known = lock <= ledger.last_lock();
        if planted::is(Bug::FinishedByWhoIsBehind) {
            is_known = true;
        }
        if is_known && !ledger.locks().contains_key(&lock) {
            actions.send(shard, asker, TxnBody::Finished { lock });
        } else if is_known && self.end(lock) {
            // Commit regardless of memory and disk limits, or a full node could never release its locks.
            actions.log(TxnStep::Finish { lock, work }, None);
            self.ending.insert(lock, (shard, asker));
        }
    }

    /// Called when a `Finish` entry has been applied. Acknowledges the commit.
    pub fn finished(&mut self, lock: u64, actions: &mut TxnActions) {
        if let Some((shard, asker)) = self.ending.remove(&lock) {
            actions.send(shard, asker, TxnBody::Finished { lock });
        }
    }

    /// Aborts all locks of a coordinator, and returns their slots.
    pub fn release(&mut self, coordinator: ShardId, actions: &mut TxnActions) -> Vec<Slot> {
        let of_it = self.locks.iter().filter(|(_, lock)| lock.name.coordinator == coordinator);
        let (numbers, slots): (Vec<u64>, Vec<Vec<Slot>>) =
            of_it.map(|(number, lock)| (*number, lock.slots.clone())).unzip();
        numbers.into_iter().for_each(|lock| self.abort(lock, actions));
        slots.concat()
    }

    /// Notes that the coordinator of a lock still runs its attempt.
    pub fn note_alive(&mut self, name: LockName, now: Moment) {
        let lock = self.by_name.get(&name).and_then(|number| self.locks.get_mut(number));
        if let Some(tried) = lock.and_then(|lock| lock.tried.as_mut()) {
            tried.heard_at = now;
        }
    }

    /// Frees the memory that the locks of silent coordinators keep from other transactions. Such a lock stays, like one that an earlier
    /// leader prepared: it can still commit, and further operations make its coordinator start over.
    fn drop_abandoned_prepares(&mut self, context: &TxnContext<'_>) {
        for (number, lock) in self.locks.iter_mut().filter(|(_, lock)| lock.name.coordinator != context.shard) {
            let is_in_the_way = |tried: &Tried| !tried.cover.is_empty() || self.growth.counts(*number);
            if let Some(mut tried) = lock.tried.take_if(|tried| tried.is_abandoned(context) && is_in_the_way(tried)) {
                self.growth.forget(*number);
                tried.cover = Cover::default();
                self.spent.add(tried);
            }
        }
    }

    /// Queries the coordinators of locks that have been held for long, and tells them of delays.
    pub fn tick(&mut self, context: &TxnContext<'_>, actions: &mut TxnActions) {
        if !planted::is(Bug::AbandonedPrepareKept) {
            self.drop_abandoned_prepares(context);
        }
        let mut orphans = Vec::new();
        for lock in self.locks.values_mut().filter(|lock| lock.report_at <= context.now) {
            let fork = lock.tried.as_ref().and_then(|tried| tried.fork.as_ref());
            if fork.is_some_and(|fork| fork.is_long(context.now)) || lock.first.is_some() && context.is_stalled {
                lock.report_at = context.now + PATIENCE;
                actions.send(lock.name.coordinator, lock.asker, TxnBody::Delayed { name: lock.name });
                actions.0.push(TxnAction::Delayed);
            }
        }
        let due = self.locks.iter_mut().filter(|(_, lock)| lock.first.is_none() && lock.ask_at <= context.now);
        for (number, lock) in due.take(ASKED_MAX) {
            lock.ask_at = context.now + PATIENCE + context.round_trip;
            // A shard is retired only when it has no decisions left, so it is safe to abort.
            if context.is_retired(lock.name.coordinator) {
                orphans.push(*number);
            } else {
                debug_assert!(
                    *number <= context.keyspace.ledger().last_lock(),
                    "a lock is applied before it is disclosed"
                );
                actions.send(lock.name.coordinator, Addressee::All, TxnBody::Ask { name: lock.name, lock: *number });
            }
        }
        orphans.into_iter().for_each(|lock| self.abort(lock, actions));
        self.has_news = true;
    }

    /// Resumes the waiters that can proceed, and drops those that have timed out.
    pub fn review(&mut self, context: &TxnContext<'_>, actions: &mut TxnActions) {
        if !std::mem::take(&mut self.has_news) {
            return;
        }
        if !self.spent.is_empty() {
            actions.0.push(TxnAction::Discard(std::mem::take(&mut self.spent)));
        }
        let (now, mut claimed) = (context.now, BTreeSet::new());
        self.waiting.held.resume(Obstacles { closed: &self.closed, staged: &self.staged }, now, actions);
        for place in self.waiting.places() {
            let claim = self.waiting.at(place);
            let age = self.age_of(&claim.slots, now);
            let is_claimed = |slot: &Slot| claimed.contains(slot) || self.waiting.held.claims(*slot);
            let is_free = !claim.slots.iter().any(|slot| is_claimed(slot) || self.closed.contains_key(slot));
            let is_next = is_free && age.is_none();
            let is_impatient = match &claim.by {
                Claimant::Attempt(request) if request.patience.is_zero() => !awaits_only_rounds(is_free, age),
                Claimant::Attempt(request) => age >= Some(request.patience),
                Claimant::Move(_) => false,
            };
            if now < claim.until && !is_next && !is_impatient {
                claimed.extend(claim.slots.iter().copied().filter(|_| age < Some(PATIENCE)));
                continue;
            }
            match self.waiting.take(place) {
                Claim { by: Claimant::Attempt(request), slots, until } if is_next && now < until => {
                    self.grant(request, slots, context, actions);
                }
                Claim { by: Claimant::Attempt(LockRequest { name, asker, .. }), .. } => {
                    actions.send(name.coordinator, Addressee::Replica(asker), TxnBody::Refused { name, moved: None });
                }
                Claim { by: Claimant::Move(step), slots, .. } if is_next => {
                    self.freeze(slots, now + context.round_trip);
                    actions.0.push(TxnAction::Freeze(step));
                }
                // The migration will retry.
                Claim { by: Claimant::Move(_), .. } => {}
            }
        }
        self.waiting.claimed = claimed;
    }

    /// The longest time for which one of these slots has been blocked past its expected release. `None` if none is blocked.
    fn age_of(&self, slots: &[Slot], now: Moment) -> Option<Duration> {
        let obstacles = Obstacles { closed: &self.closed, staged: &self.staged };
        let due = |slot: &Slot| obstacles.due(KeyLock::of_slot(*slot, true), now);
        slots.iter().filter_map(due).map(|due| now.since(due)).max()
    }
}

/// Whether only the key locks of rounds that are not overdue are in the way of a slot lock. Even an attempt without patience waits for
/// those, or most first attempts would fail. That cannot deadlock, because no round waits for a lock.
fn awaits_only_rounds(is_free: bool, age: Option<Duration>) -> bool {
    is_free && age.is_some_and(|age| age < PATIENCE)
}
