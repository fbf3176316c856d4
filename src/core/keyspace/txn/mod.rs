//! The replicated state of cross-shard transactions (two-phase commit): slot locks at participants, and commit decisions at coordinators
//! (docs/internals/transactions.md).
//!
//! A locked slot is closed: it is not read, written, swept, evicted or frozen, and its clock is paused. So the write set applied at commit
//! has exactly the effect that it had on a copy of the slot in the prepare phase (`prepare`). It is erased only to be repeated on a fork.
//!
//! The other submodules run on leaders and hold no replicated state. `execution` runs each `member` of a group as [operations](Operation)
//! on `parts`, with `prediction` for missing answers. `commands` translates each command into operations, `scratch` holds a participant's
//! prepared state, `lent` copies values between slots, `reduction` shrinks them first, and `local_read` runs `PFCOUNT`
//! on them at the coordinator. `rounds` is replicated too: its parts share the lock numbers. `hosted_read` uses such copies without locks.
//!
//! Invariants: `closed` contains exactly the locked slots; locked slots are owned; lock numbers strictly increase.

mod all_keys;
#[cfg(test)]
mod all_keys_tests;
mod codec;
mod commands;
mod execution;
mod expiries;
mod group;
pub(super) mod hosted_read;
#[cfg(test)]
mod hosted_read_tests;
#[cfg(test)]
mod last_transaction_tests;
mod lent;
mod local_read;
mod member;
mod part;
mod parts;
mod prediction;
mod prepare;
mod reduction;
mod rounds;
#[cfg(test)]
mod rounds_tests;
mod scan;
mod scratch;
mod sort;
mod spare;
mod swap;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use codec::{LedgerItems, LedgerLoader};
pub use execution::{Execution, ExecutionStart, ForkedRun};
pub use expiries::LockTimes;
pub use group::AwaitedKeys;
pub use part::AttemptPart;
pub use prediction::Experience;
pub use rounds::{Part, RoundLedger};
pub use scratch::{ForkedPrepare, Prepared, ScratchKeyspace};

use super::commands::changed_bytes::keep_changed_bytes;
use super::error::EntryError;
use super::fork::Attempt;
use super::store::slot_set::SlotSet;
use super::store::slot_time::ShardClock;
use crate::keyspace::call::scope::Scope;
use crate::keyspace::outcome::Applied;
use crate::keyspace::{Apply, Keyspace};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::command::resolve_at;
use crate::protocol::internal::control::LockReport;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::round::{Choice, Settled};
use crate::protocol::internal::txn::{LockDecision, LockName, Operation, TRAVEL_BYTES_MAX, TxnStep};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::history::DETACHING_FROM;
use crate::topology::{LogTime, ShardId, Slot};

/// A lock on the slots that one transaction attempt uses in this shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotLock {
    pub name: LockName,
    /// The locked slots.
    pub slots: Vec<Slot>,
    /// When the lock was taken, which paused the clock of these slots.
    moment: ShardClock,
    /// The outages since then. They are excluded from the slots' lease time only after the write set, which must match its prepare step.
    lease_pause_ms: u64,
}

/// A slot lock or a round's part, as a restore sees it.
#[derive(Clone, Debug)]
pub struct OpenLock {
    pub number: u64,
    /// The shards of which any may have its outcome.
    pub deciders: Vec<ShardId>,
    pub slots: Vec<Slot>,
    /// The wall-clock time at which it was taken.
    pub date_ms: u64,
}

/// A shard's locks and decisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockLedger {
    last_lock: u64,
    locks: BTreeMap<u64, SlotLock>,
    closed: SlotSet,
    /// Commit decisions: the write set for each lock at another shard.
    decisions: BTreeMap<(ShardId, u64), Arc<[u8]>>,
    decision_bytes: usize,
    pub(super) rounds: RoundLedger,
}

impl LockLedger {
    #[inline]
    pub const fn rounds(&self) -> &RoundLedger {
        &self.rounds
    }

