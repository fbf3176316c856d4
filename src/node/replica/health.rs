//! A replica's health, and what it may do with it. All rules that depend on the health are here.
//!
//! | condition | serves reads | leads | relays | counts as a copy | may be copied |
//! | --- | --- | --- | --- | --- | --- |
//! | healthy | yes | yes | no | yes | yes |
//! | new, without its first snapshot | no | no | no | no | no |
//! | diverged: scripts ran differently here | only as leader | if no other does | no | yes | only as leader |
//! | its store is damaged | only as leader | if no other does | no | no | only as leader |
//! | its store did not open, so the state is lost | no | no | yes | no | no |
//! | its outdated state was freed for a snapshot | no | no | yes | no | no |
//! | stopped by a panic, so the state is lost | no | no | no | no | no |
//! | stopped before a poison entry, after a restart | no | no | no | no | yes |
//! | failed: an entry cannot be decoded | no | no | no | no | no |
//! | sealed for a recovery | no | no | no | no | yes |
//!
//! - A *relay* is elected only to pass on its log.
//! - A leader drops no voter in favor of a replica that does not *count as a copy*. It learns of damage from heartbeats, and a failed or
//!   sealed replica sends none.
//! - Backups and recoveries read the state of a replica that *may be copied*.
//!
//! Conditions combine, and then the stricter answer holds. `replica/tests/health.rs` lists every combination.

use super::divergence::LEADS_MAX;
use crate::consensus::Members;
use crate::net::Moment;
use crate::planted::{self, Bug};

/// The conditions of a replica at one point in time, as [`AppliedLog::health`](super::AppliedLog::health) collects them.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaHealth {
    /// Whether there is a state machine.
    pub(super) has_state: bool,
    /// Whether there has ever been one.
    pub(super) had_state: bool,
    /// Whether it was freed to make room for a snapshot.
    pub(super) is_released: bool,
    /// Whether scripts ran differently here than on the leader.
    pub(super) has_diverged: bool,
    /// When its store was found to be damaged.
    pub(super) damaged_since: Option<Moment>,
    /// Whether a poison entry has stopped it.
    pub(super) is_stopped: bool,
    /// Whether it has stopped for good. That includes a sealed replica.
    pub(super) has_failed: bool,
    pub(super) is_sealed: bool,
    pub(super) is_leading: bool,
}

impl ReplicaHealth {
    /// Whether its store did not open, or a panic has destroyed its state. It keeps its log and its vote, and waits for a snapshot.
    #[inline]
    pub const fn has_lost_state(self) -> bool {
        self.had_state && !self.has_state
    }

    /// Whether some or all of its state is gone.
    #[inline]
    pub const fn is_damaged(self) -> bool {
        self.damaged_since.is_some() || self.has_lost_state()
    }

    /// Whether it is damaged because of its disk, and not because of a panic.
    pub const fn has_damaged_store(self) -> bool {
        self.damaged_since.is_some() || self.has_lost_state() && !self.is_stopped && !self.is_released
    }

    /// Whether the state has to be replaced with the leader's, because it has diverged or is damaged.
    #[inline]
    pub const fn needs_snapshot(self) -> bool {
        self.has_diverged || self.is_damaged()
    }

    /// Whether operators must be told that it differs from its leader: it has failed or diverged, and no seal or damage explains that.
    pub const fn differs(self) -> bool {
        self.has_failed && !self.is_sealed || self.has_diverged && !self.is_damaged()
    }

    /// Whether its heartbeats tell the other members that it does not count as a copy of the data.
    pub(super) const fn is_no_copy(self) -> bool {
        self.is_damaged() || self.is_stopped
    }

    /// Whether divergence and damage allow reading the state. A leader's may always be read, even if it differs from an earlier leader's.
    #[inline]
    pub(super) const fn is_trusted(self) -> bool {
        !self.has_diverged && self.damaged_since.is_none() || self.is_leading
    }

    /// Whether there is a state that may be read.
    #[inline]
    pub const fn is_readable(self) -> bool {
        !self.has_failed && self.has_state && self.is_trusted() && !self.is_stopped
    }

    /// Whether there is a state that may be copied. That of a replica in quarantine may, although the replica serves nothing.
    pub(super) const fn may_be_copied(self) -> bool {
        let is_intact = self.has_state && !self.needs_snapshot() && (!self.has_failed || self.is_sealed);
        is_intact || self.is_readable()
    }

    /// Whether it cannot act as leader, even as a last resort.
    #[inline]
    pub const fn must_not_lead(self) -> bool {
        self.has_lost_state() || self.is_stopped
    }

    /// Whether it may be elected only to pass on its log, because its store did not open.
    pub fn may_relay(self, members: &Members) -> bool {
        let is_stopped = self.is_stopped && !planted::is(Bug::StoppedReplicaRelays);
        let has_peers = members.voters.len() > 1;
        self.has_lost_state() && !is_stopped && !self.has_failed && has_peers
    }

    /// Whether it leads although it is damaged, because no other replica has taken over.
    pub(super) fn is_last_resort(self, members: &Members, now: Moment) -> bool {
        let is_alone = members.voters.len() == 1;
        self.is_leading && self.damaged_since.is_some_and(|since| is_alone || now.since(since) >= LEADS_MAX)
    }
}
