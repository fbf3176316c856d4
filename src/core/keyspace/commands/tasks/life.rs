//! The life cycle of a task, from `PUT` to `ACK`.
//!
//! Invariants:
//! - A lane has at most one task that is ready or taken. If it has none, none of its tasks is held.
//! - A task has at most one valid fencing token. It stays valid until the worker reports a result, or the task is replaced or taken again.

use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::meter;
use crate::keyspace::value::{DATE_MAX_MS, Queue, Task, TaskId, TaskLine, TaskState};
use crate::planted::{self, Bug};

/// Below feature level 2: the maximum number of due tasks that one command moves to their proper lines.
pub const PROMOTED_MAX: usize = 64;
/// The retry backoff after the first failure. It doubles with each further failure.
const PAUSE_MS: u64 = 1000;
const PAUSE_MAX_MS: u64 = 3_600_000;
/// One take in this many prefers ordinary tasks. Otherwise they would starve while urgent tasks keep all workers busy.
const ORDINARY_FIRST_ONE_IN: u64 = 8;

/// When a failed task is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// With exponential backoff.
    Growing,
    /// After this many milliseconds.
    After(u64),
    /// Only on request.
    Never,
}

impl Queue {
    /// Stores an untaken task in the state that follows from its times.
    pub(in crate::keyspace) fn place(&mut self, task: Task, data: Option<&[u8]>, clock: QueueClock) {
        if task.delay_end_ms == 0 && !task.has_deadline && task.due_ms > clock.date_ms {
            self.store(task, TaskState::Later, data, clock);
        } else {
            self.put_back(task, data, clock);
        }
    }

    /// Like `place`, for a task that has already been due. It does not wait for its date again, even if the wall clock was set back.
    pub(in crate::keyspace) fn put_back(&mut self, mut task: Task, data: Option<&[u8]>, clock: QueueClock) {
        if task.delay_end_ms <= clock.elapsed_ms {
            task.delay_end_ms = 0;
        }
        let state = match &task {
            // Its first run time is not known yet.
            Task { due_ms: 0, cron, .. } if !cron.is_empty() => TaskState::Unplanned,
            Task { delay_end_ms: 1.., .. } => TaskState::Delayed,
            Task { has_deadline: true, .. } => TaskState::Deadline,
            Task { lane, .. } if lane.is_empty() => TaskState::Ready,
            _ => TaskState::Held,
        };
        self.store(task, state, data, clock);
    }

    /// Stores an untaken task in the given state.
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

    /// Removes a task in any state.
    pub(in crate::keyspace) fn delete(&mut self, id: &TaskId) -> bool {
        self.remove(id).map(|task| self.advance_lane(task.occupied_lane())).is_some()
    }

    /// Makes the oldest eligible task of a lane its ready task, unless a task of the lane is taken.
    fn advance_lane(&mut self, lane: u64) {
        let keys = u128::from(lane) << u64::BITS..u128::from(lane + 1) << u64::BITS;
        let Some(oldest) = (lane != 0).then(|| self.first(TaskLine::Held, keys)).flatten() else { return };
        let mut occupant = self.occupant(lane);
        if planted::is(Bug::LaneIgnored) {
            occupant = None;
        }
        match occupant {
            Some(other) if other.state == TaskState::Taken || other.number < oldest.number => return,
            Some(other) => drop(self.put(&Task { state: TaskState::Held, ..other }, None)),
            None => {}
        }
        self.put(&Task { state: TaskState::Ready, ..oldest }, None);
    }

    fn occupant(&self, lane: u64) -> Option<Task> {
        (lane != 0).then(|| self.first(TaskLine::Occupied, lane.into()..u128::from(lane) + 1))?
    }

    /// The lines whose tasks change state when a timer expires.
    pub(super) const TIMED_LINES: [TaskLine; 3] = [TaskLine::Leases, TaskLine::Delays, TaskLine::Dates];

