//! The messages that shard leaders exchange during slot migration (docs/internals/slot-moves.md). They are sent as frames of
//! [`Kind::Move`](super::frame::Kind::Move) on the links between nodes.
//!
//! Little endian: `u64 receiver's shard | u64 sender's shard | u64 sender's replica | u8 kind | u64 source | u64 number |`
//! and then
//!
//! | kind | to | rest |
//! | --- | --- | --- |
//! | 1 ask, 2 start | the target | slots |
//! | 3 piece | the target | `u8` whether requests wait for it, `u64 sequence`, `u32 length` and cursor, body |
//! | 4 finish | the target | `u64 sequence`, `u64 log time`, `u32 length in bytes` and seals, body |
//! | 5 refuse | the target | slots |
//! | 6 reserve | the target | `u64` bytes being copied, `u64` further bytes, and a byte if the move may evict keys |
//! | 16 taken, 17 refused, 18 unknown | the source | `u8` whether the sender leads |
//! | 19 importing | the source | `u8` whether the sender leads, `u64 next`, `u32 length` and cursor |
//! | 20 not leader | the source | `u64` the leader's replica, or zero |
//! | 21 reserved, 22 no room, 23 no limit | the source | nothing |
//!
//! where slots are `u16 count`, then `u16 slot | u64 epoch` each, in ascending order, and a seal is
//! `u64 version | u64 last removal version | u64 digest`. If the highest bit of the kind is set, the message ends with [`MoveStamps`].
//!
//! Messages may be lost, duplicated, delayed, or reordered with those of an earlier leader. They are therefore validated when the resulting
//! log entries are applied, and a move's status is always reported from applied state. A malformed message is an error.

use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{Epoch, LogTime, MoveId, ReplicaId, ShardId, Slot, SlotEpoch};

pub const MOVE_SLOTS_MAX: usize = 64;
/// Even a full node copies this much at a time between its own shards, because such moves may be what relieves it.
pub const FREE_COPY_BYTES: u64 = 4 << 20;

/// How far moves fill a node with this limit. The rest is for the writes in flight.
pub const fn filled_bytes_max(limit_bytes: u64) -> u64 {
    limit_bytes - limit_bytes / 64
}

/// The maximum size of a cursor (a position in a slot, which includes a key of any length), and of the list of seals.
pub const CURSOR_BYTES_MAX: usize = 128 * 1024;

/// The state of a move attempt at the target shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportState {
    /// It owns the slots, or did: the attempt succeeded.
    Taken,
    /// The target will never accept the slots under these epochs.
    Refused,
    /// The target is accepting pieces.
    Importing {
        /// The sequence of the next piece.
        next: u64,
        /// The cursor of the last piece, from which the source resumes. Empty before the first piece.
        cursor: Vec<u8>,
    },
    /// The target has no record of the attempt.
    Unknown,
}

/// What a target may do to find room for a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReserveKind {
    #[default]
    Ordinary,
    /// The batch is of an edit, so a cache may evict for it.
    Evicting = 1,
    /// It may exceed the limit on data.
    Forced = 2,
}

/// Whether a node can take a further batch of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoomAnswer {
    Reserved,
    NoRoom,
    NoLimit,
}

/// The counters and digest that a slot must have once all of it has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotSeal {
    pub version: u64,
    /// The version of its last removal.
    pub last_removal_version: u64,
    /// The digest of its contents.
    pub digest: u64,
}

wire_struct! {
    /// When a message was sent.
    pub struct MoveStamps {
        /// By the sender's wall clock.
        pub wall_ms: u64,
        /// By the sender's monotonic clock.
        pub sent_us: u64,
        /// A lower bound by the receiver's monotonic clock: its last `sent_us`, plus the time since that arrived. Zero if unknown.
        pub echo_us: u64,
    }
}

