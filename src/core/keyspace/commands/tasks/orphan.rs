//! Queues that stay available without a majority: how a leaderless replica reads tasks from its copy, and how results are merged.
//!
//! A result is accepted if its task has not been replaced, and the result has the later deadline. Comparing deadlines alone would let a
//! token derived from a user's old credentials overwrite the new credentials.

use super::ids::QueueIds;
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{DATE_MAX_MS, Queue, Task, TaskId, TaskLine, TaskSpot, TaskState};
use crate::keyspace::{KeyWriter, Store};
use crate::planted::{self, Bug};
use crate::protocol::internal::orphan::{ORPHAN_TOKEN, OrphanResult};
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::Database;

/// A replica's copy of a queue with `ORPHAN yes`.
#[derive(Clone, Copy, Debug)]
pub struct OrphanQueue<'a> {
    key: FullKey<'a>,
    queue: &'a Queue,
}

/// How far a replica has handed out the tasks of a queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct OrphanCursor(Option<TaskSpot>);

impl<'a> OrphanQueue<'a> {
    /// The size limit for the data of a task that is handed out, and of a result.
    pub const DATA_BYTES_MAX: usize = 128 << 10;
    /// No further task is added to a reply once it holds this much data.
    pub const ANSWER_BYTES_MAX: usize = 4 << 20;

    /// The latest deadline that is handed out at this date.
    pub fn horizon_ms(self, date_ms: u64) -> u64 {
        date_ms.saturating_add(self.queue.head().urgent_ms.min(self.queue.head().lead_ms))
    }

    /// The next untaken tasks whose deadlines are near, earliest first. Returns up to `count`, or a few more if they share a spot.
    pub fn next_due(self, cursor: &mut OrphanCursor, date_ms: u64, count: usize) -> Vec<OrphanResult> {
        let (last, mut due, mut bytes) = (cursor.0, Vec::new(), 0);
        let spots = self.queue.spots_from(last.unwrap_or(TaskSpot::before(TaskLine::Deadlines, 0)));
        for spot in spots.take_while(|spot| spot.key <= self.horizon_ms(date_ms).into()) {
            if due.len() >= count || bytes >= Self::ANSWER_BYTES_MAX {
                break;
            }
            if cursor.0.replace(spot) != Some(spot) {
                let fits = |task: &Task| self.queue.get(&task.id).is_some_and(|it| it.1.len() <= Self::DATA_BYTES_MAX);
                let ids = self.queue.tasks_at(spot).filter(fits).map(|it| QueueIds::of(self.key.bytes).text(&it.id));
                due.extend(ids.filter_map(|id| self.get(&id)).inspect(|task| bytes += task.data.len()));
            }
        }
        due
    }

    /// A task as stored in this copy. Its deadline is zero if it has none.
    pub fn get(self, id: &[u8]) -> Option<OrphanResult> {
        let (task, data) = self.queue.get(&QueueIds::of(self.key.bytes).parse(id)?)?;
        let (database, key, deadline_ms) =
            (self.key.database, self.key.bytes.into(), if task.has_deadline { task.due_ms } else { 0 });
        Some(OrphanResult { database, key, id: id.into(), number: task.number, deadline_ms, data: data.into() })
    }

    /// Whether `token` was issued for the current version of the task, by a leaderless replica or by the last leader.
    pub fn counts(self, id: &[u8], token: u64) -> bool {
        let task = QueueIds::of(self.key.bytes).parse(id).and_then(|id| self.queue.get(&id));
        let is_its =
            |task: &Task| token == ORPHAN_TOKEN | task.number || token == task.token && token != 0 && !task.is_replaced;
        task.is_some_and(|(task, _)| task.has_deadline && is_its(&task))
    }

    /// Writes the reply to a `TASK.TAKE`.
    pub fn write_taken(self, tasks: &[OrphanResult], reply: &mut ReplyWriter<'_>) {
        reply.array(tasks.len());
        for task in tasks {
            let numbers = [ORPHAN_TOKEN | task.number, 1, task.deadline_ms];
            super::take::write_row(reply, [QueueIds::of(self.key.bytes).queue, &task.id, &task.data], numbers);
        }
    }
}

impl Queue {
    /// The task that a result would change.
    fn outdated_by(&self, id: &TaskId, number: u64, deadline_ms: u64) -> Option<Task> {
        let (task, _) = self.get(id).filter(|_| self.head().is_orphan && deadline_ms <= DATE_MAX_MS)?;
        let mut is_same = task.number == number;
        if planted::is(Bug::OrphanCoversUpdate) {
            is_same = true;
        }
        (is_same && task.has_deadline && task.due_ms < deadline_ms).then_some(task)
    }

    /// Merges a result if it is still valid. A worker that has taken the task meanwhile keeps its lease.
    pub(super) fn merge(
        &mut self,
        id: &TaskId,
        (number, due_ms): (u64, u64),
        data: Option<&[u8]>,
        clock: QueueClock,
    ) -> bool {
        match self.outdated_by(id, number, due_ms) {
            Some(task) if task.state == TaskState::Taken => drop(self.put(&Task { due_ms, ..task }, data)),
            Some(task) => self.place(Task { due_ms, delay_end_ms: 0, tries: 0, token: 0, ..task }, data, clock),
            None => return false,
        }
        true
    }
}

impl Store {
    /// The queue at `key`, if it may be served without a majority.
    pub fn orphan_queue<'a>(&'a self, database: Database, key: &'a [u8]) -> Option<OrphanQueue<'a>> {
        let key = FullKey::new(database, key);
        self.queue_at(key, self.log_time())
            .filter(|queue| queue.head().is_orphan)
            .map(|queue| OrphanQueue { key, queue })
    }

    /// Whether merging a result would change anything, or `None` if this replica cannot tell.
    pub fn wants_result(&self, result: &OrphanResult) -> Option<bool> {
        // This replica's state may be older than the one that the task was read from.
        self.slot_version(result.database.slot(&result.key)).filter(|version| *version >= result.number)?;
        let found = self.orphan_queue(result.database, &result.key).zip(QueueIds::of(&result.key).parse(&result.id));
        Some(found.is_some_and(|(it, id)| it.queue.outdated_by(&id, result.number, result.deadline_ms).is_some()))
    }
}

impl KeyWriter<'_> {
    pub(super) fn merge_result(&mut self, key: &[u8], id: &[u8], result: (u64, u64), data: &[u8]) {
        let full_key = self.selected(key);
        let Some((_, id)) = self.orphan_queue(full_key.database, key).zip(QueueIds::of(key).parse(id)) else { return };
        let clocks = self.slot_clocks(full_key, self.log_time());
        self.edit_collection(key, |queue: &mut Queue| {
            (Changed::when(queue.merge(&id, result, Some(data), clocks.of(queue))), ())
        });
        self.note_ready(full_key);
    }
}
