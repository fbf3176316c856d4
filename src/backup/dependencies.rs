//! What the entries that are replayed in one shard presuppose in others: pure (docs/internals/backup.md, B1).
//!
//! Logs are cut by time, and clocks differ. So one shard may have done what another has not caused yet. That one's log is then read on. Each
//! dependency was committed before what depends on it, so reading on comes to an end.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::keyspace::{Entry, ExportEndHow, Keyspace, Step};
use crate::protocol::internal::migration::ImportState;
use crate::protocol::internal::txn::{LockDecision, TxnStep};
use crate::protocol::wire::Wire;
use crate::topology::{MoveId, ShardId, SlotEpoch};

/// A lock of a participant.
type LockAt = (ShardId, u64);

/// What a shard must have done.
#[derive(Clone, Copy, Debug)]
enum Dependency {
    /// Frozen an export, which its target has taken. Else the slot is there twice, and the newer one has half of what was done with others.
    Frozen(u64),
    /// Taken a slot that its source has let go of. Else it is lost.
    Taken(MoveId, SlotEpoch),
    /// Taken a lock whose work is decided. Else the work is lost.
    Locked(u64),
}

#[derive(Debug, Default)]
pub struct Dependencies {
    open: Vec<(ShardId, Dependency)>,
    /// Work that is decided, and may not be done.
    decided: BTreeMap<LockAt, Arc<[u8]>>,
    /// Work that is done, and the coordinator that has not decided it yet.
    undecided: BTreeMap<LockAt, ShardId>,
}

impl Dependencies {
    /// Takes the decisions of a state that a replay begins with.
    pub fn begin_with(&mut self, keyspace: &Keyspace) {
        self.decided.extend(keyspace.ledger().decisions().clone());
    }

    /// Looks at an entry that is about to be applied. `is_settled`: it is so early that a state may have forgotten its decision.
    pub fn before(&mut self, shard: ShardId, keyspace: &Keyspace, entry: &[u8], is_settled: bool) {
        if let Some(TxnStep::Finish { lock, work }) = Entry::cross_shard_step(entry).and_then(TxnStep::decoded)
            && let Some(held) = keyspace.ledger().locks().get(&lock)
            && self.decided.remove(&(shard, lock)).is_none()
            && !(work.is_empty() || is_settled || held.name.coordinator == shard)
        {
            self.undecided.insert((shard, lock), held.name.coordinator);
        }
        let Some(Ok(Entry::Move { step, .. })) = Entry::is_move(entry).then(|| Entry::decode(entry)) else { return };
        match step {
            Step::ImportFinish { id, .. } => self.open.push((id.source, Dependency::Frozen(id.number))),
            Step::ExportEnd { number, how: ExportEndHow::Gone } => {
                let export = keyspace.export(number).filter(|export| export.is_frozen());
                self.open.extend(export.map(|it| (it.to, Dependency::Taken(it.id(shard), it.slots[0]))));
            }
            _ => {}
        }
    }

    /// Looks at an entry that was just applied.
    pub fn after(&mut self, keyspace: &Keyspace, entry: &[u8]) {
        let step = Entry::cross_shard_step(entry).and_then(TxnStep::decoded);
        let Some(TxnStep::Decide { decisions, .. }) = step else { return };
        for decision in LockDecision::all_in(decisions) {
            // One that came twice is not kept.
            if let LockDecision::There { shard, lock, .. } = decision
                && let Some(work) = keyspace.ledger().decisions().get(&(shard, lock))
                && self.undecided.remove(&(shard, lock)).is_none()
            {
                self.decided.insert((shard, lock), Arc::clone(work));
                self.open.push((shard, Dependency::Locked(lock)));
            }
        }
    }

    /// Lets go of what is met, and returns a shard that has to be read on, if there is one. A shard without a state is drained, and has done all.
    pub fn unmet<'a>(&mut self, state: impl Fn(ShardId) -> Option<ShardProgress<'a>>) -> Option<ShardId> {
        let is_open = |shard, is_met: &dyn Fn(&Keyspace) -> bool| match state(shard) {
            Some(ShardProgress::At(keyspace)) => !is_met(keyspace),
            Some(ShardProgress::Unborn) => true,
            None => false,
        };
        self.open.retain(|(shard, dependency)| is_open(*shard, &|keyspace| dependency.is_met(keyspace)));
        self.undecided.retain(|_, coordinator| is_open(*coordinator, &Keyspace::is_drained));
        self.decided.retain(|(shard, lock), _| {
            is_open(*shard, &|it| it.ledger().last_lock() >= *lock && !it.ledger().locks().contains_key(lock))
        });
        self.open.first().map(|(shard, _)| *shard).or_else(|| self.undecided.values().next().copied())
    }

    /// Ends the locks of a shard: after their work if that is decided, and else without.
    pub fn end_locks(&self, shard: ShardId, keyspace: &mut Keyspace) {
        for lock in Vec::from_iter(keyspace.ledger().locks().keys().copied()) {
            keyspace.end_lock(lock, self.decided.get(&(shard, lock)).map_or(&[], |work| work));
        }
    }
}

/// How far a shard is replayed.
pub enum ShardProgress<'a> {
    /// None of its entries has come yet.
    Unborn,
    At(&'a Keyspace),
}

impl Dependency {
    fn is_met(self, keyspace: &Keyspace) -> bool {
        match self {
            Self::Frozen(number) => keyspace.has_frozen(number),
            Self::Taken(id, slot) => keyspace.import_state(id, &[slot]) == ImportState::Taken,
            Self::Locked(lock) => keyspace.ledger().last_lock() >= lock,
        }
    }
}
