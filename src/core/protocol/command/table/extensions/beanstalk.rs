//! The commands that [beanstalkd's requests](crate::protocol::beanstalk) translate to. `keyspace/commands/tasks/tubes/` describes their
//! arguments.

use crate::protocol::command::table::Category::Blocking as Blocks;
use crate::protocol::command::table::*;

const READS: &[KeySpec] = &[key(1, &[Ro, Access])];
const READS_TWO: &[KeySpec] = &[key(1, &[Ro, Access]).through(1, 1)];
const CHANGES: &[KeySpec] = &[key(1, &[Rw, Access, Update])];
const INSERTS: &[KeySpec] = &[key(1, &[Rw, Insert]).through(1, 1)];
const DELETES: &[KeySpec] = &[key(1, &[Rw, Delete]).through(1, 1)];
const TAKES: &[KeySpec] = &[key(1, &[Rw, Access, Update]).through(-1, 1)];
const AWAITS: &[KeySpec] = &[key(1, &[Rw, Access, Update]).through(-2, 1)];

const READ: &[Flag] = &[Read, NoScript, NoMulti];
const WRITE: &[Flag] = &[Write, NoScript, NoMulti];

const fn row(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    keys: &'static [KeySpec],
    summary: &'static str,
) -> CommandSpec {
    let spec =
        command(name, arity).flags(flags).keys(keys).one_shard().queue(QueueHandling::BeanstalkOnly).level(Level(1));
    spec.docs(CommandGroup::Task, "7.2.0", "O(log(N)) for each tube", summary)
}

#[rustfmt::skip]
pub(in crate::protocol::command::table) const BEANSTALK: &[CommandSpec] = &[
    row("bs.put", 7, &[Write, DenyOom, NoScript, NoMulti], INSERTS, "Internal: beanstalkd's put.")
        .costs(Cost::Constant),
    row("bs.reserve", -3, &[Write, Blocking, NoScript, NoMulti], AWAITS, "Internal: beanstalkd's reserve.").categories(&[Blocks])
        .costs(Cost::Constant),
    row("bs.take", -2, WRITE, TAKES, "Internal: beanstalkd's reserve, where it does not wait.").costs(Cost::Constant),
    row("bs.takejob", 3, WRITE, CHANGES, "Internal: beanstalkd's reserve-job.").costs(Cost::Constant),
    row("bs.delete", 5, WRITE, DELETES, "Internal: beanstalkd's delete.").frees().costs(Cost::Constant),
    row("bs.release", 6, WRITE, CHANGES, "Internal: beanstalkd's release.").costs(Cost::Constant),
    row("bs.abandon", 5, WRITE, CHANGES, "Internal: beanstalkd's bury.").costs(Cost::Constant),
    row("bs.touch", 4, WRITE, CHANGES, "Internal: beanstalkd's touch.").costs(Cost::Constant),
    row("bs.return", 4, WRITE, CHANGES, "Internal: releases a job whose connection has closed.")
        .costs(Cost::Constant),
    row("bs.kick", 3, WRITE, CHANGES, "Internal: beanstalkd's kick.").costs(Cost::Pops),
    row("bs.revive", 3, WRITE, CHANGES, "Internal: beanstalkd's kick-job.").costs(Cost::Constant),
    row("bs.pause", 4, WRITE, CHANGES, "Internal: beanstalkd's pause-tube.").costs(Cost::Constant),
    row("bs.peek", 3, READ, READS, "Internal: beanstalkd's peek.").costs(Cost::Constant),
    row("bs.first", 3, READ, READS, "Internal: beanstalkd's peek-ready, peek-delayed and peek-buried.")
        .costs(Cost::Constant),
    row("bs.job", 3, READ, READS, "Internal: beanstalkd's stats-job.").costs(Cost::Constant),
    row("bs.tubes", 3, READ, READS_TWO, "Internal: beanstalkd's stats, stats-tube and list-tubes.")
        .costs(Cost::Constant),
];
