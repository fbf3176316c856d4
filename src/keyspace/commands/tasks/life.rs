//! What happens to a task, from its `PUT` to its `ACK`.
//!
//! Invariants:
//! - A lane has at most one task that is ready or taken. If it has none, none of its tasks is held.
//! - A task has at most one token that counts. It counts until the task is answered for, put anew, or taken again.

use super::clock::QueueClock;
use crate::keyspace::value::{DATE_MAX_MS, Queue, Task, TaskId, TaskLine, TaskState};
use crate::planted::{self, Bug};

/// Below feature level 2: the due tasks that one command moves to where they belong.
pub const BROUGHT_MAX: usize = 64;
/// After a first failure; it doubles with each further one.
const PAUSE_MS: u64 = 1000;
const PAUSE_MAX_MS: u64 = 3_600_000;
/// One take in so many looks at ordinary tasks first. Else nothing but urgent ones is done while these keep all workers busy.
const ORDINARY_FIRST_ONE_IN: u64 = 8;

/// How long a task that has failed waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Longer with each try.
    Growing,
    /// So many milliseconds.
    After(u64),
    /// For somebody to ask.
    Never,
}

impl Queue {
    /// Stores a task that is not taken, in the state that its times say.
    pub(in crate::keyspace) fn place(&mut self, task: Task, data: Option<&[u8]>, clock: QueueClock) {
        if task.delay_end_ms == 0 && !task.has_deadline && task.due_ms > clock.date_ms {
            self.store(task, TaskState::Later, data, clock);
        } else {
            self.put_back(task, data, clock);
        }
    }

    /// The same of one whose date has come once. It does not wait for that again, though the wall clock was set back.
    pub(in crate::keyspace) fn put_back(&mut self, mut task: Task, data: Option<&[u8]>, clock: QueueClock) {
        if task.delay_end_ms <= clock.elapsed_ms {
            task.delay_end_ms = 0;
        }
        let state = match &task {
            // Its first time is not known yet.
            Task { due_ms: 0, cron, .. } if !cron.is_empty() => TaskState::Unplanned,
            Task { delay_end_ms: 1.., .. } => TaskState::Delayed,
            Task { has_deadline: true, .. } => TaskState::Deadline,
            Task { lane, .. } if lane.is_empty() => TaskState::Ready,
            _ => TaskState::Held,
        };
        self.store(task, state, data, clock);
    }

    /// Stores a task that is not taken in this state.
    pub(in crate::keyspace) fn store(
        &mut self,
        mut task: Task,
        state: TaskState,
        data: Option<&[u8]>,
        clock: QueueClock,
    ) {
        (task.state, task.lease_end_ms, task.is_replaced, task.taken_in) = (state, 0, false, 0);
        task.since = if matches!(state, TaskState::Failed | TaskState::Unplanned) { clock.number } else { 0 };
        let left = self.put(&task, data).map_or(0, |before| before.occupied_lane());
        self.advance_lane(left);
        if state == TaskState::Held && task.lane_hash() != left {
            self.advance_lane(task.lane_hash());
        }
    }

    /// Removes a task in whatever state.
    pub(in crate::keyspace) fn delete(&mut self, id: &TaskId) -> bool {
        self.remove(id).map(|task| self.advance_lane(task.occupied_lane())).is_some()
    }

    /// Lets the oldest task of a lane that could be taken be the one that is ready, unless one is taken.
    fn advance_lane(&mut self, lane: u64) {
        let keys = u128::from(lane) << u64::BITS..u128::from(lane + 1) << u64::BITS;
        let Some(oldest) = (lane != 0).then(|| self.first(TaskLine::Held, keys)).flatten() else { return };
        match self.occupant(lane).filter(|_| !planted::is(Bug::LaneIgnored)) {
            Some(other) if other.state == TaskState::Taken || other.number < oldest.number => return,
            Some(other) => drop(self.put(&Task { state: TaskState::Held, ..other }, None)),
            None => {}
        }
        self.put(&Task { state: TaskState::Ready, ..oldest }, None);
    }

    fn occupant(&self, lane: u64) -> Option<Task> {
        (lane != 0).then(|| self.first(TaskLine::Occupied, lane.into()..u128::from(lane) + 1))?
    }

    /// The lines whose tasks move when their time has come.
    pub(super) const TIMED_LINES: [TaskLine; 3] = [TaskLine::Leases, TaskLine::Delays, TaskLine::Dates];