    /// Whether a slot, or any key in it, is locked.
    pub fn has_any_lock_in(&self, slot: Slot) -> bool {
        self.closes(slot) || self.rounds.has_slot(slot)
    }

    /// The number of the oldest slot lock or part.
    pub fn oldest_lock(&self) -> Option<u64> {
        self.locks.keys().next().into_iter().chain(self.rounds.parts().keys().next()).min().copied()
    }

    /// The slot locks and the parts. `distance_ms` is how far the wall clock is ahead of log time.
    pub fn open_locks(&self, distance_ms: i64) -> Vec<OpenLock> {
        let locks = self.locks.iter().map(|(number, SlotLock { name, slots, moment, .. })| OpenLock {
            number: *number,
            deciders: vec![name.coordinator],
            slots: slots.clone(),
            date_ms: moment.time.get().saturating_add_signed(moment.distance_ms),
        });
        let parts = self.rounds.parts().iter().map(|(number, part)| OpenLock {
            number: *number,
            deciders: part.contents().others().collect(),
            slots: part.contents().slots(),
            date_ms: part.staged_at.get().saturating_add_signed(distance_ms),
        });
        locks.chain(parts).collect()
    }

    /// The outcomes that other shards may still need: for each lock its write set, or the chosen items of its part.
    pub fn outcomes(&self) -> impl Iterator<Item = ((ShardId, u64), &[u8])> {
        let choices = self.rounds.verdicts().values().flat_map(|verdict| Choice::all_in(verdict));
        let decisions = self.decisions.iter().map(|(lock, work)| (*lock, &work[..]));
        decisions.chain(choices.map(|choice| ((choice.shard, choice.lock), choice.chosen)))
    }

    /// The step that releases a lock with one of those outcomes. An empty one aborts.
    pub fn ending<'a>(&self, lock: u64, outcome: &'a [u8]) -> TxnStep<'a> {
        match self.rounds.parts().get(&lock).map(|part| part.contents().identity) {
            Some(identity) => TxnStep::Run { identity, counts: true, chosen: outcome, verdict: &[] },
            None => TxnStep::Finish { lock, work: outcome },
        }
    }

    /// Whether a slot is locked.
    #[inline]
    pub fn closes(&self, slot: Slot) -> bool {
        !self.locks.is_empty() && self.closed.contains(slot)
    }

    /// The first locked slot from this index on.
    pub fn next_closed(&self, from: usize) -> Option<Slot> {
        if self.locks.is_empty() { None } else { self.closed.next_in(from) }
    }

    /// The number of the newest lock that there ever was.
    pub const fn last_lock(&self) -> u64 {
        self.last_lock
    }

    /// Whether a lock has been taken and released.
    pub fn has_ended(&self, lock: u64) -> bool {
        lock <= self.last_lock && !self.locks.contains_key(&lock) && !self.rounds.parts().contains_key(&lock)
    }

    /// The locks, by number.
    pub const fn locks(&self) -> &BTreeMap<u64, SlotLock> {
        &self.locks
    }

    /// The write sets of committed transactions that participants may not have applied yet, by participant and lock.
    pub const fn decisions(&self) -> &BTreeMap<(ShardId, u64), Arc<[u8]>> {
        &self.decisions
    }

    /// The total size of those write sets.
    pub const fn decision_bytes(&self) -> usize {
        self.decision_bytes
    }

    /// Summarizes the locks by coordinator, with their age at `now`.
    pub fn report(&self, now: LogTime) -> Vec<LockReport> {
        let mut reports = BTreeMap::new();
        for SlotLock { name: LockName { coordinator, .. }, slots, moment, .. } in self.locks.values() {
            let (coordinator, oldest_ms) = (*coordinator, now.get().saturating_sub(moment.time.get()));
            let first = || LockReport { coordinator, slots: Vec::new(), oldest_ms };
            reports.entry(coordinator).or_insert_with(first).slots.extend(slots);
        }
        reports.into_values().collect()
    }

    /// Compensates for a shift of all slot clocks by `by_ms` relative to log time, so that the clocks of locked slots stay paused.
    pub(super) fn shift(&mut self, by_ms: i64) {
        for SlotLock { moment, .. } in self.locks.values_mut() {
            moment.time = LogTime(moment.time.get().saturating_add_signed(by_ms.saturating_neg()));
            moment.distance_ms += by_ms;
        }
    }

    /// Notes an outage, which each lock excludes from lease time when it is released.
    pub(super) fn defer_lease_pause(&mut self, by_ms: u64) {
        for lock in self.locks.values_mut() {
            lock.lease_pause_ms += by_ms;
        }
    }

    pub(super) fn add_part(&mut self, number: u64, part: Part) {
        self.last_lock = number;
        self.rounds.add_part(number, part);
    }

    fn add_lock(&mut self, number: u64, lock: SlotLock) {
        lock.slots.iter().for_each(|slot| self.closed.set(*slot, true));
        self.locks.insert(number, lock);
    }

    fn take_lock(&mut self, number: u64) -> Option<SlotLock> {
        let lock = self.locks.remove(&number)?;
        lock.slots.iter().for_each(|slot| self.closed.set(*slot, false));
        Some(lock)
    }

    fn add_decision(&mut self, shard: ShardId, lock: u64, work: &[u8]) {
        self.forget_decision(shard, lock);
        self.decisions.insert((shard, lock), work.into());
        self.decision_bytes += work.len();
    }

    fn forget_decision(&mut self, shard: ShardId, lock: u64) {
        self.decision_bytes -= self.decisions.remove(&(shard, lock)).map_or(0, |work| work.len());
    }
}

