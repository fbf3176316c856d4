//! Membership changes: made one step at a time, by a leader that knows the current members.

use bytes::Bytes;
use raft::eraftpb::ConfState;

use super::super::change::conf_change;
use super::super::{MemberChange, Members, MembershipStep, Standstill, left_to_do, next_step};
use super::{Group, ProposeError};
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId, Revision};

impl Group {
    /// Proposes one step towards the membership that this catalog revision specifies. Returns its log index.
    ///
    /// # Errors
    /// This replica is not the leader, or the log has another unapplied change.
    pub fn propose_members(&mut self, change: MemberChange, by: Revision) -> Result<LogIndex, ProposeError> {
        if !self.leads() {
            return Err(ProposeError::NotLeader);
        }
        if self.has_unapplied_change() {
            return Err(ProposeError::Full);
        }
        let conf = conf_change(change, by);
        let index = self.last_index().next();
        self.raw.propose_conf_change(Vec::new(), conf).map_err(|_| ProposeError::Full)?;
        Ok(index)
    }

    /// The leader's next step towards these voters. `None` on other replicas, while a change is in progress, and when no step is
    /// needed or safe.
    pub fn next_step(&self, wanted: &[ReplicaId]) -> Option<MembershipStep> {
        if !self.leads() || !self.leads_surely() || self.has_unapplied_change() {
            return None;
        }
        let view = self.leader_view();
        match next_step(&view, wanted)? {
            // The target may be alive but decline, because its disk is full or its clock is wrong.
            MembershipStep::Transfer(to) if self.succession.was_offered(to) => {
                let others: Vec<_> = wanted.iter().copied().filter(|id| !self.succession.was_offered(*id)).collect();
                view.successor(&others).map(MembershipStep::Transfer)
            }
            step => Some(step),
        }
    }

    /// The work that remains until the voters equal `wanted`. Empty unless this replica leads.
    pub fn left_to_do(&self, wanted: &[ReplicaId]) -> Vec<Standstill> {
        if !self.leads_surely() {
            return Vec::new();
        }
        let mut left = left_to_do(&self.leader_view(), wanted);
        if left.is_empty() && !self.members_are_settled() {
            left.push(Standstill::Untold);
        }
        left
    }

    /// Whether a membership change is unapplied, or the group is in joint consensus.
    pub fn changes_members(&self) -> bool {
        let is_joint = !self.members().voters_outgoing.is_empty();
        is_joint || self.has_unapplied_change()
    }

    /// Whether this leader's log may have an unapplied membership change, its own or an inherited one.
    pub(super) fn has_unapplied_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Whether this leader and a majority durably know the membership, that is, an entry proposed after the last change is committed.
    /// Until then, if all replicas restart, they may need a former member to elect a leader: a change takes effect once it is known to be
    /// committed, and the commit index alone is not synced. A leadership transfer does not matter here.
    pub fn members_are_settled(&self) -> bool {
        self.knows_members() && self.applied().index > self.members_told_after
    }

    /// Whether it votes, and the group no longer depends on a member that it replaces. Until then, a group of three that has lost that
    /// member still needs both others.
    pub fn is_full_voter(&self) -> bool {
        if planted::is(Bug::NewcomerVotesEarly) {
            return self.votes();
        }
        let is_leaving = self.votes() && !self.members().voters.contains(&ReplicaId(self.raw.raft.id));
        let is_unsettled = self.is_newcomer && self.applied().index <= self.members_at;
        is_leaving || self.votes_in_all_quorums() && !is_unsettled
    }

    fn votes_in_all_quorums(&self) -> bool {
        let Members { voters, voters_outgoing, .. } = self.members();
        let me = ReplicaId(self.raw.raft.id);
        voters.contains(&me) && (voters_outgoing.is_empty() || voters_outgoing.contains(&me))
    }

    fn knows_members(&self) -> bool {
        self.leads_surely() && !self.changes_members()
    }

    /// Proposes an empty entry, so that the membership settles even without client writes.
    pub fn settle_members(&mut self) {
        if self.knows_members() && self.last_index() == self.members_told_after {
            // A failed proposal is retried on the next call.
            let _ = self.propose([Bytes::new()]);
        }
    }

    pub(super) fn set_members(&mut self, index: u64, applied: raft::Result<ConfState>, by: Revision) {
        self.members_at = LogIndex(index);
        self.is_newcomer = !self.votes_in_all_quorums();
        self.members_told_after = self.last_index();
        // raft-rs rejects an impossible change (removing the last voter) identically on all replicas.
        if let Ok(conf) = applied {
            let by = by.max(self.members().revision);
            self.raw.mut_store().set_members(Members::of_conf_state(&conf, by));
        }
    }
}