    /// Those lines, each with its present time.
    pub(super) fn timed_lines(clock: QueueClock) -> impl Iterator<Item = (TaskLine, u64)> {
        Self::TIMED_LINES.into_iter().zip([clock.lease_ms, clock.elapsed_ms, clock.date_ms])
    }

    /// Brings so many tasks at most whose time has come to where they belong. Returns whether there were any.
    pub(in crate::keyspace) fn bring_due(&mut self, clock: QueueClock, most: usize) -> bool {
        let mut brought = 0;
        for (line, now_ms) in Self::timed_lines(clock) {
            while brought < most
                && let Some(task) = self.first(line, 0..u128::from(now_ms) + 1)
            {
                brought += 1;
                match line {
                    TaskLine::Leases if task.is_replaced => self.free_replaced(task, clock),
                    TaskLine::Leases if self.is_exhausted(&task) => self.give_up(task, clock),
                    _ => self.put_back(task, None, clock),
                }
            }
        }
        brought > 0
    }

    /// Forgets what means nothing any more, so that a queue without tasks and settings is no key.
    pub(in crate::keyspace) fn tidy(&mut self, clock: QueueClock) {
        let head = self.head();
        let is_shifted = (head.elapsed_shift_ms, head.lease_shift_ms) != (0, 0);
        let has_history = !head.is_group && !head.extra.is_empty();
        if self.is_idle(clock) && (is_shifted || has_history || head.pause_end_ms > 0) {
            self.edit_head(|head| {
                (head.pause_end_ms, head.elapsed_shift_ms, head.lease_shift_ms) = (0, 0, 0);
                if has_history {
                    head.extra.clear();
                }
            });
        }
    }

    /// Whether it has neither tasks nor a pause.
    pub(super) const fn is_idle(&self, clock: QueueClock) -> bool {
        self.task_count() == 0 && self.head().pause_end_ms <= clock.elapsed_ms
    }

    /// An error if it may have no more tasks.
    pub(super) fn check_room(&self) -> Result<(), String> {
        match self.head().limit {
            limit @ 1.. if limit <= self.task_count() => Err(format!("FULL the queue has its limit of {limit} tasks")),
            _ => Ok(()),
        }
    }

    /// The task that is to be taken next. `chance`: any number, so that the order is turned now and then.
    pub(in crate::keyspace) fn next_to_take(&self, clock: QueueClock, chance: u64) -> Option<Task> {
        let (head, now) = (self.head(), u128::from(clock.date_ms));
        if head.pause_end_ms > clock.elapsed_ms {
            return None;
        }
        let ahead = |ms: u64| self.first(TaskLine::Deadlines, now..now + u128::from(ms) + 1);
        let urgent = || ahead(head.urgent_ms.min(head.lead_ms));
        let overdue = || self.first(TaskLine::Deadlines, 0..now);
        let first = if chance.is_multiple_of(ORDINARY_FIRST_ONE_IN) {
            self.first_ready(0).or_else(overdue).or_else(urgent)
        } else {
            urgent().or_else(overdue).or_else(|| self.first_ready(0))
        };
        first.or_else(|| ahead(head.lead_ms))
    }

    /// In how many milliseconds something may be taken at the earliest; none: not without a command.
    pub(in crate::keyspace) fn next_chance_ms(&self, clock: QueueClock) -> Option<u64> {
        let first = |line| {
            self.spots_from(crate::keyspace::value::TaskSpot::before(line, 0)).next().map(|spot| spot.key as u64)
        };
        let waits = [
            (self.count(TaskLine::Jobs) + self.count(TaskLine::Named) > 0).then_some(0),
            first(TaskLine::Deadlines).map(|at| at.saturating_sub(self.head().lead_ms).saturating_sub(clock.date_ms)),
            first(TaskLine::Dates).map(|at| at.saturating_sub(clock.date_ms)),
            first(TaskLine::Delays).map(|at| at.saturating_sub(clock.elapsed_ms)),
            first(TaskLine::Leases).map(|at| at.saturating_sub(clock.lease_ms)),
        ];
        Some(waits.into_iter().flatten().min()?.max(self.head().pause_end_ms.saturating_sub(clock.elapsed_ms)))
    }

    /// Gives a task to a worker, for so long or for as long as task or queue say. Returns it as it is then.
    pub(in crate::keyspace) fn hand_out(&mut self, mut task: Task, lease_ms: Option<u64>, clock: QueueClock) -> Task {
        let lease_ms = lease_ms.or(Some(task.lease_ms).filter(|ms| *ms > 0)).unwrap_or(self.head().lease_ms);
        let keeps_token = task.token > 0 && planted::is(Bug::TokenGivenAgain);
        (task.state, task.lease_end_ms, task.delay_end_ms, task.since) =
            (TaskState::Taken, clock.lease_ms + lease_ms, 0, 0);
        (task.tries, task.token) = (task.tries.saturating_add(1), if keeps_token { task.token } else { clock.number });
        self.put(&task, None);
        task
    }

