//! The working memory that a command needs, as far as its arguments and the sizes of its values tell
//! (docs/internals/containers.md).
//!
//! Replies are measured instead. Commands whose needs show only as they run, such as `SORT`, `RESTORE` and those of JSON,
//! [hold](meter::hold) their memory themselves. `tests/model/growth/working_memory.rs` compares both with the allocator's count.
//!
//! Invariant: only values that the command reads are examined, because replicas with data on disk may lack the others.

use super::prices::items;
use crate::keyspace::Store;
use crate::keyspace::call::meter::{LISTED_BYTES, SCORED_BYTES};
use crate::keyspace::call::{CommandResult, meter};
use crate::keyspace::commands::{sorted_sets, streams};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Collection, SortedSet, Stream, Value};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Cost};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::Database;
use crate::topology::history::FREE_TRIMS_FROM;

/// A delivery takes several searches of a stream, and adds to its indexes.
const STREAM_SEARCH_BYTES: u64 = 32;
/// A removal in place stalls its engine. One of more members builds what remains on a fork instead, if that fits.
const QUICK_REMOVAL_MEMBERS_MAX: u64 = 1 << 19;
/// No larger removal runs in place, because the watchdog would end every node of the shard.
const IN_PLACE_MEMBERS_MAX: u64 = 1 << 23;

/// Holds what a command needs. Those of constant cost need nothing.
pub fn hold_for(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> CommandResult {
    let bytes = Command { store, database, spec, args }.needed_bytes().unwrap_or(0);
    meter::hold(usize::try_from(bytes).unwrap_or(usize::MAX))
}

/// Whether a lone `ZREMRANGEBY*` must run in place although it is slow, because a fork would copy more than the shard's working memory.
/// Trimming a sorted set is how an application frees a full node (M22). In place, it copies only the leaves that a
/// snapshot or fork shares. It does not yield, because every reader of the state would have to wait for it anyway.
#[inline]
pub fn is_too_large_for_fork(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.frees && needs_place(Command { store, database, spec, args }) == Some(true)
}

#[inline(never)]
fn needs_place(command: Command<'_>) -> Option<bool> {
    let Command { store, spec, args, .. } = command;
    if spec.cost() != Cost::SortedRange || store.level() < FREE_TRIMS_FROM || planted::is(Bug::TrimNeedsMemory) {
        return None;
    }
    let value = command.value(1)?;
    let set = SortedSet::of(value)?;
    let count = sorted_sets::selected_count(spec, args, set) as u64;
    let work_bytes = store.ceiling().work.0;
    let may_rebuild = count > QUICK_REMOVAL_MEMBERS_MAX
        && sorted_sets::of_rebuilding(set, count, store.level()).is_some_and(|bytes| bytes <= work_bytes);
    Some(of_removing(value, count) > work_bytes && !may_rebuild && count <= IN_PLACE_MEMBERS_MAX)
}

/// The expected length of the reply to a blocking command that returns many items. No undo log covers it, so it cannot be measured.
pub fn of_blocking_reply(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
    let command = Command { store, database, spec, args };
    match spec.id {
        CommandId::BLMPop | CommandId::BZMPop => command.popped().map_or(0, |(value, count)| share_of(value, count)),
        _ if spec.group == CommandGroup::Stream => {
            streams::read_bytes(args, spec.is_write(), store.level(), |key| command.stream(key)).unwrap_or(0)
        }
        _ => 0,
    }
}

/// The size of so many items of average size.
fn share_of(value: &Value, count: u64) -> u64 {
    count * (value.heap_bytes() as u64 / items(value).max(1))
}

/// What removing so many scattered items copies.
/// The undo log or a fork may share the leaves, so each item can cost a whole one.
fn of_removing(value: &Value, count: u64) -> u64 {
    meter::of_removing(value.heap_bytes() as u64, count)
}

/// A command and the state that it finds. Its methods return `None` where it needs next to nothing.
#[derive(Clone, Copy)]
struct Command<'a> {
    store: &'a Store,
    database: Database,
    spec: &'a CommandSpec,
    args: Args<'a>,
}

