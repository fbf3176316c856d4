//! Pontoon's commands for task queues.

use crate::protocol::command::table::Category::Blocking as Blocks;
use crate::protocol::command::table::*;

const READS: &[KeySpec] = &[key(1, &[Ro, Access])];
const INSERTS: &[KeySpec] = &[key(1, &[Rw, Insert])];
const UPDATES: &[KeySpec] = &[key(1, &[Rw, Update])];
const DELETES: &[KeySpec] = &[key(1, &[Rw, Delete])];
const TAKES: &[KeySpec] = &[key(1, &[Rw, Access, Update]), key(1, &[Rw, Access, Update]).at(KeyPlace::OtherQueues)];

const fn row(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    keys: &'static [KeySpec],
    summary: &'static str,
) -> CommandSpec {
    let spec = command(name, arity).flags(flags).keys(keys).one_shard().queue(QueueHandling::Plain).level(Level(1));
    spec.docs(CommandGroup::Task, "7.2.0", "O(log(N)) for each task", summary)
}

#[rustfmt::skip]
pub(in crate::protocol::command::table) const TASKS: &[CommandSpec] = &[
    row("task.ack", -4, &[Write, Fast], DELETES, "Says that tasks are done."),
    row("task.del", -3, &[Write, Fast], DELETES, "Deletes tasks in any state."),
    row("task.fail", -4, &[Write, Fast], UPDATES, "Says that a try has failed: the task comes again after a pause."),
    row("task.get", -3, &[Read, Fast], READS, "Returns the data of tasks."),
    row("task.info", -2, &[Read], READS, "Describes a queue, or one of its tasks."),
    row("task.list", -4, &[Read], READS, "Lists the tasks in one state."),
    row("task.put", -3, &[Write, DenyOom, Fast], INSERTS, "Puts a task into a queue.").queue(QueueHandling::ChecksTimeZone),
    row("task.ready", 2, &[Read, Fast], READS, "Says how many tasks can be taken now, at least."),
    row("task.release", -4, &[Write, Fast], UPDATES, "Gives a task back, perhaps with a new time and new data."),
    row("task.retry", -3, &[Write], UPDATES, "Makes tasks that have failed ready again."),
    row("task.set", -2, &[Write, Fast], UPDATES, "Changes the settings of a queue."),
    row("task.take", -2, &[Write, Blocking, MovableKeys], TAKES, "Takes tasks for a lease, waiting for one if need be.").categories(&[Blocks])
        .queue(QueueHandling::TakesInTurn),
    row("task.touch", -5, &[Write, Fast], UPDATES, "Prolongs the leases of tasks."),
];
