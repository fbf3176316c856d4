//! Lets a replica without state lead only to pass on its log.
//!
//! If its log is the longest among the live voters, it grants none of them its vote, and nobody else can be elected. So it becomes a
//! *relay*: Raft's leader, which replicates its log and then transfers leadership.
//!
//! Invariant: a relay does not lead as far as any caller can tell. It takes no proposal, changes no member and confirms no read.
//!
//! A replica campaigns as a relay after 10 s without a leader. It commits the empty entry of its term, and transfers
//! leadership to an undamaged voter that has the whole log, which then rebuilds it. All of that is ordinary Raft, which
//! needs only the log, so no committed entry is lost. Everything that needs state asks `Group::leads` or
//! `Group::leads_surely`, and both are false on a relay.
//!
//! A relay logs no time, so it marks its `MsgTimeoutNow`, and its successor treats the time without a leader as an
//! outage. So does a successor that knows of the damage. A relay sends no snapshot, so it cannot help a voter that
//! needs one. That shard has no leader until another replica returns.

use raft::StateRole;

use super::Group;
use crate::planted::{self, Bug};
use crate::topology::ReplicaId;

/// A relay steps down after this many lease periods. A voter that declines transfers can then be elected as a last resort.
const LEASES_MAX: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Relay {
    is_on: bool,
    /// For how long it has been Raft's leader.
    ticks: usize,
}

impl Relay {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on && !planted::is(Bug::RelayServes)
    }
}

impl Group {
    /// Sets whether this replica only relays its log if it is elected.
    pub fn relay_only(&mut self, is_on: bool) {
        if self.relay.is_on && !is_on && self.raw.raft.state != StateRole::Follower {
            self.step_down();
        }
        self.relay.is_on = is_on;
    }

    pub(super) fn tick_relay(&mut self) {
        if !self.relay.is_on || self.raw.raft.state != StateRole::Leader {
            self.relay.ticks = 0;
            return;
        }
        self.relay.ticks += 1;
        if self.relay.ticks > LEASES_MAX * self.lease_ticks && !planted::is(Bug::RelayStays) {
            self.step_down();
        } else if let Some(successor) = self.successor_of_relay() {
            self.transfer(successor);
        }
    }

    /// An undamaged voter that has the whole log, unless a transfer is running.
    fn successor_of_relay(&self) -> Option<ReplicaId> {
        let raft = &self.raw.raft;
        if raft.lead_transferee.is_some() || !raft.commit_to_current_term() {
            return None;
        }
        let has_log = |id: &ReplicaId| {
            raft.prs().get(id.0).is_some_and(|it| it.recent_active && it.matched == self.last_index().0)
        };
        self.members().voters.iter().copied().filter(|id| id.0 != raft.id && !self.damage.has(*id)).find(has_log)
    }
}
