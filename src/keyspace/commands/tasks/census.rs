//! Tasks by their states as clients see them: one whose time has come is ready, though no command has brought it there yet.

use std::ops::Range;

use super::clock::QueueClock;
use crate::keyspace::store::Keyspace;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Queue, Task, TaskLine, TaskSpot, TaskState};
use crate::protocol::reports::queues::{QueueCounts, QueueReport};
use crate::topology::LogTime;

const ALL: Range<u128> = 0..u128::MAX;
/// The priorities whose first tasks a periodic report considers for the oldest; below feature level 2, `TASK.INFO` too.
pub const PRIORITIES_MAX: usize = 64;
/// Queues and groups that one report passes.
const PASSED_MAX: usize = 20_000;

/// A state as `TASK.INFO` and `TASK.LIST` call it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShownState {
    Ready,
    Lane,
    Deadline,
    Overdue,
    Later,
    Taken,
    Failed,
    Unplanned,
}

impl ShownState {
    pub const ALL: [(Self, &'static str); 8] = [
        (Self::Ready, "ready"),
        (Self::Lane, "lane"),
        (Self::Deadline, "deadline"),
        (Self::Overdue, "overdue"),
        (Self::Later, "later"),
        (Self::Taken, "taken"),
        (Self::Failed, "failed"),
        (Self::Unplanned, "unplanned"),
    ];

    pub fn of(task: &Task, clock: QueueClock) -> Self {
        match task.state {
            TaskState::Held => Self::Lane,
            TaskState::Deadline if task.due_ms < clock.date_ms => Self::Overdue,
            TaskState::Deadline => Self::Deadline,
            TaskState::Later if task.due_ms > clock.date_ms => Self::Later,
            TaskState::Delayed if task.delay_end_ms > clock.elapsed_ms => Self::Later,
            TaskState::Taken if task.lease_end_ms > clock.lease_ms => Self::Taken,
            TaskState::Ready | TaskState::Later | TaskState::Delayed | TaskState::Taken => Self::Ready,
            TaskState::Failed => Self::Failed,
            TaskState::Unplanned => Self::Unplanned,
        }
    }

    pub const fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Where its tasks stand, in the order of the lines.
    pub fn stretches(self, clock: QueueClock) -> Vec<(TaskLine, Range<u128>)> {
        let [date, elapsed, lease] = [clock.date_ms, clock.elapsed_ms, clock.lease_ms].map(|ms| u128::from(ms) + 1);
        match self {
            Self::Ready => vec![
                (TaskLine::Jobs, ALL),
                (TaskLine::Named, ALL),
                (TaskLine::Dates, 0..date),
                (TaskLine::Delays, 0..elapsed),
                (TaskLine::Leases, 0..lease),
            ],
            Self::Lane => vec![(TaskLine::Held, ALL)],
            Self::Deadline => vec![(TaskLine::Deadlines, date - 1..ALL.end)],
            Self::Overdue => vec![(TaskLine::Deadlines, 0..date - 1)],
            Self::Later => vec![(TaskLine::Dates, date..ALL.end), (TaskLine::Delays, elapsed..ALL.end)],
            Self::Taken => vec![(TaskLine::Leases, lease..ALL.end)],
            Self::Failed => vec![(TaskLine::Failed, ALL)],
            Self::Unplanned => vec![(TaskLine::Unplanned, ALL)],
        }
    }

    pub fn count(self, queue: &Queue, clock: QueueClock) -> u64 {
        self.stretches(clock).into_iter().map(|(line, keys)| queue.count_within(line, keys)).sum()
    }
}

/// For how long the oldest task has been due that nobody has. Of ready tasks the first of each of so many priorities is looked at.
pub fn oldest_ms(queue: &Queue, clock: QueueClock, priorities: usize) -> u64 {
    let ready = std::iter::successors(queue.first_ready(0), |task| queue.first_ready(task.priority.checked_add(1)?));
    let stretches = [ShownState::Ready, ShownState::Overdue].into_iter().flat_map(|state| state.stretches(clock));
    let firsts = ready.take(priorities).chain(stretches.filter_map(|(line, keys)| queue.first(line, keys)));
    firsts.map(|task| clock.date_ms.saturating_sub(task.due_ms)).max().unwrap_or(0)
}

/// The spots of a state's tasks, each once, behind this one.
pub fn spots_behind(
    queue: &Queue,
    state: ShownState,
    clock: QueueClock,
    last: Option<TaskSpot>,
) -> impl Iterator<Item = TaskSpot> {
    let stretches =
        state.stretches(clock).into_iter().filter(move |(line, _)| last.is_none_or(|last| last.line <= *line));
    let spots = stretches.flat_map(move |(line, keys)| {
        let start = TaskSpot::before(line, keys.start);
        queue.spots_from(last.map_or(start, |last| last.max(start))).take_while(move |spot| spot.key < keys.end)
    });
    let mut before = last;
    spots.filter(move |spot| before.replace(*spot) != Some(*spot))
}

impl Keyspace {
    /// What so many queues at most hold when log time is `clock`. Groups are none.
    pub fn queue_reports(&self, clock: LogTime, most: usize) -> Vec<QueueReport> {
        let report = |(key, queue): (FullKey<'_>, &Queue)| {
            let clock = self.slot_clocks(key, clock).of(queue);
            let count = |state: ShownState| state.count(queue, clock);
            let (ready, overdue, taken) =
                (count(ShownState::Ready), count(ShownState::Overdue), count(ShownState::Taken));
            let (waiting, failed) = (ready + overdue + count(ShownState::Lane), count(ShownState::Failed));
            let (later, oldest_ms) =
                (queue.task_count() - waiting - taken - failed, oldest_ms(queue, clock, PRIORITIES_MAX));
            let counts = QueueCounts { waiting, later, taken, overdue, failed, oldest_ms };
            QueueReport {
                name: super::ids::QueueIds::of(key.bytes).queue.escape_ascii().to_string(),
                database: key.database.number(),
                counts,
            }
        };
        self.queues().take(PASSED_MAX).filter(|(_, queue)| !queue.head().is_group).take(most).map(report).collect()
    }
}
