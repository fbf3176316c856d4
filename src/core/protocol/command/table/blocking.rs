//! Blocking commands.

use super::Category::Blocking as Blocks;
use super::*;

#[rustfmt::skip]
pub(super) const BLOCKING: &[CommandSpec] = &[
    command("blmove", 6).flags(&[Write, DenyOom, Blocking]).may_create_list().takes(Taking::Moving)
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Rw, Insert])]).one_shard().categories(&[List, Blocks])
        .docs(CommandGroup::List, "6.2.0", "O(1)",
            "Moves an element from one list to another and returns it, blocking until one is available.")
        .costs(Cost::Constant),
    command("blmpop", -5).frees().flags(&[Write, Blocking, MovableKeys]).takes(Taking::First)
        .keys(&[counted_keys(2, &[Rw, Access, Delete])]).one_shard().categories(&[List, Blocks])
        .docs(CommandGroup::List, "7.0.0", "O(N+M)",
            "Pops elements from the first list that is not empty, blocking until one is available.")
        .does(Work::Little).costs(Cost::Pops),
    command("blpop", -3).frees().flags(&[Write, Blocking]).takes(Taking::First)
        .keys(&[key(1, &[Rw, Access, Delete]).through(-2, 1)]).one_shard().categories(&[List, Blocks])
        .docs(CommandGroup::List, "2.0.0", "O(N) where N is the number of provided keys.",
            "Pops the first element of a list, blocking until one is available.").costs(Cost::Constant),
    command("brpop", -3).frees().flags(&[Write, Blocking]).takes(Taking::First)
        .keys(&[key(1, &[Rw, Access, Delete]).through(-2, 1)]).one_shard().categories(&[List, Blocks])
        .docs(CommandGroup::List, "2.0.0", "O(N) where N is the number of provided keys.",
            "Pops the last element of a list, blocking until one is available.").costs(Cost::Constant),
    command("brpoplpush", 4).flags(&[Write, DenyOom, Blocking]).may_create_list().takes(Taking::Moving)
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Rw, Insert])]).one_shard().categories(&[List, Blocks])
        .docs(CommandGroup::List, "2.2.0", "O(1)",
            "Moves the last element of a list to the head of another and returns it, blocking until one is available.")
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments").costs(Cost::Constant),
    command("bzmpop", -5).frees().flags(&[Write, Blocking, MovableKeys]).takes(Taking::First)
        .keys(&[counted_keys(2, &[Rw, Access, Delete])]).one_shard().categories(&[SortedSet, Blocks])
        .docs(CommandGroup::SortedSet, "7.0.0", "O(K) + O(M*log(N))",
            "Pops members from the first sorted set that is not empty, blocking until one is available.")
        .does(Work::Little).costs(Cost::Pops),
    command("bzpopmax", -3).frees().flags(&[Write, Fast, Blocking]).takes(Taking::First)
        .keys(&[key(1, &[Rw, Access, Delete]).through(-2, 1)]).one_shard().categories(&[SortedSet, Blocks])
        .docs(CommandGroup::SortedSet, "5.0.0", "O(log(N)) with N being the number of elements in the sorted set.",
            "Pops the member with the highest score from a sorted set, blocking until one is available."),
    command("bzpopmin", -3).frees().flags(&[Write, Fast, Blocking]).takes(Taking::First)
        .keys(&[key(1, &[Rw, Access, Delete]).through(-2, 1)]).one_shard().categories(&[SortedSet, Blocks])
        .docs(CommandGroup::SortedSet, "5.0.0", "O(log(N)) with N being the number of elements in the sorted set.",
            "Pops the member with the lowest score from a sorted set, blocking until one is available."),
];
