//! Cross-shard transactions: two-phase commit between shard leaders (docs/internals/transactions.md).
//!
//! ```text
//!   coordinator's leader                         each participant's leader, including the coordinator's
//!   accepts the request        --- Lock --->     logs Lock
//!                              <-- Tried ---     prepares: runs the operations on a scratch keyspace
//!   needs more results         --- Try ---->
//!                              <-- Tried ---
//!   logs Decide (commit point),
//!   unlocks its slots, replies -- Finish --->    commits: logs Finish, which applies the write set
//!   logs Forget                <- Finished --
//! ```
//!
//! Requests that wait for the same slots take these steps together, as a group (`queue`). Commands that need no prepare step go in
//! `rounds` instead, which a proxy leads.
//!
//! [`TwoPhaseCommit`] does no I/O: it takes the shard's [`Keyspace`], messages and the time, and returns [`TxnAction`]s. Everything that
//! determines an outcome is replicated (`keyspace/txn/`). The state in this module is lost on a leader change: proxies then retry with the
//! same write ID, and participants query the new leader.
//!
//! Invariant: a new leader takes part only after it has applied all earlier entries of its log, so it knows every lock and decision.

mod attempt;
mod batch;
mod coordinator;
mod cover;
mod fork;
mod held;
mod listeners;
mod lull;
mod participant;
mod pause;
mod queue;
mod rounds;
#[cfg(test)]
mod tests;
mod turn;
mod waiting;

use std::collections::BTreeMap;
use std::time::Duration;

pub use attempt::TxnRequest;
pub use fork::TxnFork;
pub use listeners::Listeners;
pub use rounds::{Openness, RoundArrival, StageArrival};

use self::coordinator::Coordinator;
use self::fork::ForkedStep;
use self::lull::Lulls;
use self::participant::Participant;
use self::pause::LeaderPause;
use self::rounds::{Leader, Rounds};
use super::answers::Ticket;
use crate::keyspace::{Garbage, Keyspace, Step};
use crate::net::Moment;
use crate::node::memory::NodeMemory;
use crate::node::parking::ParkedRequest;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::LockReport;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::lull::LullRequest;
use crate::protocol::internal::txn::{TxnBody, TxnMessage, TxnStep, UnaddressedMessage};
use crate::protocol::reports::transactions::TransactionsReport;
use crate::protocol::script::Shortage;
use crate::protocol::wire::Wire;
use crate::topology::{Catalog, DatabaseSet, Level, LogIndex, LogTime, ReplicaId, ShardId, Slot, Term};

/// The base interval for resending an unanswered message.
const REPEAT: Duration = Duration::from_millis(50);
/// A lock or a response that is overdue by this much counts as stuck. On a local network a lock is held for a millisecond or two.
const PATIENCE: Duration = Duration::from_millis(100);

/// Precedes the answers of a `Tried` if the operations may change what a blocked client is due, or add so much that memory must be checked
/// between the members of a group. No answer has this tag. A message of its
/// own could be lost while the answers arrive.
const AWAITED_MARK: u8 = u8::MAX;
/// The same if they only observe that the client has not been served yet, which matters within a batch.
const OBSERVED_MARK: u8 = u8::MAX - 1;
/// Follows those marks, and precedes the [times](crate::keyspace::LockTimes) of the lock. It needs feature level 9.
const TIMES_MARK: u8 = u8::MAX - 2;
/// Follows the times, and precedes the databases that have reached their allowances. Only a cluster at feature level 9 has quotas.
const QUOTA_MARK: u8 = u8::MAX - 3;

/// The extra time allowed for transmitting a message of this size.
const fn time_for(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 / 16)
}

