//! The internal protocol between a proxy and a node, between nodes, and between an operator's command and a node.
//!
//! A connection starts with [`PREAMBLE`] (no RESP client sends its first byte, so one port serves both), followed by frames in
//! both directions: `u32 length | u8 kind | u8 flags | payload`, little endian, the length counting what follows it.
//! A message larger than [`PIECE_BYTES_MAX`] is fragmented into frames of the same kind, all but the last with [`FLAG_MORE`]. Only
//! [urgent](Kind::is_urgent) frames may come between them, so that a large value never delays a heartbeat (no head-of-line blocking).
//! The first frames are `Hello` and `Welcome`, or `Goodbye` with the reason.
//!
//! Invariants: memory grows with the bytes received, never with a claimed length; an unknown kind, a short payload or an
//! oversized message is an error that ends the connection.
//!
//! This module does not check which end may send which frame, or when. The two ends enforce that.

mod head;
mod pieces;
mod refusal;
mod status;

pub use head::{REPLY_HEAD_BYTES, REQUEST_HEAD_BYTES, ReadLevel, ReplyHead, RequestHead};
pub use pieces::{
    Assembler, PartialFrame, RawFrame, WholeMessage, append_piece, put_body, put_message, put_numbered, split_frame,
    split_numbered,
};
pub use refusal::{Refusal, RefusalReason};
pub use status::{Heartbeat, NodeStatus, Progress, ReplicaStatus, Role};