impl MoveStamps {
    /// Adds them to an encoded message.
    pub fn attach(self, message: &mut Vec<u8>) {
        debug_assert_eq!(message[KIND_OFFSET] & STAMPED, 0, "a message is stamped once");
        message[KIND_OFFSET] |= STAMPED;
        self.put(message);
    }
}

/// A migration message with its addressing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveMessage<'a> {
    /// The shard of the receiver.
    pub to: ShardId,
    /// The shard of the sender.
    pub from: ShardId,
    /// The sending replica, which identifies the node to reply to.
    pub replica: ReplicaId,
    pub id: MoveId,
    pub body: MoveBody<'a>,
    pub stamps: Option<MoveStamps>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveBody<'a> {
    /// To any replica of the target: report the state of this attempt.
    Ask { slots: Vec<SlotEpoch> },
    /// To the target's leader: log the start of the attempt.
    Start { slots: Vec<SlotEpoch> },
    Piece {
        /// Whether requests wait for it.
        urgent: bool,
        /// The piece's sequence number within the attempt.
        sequence: u64,
        /// Stored by the target so that the source can resume.
        cursor: &'a [u8],
        body: &'a [u8],
    },
    /// To the target's leader: log the last piece, which decides the attempt's outcome.
    Finish {
        /// The piece's sequence number within the attempt.
        sequence: u64,
        /// The clock of the source.
        log_time: LogTime,
        /// The expected seal of each slot, in slot order.
        seals: Vec<SlotSeal>,
        body: &'a [u8],
    },
    /// To the target's leader: log that the move of these slots is aborted.
    Refuse { slots: Vec<SlotEpoch> },
    /// To each replica of the target: keep room for the batches in flight, and for a further one if that fits. The
    /// message's number identifies the request, since no attempt exists yet.
    Reserve { held_bytes: u64, more_bytes: u64, kind: ReserveKind },
    /// To the source's leader: the answer to `Reserve`.
    Room(RoomAnswer),
    /// To the source's leader: the state of the attempt at the target.
    State {
        /// Whether the sender is the leader, so that anything it does not know of did not happen.
        leads: bool,
        state: ImportState,
    },
    /// To the source's leader: the receiver is not the target's leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<ReplicaId>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message about a move: {0}")]
pub struct MalformedMove(&'static str);

const KIND_OFFSET: usize = 24;
const STAMPED: u8 = 0x80;
const KIND_ASK: u8 = 1;
const KIND_START: u8 = 2;
const KIND_PIECE: u8 = 3;
const KIND_FINISH: u8 = 4;
const KIND_REFUSE: u8 = 5;
const KIND_RESERVE: u8 = 6;
const KIND_TAKEN: u8 = 16;
const KIND_REFUSED: u8 = 17;
const KIND_UNKNOWN: u8 = 18;
const KIND_IMPORTING: u8 = 19;
const KIND_NOT_LEADER: u8 = 20;
const KIND_RESERVED: u8 = 21;
const KIND_NO_ROOM: u8 = 22;
const KIND_NO_LIMIT: u8 = 23;

impl<'a> MoveMessage<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        [self.to.0, self.from.0, self.replica.0].iter().for_each(|n| n.put(out));
        out.push(self.body.kind() | if self.stamps.is_some() { STAMPED } else { 0 });
        self.id.put(out);
        match &self.body {
            MoveBody::Ask { slots } | MoveBody::Start { slots } | MoveBody::Refuse { slots } => put_slots(out, slots),
            MoveBody::Piece { urgent, sequence, cursor, body } => {
                out.push(u8::from(*urgent));
                sequence.put(out);
                cursor.put(out);
                out.extend_from_slice(body);
            }
            MoveBody::Finish { sequence, log_time, seals, body } => {
                sequence.put(out);
                log_time.put(out);
                out.extend_from_slice(&((seals.len() * size_of::<[u64; 3]>()) as u32).to_le_bytes());
                seals.iter().for_each(|seal| seal.put(out));
                out.extend_from_slice(body);
            }
            MoveBody::Reserve { held_bytes, more_bytes, kind } => {
                held_bytes.put(out);
                more_bytes.put(out);
                out.extend((*kind != ReserveKind::Ordinary).then_some(*kind as u8));
            }
            MoveBody::Room(_) => {}
            MoveBody::State { leads, state } => {
                out.push(u8::from(*leads));
                if let ImportState::Importing { next, cursor } = state {
                    next.put(out);
                    cursor.as_slice().put(out);
                }
            }
            MoveBody::NotLeader { leader } => leader.map_or(0, ReplicaId::get).put(out),
        }
        if let Some(stamps) = self.stamps {
            stamps.put(out);
        }
    }

    /// Reads one message that fills `bytes`.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, MalformedMove> {
        let mut rest = bytes;
        let (to, from) = (ShardId(take(&mut rest)?), ShardId(take(&mut rest)?));
        let replica = ReplicaId(take(&mut rest)?);
        let kind: u8 = take(&mut rest)?;
        let id = take(&mut rest)?;
        let mut stamps = None;
        if kind & STAMPED != 0 {
            let (front, mut back) = rest.split_at(rest.len().saturating_sub(size_of::<MoveStamps>()));
            stamps = Some(take(&mut back)?);
            rest = front;
        }
        let body = take_body(kind & !STAMPED, &mut rest)?;
        if !rest.is_empty() {
            return Err(MalformedMove("longer than its kind needs"));
        }
        Ok(Self { to, from, replica, id, body, stamps })
    }
}

