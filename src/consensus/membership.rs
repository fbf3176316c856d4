//! Plans membership changes: the next step from a group's current members towards the desired ones.
//!
//! [`next_step`] is pure. It serves data shards and the catalog's group alike, whether a replica is added, removed, or replaced
//! after losing its disk. The current leader calls it again after each step, so a half-done change is recorded only in the
//! group's own membership.
//!
//! Invariants:
//! - A new replica joins as a learner, and votes only when it has all that was committed a moment ago.
//! - An outgoing voter leaves in the same joint consensus change that promotes its replacement, so the number of voters never
//!   drops. Without a replacement, it leaves only when all other members vote.
//! - After every step, the members that are active and caught up are a majority of the voters.
//! - A damaged replica may have the whole log, but is no copy of the data. So no intact voter leaves in favor of it.
//! - An outgoing leader transfers its leadership first, and is then replaced like any other voter. Only the sole voter of a group adds
//!   its successor before that, because it has no other voter to transfer to.

use super::{MemberChange, Members};
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId};

/// What the leader knows of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub id: ReplicaId,
    /// How far its log is known to match the leader's.
    pub matched: LogIndex,
    /// Whether it responded recently.
    pub active: bool,
    pub integrity: Integrity,
}

/// What a member has last reported about its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integrity {
    /// It has not answered a heartbeat of this leader yet.
    Unknown,
    Intact,
    /// Its data is damaged, or an entry has stopped it.
    Damaged,
}

/// What a leader does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    Change(MemberChange),
    /// Transfer leadership to this voter, which continues the change.
    Transfer(ReplicaId),
}

/// What a leader knows of its group.
#[derive(Clone, Debug)]
pub struct LeaderView<'a> {
    /// The leader.
    pub me: ReplicaId,
    /// The members at the applied index, with no change pending.
    pub members: &'a Members,
    /// Their replication progress.
    pub progress: Vec<MemberProgress>,
    /// The commit index, for reports.
    pub committed: LogIndex,
    /// The commit index of a moment ago. A member that has it counts as caught up.
    pub earlier_commit: LogIndex,
}

/// The next safe step towards a voter set equal to `wanted`. `None` if that is reached, or if no step is safe now.
pub fn next_step(now: &LeaderView<'_>, wanted: &[ReplicaId]) -> Option<MembershipStep> {
    let step = choose_step(now, wanted)?;
    debug_assert!(now.keeps_invariants(step, wanted), "{step:?} is not safe in {now:?}");
    Some(step)
}

fn choose_step(now: &LeaderView<'_>, wanted: &[ReplicaId]) -> Option<MembershipStep> {
    if wanted.is_empty() {
        return None;
    }
    let members = now.members;
    if !members.voters.contains(&now.me) {
        // An earlier leader began the change that removes this one, and it was committed under this one.
        return now.successor(&members.voters).map(MembershipStep::Transfer);
    }
    if !members.voters_outgoing.is_empty() {
        return Some(MembershipStep::Change(MemberChange::LeaveJoint));
    }
    // A learner that is no longer wanted.
    if let Some(stale) = members.learners.iter().find(|id| !wanted.contains(id)) {
        return Some(MembershipStep::Change(MemberChange::Remove(*stale)));
    }
    if let Some(missing) = wanted.iter().find(|id| !members.contains(**id)) {
        return Some(MembershipStep::Change(MemberChange::AddLearner(*missing)));
    }
    let mut learners = wanted.iter().filter(|id| members.learners.contains(id));
    let surplus = now.first_to_go(wanted);
    match learners.clone().find(|id| now.may_vote(**id)) {
        Some(add) => now.promote(*add, surplus),
        None if learners.next().is_some() => None,
        None => now.dismiss(surplus?, wanted),
    }
}