/// The inputs of a leader's transaction logic.
pub struct TxnContext<'a> {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub term: Term,
    /// The feature level of the entries that are proposed now.
    pub level: Level,
    pub keyspace: &'a Keyspace,
    pub catalog: &'a Catalog,
    /// Counts the subscribers of a channel, which may be a sharded one.
    pub subscribers: &'a dyn Fn(bool, &[u8]) -> u32,
    /// Whether the sender of a request is still connected, and shows signs of life.
    pub is_awaited: &'a dyn Fn(Ticket) -> bool,
    /// The monotonic clock.
    pub now: Moment,
    /// The log time of the entries that are proposed now.
    pub clock: LogTime,
    /// The allowance for one round trip to another node.
    pub round_trip: Duration,
    /// The resource shortage that rejects writes that add data, if any.
    pub shortage: Option<Shortage>,
    /// The databases that have reached their allowances.
    pub full_databases: DatabaseSet,
    /// A clock that also runs during a turn, for charging users.
    pub stopwatch: &'a dyn Fn() -> Moment,
    /// The node's free memory.
    pub room_bytes: u64,
    /// How much the shard may grow without its leader having foreseen it. `None` if the node has no memory limit.
    pub slack_bytes: Option<u64>,
    /// The source of permits.
    pub memory: &'a NodeMemory,
    /// The size above which the predictions of an attempt are dropped.
    pub kept_bytes_max: usize,
    /// Whether the log has capacity for new locks.
    pub may_lock: bool,
    /// Whether the disks of a majority are too full for any write.
    pub is_disk_full: bool,
    /// Whether the node's time budget for scripts allows running one.
    pub may_run_scripts: bool,
    /// A prepare or a run of at least this many steps goes to a fork.
    pub slow_steps: u64,
    /// Whether committed entries have been waiting behind a slow write for long.
    pub is_stalled: bool,
}

impl TxnContext<'_> {
    /// The wall-clock time, as derived from log time.
    fn date_ms(&self) -> u64 {
        self.keyspace.date_ms(self.clock)
    }

    /// When to resend a message that is sent now. Its response takes one commit and one round trip.
    fn repeat_at(&self) -> Moment {
        self.now + REPEAT + self.round_trip * 2
    }

    /// When a lock granted now should have been released. Its own commit, the decision and their messages take three round trips, and a
    /// second participant that is locked after it takes two more.
    fn lock_due(&self) -> Moment {
        self.now + self.round_trip * 6
    }

    /// Whether a replica of a shard is on this node.
    fn is_on_this_node(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let node_of = |shard, id| Some(&self.catalog.shard(shard)?.all_replicas().find(|it| it.id == id)?.node);
        node_of(shard, replica).is_some_and(|node| Some(node) == node_of(self.shard, self.replica))
    }

    /// Whether a shard has been removed permanently. A shard that is too new for this catalog has not.
    fn is_retired(&self, shard: ShardId) -> bool {
        if planted::is(Bug::UnknownShardRetired) {
            return self.catalog.shard(shard).is_none();
        }
        shard < self.catalog.next_shard && self.catalog.shard(shard).is_none()
    }
}

/// Which replicas of a shard a message goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressee {
    Replica(ReplicaId),
    /// The replica that last sent a message for the shard, or all replicas if there is none.
    Leader,
    /// All replicas: the leader is among them.
    All,
}

/// An action for the replica to perform. Actions must be performed in order.
#[derive(Debug)]
pub enum TxnAction {
    /// Propose this [`TxnStep`]. Its outcome is the reply to the ticket, if there is one, until the given deadline.
    Log(Vec<u8>, Option<(Ticket, Moment)>),
    /// Propose the `Freeze` step of a slot migration.
    Freeze(Step<'static>),
    /// Send this message to a shard.
    Send(ShardId, Addressee, UnaddressedMessage),
    /// Answer this retry with its cached reply.
    Repeat(Ticket, Vec<u8>),
    /// Answer this request about a lull or a round.
    Reply(Ticket, Vec<u8>),
    /// Refuse this request.
    Refuse(Ticket, RefusalReason),
    /// Charges a request's user for this time.
    Charge(Ticket, Duration),
    /// Redirect this request: the slot that stores its outcome is not served here.
    Elsewhere(Ticket, Slot, Moment),
    /// Process these requests of one client, which were waiting for a lock.
    Resume(Vec<ParkedRequest>),
    /// Run this on another thread, then call [`TwoPhaseCommit::fork_done`].
    Fork(TxnFork),
    /// Free this on another thread.
    Discard(Garbage),
    /// Note that slow commands delay a transaction here, and the requests that wait for it.
    Delayed,
}

#[derive(Debug, Default)]
pub struct TxnActions(pub Vec<TxnAction>);

impl TxnActions {
    fn send(&mut self, shard: ShardId, to: Addressee, body: TxnBody<'_>) {
        self.0.push(TxnAction::Send(shard, to, UnaddressedMessage::new(body)));
    }

