//! Commands with which workers report on taken tasks, and operators manage the others: TASK.ACK, TOUCH, FAIL, RELEASE, RETRY and DEL.

use super::ids::QueueIds;
use super::life::Retry;
use super::options::{LANE_WITH_DEADLINE, When, milliseconds, within};
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, integer, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Queue, Task, TaskId, TaskLine, TaskState};
use crate::protocol::errors;
use crate::protocol::internal::orphan::ORPHAN_TOKEN;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[
    ("task.ack", Write(acknowledge)),
    ("task.touch", Write(touch)),
    ("task.fail", Write(fail)),
    ("task.release", Write(release)),
    ("task.retry", Write(retry)),
    ("task.del", Write(delete)),
];

/// Below feature level 2: the maximum number of tasks that one `RETRY` makes ready.
const RETRIED_MAX: usize = 10_000;
const SCHEDULE_WITH_DEADLINE: &str = "ERR a task with a schedule cannot have a deadline";

/// A task ID and its fencing token, or `None` if no task can have them.
type Claim = Option<(TaskId, u64)>;

fn acknowledge(call: &mut WriteCall<'_>) -> CommandResult {
    let claims = claims(call.args, 2, "task.ack")?;
    answer(call, &claims, |queue, task, clock| {
        queue.finish(task, clock);
        Ok(())
    })
}

fn touch(call: &mut WriteCall<'_>) -> CommandResult {
    let (lease_ms, claims) = (milliseconds(call.args, 2, 1)?, claims(call.args, 3, "task.touch")?);
    count(call, |queue, clock| {
        let prolongs = |(id, token): &&(TaskId, u64)| {
            queue.claimed(id, *token).is_some_and(|task| queue.prolong(task, lease_ms, clock))
        };
        claims.iter().flatten().filter(prolongs).count()
    })
}

fn fail(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let retry = match args.len() {
        4 => Retry::Growing,
        5 if args.is(4, "final") => Retry::Never,
        6 if args.is(4, "delay") => Retry::After(milliseconds(args, 5, 0)?),
        _ => return Err(errors::SYNTAX.into()),
    };
    answer(call, &[claim(args, 2)?], |queue, task, clock| {
        queue.fail(task, retry, clock);
        Ok(())
    })
}

fn release(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, mut when, mut data) = (call.args, None, None);
    for at in (4..args.len()).step_by(2) {
        match Word::of(args.get(at)).as_slice() {
            _ if at + 1 == args.len() => return Err(errors::SYNTAX.into()),
            b"DATA" => data = Some(args.get(at + 1)),
            word if when.is_none() => when = Some(When::parse(word, args, at + 1)?.ok_or(errors::SYNTAX)?),
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    call.check_length(data.map_or(0, <[u8]>::len) as u64)?;
    if let (Some((id, token @ ORPHAN_TOKEN..)), Some(When::Deadline(deadline_ms))) = (claim(args, 2)?, when) {
        return count(call, |queue, clock| queue.merge(&id, (token - ORPHAN_TOKEN, deadline_ms), data, clock).into());
    }
    answer(call, &[claim(args, 2)?], |queue, mut task, clock| {
        match when {
            Some(When::Deadline(_)) if !task.lane.is_empty() => return Err(LANE_WITH_DEADLINE),
            Some(When::Deadline(_)) if task.has_schedule() => return Err(SCHEDULE_WITH_DEADLINE),
            // Keep `due_ms`, because the times of later runs are computed from it.
            Some(When::Delay(ms)) if task.has_schedule() => task.delay_end_ms = clock.elapsed_ms + ms,
            Some(When::At(at)) if task.has_schedule() => {
                task.delay_end_ms = clock.elapsed_ms + at.saturating_sub(clock.date_ms)
            }
            Some(when) => when.set(&mut task, clock),
            None => {}
        }
        if task.number == 0 && !task.has_deadline {
            task.number = clock.number;
        }
        let task = Task { token: 0, tries: 0, ..task };
        if when.is_some() {
            queue.place(task, data, clock)
        } else {
            queue.put_back(task, data, clock)
        }
        Ok(())
    })
}

fn retry(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let (most, id) = match args.len() {
        3 => (within(args, 2, 0, i64::MAX.unsigned_abs())?.min(call.keyspace.batch_limit(RETRIED_MAX) as u64), None),
        4 if args.is(2, "id") => (1, Some(QueueIds::of(args.get(1)).parse(args.get(3)))),
        _ => return Err(errors::SYNTAX.into()),
    };
    count(call, |queue, clock| {
        let retry_one = |_| {
            let task = match &id {
                Some(id) => {
                    queue.get(id.as_ref()?).map(|(task, _)| task).filter(|task| task.state == TaskState::Failed)
                }
                None => queue.first(TaskLine::Failed, 0..u128::MAX),
            };
            queue.put_back(Task { tries: 0, token: 0, ..task? }, None, clock);
            Some(())
        };
        (0..most).take_while(|_| meter::spend(meter::TASK_STEPS)).map_while(retry_one).count()
    })
}

fn delete(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    count(call, |queue, _| {
        args.from(2).filter_map(|id| QueueIds::of(args.get(1)).parse(id)).filter(|id| queue.delete(id)).count()
    })
}

/// Applies `change` to each task whose token is valid, and replies with the count. A task that was replaced meanwhile is only freed.
fn answer(
    call: &mut WriteCall<'_>,
    claims: &[Claim],
    change: impl Fn(&mut Queue, Task, QueueClock) -> Result<(), &'static str>,
) -> CommandResult {
    let done = call.edit_queue(call.args.get(1), |queue, clock| {
        let (mut done, mut freed) = (0, 0);
        for (id, token) in claims.iter().flatten() {
            match queue.claimed(id, *token) {
                Some(task) if task.is_replaced => {
                    queue.free_replaced(task, clock);
                    freed += 1;
                }
                Some(task) => match change(queue, task, clock) {
                    Ok(()) => done += 1,
                    Err(error) => return (Changed::when(done + freed > 0), Err(error)),
                },
                None => {}
            }
        }
        (Changed::when(done + freed > 0), Ok(done))
    })?;
    call.reply.integer(done?);
    Ok(())
}

/// Replies with the number of tasks that `change` modified.
fn count(call: &mut WriteCall<'_>, change: impl FnOnce(&mut Queue, QueueClock) -> usize) -> CommandResult {
    let changed = call.edit_queue(call.args.get(1), |queue, clock| {
        let changed = change(queue, clock);
        (Changed::when(changed > 0), changed)
    })?;
    call.reply.integer(changed as i64);
    Ok(())
}

fn claims(args: Args<'_>, first: usize, command: &str) -> Result<Vec<Claim>, ErrorReply> {
    if !(args.len() - first).is_multiple_of(2) {
        return Err(errors::wrong_arity(command).into());
    }
    (first..args.len()).step_by(2).map(|at| claim(args, at)).collect()
}

fn claim(args: Args<'_>, position: usize) -> Result<Claim, ErrorReply> {
    Ok(QueueIds::of(args.get(1)).parse(args.get(position)).zip(u64::try_from(integer(args, position + 1)?).ok()))
}
