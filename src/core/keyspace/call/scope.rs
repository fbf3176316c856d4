//! What a command knows of the entry that runs it.

use super::undo::Journal;
use crate::keyspace::scripts::Budget;
use crate::protocol::work_limit::WorkLimit;
use crate::topology::{Selection, WriteId};

/// What all commands of an entry share.
#[derive(Debug, Default)]
pub struct EntryState {
    /// The size of the client's request, until it has been charged to a migration patch.
    pub request_bytes: usize,
    /// The size of the strings that were left out of replies.
    pub omitted_bytes: usize,
    /// The size of the replies to blocking commands.
    pub served_bytes: usize,
    pub journal: Journal,
    pub budget: Budget,
}

/// The settings under which a command runs.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The database of keys that are passed as plain bytes.
    pub selection: Selection,
    pub caller: Caller,
    /// The offset in the output buffer that the reply must not exceed.
    pub reply_end: usize,
    /// How much more of the reply is [counted](crate::protocol::resp::reply::ReplyWriter::counting) instead of written.
    pub reply_spare: usize,
    /// The working memory, from which the changes of the request so far must still be subtracted.
    pub work: WorkLimit,
    /// Whether memory was full when the client's entry began.
    pub is_memory_full: bool,
    /// The ID of the write whose own command is executing.
    pub writer: Option<&'a WriteId>,
    /// Set for the write set of a cross-shard transaction. It was prepared without waiters, and has to do the same now.
    pub hides_waiters: bool,
    /// Set while a cross-shard transaction is prepared, on a copy that will be discarded.
    pub is_scratch: bool,
}

/// Where a read or write command comes from.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The ownership counter when its entry was proposed. Slots gained later refuse the command.
    pub seen: u64,
    pub is_script: bool,
}

impl Caller {
    /// For everything except a client's entry: it is judged by the current ownership.
    pub const CURRENT: Self = Self { seen: u64::MAX, is_script: false };
}

impl Scope<'_> {
    /// For work that no client requested.
    pub const INTERNAL: Self = Self {
        selection: Selection::DEFAULT,
        caller: Caller::CURRENT,
        reply_end: usize::MAX,
        reply_spare: 0,
        work: WorkLimit::NONE,
        is_memory_full: false,
        writer: None,
        hides_waiters: false,
        is_scratch: false,
    };

    /// The offset at which the reply would be too long, whether or not all of it is written.
    pub const fn reply_limit(&self) -> usize {
        self.reply_end + self.reply_spare
    }
}