/// A reason why a group does not yet have the desired voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standstill {
    /// The change is done, but not known durably: if all replicas restart, a former member may still be needed.
    Untold,
    /// Joint consensus is in progress.
    Joint,
    /// The replica has yet to be added.
    Comes(ReplicaId),
    /// A learner is not responding.
    Silent(ReplicaId),
    /// A learner has no data yet, and is being sent a snapshot.
    Empty(ReplicaId),
    /// A learner is catching up, or a voter that the next step needs for a majority.
    Learns {
        replica: ReplicaId,
        /// Its match index.
        matched: LogIndex,
        /// The commit index.
        committed: LogIndex,
    },
    /// The next step needs a member whose state is damaged.
    Damaged(ReplicaId),
    /// A voter or learner has yet to be removed.
    Leaves(ReplicaId),
    /// A remaining voter is not responding, and there would be no majority without it after the next step.
    Missed(ReplicaId),
}

/// Lists, for operators, what remains until the voters equal `wanted`. Empty once they do.
pub fn left_to_do(now: &LeaderView<'_>, wanted: &[ReplicaId]) -> Vec<Standstill> {
    let (members, mut left) = (now.members, Vec::new());
    if !members.voters_outgoing.is_empty() {
        left.push(Standstill::Joint);
    }
    for id in wanted.iter().filter(|id| !members.voters.contains(id)) {
        let progress = now.progress.iter().find(|p| p.id == *id).filter(|_| members.learners.contains(id));
        left.push(match progress {
            None => Standstill::Comes(*id),
            Some(p) if !p.active => Standstill::Silent(*id),
            Some(_) if now.is_damaged(*id) => Standstill::Damaged(*id),
            Some(p) if p.matched == LogIndex(0) => Standstill::Empty(*id),
            Some(p) => Standstill::Learns { replica: *id, matched: p.matched, committed: now.committed },
        });
    }
    let surplus = members.voters.iter().chain(&members.learners).filter(|id| !wanted.contains(id));
    left.extend(surplus.map(|id| Standstill::Leaves(*id)));
    if !left.is_empty() && next_step(now, wanted).is_none() {
        let leaving = now.first_to_go(wanted);
        let staying = members.voters.iter().copied().filter(|id| Some(*id) != leaving);
        let waits_for_voters = members.learners.iter().all(|id| now.may_vote(*id));
        for id in staying.filter(|id| waits_for_voters || wanted.contains(id) && !now.is_active(*id)) {
            left.extend(now.obstacle(id, leaving));
        }
    }
    left
}

