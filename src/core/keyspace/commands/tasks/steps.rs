//! The entries that a leader logs for queues. `apply::queue_duties` tells it when to log them.
//!
//! Nothing is logged when a task becomes due, unless a client is waiting or very many tasks are due at once. The set of queues to check is
//! not replicated state: a new leader checks all of them.
//!
//! A time zone database can differ between machines, so apply leaves a `CRON` task *unplanned*, and the leader logs its
//! next run time. The leader logs `Wake` when a group member's lease ends, whether or not a client is waiting. So reads
//! see expired members disappear, and an abandoned lock leaves no key behind.

use std::collections::BTreeSet;

use crate::keyspace::error::EntryError;
use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Collection, Queue, TaskId, TaskState, ValueType};
use crate::keyspace::{KeyWriter, Store};
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{Database, LogTime, Slot};

/// The maximum number of changed keys that are remembered until a leader collects them.
const NEWS_MAX: usize = 16_384;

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

    /// The queues that were noted since the last call, or `None` if there were too many to remember.
    pub fn take(&mut self) -> Option<BTreeSet<OwnedKey>> {
        Some(std::mem::take(&mut self.keys)).filter(|keys| keys.len() < NEWS_MAX)
    }

    pub fn note(&mut self, key: FullKey<'_>) {
        if self.keys.len() < NEWS_MAX {
            self.keys.insert(key.into());
        }
    }
}

impl Store {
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
            table
                .records_at_queues()
                .filter_map(move |record| Some((FullKey::new(database, record.key()), Queue::of(&record.value)?)))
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
