//! Commands on sorted sets.

use super::*;

#[rustfmt::skip]
pub(super) const SORTED_SETS: &[CommandSpec] = &[
    command("zadd", -4).flags(&[Write, DenyOom, Fast]).waiter_effect(WaiterEffect::SetsScores)
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(log(N))",
            "Adds members to a sorted set or changes their scores."),
    command("zcard", 2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(1)",
            "Returns how many members a sorted set has."),
    command("zcount", 4).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.0.0", "O(log(N))",
            "Returns how many members have scores in a range."),
    command("zdiff", -3).flags(&[Read, MovableKeys])
        .keys(&[counted_keys(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(L + (N-K)log(N))",
            "Returns the members of a sorted set that others do not have.").costs(Cost::Combines),
    command("zdiffstore", -4).flags(&[Write, DenyOom, MovableKeys])
        .keys(&[key(1, &[Ow, Update]), counted_keys(2, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(L + (N-K)log(N))",
            "Stores the members of a sorted set that others do not have.").costs(Cost::Combines),
    command("zincrby", 4).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Access, Update])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(log(N))",
            "Adds a number to the score of a member of a sorted set."),
    command("zinter", -3).flags(&[Read, MovableKeys])
        .keys(&[counted_keys(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(N*K)",
            "Returns the members that all sorted sets have.").costs(Cost::Combines),
    command("zintercard", -3).flags(&[Read, MovableKeys])
        .keys(&[counted_keys(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "7.0.0", "O(N*K)",
            "Returns how many members all sorted sets have in common.").costs(Cost::Combines),
    command("zinterstore", -4).flags(&[Write, DenyOom, MovableKeys])
        .keys(&[key(1, &[Ow, Update]), counted_keys(2, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.0.0", "O(N*K)",
            "Stores the members that all sorted sets have.").costs(Cost::Combines),
    command("zlexcount", 4).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.8.9", "O(log(N))",
            "Returns how many members of a sorted set are in a lexicographical range."),
    command("zmpop", -4).frees().flags(&[Write, MovableKeys]).takes(Taking::First)
        .keys(&[counted_keys(1, &[Rw, Access, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "7.0.0", "O(K)",
            "Pops the members with the lowest or highest scores from the first sorted set that is not empty.")
        .does(Work::Little).costs(Cost::Pops).returns_values(),
    command("zmscore", -3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(N)",
            "Returns the scores of several members of a sorted set."),
    command("zpopmax", -2).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "5.0.0", "O(log(N)*M)",
            "Pops the members with the highest scores from a sorted set.").costs(Cost::Pops).returns_values(),
    command("zpopmin", -2).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "5.0.0", "O(log(N)*M)",
            "Pops the members with the lowest scores from a sorted set.").costs(Cost::Pops).returns_values(),
    command("zrandmember", -2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(N)",
            "Returns random members of a sorted set.").does(Work::Draws).costs(Cost::Draws),
    command("zrange", -4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(log(N)+M)",
            "Returns a range of members of a sorted set.").does(Work::Little).costs(Cost::SortedRange),
    command("zrangebylex", -4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.8.9", "O(log(N)+M)",
            "Returns the members of a sorted set in a lexicographical range.")
        .deprecated("6.2.0", "`ZRANGE` with the `BYLEX` argument").does(Work::Little).costs(Cost::SortedRange),
    command("zrangebyscore", -4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.0.5", "O(log(N)+M)",
            "Returns the members of a sorted set with scores in a range.")
        .deprecated("6.2.0", "`ZRANGE` with the `BYSCORE` argument").does(Work::Little).costs(Cost::SortedRange),
    command("zrangestore", -5).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Update]), key(2, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(log(N)+M)",
            "Stores a range of members of a sorted set.").does(Work::Little).costs(Cost::SortedRange),
    command("zrank", -3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.0.0", "O(log(N))",
            "Returns the rank of a member of a sorted set, lowest score first."),
    command("zrem", -3).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(M*log(N))",
            "Removes members from a sorted set."),
    command("zremrangebylex", 4).frees().flags(&[Write])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.8.9", "O(log(N)+M)",
            "Removes the members of a sorted set in a lexicographical range.")
        .does(Work::Little).costs(Cost::SortedRange),
    command("zremrangebyrank", 4).frees().flags(&[Write])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.0.0", "O(log(N)+M)",
            "Removes the members of a sorted set in a range of ranks.").does(Work::Little).costs(Cost::SortedRange),
    command("zremrangebyscore", 4).frees().flags(&[Write])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(log(N)+M)",
            "Removes the members of a sorted set with scores in a range.")
        .does(Work::Little).costs(Cost::SortedRange),
    command("zrevrange", -4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(log(N)+M)",
            "Returns a range of members of a sorted set, highest score first.")
        .deprecated("6.2.0", "`ZRANGE` with the `REV` argument").does(Work::Little).costs(Cost::SortedRange),
    command("zrevrangebylex", -4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.8.9", "O(log(N)+M)",
            "Returns the members of a sorted set in a lexicographical range, last first.")
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")
        .does(Work::Little).costs(Cost::SortedRange),
    command("zrevrangebyscore", -4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.2.0", "O(log(N)+M)",
            "Returns the members of a sorted set with scores in a range, highest first.")
        .deprecated("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")
        .does(Work::Little).costs(Cost::SortedRange),
    command("zrevrank", -3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.0.0", "O(log(N))",
            "Returns the rank of a member of a sorted set, highest score first."),
    command("zscan", -3).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::SortedSet, "2.8.0", "O(1)",
            "Iterates over the members of a sorted set.").does(Work::Scans).costs(Cost::Matches),
    command("zscore", 3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "1.2.0", "O(1)",
            "Returns the score of a member of a sorted set."),
    command("zunion", -3).flags(&[Read, MovableKeys])
        .keys(&[counted_keys(1, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "6.2.0", "O(N)",
            "Returns the members that any of the sorted sets has.").costs(Cost::Combines),
    command("zunionstore", -4).flags(&[Write, DenyOom, MovableKeys])
        .keys(&[key(1, &[Ow, Update]), counted_keys(2, &[Ro, Access])]).one_shard().categories(&[SortedSet])
        .docs(CommandGroup::SortedSet, "2.0.0", "O(N)",
            "Stores the members that any of the sorted sets has.").costs(Cost::Combines),
];
