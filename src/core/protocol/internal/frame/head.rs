//! The binary headers that precede the RESP bytes of requests and replies.

use super::{FrameError, u32_at, u64_at};
use crate::protocol::internal::identity::{CancelHow, IDENTITY_BYTES, Identity};
use crate::protocol::internal::request_kind::{Named, ReadKind, RequestKind, TxnKind, WriteKind};
use crate::topology::{Epoch, LogIndex, Selection, ShardId, Slot};

/// The consistency level of a read (docs/internals/consistency.md: read levels, P3). The discriminants are the wire values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum ReadLevel {
    /// Read-your-writes and monotonic reads for one client connection.
    Session = 0,
    /// Linearizable per key: all connections of a pool see one database.
    #[default]
    Strong = 1,
    /// At most `max_staleness` behind.
    Any = 2,
}

impl ReadLevel {
    /// Parses a read level name, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        [Self::Session, Self::Strong, Self::Any].into_iter().find(|l| name.eq_ignore_ascii_case(l.name().as_bytes()))
    }

    /// The name that clients, flags and metrics use.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Strong => "strong",
            Self::Any => "any",
        }
    }
}

/// What comes before the client's RESP bytes in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHead {
    /// Chosen by the proxy, echoed by the answer; unique among the unanswered requests of the connection.
    pub id: u64,
    /// The shard that the proxy believes to own the slot.
    pub shard: ShardId,
    /// The client connection, unique for the life of the proxy connection.
    pub client: u64,
    /// Incremented by the proxy after each refusal for this (client, shard) pair (in order, R1).
    pub generation: u32,
    /// Whether the client speaks RESP3.
    pub resp3: bool,
    /// The client's database.
    pub selection: Selection,
    /// The client's read level. Writes also carry it and `floor`, but both affect only reads.
    pub level: ReadLevel,
    /// The slot of the first key; none for requests about a whole shard.
    pub slot: Option<Slot>,
    /// The slot's epoch as the proxy knows it; zero: not known.
    pub epoch: Epoch,
    /// The time left until the request's deadline, in milliseconds.
    pub remaining_ms: u32,
    /// The minimum read index: a replica must have applied it to serve a `session` read.
    pub floor: LogIndex,
    pub kind: RequestKind,
}

/// The length of an encoded [`RequestHead`] without a selection and a write ID.
pub const REQUEST_HEAD_BYTES: usize = 8 * 5 + 4 + 4 + 2 + 1 + 1;
const NO_SLOT: u16 = u16::MAX;
/// No session reaches this limit. It keeps arithmetic on sequence numbers from overflowing.
const SEQUENCE_MAX: u64 = u64::MAX >> 1;

const FLAG_WRITE: u8 = 1;
const FLAG_RESP3: u8 = 2;
const FLAG_AFTER_WRITES: u8 = 4;
const FLAG_TRANSACTION: u8 = 8;
const FLAG_SPLIT: u8 = 16;
const FLAG_RETRIED: u8 = 32;
const FLAG_COVERS: u8 = 64;
const FLAG_IDENTITY: u8 = 128;
/// No read is split on the wire, so this flag is free for reads.
const READ_CHECKED: u8 = FLAG_SPLIT;
const WRITE_TRANSACTION: u8 = FLAG_WRITE | FLAG_TRANSACTION;
const WRITE_SPLIT: u8 = FLAG_WRITE | FLAG_SPLIT;
const WRITE_COVER: u8 = FLAG_WRITE | FLAG_COVERS;
/// A flag in the read level's byte: a selection follows, before the write ID.
const SELECTS: u8 = 8;
/// A flag in the same byte: a guard follows the write ID.
const GUARDED: u8 = 4;
const GUARD_BYTES: usize = 8;
/// Marks a blocking command. Shares its field with the cancel reason.
const BLOCKS: u8 = 8;
/// In the same field, these mark a cross-shard request, and the requests `Listen`, `Lull`, `Stage` and `Round`.
const ACROSS: u8 = 9;
const LISTENS: u8 = 10;
const LULLS: u8 = 11;
const STAGES: u8 = 12;
const ROUND: u8 = 13;
const CHECKED_COVER: u8 = READ_CHECKED | FLAG_COVERS;

