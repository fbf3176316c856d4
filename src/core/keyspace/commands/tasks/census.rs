//! Counts tasks by their client-visible state. A due task counts as ready even if no command has moved it yet.

use std::ops::Range;

use crate::keyspace::Store;
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::meter;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Queue, Task, TaskLine, TaskSpot, TaskState};
use crate::protocol::reports::queues::{QueueCounts, QueueReport};
use crate::topology::LogTime;

const ALL: Range<u128> = 0..u128::MAX;
/// How many priorities a periodic report examines to find the oldest task. Below feature level 2, this also limits `TASK.INFO`.
pub const PRIORITIES_MAX: usize = 64;
/// The maximum number of queues and groups that one report scans.
const PASSED_MAX: usize = 20_000;

/// A task's state as `TASK.INFO` and `TASK.LIST` report it.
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

    /// The index ranges that hold the tasks in this state, in line order.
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

/// How long the oldest untaken task has been due. Among ready tasks, only the first of each of the first `priorities` is examined.
pub fn oldest_ms(queue: &Queue, clock: QueueClock, priorities: usize) -> u64 {
    let ready = std::iter::successors(queue.first_ready(0), |task| queue.first_ready(task.priority.checked_add(1)?));
    let stretches = [ShownState::Ready, ShownState::Overdue].into_iter().flat_map(|state| state.stretches(clock));
    let ready = ready.take(priorities).take_while(|_| meter::spend(meter::BUILD_STEPS));
    let firsts = ready.chain(stretches.filter_map(|(line, keys)| queue.first(line, keys)));
    firsts.map(|task| clock.date_ms.saturating_sub(task.due_ms)).max().unwrap_or(0)
}

/// The distinct spots of the tasks in `state` that come after `last`.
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

impl Store {
    /// Reports on at most `most` queues at log time `clock`. Groups are skipped.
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
