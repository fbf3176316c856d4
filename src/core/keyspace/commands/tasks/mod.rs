//! Task queues: `TASK.*` (see docs/internals/tasks.md for the rules).
//!
//! The layers, from the bottom: `clock` (a queue's clocks), `life` (the task life cycle), and the commands in `put`, `take`, `answer`,
//! `settings` and `inspect`. In addition, `steps` has the entries that leaders log for queues, `backlog` applies backpressure when very
//! many tasks are due, `census` counts tasks, and `tubes` serves beanstalkd clients.

mod answer;
mod backlog;
mod census;
mod clock;
mod ids;
mod inspect;
mod life;
mod options;
mod orphan;
mod put;
mod settings;
mod steps;
mod take;
#[cfg(test)]
pub mod tests;
mod tubes;

use crate::keyspace::call::clocks::QueueClock;
#[cfg(test)]
pub use backlog::ADVANCED_MAX;
pub use options::{milliseconds, within};
pub use orphan::{OrphanCursor, OrphanQueue};
pub use steps::{QueueNews, QueueStep};

use crate::keyspace::call::{Commands, ErrorReply, ReadCall, WriteCall};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Queue, TaskLine};
use crate::protocol::errors;
use crate::protocol::queue_parts::{PartedName, SEVERAL_PARTS};

pub const COMMANDS: &[Commands] = &[
    put::COMMANDS,
    take::COMMANDS,
    answer::COMMANDS,
    settings::COMMANDS,
    inspect::COMMANDS,
    tubes::WRITES,
    tubes::READS,
];

impl WriteCall<'_> {
    /// Modifies the queue at `key`, or an empty one if the key is missing, after moving due tasks to their proper lines. If `change`
    /// returns `Changed::No`, it must not have modified the queue.
    pub(super) fn edit_queue<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Queue, QueueClock) -> (Changed, R),
    ) -> Result<R, ErrorReply> {
        refuse_whole(key)?;
        if self.collection::<Queue>(key)?.is_some_and(|queue| queue.head().is_group) {
            return Err(errors::WRONG_TYPE.into());
        }
        let full_key = self.keyspace.selected(key);
        let clocks = self.keyspace.slot_clocks(full_key, self.keyspace.log_time());
        let most = self.keyspace.batch_limit(life::PROMOTED_MAX);
        let (changed, needs_leader, result) = self.edit(key, |queue: &mut Queue| {
            let clock = clocks.of(queue);
            let brought = queue.promote_due(clock, most);
            let (changed, result) = change(queue, clock);
            let changed = Changed::when(brought || changed == Changed::Yes);
            if changed == Changed::Yes {
                queue.tidy(clock);
            }
            (changed, (changed, queue.count(TaskLine::Unplanned) > 0 || queue.may_have_backlog(), result))
        })?;
        if changed == Changed::Yes {
            self.note_ready(key);
        }
        if needs_leader {
            self.keyspace.note_queue(full_key);
        }
        Ok(result)
    }
}

impl<'a> ReadCall<'a> {
    /// The queue at `key`, and its clock readings.
    pub(in crate::keyspace) fn queue(&self, key: &[u8]) -> Result<Option<(&'a Queue, QueueClock)>, ErrorReply> {
        refuse_whole(key)?;
        let clocks = self.keyspace.slot_clocks(FullKey::new(self.selection.database, key), self.clock);
        match self.collection::<Queue>(key)? {
            Some(queue) if queue.head().is_group => Err(errors::WRONG_TYPE.into()),
            queue => Ok(queue.map(|queue| (queue, clocks.of(queue)))),
        }
    }
}

/// The name of a queue with parts is not a key. It arrives here only if the request could not be routed to a single part.
fn refuse_whole(key: &[u8]) -> Result<(), &'static str> {
    if PartedName::of(key).is_some_and(|name| name.part.is_none()) { Err(SEVERAL_PARTS) } else { Ok(()) }
}
