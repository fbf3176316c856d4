//! The type of a request, as one value that is passed from the proxy's frame to the shard's log, so that no other code interprets flags.
//!
//! Each variant carries only its own data. Invalid combinations, such as a split command without a write ID, cannot be represented and are
//! rejected when the frame is decoded ([`RequestHead::decode`](super::frame::RequestHead::decode)).

use super::identity::{CancelHow, Identity};
use super::request_body::RequestBody;
use crate::topology::Slot;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Served from the state machine.
    Read(ReadKind),
    /// Changes the state machine through a log entry.
    Write(WriteKind),
    /// A cross-shard transaction with this shard as [coordinator](super::txn).
    CrossShard(TxnKind),
    /// A read of one key that waits for a limited time while it finds nothing (a long poll). An empty body cancels the client's other
    /// waits.
    Listen,
    /// A [request about a lull](super::lull).
    Lull,
    /// A round's [part](super::round::Stage).
    Stage,
    /// Any other [request about rounds](super::round::RoundRequest). It is accepted even if the shard is short of memory or disk space.
    Round,
}

/// One command that changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadKind {
    /// Whether earlier writes of the client to this shard are unanswered: the read must follow them.
    pub after_writes: bool,
    /// Whether it is a command over all keys, prefixed with the [slots](super::coverage) that it should cover.
    pub covers: bool,
    /// Whether its reply is [marked](super::frame::ReplyHead::mark_unchanged) if none of its keys has changed after the request's `floor`.
    /// For a read over all keys, only the changes of transactions count.
    pub is_checked: bool,
}

/// A request that is appended to the log. The write ID may be absent if the sender never retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// One command.
    Command(Option<Named>),
    /// A [transaction](super::transaction): all or nothing.
    Transaction(Option<Named>),
    /// A command over all keys, prefixed with the [slots](super::coverage) that it should cover.
    Cover(Option<Named>),
    /// A [split command](super::split). The write IDs of its parts are derived from this one.
    Split(Named),
    /// A blocking command: it is answered when there is something for it.
    Block(Named),
    /// Cancels a blocked request. Its own reply carries no information; the outcome goes to the blocked request.
    Cancel {
        /// The write ID of the blocked request.
        named: Named,
        /// The slot of that request's first key.
        slot: Slot,
        how: CancelHow,
    },
}

/// A command or a [transaction](super::transaction) whose keys may span shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnKind {
    /// The write ID, which is present even if the request only reads.
    pub named: Named,
    pub is_transaction: bool,
}

impl TxnKind {
    /// Interprets the bytes after the request header.
    pub const fn body<'a>(&self, bytes: &'a [u8]) -> RequestBody<'a> {
        if self.is_transaction { RequestBody::Transaction(bytes) } else { RequestBody::Command(bytes) }
    }
}

/// The write ID and retry state of a retryable write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named {
    /// Stays the same in every retry.
    pub identity: Identity,
    /// Whether an earlier attempt may have been accepted.
    pub retried: bool,
    /// The guard of a command or transaction: it is [skipped](super::txn::SKIPPED) unless the session's write with this sequence number
    /// has taken effect.
    pub after: Option<u64>,
}

impl RequestKind {
    #[inline]
    pub const fn is_write(&self) -> bool {
        matches!(self, Self::Write(_) | Self::CrossShard(_) | Self::Stage)
    }
}

impl WriteKind {
    #[inline]
    pub const fn named(&self) -> Option<&Named> {
        match self {
            Self::Command(named) | Self::Transaction(named) | Self::Cover(named) => named.as_ref(),
            Self::Split(named) | Self::Block(named) | Self::Cancel { named, .. } => Some(named),
        }
    }

    /// Whether an earlier attempt may have been accepted.
    pub const fn is_retried(&self) -> bool {
        matches!(self.named(), Some(Named { retried: true, .. }))
    }

    /// Whether it begins or ends the wait of a blocked client.
    pub const fn is_blocking(&self) -> bool {
        matches!(self, Self::Block(_) | Self::Cancel { .. })
    }

    /// Interprets the bytes after the request header.
    pub const fn body<'a>(&self, bytes: &'a [u8]) -> RequestBody<'a> {
        match self {
            Self::Command(_) | Self::Block(_) | Self::Cancel { .. } => RequestBody::Command(bytes),
            Self::Transaction(_) => RequestBody::Transaction(bytes),
            Self::Cover(_) => RequestBody::Cover(bytes),
            Self::Split(_) => RequestBody::Split(bytes),
        }
    }
}
