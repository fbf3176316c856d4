//! Decides which of a plan's moves may start now.

use typed_index_collections::{TiVec, ti_vec};

use super::facts::{Facts, GroupIndex};
use super::planner::{Move, Obstacle, Planner};
use crate::topology::catalog::autopilot::Motive;
use crate::topology::placement::{Layout, SiteIndex};

/// The snapshots that a node sends at a time. It receives one (A7).
const SENT_MAX: usize = 2;

/// What becomes of a move in this round.
pub(super) enum Verdict {
    Starts,
    /// It starts as soon as its shard and its nodes are free.
    Queued,
    /// It depends on a move that has not started.
    Later,
    Waits(Obstacle),
}

/// Sees the moves of a plan in their order.
pub(super) struct Admission<'a> {
    planner: &'a Planner<'a>,
    facts: &'a Facts,
    /// The snapshots that are on their way, by node.
    received: TiVec<SiteIndex, usize>,
    sent: TiVec<SiteIndex, usize>,
    is_waiting: TiVec<GroupIndex, bool>,
    is_required_queued: bool,
}

impl<'a> Admission<'a> {
    pub fn new(planner: &'a Planner<'a>, facts: &'a Facts, layout: &Layout) -> Self {
        let mut admission = Self {
            planner,
            facts,
            received: ti_vec![0; facts.nodes.len()],
            sent: ti_vec![0; facts.nodes.len()],
            is_waiting: ti_vec![false; facts.groups.len()],
            is_required_queued: false,
        };
        for (group, group_facts) in facts.groups.iter_enumerated() {
            // A copy that cannot advance must not hold up the others.
            for joiner in group_facts.joiners.iter().filter(|joiner| !joiner.is_stalled) {
                if let Some(sender) = admission.sender(group, layout)
                    && let Some(receiver) = layout.site(&joiner.replica.node)
                    && facts.nodes[receiver].works()
                {
                    admission.count_copy(sender, receiver);
                }
            }
        }
        admission
    }

    /// `layout` has only the moves that have started.
    pub fn admit(&mut self, planned: &Move, layout: &Layout) -> Verdict {
        let Move { group, motive, is_first, .. } = *planned;
        if let Some(reason) = self.reason_to_wait(planned) {
            self.is_waiting[group] = true;
            return Verdict::Waits(Obstacle::Passing(reason));
        }
        let is_due = is_first && self.is_shard_free_for(planned);
        if is_first && !is_due && motive.is_needed() && self.planner.is_stuck(group) {
            let reason = "an earlier copy has stalled, and no other node can take it. Add one";
            return Verdict::Waits(Obstacle::Blocked(reason.to_owned()));
        }
        if motive == Motive::Balance
            && !planned
                .from
                .zip(planned.to)
                .is_some_and(|(from, to)| layout.is_evener(from, to, self.planner.bulk(group)))
        {
            return Verdict::Later;
        }
        let yields = motive.is_optional() && self.is_required_queued;
        if is_due && !yields && self.reserve_copy(planned, layout) {
            return Verdict::Starts;
        }
        self.is_required_queued |= is_due && !motive.is_optional();
        if self.is_waiting[group] { Verdict::Later } else { Verdict::Queued }
    }

    fn reason_to_wait(&self, planned: &Move) -> Option<String> {
        let unfit = planned.copied_to().and_then(|to| self.planner.why_unfit(to));
        let waits_for_upgrade = planned.motive.is_optional() && self.facts.releases_differ;
        unfit.or_else(|| waits_for_upgrade.then(|| "the nodes run different releases".to_owned()))
    }

    /// A shard has one change at a time, because its leader pairs any learner with any leaving voter. A learner can be exchanged.
    fn is_shard_free_for(&self, planned: &Move) -> bool {
        let Move { group, motive, from, .. } = *planned;
        let is_idle = self.planner.shard(group).leaving.is_empty() && self.facts.groups[group].joiners.is_empty();
        is_idle || !motive.is_optional() && from.is_some_and(|from| self.planner.is_joiner(group, from))
    }

    /// Returns `false` if the move's sender or receiver is busy.
    fn reserve_copy(&mut self, planned: &Move, layout: &Layout) -> bool {
        let Some((sender, receiver)) = self.sender(planned.group, layout).zip(planned.copied_to()) else { return true };
        let is_free = self.sent[sender] < SENT_MAX && self.received[receiver] == 0;
        if is_free {
            self.count_copy(sender, receiver);
        }
        is_free
    }

    fn sender(&self, group: GroupIndex, layout: &Layout) -> Option<SiteIndex> {
        layout.site(self.facts.groups[group].leader.as_ref()?)
    }

    fn count_copy(&mut self, sender: SiteIndex, receiver: SiteIndex) {
        self.sent[sender] += 1;
        self.received[receiver] += 1;
    }
}
