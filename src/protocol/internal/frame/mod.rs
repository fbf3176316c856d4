//! The internal protocol between a proxy and a node, between nodes, and between an operator's command and a node.
//!
//! A connection starts with [`PREAMBLE`] (a byte no RESP client starts with, so one port serves both), then frames in
//! both directions: `u32 length | u8 kind | u8 flags | payload`, little endian, the length counting what follows it.
//! A message larger than [`PIECE_BYTES_MAX`] is cut into frames of the same kind, all but the last with
//! [`FLAG_MORE`]; only [urgent](Kind::is_urgent) frames may come between them, so that a large value never delays a
//! heartbeat. The first frames are `Hello` and `Welcome`, or `Goodbye` with the reason.
//!
//! Invariants: memory follows the bytes received, never a claimed length; an unknown kind, a short payload or an
//! oversized message is an error that ends the connection.
//!
//! Deliberately absent: which end may send which frame at which moment. The two ends decide that.

mod head;
mod pieces;
mod refusal;
mod status;

pub use head::{REPLY_HEAD_BYTES, REQUEST_HEAD_BYTES, ReadLevel, ReplyHead, RequestHead};
pub use pieces::{
    Assembler, RawFrame, WholeMessage, append_piece, put_message, put_numbered, split_frame, split_numbered,
};
pub use refusal::{Refusal, RefusalReason};
pub use status::{Heartbeat, NodeStatus, Progress, ReplicaStatus, Role};

/// The first bytes of a connection that speaks this protocol, format version last.
pub const PREAMBLE: [u8; 8] = *b"\0PONTOO\x04";
/// The longest payload of one frame; longer messages are cut.
pub const PIECE_BYTES_MAX: usize = 256 * 1024;
/// `u32 length | u8 kind | u8 flags`.
pub const HEADER_BYTES: usize = 6;
/// The flag of a frame whose message goes on in the next frame of its kind.
pub const FLAG_MORE: u8 = 1;

/// What a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Connecting end: who it is, JSON [`Hello`](super::control::Hello).
    Hello = 1,
    /// Accepting end: who it is, JSON [`Welcome`](super::control::Welcome).
    Welcome = 2,
    /// Either end, last frame: the reason for closing, UTF-8 text.
    Goodbye = 3,
    /// Proxy to node: [`RequestHead`], then its [body](super::request_body::RequestBody).
    Request = 16,
    /// Node to proxy: [`ReplyHead`], then one RESP value.
    Reply = 17,
    /// Node to proxy: [`Refusal`].
    Refusal = 18,
    /// Proxy to node: [`Heartbeat`].
    Heartbeat = 32,
    /// Node to proxy, in answer to a heartbeat or at once after a change: [`NodeStatus`].
    Status = 33,
    /// Whoever knows the newer catalog: `u64 revision`, then the catalog as JSON.
    Catalog = 34,
    /// Proxy to node, after the welcome and whenever it changes: what it is, JSON [`ProxyReport`](super::control::ProxyReport).
    Proxy = 35,
    /// Proxy to node and back, from level 1 on: `u64 number`, then a question about [memory](crate::protocol::reports::memory) or its answer.
    Memory = 36,
    /// Proxy to node and back, from level 1 on: about [messages](super::pubsub).
    Messages = 37,
    /// Proxy to node, from level 1 on: empty. Back: the [roster](super::roster), as JSON.
    Roster = 39,
    /// Proxy to node and back, from level 1 on: `u64 id`, then a question about a [queue without a majority](super::orphan), or its answer.
    Orphan = 40,
    /// Proxy to node, from level 1 on: `u64`, which is 1 if no other follows soon, then a JSON [`LoadReport`](crate::protocol::reports::measures::LoadReport).
    Load = 41,
    /// Node to node: one message of one Raft group (`consensus::codec`).
    Raft = 48,
    /// Node to node on a connection of its own: a piece of a snapshot, whose first piece says what it is.
    Snapshot = 49,
    /// Node to node: `u64 milliseconds` that its wall clock shows, then its name.
    Clock = 50,
    /// Node to node: one message about slots that move ([`moves`](super::migration)).
    Move = 51,
    /// Node to node, from level 1 on: one byte that says how much room its disk has, then its name.
    Room = 52,
    /// Node to node, from level 1 on, before all else: `u64 replica | u64 term | u64 index` of each replica of the other node whose leader this one was.
    Acknowledged = 53,
    /// Node to node, from level 1 on: a piece of a long message of a group, after a byte that is 1 before the last. Other messages come between.
    LongRaft = 54,
    /// Node to node, from level 1 on: `u64 shard`, then the keys that were read there (`keyspace::eviction`).
    Reads = 55,
    /// Follower to leader, from level 1 on: `u64 shard | u64 bytes to evict | u64 bytes held | u64 index`.
    Debt = 56,
    /// Node to node, from level 1 on: one message about a transaction over several shards ([`across`](super::txn)).
    CrossShard = 57,
    /// Operator or node to node: `u64 id`, then a JSON request.
    Control = 64,
    /// Its answer: `u64 id`, then JSON.
    ControlReply = 65,
    /// Operator to node and back, from level 1 on, on a connection of its own: about a [backup](super::backup).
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
            32 => Self::Heartbeat,
            33 => Self::Status,
            34 => Self::Catalog,
            35 => Self::Proxy,
            36 => Self::Memory,
            37 => Self::Messages,
            39 => Self::Roster,
            40 => Self::Orphan,
            41 => Self::Load,
            48 => Self::Raft,
            49 => Self::Snapshot,
            50 => Self::Clock,
            51 => Self::Move,
            52 => Self::Room,
            53 => Self::Acknowledged,
            54 => Self::LongRaft,
            55 => Self::Reads,
            56 => Self::Debt,
            57 => Self::CrossShard,
            64 => Self::Control,
            65 => Self::ControlReply,
            70 => Self::Backup,
            _ => return None,
        })
    }

    /// Whether a frame of this kind may come between the pieces of another message. Urgent messages are never cut.
    pub const fn is_urgent(self) -> bool {
        matches!(self, Self::Heartbeat | Self::Status | Self::Goodbye)
    }
}

/// Why bytes are not a frame. Each ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first bytes are not [`PREAMBLE`].
    #[error("not a Pontoon connection, or one of another format version")]
    Preamble,
    /// A kind that this version does not know.
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// A frame longer than a piece may be.
    #[error("frame of {0} bytes, more than a piece may have")]
    Oversized(usize),
    /// A piece of one message between the pieces of another.
    #[error("a message was cut by another one")]
    Interleaved,
    /// A message longer than the receiver allows.
    #[error("message of more than {0} bytes")]
    MessageTooLong(usize),
    /// A payload shorter than its kind needs, or with a field out of its range.
    #[error("malformed {0} frame")]
    Malformed(&'static str),
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"))
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(bytes[offset..offset + 4].try_into().expect("four bytes"))
}
