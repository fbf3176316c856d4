//! Generic commands on keys of any type.

use super::*;
use crate::topology::history::{DATABASES_FROM, SWAP_FROM};

#[rustfmt::skip]
const SWAPDB: CommandSpec = command("swapdb", 3).flags(&[Write, Fast]).categories(&[Keyspace, Dangerous])
    .docs(CommandGroup::Server, "4.0.0", "O(N)", "Exchanges two databases that are not spread.").costs(Cost::Prepaid);

/// `SWAPDB` where no shard of Pontoon executes it: at an earlier feature level, and in front of Redis servers.
pub(in crate::protocol::command) static SWAPDB_WITHOUT_SHARD: CommandSpec =
    CommandSpec { id: CommandId::SwapDb, ..SWAPDB };

#[rustfmt::skip]
pub(super) const KEYS: &[CommandSpec] = &[
    command("copy", -3).flags(&[Write, DenyOom]).may_create_list()
        .keys(&[key(1, &[Ro, Access]), key(2, &[Ow, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "6.2.0", "O(N)", "Copies the value of a key to another key.")
        .does(Work::Passes).costs(Cost::Renames),
    command("dbsize", 1).flags(&[Read, Fast]).every_shard(Merge::Sum).categories(&[Keyspace])
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .docs(CommandGroup::Server, "1.0.0", "O(1)", "Returns the number of keys."),
    command("del", -2).frees().flags(&[Write]).only_removes()
        .keys(&[key(1, &[Rm, Delete]).through(-1, 1)]).split(Merge::Sum).categories(&[Keyspace])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(CommandGroup::Generic, "1.0.0", "O(N)", "Deletes keys.")
        .does(Work::Little).costs(Cost::Constant).ignores_values(),
    command("exists", -2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro]).through(-1, 1)]).split(Merge::Sum).categories(&[Keyspace])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(CommandGroup::Generic, "1.0.0", "O(N) where N is the number of keys to check.",
            "Counts how many of the keys exist.").ignores_values(),
    command("expire", -3).flags(&[Write, Fast]).waiter_effect(WaiterEffect::SetsTimeToLive)
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Sets the time to live of a key in seconds."),
    command("expireat", -3).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "1.2.0", "O(1)", "Sets when a key expires, as Unix time in seconds."),
    command("expiretime", 2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "7.0.0", "O(1)", "Returns when a key expires, as Unix time in seconds.")
        .ignores_values(),
    command("flushall", -1).frees().flags(&[Write]).every_shard(Merge::AllOk).categories(&[Keyspace, Dangerous]).only_removes()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(CommandGroup::Server, "1.0.0", "O(N)", "Deletes all keys.").does(Work::Slots).costs(Cost::Prepaid),
    command("flushdb", -1).frees().flags(&[Write]).every_shard(Merge::AllOk).categories(&[Keyspace, Dangerous]).only_removes()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs(CommandGroup::Server, "1.0.0", "O(N)", "Deletes all keys of the selected database.")
        .does(Work::Slots).costs(Cost::Prepaid),
    command("import.held", 1).flags(&[Read, NoScript, NoMulti]).every_shard(Merge::Sum).categories(&[Keyspace]).level(Level(1))
        .docs(CommandGroup::Server, "7.2.0", "O(1)", "Returns the number of slots in which the selected database's expiry is suspended."),
    command("import.hold", -1).flags(&[Write, NoScript, NoMulti]).every_shard(Merge::AllOk).categories(&[Keyspace, Dangerous]).level(Level(1))
        .docs(CommandGroup::Server, "7.2.0", "O(1)", "Suspends expiry in the selected database, for an import."),
    command("import.holder", 1).flags(&[Read, NoScript, NoMulti]).every_shard(Merge::Sum).categories(&[Keyspace]).level(Level(1))
        .docs(CommandGroup::Server, "7.2.0", "O(1)", "Returns the number of the import that holds the selected database."),
    command("import.release", 1).frees().flags(&[Write, NoScript, NoMulti]).every_shard(Merge::AllOk).categories(&[Keyspace, Dangerous]).level(Level(1))
        .docs(CommandGroup::Server, "7.2.0", "O(1)", "Resumes expiry in the selected database."),
    command("keys", 2).flags(&[Read]).every_shard(Merge::Concatenate).categories(&[Keyspace, Dangerous])
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .docs(CommandGroup::Generic, "1.0.0", "O(N)", "Returns all keys that match a pattern.")
        .does(Work::Keys).costs(Cost::Matches),
    command("move", 3).flags(&[Write, Fast]).may_create_list().level(DATABASES_FROM)
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Moves a key to another database.").costs(Cost::Renames),
    command("object", -2)
        .docs(CommandGroup::Generic, "2.2.3", "Depends on subcommand.", "Inspects the object that a key holds.")
        .subcommands(&[
            command("object|encoding", 3).flags(&[Read])
                .keys(&[key(2, &[Ro])]).one_shard().categories(&[Keyspace])
                .tips(&["nondeterministic_output"])
                .docs(CommandGroup::Generic, "2.2.3", "O(1)", "Returns how a value is stored."),
            command("object|freq", 3).flags(&[Read]).keys(&[key(2, &[Ro])]).one_shard().categories(&[Keyspace])
                .tips(&["nondeterministic_output"])
                .docs(CommandGroup::Generic, "4.0.0", "O(1)", "Returns how often a key is used."),
            command("object|help", 2).flags(&[Loading, Stale]).categories(&[Keyspace])
                .docs(CommandGroup::Generic, "6.2.0", "O(1)", "Lists the subcommands."),
            command("object|idletime", 3).flags(&[Read])
                .keys(&[key(2, &[Ro])]).one_shard().categories(&[Keyspace])
                .tips(&["nondeterministic_output"])
                .docs(CommandGroup::Generic, "2.2.3", "O(1)", "Returns the idle time of a key."),
            command("object|refcount", 3).flags(&[Read])
                .keys(&[key(2, &[Ro])]).one_shard().categories(&[Keyspace])
                .tips(&["nondeterministic_output"])
                .docs(CommandGroup::Generic, "2.2.3", "O(1)", "Returns the number of references to a value."),
        ]).does(Work::Little).costs(Cost::Constant),
    command("persist", 2).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "2.2.0", "O(1)", "Removes the time to live of a key."),
    command("pexpire", -3).flags(&[Write, Fast]).waiter_effect(WaiterEffect::SetsTimeToLive)
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "2.6.0", "O(1)", "Sets the time to live of a key in milliseconds."),
    command("pexpireat", -3).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "2.6.0", "O(1)", "Sets when a key expires, as Unix time in milliseconds."),
    command("pexpiretime", 2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "7.0.0", "O(1)", "Returns when a key expires, as Unix time in milliseconds.")
        .ignores_values(),
    command("pttl", 2).flags(&[Read, Fast]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Keyspace])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Generic, "2.6.0", "O(1)", "Returns the time to live of a key in milliseconds.")
        .ignores_values(),
    command("randomkey", 1).flags(&[Read]).every_shard(Merge::AnyOne).categories(&[Keyspace])
        .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Returns a random key.").does(Work::Slots).costs(Cost::Prepaid),
    command("rename", 3).flags(&[Write]).may_create_list()
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Ow, Update])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Renames a key, overwriting the destination.")
        .does(Work::Little).costs(Cost::Renames),
    command("renamenx", 3).flags(&[Write, Fast]).may_create_list()
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Ow, Insert])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Renames a key if the destination does not exist.")
        .costs(Cost::Renames),
    command("scan", -2).flags(&[Read]).cursor().categories(&[Keyspace])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .docs(CommandGroup::Generic, "2.8.0", "O(1)", "Iterates over all keys.")
        .does(Work::Scans).costs(Cost::Matches),
    SWAPDB.one_shard().level(SWAP_FROM),
    command("touch", -2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro]).through(-1, 1)]).split(Merge::Sum).categories(&[Keyspace])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(CommandGroup::Generic, "3.2.1", "O(N)", "Counts how many of the keys exist and marks them as used.")
        .ignores_values(),
    command("ttl", 2).flags(&[Read, Fast]).keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Keyspace])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Returns the time to live of a key in seconds.")
        .ignores_values(),
    command("type", 2).flags(&[Read, Fast]).keys(&[key(1, &[Ro])]).one_shard().categories(&[Keyspace])
        .docs(CommandGroup::Generic, "1.0.0", "O(1)", "Returns the type of the value of a key.").ignores_values(),
    command("unlink", -2).frees().flags(&[Write, Fast]).only_removes()
        .keys(&[key(1, &[Rm, Delete]).through(-1, 1)]).split(Merge::Sum).categories(&[Keyspace])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs(CommandGroup::Generic, "4.0.0", "O(1)", "Deletes keys and frees their memory later.").ignores_values(),
    command("dump", 2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Keyspace])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Generic, "2.6.0", "O(1)",
            "Returns the value of a key, serialized in RDB format.").costs(Cost::Prepaid),
    command("restore", -4).flags(&[Write, DenyOom]).may_create_list()
        .keys(&[key(1, &[Ow, Update])]).one_shard().categories(&[Keyspace, Dangerous])
        .docs(CommandGroup::Generic, "2.6.0", "O(1)",
            "Creates a key from a DUMP payload.").does(Work::Decodes),
    command("sort", -2).flags(&[Write, DenyOom, MovableKeys]).not_repeatable()
        .keys(&[key(1, &[Ro, Access]), key(1, &[Ro, Access]).at(KeyPlace::Unknown)
            .note("For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the content of the key we sort"), key(1, &[Ow, Update]).at(KeyPlace::SortStore)
            .note("For the optional STORE keyword. It is marked 'unknown' because the keyword can appear anywhere in the argument array")]).one_shard().categories(&[SetCategory, SortedSet, List, Dangerous])
        .docs(CommandGroup::Generic, "1.0.0", "O(N+M*log(M))",
            "Sorts the elements of a list, a set or a sorted set; may store the result.")
        .does(Work::Sorts).costs(Cost::Prepaid).returns_values(),
    command("sort_ro", -2).flags(&[Read, MovableKeys])
        .keys(&[key(1, &[Ro, Access]), key(1, &[Ro, Access]).at(KeyPlace::Unknown)
            .note("For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the content of the key we sort")]).one_shard().categories(&[SetCategory, SortedSet, List, Dangerous])
        .docs(CommandGroup::Generic, "7.0.0", "O(N+M*log(M))",
            "Sorts the elements of a list, a set or a sorted set.").does(Work::Sorts).costs(Cost::Prepaid),
];
