//! Commands on hashes.

use super::*;

#[rustfmt::skip]
pub(super) const HASHES: &[CommandSpec] = &[
    command("hdel", -3).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(N)",
            "Removes fields from a hash."),
    command("hexists", 3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(1)",
            "Checks whether a field is in a hash."),
    command("hget", 3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(1)",
            "Returns the value of a field of a hash."),
    command("hgetall", 2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Hash, "2.0.0", "O(N)",
            "Returns all fields of a hash with their values.").does(Work::Passes).costs(Cost::Passes),
    command("hincrby", 4).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(1)",
            "Adds a number to an integer in a field of a hash."),
    command("hincrbyfloat", 4).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.6.0", "O(1)",
            "Adds a number to a floating point value in a field of a hash.").does(Work::Arithmetic),
    command("hkeys", 2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Hash, "2.0.0", "O(N)",
            "Returns all fields of a hash.").does(Work::Passes).costs(Cost::Passes),
    command("hlen", 2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(1)",
            "Returns how many fields a hash has."),
    command("hmget", -3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(N)",
            "Returns the values of several fields of a hash."),
    command("hmset", -4).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(N)",
            "Sets fields of a hash.")
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs"),
    command("hrandfield", -2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Hash, "6.2.0", "O(N)",
            "Returns random fields of a hash.").does(Work::Draws).costs(Cost::Draws),
    command("hscan", -3).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Hash, "2.8.0", "O(1)",
            "Iterates over the fields of a hash.").does(Work::Scans).costs(Cost::Matches),
    command("hset", -4).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(1)",
            "Sets fields of a hash; returns how many are new."),
    command("hsetnx", 4).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "2.0.0", "O(1)",
            "Sets a field of a hash if it does not exist."),
    command("hstrlen", 3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "3.2.0", "O(1)",
            "Returns the length of the value of a field of a hash."),
    command("hvals", 2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Hash, "2.0.0", "O(N)",
            "Returns all values of a hash.").does(Work::Passes).costs(Cost::Passes),
    // From Valkey.
    command("hexpire", -6).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Sets the time to live of hash fields in seconds."),
    command("hexpireat", -6).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Sets when hash fields expire, as Unix time in seconds."),
    command("hexpiretime", -5).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Returns when hash fields expire, as Unix time in seconds."),
    command("hgetdel", -5).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.1.0", "O(N)",
            "Returns the values of fields of a hash and removes them.").returns_values(),
    command("hgetex", -5).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Returns the values of fields of a hash and sets or removes their expiry.").returns_values(),
    command("hpersist", -5).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Removes the expiry of fields of a hash."),
    command("hpexpire", -6).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Sets the time to live of hash fields in milliseconds."),
    command("hpexpireat", -6).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Sets when hash fields expire, as Unix time in milliseconds."),
    command("hpexpiretime", -5).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Returns when hash fields expire, as Unix time in milliseconds."),
    command("hpttl", -5).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Returns the time to live of hash fields in milliseconds."),
    command("hsetex", -6).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Sets fields of a hash with an expiry."),
    command("httl", -5).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[Hash])
        .docs(CommandGroup::Hash, "9.0.0", "O(N)",
            "Returns the time to live of hash fields in seconds."),
];
