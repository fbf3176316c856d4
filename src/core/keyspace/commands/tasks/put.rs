//! TASK.PUT.

use super::ids::QueueIds;
use super::options::{LANE_WITH_DEADLINE, When, milliseconds, within};
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{DEFAULT_PRIORITY, NAME_BYTES_MAX, Queue, Task, TaskId, TaskState};
use crate::protocol::cron::Cron;
use crate::protocol::errors;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("task.put", Write(put))];

const BAD_NAME: &str = "ERR a name has 1 to 200 bytes, and that of a task does not begin with a colon";
const OTHER_PART: &str = "ERR a task of this name belongs to another part: name the whole queue";
const NEEDS_ID: &str = "ERR NX, XX, EVERY and CRON need an ID";

#[derive(Debug, Default)]
struct PutOptions<'a> {
    name: Option<&'a [u8]>,
    /// Whether the task must exist (`XX`) or must not exist (`NX`).
    is_there: Option<bool>,
    priority: Option<u32>,
    lane: &'a [u8],
    lease_ms: u64,
    when: Option<When>,
    every_ms: u64,
    cron: &'a [u8],
    zone: &'a [u8],
}

fn put(call: &mut WriteCall<'_>) -> CommandResult {
    let (wish, data) = (PutOptions::parse(call.args)?, call.args.get(2));
    call.check_length(data.len() as u64)?;
    let ids = QueueIds::of(call.args.get(1));
    if wish.name.is_some_and(|name| ids.parse(name).is_none()) {
        return Err(OTHER_PART.into());
    }
    let put = call.edit_queue(call.args.get(1), |queue, clock| {
        let put = wish.carry_out(queue, data, clock);
        (Changed::when(matches!(put, Ok(Some(_)))), put)
    })?;
    match put? {
        Some(id) => call.reply.bulk(&ids.text(&id)),
        None => call.reply.null(),
    }
    Ok(())
}

impl<'a> PutOptions<'a> {
    fn parse(args: Args<'a>) -> Result<Self, ErrorReply> {
        let (mut wish, mut at, mut times) = (Self::default(), 3, 0);
        let name = |at| Some(args.get(at)).filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len())).ok_or(BAD_NAME);
        while at < args.len() {
            let word = Word::of(args.get(at));
            if matches!(word.as_slice(), b"NX" | b"XX") && wish.is_there.is_none() {
                (wish.is_there, at) = (Some(word.as_slice() == b"XX"), at + 1);
                continue;
            }
            let value = Some(at + 1).filter(|value| *value < args.len()).ok_or(errors::SYNTAX)?;
            match word.as_slice() {
                b"ID" => wish.name = Some(name(value).ok().filter(|name| name[0] != b':').ok_or(BAD_NAME)?),
                b"LANE" => wish.lane = name(value)?,
                b"TZ" => wish.zone = name(value)?,
                b"PRI" => wish.priority = Some(within(args, value, 0, u32::MAX.into())? as u32),
                b"LEASE" => wish.lease_ms = milliseconds(args, value, 1)?,
                b"EVERY" => (wish.every_ms, times) = (milliseconds(args, value, 1)?, times + 1),
                b"CRON" => {
                    Cron::parse(args.get(value)).map_err(|reason| format!("ERR invalid CRON expression: {reason}"))?;
                    (wish.cron, times) = (args.get(value), times + 1);
                }
                word => (wish.when, times) = (Some(When::parse(word, args, value)?.ok_or(errors::SYNTAX)?), times + 1),
            }
            at += 2;
        }
        if times > 1 || !wish.zone.is_empty() && wish.cron.is_empty() {
            return Err(errors::SYNTAX.into());
        }
        if wish.name.is_none() && (wish.is_there.is_some() || wish.every_ms > 0 || !wish.cron.is_empty()) {
            return Err(NEEDS_ID.into());
        }
        if !wish.lane.is_empty() && matches!(wish.when, Some(When::Deadline(_))) {
            return Err(LANE_WITH_DEADLINE.into());
        }
        Ok(wish)
    }

    /// Returns the task's ID, or `None` if `NX` or `XX` prevents the write.
    fn carry_out(&self, queue: &mut Queue, data: &[u8], clock: QueueClock) -> Result<Option<TaskId>, ErrorReply> {
        let mut task = self.task(queue, clock);
        let id = task.id.clone();
        let before = self.name.and_then(|_| queue.get(&id)).map(|(before, _)| before);
        if self.is_there.is_some_and(|is_there| is_there != before.is_some()) {
            return Ok(None);
        }
        if before.is_none() {
            queue.check_room()?;
        }
        match before {
            // Every worker may declare the schedule at startup. That affects neither the next run time nor a run in progress.
            Some(before) if is_same_schedule(&before, &task) => {
                queue.put(&Task { priority: task.priority, lease_ms: task.lease_ms, ..before }, Some(data));
            }
            // A name identifies one task: no worker gets the new data while another is working on the old data.
            Some(before) if before.state == TaskState::Taken => {
                (task.state, task.is_replaced, task.taken_in) = (TaskState::Taken, true, before.occupied_lane());
                (task.token, task.lease_end_ms) = (before.token, before.lease_end_ms);
                queue.put(&task, Some(data));
            }
            _ => queue.place(task, Some(data), clock),
        }
        Ok(Some(id))
    }

    fn task(&self, queue: &Queue, clock: QueueClock) -> Task {
        let id = self.name.map_or(TaskId::Number(clock.number), |name| TaskId::Name(name.into()));
        let mut task = Task {
            priority: self.priority.unwrap_or(DEFAULT_PRIORITY),
            lane: self.lane.into(),
            lease_ms: self.lease_ms,
            every_ms: self.every_ms,
            cron: self.cron.into(),
            zone: self.zone.into(),
            ..Task::new(id, clock.number, if self.cron.is_empty() { clock.date_ms } else { 0 })
        };
        self.when.into_iter().for_each(|when| when.set(&mut task, clock));
        if task.has_deadline && self.name.is_some() && !queue.head().is_orphan {
            task.number = 0;
        }
        task
    }
}

fn is_same_schedule(before: &Task, task: &Task) -> bool {
    before.has_schedule()
        && before.state != TaskState::Failed
        && (before.every_ms, &before.cron, &before.zone, &before.lane)
            == (task.every_ms, &task.cron, &task.zone, &task.lane)
}
