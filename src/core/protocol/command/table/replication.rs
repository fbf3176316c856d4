//! Redis's commands for persistence, replication and Sentinel. Pontoon's shards persist, replicate and fail over automatically.

use super::*;
use crate::topology::history::REDIS_8_FROM;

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
    admin("bgsave", -1, &[Admin, NoScript, NoAsyncLoading], "1.0.0", "Fails: there is no dump file, and acknowledged writes are on disk."),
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

const fn sentinel(name: &'static str, arity: i8, summary: &'static str) -> CommandSpec {
    let spec = command(name, arity).flags(&[NoScript, Loading, Stale]).categories(&[Connection]);
    spec.level(REDIS_8_FROM).docs(CommandGroup::Connection, "2.8.4", "O(N) for N proxies", summary)
}

/// A command with which Sentinel clients find their server. Such clients often have no password for a Sentinel, so none is needed.
const fn discovery(name: &'static str, arity: i8, summary: &'static str) -> CommandSpec {
    sentinel(name, arity, summary).flags(&[NoScript, Loading, Stale, NoAuth]).categories(&[Connection])
}

#[rustfmt::skip]
pub(super) const SENTINEL: &[CommandSpec] = &[
    sentinel("sentinel", -2, "Presents the proxy as the master that a Sentinel watches.").subcommands(&[
        sentinel("sentinel|ckquorum", 3, "Reports that a master can always be found."),
        discovery("sentinel|get-master-addr-by-name", 3, "Returns the address of this proxy."),
        discovery("sentinel|get-primary-addr-by-name", 3, "Returns the address of this proxy."),
        sentinel("sentinel|help", 2, "Lists the subcommands."),
        discovery("sentinel|master", 3, "Describes this proxy as a master."),
        discovery("sentinel|masters", 2, "Describes this proxy as the master of each configured name."),
        sentinel("sentinel|myid", 2, "Returns the id of this proxy."),
        discovery("sentinel|primaries", 2, "Describes this proxy as the master of each configured name."),
        discovery("sentinel|primary", 3, "Describes this proxy as a master."),
        discovery("sentinel|replicas", 3, "Describes this proxy's replica port."),
        discovery("sentinel|sentinels", 3, "Describes the other proxies."),
        discovery("sentinel|slaves", 3, "Describes this proxy's replica port."),
    ]),
];
