//! Snapshot encoding of two-phase commit state: locks and commit decisions. A shard that never had a lock writes nothing.

use super::{LockLedger, SlotLock};
use crate::keyspace::snapshot::item_stream::{ItemPieces, ItemReader, ItemSource};
use crate::keyspace::store::slot_time::ShardClock;
use crate::protocol::internal::txn::{LockName, SlotList};
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{LogTime, ShardId};

wire_enum! {
    /// One snapshot item. `Last` comes first.
    pub enum LedgerItem<'a> {
        Last { lock: u64 } = 0,
        Lock { lock: u64, name: LockName, time: LogTime, distance_ms: i64, slots: SlotList<'a> } = 1,
        Decision { shard: ShardId, lock: u64, work: &'a [u8] } = 2,
    }
}

/// Yields the items of a frozen ledger.
#[derive(Clone, Debug)]
pub struct LedgerItems(LockLedger);

impl LockLedger {
    /// A point-in-time copy, for a snapshot or a digest.
    pub fn freeze(&self) -> ItemPieces<LedgerItems> {
        ItemPieces::new(LedgerItems(self.clone()))
    }
}

impl ItemSource for LedgerItems {
    fn fill(&mut self, item: &mut Vec<u8>) -> bool {
        let Self(left) = self;
        if left.last_lock > 0 {
            LedgerItem::Last { lock: std::mem::take(&mut left.last_lock) }.put(item);
        } else if let Some((lock, SlotLock { name, slots, moment })) = left.locks.pop_first() {
            let (ShardClock { time, distance_ms }, mut room) = (moment, Vec::new());
            LedgerItem::Lock { lock, name, time, distance_ms, slots: SlotList::new(&slots, &mut room) }.put(item);
        } else if let Some(((shard, lock), work)) = left.decisions.pop_first() {
            LedgerItem::Decision { shard, lock, work: &work }.put(item);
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
                    ledger.add_lock(lock, SlotLock { name, slots: slots.iter().collect(), moment });
                }
                LedgerItem::Decision { shard, lock, work } => ledger.add_decision(shard, lock, work),
            }
            Ok(())
        })
    }

    pub fn finish(self) -> Result<LockLedger, &'static str> {
        if self.reader.is_cut() { Err("a truncated lock or decision") } else { Ok(self.ledger) }
    }
}