/// The first bytes of a connection that speaks this protocol, format version last.
pub const PREAMBLE: [u8; 8] = *b"\0PONTOO\x04";
/// The maximum payload of one frame. Longer messages are fragmented.
pub const PIECE_BYTES_MAX: usize = 256 * 1024;
/// A node may refuse a request of this length for lack of memory. It limits shorter ones only by their number.
pub const LONG_REQUEST_BYTES: usize = 1 << 10;
/// `u32 length | u8 kind | u8 flags`.
pub const HEADER_BYTES: usize = 6;
/// Set if the message continues in the next frame of the same kind.
pub const FLAG_MORE: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The connecting end's handshake: JSON [`Hello`](super::control::Hello).
    Hello = 1,
    /// The accepting end's handshake: JSON [`Welcome`](super::control::Welcome).
    Welcome = 2,
    /// Either end, last frame: the reason for closing, UTF-8 text.
    Goodbye = 3,
    /// Proxy to node: [`RequestHead`], then its [body](super::request_body::RequestBody).
    Request = 16,
    /// Node to proxy: [`ReplyHead`], then one RESP value.
    Reply = 17,
    /// Node to proxy: [`Refusal`].
    Refusal = 18,
    /// Node to proxy, before a reply: `u64 id` of the request, then `u64 microseconds` that its user is charged for.
    Cost = 19,
    /// Proxy to node: [`Heartbeat`].
    Heartbeat = 32,
    /// Node to proxy, in answer to a heartbeat or at once after a change: [`NodeStatus`].
    Status = 33,
    /// From the end with the newer catalog: `u64 revision`, then the catalog as JSON.
    Catalog = 34,
    /// Proxy to node, after the welcome and after each change: JSON [`ProxyReport`](super::control::ProxyReport).
    Proxy = 35,
    /// Proxy to node and back: `u64 number`, then a [memory](crate::protocol::reports::memory) request or response.
    Memory = 36,
    /// Proxy to node and back: [pub/sub](super::pubsub).
    Messages = 37,
    /// Proxy to node: empty. The response is the [roster](super::roster), as JSON.
    Roster = 39,
    /// Proxy to node and back: `u64 id`, then a request to a [queue without a majority](super::orphan), or its response.
    Orphan = 40,
    /// Proxy to node: a `u64` that is 1 if no other report follows soon, then a JSON
    /// [`LoadReport`](crate::protocol::reports::measures::LoadReport).
    Load = 41,
    /// Proxy to node and back: a [`CLIENT` request](super::clients) for other proxies, or an answer.
    Clients = 42,
    /// Proxy to node: empty. The response is a JSON list with the nodes that each other live proxy lacks.
    Reach = 43,
    /// Proxy to node and back: a [message](crate::protocol::search::ListMessage) about the list of indexes.
    Indexes = 44,
    /// Node to node: one message of one Raft group (`consensus::codec`).
    Raft = 48,
    /// Node to node, on a dedicated connection: a snapshot chunk. The first chunk describes the snapshot.
    Snapshot = 49,
    /// Node to node: the sender's wall clock as `u64 milliseconds`, then its name.
    Clock = 50,
    /// Node to node: one [slot migration](super::migration) message.
    Move = 51,
    /// Node to node: one byte that describes the sender's free disk space, then its name.
    Room = 52,
    /// Node to node, sent first: `u64 replica | u64 term | u64 index` for each of the receiver's replicas that the
    /// sender led.
    Acknowledged = 53,
    /// Node to node: a byte that is 1 if more follows, then a fragment of a long Raft message. Others may interleave.
    LongRaft = 54,
    /// Node to node: `u64 shard`, then the keys that were read there (`keyspace::eviction`).
    Reads = 55,
    /// Follower to leader, the eviction target: `u64 shard | u64 bytes to evict | u64 bytes held | u64 index`.
    /// A cache that waits for a snapshot sends `u64 shard | u64 bytes` instead, which is the size that it has room for.
    /// It is repeated to the current leader at each tick, so it also holds during the transfer and after an election.
    EvictionTarget = 56,
    /// Node to node: one two-phase commit message of a [cross-shard transaction](super::txn).
    CrossShard = 57,
    /// Node to node: any number of [term checks](super::term_check).
    TermChecks = 58,
    /// Node to node: the sender's [offer](super::offer) of memory, then its name.
    Offer = 59,
    /// Operator or node to node: `u64 id`, then a JSON request.
    Control = 64,
    /// The response to `Control`: `u64 id`, then JSON.
    ControlReply = 65,
    /// Operator to node and back, on a dedicated connection: a [backup](super::backup) request or response.
    Backup = 70,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Welcome,
            3 => Self::Goodbye,
            16 => Self::Request,
            17 => Self::Reply,
            18 => Self::Refusal,
            19 => Self::Cost,
            32 => Self::Heartbeat,
            33 => Self::Status,
            34 => Self::Catalog,
            35 => Self::Proxy,
            36 => Self::Memory,
            37 => Self::Messages,
            39 => Self::Roster,
            40 => Self::Orphan,
            41 => Self::Load,
            42 => Self::Clients,
            43 => Self::Reach,
            44 => Self::Indexes,
            48 => Self::Raft,
            49 => Self::Snapshot,
            50 => Self::Clock,
            51 => Self::Move,
            52 => Self::Room,
            53 => Self::Acknowledged,
            54 => Self::LongRaft,
            55 => Self::Reads,
            56 => Self::EvictionTarget,
            57 => Self::CrossShard,
            58 => Self::TermChecks,
            59 => Self::Offer,
            64 => Self::Control,
            65 => Self::ControlReply,
            70 => Self::Backup,
            _ => return None,
        })
    }

    /// Whether this kind of frame may come between the fragments of another message. Urgent messages are never fragmented.
    pub const fn is_urgent(self) -> bool {
        matches!(self, Self::Heartbeat | Self::Status | Self::Goodbye)
    }
}

/// A framing error. Each one closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first bytes are not [`PREAMBLE`].
    #[error("not a Pontoon connection, or one of another format version")]
    Preamble,
    /// A kind that this version does not know.
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// A frame exceeds the maximum frame size.
    #[error("frame of {0} bytes, more than a piece may have")]
    Oversized(usize),
    /// A fragment of one message arrived between the fragments of another.
    #[error("a message was interrupted by another one")]
    Interleaved,
    #[error("message of more than {0} bytes")]
    MessageTooLong(usize),
    /// A payload shorter than its kind needs, or with a field out of its range.
    #[error("malformed {0} frame")]
    Malformed(&'static str),
}

#[inline]
fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}