/// The byte range of the source's log time in an encoded `Finish` message.
const FINISH_TIME: std::ops::Range<usize> = 49..57;

/// Updates the time in an encoded `Finish` message, which may have been built long before it is sent. Leaves other messages unchanged.
pub fn set_finish_time(message: &mut [u8], time: LogTime) {
    if message.get(KIND_OFFSET) == Some(&KIND_FINISH)
        && let Some(place) = message.get_mut(FINISH_TIME)
    {
        place.copy_from_slice(&time.0.to_le_bytes());
    }
}

impl<'a> MoveBody<'a> {
    const fn kind(&self) -> u8 {
        match self {
            Self::Ask { .. } => KIND_ASK,
            Self::Start { .. } => KIND_START,
            Self::Piece { .. } => KIND_PIECE,
            Self::Finish { .. } => KIND_FINISH,
            Self::Refuse { .. } => KIND_REFUSE,
            Self::Reserve { .. } => KIND_RESERVE,
            Self::Room(RoomAnswer::Reserved) => KIND_RESERVED,
            Self::Room(RoomAnswer::NoRoom) => KIND_NO_ROOM,
            Self::Room(RoomAnswer::NoLimit) => KIND_NO_LIMIT,
            Self::State { state: ImportState::Taken, .. } => KIND_TAKEN,
            Self::State { state: ImportState::Refused, .. } => KIND_REFUSED,
            Self::State { state: ImportState::Unknown, .. } => KIND_UNKNOWN,
            Self::State { state: ImportState::Importing { .. }, .. } => KIND_IMPORTING,
            Self::NotLeader { .. } => KIND_NOT_LEADER,
        }
    }

    /// Whether the message is addressed to the source shard.
    pub const fn is_for_source(&self) -> bool {
        matches!(self, Self::State { .. } | Self::NotLeader { .. } | Self::Room(_))
    }
}

