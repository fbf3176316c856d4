//! Commands about the server; `MEMORY USAGE` alone goes to a shard.

use super::*;
use crate::topology::history::REDIS_8_FROM;

#[rustfmt::skip]
pub(super) const SERVER: &[CommandSpec] = &[
    command("acl", -2)
        .docs(CommandGroup::Server, "6.0.0", "Depends on subcommand.", "Inspects users and their rules.")
        .subcommands(&[
            command("acl|cat", -2).flags(&[NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Returns the categories, or the commands of one."),
            command("acl|deluser", -3).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Not supported: users are kept in shards.toml."),
            command("acl|dryrun", -4).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "7.0.0", "O(1)", "Checks whether a user may run a command."),
            command("acl|genpass", -2).flags(&[NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Returns a random password."),
            command("acl|getuser", 3).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(N)", "Returns the rules of a user."),
            command("acl|help", 2).flags(&[Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Lists the subcommands."),
            command("acl|list", 2).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(N)", "Returns the rules of all users."),
            command("acl|load", 2).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Not supported: users are kept in shards.toml."),
            command("acl|log", -2).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(N)", "Returns the latest failed logins and denied requests."),
            command("acl|save", 2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Not supported: users are kept in shards.toml."),
            command("acl|setuser", -3).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Not supported: users are kept in shards.toml."),
            command("acl|users", 2).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(N)", "Returns the names of all users."),
            command("acl|whoami", 2).flags(&[NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "6.0.0", "O(1)", "Returns the user of the connection."),
        ]),
    command("command", -1).flags(&[Loading, Stale]).categories(&[Connection])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Server, "2.8.13", "O(N)", "Describes all commands.")
        .subcommands(&[
            command("command|count", 2).flags(&[Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Returns the number of commands."),
            command("command|docs", -2).flags(&[Loading, Stale]).categories(&[Connection])
                .tips(&["nondeterministic_output_order"])
                .docs(CommandGroup::Server, "7.0.0", "O(N)", "Returns the documentation of commands."),
            command("command|getkeys", -3).flags(&[Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Server, "2.8.13", "O(N)", "Returns the keys of a request."),
            command("command|getkeysandflags", -3).flags(&[Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Server, "7.0.0", "O(N)", "Returns the keys of a request and their access flags."),
            command("command|help", 2).flags(&[Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Server, "5.0.0", "O(1)", "Lists the subcommands."),
            command("command|info", -2).flags(&[Loading, Stale]).categories(&[Connection])
                .tips(&["nondeterministic_output_order"])
                .docs(CommandGroup::Server, "2.8.13", "O(N)", "Describes commands."),
            command("command|list", -2).flags(&[Loading, Stale]).categories(&[Connection])
                .tips(&["nondeterministic_output_order"])
                .docs(CommandGroup::Server, "7.0.0", "O(N)", "Returns the names of commands."),
        ]),
    command("commandlog", -2).level(REDIS_8_FROM)
        .docs(CommandGroup::Server, "8.1.0", "Depends on subcommand.", "Inspects the logs of slow and large commands.")
        .subcommands(&[
            command("commandlog|get", 4).flags(&[Admin, Loading, Stale]).level(REDIS_8_FROM)
                .tips(&["request_policy:all_nodes", "nondeterministic_output"])
                .docs(CommandGroup::Server, "8.1.0", "O(N)", "Returns the latest entries of a log."),
            command("commandlog|help", 2).flags(&[Loading, Stale]).level(REDIS_8_FROM)
                .docs(CommandGroup::Server, "8.1.0", "O(1)", "Lists the subcommands."),
            command("commandlog|len", 3).flags(&[Admin, Loading, Stale]).level(REDIS_8_FROM)
                .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
                .docs(CommandGroup::Server, "8.1.0", "O(1)", "Returns the number of entries of a log."),
            command("commandlog|reset", 3).flags(&[Admin, Loading, Stale]).level(REDIS_8_FROM)
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "8.1.0", "O(N)", "Clears a log."),
        ]),
    command("config", -2)
        .docs(CommandGroup::Server, "2.0.0", "Depends on subcommand.", "Reads and changes parameters.")
        .subcommands(&[
            command("config|get", -3).flags(&[Admin, NoScript, Loading, Stale])
                .docs(CommandGroup::Server, "2.0.0", "O(N)", "Returns the values of parameters."),
            command("config|help", 2).flags(&[Loading, Stale])
                .docs(CommandGroup::Server, "5.0.0", "O(1)", "Lists the subcommands."),
            command("config|resetstat", 2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "2.0.0", "O(1)", "Resets the statistics."),
            command("config|rewrite", 2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "2.8.0", "O(1)",
                    "Writes the parameters to the configuration file; there is none."),
            command("config|set", -4).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "2.0.0", "O(N)", "Changes parameters of this process."),
        ]),
    command("debug", -2).flags(&[Admin, NoScript, Loading, Stale])
        .docs(CommandGroup::Server, "1.0.0", "Depends on subcommand.", "Commands for debugging, all disabled except ERROR."),
    command("info", -1).flags(&[Loading, Stale]).categories(&[Dangerous])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs(CommandGroup::Server, "1.0.0", "O(1)", "Describes the server."),
    command("lastsave", 1).flags(&[Loading, Stale, Fast]).categories(&[Category::Admin, Dangerous])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Server, "1.0.0", "O(1)", "Returns the time of the last save."),
    command("latency", -2)
        .docs(CommandGroup::Server, "2.8.13", "Depends on subcommand.", "Inspects latency spikes.")
        .subcommands(&[
            command("latency|doctor", 2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Explains latency spikes."),
            command("latency|graph", 3).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Draws the latency spikes of an event."),
            command("latency|help", 2).flags(&[Loading, Stale])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Lists the subcommands."),
            command("latency|histogram", -2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .docs(CommandGroup::Server, "7.0.0", "O(N)", "Returns how long commands took."),
            command("latency|history", 3).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Returns the latency spikes of an event."),
            command("latency|latest", 2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Returns the latest latency spike of every event."),
            command("latency|reset", -2).flags(&[Admin, NoScript, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
                .docs(CommandGroup::Server, "2.8.13", "O(1)", "Clears the recorded latency spikes."),
        ]),
    command("lolwut", -1).flags(&[Read, Fast]).docs(CommandGroup::Server, "5.0.0", "", "Shows art and the version."),
    command("memory", -2)
        .docs(CommandGroup::Server, "4.0.0", "Depends on subcommand.", "Inspects memory.")
        .subcommands(&[
            command("memory|doctor", 2)
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .docs(CommandGroup::Server, "4.0.0", "O(1)", "Explains memory problems."),
            command("memory|help", 2).flags(&[Loading, Stale])
                .docs(CommandGroup::Server, "4.0.0", "O(1)", "Lists the subcommands."),
            command("memory|malloc-stats", 2)
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .docs(CommandGroup::Server, "4.0.0", "O(N)", "Returns the statistics of the allocator."),
            command("memory|purge", 2)
                .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "4.0.0", "O(N)", "Releases unused memory."),
            command("memory|stats", 2)
                .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
                .docs(CommandGroup::Server, "4.0.0", "O(1)", "Returns what memory is used for."),
            command("memory|usage", -3).flags(&[Read]).keys(&[key(2, &[Ro])]).one_shard()
                .docs(CommandGroup::Server, "4.0.0", "O(N) where N is the number of samples.",
                    "Estimates the memory of a key."),
        ]).does(Work::Little).costs(Cost::Constant),
    command("module", -2)
        .docs(CommandGroup::Server, "4.0.0", "Depends on subcommand.", "Lists the modules.")
        .subcommands(&[
            command("module|help", 2).flags(&[Loading, Stale]).level(Level(1))
                .docs(CommandGroup::Server, "5.0.0", "O(1)", "Lists the subcommands."),
            command("module|list", 2).flags(&[Admin, NoScript])
                .tips(&["nondeterministic_output_order"])
                .docs(CommandGroup::Server, "4.0.0", "O(N)", "Returns the built-in modules."),
            command("module|load", -3).flags(&[Admin, NoScript, NoAsyncLoading]).level(Level(1))
                .docs(CommandGroup::Server, "4.0.0", "O(1)", "Not supported: all modules are built in."),
            command("module|loadex", -3).flags(&[Admin, NoScript, NoAsyncLoading]).level(Level(1))
                .docs(CommandGroup::Server, "7.0.0", "O(1)", "Not supported: all modules are built in."),
            command("module|unload", 3).flags(&[Admin, NoScript, NoAsyncLoading]).level(Level(1))
                .docs(CommandGroup::Server, "4.0.0", "O(1)", "Not supported: all modules are built in."),
        ]),
    command("monitor", 1).flags(&[Admin, NoScript, Loading, Stale]).level(Level(1))
        .docs(CommandGroup::Server, "1.0.0", "", "Shows the requests that the clients of this process send."),
    command("role", 1).flags(&[NoScript, Loading, Stale, Fast]).categories(&[Category::Admin, Dangerous])
        .docs(CommandGroup::Server, "2.8.12", "O(1)", "Returns the role in replication."),
    command("save", 1).flags(&[Admin, NoScript, NoAsyncLoading, NoMulti])
        .docs(CommandGroup::Server, "1.0.0", "O(1)", "Fails: there is no dump file, and acknowledged writes are on disk."),
    command("shutdown", -1).flags(&[Admin, NoScript, Loading, Stale, NoMulti, AllowBusy])
        .docs(CommandGroup::Server, "1.0.0", "O(1)", "Not supported: stop the process with a signal."),
    command("slowlog", -2)
        .docs(CommandGroup::Server, "2.2.12", "Depends on subcommand.", "Inspects the log of slow commands.")
        .subcommands(&[
            command("slowlog|get", -2).flags(&[Admin, Loading, Stale])
                .tips(&["request_policy:all_nodes", "nondeterministic_output"])
                .docs(CommandGroup::Server, "2.2.12", "O(N) where N is the number of entries returned",
                    "Returns slow commands."),
            command("slowlog|help", 2).flags(&[Loading, Stale])
                .docs(CommandGroup::Server, "6.2.0", "O(1)", "Lists the subcommands."),
            command("slowlog|len", 2).flags(&[Admin, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
                .docs(CommandGroup::Server, "2.2.12", "O(1)", "Returns the number of slow commands that are kept."),
            command("slowlog|reset", 2).flags(&[Admin, Loading, Stale])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Server, "2.2.12", "O(N)", "Clears the slow log."),
        ]),
    command("time", 1).flags(&[Loading, Stale, Fast])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Server, "2.6.0", "O(1)", "Returns the time of the server."),
];
