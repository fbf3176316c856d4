//! The texts of `HELP`: pairs of a subcommand with its arguments and what it does.

use super::Call;
use crate::protocol::help::{Help, write_help};

pub(super) const ACL: Help = &[
    ("CAT [<category>]", "Return the categories, or the commands of one."),
    ("DRYRUN <username> <command> [<arg> ...]", "Check whether a user may run a command."),
    ("GENPASS [<bits>]", "Return a random password (default 256 bits)."),
    ("GETUSER <username>", "Describe a user."),
    ("LIST", "Return the rules of all users. They are changed in shards.toml."),
    ("LOG [<count> | RESET]", "Return the latest failed logins and denied requests, or clear them."),
    ("USERS", "Return the names of all users."),
    ("WHOAMI", "Return the user of this connection."),
];

pub(super) const CLIENT: Help = &[
    ("CACHING (YES|NO)", "Enable or disable tracking of the keys of the next command."),
    ("GETNAME", "Return the name of this connection."),
    ("GETREDIR", "Return the client that gets the invalidations of this one."),
    ("ID", "Return the id of this connection."),
    ("IMPORT-SOURCE (ON|OFF)", "Write to databases that an import holds."),
    ("INFO", "Describe this connection."),
    ("KILL <ip:port>", "Close the connection from this address."),
    (
        "KILL <option> <value> [<option> <value> [...]]",
        "Close the connections that match all options: ID, TYPE, ADDR, LADDR, IP, USER, NAME, LIB-NAME, LIB-VER, DB, FLAGS, \
         CAPA, each also with NOT- before it, and MAXAGE, IDLE and SKIPME (YES|NO).",
    ),
    ("LIST [<option> <value> [...]]", "Describe connections. The options are those of KILL."),
    ("MAINT_NOTIFICATIONS (ON|OFF)", "Receive a push message when a proxy joins."),
    ("NO-EVICT (ON|OFF)", "Keep this connection when clients use too much memory."),
    ("NO-TOUCH (ON|OFF)", "Do not mark keys as used."),
    ("ORDER [<requests>|ALL]", "Return or set the longest pipeline that keeps its order across shards."),
    ("PAUSE <timeout> [WRITE|ALL]", "Suspend all commands, or only writes, for <timeout> ms."),
    ("READS [STRONG|SESSION|ANY]", "Return or set the read level of this connection."),
    ("REPLY (ON|OFF|SKIP)", "Choose which replies this connection gets."),
    ("SETINFO (LIB-NAME|LIB-VER) <value>", "Set the client's library name or version."),
    ("SETNAME <name>", "Name this connection."),
    (
        "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]",
        "Enable or disable client-side caching.",
    ),
    ("TRACKINGINFO", "Describe the state of client-side caching."),
    ("UNBLOCK <id> [TIMEOUT|ERROR]", "Unblock a client that waits in a blocking command."),
    ("UNPAUSE", "End a pause."),
];

pub(super) const CLUSTER: Help = &[
    ("INFO", "Summarize the proxies that share the slots."),
    ("KEYSLOT <key>", "Return the slot that clients compute for a key."),
    ("MYID", "Return the id of this proxy."),
    ("NODES", "Describe the proxies that share the slots. Each serves all keys."),
    ("SHARDS", "Return the slots of each proxy."),
    ("SLOTS", "Return the proxy of each slot range."),
];

pub(super) const COMMAND: Help = &[
    ("(no subcommand)", "Describe all commands."),
    ("COUNT", "Return the number of commands."),
    ("DOCS [<command> ...]", "Return the documentation of commands; of all, if none is named."),
    ("GETKEYS <full command>", "Return the keys of a request."),
    ("GETKEYSANDFLAGS <full command>", "Return the keys of a command and their access flags."),
    ("INFO [<command> ...]", "Describe commands; all, if none is named."),
    ("LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]", "Return the names of commands."),
];

pub(super) const COMMAND_LOG: Help = &[
    ("GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)", "Return the latest entries of a log (-1 for all)."),
    ("LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)", "Return how many entries a log has."),
    ("RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)", "Clear a log."),
];

