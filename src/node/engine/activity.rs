//! An engine's timer, and idle detection for a node that sleeps when it has no work (`node::shell::runtime::idle_sleep`).

use std::time::Duration;

use super::Engine;
use crate::net::Moment;
use crate::node::TICK;
use crate::node::replica::Replica;

/// The Raft ticks counted for one sleep, however long. Each wakeup then sends a heartbeat, and heartbeats stay in proportion to elections.
pub(super) const TICKS_OF_SLEEP: u64 = 2;

#[derive(Default)]
pub(super) struct Timer {
    ticks: u64,
    last: Option<Moment>,
}

impl Timer {
    /// The ticks since startup.
    pub const fn ticks(&self) -> u64 {
        self.ticks
    }

    /// Counts ticks. Returns how late they came, unless they are the first.
    pub fn advance(&mut self, passed: u64, now: Moment) -> Option<Duration> {
        self.ticks += passed;
        self.last.replace(now).map(|before| now.since(before).saturating_sub(TICK * passed as u32))
    }
}

impl Engine {
    /// Whether there was any work since the last call, or anything unsettled at a tick.
    pub fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.is_active)
    }
}

/// Whether a replica has no leader, is changing its members, takes part in a transaction, or has a task that is nearly due.
pub(super) fn is_unsettled(replica: &Replica) -> bool {
    replica.group().leader().is_none()
        || replica.group().changes_members()
        || replica.txn().is_busy()
        || replica.has_near_alarm()
}
