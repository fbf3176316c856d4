//! Whether a node has anything to do, for one that sleeps while it has not (`node::server::idle_sleep`), and what it makes up for when it wakes.

use std::collections::BTreeSet;

use super::Engine;
use crate::topology::NodeName;

/// The ticks of its groups in one sleep, however long: a heartbeat is due with each, so that they stay in proportion to elections.
pub(super) const TICKS_OF_SLEEP: u64 = 2;

/// What came since that was asked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    came: bool,
    slept_ticks: u64,
}

impl Activity {
    /// There is something to do.
    pub const fn note(&mut self) {
        self.came = true;
    }

    pub(super) fn take_slept(&mut self) -> u64 {
        std::mem::take(&mut self.slept_ticks)
    }
}

impl Engine {
    /// Before a tick: so many others were slept through.
    pub const fn sleep_through(&mut self, ticks: u64) {
        self.activity.slept_ticks = ticks;
    }

    /// There is something to do that the engine does not see.
    pub const fn note_activity(&mut self) {
        self.activity.note();
    }

    /// The nodes that send this one heartbeats, or answer its own.
    pub fn heartbeat_peers(&self) -> BTreeSet<&NodeName> {
        let others = self.replicas().flat_map(|replica| {
            let leader = replica.group.leader();
            let speaks = move |id: &_| *id != replica.id && (leader == Some(replica.id) || leader == Some(*id));
            replica.group.members().all().filter(speaks)
        });
        others.filter_map(|id| self.homes.get(&id)).collect()
    }

    /// Whether somebody wanted something since that was last asked.
    pub fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.activity.came)
    }

    /// Whether something is unfinished: a shard without a leader, members or slots that change, a transaction, a node that is away.
    pub fn is_restless(&self) -> bool {
        let is_restless = |replica: &super::Replica| {
            replica.group.leader().is_none()
                || replica.group.changes_members()
                // So followers are awake while clients write.
                || replica.pulse.is_written()
                || replica.txn.is_busy()
                || replica.has_near_alarm()
        };
        let is_away = self.peers.values().any(|peer| !peer.connected);
        is_away || self.slots_move || self.replicas.is_empty() || self.replicas().any(is_restless)
    }
}