pub(super) const CONFIG: Help = &[
    ("GET <pattern> [<pattern> ...]", "Return the parameters that match, with their values."),
    ("RESETSTAT", "Reset the statistics reported by INFO."),
    ("REWRITE", "Rewrite the configuration file; there is none."),
    ("SET <parameter> <value> [<parameter> <value> ...]", "Change parameters of this process."),
];

pub(super) const FUNCTION: Help = &[
    ("DELETE <library>", "Delete a library."),
    ("DUMP", "Return all libraries as one payload."),
    ("FLUSH [ASYNC|SYNC]", "Delete all libraries."),
    ("KILL", "Stop the running function; none runs for long enough."),
    ("LIST [LIBRARYNAME <pattern>] [WITHCODE]", "Describe libraries and their functions."),
    ("LOAD [REPLACE] <source>", "Add a library."),
    ("RESTORE <payload> [APPEND|REPLACE|FLUSH]", "Load the libraries of a payload."),
    ("STATS", "Count libraries and functions."),
];

pub(super) const LATENCY: Help = &[
    ("DOCTOR", "Explain latency spikes."),
    ("GRAPH <event>", "Draw the latency spikes of an event."),
    ("HISTOGRAM [<command> ...]", "Return how long commands took."),
    ("HISTORY <event>", "Return the latency spikes of an event."),
    ("LATEST", "Return the latest latency spike of every event."),
    ("RESET [<event> ...]", "Clear the recorded latency spikes."),
];

pub(super) const JSON_DEBUG: Help = &[("MEMORY <key> [<path>]", "Return the size of the text of each match.")];

pub(super) const MEMORY: Help = &[
    ("DOCTOR", "Explain memory problems."),
    ("MALLOC-STATS", "Return the statistics of the allocator."),
    ("PURGE", "Release unused memory."),
    ("STATS", "Return what memory is used for."),
    ("USAGE <key> [SAMPLES <count>]", "Estimate the memory of a key and its value."),
];

pub(super) const MODULE: Help = &[("LIST", "Return the built-in modules.")];

pub(super) const OBJECT: Help = &[
    ("ENCODING <key>", "Return how the value of a key is stored."),
    ("FREQ <key>", "Return how often a key is used."),
    ("IDLETIME <key>", "Return for how many seconds a key was not used."),
    ("REFCOUNT <key>", "Return the number of references to the value of a key."),
];

pub(super) const PUBSUB: Help = &[
    ("CHANNELS [<pattern>]", "List the channels that have subscribers."),
    ("NUMPAT", "Count the patterns that have subscribers."),
    ("NUMSUB [<channel> ...]", "Count the subscribers of channels."),
    ("SHARDCHANNELS [<pattern>]", "List the sharded channels that have subscribers."),
    ("SHARDNUMSUB [<channel> ...]", "Count the subscribers of sharded channels."),
];

pub(super) const SCRIPT: Help = &[
    ("DEBUG NO", "Set the debug mode; only NO is supported."),
    ("EXISTS <sha1> [<sha1> ...]", "Check which scripts are in the script cache."),
    ("FLUSH [ASYNC|SYNC]", "Clear the script cache."),
    ("KILL", "Stop the running script; none runs for long enough."),
    ("LOAD <script>", "Store a script, and return its SHA-1."),
    ("SHOW <sha1>", "Return the source of a script."),
];

pub(super) const SENTINEL: Help = &[
    ("CKQUORUM <name>", "Report that a master can always be found."),
    ("GET-MASTER-ADDR-BY-NAME <name>", "Return the address of this proxy."),
    ("MASTER <name>", "Describe this proxy as a master."),
    ("MASTERS", "Describe this proxy as the master of each name in --sentinel-name."),
    ("MYID", "Return the id of this proxy."),
    ("REPLICAS <name>", "Describe this proxy's --replica-listen port, if it has one."),
    ("SENTINELS <name>", "Describe the other proxies."),
];

pub(super) const SLOW_LOG: Help = &[
    ("GET [<count>]", "Return the latest slow requests (default 10, -1 for all)."),
    ("LEN", "Return how many slow requests are kept."),
    ("RESET", "Clear the slow log."),
];

impl Call<'_, '_> {
    /// Answers `HELP` in Redis's form.
    pub(super) fn help(&mut self, help: Help) {
        write_help(self.args.name(), help, &mut self.reply);
    }
}
