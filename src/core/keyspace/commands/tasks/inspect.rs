//! Commands that read a queue: TASK.GET, READY, INFO and LIST.

use super::census::{PRIORITIES_MAX, ShownState, oldest_ms, spots_behind};
use super::ids::QueueIds;
use super::options::within;
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, meter};
use crate::keyspace::value::{Queue, Task, TaskLine, TaskSpot, TaskState};
use crate::protocol::errors;
use crate::protocol::queue_parts::split_part;
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands =
    &[("task.get", Read(get)), ("task.info", Read(info)), ("task.list", Read(list)), ("task.ready", Read(ready))];

const LISTED: u64 = 10;
const LISTED_MAX: u64 = 1000;
const NO_STATE: &str =
    "ERR no such state: there are ready, lane, deadline, overdue, later, taken, failed and unplanned";

fn get(call: &mut ReadCall<'_>) -> CommandResult {
    let queue = call.queue(call.args.get(1))?;
    call.reply.array(call.args.len() - 2);
    for id in call.args.from(2) {
        call.reply.bulk_or_null(
            queue
                .zip(QueueIds::of(call.args.get(1)).parse(id))
                .and_then(|((queue, _), id)| queue.get(&id))
                .map(|(_, data)| data),
        );
    }
    Ok(())
}

/// For speed, only the first of the tasks that became due through the passage of time is counted.
fn ready(call: &mut ReadCall<'_>) -> CommandResult {
    let queue = call.queue(call.args.get(1))?.filter(|(queue, clock)| queue.next_chance_ms(*clock) == Some(0));
    let count = queue.map_or(0, |(queue, _)| (queue.count(TaskLine::Jobs) + queue.count(TaskLine::Named)).max(1));
    call.reply.integer(count.cast_signed());
    Ok(())
}

fn info(call: &mut ReadCall<'_>) -> CommandResult {
    let (queue, none) = (call.queue(call.args.get(1))?, Queue::default());
    let (queue, clock) = queue.unwrap_or((&none, QueueClock { date_ms: 0, elapsed_ms: 0, lease_ms: 0, number: 0 }));
    match call.args.len() {
        2 => write_queue(&mut call.reply, queue, clock, call.keyspace.batch_limit(PRIORITIES_MAX)),
        3 => match QueueIds::of(call.args.get(1)).parse(call.args.get(2)).and_then(|id| queue.get(&id)) {
            Some((task, data)) => write_task(&mut call.reply, &task, data, clock),
            None => call.reply.null(),
        },
        _ => return Err(errors::SYNTAX.into()),
    }
    Ok(())
}

fn write_queue(reply: &mut ReplyWriter<'_>, queue: &Queue, clock: QueueClock, priorities: usize) {
    let head = queue.head();
    let states = ShownState::ALL.map(|(state, name)| (name, state.count(queue, clock)));
    let others = [
        ("oldest", oldest_ms(queue, clock, priorities)),
        ("limit", head.limit),
        ("tries", head.tries),
        ("lease", head.lease_ms),
        ("lead", head.lead_ms),
        ("urgent", head.urgent_ms),
        ("pause", head.pause_end_ms.saturating_sub(clock.elapsed_ms)),
        ("orphan", head.is_orphan.into()),
    ];
    reply.map(1 + states.len() + others.len());
    write_numbers(reply, [("tasks", queue.task_count())].into_iter().chain(states).chain(others));
}

fn write_task(reply: &mut ReplyWriter<'_>, task: &Task, data: &[u8], clock: QueueClock) {
    let state = ShownState::of(task, clock).name().as_bytes();
    let strings = [("state", state), ("lane", &task.lane), ("cron", &task.cron), ("zone", &task.zone)];
    let numbers = [
        ("due", task.due_ms),
        ("time", time_of(task, clock)),
        ("priority", task.priority.into()),
        ("tries", task.tries.into()),
        ("token", task.token),
        ("lease", task.lease_ms),
        ("every", task.every_ms),
        ("bytes", data.len() as u64),
    ];
    reply.map(strings.len() + numbers.len());
    for (name, string) in strings {
        reply.bulk(name.as_bytes());
        reply.bulk(string);
    }
    write_numbers(reply, numbers);
}

fn write_numbers(reply: &mut ReplyWriter<'_>, numbers: impl IntoIterator<Item = (&'static str, u64)>) {
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number.cast_signed());
    }
}

/// The wall-clock time at which a task's lease or delay ends, or otherwise its due time.
const fn time_of(task: &Task, clock: QueueClock) -> u64 {
    match task.state {
        TaskState::Taken => clock.date_ms.saturating_add(task.lease_end_ms).saturating_sub(clock.lease_ms),
        TaskState::Delayed => clock.date_ms.saturating_add(task.delay_end_ms).saturating_sub(clock.elapsed_ms),
        _ => task.due_ms,
    }
}

fn list(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let (state, _) = ShownState::ALL.into_iter().find(|(_, name)| args.is(2, name)).ok_or(NO_STATE)?;
    let count = match args.len() {
        4 => LISTED,
        6 if args.is(4, "count") => within(args, 5, 1, i64::MAX.unsigned_abs())?.min(LISTED_MAX),
        _ => return Err(errors::SYNTAX.into()),
    };
    let ids = QueueIds::of(args.get(1));
    let within_part = ids.part.and_then(|_| split_part(args.get(3))).map_or(args.get(3), |(_, rest)| rest);
    let last = (within_part != b"0").then(|| spot_of(within_part, state).ok_or(errors::INVALID_CURSOR)).transpose()?;
    let (mut listed, mut cursor) = (Vec::new(), "0".to_owned());
    if let Some((queue, clock)) = call.queue(args.get(1))? {
        let mut spots = spots_behind(queue, state, clock, last);
        let page: Vec<TaskSpot> = spots.by_ref().take(count as usize).collect();
        meter::charge(page.len() * meter::BUILD_STEPS)?;
        listed.extend(page.iter().flat_map(|spot| queue.tasks_at(*spot)).map(|task| (time_of(&task, clock), task.id)));
        if let Some(spot) = spots.next().and(page.last()) {
            cursor = format!("{}-{}-{}", spot.line as u8, spot.key, spot.position);
        }
    }
    // At the end of a part, the cursor continues with the next part.
    match ids.part {
        Some((part, _)) if cursor != "0" => cursor = format!("{part}:{cursor}"),
        Some((part, name)) if part + 1 < name.count => cursor = format!("{}:0", part + 1),
        _ => {}
    }
    call.reply.array(2);
    call.reply.bulk(cursor.as_bytes());
    call.reply.array(2 * listed.len());
    for (time_ms, id) in listed {
        call.reply.bulk(&ids.text(&id));
        call.reply.integer(time_ms.cast_signed());
    }
    Ok(())
}

/// Decodes a cursor into the last spot that was listed.
fn spot_of(cursor: &[u8], state: ShownState) -> Option<TaskSpot> {
    let mut parts = std::str::from_utf8(cursor).ok()?.splitn(3, '-');
    let number: u8 = parts.next()?.parse().ok()?;
    let any_time = QueueClock { date_ms: 0, elapsed_ms: 0, lease_ms: 0, number: 0 };
    let (line, _) = state.stretches(any_time).into_iter().find(|(line, _)| *line as u8 == number)?;
    Some(TaskSpot { line, key: parts.next()?.parse().ok()?, position: parts.next()?.parse().ok()? })
}
