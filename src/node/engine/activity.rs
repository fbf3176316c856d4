//! Idle detection for a node that sleeps when it has no work (`node::server::idle_sleep`), and the ticks that it makes up on waking.

use std::collections::BTreeSet;

use super::Engine;
use crate::topology::NodeName;

/// The Raft ticks counted for one sleep, however long. Each wakeup then sends a heartbeat, and heartbeats stay in proportion to elections.
pub(super) const TICKS_OF_SLEEP: u64 = 2;

/// Activity and skipped ticks since they were last taken.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    came: bool,
    slept_ticks: u64,
}

impl Activity {
    /// Records that there is work.
    pub const fn note(&mut self) {
        self.came = true;
    }

    pub(super) fn take_slept(&mut self) -> u64 {
        std::mem::take(&mut self.slept_ticks)
    }
}

impl Engine {
    /// Call before a tick, with the number of ticks that the node slept through.
    pub const fn sleep_through(&mut self, ticks: u64) {
        self.activity.slept_ticks = ticks;
    }

    /// Records work that the engine cannot see itself.
    pub const fn note_activity(&mut self) {
        self.activity.note();
    }

    /// The nodes that send this one heartbeats, or answer its own.
    pub fn heartbeat_peers(&self) -> BTreeSet<&NodeName> {
        let others = self.replicas().flat_map(|replica| {
            let leader = replica.group().leader();
            let speaks = move |id: &_| *id != replica.id() && (leader == Some(replica.id()) || leader == Some(*id));
            replica.group().members().all().filter(speaks)
        });
        others.filter_map(|id| self.homes.get(&id)).collect()
    }

    /// Whether there was any activity since the last call.
    pub fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.activity.came)
    }

    /// Whether anything is unsettled: a leaderless shard, a membership change, a slot migration, a transaction, or a disconnected peer.
    pub fn is_restless(&self) -> bool {
        let is_restless = |replica: &super::Replica| {
            replica.group().leader().is_none()
                || replica.group().changes_members()
                // Keeps followers awake while clients write.
                || replica.pulse().is_written()
                || replica.txn().is_busy()
                || replica.has_near_alarm()
        };
        let is_away = self.peers.values().any(|peer| !peer.connected);
        is_away || self.slots_move || self.replicas.is_empty() || self.replicas().any(is_restless)
    }
}
