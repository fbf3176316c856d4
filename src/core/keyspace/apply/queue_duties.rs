//! What a leader has to do for queues: when to wake clients, plan tasks or move a backlog, and the pause of leases after an election.

use std::collections::BTreeSet;

use crate::keyspace::call::AwaitedType;
use crate::keyspace::commands::tasks::QueueStep;
use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::value::{Task, TaskLine, TaskSpot, ValueType};
use crate::keyspace::{Keyspace, LockLedger, Store};
use crate::planted::{self, Bug};
use crate::protocol::wire::Wire;
use crate::topology::LogTime;
use crate::topology::history::LOCKED_LEASES_PAUSE_FROM;

/// The maximum number of tasks of one queue that are planned in one batch.
const PLANNED_MAX: usize = 256;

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
}

impl Keyspace {
    /// The queues that need checking since the last call, or `None` if all do.
    pub fn take_queue_news(&mut self) -> Option<BTreeSet<OwnedKey>> {
        self.queue_news.take()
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
