//! Commands on HyperLogLogs.

use super::*;
use crate::topology::history::HYPERLOGLOG_FROM;

const fn row(name: &'static str, arity: i8, flags: &[Flag], summary: &'static str) -> CommandSpec {
    let spec = command(name, arity).flags(flags).categories(&[Category::HyperLogLog]).level(HYPERLOGLOG_FROM);
    spec.docs(CommandGroup::HyperLogLog, "2.8.9", "O(N)", summary)
}

#[rustfmt::skip]
pub(super) const HYPERLOGLOG: &[CommandSpec] = &[
    row("pfadd", -2, &[Write, DenyOom, Fast], "Adds elements to a HyperLogLog.")
        .keys(&[key(1, &[Rw, Insert])]).one_shard().does(Work::Observes),
    row("pfcount", -2, &[Read], "Estimates how many distinct elements HyperLogLogs have together.")
        .keys(&[key(1, &[Ro, Access]).through(-1, 1)]).one_shard().does(Work::Unites),
    row("pfdebug", 3, &[Write, DenyOom, Admin], "Shows or changes the encoding of a HyperLogLog.")
        .keys(&[key(2, &[Rw, Access])]).one_shard().does(Work::Unites),
    row("pfmerge", -2, &[Write, DenyOom], "Adds the elements of HyperLogLogs to another.")
        .keys(&[key(1, &[Rw, Access, Insert]), key(2, &[Ro, Access]).through(-1, 1)]).one_shard().does(Work::Unites),
    row("pfselftest", 1, &[Admin], "Tests the code of HyperLogLogs."),
];