    fn log(&mut self, step: TxnStep<'_>, waiting: Option<(Ticket, Moment)>) {
        self.0.push(TxnAction::Log(step.encoded(), waiting));
    }

    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason) {
        self.0.push(TxnAction::Refuse(ticket, reason));
    }
}

/// A coordinator's transaction statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct TxnCounts {
    /// Transactions decided.
    pub decided: u64,
    /// The requests and items among them that have written.
    pub writes: u64,
    /// Their total duration.
    pub took: Duration,
    /// Attempts that were aborted and retried.
    pub restarts: u64,
    /// Transactions that shared their decision with others.
    pub grouped: u64,
    /// Transactions refused early, because they could not have met their deadline.
    pub shed: u64,
}

impl TxnCounts {
    /// `None` if there is nothing to report.
    pub fn report(&self) -> Option<TransactionsReport> {
        let Self { decided, writes, grouped, shed, .. } = *self;
        (decided > 0 || shed > 0).then_some(TransactionsReport { decided, writes, grouped, shed })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Following,
    /// Elected leader, but takes part only once `until` is applied.
    Settling {
        until: LogIndex,
    },
    Leading,
}

/// A step that this leader proposed and that has been applied, or that has run on a fork.
#[derive(Debug)]
enum Effect {
    Locked(u64),
    Staged(u64),
    Decided(u64),
    Finished(u64),
    Forked(TxnFork),
}

/// A replica's two-phase commit state, as coordinator and as participant.
#[derive(Debug, Default)]
pub struct TwoPhaseCommit {
    phase: Phase,
    coordinator: Coordinator,
    participant: Participant,
    rounds: Rounds,
    effects: Vec<Effect>,
    /// The last known leader of each other shard.
    leaders: BTreeMap<ShardId, ReplicaId>,
    /// Whether requests must go through [`Self::admit`].
    guards: bool,
    /// Whether the next batch of proposals contains a transaction step.
    has_unproposed: bool,
    /// The most recent transaction pause.
    pause: Option<LeaderPause>,
    lulls: Lulls,
    pub actions: TxnActions,
    /// Outgoing messages, each with its recipient.
    outgoing: Vec<(ReplicaId, Vec<u8>)>,
    /// Clients that block on keys of several shards.
    pub listeners: Listeners,
}

impl TwoPhaseCommit {
    /// Whether requests must go through [`Self::admit`].
    #[inline]
    pub const fn guards(&self) -> bool {
        self.guards
    }

    /// Whether [`Self::work`] has something to do.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.guards
            || !self.effects.is_empty()
            || self.coordinator.has_arrivals()
            || self.rounds.has_arrivals()
            || self.lulls.is_busy()
            || matches!(self.phase, Phase::Settling { .. })
    }

    /// Whether it needs neither turns nor ticks, and has no listeners and nothing to send.
    pub fn is_idle(&self) -> bool {
        !self.has_work() && !self.is_busy() && self.listeners.count() == 0 && self.outgoing.is_empty()
    }

    /// Whether anything is in progress that needs ticks.
    pub fn is_busy(&self) -> bool {
        self.guards
            || self.coordinator.is_busy()
            || self.stands_still()
            || self.lulls.is_busy()
            || self.rounds.is_busy()
    }