const fn flag(flag: u8, is_set: bool) -> u8 {
    if is_set { flag } else { 0 }
}

impl RequestHead {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut head = [0; REQUEST_HEAD_BYTES];
        head[0..8].copy_from_slice(&self.id.to_le_bytes());
        head[8..16].copy_from_slice(&self.shard.0.to_le_bytes());
        head[16..24].copy_from_slice(&self.client.to_le_bytes());
        head[24..32].copy_from_slice(&self.epoch.0.to_le_bytes());
        head[32..40].copy_from_slice(&self.floor.0.to_le_bytes());
        head[40..44].copy_from_slice(&self.generation.to_le_bytes());
        head[44..48].copy_from_slice(&self.remaining_ms.to_le_bytes());
        head[48..50].copy_from_slice(&self.slot.map_or(NO_SLOT, Slot::number).to_le_bytes());
        head[50] = flag(FLAG_RESP3, self.resp3);
        head[51] = self.level as u8;
        let named = match &self.kind {
            RequestKind::Read(kind) => {
                head[50] |= flag(FLAG_AFTER_WRITES, kind.after_writes)
                    | flag(FLAG_COVERS, kind.covers)
                    | flag(READ_CHECKED, kind.is_checked);
                None
            }
            RequestKind::Write(kind) => {
                match kind {
                    WriteKind::Command(_) => head[50] |= FLAG_WRITE,
                    WriteKind::Transaction(_) => head[50] |= WRITE_TRANSACTION,
                    WriteKind::Cover(_) => head[50] |= WRITE_COVER,
                    WriteKind::Split(_) => head[50] |= WRITE_SPLIT,
                    WriteKind::Block(_) => {
                        head[50] |= FLAG_WRITE;
                        head[51] |= BLOCKS << 4;
                    }
                    WriteKind::Cancel { slot, how, .. } => {
                        head[48..50].copy_from_slice(&slot.number().to_le_bytes());
                        head[50] |= FLAG_WRITE;
                        head[51] |= (*how as u8) << 4;
                    }
                }
                kind.named()
            }
            RequestKind::CrossShard(kind) => {
                head[50] |= FLAG_WRITE | flag(FLAG_TRANSACTION, kind.is_transaction);
                head[51] |= ACROSS << 4;
                Some(&kind.named)
            }
            RequestKind::Listen => {
                head[51] |= LISTENS << 4;
                None
            }
            RequestKind::Lull => {
                head[51] |= LULLS << 4;
                None
            }
            RequestKind::Stage => {
                head[51] |= STAGES << 4;
                None
            }
            RequestKind::Round => {
                head[51] |= ROUND << 4;
                None
            }
        };
        if let Some(named) = named {
            head[50] |= FLAG_IDENTITY | flag(FLAG_RETRIED, named.retried);
            head[51] |= flag(GUARDED, named.after.is_some());
        }
        if self.selection.is_default() {
            out.extend_from_slice(&head);
        } else {
            head[51] |= SELECTS;
            out.extend_from_slice(&head);
            out.extend_from_slice(&self.selection.encode());
        }
        if let Some(named) = named {
            named.identity.encode(out);
            if let Some(after) = named.after {
                out.extend_from_slice(&after.to_le_bytes());
            }
        }
    }

    pub const fn encoded_bytes(&self) -> usize {
        let unnamed = REQUEST_HEAD_BYTES + if self.selection.is_default() { 0 } else { Selection::BYTES };
        match &self.kind {
            RequestKind::Write(write) => match write.named() {
                Some(Named { after: Some(_), .. }) => unnamed + IDENTITY_BYTES + GUARD_BYTES,
                Some(_) => unnamed + IDENTITY_BYTES,
                None => unnamed,
            },
            RequestKind::CrossShard(_) => unnamed + IDENTITY_BYTES,
            _ => unnamed,
        }
    }

    /// The shard that a request's payload is for.
    #[inline]
    pub fn shard_of(payload: &[u8]) -> Result<ShardId, FrameError> {
        let head = payload.first_chunk::<REQUEST_HEAD_BYTES>().ok_or(FrameError::Malformed("request"))?;
        Ok(ShardId(u64_at(head, 8)))
    }

    /// The slot that a request's payload names, if it has a valid one.
    #[inline]
    pub fn slot_of(payload: &[u8]) -> Option<Slot> {
        let head = payload.first_chunk::<REQUEST_HEAD_BYTES>()?;
        Slot::new(u16::from_le_bytes([head[48], head[49]]))
    }

    /// Splits a request's payload into head and RESP bytes.
    pub fn decode(payload: &[u8]) -> Result<(Self, &[u8]), FrameError> {
        let malformed = FrameError::Malformed("request");
        let (head, mut body) = payload.split_first_chunk::<REQUEST_HEAD_BYTES>().ok_or(malformed)?;
        let number = u16::from_le_bytes([head[48], head[49]]);
        let slot = if number == NO_SLOT { None } else { Some(Slot::new(number).ok_or(malformed)?) };
        let level = match head[51] & (GUARDED - 1) {
            0 => ReadLevel::Session,
            1 => ReadLevel::Strong,
            2 => ReadLevel::Any,
            _ => return Err(malformed),
        };
        let (flags, mut selection, mut named) = (head[50], Selection::DEFAULT, None);
        if head[51] & SELECTS != 0 {
            let (bytes, rest) = body.split_first_chunk().ok_or(malformed)?;
            (selection, body) = (Selection::decode(*bytes).ok_or(malformed)?, rest);
        }
        if flags & FLAG_IDENTITY != 0 {
            let (bytes, rest) = body.split_first_chunk::<IDENTITY_BYTES>().ok_or(malformed)?;
            let identity = Identity::decode(bytes);
            if identity.id.sequence.max(identity.low) > SEQUENCE_MAX {
                return Err(malformed);
            }
            (named, body) = (Some(Named { identity, retried: flags & FLAG_RETRIED != 0, after: None }), rest);
        } else if flags & FLAG_RETRIED != 0 {
            return Err(malformed);
        }
        if head[51] & GUARDED != 0 {
            let has_one_record =
                flags & (FLAG_WRITE | FLAG_SPLIT | FLAG_COVERS) == FLAG_WRITE && head[51] >> 4 == 0 && slot.is_some();
            let (bytes, rest) = body.split_first_chunk().filter(|_| has_one_record).ok_or(malformed)?;
            (named.as_mut().ok_or(malformed)?.after, body) = (Some(u64::from_le_bytes(*bytes)), rest);
        }
        let decoded = Self {
            id: u64_at(head, 0),
            shard: ShardId(u64_at(head, 8)),
            client: u64_at(head, 16),
            epoch: Epoch(u64_at(head, 24)),
            floor: LogIndex(u64_at(head, 32)),
            generation: u32_at(head, 40),
            remaining_ms: u32_at(head, 44),
            slot,
            resp3: flags & FLAG_RESP3 != 0,
            selection,
            level,
            kind: kind_of(flags, head[51] >> 4, slot, named).ok_or(malformed)?,
        };
        Ok((decoded, body))
    }
}

