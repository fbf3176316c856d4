//! Idle detection for a node that sleeps when it has no work (`node::server::idle_sleep`).

use super::Engine;
use crate::node::replica::Replica;

/// The Raft ticks counted for one sleep, however long. Each wakeup then sends a heartbeat, and heartbeats stay in proportion to elections.
pub(super) const TICKS_OF_SLEEP: u64 = 2;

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
