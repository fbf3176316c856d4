//! Scripts and functions. With Redis servers as shards, the rows in `foreign` route them instead.

use super::*;
use crate::topology::history::{REDIS_8_FROM, SCRIPTS_FROM};

const READ_WRITE: &[KeySpec] = &[counted_keys(2, &[Rw, Access, Update])];
const READ_ONLY: &[KeySpec] = &[counted_keys(2, &[Ro, Access])];
const ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const ANY_SHARD: &[&str] = &["request_policy:all_shards", "response_policy:one_succeeded"];

/// A command that needs no shard.
const fn local(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    since: &'static str,
    summary: &'static str,
) -> CommandSpec {
    let spec = command(name, arity).flags(flags).categories(&[Category::Scripting]);
    spec.level(SCRIPTS_FROM).docs(CommandGroup::Scripting, since, "O(1)", summary)
}

const fn routed(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    since: &'static str,
    summary: &'static str,
) -> CommandSpec {
    CommandSpec { route: Route::Script, complexity: "O(N)", ..local(name, arity, flags, since, summary) }
}

const fn call(name: &'static str, since: &'static str, summary: &'static str) -> CommandSpec {
    let spec = routed(name, -3, &[NoScript, Stale, SkipMonitor, NoMandatoryKeys, MovableKeys], since, summary);
    CommandSpec { complexity: "Depends on the script.", ..spec.keys(READ_WRITE) }
}

/// Permission to read must not grant permission to run scripts, so the `Read` flag adds no ACL category here.
const fn read_only_call(name: &'static str, summary: &'static str) -> CommandSpec {
    let flags = Flags::of(&[Read, NoScript, Stale, SkipMonitor, NoMandatoryKeys, MovableKeys]);
    CommandSpec { flags, ..call(name, "7.0.0", summary).keys(READ_ONLY) }
}

/// `FUNCTION FLUSH` predates support for functions. At a feature level without them, it needs no shard.
pub(in crate::protocol::command) static FLUSH_WITHOUT_FUNCTIONS: CommandSpec = CommandSpec {
    id: CommandId::Function,
    ..local("function|flush", -2, &[Write, NoScript], "7.0.0", "").frees().level(Level::FIRST)
};

#[rustfmt::skip]
pub(super) const SCRIPTING: &[CommandSpec] = &[
    call("eval", "2.6.0", "Runs a Lua script."),
    read_only_call("eval_ro", "Runs a Lua script that only reads."),
    call("evalsha", "2.6.0", "Runs a Lua script by its SHA-1."),
    read_only_call("evalsha_ro", "Runs a Lua script that only reads, by its SHA-1."),
    call("fcall", "7.0.0", "Calls a function."),
    read_only_call("fcall_ro", "Calls a function that only reads."),
    command("function", -2)
        .docs(CommandGroup::Scripting, "7.0.0", "Depends on subcommand.", "Libraries of functions.")
        .subcommands(&[
            routed("function|delete", 3, &[Write, NoScript], "7.0.0", "Deletes a library.").frees().tips(ALL_SHARDS),
            routed("function|dump", 2, &[NoScript], "7.0.0", "Returns all libraries as one payload."),
            routed("function|flush", -2, &[Write, NoScript], "7.0.0", "Deletes all libraries.").frees().tips(ALL_SHARDS),
            local("function|help", 2, &[Loading, Stale], "7.0.0", "Lists the subcommands."),
            local("function|kill", 2, &[NoScript, AllowBusy], "7.0.0", "Reports that no function is running.").tips(ANY_SHARD),
            routed("function|list", -2, &[NoScript], "7.0.0", "Describes libraries.").tips(&["nondeterministic_output_order"]),
            routed("function|load", -3, &[Write, DenyOom, NoScript], "7.0.0", "Adds or replaces a library.").tips(ALL_SHARDS),
            routed("function|restore", -3, &[Write, DenyOom, NoScript], "7.0.0", "Loads the libraries of a payload.").tips(ALL_SHARDS),
            routed("function|stats", 2, &[NoScript, AllowBusy], "7.0.0", "Counts libraries and functions.")
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
        ]),
    command("script", -2).level(SCRIPTS_FROM)
        .docs(CommandGroup::Scripting, "2.6.0", "Depends on subcommand.", "Scripts that are called by their SHA-1.")
        .subcommands(&[
            local("script|debug", 3, &[NoScript], "3.2.0", "Switches the debugger; it can only be off."),
            routed("script|exists", -3, &[NoScript], "2.6.0", "Checks which scripts are in the script cache.")
                .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"]),
            routed("script|flush", -2, &[NoScript], "2.6.0", "Clears the script cache.").tips(ALL_NODES),
            local("script|help", 2, &[Loading, Stale], "5.0.0", "Lists the subcommands."),
            local("script|kill", 2, &[NoScript, AllowBusy], "2.6.0", "Reports that no script is running.").tips(ANY_SHARD),
            routed("script|load", 3, &[NoScript, Stale], "2.6.0", "Stores a script.").tips(ALL_NODES),
            routed("script|show", 3, &[NoScript, Stale], "8.0.0", "Returns the source of a script.").level(REDIS_8_FROM),
        ]),
];
