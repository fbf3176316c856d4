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
    row("task.ack", -4, &[Write, Fast], DELETES, "Acknowledges completed tasks.").frees().does(Work::Tasks),
    row("task.del", -3, &[Write, Fast], DELETES, "Deletes tasks in any state.").frees().does(Work::Tasks),
    row("task.fail", -4, &[Write, Fast], UPDATES, "Reports a failed attempt: the task is retried after a backoff.")
        .does(Work::Tasks),
    row("task.get", -3, &[Read, Fast], READS, "Returns the data of tasks."),
    row("task.info", -2, &[Read], READS, "Describes a queue, or one of its tasks.")
        .does(Work::Tasks).costs(Cost::Prepaid),
    row("task.list", -4, &[Read], READS, "Lists the tasks in one state.").does(Work::Tasks),
    row("task.put", -3, &[Write, DenyOom, Fast], INSERTS, "Puts a task into a queue.").queue(QueueHandling::ChecksTimeZone)
        .does(Work::Tasks),
    row("task.ready", 2, &[Read, Fast], READS, "Returns a lower bound on the number of tasks that can be taken now."),
    row("task.release", -4, &[Write, Fast], UPDATES, "Releases a task, optionally with a new due time and new data.")
        .does(Work::Tasks),
    row("task.retry", -3, &[Write], UPDATES, "Makes failed tasks ready again.").does(Work::Tasks),
    row("task.set", -2, &[Write, Fast], UPDATES, "Changes the settings of a queue.").does(Work::Tasks),
    row("task.take", -2, &[Write, Blocking, MovableKeys], TAKES, "Leases tasks, blocking until one is available.").categories(&[Blocks]).takes(Taking::First)
        .queue(QueueHandling::TakesInTurn).does(Work::Tasks),
    row("task.touch", -5, &[Write, Fast], UPDATES, "Extends the leases of tasks.").does(Work::Tasks),
];
