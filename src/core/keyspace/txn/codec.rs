//! Snapshot encoding of two-phase commit state: locks, commit decisions, and the parts and verdicts of rounds. A shard that never had a lock writes nothing.

use super::{LockLedger, Part, SlotLock};
use crate::keyspace::store::item_stream::{ItemPieces, ItemReader, ItemSource};
use crate::keyspace::store::slot_time::ShardClock;
use crate::protocol::internal::txn::{LockName, SlotList};
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{LogTime, ShardId, WriteId};

wire_enum! {
    /// One snapshot item. `Last` comes first.
    pub enum LedgerItem<'a> {
        Last { lock: u64 } = 0,
        Lock { lock: u64, name: LockName, time: LogTime, distance_ms: i64, slots: SlotList<'a> } = 1,
        Decision { shard: ShardId, lock: u64, work: &'a [u8] } = 2,
        /// Follows its lock, if that has lasted through an outage. Requires feature level 4.
        LeasePause { lock: u64, by_ms: u64 } = 3,
        /// This and the next require feature level 9.
        Part { lock: u64, staged_at: LogTime, is_fenced: bool, part: &'a [u8] } = 4,
        Verdict { round: WriteId, verdict: &'a [u8] } = 5,
    }
}

/// Yields the items of a frozen ledger.
#[derive(Clone, Debug)]
pub struct LedgerItems {
    left: LockLedger,
    /// The number and the lease pause of the lock that was just written.
    lease_pause: Option<(u64, u64)>,
}

impl LockLedger {
    /// A point-in-time copy, for a snapshot or a digest.
    pub fn freeze(&self) -> ItemPieces<LedgerItems> {
        ItemPieces::new(LedgerItems { left: self.clone(), lease_pause: None })
    }
}

impl ItemSource for LedgerItems {
    fn fill(&mut self, item: &mut Vec<u8>) -> bool {
        let Self { left, lease_pause } = self;
        if left.last_lock > 0 {
            LedgerItem::Last { lock: std::mem::take(&mut left.last_lock) }.put(item);
        } else if let Some((lock, by_ms)) = lease_pause.take() {
            LedgerItem::LeasePause { lock, by_ms }.put(item);
        } else if let Some((lock, SlotLock { name, slots, moment, lease_pause_ms })) = left.locks.pop_first() {
            *lease_pause = (lease_pause_ms > 0).then_some((lock, lease_pause_ms));
            let (ShardClock { time, distance_ms }, mut room) = (moment, Vec::new());
            LedgerItem::Lock { lock, name, time, distance_ms, slots: SlotList::new(&slots, &mut room) }.put(item);
        } else if let Some(((shard, lock), work)) = left.decisions.pop_first() {
            LedgerItem::Decision { shard, lock, work: &work }.put(item);
        } else if let Some((lock, Part { bytes, staged_at, is_fenced, .. })) = left.rounds.parts.pop_first() {
            LedgerItem::Part { lock, staged_at, is_fenced, part: &bytes }.put(item);
        } else if let Some((round, verdict)) = left.rounds.verdicts.pop_first() {
            LedgerItem::Verdict { round, verdict: &verdict }.put(item);
        } else {
            return false;
        }
        true
    }
}

/// Rebuilds the ledger from snapshot bytes.
#[derive(Debug, Default)]
pub struct LedgerLoader {
    reader: ItemReader,
    ledger: LockLedger,
}

impl LedgerLoader {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let ledger = &mut self.ledger;
        self.reader.push(bytes, |item| {
            match LedgerItem::decoded(item).ok_or("neither a lock nor a decision")? {
                LedgerItem::Last { lock } => ledger.last_lock = lock,
                LedgerItem::Lock { lock, slots, .. }
                    if lock > ledger.last_lock || slots.iter().any(|it| ledger.closes(it)) =>
                {
                    return Err("an invalid lock");
                }
                LedgerItem::Lock { lock, name, time, distance_ms, slots } => {
                    let moment = ShardClock { time, distance_ms };
                    ledger.add_lock(lock, SlotLock { name, slots: slots.iter().collect(), moment, lease_pause_ms: 0 });
                }
                LedgerItem::LeasePause { lock, by_ms } => {
                    ledger.locks.get_mut(&lock).ok_or("a lease pause without its lock")?.lease_pause_ms = by_ms;
                }
                LedgerItem::Decision { shard, lock, work } => ledger.add_decision(shard, lock, work),
                LedgerItem::Part { lock, staged_at, is_fenced, part } => {
                    let part =
                        Part::new(part, staged_at).filter(|_| ledger.has_ended(lock)).ok_or("an invalid part")?;
                    ledger.rounds.add_part(lock, Part { is_fenced, ..part });
                }
                LedgerItem::Verdict { round, verdict } => ledger.rounds.add_verdict(round, verdict),
            }
            Ok(())
        })
    }

    pub fn finish(self) -> Result<LockLedger, &'static str> {
        if self.reader.is_cut() { Err("a truncated lock or decision") } else { Ok(self.ledger) }
    }
}
