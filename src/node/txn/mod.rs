//! Transactions over several shards (docs/internals/transactions.md): what the leaders do, step by step.
//!
//! ```text
//!   coordinator's leader                         each participant's leader, the coordinator's own too
//!   takes the request          --- Lock --->     logs Lock
//!                              <-- Tried ---     tries the operations on a copy
//!   needs more answers         --- Try ---->
//!                              <-- Tried ---
//!   logs Decide, which ends
//!   its own locks; replies     -- Finish --->    logs Finish, which does the work
//!   logs Forget                <- Finished --
//! ```
//!
//! [`TwoPhaseCommit`] is pure: the shard's [`Keyspace`], messages and the time come in, [`TxnAction`]s come out. All that decides is in the logs
//! (`keyspace/txn/`). What is in here is lost with the leadership: proxies ask again by name, and participants ask the next leader.
//!
//! Invariant: a leader takes part only when it has applied all that was in its log before. So it knows every lock and decision that there is.

mod attempt;
mod coordinator;
mod listeners;
mod participant;
mod standstill;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeMap;
use std::time::Duration;

pub use attempt::TxnRequest;
pub use listeners::Listeners;
pub use waiting::HeldRequest;

use self::coordinator::Coordinator;
use self::participant::Participant;
use self::standstill::LeaderStandstill;
use super::answers::Ticket;
use crate::keyspace::{Keyspace, Step};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::txn::{TxnBody, TxnMessage, TxnStep};
use crate::protocol::script::Shortage;
use crate::protocol::wire::Wire;
use crate::topology::{Catalog, LogIndex, ReplicaId, ShardId, Slot, Term};

/// How long after a message it is sent again, unless it was answered.
const REPEAT: Duration = Duration::from_millis(50);
/// On a local network a lock lasts a millisecond or two. One that is overdue by this much is in trouble, and so is a shard whose answer is.
const PATIENCE: Duration = Duration::from_millis(100);

/// How much longer a message of this length may take.
const fn time_for(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 / 16)
}

/// What a leader knows while it works.
pub struct TxnContext<'a> {
    /// Its shard.
    pub shard: ShardId,
    /// Its term.
    pub term: Term,
    /// Its state.
    pub keyspace: &'a Keyspace,
    /// The cluster.
    pub catalog: &'a Catalog,
    /// The monotonic clock.
    pub now: Moment,
    /// The allowance for one round trip to another node.
    pub round_trip: Duration,
    /// The wall clock, as the log would tell it.
    pub date_ms: u64,
    /// What it lacks for writes that add data.
    pub shortage: Option<Shortage>,
    /// What its node has left of its memory.
    pub room_bytes: u64,
    /// Whether there is room in the log for new locks.
    pub may_lock: bool,
    /// Whether the disks of a majority have no room for anything.
    pub is_disk_full: bool,
    /// Whether the node has time for scripts.
    pub may_run_scripts: bool,
}

impl TxnContext<'_> {
    /// When a message that is sent now is sent again. Its answer takes a commit and the way there and back.
    fn repeat_at(&self) -> Moment {
        self.now + REPEAT + self.round_trip * 2
    }

    /// When a lock that is granted now should have ended. Its own commit, the decision and their messages take three round trips, and a
    /// second participant that is locked after it takes two more.
    fn lock_due(&self) -> Moment {
        self.now + self.round_trip * 6
    }

    /// Whether a shard is gone for good. One that the catalog does not know yet is not.
    fn is_retired(&self, shard: ShardId) -> bool {
        let was_known = shard < self.catalog.next_shard || planted::is(Bug::UnknownShardRetired);
        was_known && self.catalog.shard(shard).is_none()
    }
}

/// Who of a shard is sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressee {
    /// This replica.
    Replica(ReplicaId),
    /// The one that spoke for it last; without one, all.
    Leader,
    /// All replicas: the leader is among them.
    All,
}

