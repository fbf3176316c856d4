//! Holds a request to its limit on working memory (docs/internals/memory.md, M12).
//!
//! A command holds its temporaries before it changes anything. A reply that may be long is built under the undo log. A script or
//! transaction also counts what its earlier commands have left in memory.
//!
//! A cross-shard transaction is checked while it prepares. Its commit must not fail, and so has no limit.

use crate::keyspace::apply::{REPLY_BYTES_MAX, dispatch};
use crate::keyspace::call::meter::LEAF_BYTES;
use crate::keyspace::call::undo::{Journal, SavedSizes};
use crate::keyspace::call::{CommandResult, ReadCall, WriteCall, meter};
use crate::keyspace::cost::memory::hold_for;
use crate::keyspace::{Apply, Store};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Cost, Flag, Route};
use crate::protocol::excess::{Excess, VALUE_BYTES_MAX};
use crate::protocol::resp::request::Args;
use crate::protocol::work_limit::WorkLimit;
use crate::topology::Database;

/// One step of the undo log, in a list that grows.
const UNDO_STEP_BYTES: u64 = 256;
/// The notifications of one write, apart from the two times that they name its key.
const EVENT_BYTES: u64 = 48;
/// What an edit copies of a JSON document.
const JSON_EDIT_BYTES: u64 = 64 << 10;
/// A message is recorded, kept for subscribers that reconnect, and sent.
const MESSAGE_COPIES: u64 = 3;

#[inline]
pub fn needs_memory(work: WorkLimit, spec: &CommandSpec) -> bool {
    work.is_set() && spec.cost() != Cost::Constant
}

#[inline(never)]
pub fn read_holding(work: WorkLimit, spec: &CommandSpec, call: &mut ReadCall<'_>) -> CommandResult {
    meter::holding(work, || {
        hold_for(call.keyspace, call.selection.database, spec, call.args)?;
        dispatch::read(spec, call)
    })
}

#[inline(never)]
pub fn write_holding(work: WorkLimit, spec: &CommandSpec, call: &mut WriteCall<'_>) -> CommandResult {
    meter::holding(work, || {
        hold_for(&call.keyspace, call.keyspace.selection().database, spec, call.args)?;
        dispatch::write(spec, call)
    })
}

/// The limit that a reply has exceeded if it is too long.
pub const fn excess_of_reply(work: WorkLimit) -> Excess {
    if work.read_reply_bytes() < REPLY_BYTES_MAX { Excess::Memory } else { Excess::Reply }
}

/// The memory that the changes of a script or transaction take until it ends.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeldChanges {
    /// New data, including what has replaced data that the undo log keeps.
    data_bytes: u64,
    /// The copied parts of collections.
    copied_bytes: u64,
    notice_bytes: u64,
    /// The undo log after the last command.
    undo_steps: usize,
    saved: SavedSizes,
}

impl HeldChanges {
    pub const fn bytes(&self) -> u64 {
        self.data_bytes + self.copied_bytes + self.notice_bytes + self.undo_steps as u64 * UNDO_STEP_BYTES
    }

    /// Counts a write that has changed the shard's size by `grown_bytes`, and whose keys now have at most `keys_bytes`.
    fn add_write(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        (grown_bytes, keys_bytes): (i64, u64),
        journal: &Journal,
    ) {
        let replaced_bytes = journal.saved().replaced_bytes - self.saved.replaced_bytes;
        // A document is replaced by one that shares its unchanged pieces.
        let replaced_bytes = if spec.group == CommandGroup::Json {
            replaced_bytes.min(JSON_EDIT_BYTES + args.bytes().len() as u64)
        } else {
            replaced_bytes
        };
        let added_bytes = match spec.flags.has(Flag::DenyOom) {
            true => grown_bytes.saturating_add_unsigned(replaced_bytes),
            // Only what the request itself has added is freed at once.
            false if journal.steps() > self.undo_steps => grown_bytes.max(0),
            false => grown_bytes,
        };
        self.data_bytes = self.data_bytes.saturating_add_signed(added_bytes);
        self.undo_steps = journal.steps();
        self.saved = journal.saved();
        self.notice_bytes += EVENT_BYTES + 2 * args.from(1).next().map_or(0, <[u8]>::len) as u64;
        let copied_bytes = match spec.group {
            CommandGroup::Set => (args.len() - 2).max(1) as u64 * LEAF_BYTES,
            CommandGroup::Hash | CommandGroup::SortedSet => {
                (args.len() / 2).saturating_sub(1).max(1) as u64 * LEAF_BYTES
            }
            _ if spec.name == "lset" => LEAF_BYTES,
            _ => return,
        };
        self.copied_bytes =
            (self.copied_bytes + copied_bytes.min(keys_bytes) + args.bytes().len() as u64).min(self.saved.edited_bytes);
    }

