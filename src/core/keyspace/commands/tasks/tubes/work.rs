//! Commands that modify jobs and tubes. IDs have the `TASK.*` format. A nil reply means that the job is missing or in the wrong state.

use super::super::census::ShownState;
use super::super::life::Retry;
use super::super::take::write_row;
use super::history::{JobHistory, TubeHistory};
use super::look::first_delayed;
use super::{Tube, key_in_space, number, ttr_ms};
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{
    AwaitedType, Block, BlockingCommand, CommandResult, Commands, ErrorReply, Write, WriteCall, integer,
};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{DATE_MAX_MS, Queue, Task, TaskId, TaskLine, TaskState, Text};
use crate::protocol::beanstalk::reply::TubeReport;
use crate::protocol::errors;
use crate::topology::gates::UNIQUE_JOB_IDS_FROM;

pub const COMMANDS: Commands = &[
    ("bs.put", Write(put)),
    ("bs.reserve", Block(&BlockingCommand { attempt: reserve, awaited: AwaitedType::Task, moves: false })),
    ("bs.take", Write(take)),
    ("bs.takejob", Write(take_job)),
    ("bs.delete", Write(delete)),
    ("bs.release", Write(release)),
    ("bs.abandon", Write(bury)),
    ("bs.touch", Write(touch)),
    ("bs.return", Write(give_back)),
    ("bs.kick", Write(kick)),
    ("bs.revive", Write(kick_job)),
    ("bs.pause", Write(pause)),
];

/// Below feature level 2: the maximum number of jobs that one `kick` makes ready.
const KICKED_MAX: usize = 10_000;
/// The most queues that a `put` searches for its next ID.
const SEARCHED_QUEUES_MAX: usize = 16;
/// The `chance` for which [`Queue::next_to_take`] keeps its normal order.
const USUAL_ORDER: u64 = 1;

/// `space tube priority delay ttr data`: replies with the ID.
fn put(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, space, data) = (call.args, call.args.get(1), call.args.get(6));
    let key = Some(key_in_space(args)?).filter(|key| *key != space).ok_or(errors::SYNTAX)?;
    let (priority, delay_seconds, ttr_seconds) = (number(args, 3)? as u32, number(args, 4)?, number(args, 5)?);
    call.check_length(data.len() as u64)?;
    let last = call.text(space)?.and_then(Text::as_integer).and_then(|last| u64::try_from(last).ok());
    let is_usable = |id: &u64| call.keyspace.level() < UNIQUE_JOB_IDS_FROM || is_surely_unused(call, space, *id);
    let next = last.map(|last| last + 1).filter(is_usable);
    let put = call.edit_queue(key, |queue, clock| {
        if let Err(error) = queue.check_room() {
            return (Changed::No, Err(error));
        }
        // After `TASK.PUT` has added tasks, IDs continue from its numbering.
        let history = TubeHistory::of(queue);
        let is_next = |id: &u64| history.tasks == queue.task_count() && queue.get(&TaskId::Number(*id)).is_none();
        let id = next.filter(is_next).map_or(clock.number, |id| id.min(clock.number));
        let lease_ms = ttr_seconds.max(1) * 1000;
        let mut task = Task { priority, lease_ms, ..Task::new(TaskId::Number(id), id, clock.date_ms) };
        if delay_seconds > 0 {
            JobHistory { delay_seconds, ..JobHistory::of(&task, false) }.keep_in(&mut task);
            delay(&mut task, delay_seconds, clock);
        }
        queue.place(task, Some(data), clock);
        TubeHistory { puts: history.puts + 1, tasks: queue.task_count(), ..history }.keep_in(queue, clock);
        (Changed::Yes, Ok(id.cast_signed()))
    })?;
    let id = put?;
    call.keyspace.replace_text(space, Text::integer(id));
    call.reply.integer(id);
    Ok(())
}

/// Whether no tube of a space has this ID from `TASK.PUT`. Among many queues, skipping IDs is cheaper than finding out.
fn is_surely_unused(call: &WriteCall<'_>, space: &[u8], id: u64) -> bool {
    let space = call.keyspace.selected(space);
    let table = call.keyspace.slot(space.slot()).and_then(|slot| slot.table(space.database));
    let has_id = |tube: Tube<'_>| tube.queue.get(&TaskId::Number(id)).is_some();
    table.is_none_or(|table| table.queue_positions() <= SEARCHED_QUEUES_MAX)
        && !call.keyspace.tubes(space, call.keyspace.log_time()).any(has_id)
}

/// `tube ... timeout`: replies like `TASK.TAKE`, but with the lease duration in place of the date.
fn reserve(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    take_first(call, call.args.len() - 2)
}

/// `tube ...`: like `reserve`, but replies nil instead of blocking.
fn take(call: &mut WriteCall<'_>) -> CommandResult {
    if !take_first(call, call.args.len() - 1)? {
        call.reply.null();
    }
    Ok(())
}