/// What is to be done, in this order.
#[derive(Debug)]
pub enum TxnAction {
    /// Put this [`TxnStep`] into the log; its outcome answers the ticket, until then.
    Log(Vec<u8>, Option<(Ticket, Moment)>),
    /// Put the `Freeze` of a move into the log.
    Freeze(Step<'static>),
    /// Send this [`TxnBody`] to a shard.
    Send(ShardId, Addressee, Vec<u8>),
    /// Nothing was changed by this request.
    Refuse(Ticket, RefusalReason),
    /// The slot of this request's record is not served here.
    Elsewhere(Ticket, Slot, Moment),
    /// These requests of one client have waited for a lock, and are taken now.
    Resume(Vec<HeldRequest>),
}

/// The actions so far.
#[derive(Debug, Default)]
pub struct TxnActions(pub Vec<TxnAction>);

impl TxnActions {
    fn send(&mut self, shard: ShardId, to: Addressee, body: TxnBody<'_>) {
        self.0.push(TxnAction::Send(shard, to, body.encoded()));
    }

    fn log(&mut self, step: TxnStep<'_>, waiting: Option<(Ticket, Moment)>) {
        self.0.push(TxnAction::Log(step.encoded(), waiting));
    }

    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason) {
        self.0.push(TxnAction::Refuse(ticket, reason));
    }
}

/// What a leader counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct TxnCounts {
    /// Requests that it has decided as coordinator.
    pub decided: u64,
    /// How long they took together.
    pub took: Duration,
    /// Attempts that it gave up to begin again.
    pub restarts: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Following,
    /// It leads, and takes part when this is applied.
    Settling {
        until: LogIndex,
    },
    Leading,
}

/// A step of this leader that is applied.
#[derive(Clone, Copy, Debug)]
enum Effect {
    Locked(u64),
    Decided(u64),
    Finished(u64),
}

/// The transactions that a replica takes part in.
#[derive(Debug, Default)]
pub struct TwoPhaseCommit {
    phase: Phase,
    coordinator: Coordinator,
    participant: Participant,
    effects: Vec<Effect>,
    /// Who spoke for each other shard last.
    leaders: BTreeMap<ShardId, ReplicaId>,
    /// Whether requests have to be shown to [`Self::admit`].
    guards: bool,
    /// Whether something is among the entries that are about to be proposed.
    has_unproposed: bool,
    /// The last one.
    standstill: Option<LeaderStandstill>,
    /// What is to be done.
    pub actions: TxnActions,
    /// What is to be sent, and to which replica.
    pub letters: Vec<(ReplicaId, Vec<u8>)>,
    /// Clients that wait for keys of several shards.
    pub listeners: Listeners,
}

