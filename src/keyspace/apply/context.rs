//! The context in which an entry is applied. It exists only during [`Keyspace::apply`], and is passed to everything that needs it.
//!
//! | a function that takes | may change |
//! | --- | --- |
//! | [`Apply`] | any part of the keyspace |
//! | [`KeyWriter`] | keys, which it reports to the undo log, migrations, blocked clients and subscribers |
//! | a part, such as `Store` or `Moves` | that part |
//!
//! Nested work, such as a script's command, gets a new context with its own [`Scope`], so nothing has to be restored afterward.

use std::ops::Deref;

use super::undo::Journal;
use crate::keyspace::scripts::Budget;
use crate::keyspace::{KeyWriter, Keyspace};
use crate::protocol::resp::request::Span;
use crate::topology::{Database, Selection, Slot, WriteId};

/// Write access to a keyspace on behalf of one entry. It dereferences to the keyspace for reading.
#[derive(Debug)]
pub struct Apply<'a> {
    pub state: &'a mut Keyspace,
    pub entry: &'a mut EntryState,
    pub scope: Scope<'a>,
}

/// What all commands of an entry share.
#[derive(Debug, Default)]
pub struct EntryState {
    /// The size of the client's request, until it has been charged to a migration patch.
    pub request_bytes: usize,
    /// The size of the strings that were left out of replies.
    pub omitted_bytes: usize,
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

/// The allocations behind a context. Their contents mean nothing between entries.
#[derive(Debug, Default)]
pub struct ApplyBuffers {
    entry: EntryState,
    spans: Vec<Span>,
}

impl Keyspace {
    /// Calls `run` with a new context, and with scratch space for the arguments of a request.
    #[inline]
    pub(in crate::keyspace) fn with_context<R>(&mut self, run: impl FnOnce(&mut Apply<'_>, &mut Vec<Span>) -> R) -> R {
        let mut buffers = self.buffers.take().unwrap_or_default();
        let ApplyBuffers { entry, spans } = &mut *buffers;
        entry.request_bytes = 0;
        entry.omitted_bytes = 0;
        let result = run(&mut Apply { state: self, entry, scope: Scope::INTERNAL }, spans);
        self.buffers = Some(buffers);
        result
    }

    /// Changes keys of a database without a log entry.
    pub(in crate::keyspace) fn with_keys<R>(
        &mut self,
        database: Database,
        run: impl FnOnce(&mut KeyWriter<'_>) -> R,
    ) -> R {
        self.with_context(|apply, _| run(&mut apply.keys().within(database)))
    }
}

impl Deref for Apply<'_> {
    type Target = Keyspace;

    #[inline]
    fn deref(&self) -> &Keyspace {
        self.state
    }
}

impl Apply<'_> {
    /// A context for nested work.
    #[inline]
    pub const fn with<'b>(&'b mut self, scope: Scope<'b>) -> Apply<'b> {
        Apply { state: self.state, entry: self.entry, scope }
    }

    /// Narrows the context to the keys.
    #[inline]
    pub const fn keys(&mut self) -> KeyWriter<'_> {
        KeyWriter { state: self.state, entry: self.entry, scope: self.scope }
    }

    /// Whether the entry may use a slot.
    pub fn admits(&self, slot: Slot) -> bool {
        self.state.admits(slot, self.scope.caller.seen)
    }
}
