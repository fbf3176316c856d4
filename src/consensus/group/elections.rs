//! When a replica stands for election: when its time without a leader is over, or at once, or not at all.

use std::cmp::Reverse;

use raft::StateRole;
use raft::eraftpb::MessageType;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Group, Message};
use crate::topology::ReplicaId;

/// Each election in a row without a leader is delayed by up to so many ticks more than the one before.
const PUT_OFF_TICKS: u64 = 4;
/// The delay grows up to so many times that.
const PUT_OFF_GROWS_MAX: u64 = 4;

/// Elections without a result.
#[derive(Debug, Default)]
pub(super) struct Elections {
    /// How often the replica stood since a leader was known.
    count: u64,
    /// For how many ticks the next time is put off.
    put_off_ticks: u64,
    /// The last term in which a candidate asked for its vote.
    asked_in: Option<u64>,
    /// Whether it has withdrawn in favour of a better candidate, and has not stood since.
    has_withdrawn: bool,
}

impl Group {
    /// Lets one tick of time pass.
    pub fn tick(&mut self) {
        self.quiet_ticks = self.quiet_ticks.saturating_sub(1);
        self.ask_the_others();
        let raft = &self.raw.raft;
        self.succession.tick(self.committed(), raft.state == StateRole::Leader, raft.lead_transferee.map(ReplicaId));
        // Until a snapshot is on disk the library looks for the entries before it when it stands for election.
        if self.installing.is_some() {
            return;
        }
        if self.stands_back && self.waits_for_others() || self.puts_election_off() {
            return;
        }
        // A group of one leads without asking anybody, so nothing orders its election after its own pending writes.
        if self.unpersisted.is_empty() || !self.votes_alone() || self.raw.raft.state == StateRole::Leader {
            self.raw.tick();
        }
    }

    /// Looks at a request for a vote or a pre-vote before the library takes it.
    ///
    /// Replicas that begin an election less than half a round trip apart would grant each other's pre-votes, and then split the vote. So
    /// the one with the shorter log withdraws, or of equal logs the one with the higher id.
    pub(super) fn note_candidate(&mut self, request: &Message) {
        let raft = &mut self.raw.raft;
        if request.get_msg_type() == MessageType::MsgRequestVote {
            self.elections.asked_in = self.elections.asked_in.max(Some(request.term));
            return;
        }
        let own = (raft.raft_log.last_term(), raft.raft_log.last_index(), Reverse(raft.id));
        let is_better = (request.log_term, request.index, Reverse(request.from)) > own;
        if raft.state == StateRole::PreCandidate && request.term > raft.term && is_better {
            raft.become_follower(raft.term, raft::INVALID_ID);
            self.elections.has_withdrawn = true;
        }
    }

    /// Whether it has voted, or withdrawn in favour of another, so recently that the result may still be on its way.
    fn awaits_result(&self) -> bool {
        let raft = &self.raw.raft;
        let has_voted = match raft.state {
            StateRole::Candidate => true,
            // If it stood again, the pre-votes that it had asked for before would still count.
            StateRole::Follower if self.elections.has_withdrawn => true,
            StateRole::Follower => self.elections.asked_in == Some(raft.term) && raft.vote != raft::INVALID_ID,
            StateRole::PreCandidate | StateRole::Leader => false,
        };
        has_voted && raft.leader_id == raft::INVALID_ID && raft.election_elapsed < self.lease_ticks
    }

    /// Whether the next tick makes it stand for election.
    fn would_stand(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state != StateRole::Leader && raft.election_elapsed + 1 >= raft.randomized_election_timeout()
    }

    /// Whether this tick would make it stand for election, and is left out to delay that. Replicas that started under different
    /// catalogs may have the same election time. Without delays they would all stand at once, vote for themselves, and stand again.
    fn puts_election_off(&mut self) -> bool {
        if self.raw.raft.leader_id != raft::INVALID_ID {
            self.elections = Elections::default();
        }
        if !self.would_stand() {
            return false;
        }
        let elections = &mut self.elections;
        if let Some(left) = elections.put_off_ticks.checked_sub(1) {
            elections.put_off_ticks = left;
            return true;
        }
        elections.count += 1;
        elections.has_withdrawn = false;
        let draw = xxh3_64_with_seed(&self.raw.raft.id.to_le_bytes(), elections.count);
        elections.put_off_ticks = draw % (PUT_OFF_TICKS * elections.count.min(PUT_OFF_GROWS_MAX));
        false
    }

    /// Whether this tick would make it stand for election. It votes for others as before.
    fn waits_for_others(&mut self) -> bool {
        let would_stand = self.would_stand();
        let raft = &mut self.raw.raft;
        if would_stand {
            raft.election_elapsed = raft.election_elapsed.max(self.lease_ticks);
            // As if it stood: its leader is gone, and others count for how long there has been none.
            raft.leader_id = raft::INVALID_ID;
        }
        would_stand
    }

    /// From now on it does not stand for election, or does again. Others may be elected, and it goes on if it leads.
    pub const fn stand_back(&mut self, stands_back: bool) {
        self.stands_back = stands_back;
    }

    /// From now on it does not take the leadership that another gives away, or does again. The other notices by a time-out, in
    /// which nobody leads.
    pub const fn decline(&mut self, declines: bool) {
        self.declines = declines;
    }

    /// Makes the election time run out after `ticks` more, because the leader is known to be gone. An election that is under way is left
    /// alone: a new one would void its votes, again and again where they take longer than the caller waits.
    pub fn hurry_election(&mut self, ticks: usize) {
        if self.awaits_result() {
            return;
        }
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader || self.quiet_ticks > 0 || self.keeps_leases {
            return;
        }
        let due = raft.randomized_election_timeout().saturating_sub(ticks);
        raft.election_elapsed = raft.election_elapsed.max(due).max(self.lease_ticks);
    }

    /// Stands for election now, unless it does already or must not. A replica without a state could not win.
    pub fn campaign(&mut self) {
        let stands = matches!(self.raw.raft.state, StateRole::Leader | StateRole::Candidate);
        if self.unpersisted.is_empty() && self.votes() && !self.stands_back && !stands {
            // Refused while a change of members is unapplied; the election time will bring the next try.
            let _ = self.raw.campaign();
        }
    }
}
