//! What beanstalkd's statistics say of the past of a job or a tube. It is kept in their `extra`; a job that only waits has none.

use super::super::clock::QueueClock;
use crate::keyspace::value::{Queue, Task, notes};

/// Of a job. Its present tries are in none of the counts yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobHistory {
    /// The date of its `put`.
    pub born_ms: u64,
    pub delay_seconds: u64,
    pub reserves: u64,
    pub timeouts: u64,
    pub releases: u64,
    pub buries: u64,
    pub kicks: u64,
}

impl JobHistory {
    /// With all tries of a task. Each has ended by its time, but for the last if that `is_held`.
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

    /// Writes it into its task, whose tries begin anew, and which is nobody's.
    pub fn keep_in(self, task: &mut Task) {
        let Self { born_ms, delay_seconds, reserves, timeouts, releases, buries, kicks } = self;
        (task.tries, task.token) = (0, 0);
        task.extra.clear();
        notes::put(&mut task.extra, [born_ms, delay_seconds, reserves, timeouts, releases, buries, kicks], []);
    }
}

/// Of a tube, since it was last empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct TubeHistory {
    pub puts: u64,
    pub deletes: u64,
    pub pauses: u64,
    pub pause_seconds: u64,
    /// How many tasks it has, unless `TASK.*` has put or removed some since the last `put`.
    pub tasks: u64,
}

impl TubeHistory {
    pub fn of(queue: &Queue) -> Self {
        let ([puts, deletes, pauses, pause_seconds, tasks], []) = notes::take(&queue.head().extra).unwrap_or_default();
        Self { puts, deletes, pauses, pause_seconds, tasks }
    }

    /// As a report has it.
    pub const fn counts(self) -> [u64; 3] {
        [self.puts, self.deletes, self.pauses]
    }

    /// Writes it into its queue. An idle one is about to [forget it](Queue::tidy): then its counts are returned, else zeros.
    pub fn keep_in(self, queue: &mut Queue, clock: QueueClock) -> [u64; 3] {
        queue.edit_head(|head| {
            head.extra.clear();
            notes::put(&mut head.extra, [self.puts, self.deletes, self.pauses, self.pause_seconds, self.tasks], []);
        });
        if queue.is_idle(clock) { self.counts() } else { [0; 3] }
    }
}
