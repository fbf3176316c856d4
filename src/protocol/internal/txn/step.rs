//! What a transaction over several shards leaves in their logs.

use super::{LockName, SlotList};
use crate::protocol::internal::identity::Identity;
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{ShardId, Slot};

wire_enum! {
    /// One entry. One that does not fit the state does nothing.
    pub enum TxnStep<'a> {
        /// Participant: the slots are locked under this number, if all are served and free.
        Lock { lock: u64, name: LockName, slots: SlotList<'a> } = 0,
        /// Coordinator: the write of this name, whose record belongs to `slot`, has this reply and these [decisions](LockDecision), unless it has
        /// another already. The shard's own locks end either way.
        Decide { attempt: u64, identity: Identity, slot: Slot, reply: &'a [u8], decisions: &'a [u8] } = 1,
        /// Participant: the lock ends, after this work.
        Finish { lock: u64, work: &'a [u8] } = 2,
        /// Coordinator: these [decisions](LockDecision), without their work, are needed no more.
        Forget { decisions: &'a [u8] } = 3,
    }
}

wire_enum! {
    /// The work that a lock ends with.
    pub enum LockDecision<'a> {
        /// It is a lock of the coordinator itself.
        Here { lock: u64, work: &'a [u8] } = 0,
        /// It is one of that participant.
        There { shard: ShardId, lock: u64, work: &'a [u8] } = 1,
    }
}