/// Decodes the request kind from the flags and the `wait` field. Returns `None` for an invalid combination.
fn kind_of(flags: u8, wait: u8, slot: Option<Slot>, named: Option<Named>) -> Option<RequestKind> {
    let write = match (flags & (FLAG_WRITE | FLAG_TRANSACTION | FLAG_SPLIT | FLAG_COVERS), wait) {
        (0 | FLAG_COVERS | READ_CHECKED | CHECKED_COVER, 0) => {
            let after_writes = flags & FLAG_AFTER_WRITES != 0;
            let (covers, is_checked) = (flags & FLAG_COVERS != 0, flags & READ_CHECKED != 0);
            return Some(RequestKind::Read(ReadKind { after_writes, covers, is_checked }));
        }
        (0, LULLS) => return Some(RequestKind::Lull),
        (0, STAGES) => return Some(RequestKind::Stage),
        (0, ROUND) => return Some(RequestKind::Round),
        (0, LISTENS) => return slot.map(|_| RequestKind::Listen),
        (FLAG_WRITE | WRITE_TRANSACTION, ACROSS) => {
            let kind = TxnKind { named: named?, is_transaction: flags & FLAG_TRANSACTION != 0 };
            return slot.map(|_| RequestKind::CrossShard(kind));
        }
        (FLAG_WRITE, 0) => WriteKind::Command(named),
        (FLAG_WRITE, BLOCKS) => WriteKind::Block(named?),
        (FLAG_WRITE, how) => WriteKind::Cancel { named: named?, slot: slot?, how: CancelHow::from_byte(how)? },
        (WRITE_TRANSACTION, 0) => WriteKind::Transaction(named),
        (WRITE_COVER, 0) => WriteKind::Cover(named),
        (WRITE_SPLIT, 0) => WriteKind::Split(named?),
        _ => return None,
    };
    Some(RequestKind::Write(write))
}