impl<'a> Command<'a> {
    fn needed_bytes(self) -> Option<u64> {
        let Self { store, database, spec, args } = self;
        match spec.cost() {
            _ if spec.id == CommandId::BitOp => {
                self.values_from(1).flatten().map(|it| 2 * it.heap_bytes() as u64).max()
            }
            _ if spec.cost() == Cost::Edits || spec.group == CommandGroup::Bloom => {
                store.reach(args, database).map(|reach| reach.bytes - reach.present_bytes)
            }
            Cost::Combines => self.combines(),
            Cost::SortedRange if spec.is_write() => self.sorted_range(),
            Cost::Pops if matches!(spec.group, CommandGroup::Set | CommandGroup::SortedSet) => {
                self.popped().map(|(value, count)| of_removing(value, count))
            }
            Cost::Draws => Some(self.number(2)?.min(items(self.value(1)?)) * LISTED_BYTES),
            Cost::Matches if !spec.keys.is_empty() => Some(self.count()?.min(items(self.value(1)?)) * LISTED_BYTES),

            Cost::Streams if spec.is_write() => {
                let searches = streams::searches(spec, args, store.level(), |key| self.stream(key));
                Some(searches.saturating_mul(STREAM_SEARCH_BYTES))
            }
            _ => None,
        }
    }

    fn value(self, at: usize) -> Option<&'a Value> {
        Some(&self.store.record(FullKey::new(self.database, self.args.from(at).next()?))?.value)
    }

    fn stream(self, key: &[u8]) -> Option<&'a Stream> {
        Stream::of(&self.store.resident(FullKey::new(self.database, key))?.value)
    }

    /// The values of its keys, without the first so many.
    fn values_from(self, first: usize) -> impl Iterator<Item = Option<&'a Value>> {
        self.spec.key_positions(self.args).skip(first).map(move |at| self.value(at))
    }

    fn number(self, at: usize) -> Option<u64> {
        self.args.from(at).next().and_then(parse_i64).map(i64::unsigned_abs)
    }

    /// The last `COUNT` option.
    fn count(self) -> Option<u64> {
        self.number((2..self.args.len()).rfind(|at| self.args.is(at - 1, "count"))?)
    }

    /// The value that it pops from, and how many items it takes.
    fn popped(self) -> Option<(&'a Value, u64)> {
        let count = if self.spec.name.ends_with("mpop") { self.count() } else { self.number(2) }?;
        self.values_from(0).flatten().next().map(|value| (value, count.min(items(value))))
    }

    fn sorted_range(self) -> Option<u64> {
        let stores = self.spec.name == "zrangestore";
        let value = self.value(if stores { 2 } else { 1 })?;
        let count = sorted_sets::selected_count(self.spec, self.args, SortedSet::of(value)?) as u64;
        Some(if stores {
            count * (LISTED_BYTES + SCORED_BYTES) + share_of(value, count)
        } else {
            sorted_sets::of_rebuilding(SortedSet::of(value)?, count, self.store.level())
                .unwrap_or_else(|| of_removing(value, count))
        })
    }

    /// The result may be as large as all inputs of a union, the smallest of an intersection, or the first of a difference.
    fn combines(self) -> Option<u64> {
        let operation = &self.spec.name[1..];
        let builds_sorted_set = self.spec.is_write() && self.spec.group == CommandGroup::SortedSet;
        let each = if builds_sorted_set { LISTED_BYTES + SCORED_BYTES } else { LISTED_BYTES };
        let copied_bytes = |input: &Value| if self.spec.is_write() { input.heap_bytes() as u64 } else { 0 };
        let of_input = |input: Option<&Value>| input.map_or(0, |it| items(it) * each + copied_bytes(it));
        let mut inputs = self.values_from(usize::from(self.spec.is_write())).map(of_input);
        if operation.ends_with("card") {
            None
        } else if operation.starts_with("inter") {
            inputs.min()
        } else if operation.starts_with("diff") {
            inputs.next()
        } else {
            Some(inputs.sum())
        }
    }
}

/// Whether a command's reply says that it lacked working memory, which stops its whole request.
pub fn lacked_memory(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(errors::WORKING_MEMORY.as_bytes()))
}
