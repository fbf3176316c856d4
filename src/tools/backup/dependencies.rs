//! Tracks the cross-shard dependencies of replayed entries, so that a restore is consistent (docs/internals/backup.md, B1).
//!
//! Logs are cut by time, and clocks differ, so one shard may show an effect whose cause is past another shard's cut. That shard's log is
//! then replayed further. This terminates, because each dependency was committed before the entry that depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{BackupError, SkipTarget, Skips};
use crate::keyspace::{Entry, ExportEndHow, Keyspace, RestoredSlot, Step};
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::ImportState;
use crate::protocol::internal::round::Choice;
use crate::protocol::internal::txn::{LockDecision, TxnStep};
use crate::protocol::wire::Wire;
use crate::topology::{MoveId, ShardId, SlotEpoch, WriteId};

/// A two-phase commit lock: the participant shard and the lock number.
type LockAt = (ShardId, u64);

/// What a shard must have done.
#[derive(Clone, Copy, Debug)]
enum Dependency {
    /// Frozen an export that its target has taken. Otherwise the slot exists twice, and the newer copy has only half of a transaction.
    Frozen(u64),
    /// Taken a slot that its source has released. Otherwise the slot is lost.
    Taken(MoveId, SlotEpoch),
    /// Taken the lock of a transaction that is decided. Otherwise its write set is lost.
    Locked(u64),
}

#[derive(Debug, Default)]
pub struct Dependencies {
    open: Vec<(ShardId, Dependency)>,
    /// Write sets that the coordinator has decided, but that the participant may not have applied yet.
    decided: BTreeMap<LockAt, Arc<[u8]>>,
    /// Write sets that the participant has applied, with the coordinator whose decision has not been replayed yet.
    undecided: BTreeMap<LockAt, ShardId>,
    /// The locks whose commit record was skipped, each with that record.
    skipped: BTreeMap<LockAt, SkipTarget>,
    /// The verdicts that count, each with the number of its parts that may not have run yet. Each of those must have been staged.
    verdicts: BTreeMap<WriteId, (Box<[u8]>, usize)>,
}

impl Dependencies {
    /// Loads the commit decisions and verdicts from a snapshot that the replay starts with.
    pub fn begin_with(&mut self, keyspace: &Keyspace) {
        self.decided.extend(keyspace.ledger().outcomes().map(|(lock, outcome)| (lock, outcome.into())));
    }

    pub fn add_decision(&mut self, lock: LockAt, work: &[u8]) {
        self.decided.insert(lock, work.into());
    }

    /// The write set of a lock whose transaction has committed, or the chosen items of a part whose verdict counts.
    pub fn decision(&self, lock: LockAt) -> Option<&[u8]> {
        let chosen = || self.choices().find(|it| (it.shard, it.lock) == lock).map(|it| it.chosen);
        self.decided.get(&lock).map(|work| &work[..]).or_else(chosen)
    }

