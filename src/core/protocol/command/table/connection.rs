//! Connection management commands.

use super::*;

#[rustfmt::skip]
pub(super) const CONNECTION: &[CommandSpec] = &[
    command("auth", -2).flags(&[NoScript, Loading, Stale, Fast, NoAuth, AllowBusy]).categories(&[Connection])
        .docs(CommandGroup::Connection, "1.0.0", "O(N)", "Authenticates the connection."),
    command("client", -2)
        .docs(CommandGroup::Connection, "2.4.0", "Depends on subcommand.", "Inspects and configures client connections.")
        .subcommands(&[
            command("client|caching", 3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "6.0.0", "O(1)", "Tells the server to track the keys of the next request."),
            command("client|getname", 2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "2.6.9", "O(1)", "Returns the name of the connection."),
            command("client|getredir", 2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "6.0.0", "O(1)",
                    "Returns the client that gets the invalidations of this one."),
            command("client|help", 2).flags(&[Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "5.0.0", "O(1)", "Lists the subcommands."),
            command("client|id", 2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "5.0.0", "O(1)", "Returns the id of the connection."),
            command("client|import-source", 3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .level(crate::topology::gates::GUARDED_HOLDS_FROM)
                .docs(CommandGroup::Connection, "8.1.0", "O(1)", "Lets the connection write to a database that an import holds."),
            command("client|info", 2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .tips(&["nondeterministic_output"])
                .docs(CommandGroup::Connection, "6.2.0", "O(1)", "Describes the connection."),
            command("client|kill", -3).flags(&[Admin, NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "2.4.0", "O(N) where N is the number of client connections",
                    "Closes connections."),
            command("client|list", -2).flags(&[Admin, NoScript, Loading, Stale]).categories(&[Connection])
                .tips(&["nondeterministic_output"])
                .docs(CommandGroup::Connection, "2.4.0", "O(N) where N is the number of client connections",
                    "Describes all connections."),
            command("client|maint_notifications", -3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .level(crate::topology::history::ARRIVALS_FROM)
                .docs(CommandGroup::Connection, "8.0.0", "O(1)", "Asks for a push message when a proxy joins."),
            command("client|no-evict", 3).flags(&[Admin, NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "7.0.0", "O(1)", "Keeps the connection from being closed for its memory."),
            command("client|no-touch", 3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "7.2.0", "O(1)",
                    "Keeps the commands of the connection from marking keys as used."),
            command("client|order", -2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "7.2.0", "O(1)",
                    "Returns or sets the longest pipeline that keeps its order across shards."),
            command("client|pause", -3).flags(&[Admin, NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "3.0.0", "O(1)", "Suspends the commands of all connections."),
            command("client|reads", -2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "7.2.0", "O(1)",
                    "Returns or sets the read level of the connection: strong, session or any."),
            command("client|reply", 3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "3.2.0", "O(1)", "Switches replies off and on."),
            command("client|setinfo", 4).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Connection, "7.2.0", "O(1)", "Sets the client's library name or version."),
            command("client|setname", 3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
                .docs(CommandGroup::Connection, "2.6.9", "O(1)", "Names the connection."),
            command("client|tracking", -3).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "6.0.0", "O(1)", "Switches client-side caching on and off."),
            command("client|trackinginfo", 2).flags(&[NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "6.2.0", "O(1)", "Describes the state of client-side caching."),
            command("client|unblock", -3).flags(&[Admin, NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "5.0.0", "O(log N)",
                    "Unblocks a connection that waits in a blocking command."),
            command("client|unpause", 2).flags(&[Admin, NoScript, Loading, Stale]).categories(&[Connection])
                .docs(CommandGroup::Connection, "6.2.0", "O(N) Where N is the number of paused clients", "Ends a pause."),
        ]),
    command("echo", 2).flags(&[Loading, Stale, Fast]).categories(&[Connection])
        .docs(CommandGroup::Connection, "1.0.0", "O(1)", "Returns its argument."),
    command("hello", -1).flags(&[NoScript, Loading, Stale, Fast, NoAuth, AllowBusy]).categories(&[Connection])
        .docs(CommandGroup::Connection, "6.0.0", "O(1)", "Switches the version of the protocol and describes the server."),
    command("ping", -1).flags(&[Fast]).categories(&[Connection])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(CommandGroup::Connection, "1.0.0", "O(1)", "Returns PONG or its argument."),
    command("quit", -1).flags(&[AllowBusy, NoScript, Loading, Stale, Fast, NoAuth]).categories(&[Connection])
        .docs(CommandGroup::Connection, "1.0.0", "O(1)", "Closes the connection.")
        .deprecated("7.2.0", "just closing the connection"),
    command("readonly", 1).flags(&[Fast, Loading, Stale]).categories(&[Connection])
        .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Reads of the connection may be stale: CLIENT READS any."),
    command("readwrite", 1).flags(&[Fast, Loading, Stale]).categories(&[Connection])
        .docs(CommandGroup::Cluster, "3.0.0", "O(1)", "Reads of the connection are linearizable: CLIENT READS strong."),
    command("reset", 1).flags(&[NoScript, Loading, Stale, Fast, NoAuth, AllowBusy]).categories(&[Connection])
        .docs(CommandGroup::Connection, "6.2.0", "O(1)", "Resets the connection to its initial state."),
    command("select", 2).flags(&[Loading, Stale, Fast]).categories(&[Connection])
        .docs(CommandGroup::Connection, "1.0.0", "O(1)", "Selects a database."),
    command("wait", 3).categories(&[Connection])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs(CommandGroup::Generic, "3.0.0", "O(1)", "Returns the number of replicas that hold the connection's writes."),
];