impl TwoPhaseCommit {
    /// Whether requests have to be shown to [`Self::admit`].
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
            || matches!(self.phase, Phase::Settling { .. })
    }

    /// Whether something waits for a moment.
    pub fn is_busy(&self) -> bool {
        self.guards || self.coordinator.is_busy() || self.stands_still()
    }

    /// What it has counted.
    pub const fn counts(&self) -> TxnCounts {
        self.coordinator.counts
    }

    /// Requests and attempts that wait for a lock.
    pub fn waiting(&self) -> usize {
        self.participant.waiting.len()
    }

    /// Who spoke for a shard last.
    pub fn leader_of(&self, shard: ShardId) -> Option<ReplicaId> {
        self.leaders.get(&shard).copied()
    }

    /// Forgets all. `until`: it leads, and goes on when that is applied. If it `may_have_locks`, it takes no requests until then:
    /// nobody can say which of them have to wait.
    pub fn reset(&mut self, until: Option<LogIndex>, may_have_locks: bool) {
        self.coordinator.reset(&mut self.actions);
        std::mem::take(&mut self.participant).waiting.refuse_all(&mut self.actions);
        self.phase = until.map_or(Phase::Following, |until| Phase::Settling { until });
        self.effects.clear();
        self.standstill = None;
        (self.guards, self.has_unproposed) = (until.is_some() && may_have_locks, false);
    }

    /// An entry of its own is about to be proposed.
    pub const fn note_unproposed(&mut self) {
        self.has_unproposed = true;
    }

    /// What was to be proposed is in the log, which ends there, or it was dropped.
    #[inline]
    pub fn proposed(&mut self, last: LogIndex, is_in_log: bool) {
        match std::mem::take(&mut self.has_unproposed) {
            true if is_in_log => self.participant.proposed(last),
            // Its view of the locks is wrong by these entries.
            true => self.reset(Some(last), true),
            false => {}
        }
    }

    /// A step was applied.
    pub fn applied(&mut self, step: &[u8]) {
        let effect = match TxnStep::decoded(step).filter(|_| self.phase == Phase::Leading) {
            Some(TxnStep::Lock { lock, .. }) => Effect::Locked(lock),
            Some(TxnStep::Decide { attempt, .. }) => Effect::Decided(attempt),
            Some(TxnStep::Finish { lock, .. }) => Effect::Finished(lock),
            Some(TxnStep::Forget { .. }) | None => return,
        };
        self.effects.push(effect);
    }

    /// Takes a request that this shard is to coordinate.
    pub fn coordinate(&mut self, request: TxnRequest) {
        self.coordinator.arrive(request);
    }

    /// Whether a request about these slots is taken now. If not, it waits for a lock, as `held` makes it.
    ///
    /// # Errors
    /// It can neither be taken nor wait.
    pub fn admit(
        &mut self,
        keyspace: &Keyspace,
        (ticket, is_read): (Ticket, bool),
        slots: Vec<Slot>,
        held: impl FnOnce(Vec<Slot>) -> HeldRequest,
    ) -> Result<bool, RefusalReason> {
        if self.phase != Phase::Leading {
            return Err(RefusalReason::Busy);
        }
        self.participant.admit(keyspace, (ticket, is_read), slots, held, &mut self.actions)
    }

    /// Whether the `Freeze` of these slots is logged now. If not, it comes back as an action when their locks have ended, or not at all.
    pub fn admit_freeze(&mut self, step: &Step<'static>, slots: Vec<Slot>, now: Moment, round_trip: Duration) -> bool {
        if self.phase != Phase::Leading {
            return true;
        }
        self.guards = true;
        !self.stands_still() && self.participant.admit_freeze(step, slots, now, round_trip)
    }

    /// Takes what the leader of a shard says.
    pub fn hear(&mut self, message: &TxnMessage<'_>, context: &TxnContext<'_>) {
        if self.phase != Phase::Leading {
            return;
        }
        // What is applied may be what it asks about.
        self.take_effects(context);
        self.leaders.insert(message.from, message.replica);
        self.coordinator.note_heard(message.from);
        match message.body {
            TxnBody::Lock { .. } | TxnBody::Try { .. } | TxnBody::Finish { .. } | TxnBody::Withdraw { .. } => {
                self.participant.hear(message, context, &mut self.actions);
            }
            _ => self.coordinator.hear(message, context, &mut self.participant, &mut self.actions),
        }
        self.review(context);
    }

    /// Does what has become possible. The state has all up to `applied`.
    pub fn work(&mut self, applied: LogIndex, context: &TxnContext<'_>) {
        match self.phase {
            Phase::Settling { until } if applied >= until => {
                self.phase = Phase::Leading;
                self.participant.inherit(context);
                self.coordinator.inherit(context);
            }
            Phase::Following | Phase::Settling { .. } => return,
            Phase::Leading => {}
        }
        self.take_effects(context);
        self.participant.end_freezes(applied);
        self.begin_arrivals(context);
        self.review(context);
    }

    /// Says again what was not answered, and ends waits.
    pub fn tick(&mut self, context: &TxnContext<'_>) {
        if self.phase == Phase::Leading {
            self.take_effects(context);
            if self.stands_still() {
                self.begin_arrivals(context);
            }
            self.coordinator.tick(context, &mut self.participant, &mut self.actions);
            self.participant.tick(context, &mut self.actions);
            self.review(context);
        }
    }

    /// Ends all locks of a coordinator that is lost, without their work. Returns their slots; none: it cannot tell yet.
    pub fn release(&mut self, coordinator: ShardId, context: &TxnContext<'_>) -> Option<Vec<Slot>> {
        let slots = (self.phase == Phase::Leading).then(|| self.participant.release(coordinator, &mut self.actions))?;
        self.review(context);
        Some(slots)
    }

    fn begin_arrivals(&mut self, context: &TxnContext<'_>) {
        self.end_standstill_by(context.now);
        if !self.stands_still() {
            self.coordinator.begin_arrivals(context, &mut self.participant, &mut self.actions);
        }
    }

    fn take_effects(&mut self, context: &TxnContext<'_>) {
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Locked(lock) => self.participant.locked(lock, context, &mut self.actions),
                Effect::Decided(attempt) => self.coordinator.decided(attempt, context, &mut self.actions),
                Effect::Finished(lock) => self.participant.finished(lock, &mut self.actions),
            }
        }
    }

    fn review(&mut self, context: &TxnContext<'_>) {
        self.participant.review(context, &mut self.actions);
        self.guards = self.participant.is_busy() || !context.keyspace.ledger().locks().is_empty();
    }
}
