//! Handlers of the blocking list and sorted set commands. They work like the non-blocking ones, but can report that no data is available.

use std::collections::BTreeSet;

use super::super::value::{End, SortedSet, Value};
use crate::keyspace::apply::dispatch;
use crate::keyspace::call::{AwaitedType, Block, BlockingCommand, CommandResult, Commands, ErrorReply, WriteCall};
use crate::keyspace::commands::lists::end_of;
use crate::keyspace::commands::lists::pop::{pop_many, pop_one};
use crate::keyspace::commands::lists::relocate::move_one;
use crate::keyspace::commands::sorted_sets::{PopForm, PopFrom, pop, pop_members};
use crate::protocol::command::{CommandGroup, CommandSpec, blocking_timeout};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[
    ("blmove", Block(&moving(blmove))),
    ("brpoplpush", Block(&moving(brpoplpush))),
    ("blpop", Block(&taking(|call| pop_element(call, End::Left), AwaitedType::List))),
    ("brpop", Block(&taking(|call| pop_element(call, End::Right), AwaitedType::List))),
    ("blmpop", Block(&taking(|call| pop_many(call, NUMBER_OF_KEYS), AwaitedType::List))),
    ("bzpopmin", Block(&taking(|call| pop_member(call, PopFrom::Lowest), AwaitedType::SortedSet))),
    ("bzpopmax", Block(&taking(|call| pop_member(call, PopFrom::Highest), AwaitedType::SortedSet))),
    ("bzmpop", Block(&taking(|call| pop_members(call, NUMBER_OF_KEYS), AwaitedType::SortedSet))),
];

/// The position of the `numkeys` argument of `BLMPOP` and `BZMPOP`.
const NUMBER_OF_KEYS: usize = 2;

type Attempt = fn(&mut WriteCall<'_>) -> Result<bool, ErrorReply>;

const fn taking(attempt: Attempt, awaited: AwaitedType) -> BlockingCommand {
    BlockingCommand { attempt, awaited, moves: false }
}

const fn moving(attempt: Attempt) -> BlockingCommand {
    BlockingCommand { attempt, awaited: AwaitedType::List, moves: true }
}

/// The blocking behavior of a command that [blocks](CommandSpec::is_blocking).
pub fn special(spec: &CommandSpec) -> &'static BlockingCommand {
    dispatch::blocking(spec).expect("a test in `dispatch` finds blocking commands without a function")
}

/// Executes a blocking command without waiting, as in a transaction. If no data is available, the reply is nil or empty.
pub fn execute(spec: &CommandSpec, call: &mut WriteCall<'_>) -> CommandResult {
    match attempt(spec, call)? {
        true => {}
        false if special(spec).moves => call.reply.null(),
        false if special(spec).awaited == AwaitedType::Task => call.reply.array(0),
        false => call.reply.null_array(),
    }
    Ok(())
}

/// Executes a blocking command if data is available. Otherwise it writes no reply, changes nothing and returns false.
pub fn attempt(spec: &CommandSpec, call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    // A stream read validates its own options, which depend on the feature level.
    if spec.group != CommandGroup::Stream {
        blocking_timeout(spec, call.args)?;
    }
    (special(spec).attempt)(call)
}

/// The kind of waiter that this value can serve. Stream readers have separate queues.
pub const fn offered(value: &Value) -> Option<AwaitedType> {
    match value {
        Value::List(_) => Some(AwaitedType::List),
        Value::SortedSet(_) => Some(AwaitedType::SortedSet),
        _ => None,
    }
}

/// The distinct keys that a command waits for. A destination key is not among them.
pub fn awaited_keys(spec: &CommandSpec, args: Args<'_>) -> Vec<Box<[u8]>> {
    let positions = spec.key_positions(args).take(if special(spec).moves { 1 } else { usize::MAX });
    let mut known = BTreeSet::new();
    positions.map(|position| args.get(position)).filter(|key| known.insert(*key)).map(Box::from).collect()
}

fn blmove(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let (from, to) = (end_of(call.args.get(3))?, end_of(call.args.get(4))?);
    move_one(call, (call.args.get(1), from), (call.args.get(2), to))
}

fn brpoplpush(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    move_one(call, (call.args.get(1), End::Right), (call.args.get(2), End::Left))
}

/// All arguments except the last, which is the timeout.
fn keys(args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    args.from(1).take(args.len() - 2)
}

fn pop_element(call: &mut WriteCall<'_>, end: End) -> Result<bool, ErrorReply> {
    for key in keys(call.args) {
        let name_key = |reply: &mut ReplyWriter<'_>| {
            reply.array(2);
            reply.bulk(key);
        };
        if pop_one(call, key, end, name_key)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn pop_member(call: &mut WriteCall<'_>, from: PopFrom) -> Result<bool, ErrorReply> {
    for key in keys(call.args) {
        call.collection::<SortedSet>(key)?;
        if pop(&mut call.keyspace, key, from, 1, PopForm::KeyAndFlat, &mut call.reply) {
            return Ok(true);
        }
    }
    Ok(false)
}
