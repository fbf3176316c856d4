//! The log entries of two-phase commit, and of [rounds](crate::protocol::internal::round).

use super::{LockName, SlotList};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::round::Settled;
use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::{ShardId, Slot, WriteId};

wire_enum! {
    /// One log entry. An entry that does not match the current state is a no-op.
    pub enum TxnStep<'a> {
        /// Participant: locks the slots under this number, if all of them are served here and unlocked.
        Lock { lock: u64, name: LockName, slots: SlotList<'a> } = 0,
        /// Coordinator: the commit record. Stores the write's reply (in `slot`) and its [decisions](LockDecision), unless this write ID
        /// already has a reply. The coordinator's own locks are released either way.
        Decide { attempt: u64, identity: Identity, slot: Slot, reply: &'a [u8], decisions: &'a [u8] } = 1,
        /// Participant: applies this write set and releases the lock.
        Finish { lock: u64, work: &'a [u8] } = 2,
        /// Coordinator: discards these [decisions](LockDecision), which are listed without their write sets.
        Forget { decisions: &'a [u8] } = 3,
        /// Coordinator: the commit record of a group. Like `Decide`, but for several [members](DecidedWrite), which commit together or not
        /// at all.
        DecideGroup { attempt: u64, members: &'a [u8], decisions: &'a [u8] } = 4,
        /// Stores a round's [part](crate::protocol::internal::round::StagedPart) under this lock number, and locks its keys, if all of them
        /// are free and the round is not fenced. Also drops the settled verdicts. This and the later steps need feature level 9.
        Stage { lock: u64, settled: Settled, part: &'a [u8] } = 5,
        /// Executes the chosen items of a round's part, unlocks it, and keeps the verdict. A fenced part runs only if the verdict `counts`.
        Run { identity: Identity, counts: bool, chosen: &'a [u8], verdict: &'a [u8] } = 6,
        /// From now on, the shard refuses the round's stage, and a verdict that is not known to count.
        Fence { round: WriteId } = 7,
        ForgetVerdict { round: WriteId } = 8,
    }
}

wire_struct! {
    /// A member of a group, with its reply and the slot that stores it.
    pub struct DecidedWrite<'a> {
        pub identity: Identity,
        pub slot: Slot,
        pub reply: &'a [u8],
    }
}

wire_enum! {
    /// The write set to apply when a lock is released.
    pub enum LockDecision<'a> {
        /// A lock on the coordinator itself.
        Here { lock: u64, work: &'a [u8] } = 0,
        /// A lock on a participant.
        There { shard: ShardId, lock: u64, work: &'a [u8] } = 1,
    }
}
