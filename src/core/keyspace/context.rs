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

use crate::keyspace::call::scope::{EntryState, Scope};
use crate::keyspace::{KeyWriter, Keyspace};
use crate::protocol::resp::request::Span;
use crate::protocol::work_limit::WorkLimit;
use crate::topology::{Database, LogTime, Selection, Slot};

/// Write access to a keyspace on behalf of one entry. It dereferences to the keyspace for reading.
#[derive(Debug)]
pub struct Apply<'a> {
    pub state: &'a mut Keyspace,
    pub entry: &'a mut EntryState,
    pub scope: Scope<'a>,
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
        entry.served_bytes = 0;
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
        KeyWriter::new(self.state, self.entry, self.scope)
    }

    /// Whether the entry may use a slot.
    pub fn admits(&self, slot: Slot) -> bool {
        self.state.admits(slot, self.scope.caller.seen)
    }
}

/// The context of a read: the clock and the client's settings.
#[derive(Clone, Copy, Debug)]
pub struct ReadAt {
    /// The reader's clock. Log time is used instead if it is later.
    pub clock: LogTime,
    pub resp3: bool,
    /// The client's database.
    pub selection: Selection,
    /// Whether its read level is below `strong`, so that it ignores the key locks of rounds.
    pub is_weak: bool,
}

impl ReadAt {
    /// A `strong` read in RESP2.
    pub const fn new(clock: LogTime, selection: Selection) -> Self {
        Self { clock, resp3: false, selection, is_weak: false }
    }
}

/// Who reads, and what the read may take.
#[derive(Clone, Copy)]
pub(super) struct ReadBounds {
    pub is_script: bool,
    pub reply_bytes_max: usize,
    /// A longer reply is only measured.
    pub unmeasured_bytes_max: usize,
    pub work: WorkLimit,
}

/// A request that runs under the undo log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Undoable {
    pub is_transaction: bool,
    pub has_scripts: bool,
    /// Its length, if it is held to the grant. Every replica must then run it under the undo log.
    pub granted_beyond: Option<usize>,
}
