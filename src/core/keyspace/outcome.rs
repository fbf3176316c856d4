//! The outcomes of applying a log entry and of a read.

use crate::protocol::reports::verification::MarkId;
use crate::topology::{Slot, WriteId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// It was executed. The reply was appended; it may be an error.
    Reply,
    /// It is a duplicate. The cached reply was appended.
    Repeated,
    /// A key's slot is not owned here: nothing changed, nothing was appended.
    NotOwner(Slot),
    /// It was not a client request.
    Nothing,
    /// The current state must be compared with that of the other replicas.
    Mark(MarkId),
    /// The command blocked. A later entry produces its reply, under this write ID.
    Waits(WriteId),
    /// The write is too old for the reply cache, or its sender already has the reply. Nothing changed.
    Forgotten,
    /// A blocking command whose client was presumed disconnected. It consumed nothing.
    Cancelled,
    /// The shard has outgrown its [ceiling](super::Ceiling), or would have. Nothing changed, and the write must be retried.
    Paused,
    /// A script used a cold key, or a request turned out to be slow, and was undone. Pass the entry to [`apply_blocking`](super::Keyspace::apply_blocking) on a fork, before any other entry.
    Missed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// The reply was appended; it may be an error.
    Answered,
    /// A key's slot is not owned here; nothing was appended.
    NotOwner(Slot),
    /// A key expires between log time and the reader's clock, so log time must advance first. Nothing was appended.
    Unsettled,
    /// It calls a script whose source is not here; nothing was appended.
    NoSource,
    /// A script used a cold key, or the read turned out to be slow; nothing was appended. Pass the read to [`read_blocking`](super::Keyspace::read_blocking) on a fork.
    Missed,
}
