//! Commands that read jobs and tubes. States that beanstalkd lacks are mapped to its closest equivalent.

use super::super::census::ShownState;
use super::history::{JobHistory, TubeHistory};
use super::{Tube, key_in_space, ttr_ms};
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Queue, Task, TaskLine, TaskSpot};
use crate::protocol::beanstalk::reply::{TubeReport, Yaml};
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::compact::CompactSort;

pub const COMMANDS: Commands =
    &[("bs.peek", Read(peek)), ("bs.first", Read(first)), ("bs.job", Read(job)), ("bs.tubes", Read(tubes))];

/// A ready job is urgent below this priority.
const URGENT_BELOW: u32 = 1024;
/// Below feature level 2: how many due jobs a read considers among those that no write has moved yet.
const DUE_MAX: usize = 1024;

/// `space id`: replies with the job's number and data, or nil.
fn peek(call: &mut ReadCall<'_>) -> CommandResult {
    let found = seek(call).map(|(_, task, data)| (task, data));
    write_job(&mut call.reply, found);
    Ok(())
}

/// `tube ready|delayed|buried`: like `peek`, for the first job in that state.
fn first(call: &mut ReadCall<'_>) -> CommandResult {
    let (args, most) = (call.args, call.keyspace.batch_limit(DUE_MAX));
    let found = call.queue(args.get(1))?.and_then(|(queue, clock)| {
        let task = match args.get(2) {
            b"ready" => {
                due(queue, clock, most).chain(queue.first_ready(0)).min_by_key(|task| (task.priority, task.number))
            }
            b"delayed" => first_delayed(queue, clock),
            _ => queue.first(TaskLine::Failed, 0..u128::MAX),
        };
        queue.get(&task?.id)
    });
    write_job(&mut call.reply, found);
    Ok(())
}

/// `space id`: replies with the job's statistics, or nil.
fn job(call: &mut ReadCall<'_>) -> CommandResult {
    let Some((Tube { name, queue, clock, .. }, task, _)) = seek(call) else {
        call.reply.null();
        return Ok(());
    };
    let (state, left_ms) = match ShownState::of(&task, clock) {
        ShownState::Ready | ShownState::Overdue => ("ready", 0),
        ShownState::Taken => ("reserved", task.lease_end_ms - clock.lease_ms),
        ShownState::Failed => ("buried", 0),
        _ if task.delay_end_ms > 0 => ("delayed", task.delay_end_ms.saturating_sub(clock.elapsed_ms + 1)),
        _ => ("delayed", task.due_ms.saturating_sub(clock.date_ms)),
    };
    let history = JobHistory::of(&task, state == "reserved");
    let yaml = Yaml::default().fields([("id", task.number)]).text("tube", name).fields([("state", state)]).fields([
        ("pri", task.priority.into()),
        ("age", clock.date_ms.saturating_sub(history.born_ms) / 1000),
        ("delay", history.delay_seconds),
        ("ttr", ttr_ms(&task, queue) / 1000),
        ("time-left", seconds_left(left_ms)),
        ("file", 0),
        ("reserves", history.reserves),
        ("timeouts", history.timeouts),
        ("releases", history.releases),
        ("buries", history.buries),
        ("kicks", history.kicks),
    ]);
    call.reply.bulk(yaml.as_bytes());
    Ok(())
}

/// `space tube`: replies with a report for the tube, unless it is idle. Passing the space as the tube selects all tubes.
fn tubes(call: &mut ReadCall<'_>) -> CommandResult {
    let (space, key) = (space_of(call), key_in_space(call.args)?);
    let wanted = call.keyspace.tubes(space, call.clock).filter(|tube| key == space.bytes || key == tube.key);
    let most = call.keyspace.batch_limit(DUE_MAX);
    let mut reports: Vec<_> =
        wanted.filter(|tube| !tube.queue.is_idle(tube.clock)).map(|tube| report(tube, most)).collect();
    reports.compact_sort_by_key(|report| report.key);
    call.reply.array(reports.len());
    reports.iter().for_each(|report| report.write(&mut call.reply));
    Ok(())
}

fn report(Tube { key, queue, clock, .. }: Tube<'_>, most: usize) -> TubeReport<'_> {
    let count = |state: ShownState| state.count(queue, clock);
    let ready = count(ShownState::Ready) + count(ShownState::Overdue);
    let (reserved, buried) = (count(ShownState::Taken), count(ShownState::Failed));
    let urgent = due(queue, clock, most).filter(|task| task.priority < URGENT_BELOW).count() as u64;
    let (history, left_ms) = (TubeHistory::of(queue), queue.head().pause_end_ms.saturating_sub(clock.elapsed_ms));
    let delayed = queue.task_count() - ready - reserved - buried;
    TubeReport {
        key,
        jobs: [urgent + queue.count_ready_before(URGENT_BELOW), ready, reserved, delayed, buried],
        history: history.counts(),
        pause: if left_ms > 0 { [history.pause_seconds, seconds_left(left_ms - 1)] } else { [0; 2] },
    }
}

/// The delayed task that is due first or, if there is none, the first task that waits for a date.
pub fn first_delayed(queue: &Queue, clock: QueueClock) -> Option<Task> {
    ShownState::Later.stretches(clock).into_iter().rev().find_map(|(line, keys)| queue.first(line, keys))
}

fn due(queue: &Queue, clock: QueueClock, most: usize) -> impl Iterator<Item = Task> {
    let stretches = ShownState::Ready.stretches(clock).into_iter();
    let spots =
        stretches.filter(|(line, _)| !matches!(line, TaskLine::Jobs | TaskLine::Named)).flat_map(|(line, keys)| {
            queue.spots_from(TaskSpot::before(line, 0)).take_while(move |spot| spot.key < keys.end)
        });
    spots.take(most).flat_map(|spot| queue.tasks_at(spot))
}

/// The whole seconds left. The current millisecond has already begun, so it does not count.
const fn seconds_left(left_ms: u64) -> u64 {
    left_ms.saturating_sub(1) / 1000
}

fn space_of<'a>(call: &ReadCall<'a>) -> FullKey<'a> {
    FullKey::new(call.selection.database, call.args.get(1))
}

fn seek<'a>(call: &ReadCall<'a>) -> Option<(Tube<'a>, Task, &'a [u8])> {
    call.keyspace.seek_job(space_of(call), call.args.get(2), call.clock)
}

fn write_job(reply: &mut ReplyWriter<'_>, found: Option<(Task, &[u8])>) {
    let Some((task, data)) = found else { return reply.null() };
    reply.array(2);
    reply.integer(task.number.cast_signed());
    reply.bulk(data);
}