    fn choices(&self) -> impl Iterator<Item = Choice<'_>> {
        self.verdicts.values().flat_map(|(verdict, _)| Choice::all_in(verdict))
    }

    /// Notes the verdict of an entry that is about to run a round's part. It counts even if that entry is skipped.
    pub fn note_verdict(&mut self, keyspace: &Keyspace, entry: &[u8]) {
        if let Some(TxnStep::Run { identity, counts, chosen, verdict }) =
            Entry::cross_shard_step(entry).and_then(TxnStep::decoded)
            && !chosen.is_empty()
            && keyspace.ledger().rounds().ended_by(identity.id, counts).is_some()
            && !planted::is(Bug::CutSplitsRound)
        {
            let first = || (verdict.into(), Choice::all_in(verdict).count());
            let (_, parts_left) = self.verdicts.entry(identity.id).or_insert_with(first);
            *parts_left = parts_left.saturating_sub(1);
            if *parts_left == 0 {
                self.verdicts.remove(&identity.id);
            }
        }
    }

    /// Inspects an entry before it is applied. `is_settled` means that it is early enough for a snapshot to have forgotten its decision.
    pub fn before(&mut self, shard: ShardId, keyspace: &Keyspace, entry: &[u8], is_settled: bool) {
        self.note_verdict(keyspace, entry);
        if let Some(TxnStep::Finish { lock, work }) = Entry::cross_shard_step(entry).and_then(TxnStep::decoded)
            && let Some(held) = keyspace.ledger().locks().get(&lock)
            && self.decided.remove(&(shard, lock)).is_none()
            && !(work.is_empty() || is_settled || held.name.coordinator == shard)
            && !self.skipped.contains_key(&(shard, lock))
        {
            self.undecided.insert((shard, lock), held.name.coordinator);
        }
        let Some(step) = move_step(entry) else { return };
        match step {
            Step::ImportFinish { id, .. } => self.open.push((id.source, Dependency::Frozen(id.number))),
            Step::ExportEnd { number, how: ExportEndHow::Gone } => {
                let export = keyspace.export(number).filter(|export| export.is_frozen());
                self.open.extend(export.map(|it| (it.to, Dependency::Taken(it.id(shard), it.slots[0]))));
            }
            _ => {}
        }
    }

    /// Inspects an entry after it was applied.
    pub fn after(&mut self, keyspace: &Keyspace, entry: &[u8]) {
        let step = Entry::cross_shard_step(entry).and_then(TxnStep::decoded);
        let Some(TxnStep::Decide { decisions, .. } | TxnStep::DecideGroup { decisions, .. }) = step else { return };
        for decision in LockDecision::all_in(decisions) {
            // The ledger does not keep a duplicate decision.
            if let LockDecision::There { shard, lock, .. } = decision
                && let Some(work) = keyspace.ledger().decisions().get(&(shard, lock))
                && self.undecided.remove(&(shard, lock)).is_none()
            {
                self.decided.insert((shard, lock), Arc::clone(work));
                self.open.push((shard, Dependency::Locked(lock)));
            }
        }
    }

    /// Inspects an entry that was skipped. No participant waits for a skipped commit record any longer.
    pub fn after_skip(&mut self, target: SkipTarget, entry: &[u8]) {
        for decision in Entry::decode(entry).iter().flat_map(Entry::lock_decisions) {
            if let LockDecision::There { shard, lock, .. } = decision {
                self.undecided.remove(&(shard, lock));
                self.skipped.insert((shard, lock), target);
            }
        }
    }

    /// Checks that the participants of each skipped commit record can still abort. `has_ended` tells whether one has released its lock.
    pub fn check_skipped(&self, skips: &mut Skips, has_ended: impl Fn(LockAt) -> bool) -> Result<(), BackupError> {
        let mut partial = self.skipped.iter().filter(|(lock, _)| has_ended(**lock));
        if planted::is(Bug::SkipLeavesHalfUnnoticed) {
            return Ok(());
        }
        partial.try_for_each(|(_, target)| skips.note_partial(*target))
    }

    /// Drops the dependencies that are met, and returns a shard that must be replayed further, if any. A shard without a state is drained,
    /// and meets all its dependencies.
    pub fn unmet<'a>(&mut self, state: impl Fn(ShardId) -> Option<ShardProgress<'a>>) -> Option<ShardId> {
        let is_open = |shard, is_met: &dyn Fn(&Keyspace) -> bool| match state(shard) {
            Some(ShardProgress::At(keyspace)) => !is_met(keyspace),
            Some(ShardProgress::Unborn) => true,
            None => false,
        };
        self.open.retain(|(shard, dependency)| is_open(*shard, &|keyspace| dependency.is_met(keyspace)));
        self.undecided.retain(|_, coordinator| is_open(*coordinator, &Keyspace::is_drained));
        self.decided.retain(|(shard, lock), _| is_open(*shard, &|it| it.ledger().has_ended(*lock)));
        self.verdicts.retain(|_, (verdict, _)| {
            Choice::all_in(verdict).any(|choice| is_open(choice.shard, &|it| it.ledger().has_ended(choice.lock)))
        });
        let is_unstaged = |choice: &Choice<'_>| is_open(choice.shard, &|it| Dependency::Locked(choice.lock).is_met(it));
        let unstaged = || self.choices().find(is_unstaged).map(|choice| choice.shard);
        self.open.first().map(|(shard, _)| *shard).or_else(|| self.undecided.values().next().copied()).or_else(unstaged)
    }

    /// Releases a shard's locks: commits the transactions and rounds that are decided, and aborts the others.
    pub fn end_locks(&self, shard: ShardId, keyspace: &mut Keyspace, skips: &mut Skips) -> Result<(), BackupError> {
        for lock in keyspace.ledger().open_locks(0).into_iter().map(|lock| (shard, lock.number)) {
            skips.end_lock(keyspace, lock, self.decision(lock).unwrap_or_default())?;
        }
        Ok(())
    }
}

fn move_step(entry: &[u8]) -> Option<Step<'_>> {
    let Ok(Entry::Move { step, .. }) = Entry::is_move(entry).then(|| Entry::decode(entry))? else { return None };
    Some(step)
}

/// The slots that this entry is about to release, because another shard has taken them.
pub fn released_slots(keyspace: &Keyspace, entry: &[u8]) -> Vec<RestoredSlot> {
    let Some(Step::ExportEnd { number, how: ExportEndHow::Gone }) = move_step(entry) else { return Vec::new() };
    let exported = keyspace.export(number).into_iter().flat_map(|export| &export.slots);
    let exported = BTreeSet::from_iter(exported.map(|it| it.slot));
    keyspace.restored_slots().into_iter().filter(|it| exported.contains(&it.slot)).collect()
}

/// How far a shard is replayed.
pub enum ShardProgress<'a> {
    /// None of its entries has been read yet.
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