/// The locks that a decision has released on the coordinator's own shard, each with its number and write set.
struct OwnLocks<'a> {
    locks: Vec<(u64, SlotLock, &'a [u8])>,
    /// Whether the shard held every lock that the decision names. If not, the transaction must not commit.
    are_all_held: bool,
}

impl Keyspace {
    pub const fn ledger(&self) -> &LockLedger {
        &self.ledger
    }
}

impl Apply<'_> {
    /// Applies [`Entry::CrossShard`](super::Entry::CrossShard).
    pub(super) fn apply_cross_shard(&mut self, step: &[u8], out: &mut Vec<u8>) -> Result<Applied, EntryError> {
        match TxnStep::decoded(step).ok_or(EntryError::Malformed("no step of a transaction"))? {
            TxnStep::Lock { lock, name, slots } => self.lock(lock, name, slots.iter().collect()),
            TxnStep::Decide { identity, slot, reply, decisions, .. } => {
                return Ok(self.decide(identity, slot, reply, decisions, out));
            }
            TxnStep::DecideGroup { members, decisions, .. } => return Ok(self.decide_group(members, decisions)),
            TxnStep::Finish { lock, work } => {
                let Some(held) = self.state.ledger.take_lock(lock) else { return Ok(Applied::Nothing) };
                let locks = [(lock, held, work)];
                let applied = if self.apply_write_sets(&locks) { Applied::Nothing } else { Applied::Missed };
                self.finish_locks(locks, applied);
                return Ok(applied);
            }
            TxnStep::Forget { decisions } => {
                for decision in LockDecision::all_in(decisions) {
                    if let LockDecision::There { shard, lock, .. } = decision {
                        self.state.ledger.forget_decision(shard, lock);
                    }
                }
            }
            TxnStep::Stage { lock, settled, part } => self.stage(lock, settled, part)?,
            TxnStep::Run { identity, counts, chosen, verdict } => {
                return Ok(self.run_part((identity, counts), chosen, verdict, out));
            }
            TxnStep::Fence { round } => self.fence(round),
            TxnStep::ForgetVerdict { round } => {
                let settled = Settled { from: round.sequence, until: round.sequence + 1 };
                self.state.ledger.rounds.forget_verdicts(round.session, settled);
            }
        }
        Ok(Applied::Nothing)
    }

    fn lock(&mut self, number: u64, name: LockName, slots: Vec<Slot>) {
        let is_open = |slot: &Slot| self.admits(*slot) && !self.ledger.rounds.has_slot(*slot);
        if number > self.ledger.last_lock && slots.iter().all(is_open) {
            self.state.ledger.last_lock = number;
            let moment = self.clock();
            self.state.ledger.add_lock(number, SlotLock { name, slots, moment, lease_pause_ms: 0 });
        }
    }

    fn decide(&mut self, identity: Identity, slot: Slot, reply: &[u8], decisions: &[u8], out: &mut Vec<u8>) -> Applied {
        let own = self.take_own_locks(decisions);
        let mut identity = Some(identity);
        if planted::is(Bug::DecidedWithoutRecord) {
            identity = None;
        }
        let applied = self.once(identity, Some(slot), out, |apply, out| {
            if !own.are_all_held {
                return Applied::NotOwner(slot);
            }
            if !apply.commit(&own, decisions) {
                return Applied::Missed;
            }
            out.extend_from_slice(reply);
            Applied::Reply
        });
        self.finish_locks(own.locks, applied);
        applied
    }

    /// Releases the coordinator's own locks. Pass them to [`Self::finish_locks`], whether or not the transaction commits.
    fn take_own_locks<'d>(&mut self, decisions: &'d [u8]) -> OwnLocks<'d> {
        let mut own = OwnLocks { locks: Vec::new(), are_all_held: true };
        for decision in LockDecision::all_in(decisions) {
            if let LockDecision::Here { lock, work } = decision {
                match self.state.ledger.take_lock(lock) {
                    Some(held) => own.locks.push((lock, held, work)),
                    None => own.are_all_held = false,
                }
            }
        }
        own
    }

    /// Completes the release of locks, or puts them back if the entry will be repeated.
    fn finish_locks<'w>(&mut self, locks: impl IntoIterator<Item = (u64, SlotLock, &'w [u8])>, applied: Applied) {
        for (number, lock, _) in locks {
            if applied == Applied::Missed && !planted::is(Bug::MissedCommitUnlocks) {
                self.state.ledger.add_lock(number, lock);
            } else {
                self.pause_leases_of(&lock);
            }
        }
    }

    /// Excludes the outages that a released lock has lasted through from the lease time of its slots.
    fn pause_leases_of(&mut self, lock: &SlotLock) {
        if lock.lease_pause_ms > 0 {
            self.state.store.pause_leases(lock.lease_pause_ms, |slot| lock.slots.contains(&slot));
        }
    }

    /// Applies the coordinator's own write sets, and stores those of the other participants. Returns `false` if that needs a fork.
    fn commit(&mut self, own: &OwnLocks<'_>, decisions: &[u8]) -> bool {
        if !self.apply_write_sets(&own.locks) {
            return false;
        }
        for decision in LockDecision::all_in(decisions) {
            if let LockDecision::There { shard, lock, work } = decision {
                self.state.ledger.add_decision(shard, lock, work);
                if self.recording().changes && !planted::is(Bug::InvalidatedOnlyAtFinish) {
                    self.state.recorder.foreign_changes(work);
                }
            }
        }
        true
    }

    /// Returns `false` if they have turned out to be slow, and were erased.
    fn apply_write_sets(&mut self, locks: &[(u64, SlotLock, &[u8])]) -> bool {
        if !self.wants_attempt() {
            for (_, lock, work) in locks {
                self.work(lock.moment, work, None);
            }
            return true;
        }
        let applied = self.attempt(&mut Vec::new(), |apply, attempt, _| {
            for (_, lock, work) in locks {
                apply.work(lock.moment, work, Some(&mut *attempt));
            }
        });
        applied != Applied::Missed
    }

    /// Applies the write set of a released lock, as of the time when the lock was taken.
    fn work(&mut self, moment: ShardClock, work: &[u8], mut attempt: Option<&mut Attempt>) {
        let now = self.clock();
        self.state.store.set_clock(moment);
        if planted::is(Bug::WorkAtLaterTime) {
            self.state.store.set_clock(now);
        }
        let scope = Scope {
            hides_waiters: self.level() >= DETACHING_FROM,
            work: self.scope.work.lifted(),
            is_memory_full: false,
            ..self.scope
        };
        let mut reply = Vec::new();
        let mut spans = Vec::new();
        let index = self.state.last_transactions.begin_write_set();
        self.state.indexes.set_transaction(Some(index));
        for operation in Operation::all_in(work) {
            reply.clear();
            memory_hook::before_command();
            match &mut attempt {
                Some(_) if self.entry.budget.is_stopped() => break,
                Some(attempt) => self.with(scope).attempt_operation(attempt, operation, &mut spans, &mut reply),
                None => match operation {
                    Operation::Command { request, .. } if parse_array(request, &mut spans).is_ok() => {
                        self.with(scope).run_command(operation, Args::new(request, &spans), &mut reply);
                    }
                    _ => self.with(scope).operate(operation, &mut reply),
                },
            }
        }
        self.state.last_transactions.end_write_set();
        self.state.indexes.set_transaction(None);
        self.state.store.set_clock(now);
    }

    fn attempt_operation(
        &mut self,
        attempt: &mut Attempt,
        operation: Operation<'_>,
        spans: &mut Vec<Span>,
        reply: &mut Vec<u8>,
    ) {
        if let Operation::Command { selection, request, .. } = operation
            && parse_array(request, spans).is_ok()
            && let args = Args::new(request, spans)
            && let Ok(spec) = resolve_at(args, self.level())
        {
            keep_changed_bytes(&mut self.entry.journal, &self.state.store, selection.database, spec, args);
            attempt.run(self, (selection.database, spec, args), |apply| apply.run_command(operation, args, reply));
            self.entry.journal.end_command();
        } else {
            self.operate(operation, reply);
        }
    }

    /// Executes an [`Operation::Command`] whose request has these arguments.
    fn run_command(&mut self, command: Operation<'_>, args: Args<'_>, reply: &mut Vec<u8>) {
        let Operation::Command { selection, resp3, seed, .. } = command else { unreachable!("it is a command") };
        // A longer reply could not be sent to the coordinator, so the prepare step only measures it.
        let most = self.written_reply_bytes_max();
        let written =
            if self.scope.is_scratch { TRAVEL_BYTES_MAX.min(self.scope.work.traveling_bytes()) } else { most };
        let scope = Scope { selection, reply_end: reply.len() + written, reply_spare: most - written, ..self.scope };
        self.with(scope).apply_parsed(args, seed, resp3, reply);
    }

    /// Executes an operation that can be part of a write set. Only a command produces a reply.
    fn operate(&mut self, operation: Operation<'_>, reply: &mut Vec<u8>) {
        if operation.key().is_some_and(|(database, key)| !self.admits(database.slot(key))) {
            return;
        }
        match operation {
            Operation::Command { request, .. } => {
                let mut spans = Vec::new();
                if parse_array(request, &mut spans).is_ok() {
                    self.run_command(operation, Args::new(request, &spans), reply);
                }
            }
            Operation::Put { database, key, value } => self.keys().within(database).put_lent(key, value),
            Operation::PutDatabase { database, copy } => self.keys().within(database).put_database(copy),
            Operation::LendDatabase { .. } => {}
            Operation::Remove { database, key } => drop(self.keys().within(database).remove(key)),
            Operation::Event { class, name, database, key } => {
                self.keys().within(database).notify(class, &String::from_utf8_lossy(name), key);
            }
            Operation::Publish { is_sharded, channel, body } => self.state.recorder.publish(is_sharded, channel, body),
            Operation::Flush { database, slots } => self.flush_slots(database, slots),
            Operation::Survey { .. } | Operation::Scan { .. } => {}
            Operation::Probe { .. } | Operation::Version { .. } | Operation::Lend { .. } | Operation::Host { .. } => {}
        }
    }
}
