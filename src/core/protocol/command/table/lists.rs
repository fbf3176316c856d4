//! Commands on lists.

use super::*;

#[rustfmt::skip]
pub(super) const LISTS: &[CommandSpec] = &[
    command("lindex", 3).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(N)",
            "Returns the element at an index of a list.").does(Work::Little).costs(Cost::Constant),
    command("linsert", 5).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "2.2.0", "O(N)",
            "Inserts an element before or after another one of a list.").does(Work::Passes).costs(Cost::Seeks),
    command("llen", 2).flags(&[Read, Fast])
        .keys(&[key(1, &[Ro])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(1)",
            "Returns the length of a list."),
    command("lmove", 5).flags(&[Write, DenyOom]).may_create_list().takes(Taking::Moving)
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "6.2.0", "O(1)",
            "Moves an element from one end of a list to an end of another one.")
        .does(Work::Little).costs(Cost::Constant).returns_values(),
    command("lmpop", -4).frees().flags(&[Write, MovableKeys]).takes(Taking::First)
        .keys(&[counted_keys(1, &[Rw, Access, Delete])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "7.0.0", "O(N+M)",
            "Pops elements from the first list that is not empty.")
        .does(Work::Little).costs(Cost::Pops).returns_values(),
    command("lpop", -2).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(N)",
            "Pops elements from the head of a list.").costs(Cost::Pops).returns_values(),
    command("lpos", -3).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "6.0.6", "O(N)",
            "Returns the positions of matching elements in a list.").does(Work::Passes).costs(Cost::Seeks),
    command("lpush", -3).flags(&[Write, DenyOom, Fast]).may_create_list().waiter_effect(WaiterEffect::Pushes { is_left: true })
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(1)",
            "Pushes elements to the head of a list."),
    command("lpushx", -3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "2.2.0", "O(1)",
            "Pushes elements to the head of a list that exists."),
    command("lrange", 4).flags(&[Read])
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(S+N)",
            "Returns a range of elements of a list.").does(Work::Little).costs(Cost::ListRange),
    command("lrem", 4).frees().flags(&[Write])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(N+M)",
            "Removes matching elements from a list.").does(Work::Passes).costs(Cost::Seeks),
    command("lset", 4).flags(&[Write, DenyOom])
        .keys(&[key(1, &[Rw, Update])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(N)",
            "Replaces the element at an index of a list.").does(Work::Little).costs(Cost::Constant),
    command("ltrim", 4).frees().flags(&[Write])
        .keys(&[key(1, &[Rw, Delete])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(N)",
            "Keeps a range of elements of a list and removes the others.").does(Work::Little).costs(Cost::ListRange),
    command("rpop", -2).frees().flags(&[Write, Fast])
        .keys(&[key(1, &[Rw, Access, Delete])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(N)",
            "Pops elements from the tail of a list.").costs(Cost::Pops).returns_values(),
    command("rpoplpush", 3).flags(&[Write, DenyOom]).may_create_list().takes(Taking::Moving)
        .keys(&[key(1, &[Rw, Access, Delete]), key(2, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.2.0", "O(1)",
            "Moves the last element of a list to the head of another one.")
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
        .does(Work::Little).costs(Cost::Constant).returns_values(),
    command("rpush", -3).flags(&[Write, DenyOom, Fast]).may_create_list().waiter_effect(WaiterEffect::Pushes { is_left: false })
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "1.0.0", "O(1)",
            "Pushes elements to the tail of a list."),
    command("rpushx", -3).flags(&[Write, DenyOom, Fast])
        .keys(&[key(1, &[Rw, Insert])]).one_shard().categories(&[List])
        .docs(CommandGroup::List, "2.2.0", "O(1)",
            "Pushes elements to the tail of a list that exists."),
];
