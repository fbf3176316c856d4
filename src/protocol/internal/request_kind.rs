//! What a request is: one value from a proxy's frame to the shard's log, so that nobody has to tell it from flags.
//!
//! Each kind carries what only it has. What makes no sense, like a split command without a name, is no value here: the bytes that
//! would say so are refused where a frame is read ([`RequestHead::decode`](super::frame::RequestHead::decode)).

use super::identity::{CancelHow, Identity};
use super::request_body::RequestBody;
use crate::topology::Slot;

/// What a request wants of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// To be answered from the state.
    Read(ReadKind),
    /// To change the state, by an entry of the log.
    Write(WriteKind),
    /// To be carried out over the shards of its keys, with this one as [coordinator](super::txn). From level 1 on.
    CrossShard(TxnKind),
    /// A read of one key that is to wait for a while as long as it finds nothing. Without a body: the client's others wait no longer. From
    /// level 1 on.
    Listen,
}

/// One command that changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadKind {
    /// Whether earlier writes of the client to this shard are unanswered: the read must follow them.
    pub after_writes: bool,
    /// Whether it is about all keys, so that the [slots](super::coverage) that it is wanted for come first.
    pub covers: bool,
}

/// A request that goes into the log. Some have no name, where the sender does not ask again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// One command.
    Command(Option<Named>),
    /// A [transaction](super::transaction): all or nothing.
    Transaction(Option<Named>),
    /// A command over all keys, behind the [slots](super::coverage) that it is wanted for.
    Cover(Option<Named>),
    /// A [split command](super::split). The names of its parts follow from this one.
    Split(Named),
    /// A blocking command: it is answered when there is something for it.
    Block(Named),
    /// The end of a wait. Its own reply says nothing: the waiting request gets what became of it.
    Cancel {
        /// The name of the request that waits.
        named: Named,
        /// The slot of that request's first key.
        slot: Slot,
        /// Why it waits no longer.
        how: CancelHow,
    },
}

/// A command or a [transaction](super::transaction) whose keys may be of any shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnKind {
    /// It has a name, also if it only reads.
    pub named: Named,
    /// Which of the two it is.
    pub is_transaction: bool,
}

impl TxnKind {
    /// How the bytes behind its head are to be read.
    pub const fn body<'a>(&self, bytes: &'a [u8]) -> RequestBody<'a> {
        if self.is_transaction { RequestBody::Transaction(bytes) } else { RequestBody::Command(bytes) }
    }
}

/// What is known of a write that may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named {
    /// Its name for ever.
    pub identity: Identity,
    /// Whether it was sent before and may have been taken.
    pub retried: bool,
}

impl RequestKind {
    /// Whether the request changes data.
    #[inline]
    pub const fn is_write(&self) -> bool {
        matches!(self, Self::Write(_) | Self::CrossShard(_))
    }
}

impl WriteKind {
    /// The write's name, if it has one.
    #[inline]
    pub const fn named(&self) -> Option<&Named> {
        match self {
            Self::Command(named) | Self::Transaction(named) | Self::Cover(named) => named.as_ref(),
            Self::Split(named) | Self::Block(named) | Self::Cancel { named, .. } => Some(named),
        }
    }

    /// Whether it was sent before and may have been taken.
    pub const fn is_retried(&self) -> bool {
        matches!(self.named(), Some(Named { retried: true, .. }))
    }

    /// Whether it begins or ends the wait of a blocked client.
    pub const fn is_blocking(&self) -> bool {
        matches!(self, Self::Block(_) | Self::Cancel { .. })
    }

    /// How the bytes behind its head are to be read.
    pub const fn body<'a>(&self, bytes: &'a [u8]) -> RequestBody<'a> {
        match self {
            Self::Command(_) | Self::Block(_) | Self::Cancel { .. } => RequestBody::Command(bytes),
            Self::Transaction(_) => RequestBody::Transaction(bytes),
            Self::Cover(_) => RequestBody::Cover(bytes),
            Self::Split(_) => RequestBody::Split(bytes),
        }
    }
}
