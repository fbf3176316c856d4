//! Queues of tasks: `TASK.*` (docs/internals/tasks.md has the rules).
//!
//! From the ground up: `clock` (the times that a queue lives in) < `life` (what happens to a task) < the commands: `put`, `take`, `answer`,
//! `settings`, `inspect`. Beside them `steps` is what leaders log for queues, `backlog` paces very many due tasks, `census` counts tasks, and `tubes` is
//! for clients of beanstalkd.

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

#[cfg(test)]
pub use backlog::ADVANCED_MAX;
pub use clock::{QueueClock, SlotClocks};
pub use options::{milliseconds, within};
pub use orphan::{OrphanCursor, OrphanQueue};
pub use steps::{QueueAttention, QueueNews, QueueStep};

use crate::keyspace::apply::call::{Commands, ErrorReply, ReadCall, WriteCall};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Queue, TaskLine};
use crate::protocol::errors;
use crate::protocol::queue_parts::{PartedName, SEVERAL_PARTS};

/// The commands here.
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
    /// Changes the queue of a key, an empty one if it is not there, after what has come due is brought to where it belongs. A `change`
    /// that says no has changed nothing.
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
        let clocks = self.keyspace.slot_clocks(full_key, self.keyspace.log_time);
        let most = self.keyspace.batch_limit(life::BROUGHT_MAX);
        let (changed, needs_leader, result) = self.edit(key, |queue: &mut Queue| {
            let clock = clocks.of(queue);
            let brought = queue.bring_due(clock, most);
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
            self.keyspace.blocking.queue_news.note(full_key);
        }
        Ok(result)
    }
}

impl<'a> ReadCall<'a> {
    /// The queue that a key holds, and the present there.
    pub(in crate::keyspace) fn queue(&self, key: &[u8]) -> Result<Option<(&'a Queue, QueueClock)>, ErrorReply> {
        refuse_whole(key)?;
        let clocks = self.keyspace.slot_clocks(FullKey::new(self.selection.database, key), self.clock);
        match self.collection::<Queue>(key)? {
            Some(queue) if queue.head().is_group => Err(errors::WRONG_TYPE.into()),
            queue => Ok(queue.map(|queue| (queue, clocks.of(queue)))),
        }
    }
}

/// The name of a queue with parts is no key. It comes here only where a request could not go to one part.
fn refuse_whole(key: &[u8]) -> Result<(), &'static str> {
    if PartedName::of(key).is_some_and(|name| name.part.is_none()) { Err(SEVERAL_PARTS) } else { Ok(()) }
}
