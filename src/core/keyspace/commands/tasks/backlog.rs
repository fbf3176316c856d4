//! Backpressure for queues in which very many tasks become due at once.
//!
//! Every command first moves all due tasks to their proper lines, so that its result does not depend on a batch size. Moving a million
//! would stall the node for seconds. So the leader logs [`QueueStep::Advance`](super::QueueStep::Advance), which moves one batch, and holds
//! back the queue's commands until at most one batch is left.

use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Queue, TaskSpot};
use crate::keyspace::{KeyWriter, Store};
use crate::topology::LogTime;
use crate::topology::history::UNBATCHED_FROM;

/// The batch size: how many due tasks one step moves.
pub const ADVANCED_MAX: usize = 16_384;

impl Queue {
    /// Whether the queue has enough tasks with a timer to form a backlog.
    pub(super) fn may_have_backlog(&self) -> bool {
        Self::TIMED_LINES.into_iter().any(|line| self.count(line) > ADVANCED_MAX as u64)
    }

    /// Milliseconds until more than one batch is due, unless a command runs first.
    pub(in crate::keyspace) fn backlog_in_ms(&self, clock: QueueClock) -> Option<u64> {
        let long = Self::timed_lines(clock).filter(|(line, _)| self.count(*line) > ADVANCED_MAX as u64);
        let waits = long.filter_map(|(line, now_ms)| {
            Some((self.spots_from(TaskSpot::before(line, 0)).nth(ADVANCED_MAX)?.key as u64).saturating_sub(now_ms))
        });
        waits.min()
    }

    /// Whether more than a batch is due.
    pub(super) fn has_backlog(&self, clock: QueueClock) -> bool {
        let mut lines = Self::timed_lines(clock);
        self.may_have_backlog()
            && lines.any(|(line, now_ms)| self.count_within(line, 0..u128::from(now_ms) + 1) > ADVANCED_MAX as u64)
    }
}

impl Store {
    /// Whether results are independent of batch sizes. Logs of earlier feature levels replay with the limits that they had.
    pub(in crate::keyspace) fn is_unbatched(&self) -> bool {
        self.level() >= UNBATCHED_FROM
    }

    /// The number of items that a command may process: `before` at earlier feature levels, and otherwise unlimited.
    pub(in crate::keyspace) fn batch_limit(&self, before: usize) -> usize {
        if self.is_unbatched() { usize::MAX } else { before }
    }

    /// Whether a key holds a queue whose commands have to wait for its due tasks to be moved.
    pub fn has_backlog(&self, key: FullKey<'_>, clock: LogTime) -> bool {
        let queue = self.queue_at(key, clock).filter(|queue| self.is_unbatched() && !queue.head().is_group);
        queue.is_some_and(|queue| queue.has_backlog(self.slot_clocks(key, clock).of(queue)))
    }
}

impl KeyWriter<'_> {
    /// Moves one batch of due tasks.
    pub(super) fn advance(&mut self, key: &[u8]) {
        let full_key = self.selected(key);
        if self.queue_at(full_key, self.log_time()).is_some_and(|queue| !queue.head().is_group) {
            let clocks = self.slot_clocks(full_key, self.log_time());
            self.edit_collection(key, |queue: &mut Queue| {
                (Changed::when(queue.promote_due(clocks.of(queue), ADVANCED_MAX)), ())
            });
            self.note_ready(full_key);
            self.note_queue(full_key);
        }
    }
}