    /// Whether [`Self::tick`] has something to do.
    pub fn needs_tick(&self, keyspace: &Keyspace, now: Moment) -> bool {
        self.is_busy() || self.phase == Phase::Leading && self.rounds.is_sweep_due(keyspace, now)
    }

    /// The locks of a shard by the shard that they wait for, with their age. Only a leader knows those of rounds.
    pub fn lock_reports(&self, keyspace: &Keyspace, clock: LogTime, now: Moment) -> Vec<LockReport> {
        [keyspace.ledger().report(clock), self.rounds.reports(keyspace, now)].concat()
    }

    pub const fn counts(&self) -> TxnCounts {
        self.coordinator.counts
    }

    /// Requests and attempts that wait for a lock.
    pub fn waiting(&self) -> usize {
        self.participant.waiting.len() + self.coordinator.waiting()
    }

    /// Addresses the message of a [`TxnAction::Send`] from this replica to `shard`.
    pub fn send(
        &mut self,
        (from, replica): (ShardId, ReplicaId),
        shard: ShardId,
        to: Addressee,
        message: UnaddressedMessage,
        catalog: &Catalog,
    ) {
        let message = message.addressed(shard, from, replica);
        let one = match to {
            _ if shard == from => Some(replica),
            Addressee::Replica(replica) => Some(replica),
            Addressee::Leader => self.leaders.get(&shard).copied(),
            Addressee::All => None,
        };
        if let Some(replica) = one {
            self.outgoing.push((replica, message));
        } else if let Some(record) = catalog.shard(shard) {
            self.outgoing.extend(record.all_replicas().map(|replica| (replica.id, message.clone())));
        }
    }

    /// Takes the addressed messages.
    pub fn take_messages(&mut self) -> Vec<(ReplicaId, Vec<u8>)> {
        std::mem::take(&mut self.outgoing)
    }

    /// Drops all in-memory state. A leader passes `until`, and resumes once that index is applied. If it `may_have_locks`, it accepts no
    /// requests until then, because it cannot tell which of them must wait.
    pub fn reset(&mut self, until: Option<LogIndex>, may_have_locks: bool) {
        self.coordinator.reset(&mut self.actions);
        std::mem::take(&mut self.participant).waiting.held.refuse_all(&mut self.actions);
        self.rounds.reset(&mut self.actions);
        self.phase = until.map_or(Phase::Following, |until| Phase::Settling { until });
        self.effects.clear();
        self.pause = None;
        self.lulls.reset(&mut self.actions);
        (self.guards, self.has_unproposed) = (until.is_some() && may_have_locks, false);
    }

    /// Notes that the next batch of proposals contains a transaction step.
    pub const fn note_unproposed(&mut self) {
        self.has_unproposed = true;
    }

    /// Called when the batch of proposals was appended to the log, or dropped. `last` is the log's last index.
    #[inline]
    pub fn proposed(&mut self, last: LogIndex, is_in_log: bool) {
        match std::mem::take(&mut self.has_unproposed) {
            true if is_in_log => self.participant.proposed(last),
            // The in-memory lock table includes the dropped entries, so it must be rebuilt.
            true => self.reset(Some(last), true),
            false => {}
        }
    }

    /// Called when a transaction step has been applied. If it `has_committed` a group, `reply` gets each member's ticket and reply.
    pub fn applied(&mut self, step: &[u8], has_committed: bool, reply: impl FnMut(Ticket, &[u8])) {
        let effect = match TxnStep::decoded(step).filter(|_| self.phase == Phase::Leading) {
            Some(TxnStep::Lock { lock, .. }) => Effect::Locked(lock),
            Some(TxnStep::Decide { attempt, .. }) => Effect::Decided(attempt),
            Some(TxnStep::DecideGroup { attempt, members, .. }) => {
                if has_committed {
                    self.coordinator.answer_group(attempt, members, reply);
                }
                Effect::Decided(attempt)
            }
            Some(TxnStep::Finish { lock, .. }) => Effect::Finished(lock),
            Some(TxnStep::Stage { lock, .. }) => Effect::Staged(lock),
            Some(TxnStep::Run { .. }) => return self.end_pause_at_commit(),
            Some(TxnStep::Forget { .. } | TxnStep::Fence { .. } | TxnStep::ForgetVerdict { .. }) | None => return,
        };
        self.effects.push(effect);
    }

