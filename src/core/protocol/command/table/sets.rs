//! Commands on sets.

use super::*;

#[rustfmt::skip]
pub(super) const SETS: &[CommandSpec] = &[
    command("sadd", -3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(1)",
            "Adds members to a set."),
    command("scard", 2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(1)",
            "Returns how many members a set has."),
    command("sdiff", -2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Set, "1.0.0", "O(N)",
            "Returns the members of a set that others do not have.").costs(Cost::Combines),
    command("sdiffstore", -3).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Update]), key(2, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(N)",
            "Stores the members of a set that others do not have.").costs(Cost::Combines),
    command("sinter", -2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Set, "1.0.0", "O(N*M)",
            "Returns the members that all sets have.").costs(Cost::Combines),
    command("sintercard", -3).flags(&[Read, MovableKeys])
        .keys(&[counted_keys(1, &[Ro, Access])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "7.0.0", "O(N*M)",
            "Returns how many members all sets have in common.").costs(Cost::Combines),
    command("sinterstore", -3).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Rw, Update]), key(2, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(N*M)",
            "Stores the members that all sets have.").costs(Cost::Combines),
    command("sismember", 3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(1)",
            "Checks whether a member is in a set."),
    command("smembers", 2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Set, "1.0.0", "O(N)",
            "Returns all members of a set.").does(Work::Passes).costs(Cost::Passes),
    command("smismember", -3).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "6.2.0", "O(N)",
            "Checks whether each of several members is in a set."),
    command("smove", 4).flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Rw, Insert])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(1)",
            "Moves a member from one set to another."),
    command("spop", -2).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Set, "1.0.0", "O(1)",
            "Pops random members from a set.").costs(Cost::Pops).returns_values(),
    command("srandmember", -2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Set, "1.0.0", "O(1)",
            "Returns random members of a set.").does(Work::Draws).costs(Cost::Draws),
    command("srem", -3).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(N)",
            "Removes members from a set."),
    command("sscan", -3).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output"])
        .docs(CommandGroup::Set, "2.8.0", "O(1)",
            "Iterates over the members of a set.").does(Work::Scans).costs(Cost::Matches),
    command("sunion", -2).flags(&[Read])
        .keys(&[key(1, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[SetCategory])
        .tips(&["nondeterministic_output_order"])
        .docs(CommandGroup::Set, "1.0.0", "O(N)",
            "Returns the members that any of the sets has.").costs(Cost::Combines),
    command("sunionstore", -3).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Ow, Update]), key(2, &[Ro, Access]).through(-1, 1)]).one_shard().categories(&[SetCategory])
        .docs(CommandGroup::Set, "1.0.0", "O(N)",
            "Stores the members that any of the sets has.").costs(Cost::Combines),
];
