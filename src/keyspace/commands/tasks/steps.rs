//! The entries that a leader logs for queues, and the queries that tell it when to log them.
//!
//! Nothing is logged when a task becomes due, unless a client is waiting or very many tasks are due at once. The set of queues to check is
//! not replicated state: a new leader checks all of them.

use std::collections::BTreeSet;

use crate::keyspace::LockLedger;
use crate::keyspace::blocking::AwaitedType;
use crate::keyspace::error::EntryError;
use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Collection, Queue, Task, TaskId, TaskLine, TaskSpot, TaskState, ValueType};
use crate::keyspace::{KeyWriter, Keyspace, Store};
use crate::planted::{self, Bug};
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::gates::LOCKED_LEASES_PAUSE_FROM;
use crate::topology::{Database, LogTime, Slot};

/// The maximum number of changed keys that are remembered until a leader collects them.
const NEWS_MAX: usize = 16_384;
/// The maximum number of tasks of one queue that are planned in one batch.
const PLANNED_MAX: usize = 256;

wire_enum! {
    /// The payload of [`Entry::Queue`](crate::keyspace::Entry::Queue).
    pub enum QueueStep<'a> {
        /// Follows an election, or a shard's first slot. The time since the previous entry does not count against leases.
        Lead {} = 0,
        /// A task has become due or a stream entry idle for waiting clients, or a member's lease has expired.
        Wake { database: Database, key: &'a [u8] } = 1,
        /// The next run time (`None` for never) of a task that became unplanned in the change `since`.
        Plan { database: Database, key: &'a [u8], name: &'a [u8], since: u64, next_ms: Option<u64> } = 2,
        /// A result that a worker produced while its replica had no leader.
        Merge { database: Database, key: &'a [u8], id: &'a [u8], number: u64, deadline_ms: u64, data: &'a [u8] } = 3,
        /// Moves one batch of a backlog of due tasks. Requires feature level 2.
        Advance { database: Database, key: &'a [u8] } = 4,
    }
}

/// The queues that the leader must check again.
#[derive(Clone, Debug, Default)]
pub struct QueueNews {
    keys: BTreeSet<OwnedKey>,
}

impl QueueNews {
    /// Takes over the news of a fork.
    pub fn adopt(&mut self, fork: &Self) {
        fork.keys.iter().for_each(|key| self.note(key.as_key()));
    }

    pub fn note(&mut self, key: FullKey<'_>) {
        if self.keys.len() < NEWS_MAX {
            self.keys.insert(key.into());
        }
    }
}

/// What a leader has to do for a queue.
#[derive(Debug, Default)]
pub struct QueueAttention {
    /// Milliseconds until waiting clients should be retried, or a member's lease expires.
    pub wake_in_ms: Option<u64>,
    /// Milliseconds until the queue has a backlog.
    pub backlog_in_ms: Option<u64>,
    /// Tasks whose next run times the leader must compute.
    pub unplanned: Vec<Task>,
    /// The current wall-clock time.
    pub date_ms: u64,
}

impl Store {
    /// Pauses leases if the step is `Lead`. Called before the step advances log time to `time`.
    #[cold]
    pub(in crate::keyspace) fn pause_leases_until(&mut self, step: &[u8], time: LogTime, ledger: &mut LockLedger) {
        if planted::is(Bug::LeasesByLogTime) {
            return;
        }
        if QueueStep::decoded(step) != Some(QueueStep::Lead {}) {
            return;
        }
        let by_ms = time.0.saturating_sub(self.log_time().0);
        self.pause_leases(by_ms, |slot| !ledger.closes(slot));
        if self.level() >= LOCKED_LEASES_PAUSE_FROM && !planted::is(Bug::LockedLeasesRun) {
            ledger.defer_lease_pause(by_ms);
        }
    }

    /// Whether a client that waits for a task of a key may get one now.
    pub(in crate::keyspace) fn may_have_task(&self, key: FullKey<'_>) -> bool {
        let queue = self.queue_at(key, self.log_time());
        queue.is_some_and(|queue| queue.next_chance_ms(self.slot_clocks(key, self.log_time()).of(queue)) == Some(0))
            && !self.has_backlog(key, self.log_time())
    }

    /// All queues and groups.
    pub fn queues(&self) -> impl Iterator<Item = (FullKey<'_>, &Queue)> {
        self.slots_with_queues().flat_map(|slot| self.queues_in(slot))
    }

    /// The queues and groups of one slot.
    pub(in crate::keyspace) fn queues_in(&self, slot: Slot) -> impl Iterator<Item = (FullKey<'_>, &Queue)> {
        let tables = self.slot(slot).into_iter().flat_map(|data| data.tables());
        tables.flat_map(|(database, table)| {
            table.records_at_queues().filter_map(move |record| {
                Some((FullKey::new(database, record.key.as_bytes()), Queue::of(&record.value)?))
            })
        })
    }

    pub(super) fn slots_with_queues(&self) -> impl Iterator<Item = Slot> {
        let has_queues = self.usage().by_type.of(ValueType::Queue).keys > 0;
        let slots = has_queues.then(|| self.occupied().iter()).into_iter().flatten();
        slots.filter(|slot| self.slot(*slot).is_some_and(|data| data.has_queues()))
    }

    pub(in crate::keyspace) fn queue_at(&self, key: FullKey<'_>, clock: LogTime) -> Option<&Queue> {
        Queue::of(&self.live_resident(key, clock)?.value)
    }
}

impl Keyspace {
    /// The queues that need checking since the last call, or `None` if all do.
    pub fn take_queue_news(&mut self) -> Option<BTreeSet<OwnedKey>> {
        Some(std::mem::take(&mut self.queue_news.keys)).filter(|keys| keys.len() < NEWS_MAX)
    }

    /// What the leader has to do for `key` at log time `clock`.
    pub fn attention_for(&self, key: FullKey<'_>, clock: LogTime) -> QueueAttention {
        let Some(queue) = self.queue_at(key, clock) else {
            return QueueAttention { wake_in_ms: self.claim_in_ms(key, clock), ..QueueAttention::default() };
        };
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

    pub fn has_queues(&self) -> bool {
        self.usage().by_type.of(ValueType::Queue).keys > 0
    }
}

impl KeyWriter<'_> {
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
                self.within(database).end_leases_of_members(key);
                self.note_ready(FullKey::new(database, key));
            }
            QueueStep::Advance { database, key } => self.within(database).advance(key),
            QueueStep::Merge { database, key, id, number, deadline_ms, data } => {
                self.within(database).merge_result(key, id, (number, deadline_ms), data);
            }
            QueueStep::Plan { database, key, name, since, next_ms } => {
                self.within(database).plan(key, &TaskId::Name(name.into()), since, next_ms);
            }
        }
        Ok(())
    }

    /// Ignored if the task was replaced meanwhile. Otherwise a new cron expression would get the time computed for the old one.
    fn plan(&mut self, key: &[u8], id: &TaskId, since: u64, next_ms: Option<u64>) {
        let full_key = self.selected(key);
        let found = self.queue_at(full_key, self.log_time()).and_then(|queue| queue.get(id));
        let Some((task, _)) = found.filter(|(task, _)| task.state == TaskState::Unplanned && task.since == since)
        else {
            return;
        };
        let clocks = self.slot_clocks(full_key, self.log_time());
        self.edit_collection(key, |queue: &mut Queue| (Changed::Yes, queue.plan(task, next_ms, clocks.of(queue))));
        self.note_ready(full_key);
        self.note_queue(full_key);
    }
}