    /// The timed lines, each with the current reading of its clock.
    pub(super) fn timed_lines(clock: QueueClock) -> impl Iterator<Item = (TaskLine, u64)> {
        Self::TIMED_LINES.into_iter().zip([clock.lease_ms, clock.elapsed_ms, clock.date_ms])
    }

    /// Moves at most `most` due tasks to their proper lines. Returns whether there were any.
    pub(in crate::keyspace) fn promote_due(&mut self, clock: QueueClock, most: usize) -> bool {
        let mut brought = 0;
        for (line, now_ms) in Self::timed_lines(clock) {
            while brought < most
                && let Some(task) = self.first(line, 0..u128::from(now_ms) + 1)
                && meter::spend(meter::TASK_STEPS)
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

    /// Clears obsolete metadata, so that the key of a queue without tasks and settings is removed.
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

    /// Whether the queue is empty and not paused.
    pub(super) const fn is_idle(&self, clock: QueueClock) -> bool {
        self.task_count() == 0 && self.head().pause_end_ms <= clock.elapsed_ms
    }

    /// Returns an error if the queue has reached its task limit.
    pub(super) fn check_room(&self) -> Result<(), String> {
        match self.head().limit {
            limit @ 1.. if limit <= self.task_count() => Err(format!("FULL the queue has its limit of {limit} tasks")),
            _ => Ok(()),
        }
    }

    /// The task to hand out next. `chance` is an arbitrary number that occasionally puts ordinary tasks first.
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

    /// Milliseconds until a task may become available at the earliest, or `None` if only a command can make one available.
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

    /// Leases a task to a worker for `lease_ms`, which defaults to the task's setting and then the queue's. Returns the updated task.
    pub(in crate::keyspace) fn hand_out(&mut self, mut task: Task, lease_ms: Option<u64>, clock: QueueClock) -> Task {
        let lease_ms = lease_ms.or(Some(task.lease_ms).filter(|ms| *ms > 0)).unwrap_or(self.head().lease_ms);
        let mut token = clock.number;
        if planted::is(Bug::TokenGivenAgain) && task.token > 0 {
            token = task.token;
        }
        (task.state, task.lease_end_ms, task.delay_end_ms, task.since) =
            (TaskState::Taken, clock.lease_ms + lease_ms, 0, 0);
        (task.tries, task.token) = (task.tries.saturating_add(1), token);
        self.put(&task, None);
        task
    }

    /// Returns the task if `token` is its valid fencing token.
    pub(in crate::keyspace) fn claimed(&self, id: &TaskId, token: u64) -> Option<Task> {
        self.get(id).map(|(task, _)| task).filter(|task| token != 0 && task.token == token)
    }

    /// Frees a task that was replaced while taken, once the worker is done with the old version.
    pub(in crate::keyspace) fn free_replaced(&mut self, task: Task, clock: QueueClock) {
        self.place(Task { token: 0, ..task }, None, clock);
    }

    /// Completes a task: deletes it, or schedules its next run.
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

    /// Handles a failed attempt. A scheduled task is retried no later than the time of its next run.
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

    /// Applies the next run time that the leader computed for a `CRON` task. After a failed attempt, that time only caps the backoff.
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

    /// Renews a lease, even an expired one, for `lease_ms` from now. Returns `false` if the task has failed permanently, or its lane has
    /// moved on.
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

    /// Marks a task as failed. A scheduled task continues with its next run instead, so that no schedule ends silently.
    fn give_up(&mut self, task: Task, clock: QueueClock) {
        if task.has_schedule() { self.finish(task, clock) } else { self.store(task, TaskState::Failed, None, clock) }
    }
}

/// For an `EVERY` task: the first scheduled time after both the current run and the present.
fn next_run_ms(task: &Task, clock: QueueClock) -> Option<u64> {
    let passed = clock.date_ms.saturating_sub(task.due_ms).checked_div(task.every_ms)?;
    Some((task.due_ms + (passed + 1) * task.every_ms).min(DATE_MAX_MS))
}
