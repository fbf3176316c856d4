//! The two-phase commit messages between the leaders of a coordinator and a participant, sent as
//! [`Kind::CrossShard`](crate::protocol::internal::frame::Kind::CrossShard).
//!
//! Any message may be lost, duplicated or delayed. A sender retransmits while it waits for a response.

use crate::protocol::script::Shortage;
use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::{ReplicaId, ShardId, Slot, SlotLocation, Term, WriteId};

wire_struct! {
    /// Identifies a lock request. It is unique across all parts of all attempts.
    #[derive(PartialOrd, Ord)]
    pub struct LockName {
        /// The shard that decides.
        pub coordinator: ShardId,
        /// The term of its leader.
        pub term: Term,
        /// The attempt number within that term.
        pub attempt: u64,
        /// The part number within that attempt.
        pub part: u32,
    }
}

wire_struct! {
    /// Orders the requests that wait for prepare permits, the oldest first. It stays the same in all attempts of a request.
    #[derive(PartialOrd, Ord)]
    pub struct Seniority {
        /// The coordinator's wall-clock time at the first refusal.
        pub since_ms: u64,
        pub coordinator: ShardId,
        /// The request's place in the order of arrival there.
        pub arrival: u64,
    }
}

wire_struct! {
    /// A two-phase commit message with its addressing.
    pub struct TxnMessage<'a> {
        pub to: ShardId,
        pub from: ShardId,
        /// The sending replica, which believes that it leads `from`.
        pub replica: ReplicaId,
        pub body: TxnBody<'a>,
    }
}

wire_enum! {
    /// The payload of a message. Each variant's comment starts with its sender.
    pub enum TxnBody<'a> {
        /// Coordinator: lock these slots and prepare these operations. Do not wait for a lock that is already `patience_ms` old.
        Lock { name: LockName, slots: SlotList<'a>, patience_ms: u32, operations: &'a [u8] } = 0,
        /// Coordinator: prepare more operations, after the first `from`.
        Try { name: LockName, lock: u64, from: u32, operations: &'a [u8] } = 1,
        /// Coordinator: commit. Apply this write set and release the lock.
        Finish { lock: u64, work: &'a [u8] } = 2,
        /// Coordinator: abort. Release the lock, or stop waiting for it.
        Withdraw { name: LockName } = 3,
        /// Participant: the request is waiting, and a response will follow.
        Waiting { name: LockName } = 4,
        /// Participant: the request is refused. `moved` gives the new location of a slot that has moved.
        Refused { name: LockName, moved: Option<SlotLocation> } = 5,
        /// Participant: the slots are locked. These are the results of the operations after the first `from`.
        Tried { name: LockName, lock: u64, from: u32, shortage: Option<Shortage>, answers: &'a [u8] } = 6,
        /// Participant: the lock is released.
        Finished { lock: u64 } = 7,
        /// Participant: requests the outcome for this lock. No response means that the lock is still needed.
        Ask { name: LockName, lock: u64 } = 8,
        /// Participant: there is not enough disk space to take a lock.
        DiskFull { name: LockName } = 9,
        /// Participant: these slots of the request are not served here, or have been blocked for long. `moved` lists the known
        /// [locations](SlotLocation) of the former.
        Stuck { name: LockName, slots: SlotList<'a>, moved: &'a [u8] } = 10,
        /// Either: slow commands delay this transaction, so deadlines are suspended.
        Delayed { name: LockName } = 11,
        /// Coordinator: this attempt retries a refused request, which may need permits for so many bytes on one node. This and later
        /// messages need feature level 7.
        Turn { name: LockName, seniority: Seniority, bytes: u64 } = 12,
        /// Coordinator: that request is decided.
        TurnEnded { seniority: Seniority } = 13,
        /// Participant: the prepare is refused for lack of memory. It had produced answers of this size.
        NoMemory { name: LockName, answer_bytes: u64 } = 14,
        /// A shard whose part of a round is overdue: send the verdict, or else fence the round. This and later messages need feature
        /// level 9.
        AskVerdict { round: WriteId } = 15,
        Verdict { round: WriteId, verdict: &'a [u8] } = 16,
        /// The shard has no verdict, and will accept none from the proxy.
        Fenced { round: WriteId } = 17,
        /// A shard that keeps old verdicts: which parts have ended?
        AskEnded = 18,
        /// All parts with a lower lock number have ended.
        Ended { below: u64 } = 19,
    }
}

/// An encoded [`TxnMessage`] whose addressing is still to be filled in, so that its body is copied only once.
#[derive(Debug)]
pub struct UnaddressedMessage(Vec<u8>);

impl UnaddressedMessage {
    const ADDRESS_BYTES: usize = 3 * size_of::<u64>();

    pub fn new(body: TxnBody<'_>) -> Self {
        Self(TxnMessage { to: ShardId(0), from: ShardId(0), replica: ReplicaId(0), body }.encoded())
    }

    /// The encoded [`TxnBody`].
    pub fn body(&self) -> &[u8] {
        &self.0[Self::ADDRESS_BYTES..]
    }

    /// The encoded message.
    pub fn addressed(mut self, to: ShardId, from: ShardId, replica: ReplicaId) -> Vec<u8> {
        let address = [to.get(), from.get(), replica.get()].map(u64::to_le_bytes);
        self.0[..Self::ADDRESS_BYTES].copy_from_slice(address.as_flattened());
        debug_assert!(
            TxnMessage::decoded(&self.0).is_some_and(|it| (it.to, it.from, it.replica) == (to, from, replica))
        );
        self.0
    }
}

/// Slots, two bytes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotList<'a>(&'a [u8]);

impl<'a> SlotList<'a> {
    /// Encodes the slots into the buffer `room`.
    pub fn new(slots: &[Slot], room: &'a mut Vec<u8>) -> Self {
        room.clear();
        slots.iter().for_each(|slot| slot.put(room));
        Self(room)
    }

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

    fn size_hint(&self) -> usize {
        self.0.size_hint()
    }
}
