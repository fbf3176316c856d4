//! Changes of a group's members: one step at a time, by a leader that knows who they are.

use bytes::Bytes;
use raft::eraftpb::ConfState;

use super::super::change::conf_change;
use super::super::{LeaderView, MemberChange, Members, MembershipStep, Standstill, left_to_do, next_step};
use super::{Group, ProposeError};
use crate::topology::{LogIndex, ReplicaId, Revision};

impl Group {
    /// Proposes one step towards the members that this revision of the catalog wants. Returns its index.
    ///
    /// # Errors
    /// Not the leader, or another change is in the log and not applied.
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

    /// The next step of this leader towards these voters; none on others, while a change is under way, and when nothing
    /// is left to do or safe to do.
    pub fn next_step(&self, wanted: &[ReplicaId]) -> Option<MembershipStep> {
        if !self.leads() || !self.leads_surely() || self.has_unapplied_change() {
            return None;
        }
        let progress = self.progress();
        let (me, members, committed) = (ReplicaId(self.raw.raft.id), self.members(), self.earlier_commit());
        let view = LeaderView { me, members, progress: &progress, committed };
        match next_step(&view, wanted)? {
            // It may be alive and decline, because its disk is full or its clock is wrong.
            MembershipStep::Transfer(to) if self.succession.was_offered(to) => {
                let others: Vec<_> = wanted.iter().copied().filter(|id| !self.succession.was_offered(*id)).collect();
                view.successor(&others).map(MembershipStep::Transfer)
            }
            step => Some(step),
        }
    }

    /// The commit index that a member must be close to in order to count as caught up, however distant it is.
    pub(super) fn earlier_commit(&self) -> LogIndex {
        self.succession.earlier_commit().unwrap_or_else(|| self.committed())
    }

    /// What is left to do for this leader until the voters are these; nothing on others.
    pub fn left_to_do(&self, wanted: &[ReplicaId]) -> Vec<Standstill> {
        if !self.leads_surely() {
            return Vec::new();
        }
        let progress = self.progress();
        let (me, members, committed) = (ReplicaId(self.raw.raft.id), self.members(), self.committed());
        let mut left = left_to_do(&LeaderView { me, members, progress: &progress, committed }, wanted);
        if left.is_empty() && !self.members_are_settled() {
            left.push(Standstill::Untold);
        }
        left
    }

    /// Whether a change of members is under way, or half of one is done.
    pub fn changes_members(&self) -> bool {
        let is_joint = !self.members().voters_outgoing.is_empty();
        is_joint || self.has_unapplied_change()
    }

    /// Whether this leader's log may have a change of members that is not applied, its own or one that it found there.
    pub(super) fn has_unapplied_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Whether this leader and a majority of the members know durably who the members are: an entry that was proposed after their last
    /// change is committed. Until then, if all replicas restart, they may need a former member to elect a leader: a change counts when
    /// it is known to be committed, and the commit index alone is not synced. A transfer of the leadership does not matter here.
    pub fn members_are_settled(&self) -> bool {
        self.knows_members() && self.applied().index > self.members_told_after
    }

    fn knows_members(&self) -> bool {
        self.leads_surely() && !self.changes_members()
    }

    /// Sees that the members will be settled even if nobody writes.
    pub fn settle_members(&mut self) {
        if self.knows_members() && self.last_index() == self.members_told_after {
            // Should it fail, it is proposed again.
            let _ = self.propose([Bytes::new()]);
        }
    }

    pub(super) fn set_members(&mut self, index: u64, applied: raft::Result<ConfState>, by: Revision) {
        self.members_at = LogIndex(index);
        self.members_told_after = self.last_index();
        // An impossible change (removing the last voter) is refused by the library the same way on all replicas.
        if let Ok(conf) = applied {
            let by = by.max(self.members().revision);
            self.raw.mut_store().set_members(Members::of_conf_state(&conf, by));
        }
    }
}