fn take_body<'a>(kind: u8, rest: &mut &'a [u8]) -> Result<MoveBody<'a>, MalformedMove> {
    Ok(match kind {
        KIND_ASK => MoveBody::Ask { slots: take_slots(rest)? },
        KIND_START => MoveBody::Start { slots: take_slots(rest)? },
        KIND_REFUSE => MoveBody::Refuse { slots: take_slots(rest)? },
        KIND_PIECE => {
            let (urgent, sequence, cursor) = (take_bool(rest)?, take(rest)?, take_short(rest)?);
            MoveBody::Piece { urgent, sequence, cursor, body: std::mem::take(rest) }
        }
        KIND_FINISH => {
            let (sequence, log_time) = (take(rest)?, LogTime(take(rest)?));
            MoveBody::Finish { sequence, log_time, seals: take_seals(rest)?, body: std::mem::take(rest) }
        }
        KIND_RESERVE => MoveBody::Reserve {
            held_bytes: take(rest)?,
            more_bytes: take(rest)?,
            kind: match std::mem::take(rest) {
                [] => ReserveKind::Ordinary,
                [1] => ReserveKind::Evicting,
                [2] => ReserveKind::Forced,
                _ => return Err(MalformedMove("no such kind of reservation")),
            },
        },
        KIND_RESERVED => MoveBody::Room(RoomAnswer::Reserved),
        KIND_NO_ROOM => MoveBody::Room(RoomAnswer::NoRoom),
        KIND_NO_LIMIT => MoveBody::Room(RoomAnswer::NoLimit),
        KIND_TAKEN => MoveBody::State { leads: take_bool(rest)?, state: ImportState::Taken },
        KIND_REFUSED => MoveBody::State { leads: take_bool(rest)?, state: ImportState::Refused },
        KIND_UNKNOWN => MoveBody::State { leads: take_bool(rest)?, state: ImportState::Unknown },
        KIND_IMPORTING => {
            let (leads, next, cursor) = (take_bool(rest)?, take(rest)?, take_short(rest)?.to_vec());
            MoveBody::State { leads, state: ImportState::Importing { next, cursor } }
        }
        KIND_NOT_LEADER => MoveBody::NotLeader { leader: Some(ReplicaId(take(rest)?)).filter(|r| r.0 != 0) },
        _ => return Err(MalformedMove("no such kind")),
    })
}

fn put_slots(out: &mut Vec<u8>, slots: &[SlotEpoch]) {
    (slots.len() as u16).put(out);
    slots.iter().for_each(|slot| slot.put(out));
}

fn take<'a, T: Wire<'a>>(rest: &mut &'a [u8]) -> Result<T, MalformedMove> {
    T::take(rest).ok_or(MalformedMove("shorter than its kind needs"))
}

fn take_bool(rest: &mut &[u8]) -> Result<bool, MalformedMove> {
    match take::<u8>(rest)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(MalformedMove("an invalid boolean")),
    }
}

fn take_short<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], MalformedMove> {
    let length = take::<u32>(rest)? as usize;
    if length > CURSOR_BYTES_MAX {
        return Err(MalformedMove("a part that is too long"));
    }
    let (head, tail) = rest.split_at_checked(length).ok_or(MalformedMove("shorter than its part"))?;
    *rest = tail;
    Ok(head)
}

fn take_seals(rest: &mut &[u8]) -> Result<Vec<SlotSeal>, MalformedMove> {
    let (mut seals, mut list) = (Vec::new(), take_short(rest)?);
    while !list.is_empty() {
        seals.push(take(&mut list)?);
    }
    Ok(seals)
}