/// Among the next jobs of the first `tubes` tubes, takes the one with the lowest priority value, and then the lowest ID.
fn take_first(call: &mut WriteCall<'_>, tubes: usize) -> Result<bool, ErrorReply> {
    let mut first: Option<(&[u8], Task)> = None;
    for key in call.args.from(1).take(tubes) {
        let next = call.edit_queue(key, |queue, clock| (Changed::No, queue.next_to_take(clock, USUAL_ORDER)))?;
        let both = first.into_iter().chain(next.map(|task| (key, task)));
        first = both.min_by_key(|(_, task)| (task.priority, task.number));
    }
    first.map_or(Ok(false), |(key, task)| hand_out(call, key, &task.id))
}

/// `space id`: replies like `BS.TAKE`.
fn take_job(call: &mut WriteCall<'_>) -> CommandResult {
    match seek(call, call.args.get(2)) {
        Some((key, id)) if hand_out(call, &key, &id)? => {}
        _ => call.reply.null(),
    }
    Ok(())
}

/// Leases a job and replies with it, unless it is taken or would overtake another job of its lane.
fn hand_out(call: &mut WriteCall<'_>, key: &[u8], id: &TaskId) -> Result<bool, ErrorReply> {
    let taken = edit_job(call, key, id, |queue, task, clock| {
        let is_free = !is_taken(&task, clock) && (task.lane.is_empty() || task.state == TaskState::Ready);
        let due_ms = if task.has_deadline { task.due_ms } else { task.due_ms.min(clock.date_ms) };
        is_free.then(|| queue.hand_out(Task { due_ms, ..task }, None, clock))
    })?;
    let queue = call.keyspace.queue_at(call.keyspace.selected(key), call.keyspace.log_time());
    let Some((task, queue)) = taken.zip(queue) else { return Ok(false) };
    let data = queue.get(id).map_or(&[][..], |(_, data)| data);
    call.reply.array(1);
    write_row(&mut call.reply, [key, &id.text(), data], [task.token, task.tries.into(), ttr_ms(&task, queue)]);
    Ok(true)
}

/// `space tube id token`: replies with a report of the counters that the tube drops. If the tube is unknown, the space is passed instead.
fn delete(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, token) = (call.args, integer(call.args, 4)?.cast_unsigned());
    let found = match key_in_space(args)? {
        key if key == args.get(1) => seek(call, args.get(3)),
        key => TaskId::parse(args.get(3)).map(|id| (key.to_vec(), id)),
    };
    let Some((key, id)) = found else { return report(call, &[], None) };
    let forgotten = edit_job(call, &key, &id, |queue, task, clock| {
        let is_own = token != 0 && task.token == token;
        if !is_own && (is_taken(&task, clock) || matches!(id, TaskId::Name(_))) {
            return None;
        }
        if task.is_replaced {
            queue.free_replaced(task, clock)
        } else {
            queue.finish(task, clock)
        }
        let history = TubeHistory::of(queue);
        let history = TubeHistory { deletes: history.deletes + 1, tasks: history.tasks.saturating_sub(1), ..history };
        Some(history.keep_in(queue, clock))
    })?;
    report(call, &key, forgotten)
}

/// `tube id token priority delay`.
fn release(call: &mut WriteCall<'_>) -> CommandResult {
    let (priority, delay_seconds) = (number(call.args, 4)? as u32, number(call.args, 5)?);
    end_lease(call, |queue, mut task, history, clock| {
        JobHistory { delay_seconds, releases: history.releases + 1, ..history }.keep_in(&mut task);
        delay(&mut task, delay_seconds, clock);
        queue.place(Task { priority, ..task }, None, clock);
    })
}

/// `tube id token priority`.
fn bury(call: &mut WriteCall<'_>) -> CommandResult {
    let priority = number(call.args, 4)? as u32;
    end_lease(call, |queue, mut task, history, clock| {
        JobHistory { buries: history.buries + 1, ..history }.keep_in(&mut task);
        queue.fail(Task { priority, ..task }, Retry::Never, clock);
    })
}

/// `tube id token`.
fn give_back(call: &mut WriteCall<'_>) -> CommandResult {
    end_lease(call, |queue, mut task, history, clock| {
        history.keep_in(&mut task);
        queue.place(task, None, clock);
    })
}

/// `tube id token`.
fn touch(call: &mut WriteCall<'_>) -> CommandResult {
    edit_own(call, |queue, task, clock| {
        let lease_ms = ttr_ms(&task, queue);
        queue.prolong(task, lease_ms, clock);
    })
}

/// `tube count`: replies with the number of kicked jobs.
fn kick(call: &mut WriteCall<'_>) -> CommandResult {
    let most = number(call.args, 2)?.min(call.keyspace.batch_limit(KICKED_MAX) as u64);
    let kicked = call.edit_queue(call.args.get(1), |queue, clock| {
        let has_buried = queue.count(TaskLine::Failed) > 0;
        let kick_one = |_| {
            let task =
                if has_buried { queue.first(TaskLine::Failed, 0..u128::MAX) } else { first_delayed(queue, clock) };
            task.map(|task| make_ready(queue, task, clock))
        };
        let kicked = (0..most).map_while(kick_one).count();
        (Changed::when(kicked > 0), kicked)
    })?;
    call.reply.integer(kicked as i64);
    Ok(())
}