    /// Takes a fork that has run. Returns it if nothing waits for it any more.
    pub fn fork_done(&mut self, fork: TxnFork) -> Option<TxnFork> {
        if !fork.is_awaited() {
            return Some(fork);
        }
        self.effects.push(Effect::Forked(fork));
        None
    }

    /// Queues a transaction for this shard to coordinate.
    pub fn coordinate(&mut self, request: TxnRequest) {
        self.coordinator.arrive(request);
    }

    /// Queues a worker's request about a round.
    pub fn take_round_request(&mut self, arrival: RoundArrival) {
        self.rounds.arrive(arrival);
    }

    /// Takes a request about a lull. [`Self::work`] answers it, now or later.
    pub fn ask_lull(&mut self, request: LullRequest, ticket: Ticket, now: Moment) {
        self.lulls.ask(request, ticket, now, &mut self.actions);
    }

    /// Asserts what holds between two calls.
    pub fn check_invariants(&self) {
        self.participant.check_invariants();
    }

    /// Whether a request with these accesses can proceed now. If not, `held` builds the request that is queued behind the lock.
    ///
    /// # Errors
    /// The request can neither proceed nor be queued.
    pub fn admit(
        &mut self,
        keyspace: &Keyspace,
        (ticket, is_read): (Ticket, bool),
        accesses: Vec<KeyLock>,
        held: impl FnOnce() -> ParkedRequest,
    ) -> Result<bool, RefusalReason> {
        if self.phase != Phase::Leading {
            return Err(RefusalReason::Busy);
        }
        self.participant.admit(keyspace, (ticket, is_read), accesses, held, &mut self.actions)
    }

    /// Whether a round has locked any key, at the end of the log.
    pub fn has_key_locks(&self) -> bool {
        !self.participant.staged().is_empty()
    }

    /// Whether the `Freeze` of these slots may be proposed now. If not, it may come back as an action once their locks are released.
    pub fn admit_freeze(&mut self, step: &Step<'static>, slots: Vec<Slot>, now: Moment, round_trip: Duration) -> bool {
        if self.phase != Phase::Leading {
            return true;
        }
        self.guards = true;
        !self.stands_still() && self.participant.admit_freeze(step, slots, now, round_trip)
    }

    /// Handles a message from a shard's leader.
    pub fn hear(&mut self, message: &TxnMessage<'_>, context: &TxnContext<'_>) {
        if self.phase != Phase::Leading {
            return;
        }
        // The message may refer to a step that was just applied.
        self.take_effects(context);
        self.leaders.insert(message.from, message.replica);
        // It does not end a shard's silence: transactions should keep no other shard's locks while they wait for that one.
        if let TxnBody::Delayed { name } = message.body {
            self.actions.0.push(TxnAction::Delayed);
            self.participant.note_alive(name, context.now);
            return self.coordinator.note_delay(name, context);
        }
        self.coordinator.note_heard(message.from);
        if self.with_rounds(context, |rounds, leader| rounds.hear(message, leader)) {
            return self.review(context);
        }
        match message.body {
            TxnBody::Lock { .. } | TxnBody::Try { .. } | TxnBody::Finish { .. } | TxnBody::Withdraw { .. } => {
                self.participant.hear(message, context, &mut self.actions);
            }
            TxnBody::Waiting { name } if name.coordinator != context.shard => {
                self.participant.note_alive(name, context.now);
            }
            TxnBody::Turn { name, seniority, bytes } => {
                context.memory.prepare_permits().note_turn(name, seniority, bytes, context.now);
            }
            TxnBody::TurnEnded { seniority } => context.memory.prepare_permits().end_turn(seniority),
            _ => self.coordinator.hear(message, context, &mut self.participant, &mut self.actions),
        }
        self.review(context);
    }