fn take_slots(rest: &mut &[u8]) -> Result<Vec<SlotEpoch>, MalformedMove> {
    let mut slots: Vec<SlotEpoch> = Vec::new();
    let count = usize::from(take::<u16>(rest)?);
    if count > MOVE_SLOTS_MAX {
        return Err(MalformedMove("more slots than a move has"));
    }
    for _ in 0..count {
        let slot = Slot::new(take(rest)?).ok_or(MalformedMove("no such slot"))?;
        if slots.last().is_some_and(|before| before.slot >= slot) {
            return Err(MalformedMove("slots out of order"));
        }
        slots.push(SlotEpoch { slot, epoch: Epoch(take(rest)?) });
    }
    if slots.is_empty() { Err(MalformedMove("no slots")) } else { Ok(slots) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn slots() -> Vec<SlotEpoch> {
        let at = |number, epoch| SlotEpoch { slot: Slot::new(number).unwrap(), epoch: Epoch(epoch) };
        vec![at(0, 3), at(7, u64::MAX), at(16383, 2)]
    }

    fn examples() -> Vec<MoveMessage<'static>> {
        let state = |state| MoveBody::State { leads: true, state };
        let seal = SlotSeal { version: 1, last_removal_version: 2, digest: 3 };
        let bodies = vec![
            MoveBody::Ask { slots: slots() },
            MoveBody::Start { slots: slots() },
            MoveBody::Refuse { slots: slots() },
            MoveBody::Piece { urgent: true, sequence: 9, cursor: b"here", body: b"data" },
            MoveBody::Piece { urgent: false, sequence: 0, cursor: b"", body: b"" },
            MoveBody::Finish { sequence: 10, log_time: LogTime(77), seals: vec![seal; 2], body: b"last" },
            state(ImportState::Taken),
            state(ImportState::Refused),
            state(ImportState::Unknown),
            state(ImportState::Importing { next: 4, cursor: b"there".to_vec() }),
            MoveBody::State { leads: false, state: ImportState::Unknown },
            MoveBody::NotLeader { leader: Some(ReplicaId(5)) },
            MoveBody::NotLeader { leader: None },
        ];
        let id = MoveId { source: ShardId(2), number: 41 };
        let message =
            |body| MoveMessage { to: ShardId(1), from: ShardId(2), replica: ReplicaId(3), id, body, stamps: None };
        bodies.into_iter().map(message).collect()
    }

    #[test]
    fn only_an_end_says_what_time_it_is() {
        for message in examples() {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            set_finish_time(&mut bytes, LogTime(99));
            let mut later = message.clone();
            if let MoveBody::Finish { log_time, .. } = &mut later.body {
                *log_time = LogTime(99);
            }
            assert_eq!(MoveMessage::decode(&bytes), Ok(later));
        }
    }

    fn encoded(message: &MoveMessage<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        message.encode(&mut out);
        out
    }

    #[test]
    fn messages_read_back_what_they_wrote() {
        for message in examples() {
            assert_eq!(MoveMessage::decode(&encoded(&message)), Ok(message));
        }
    }

    #[test]
    fn any_message_can_be_stamped() {
        let stamps = MoveStamps { wall_ms: 1, sent_us: 2, echo_us: 3 };
        for message in examples() {
            let mut bytes = encoded(&message);
            stamps.attach(&mut bytes);
            let stamped = MoveMessage { stamps: Some(stamps), ..message };
            assert_eq!(encoded(&stamped), bytes);
            assert_eq!(MoveMessage::decode(&bytes), Ok(stamped));
        }
    }

    #[test]
    fn seals_are_preceded_by_their_length_in_bytes() {
        let finish = examples().into_iter().find(|message| matches!(message.body, MoveBody::Finish { .. })).unwrap();
        let seal = [1_u64, 2, 3].map(u64::to_le_bytes).concat();
        let end = [&48_u32.to_le_bytes()[..], &seal, &seal, b"last"].concat();
        assert!(encoded(&finish).ends_with(&end));
    }

    #[test]
    fn what_is_cut_or_too_long_is_an_error() {
        for message in examples() {
            let bytes = encoded(&message);
            let has_body = matches!(message.body, MoveBody::Piece { .. } | MoveBody::Finish { .. });
            for length in 0..bytes.len() {
                if let Ok(other) = MoveMessage::decode(&bytes[..length]) {
                    assert!(has_body && other != message);
                }
            }
            let longer = [&bytes[..], b"x"].concat();
            assert_eq!(MoveMessage::decode(&longer).is_ok(), has_body);
        }
    }

    #[test]
    fn slots_out_of_order_out_of_range_none_and_too_many_are_errors() {
        let ask = |slots| MoveMessage { body: MoveBody::Ask { slots }, ..examples().remove(0) };
        let mut turned = slots();
        turned.reverse();
        let twice = vec![slots()[0]; 2];
        let number = |number| SlotEpoch { slot: Slot::new(number).unwrap(), epoch: Epoch(1) };
        for bad in [Vec::new(), turned, twice, (0..=MOVE_SLOTS_MAX as u16).map(number).collect()] {
            assert!(MoveMessage::decode(&encoded(&ask(bad))).is_err());
        }
        assert!(MoveMessage::decode(&encoded(&ask((0..MOVE_SLOTS_MAX as u16).map(number).collect()))).is_ok());
        let mut bytes = encoded(&ask(vec![number(0)]));
        let at = bytes.len() - 10;
        bytes[at..at + 2].copy_from_slice(&16384_u16.to_le_bytes());
        assert!(MoveMessage::decode(&bytes).is_err());
    }

    fn any_slots() -> impl Strategy<Value = Vec<SlotEpoch>> {
        prop::collection::btree_map(0_u16..16384, any::<u64>(), 1..=MOVE_SLOTS_MAX).prop_map(|slots| {
            let item = |(slot, epoch)| Some(SlotEpoch { slot: Slot::new(slot)?, epoch: Epoch(epoch) });
            slots.into_iter().filter_map(item).collect()
        })
    }

    fn any_state() -> impl Strategy<Value = ImportState> {
        prop_oneof![
            Just(ImportState::Taken),
            Just(ImportState::Refused),
            Just(ImportState::Unknown),
            (any::<u64>(), prop::collection::vec(any::<u8>(), 0..300))
                .prop_map(|(next, cursor)| ImportState::Importing { next, cursor }),
        ]
    }

    proptest! {
        #[test]
        fn every_message_reads_back_what_it_wrote(
            numbers in any::<[u64; 7]>(),
            slots in any_slots(),
            state in any_state(),
            parts in any::<[Vec<u8>; 2]>(),
            seals in prop::collection::vec(any::<[u64; 3]>(), 0..=MOVE_SLOTS_MAX),
            flag in any::<bool>(),
            kind in 0..7,
        ) {
            let [to, from, replica, source, number, sequence, last] = numbers;
            let [cursor, body] = &parts;
            let seal = |[version, last_removal_version, digest]: [u64; 3]| SlotSeal { version, last_removal_version, digest };
            let seals = seals.into_iter().map(seal).collect();
            let body = match kind {
                0 => MoveBody::Ask { slots },
                1 => MoveBody::Start { slots },
                2 => MoveBody::Refuse { slots },
                3 => MoveBody::Piece { urgent: flag, sequence, cursor, body },
                4 => MoveBody::Finish { sequence, log_time: LogTime(last), seals, body },
                5 => MoveBody::State { leads: flag, state },
                _ => MoveBody::NotLeader { leader: Some(ReplicaId(last)).filter(|leader| leader.0 != 0) },
            };
            let id = MoveId { source: ShardId(source), number };
            let message = MoveMessage { to: ShardId(to), from: ShardId(from), replica: ReplicaId(replica), id, body, stamps: None };
            let bytes = encoded(&message);
            prop_assert_eq!(MoveMessage::decode(&bytes), Ok(message));
        }

        #[test]
        fn whatever_comes_is_a_message_that_reads_back_or_an_error(
            example in 0_usize..13,
            changes in prop::collection::vec((0_usize..200, any::<u8>()), 0..4),
        ) {
            let mut bytes = encoded(&examples()[example]);
            for (at, byte) in changes {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            if let Ok(message) = MoveMessage::decode(&bytes) {
                prop_assert_eq!(encoded(&message), bytes);
            }
        }
    }
}