    pub const fn add_message(&mut self, bytes: usize) {
        self.notice_bytes += MESSAGE_COPIES * bytes as u64;
    }
}

/// Whether a command's reply may contain stored values. A script's is judged by its calls.
#[inline]
pub fn may_return_values(spec: &CommandSpec, args: Args<'_>) -> bool {
    let returns_old = spec.id == CommandId::Set && args.from(3).any(|option| option.eq_ignore_ascii_case(b"get"));
    let returns_values = super::returns_values(spec) || spec.is_blocking() || spec.cost() == Cost::Searches;
    spec.route != Route::Script && (returns_values || returns_old)
}

impl Store {
    /// About the most that a command's reply can contain, or zero if it contains no stored values.
    pub(in crate::keyspace) fn reply_bound(&self, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
        if !may_return_values(spec, args) {
            return 0;
        }
        if spec.is_sort() || spec.keys.is_empty() && spec.cost() != Cost::Constant {
            return u64::MAX;
        }
        self.keys_bytes(database, spec.key_positions(args).map(|at| args.get(at)))
    }
}

impl Apply<'_> {
    /// The working memory that the next command has.
    #[inline]
    pub(in crate::keyspace) const fn work_left(&self) -> WorkLimit {
        self.scope.work.less(self.entry.budget.changes.bytes())
    }

    /// Whether a command must run under the undo log, because its reply may have to be built on a fork, or may not fit.
    #[inline]
    pub(in crate::keyspace) fn may_reply_at_length(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        self.scope.work.is_set() && self.has_long_reply_bound(spec, args)
    }

    #[inline(never)]
    fn has_long_reply_bound(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let work = self.scope.work;
        // Long queues are common, and the undo log would slow down every pop.
        let pops_one = spec.cost() == Cost::Pops && args.len() == 2;
        if spec.id == CommandId::Set && args.len() == 3
            || pops_one && work.logged_reply_bytes() > VALUE_BYTES_MAX as usize
        {
            return false;
        }
        // The undo log covers only the commands that transactions may contain, and foreign keys have not been fetched.
        !spec.flags.has(Flag::NoMulti)
            && self.foreign_slot(spec, args).is_none()
            && self.reply_bound(self.scope.selection.database, spec, args) > work.in_place_bytes() as u64
    }

    /// Counts what a command of a script or transaction has left in memory.
    pub(super) fn count_changes(&mut self, spec: &CommandSpec, args: Args<'_>, grown_bytes: i64) -> Result<(), Excess> {
        if self.scope.work.is_set() && spec.is_write() {
            let keys_bytes = if matches!(spec.group, CommandGroup::Set | CommandGroup::Hash | CommandGroup::SortedSet) {
                self.keys_bytes(self.scope.selection.database, spec.key_positions(args).map(|at| args.get(at)))
            } else {
                u64::MAX
            };
            self.entry.budget.changes.add_write(spec, args, (grown_bytes, keys_bytes), &self.entry.journal);
        }
        if self.work_left().0 == 0 { Err(Excess::Memory) } else { Ok(()) }
    }
}