/// What comes before the RESP bytes in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHead {
    /// The id of the request.
    pub id: u64,
    /// The applied index at which the request was answered. It raises the client's minimum read index for the shard.
    /// A retried write gets the index of the retry, because its original index may belong to the slot's previous owner.
    pub index: LogIndex,
}

/// The length of an encoded [`ReplyHead`].
pub const REPLY_HEAD_BYTES: usize = 16;

/// A flag in the index of a reply to a checked read.
const UNCHANGED: u64 = 1 << 63;

impl ReplyHead {
    /// The index for a reply to a checked read whose keys are unchanged. Any other reply counts as *flagged*.
    pub const fn mark_unchanged(index: LogIndex) -> LogIndex {
        LogIndex(index.0 | UNCHANGED)
    }

    /// Removes that mark, and returns whether it was there.
    #[inline]
    pub const fn take_mark(&mut self) -> bool {
        let is_marked = self.index.0 & UNCHANGED != 0;
        self.index.0 &= !UNCHANGED;
        is_marked
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut head = [0; REPLY_HEAD_BYTES];
        head[0..8].copy_from_slice(&self.id.to_le_bytes());
        head[8..16].copy_from_slice(&self.index.0.to_le_bytes());
        out.extend_from_slice(&head);
    }

    /// Splits a reply's payload into head and RESP bytes.
    #[inline]
    pub fn decode(payload: &[u8]) -> Result<(Self, &[u8]), FrameError> {
        let split = payload.split_first_chunk::<REPLY_HEAD_BYTES>();
        let (head, body) = split.ok_or(FrameError::Malformed("reply"))?;
        Ok((Self { id: u64_at(head, 0), index: LogIndex(u64_at(head, 8)) }, body))
    }
}
#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::identity::CancelHow;
    use crate::topology::{LogTime, SessionId, WriteId};

    const IDENTITY: Identity =
        Identity { id: WriteId { session: SessionId(0x0807_0605_0403_0201), sequence: 9 }, low: 10, born: LogTime(11) };
    const NAMED: Named = Named { identity: IDENTITY, retried: false, after: None };
    const AGAIN: Named = Named { identity: IDENTITY, retried: true, after: None };
    const READ: RequestKind = RequestKind::Read(ReadKind { after_writes: false, covers: false, is_checked: false });

    fn head(kind: RequestKind) -> RequestHead {
        RequestHead {
            id: 1,
            shard: ShardId(2),
            client: 3,
            generation: 4,
            resp3: false,
            selection: Selection::DEFAULT,
            level: ReadLevel::Session,
            slot: Slot::new(0x0102),
            epoch: Epoch(5),
            remaining_ms: 6,
            floor: LogIndex(7),
            kind,
        }
    }

    #[test]
    fn a_head_that_is_cut_is_refused_and_what_follows_it_is_the_body() {
        let write = |kind| head(RequestKind::Write(kind));
        let guarded = write(WriteKind::Transaction(Some(Named { after: Some(8), ..AGAIN })));
        let heads = [head(READ), write(WriteKind::Command(None)), write(WriteKind::Split(AGAIN)), guarded];
        let selection = Selection::DEFAULT.select(3).unwrap();
        for head in heads.into_iter().flat_map(|head| [head, RequestHead { selection, ..head }]) {
            let mut out = Vec::new();
            head.encode(&mut out);
            assert_eq!(out.len(), head.encoded_bytes());
            let cut = &out[..head.encoded_bytes() - 1];
            assert_eq!(RequestHead::decode(cut), Err(FrameError::Malformed("request")));
            out.extend_from_slice(b"body");
            assert_eq!(RequestHead::decode(&out), Ok((head, &b"body"[..])));
            assert_eq!(RequestHead::slot_of(&out), head.slot);
        }
    }

    #[test]
    fn bad_heads_are_refused() {
        const CANCELS: u8 = CancelHow::Gone as u8;
        const NAMED_WRITE: u8 = FLAG_WRITE | FLAG_IDENTITY;
        for (flags, wait, slot, why) in [
            (FLAG_WRITE, CANCELS, 1, "the end of a wait without a name"),
            (NAMED_WRITE, CANCELS, NO_SLOT, "and without a slot"),
            (FLAG_IDENTITY, CANCELS, 1, "and as a read"),
            (NAMED_WRITE | FLAG_TRANSACTION, CANCELS, 1, "and as a transaction"),
            (NAMED_WRITE | FLAG_TRANSACTION, BLOCKS, 1, "a transaction that blocks"),
            (FLAG_TRANSACTION, 0, 1, "a transaction that is no write"),
            (WRITE_SPLIT, 0, 1, "a split command without a name"),
            (NAMED_WRITE | FLAG_SPLIT | FLAG_TRANSACTION, 0, 1, "and as a transaction"),
            (WRITE_TRANSACTION | FLAG_COVERS, 0, 1, "a transaction over all keys"),
            (FLAG_WRITE | FLAG_RETRIED, 0, 1, "a retry without a name"),
        ] {
            let mut bytes = [0; REQUEST_HEAD_BYTES + IDENTITY_BYTES];
            bytes[48..50].copy_from_slice(&slot.to_le_bytes());
            bytes[50..52].copy_from_slice(&[flags, wait << 4]);
            assert_eq!(RequestHead::decode(&bytes), Err(FrameError::Malformed("request")), "{why}");
        }
        let (mut out, endless) = (Vec::new(), Identity { low: u64::MAX, ..IDENTITY });
        head(RequestKind::Write(WriteKind::Command(Some(Named { identity: endless, ..NAMED })))).encode(&mut out);
        assert_eq!(RequestHead::decode(&out), Err(FrameError::Malformed("request")), "nobody counts that far");
    }

    /// Released proxies and nodes depend on these bytes.
    #[test]
    fn the_bytes_of_every_kind_stay_as_they_are() {
        let read = |after_writes, covers| head(RequestKind::Read(ReadKind { after_writes, covers, is_checked: false }));
        let write = |kind| head(RequestKind::Write(kind));
        let cancel = |how| WriteKind::Cancel { named: NAMED, slot: Slot::new(0x0102).unwrap(), how };
        for (head, [flags, last]) in [
            (read(false, false), [0, 0]),
            (RequestHead { resp3: true, level: ReadLevel::Strong, ..read(false, false) }, [2, 1]),
            (RequestHead { level: ReadLevel::Any, ..read(true, false) }, [4, 2]),
            (read(false, true), [64, 0]),
            (head(RequestKind::Read(ReadKind { is_checked: true, ..ReadKind::default() })), [16, 0]),
            (head(RequestKind::Lull), [0, 0xb0]),
            (head(RequestKind::Stage), [0, 0xc0]),
            (head(RequestKind::Round), [0, 0xd0]),
            (write(WriteKind::Command(None)), [1, 0]),
            (RequestHead { resp3: true, level: ReadLevel::Any, ..write(WriteKind::Command(None)) }, [3, 2]),
            (write(WriteKind::Transaction(None)), [9, 0]),
            (write(WriteKind::Cover(None)), [65, 0]),
            (write(WriteKind::Command(Some(NAMED))), [129, 0]),
            (RequestHead { level: ReadLevel::Strong, ..write(WriteKind::Command(Some(AGAIN))) }, [161, 1]),
            (write(WriteKind::Transaction(Some(NAMED))), [137, 0]),
            (write(WriteKind::Cover(Some(AGAIN))), [225, 0]),
            (write(WriteKind::Split(NAMED)), [145, 0]),
            (write(WriteKind::Split(AGAIN)), [177, 0]),
            (write(WriteKind::Block(NAMED)), [129, 0x80]),
            (write(WriteKind::Block(AGAIN)), [161, 0x80]),
            (write(cancel(CancelHow::Timeout)), [129, 0x10]),
            (write(cancel(CancelHow::Unblocked)), [129, 0x20]),
            (RequestHead { resp3: true, level: ReadLevel::Any, ..write(cancel(CancelHow::Gone)) }, [131, 0x32]),
        ] {
            let mut expected = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0".to_vec();
            expected.extend(b"\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x04\0\0\0\x06\0\0\0\x02\x01");
            expected.extend([flags, last]);
            if flags & 128 != 0 {
                expected.extend(b"\x01\x02\x03\x04\x05\x06\x07\x08\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0");
                expected.extend(b"\x0a\0\0\0\0\0\0\0\x0b\0\0\0\0\0\0\0");
            }
            let mut out = Vec::new();
            head.encode(&mut out);
            assert_eq!(out, expected, "{head:?}");
            assert_eq!(RequestHead::decode(&out), Ok((head, &b""[..])));
        }
        let mut out = Vec::new();
        RequestHead { slot: None, ..head(READ) }.encode(&mut out);
        assert_eq!(out[48..], [255, 255, 0, 0]);
    }

    /// Covers every combination of flags, read level and `wait` field, with and without a slot.
    #[test]
    fn what_makes_no_sense_together_is_refused_and_nothing_else() {
        let is_good = |flags: u8, level: u8, wait: u8, has_slot: bool| {
            let has = |flag: u8| flags & flag != 0;
            let [write, transaction, split, retried, covers, named] = [1, 8, 16, 32, 64, 128].map(has);
            let forms = [transaction, split && write, covers, wait != 0].into_iter().filter(|is_it| *is_it).count();
            // In a read, the flag of a split command asks for a check.
            let needs_write = transaction || wait != 0;
            let needs_name = split && write || retried || wait != 0;
            let is_wait = matches!(wait, 0 | 8) || matches!(wait, 1..=5) && has_slot;
            let is_whole = has_slot && !split && !covers;
            (level < 3 || matches!(level, 4..7) && is_whole && write && named && wait == 0)
                && match wait {
                    ACROSS => is_whole && write && named,
                    LULLS | STAGES | ROUND => !split && !covers && !write && !transaction && (named || !retried),
                    LISTENS => is_whole && !write && !transaction && (named || !retried),
                    _ => is_wait && forms < 2 && (write || !needs_write) && (named || !needs_name),
                }
        };
        for (flags, last) in (0..=255).flat_map(|flags| (0..=255).map(move |last| (flags, last))) {
            for slot in [[255, 255], [1, 0]] {
                let mut bytes = [0; REQUEST_HEAD_BYTES + Selection::BYTES + IDENTITY_BYTES + GUARD_BYTES];
                bytes[48..52].copy_from_slice(&[slot[0], slot[1], flags, last]);
                let expected = is_good(flags, last & 7, last >> 4, slot[1] == 0);
                assert_eq!(RequestHead::decode(&bytes).is_ok(), expected, "{flags:#b} {last:#x} {slot:?}");
            }
        }
    }
}
