//! Pontoon's commands for worker groups.

use crate::protocol::command::table::Category::Blocking as Blocks;
use crate::protocol::command::table::*;

const READS: &[KeySpec] = &[key(1, &[Ro, Access])];
const UPDATES: &[KeySpec] = &[key(1, &[Rw, Update])];

const fn row(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    keys: &'static [KeySpec],
    summary: &'static str,
) -> CommandSpec {
    let spec = command(name, arity).flags(flags).keys(keys).one_shard().level(Level(1));
    spec.docs(
        CommandGroup::Group,
        "7.2.0",
        "O(log(N)), and O(N) when members of a group with shares join or leave",
        summary,
    )
}

#[rustfmt::skip]
pub(in crate::protocol::command::table) const GROUPS: &[CommandSpec] = &[
    row("group.beat", -5, &[Write], UPDATES, "Extends a membership, and returns the member's shares.")
        .costs(Cost::Constant),
    row("group.join", -4, &[Write, DenyOom, Blocking], UPDATES, "Joins a group, blocking while it is full.").categories(&[Blocks])
        .costs(Cost::Passes),
    row("group.leave", 4, &[Write], UPDATES, "Leaves a group.").frees().costs(Cost::Passes),
    row("group.members", 2, &[Read], READS, "Lists the members of a group.").costs(Cost::Passes),
    row("group.set", 4, &[Write, DenyOom], UPDATES, "Sets the number of shares that are divided among the members.")
        .costs(Cost::Passes),
    row("group.wait", 4, &[Read, Blocking], READS, "Waits until members of a group join or leave.").categories(&[Blocks])
        .costs(Cost::Passes),
];