    /// Makes whatever progress is possible now that the log is applied up to `applied`.
    pub fn work(&mut self, applied: LogIndex, context: &TxnContext<'_>) {
        match self.phase {
            Phase::Settling { until } if applied >= until => {
                self.phase = Phase::Leading;
                self.participant.inherit(context);
                self.coordinator.inherit(context);
                self.with_rounds(context, Rounds::inherit);
            }
            Phase::Following | Phase::Settling { .. } => return,
            Phase::Leading => {}
        }
        self.take_effects(context);
        self.participant.end_freezes(applied);
        self.begin_arrivals(context);
        if self.rounds.has_arrivals() {
            let openness = self.openness();
            self.with_rounds(context, |rounds, leader| rounds.take_arrivals(openness, leader));
        }
        self.review(context);
    }

    /// Resends unanswered messages and handles timeouts.
    pub fn tick(&mut self, context: &TxnContext<'_>) {
        if self.phase == Phase::Leading {
            self.take_effects(context);
            if self.stands_still() || self.lulls.is_busy() {
                self.begin_arrivals(context);
            }
            self.coordinator.tick(context, &mut self.participant, &mut self.actions);
            self.participant.tick(context, &mut self.actions);
            self.with_rounds(context, Rounds::tick);
            self.review(context);
        }
    }

    /// Aborts all locks of a lost coordinator. Returns their slots, or `None` if this replica is not a ready leader.
    pub fn release(&mut self, coordinator: ShardId, context: &TxnContext<'_>) -> Option<Vec<Slot>> {
        let mut slots =
            (self.phase == Phase::Leading).then(|| self.participant.release(coordinator, &mut self.actions))?;
        slots.extend(self.with_rounds(context, |rounds, leader| rounds.release(coordinator, leader)));
        self.review(context);
        Some(slots)
    }

    fn with_rounds<R>(&mut self, context: &TxnContext<'_>, work: impl FnOnce(&mut Rounds, &mut Leader<'_>) -> R) -> R {
        work(&mut self.rounds, &mut Leader { participant: &mut self.participant, actions: &mut self.actions, context })
    }

    fn begin_arrivals(&mut self, context: &TxnContext<'_>) {
        self.end_pause_by(context.now);
        self.lulls.end_if_over(context.now, &mut self.actions);
        if !self.stands_still() {
            self.coordinator.begin_arrivals(context, &mut self.participant, &mut self.actions);
        }
        if self.lulls.is_busy() {
            let is_drained = self.is_drained(context.keyspace, &[]) && !self.rounds.has_shares();
            self.lulls.review(is_drained, context.now, &mut self.actions);
        }
    }

    fn take_effects(&mut self, context: &TxnContext<'_>) {
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Locked(lock) => self.participant.locked(lock, context, &mut self.actions),
                Effect::Staged(lock) => self.with_rounds(context, |rounds, leader| rounds.staged(lock, leader)),
                Effect::Decided(attempt) => {
                    self.end_pause_at_commit();
                    self.coordinator.decided(attempt, context, &mut self.actions);
                }
                Effect::Finished(lock) => self.participant.finished(lock, &mut self.actions),
                Effect::Forked(fork) if !fork.is_awaited() => {
                    self.actions.0.push(TxnAction::Discard(Garbage::of(fork)))
                }
                Effect::Forked(fork) => match fork.step {
                    ForkedStep::Prepare { lock, prepare } => {
                        self.participant.prepared(lock, *prepare, context, &mut self.actions);
                    }
                    ForkedStep::Run { attempt, run } => {
                        self.coordinator.ran(attempt, *run, context, &mut self.participant, &mut self.actions);
                    }
                },
            }
        }
    }

    fn review(&mut self, context: &TxnContext<'_>) {
        self.participant.review(context, &mut self.actions);
        self.guards = self.participant.is_busy() || context.keyspace.ledger().oldest_lock().is_some();
    }
}
