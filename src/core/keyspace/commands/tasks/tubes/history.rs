//! The counters behind beanstalkd's job and tube statistics. They are stored in `extra`, which is empty for a job that is simply waiting.

use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::value::{Queue, Task, notes};

/// A job's counters. As stored, they exclude the attempts that the task's `tries` still counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobHistory {
    /// The wall-clock time of its `put`.
    pub born_ms: u64,
    pub delay_seconds: u64,
    pub reserves: u64,
    pub timeouts: u64,
    pub releases: u64,
    pub buries: u64,
    pub kicks: u64,
}

impl JobHistory {
    /// The counters including all attempts of the task. Each attempt counts as timed out, except the last one if `is_held`.
    pub fn of(task: &Task, is_held: bool) -> Self {
        let ([born_ms, delay_seconds, reserves, timeouts, releases, buries, kicks], []) =
            notes::take(&task.extra).unwrap_or_default();
        let tries = u64::from(task.tries);
        Self {
            born_ms: if born_ms == 0 { task.due_ms } else { born_ms },
            delay_seconds,
            reserves: reserves + tries,
            timeouts: timeouts + tries.saturating_sub(is_held.into()),
            releases,
            buries,
            kicks,
        }
    }

    /// Stores the counters in the task, and resets its attempt count and token.
    pub fn keep_in(self, task: &mut Task) {
        let Self { born_ms, delay_seconds, reserves, timeouts, releases, buries, kicks } = self;
        (task.tries, task.token) = (0, 0);
        task.extra.clear();
        notes::put(&mut task.extra, [born_ms, delay_seconds, reserves, timeouts, releases, buries, kicks], []);
    }
}

/// A tube's counters since it was last empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct TubeHistory {
    pub puts: u64,
    pub deletes: u64,
    pub pauses: u64,
    pub pause_seconds: u64,
    /// The number of tasks, unless `TASK.*` has added or removed some since the last `put`.
    pub tasks: u64,
}

impl TubeHistory {
    pub fn of(queue: &Queue) -> Self {
        let ([puts, deletes, pauses, pause_seconds, tasks], []) = notes::take(&queue.head().extra).unwrap_or_default();
        Self { puts, deletes, pauses, pause_seconds, tasks }
    }

    /// The counters in the order of a report.
    pub const fn counts(self) -> [u64; 3] {
        [self.puts, self.deletes, self.pauses]
    }

    /// Stores the counters in the queue. Returns them if the queue is idle and about to [drop them](Queue::tidy), and zeros otherwise.
    pub fn keep_in(self, queue: &mut Queue, clock: QueueClock) -> [u64; 3] {
        queue.edit_head(|head| {
            head.extra.clear();
            notes::put(&mut head.extra, [self.puts, self.deletes, self.pauses, self.pause_seconds, self.tasks], []);
        });
        if queue.is_idle(clock) { self.counts() } else { [0; 3] }
    }
}
