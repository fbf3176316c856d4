//! What the leaders of a coordinator and a participant tell each other, as [`Kind::CrossShard`](crate::protocol::internal::frame::Kind::Across).
//!
//! Any message may be lost, doubled or late. Who waits for an answer says it again.

use crate::protocol::script::Shortage;
use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::{ReplicaId, ShardId, Slot, SlotLocation, Term};

wire_struct! {
    /// Who wants a lock. No two parts of attempts ever have the same name.
    #[derive(PartialOrd, Ord)]
    pub struct LockName {
        /// The shard that decides.
        pub coordinator: ShardId,
        /// The term of its leader.
        pub term: Term,
        /// Which attempt of that leader.
        pub attempt: u64,
        /// Which part of that attempt.
        pub part: u32,
    }
}

wire_struct! {
    /// One message.
    pub struct TxnMessage<'a> {
        /// The shard that it is for.
        pub to: ShardId,
        /// The shard that it is from.
        pub from: ShardId,
        /// The replica that leads there, or believes so.
        pub replica: ReplicaId,
        /// What is said.
        pub body: TxnBody<'a>,
    }
}

wire_enum! {
    /// What is said.
    pub enum TxnBody<'a> {
        /// Coordinator: lock these slots, and try these operations. Do not wait for a lock that is `patience_ms` old.
        Lock { name: LockName, slots: SlotList<'a>, patience_ms: u32, operations: &'a [u8] } = 0,
        /// Coordinator: try more operations, behind the first `from`.
        Try { name: LockName, lock: u64, from: u32, operations: &'a [u8] } = 1,
        /// Coordinator: it is committed. Do this work, and end the lock.
        Finish { lock: u64, work: &'a [u8] } = 2,
        /// Coordinator: no work will ever come. End the lock, or the wait for it.
        Withdraw { name: LockName } = 3,
        /// Participant: the answer will come.
        Waiting { name: LockName } = 4,
        /// Participant: it will not. If a slot has moved, it is there.
        Refused { name: LockName, moved: Option<SlotLocation> } = 5,
        /// Participant: the slots are locked. These are the answers to the operations behind the first `from`.
        Tried { name: LockName, lock: u64, from: u32, shortage: Option<Shortage>, answers: &'a [u8] } = 6,
        /// Participant: the lock has ended.
        Finished { lock: u64 } = 7,
        /// Participant: what is to become of this lock? No answer: it is still needed.
        Ask { name: LockName, lock: u64 } = 8,
        /// Participant: its disks have no room for a lock.
        DiskFull { name: LockName } = 9,
    }
}

/// Slots, two bytes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotList<'a>(&'a [u8]);

impl<'a> SlotList<'a> {
    /// These slots, written into `room`.
    pub fn new(slots: &[Slot], room: &'a mut Vec<u8>) -> Self {
        room.clear();
        slots.iter().for_each(|slot| slot.put(room));
        Self(room)
    }

    /// All of them.
    pub fn iter(self) -> impl Iterator<Item = Slot> + 'a {
        Slot::all_in(self.0)
    }
}

impl<'a> Wire<'a> for SlotList<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        <&[u8]>::take(rest).filter(|bytes| Slot::fill(bytes)).map(Self)
    }
}
