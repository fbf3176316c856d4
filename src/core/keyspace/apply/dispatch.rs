//! Maps commands to their handlers.
//!
//! Each command file registers its handlers by name in a `COMMANDS` table. These are joined at compile time with the command table
//! (`protocol/command/table`), so dispatch is an array lookup. A handler without a row does not compile, and a row without a handler fails
//! the test below.

use super::transaction;
use crate::keyspace::blocking;
use crate::keyspace::call::{BlockingCommand, CommandResult, Commands, Handler, NOT_OF_A_SHARD, ReadCall, WriteCall};
use crate::keyspace::commands::{
    bits, bloom, geo, groups, hashes, hyperloglog, json, keys, lists, memcached, sets, sorted_sets, streams, strings,
    tasks,
};
use crate::protocol::command::{CommandId, CommandSpec};

const FAMILIES: &[&[Commands]] = &[
    bits::COMMANDS,
    &[blocking::COMMANDS],
    &[bloom::COMMANDS],
    geo::COMMANDS,
    &[groups::COMMANDS],
    hashes::COMMANDS,
    hyperloglog::COMMANDS,
    json::COMMANDS,
    keys::COMMANDS,
    lists::COMMANDS,
    memcached::COMMANDS,
    &[crate::keyspace::search::COMMANDS],
    sets::COMMANDS,
    sorted_sets::COMMANDS,
    streams::COMMANDS,
    strings::COMMANDS,
    tasks::COMMANDS,
    &[transaction::COMMANDS, crate::keyspace::txn::hosted_read::COMMANDS],
];

/// Handlers by command number, with `None` for commands that shards do not execute. Subcommands use their parent's handler.
static HANDLERS: [Option<Handler>; CommandId::COUNT] = {
    let mut handlers = [None; CommandId::COUNT];
    let (mut family, mut file, mut at) = (0, 0, 0);
    while family < FAMILIES.len() {
        if file == FAMILIES[family].len() {
            (family, file) = (family + 1, 0);
        } else if at == FAMILIES[family][file].len() {
            (file, at) = (file + 1, 0);
        } else {
            let (name, handler) = FAMILIES[family][file][at];
            let number = CommandId::named(name).number();
            assert!(handlers[number].is_none(), "a command has two functions");
            handlers[number] = Some(handler);
            at += 1;
        }
    }
    handlers
};

#[inline]
pub fn write(spec: &CommandSpec, call: &mut WriteCall<'_>) -> CommandResult {
    match HANDLERS[spec.id.number()] {
        Some(Handler::Write(carry_out)) if spec.returns_values => {
            let start = call.reply.position();
            let result = carry_out(call);
            call.keyspace.count_own_reply(call.args, call.reply.position().saturating_sub(start));
            result
        }
        Some(Handler::Write(carry_out)) => carry_out(call),
        Some(Handler::Block(_)) => blocking::execute(spec, call),
        _ => Err(NOT_OF_A_SHARD.into()),
    }
}

pub fn read(spec: &CommandSpec, call: &mut ReadCall<'_>) -> CommandResult {
    match HANDLERS[spec.id.number()] {
        Some(Handler::Read(carry_out) | Handler::ReadOrBlock(carry_out, _)) => carry_out(call),
        _ => Err(NOT_OF_A_SHARD.into()),
    }
}

/// The blocking behavior of a command, if it can block.
pub fn blocking(spec: &CommandSpec) -> Option<&'static BlockingCommand> {
    match HANDLERS[spec.id.number()] {
        Some(Handler::Block(blocking) | Handler::ReadOrBlock(_, blocking)) => Some(blocking),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::{Route, all};

    #[test]
    fn every_row_for_a_shard_has_a_function_of_its_kind() {
        let mut wrong = Vec::new();
        for spec in all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
            let wanted = match spec.route {
                Route::Search if !spec.is_write() => continue,
                Route::Connection | Route::Script => continue,
                _ if spec.is_blocking() && !spec.is_write() => "ReadOrBlock",
                _ if spec.is_blocking() => "Block",
                _ if spec.is_write() => "Write",
                _ => "Read",
            };
            let has = match HANDLERS[spec.id.number()] {
                Some(Handler::Write(_)) => "Write",
                Some(Handler::Read(_)) => "Read",
                Some(Handler::Block(_)) => "Block",
                Some(Handler::ReadOrBlock(..)) => "ReadOrBlock",
                None => "none",
            };
            if has != wanted {
                wrong.push(format!("{}: `COMMANDS` of its file should have {wanted}, and has {has}", spec.name));
            }
        }
        assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
    }
}