impl LeaderView<'_> {
    /// Why a voter does not count towards the majority that a step needs.
    fn obstacle(&self, voter: ReplicaId, leaving: Option<ReplicaId>) -> Option<Standstill> {
        let is_promotion = !self.members.learners.is_empty() && leaving != Some(self.me);
        if !self.is_active(voter) {
            Some(Standstill::Missed(voter))
        } else if self.is_damaged(voter) && !is_promotion {
            Some(Standstill::Damaged(voter))
        } else {
            let lagging = self.progress.iter().find(|p| p.id == voter && !self.is_caught_up(voter))?;
            Some(Standstill::Learns { replica: voter, matched: lagging.matched, committed: self.committed })
        }
    }

    fn keeps_invariants(&self, step: MembershipStep, wanted: &[ReplicaId]) -> bool {
        let Members { voters, learners, .. } = self.members;
        let is_ready = |id| learners.contains(&id) && self.may_vote(id);
        let may_leave = |id| id != self.me && !wanted.contains(&id);
        let is_majority_after = |added: Option<ReplicaId>, removed: Option<ReplicaId>| {
            let staying = voters.iter().copied().filter(|id| Some(*id) != removed);
            self.is_majority_caught_up(&Vec::from_iter(staying.chain(added)))
        };
        let change = match step {
            MembershipStep::Transfer(to) => return to != self.me && voters.contains(&to) && self.is_active(to),
            MembershipStep::Change(change) => change,
        };
        match change {
            MemberChange::AddVoter(add) => is_ready(add) && is_majority_after(Some(add), None),
            MemberChange::Exchange { add, remove } => {
                is_ready(add) && may_leave(remove) && is_majority_after(Some(add), Some(remove))
            }
            MemberChange::Remove(id) if voters.contains(&id) => {
                may_leave(id) && learners.is_empty() && is_majority_after(None, Some(id))
            }
            MemberChange::Remove(id) => may_leave(id),
            MemberChange::AddLearner(id) => !self.members.contains(id),
            MemberChange::Confirm(_) => false,
            MemberChange::LeaveJoint => !self.members.voters_outgoing.is_empty(),
        }
    }

    /// Promotes a caught-up learner, replacing an outgoing voter if there is one.
    fn promote(&self, add: ReplicaId, surplus: Option<ReplicaId>) -> Option<MembershipStep> {
        let mut voters = self.members.voters.clone();
        voters.push(add);
        let mut can_transfer = self.members.voters.len() > 1;
        if planted::is(Bug::LeaderLeavesThroughFourVoters) {
            can_transfer = false;
        }
        let step = match surplus {
            Some(remove) if remove != self.me => {
                voters.retain(|id| *id != remove);
                MembershipStep::Change(MemberChange::Exchange { add, remove })
            }
            // The next leader makes the exchange. With one more voter instead, two of four could share a zone, whose loss stops the group.
            Some(me) if can_transfer => {
                voters.retain(|id| *id != me);
                MembershipStep::Transfer(self.successor(&voters)?)
            }
            _ => MembershipStep::Change(MemberChange::AddVoter(add)),
        };
        self.is_majority_caught_up(&voters).then_some(step)
    }

    fn dismiss(&self, surplus: ReplicaId, wanted: &[ReplicaId]) -> Option<MembershipStep> {
        if surplus == self.me {
            return self.successor(wanted).map(MembershipStep::Transfer);
        }
        let left: Vec<_> = self.members.voters.iter().copied().filter(|id| *id != surplus).collect();
        let intact_count = left.iter().filter(|id| self.is_intact(**id)).count();
        // The report of a peer's damage may be out of date, so the leader must be sure of its own copy.
        let loses_no_copy = self.is_damaged(surplus) && !self.is_damaged(self.me);
        let is_safe = intact_count * 2 > left.len() || loses_no_copy && self.is_majority_caught_up(&left);
        is_safe.then_some(MembershipStep::Change(MemberChange::Remove(surplus)))
    }

    /// The unwanted voter to remove first: unresponsive ones come first, then lagging or damaged ones, and the leader last.
    fn first_to_go(&self, wanted: &[ReplicaId]) -> Option<ReplicaId> {
        let surplus = self.members.voters.iter().filter(|id| !wanted.contains(id));
        surplus.copied().min_by_key(|id| (*id == self.me, self.is_active(*id), self.is_intact(*id), *id))
    }

    /// The best next leader in `among`: the active, caught-up, undamaged voter with the longest log. Writes wait until
    /// it has the whole log.
    pub(super) fn successor(&self, among: &[ReplicaId]) -> Option<ReplicaId> {
        let able = |p: &&MemberProgress| {
            self.keeps_up(p)
                && p.id != self.me
                && !self.is_damaged(p.id)
                && among.contains(&p.id)
                && self.members.voters.contains(&p.id)
        };
        self.progress.iter().filter(able).max_by_key(|p| (p.matched, std::cmp::Reverse(p.id))).map(|p| p.id)
    }

    fn may_vote(&self, learner: ReplicaId) -> bool {
        self.has_log(learner) && self.integrity(learner) == Integrity::Intact
    }

    /// The members that [keep up](Self::keeps_up).
    pub(super) fn caught_up(&self) -> impl Iterator<Item = ReplicaId> {
        self.progress.iter().filter(|member| self.keeps_up(member)).map(|member| member.id)
    }

    /// The definition of "caught up": the member responds, and has all that was committed a moment ago.
    fn keeps_up(&self, member: &MemberProgress) -> bool {
        // A match index of zero means that it has no snapshot yet, however short the log is.
        member.active && member.matched > LogIndex(0) && member.matched >= self.earlier_commit
    }

    fn has_log(&self, id: ReplicaId) -> bool {
        self.caught_up().any(|member| member == id)
    }

    fn is_active(&self, id: ReplicaId) -> bool {
        id == self.me || self.progress.iter().any(|p| p.id == id && p.active)
    }

    /// A member that only responds may be waiting for a snapshot. It commits nothing, and is no copy of the data.
    fn is_caught_up(&self, id: ReplicaId) -> bool {
        if planted::is(Bug::LaggingVoterMakesMajority) {
            return self.is_active(id);
        }
        id == self.me || self.has_log(id)
    }

    fn integrity(&self, id: ReplicaId) -> Integrity {
        if planted::is(Bug::DamagedVoterMakesMajority) {
            return Integrity::Intact;
        }
        self.progress.iter().find(|p| p.id == id).map_or(Integrity::Unknown, |p| p.integrity)
    }

    fn is_damaged(&self, id: ReplicaId) -> bool {
        self.integrity(id) == Integrity::Damaged
    }

    fn is_intact(&self, id: ReplicaId) -> bool {
        self.is_caught_up(id) && self.integrity(id) == Integrity::Intact
    }

    fn is_majority_caught_up(&self, voters: &[ReplicaId]) -> bool {
        voters.iter().filter(|id| self.is_caught_up(**id)).count() * 2 > voters.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMITTED: u64 = 1000;

    fn ids(numbers: &[u64]) -> Vec<ReplicaId> {
        numbers.iter().copied().map(ReplicaId).collect()
    }

    /// A group that carries out what it is told at once: replicas that live have everything, others nothing.
    struct World {
        me: u64,
        members: Members,
        dead: Vec<ReplicaId>,
        empty: Vec<ReplicaId>,
        damaged: Vec<ReplicaId>,
        unheard: Vec<ReplicaId>,
    }

    impl World {
        fn new(voters: &[u64], dead: &[u64]) -> Self {
            Self {
                me: voters[0],
                members: Members::of_voters(ids(voters)),
                dead: ids(dead),
                empty: Vec::new(),
                damaged: Vec::new(),
                unheard: Vec::new(),
            }
        }

        fn view(&self) -> LeaderView<'_> {
            LeaderView {
                me: ReplicaId(self.me),
                members: &self.members,
                progress: self.members.all().map(|id| self.progress(id)).collect(),
                committed: LogIndex(COMMITTED),
                earlier_commit: LogIndex(COMMITTED),
            }
        }

        fn step(&self, wanted: &[u64]) -> Option<MembershipStep> {
            next_step(&self.view(), &ids(wanted))
        }

        /// What remains to be done, apart from removals.
        fn reasons(&self, wanted: &[u64]) -> Vec<Standstill> {
            let left = left_to_do(&self.view(), &ids(wanted));
            left.into_iter().filter(|it| !matches!(it, Standstill::Leaves(_))).collect()
        }

        fn progress(&self, id: ReplicaId) -> MemberProgress {
            let active = !self.dead.contains(&id);
            let matched = if active && !self.empty.contains(&id) { COMMITTED } else { 0 };
            let integrity = if self.damaged.contains(&id) {
                Integrity::Damaged
            } else if self.unheard.contains(&id) {
                Integrity::Unknown
            } else {
                Integrity::Intact
            };
            MemberProgress { id, matched: LogIndex(matched), active, integrity }
        }

        fn take(&mut self, step: MembershipStep) {
            let members = &mut self.members;
            match step {
                MembershipStep::Transfer(to) => self.me = to.0,
                MembershipStep::Change(MemberChange::AddLearner(id)) => members.learners.push(id),
                MembershipStep::Change(MemberChange::AddVoter(id)) => {
                    members.learners.retain(|l| *l != id);
                    members.voters.push(id);
                }
                MembershipStep::Change(MemberChange::Remove(id)) => {
                    members.learners.retain(|l| *l != id);
                    members.voters.retain(|v| *v != id);
                }
                MembershipStep::Change(MemberChange::Exchange { add, remove }) => {
                    assert!(members.learners.contains(&add) && members.voters.contains(&remove));
                    members.voters_outgoing = members.voters.clone();
                    members.learners.retain(|l| *l != add);
                    members.voters.retain(|v| *v != remove);
                    members.voters.push(add);
                }
                MembershipStep::Change(MemberChange::LeaveJoint) => members.voters_outgoing.clear(),
                MembershipStep::Change(MemberChange::Confirm(_)) => {}
            }
        }

        /// Takes steps until none is left; what they were, in short.
        fn story(&mut self, wanted: &[u64]) -> String {
            let mut told = Vec::new();
            // A sole voter needs a second one to transfer its leadership to.
            let voters_max = self.members.voters.len().max(wanted.len()).max(2);
            while let Some(step) = self.step(wanted) {
                assert!(told.len() < 100, "no end: {told:?}");
                let before = self.members.voters.len();
                told.push(match step {
                    MembershipStep::Transfer(to) => format!("lead {to}"),
                    MembershipStep::Change(MemberChange::AddLearner(id)) => format!("learn {id}"),
                    MembershipStep::Change(MemberChange::AddVoter(id)) => format!("vote {id}"),
                    MembershipStep::Change(MemberChange::Remove(id)) => format!("remove {id}"),
                    MembershipStep::Change(MemberChange::Exchange { add, remove }) => format!("{add} for {remove}"),
                    MembershipStep::Change(MemberChange::LeaveJoint) => "leave".to_owned(),
                    MembershipStep::Change(MemberChange::Confirm(id)) => unreachable!("{id} stays: no step"),
                });
                self.take(step);
                assert!(self.members.voters.len() + 1 >= before);
                assert!(self.members.voters.len() <= voters_max, "too many voters after {told:?}");
                let alive = self.members.voters.iter().filter(|id| !self.dead.contains(id)).count();
                assert!(alive * 2 > self.members.voters.len(), "no majority after {told:?}");
                assert!(self.members.voters.contains(&ReplicaId(self.me)), "the leader left: {told:?}");
            }
            told.join(", ")
        }
    }

    #[test]
    fn a_replica_that_replaces_a_lost_one_learns_and_takes_its_place() {
        let mut world = World::new(&[1, 2, 3], &[3]);
        assert_eq!(world.story(&[1, 2, 9]), "learn 9, 9 for 3, leave");
        assert_eq!(world.members, Members::of_voters(ids(&[1, 2, 9])));
        assert_eq!(world.story(&[1, 2, 9]), "");
    }

    #[test]
    fn nobody_votes_who_is_silent_or_has_nothing() {
        let mut world = World::new(&[1, 2, 3], &[3, 9]);
        assert_eq!(world.story(&[1, 2, 9]), "learn 9", "silent");
        (world.dead, world.empty) = (ids(&[3]), ids(&[9]));
        assert_eq!(world.story(&[1, 2, 9]), "", "without the state");
        world.empty.clear();
        assert_eq!(world.story(&[1, 2, 9]), "9 for 3, leave");
        let members = Members { learners: ids(&[9]), ..Members::of_voters(ids(&[1])) };
        let progress =
            vec![MemberProgress { id: ReplicaId(9), matched: LogIndex(0), active: true, integrity: Integrity::Intact }];
        let committed = LogIndex(7);
        let now = LeaderView { me: ReplicaId(1), members: &members, progress, committed, earlier_commit: committed };
        assert_eq!(next_step(&now, &ids(&[1, 9])), None);
    }

    #[test]
    fn a_disk_that_is_lost_twice_leaves_no_learner_behind() {
        let mut world = World::new(&[1, 2, 3], &[3, 9]);
        world.story(&[1, 2, 9]);
        assert_eq!(world.story(&[1, 2, 10]), "remove 9, learn 10, 10 for 3, leave");
    }

    #[test]
    fn a_group_grows_one_by_one_and_shrinks_one_by_one() {
        let mut world = World::new(&[1], &[]);
        assert_eq!(world.story(&[1, 2, 3]), "learn 2, learn 3, vote 2, vote 3");
        assert_eq!(world.story(&[1, 2, 3, 4, 5]), "learn 4, learn 5, vote 4, vote 5");
        assert_eq!(world.story(&[2, 4, 5]), "remove 3, lead 2, remove 1");
    }

    #[test]
    fn a_group_moves_to_other_nodes_without_ever_being_smaller() {
        let mut world = World::new(&[1, 2, 3], &[]);
        assert_eq!(
            world.story(&[4, 5, 6]),
            "learn 4, learn 5, learn 6, 4 for 2, leave, 5 for 3, leave, lead 4, 6 for 1, leave"
        );
        let mut alone = World::new(&[1], &[]);
        assert_eq!(alone.story(&[7]), "learn 7, vote 7, lead 7, remove 1");
    }

    #[test]
    fn a_leader_that_is_replaced_transfers_first_and_leaves_in_one_joint_change() {
        let story = |voters: &[u64], dead: &[u64], wanted: &[u64]| World::new(voters, dead).story(wanted);
        assert_eq!(story(&[1, 2, 3], &[], &[2, 3, 9]), "learn 9, lead 2, 9 for 1, leave");
        assert_eq!(story(&[1, 2, 3], &[2], &[2, 3, 9]), "learn 9, lead 3, 9 for 1, leave");
        assert_eq!(story(&[1, 2], &[], &[2, 9]), "learn 9, lead 2, 9 for 1, leave");
        assert_eq!(story(&[1, 2, 3, 4, 5], &[2, 3], &[2, 3, 4, 5, 9]), "learn 9, lead 4, 9 for 1, leave");
        assert_eq!(story(&[1], &[], &[7, 8]), "learn 7, learn 8, vote 7, lead 7, 8 for 1, leave");
    }

    #[test]
    fn a_leader_that_is_replaced_waits_while_no_voter_can_take_over() {
        let mut world = World::new(&[1, 2, 3], &[]);
        world.members.learners = ids(&[9]);
        for (dead, empty) in [(&[2, 3][..], &[][..]), (&[2], &[3])] {
            (world.dead, world.empty) = (ids(dead), ids(empty));
            assert_eq!(world.step(&[2, 3, 9]), None, "{dead:?} are dead, {empty:?} far behind");
        }
    }

    #[test]
    fn every_change_ends_without_more_voters_than_before_or_after() {
        let subset = |bits: u32| (1..=7).filter(|id| bits >> (id - 1) & 1 == 1).collect::<Vec<u64>>();
        for (count, wanted) in (1..=5).flat_map(|count| (1..128).map(move |bits| (count, subset(bits)))) {
            let mut world = World::new(&Vec::from_iter(1..=count), &[]);
            let story = world.story(&wanted);
            world.members.voters.sort_unstable();
            assert_eq!(world.members, Members::of_voters(ids(&wanted)), "{story}");
        }
    }

    #[test]
    fn what_would_leave_no_majority_is_not_done() {
        // Of three, one is dead; to remove one that lives would leave one of two.
        let world = World::new(&[1, 2, 3], &[3]);
        assert_eq!(world.step(&[1, 3]), None);
        assert_eq!(world.step(&[1, 2]), Some(MembershipStep::Change(MemberChange::Remove(ReplicaId(3)))));
        assert_eq!(world.step(&[]), None, "nothing is known of what is wanted");
        // Two died, and nobody could say so: such a leader would not lead for long, and changes nothing meanwhile.
        let world = World::new(&[1, 2, 3], &[2, 3]);
        assert_eq!(world.step(&[1, 2]), None);
    }

    #[test]
    fn a_voter_stays_until_a_majority_of_the_others_has_caught_up() {
        let lagging = |voters: &[u64], empty: &[u64]| World { empty: ids(empty), ..World::new(voters, &[]) };
        let mut world = lagging(&[1, 2, 3], &[3]);
        assert_eq!(world.story(&[1, 3]), "");
        let committed = LogIndex(COMMITTED);
        let reason = Standstill::Learns { replica: ReplicaId(3), matched: LogIndex(0), committed };
        assert_eq!(left_to_do(&world.view(), &ids(&[1, 3])), [Standstill::Leaves(ReplicaId(2)), reason]);
        world.empty.clear();
        assert_eq!(world.story(&[1, 3]), "remove 2");
        assert_eq!(lagging(&[1, 2, 3], &[3]).story(&[1]), "remove 3, remove 2");
        assert_eq!(lagging(&[1, 2, 3], &[3]).story(&[1, 3, 9]), "learn 9, 9 for 2, leave");
        assert_eq!(lagging(&[1, 2, 3, 4, 5], &[2, 3]).story(&[1, 2, 3]), "");
    }

    #[test]
    fn no_intact_voter_leaves_in_favor_of_a_damaged_replica() {
        let damaged = |dead: &[u64], damaged: &[u64]| World { damaged: ids(damaged), ..World::new(&[1, 2, 3], dead) };
        for (mut world, wanted, story, awaited) in [
            (damaged(&[], &[3]), &[1, 3][..], "", &[3][..]),
            (damaged(&[], &[1]), &[1, 3], "", &[1]),
            (damaged(&[], &[2, 3]), &[2, 3], "", &[2, 3]),
            (damaged(&[2], &[3]), &[1], "", &[3]),
            (damaged(&[], &[9]), &[1, 2, 9], "learn 9", &[9]),
            // Replica 3 may have been repaired since it was last heard.
            (damaged(&[3], &[1, 2, 3]), &[1, 2], "", &[1, 2]),
            (damaged(&[], &[2, 3]), &[1], "remove 2, remove 3", &[]),
            (damaged(&[], &[2, 3]), &[1, 2, 9], "learn 9, 9 for 3, leave", &[]),
        ] {
            assert_eq!(world.story(wanted), story);
            assert_eq!(world.reasons(wanted), Vec::from_iter(ids(awaited).into_iter().map(Standstill::Damaged)));
        }
    }

    #[test]
    fn a_learner_is_promoted_only_once_it_has_reported_to_this_leader() {
        let mut world = World { unheard: ids(&[9]), ..World::new(&[1, 2, 3], &[]) };
        assert_eq!(world.story(&[1, 2, 9]), "learn 9");
        world.unheard.clear();
        assert_eq!(world.story(&[1, 2, 9]), "9 for 3, leave");
    }

    #[test]
    fn a_leader_that_somebody_else_took_out_gives_way_whatever_is_wanted_by_now() {
        let mut world = World::new(&[1, 2, 3], &[]);
        world.me = 4;
        assert_eq!(world.step(&[1, 2, 3, 4]), Some(MembershipStep::Transfer(ReplicaId(1))));
    }

    #[test]
    fn a_joint_change_that_somebody_else_began_is_ended_by_one_who_stays() {
        let mut world = World::new(&[1, 2, 3], &[]);
        world.members.voters_outgoing = ids(&[1, 2, 4]);
        assert_eq!(world.step(&[7, 8]), Some(MembershipStep::Change(MemberChange::LeaveJoint)), "before anything else");
        world.me = 4;
        assert_eq!(world.step(&[1, 2, 3]), Some(MembershipStep::Transfer(ReplicaId(1))));
        world.dead = ids(&[1, 2, 3]);
        assert_eq!(world.step(&[1, 2, 3]), None);
    }
}