/// `space id`.
fn kick_job(call: &mut WriteCall<'_>) -> CommandResult {
    let Some((key, id)) = seek(call, call.args.get(2)) else { return confirm(call, None) };
    let kicked = edit_job(call, &key, &id, |queue, task, clock| {
        let waits = matches!(ShownState::of(&task, clock), ShownState::Failed | ShownState::Later);
        waits.then(|| make_ready(queue, task, clock))
    })?;
    confirm(call, kicked)
}

/// `tube seconds is-in-use`: replies like `BS.DELETE`. A tube exists while it has jobs, is paused, or a connection uses or watches it.
fn pause(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, pause_seconds, is_in_use) = (call.args.get(1), number(call.args, 2)?, call.args.is(3, "1"));
    let forgotten = call.edit_queue(key, |queue, clock| {
        if !is_in_use && queue.is_idle(clock) {
            return (Changed::No, None);
        }
        let history = TubeHistory::of(queue);
        queue.edit_head(|head| head.pause_end_ms = end_ms(pause_seconds, clock));
        (Changed::Yes, Some(TubeHistory { pauses: history.pauses + 1, pause_seconds, ..history }.keep_in(queue, clock)))
    })?;
    report(call, key, forgotten)
}

fn make_ready(queue: &mut Queue, mut task: Task, clock: QueueClock) {
    let history = JobHistory::of(&task, false);
    JobHistory { kicks: history.kicks + 1, ..history }.keep_in(&mut task);
    let due_ms = if task.has_deadline { task.due_ms } else { task.due_ms.min(clock.date_ms) };
    queue.place(Task { delay_end_ms: 0, due_ms, ..task }, None, clock);
}

fn delay(task: &mut Task, seconds: u64, clock: QueueClock) {
    task.delay_end_ms = end_ms(seconds, clock);
    if !task.has_deadline && !task.has_schedule() {
        task.due_ms = (clock.date_ms + seconds * 1000).min(DATE_MAX_MS);
    }
}

/// The elapsed time at which `seconds` have passed, or zero for no delay. The current millisecond is partly over, so it does not count.
const fn end_ms(seconds: u64, clock: QueueClock) -> u64 {
    if seconds == 0 { 0 } else { clock.elapsed_ms + seconds * 1000 + 1 }
}

fn is_taken(task: &Task, clock: QueueClock) -> bool {
    ShownState::of(task, clock) == ShownState::Taken
}

/// Finds the key of the tube that holds a job, in the space at position 1.
fn seek(call: &WriteCall<'_>, id: &[u8]) -> Option<(Vec<u8>, TaskId)> {
    let found = call.keyspace.seek_job(call.keyspace.selected(call.args.get(1)), id, call.keyspace.log_time());
    found.map(|(tube, task, _)| (tube.key.to_vec(), task.id))
}

/// If `change` returns `None`, it must not have modified the queue.
fn edit_job<R>(
    call: &mut WriteCall<'_>,
    key: &[u8],
    id: &TaskId,
    change: impl FnOnce(&mut Queue, Task, QueueClock) -> Option<R>,
) -> Result<Option<R>, ErrorReply> {
    call.edit_queue(key, |queue, clock| {
        let result = queue.get(id).map(|(task, _)| task).and_then(|task| change(queue, task, clock));
        (Changed::when(result.is_some()), result)
    })
}

/// Modifies the job identified by `tube id token`. Unlike in `TASK.*`, a token is valid only until its lease expires.
fn edit_own(call: &mut WriteCall<'_>, change: impl FnOnce(&mut Queue, Task, QueueClock)) -> CommandResult {
    let (key, token) = (call.args.get(1), integer(call.args, 3)?.cast_unsigned());
    let Some(id) = TaskId::parse(call.args.get(2)) else { return confirm(call, None) };
    let done = edit_job(call, key, &id, |queue, task, clock| {
        (task.token == token && is_taken(&task, clock)).then(|| change(queue, task, clock))
    })?;
    confirm(call, done)
}

/// Like `edit_own`, for changes that end the lease. A job that was replaced meanwhile is only freed.
fn end_lease(call: &mut WriteCall<'_>, change: impl FnOnce(&mut Queue, Task, JobHistory, QueueClock)) -> CommandResult {
    edit_own(call, |queue, task, clock| {
        let history = JobHistory::of(&task, true);
        if task.is_replaced { queue.free_replaced(task, clock) } else { change(queue, task, history, clock) }
    })
}

fn confirm(call: &mut WriteCall<'_>, done: Option<()>) -> CommandResult {
    match done {
        Some(()) => call.reply.ok(),
        None => call.reply.null(),
    }
    Ok(())
}

fn report(call: &mut WriteCall<'_>, key: &[u8], forgotten: Option<[u64; 3]>) -> CommandResult {
    match forgotten {
        Some(history) => TubeReport { key, history, ..TubeReport::default() }.write(&mut call.reply),
        None => call.reply.null(),
    }
    Ok(())
}
