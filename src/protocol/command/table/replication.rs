//! Redis's persistence and replication commands. Pontoon's shards do both automatically.

use super::*;

const NOT_FOLLOWED: &str = "Not supported: shards replicate automatically.";

/// An administrative command.
const fn admin(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    since: &'static str,
    summary: &'static str,
) -> CommandSpec {
    command(name, arity).flags(flags).level(Level(1)).docs(CommandGroup::Server, since, "O(1)", summary)
}

#[rustfmt::skip]
pub(super) const REPLICATION: &[CommandSpec] = &[
    admin("bgrewriteaof", 1, &[Admin, NoScript, NoAsyncLoading], "1.0.0", "Has no effect: logs are compacted automatically."),
    admin("bgsave", -1, &[Admin, NoScript, NoAsyncLoading], "1.0.0", "Has no effect: acknowledged writes are always on disk."),
    admin("failover", -1, &[Admin, NoScript, Stale], "6.2.0", NOT_FOLLOWED),
    command("migrate", -6).flags(&[Write, MovableKeys]).categories(&[Keyspace, Dangerous]).level(Level(1))
        .keys(&[key(3, &[Rw, Access, Delete]), key(6, &[Rw, Access, Delete, Incomplete]).at(KeyPlace::Unknown)])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Generic, "2.6.0", "O(1)", "Not supported: copy keys by DUMP and RESTORE."),
    admin("psync", -3, &[Admin, NoScript, NoAsyncLoading, NoMulti], "2.8.0", NOT_FOLLOWED),
    admin("replconf", -1, &[Admin, NoScript, Loading, Stale, AllowBusy], "3.0.0", "Accepts a replica's options before SYNC."),
    admin("replicaof", 3, &[Admin, NoScript, Stale, NoAsyncLoading], "5.0.0", NOT_FOLLOWED),
    command("restore-asking", -4).flags(&[Write, DenyOom, Asking]).may_create_list().level(Level(1))
        .keys(&[key(1, &[Ow, Update])]).one_shard().categories(&[Keyspace, Dangerous])
        .docs(CommandGroup::Server, "3.0.0", "O(1)", "RESTORE, as a server of a Redis Cluster sends it.")
        .does(Work::Decodes),
    admin("slaveof", 3, &[Admin, NoScript, Stale, NoAsyncLoading], "1.0.0", NOT_FOLLOWED).deprecated("5.0.0", "`REPLICAOF`"),
    admin("sync", 1, &[Admin, NoScript, NoAsyncLoading, NoMulti], "1.0.0", "Sends all data as an RDB file, and ends the connection."),
    command("waitaof", 4).flags(&[NoScript]).categories(&[Connection]).level(Level(1))
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs(CommandGroup::Generic, "7.2.0", "O(1)", "Returns the number of disks that hold the connection's writes."),
];