    /// The task for which this token counts.
    pub(in crate::keyspace) fn claimed(&self, id: &TaskId, token: u64) -> Option<Task> {
        self.get(id).map(|(task, _)| task).filter(|task| token != 0 && task.token == token)
    }

    /// The worker of what a task was before it was put anew is done with it.
    pub(in crate::keyspace) fn free_replaced(&mut self, task: Task, clock: QueueClock) {
        self.place(Task { token: 0, ..task }, None, clock);
    }

    /// A task is done.
    pub(in crate::keyspace) fn finish(&mut self, mut task: Task, clock: QueueClock) {
        if !task.has_schedule() {
            self.delete(&task.id);
            return;
        }
        (task.token, task.tries, task.delay_end_ms, task.number) = (0, 0, 0, clock.number);
        match next_run_ms(&task, clock) {
            Some(due_ms) => self.place(Task { due_ms, ..task }, None, clock),
            None => self.store(task, TaskState::Unplanned, None, clock),
        }
    }

    /// A try has failed. A run is tried again by the time of the next one at the latest.
    pub(in crate::keyspace) fn fail(&mut self, mut task: Task, retry: Retry, clock: QueueClock) {
        let pause_ms = match retry {
            _ if task.state == TaskState::Failed => return,
            Retry::Never => return self.give_up(task, clock),
            _ if self.is_exhausted(&task) => return self.give_up(task, clock),
            Retry::After(pause_ms) => pause_ms,
            Retry::Growing => (PAUSE_MS << task.tries.saturating_sub(1).min(u32::BITS)).min(PAUSE_MAX_MS),
        };
        let until_next_ms = next_run_ms(&task, clock).map_or(u64::MAX, |next_ms| next_ms.saturating_sub(clock.date_ms));
        (task.token, task.delay_end_ms) = (0, clock.elapsed_ms + pause_ms.min(until_next_ms));
        if task.cron.is_empty() {
            self.place(task, None, clock)
        } else {
            self.store(task, TaskState::Unplanned, None, clock)
        }
    }

    /// The leader has said when a `CRON` task runs next. One that has failed only waits no longer than that.
    pub(super) fn plan(&mut self, mut task: Task, next_ms: Option<u64>, clock: QueueClock) {
        let Some(next_ms) = next_ms else { return self.store(task, TaskState::Failed, None, clock) };
        match task.delay_end_ms {
            0 => task.due_ms = next_ms.clamp(1, DATE_MAX_MS),
            end_ms => {
                task.delay_end_ms = end_ms.min(clock.elapsed_ms.saturating_add(next_ms.saturating_sub(clock.date_ms)))
            }
        }
        self.place(task, None, clock);
    }

    /// Lets a lease end so long from now, also one that is over. `false`: the task has failed for good, or its lane has gone on.
    pub(in crate::keyspace) fn prolong(&mut self, mut task: Task, lease_ms: u64, clock: QueueClock) -> bool {
        match (task.state, self.occupant(task.lane_hash()).filter(|other| other.id != task.id)) {
            (TaskState::Taken, _) | (TaskState::Ready | TaskState::Deadline, None) => {}
            (TaskState::Held, Some(other)) if other.state == TaskState::Ready => {
                self.put(&Task { state: TaskState::Held, ..other }, None);
            }
            _ => return false,
        }
        (task.state, task.lease_end_ms) = (TaskState::Taken, clock.lease_ms + lease_ms);
        self.put(&task, None);
        true
    }

    fn is_exhausted(&self, task: &Task) -> bool {
        (1..=task.tries.into()).contains(&self.head().tries)
    }

    /// A schedule goes on with its next run: none ends in silence.
    fn give_up(&mut self, task: Task, clock: QueueClock) {
        if task.has_schedule() { self.finish(task, clock) } else { self.store(task, TaskState::Failed, None, clock) }
    }
}

/// Of an `EVERY` task: its first time after that of its run, and after now.
fn next_run_ms(task: &Task, clock: QueueClock) -> Option<u64> {
    let passed = clock.date_ms.saturating_sub(task.due_ms).checked_div(task.every_ms)?;
    Some((task.due_ms + (passed + 1) * task.every_ms).min(DATE_MAX_MS))
}
