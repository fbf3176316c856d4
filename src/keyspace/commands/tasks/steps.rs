//! What a leader logs for queues, and what it asks the state to know when.
//!
//! Nothing is logged when a task comes due, unless somebody waits for it or very many do at once. Which queues need a look is no replicated
//! state: a new leader looks at all of them.

use std::collections::BTreeSet;

use crate::keyspace::blocking::AwaitedType;
use crate::keyspace::error::EntryError;
use crate::keyspace::store::Keyspace;
use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Collection, Queue, Task, TaskId, TaskLine, TaskSpot, TaskState, ValueType};
use crate::planted::{self, Bug};
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{Database, LogTime, Slot};

/// Keys that are remembered for a leader that does not ask.
const NEWS_MAX: usize = 16_384;
/// Tasks of one queue that are planned in one go.
const PLANNED_MAX: usize = 256;

wire_enum! {
    /// What [`Entry::Queue`](crate::keyspace::Entry::Queue) says.
    pub enum QueueStep<'a> {
        /// A new leader's first entry: no lease has run since the entry before.
        Lead {} = 0,
        /// Something has come due for those who wait, or the lease of a member has ended.
        Wake { database: Database, key: &'a [u8] } = 1,
        /// When a task runs next that has been unplanned `since` that change. None: never.
        Plan { database: Database, key: &'a [u8], name: &'a [u8], since: u64, next_ms: Option<u64> } = 2,
        /// What a worker has made of a task while its replica had no leader.
        Merge { database: Database, key: &'a [u8], id: &'a [u8], number: u64, deadline_ms: u64, data: &'a [u8] } = 3,
        /// One batch of a backlog of due tasks is moved. From feature level 2 on.
        Advance { database: Database, key: &'a [u8] } = 4,
    }
}

/// The queues that a leader has to look at again.
#[derive(Clone, Debug, Default)]
pub struct QueueNews {
    keys: BTreeSet<OwnedKey>,
}

impl QueueNews {
    /// Notes one.
    pub fn note(&mut self, key: FullKey<'_>) {
        if self.keys.len() < NEWS_MAX {
            self.keys.insert(key.into());
        }
    }
}

/// What a leader has to do for a queue.
#[derive(Debug, Default)]
pub struct QueueAttention {
    /// In how many milliseconds those who wait are to be tried, or a member is gone.
    pub wake_in_ms: Option<u64>,
    /// In how many milliseconds the queue has a backlog.
    pub backlog_in_ms: Option<u64>,
    /// Tasks whose next times it has to say.
    pub unplanned: Vec<Task>,
    /// The date.
    pub date_ms: u64,
}

impl Keyspace {
    /// What a step does before it raises log time to `time`.
    #[cold]
    pub(in crate::keyspace) fn pause_leases_until(&mut self, step: &[u8], time: LogTime) {
        if QueueStep::decoded(step) == Some(QueueStep::Lead {}) && !planted::is(Bug::LeasesByLogTime) {
            self.pause_leases(time.0.saturating_sub(self.log_time.0));
        }
    }

    /// Applies [`Entry::Queue`](crate::keyspace::Entry::Queue).
    pub(in crate::keyspace) fn apply_queue_step(&mut self, step: &[u8]) -> Result<(), EntryError> {
        match QueueStep::decoded(step).ok_or(EntryError::Malformed("no step of a queue"))? {
            QueueStep::Lead {} => {}
            QueueStep::Wake { database, key }
            | QueueStep::Advance { database, key }
            | QueueStep::Plan { database, key, .. }
            | QueueStep::Merge { database, key, .. }
                if !self.admits(database.slot(key)) => {}
            QueueStep::Wake { database, key } => {
                self.within(database, |keyspace| keyspace.end_leases_of_members(key));
                self.blocking.note_ready(FullKey::new(database, key));
            }
            QueueStep::Advance { database, key } => self.within(database, |keyspace| keyspace.advance(key)),
            QueueStep::Merge { database, key, id, number, deadline_ms, data } => {
                self.within(database, |keyspace| keyspace.merge_result(key, id, (number, deadline_ms), data));
            }
            QueueStep::Plan { database, key, name, since, next_ms } => {
                self.within(database, |keyspace| keyspace.plan(key, &TaskId::Name(name.into()), since, next_ms));
            }
        }
        Ok(())
    }

    /// It is void if the task was put anew meanwhile: else a new expression would get the time of the old one.
    fn plan(&mut self, key: &[u8], id: &TaskId, since: u64, next_ms: Option<u64>) {
        let full_key = self.selected(key);
        let found = self.queue_at(full_key, self.log_time).and_then(|queue| queue.get(id));
        let Some((task, _)) = found.filter(|(task, _)| task.state == TaskState::Unplanned && task.since == since)
        else {
            return;
        };
        let clocks = self.slot_clocks(full_key, self.log_time);
        self.edit_collection(key, |queue: &mut Queue| (Changed::Yes, queue.plan(task, next_ms, clocks.of(queue))));
        self.blocking.note_ready(full_key);
        self.blocking.queue_news.note(full_key);
    }

    /// The queues that need another look since the last call; none: all do.
    pub fn take_queue_news(&mut self) -> Option<BTreeSet<OwnedKey>> {
        Some(std::mem::take(&mut self.blocking.queue_news.keys)).filter(|keys| keys.len() < NEWS_MAX)
    }

    /// What a leader whose clock shows this has to do for a key.
    pub fn attention_for(&self, key: FullKey<'_>, clock: LogTime) -> QueueAttention {
        let Some(queue) = self.queue_at(key, clock) else { return QueueAttention::default() };
        let now = self.slot_clocks(key, clock).of(queue);
        let spots = queue.spots_from(TaskSpot::before(TaskLine::Unplanned, 0)).take(PLANNED_MAX);
        QueueAttention {
            wake_in_ms: (queue.head().is_group || self.blocking.awaits(key, AwaitedType::Task))
                .then(|| queue.next_chance_ms(now))
                .flatten(),
            backlog_in_ms: queue.backlog_in_ms(now).filter(|_| self.is_unbatched() && !queue.head().is_group),
            unplanned: spots.flat_map(|spot| queue.tasks_at(spot)).collect(),
            date_ms: now.date_ms,
        }
    }

    /// Whether a client that waits for a task of a key may get one now.
    pub(in crate::keyspace) fn may_have_task(&self, key: FullKey<'_>) -> bool {
        let queue = self.queue_at(key, self.log_time);
        queue.is_some_and(|queue| queue.next_chance_ms(self.slot_clocks(key, self.log_time).of(queue)) == Some(0))
            && !self.has_backlog(key, self.log_time)
    }

    /// Whether there is any queue or group.
    pub const fn has_queues(&self) -> bool {
        self.usage().by_type.of(ValueType::Queue).keys > 0
    }

    /// All queues and groups.
    pub fn queues(&self) -> impl Iterator<Item = (FullKey<'_>, &Queue)> {
        self.slots_with_queues().flat_map(|slot| self.queues_in(slot))
    }

    /// Those of one slot.
    pub(in crate::keyspace) fn queues_in(&self, slot: Slot) -> impl Iterator<Item = (FullKey<'_>, &Queue)> {
        let tables = self.slot(slot).into_iter().flat_map(|data| data.tables());
        tables.flat_map(|(database, table)| {
            table.records_at_queues().filter_map(move |record| {
                Some((FullKey::new(database, record.key.as_bytes()), Queue::of(&record.value)?))
            })
        })
    }

    pub(super) fn slots_with_queues(&self) -> impl Iterator<Item = Slot> {
        let slots = self.has_queues().then(|| self.occupied().iter()).into_iter().flatten();
        slots.filter(|slot| self.slot(*slot).is_some_and(|data| data.has_queues()))
    }

    pub(in crate::keyspace) fn queue_at(&self, key: FullKey<'_>, clock: LogTime) -> Option<&Queue> {
        Queue::of(&self.live(key, clock)?.value)
    }
}
