//! Decides when a replica starts an election: after its election timeout, immediately, or not at all.

use std::cmp::Reverse;

use raft::StateRole;
use raft::eraftpb::MessageType;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Group, Message};
use crate::planted::{self, Bug};
use crate::topology::ReplicaId;

/// Backoff: each consecutive election without a leader raises the maximum delay by this many ticks.
const PUT_OFF_TICKS: u64 = 4;
/// The maximum delay stops growing after this many elections.
const PUT_OFF_GROWS_MAX: u64 = 4;
/// The wait for an election's result doubles at most so many times.
const VOTE_WAIT_DOUBLINGS_MAX: u32 = 4;
/// A candidate syncs its term before it asks for votes, and a voter syncs before it answers. Each may first wait for an earlier sync.
const SYNCS_PER_STEP: usize = 2;
/// A longer sync says more about this replica's disk than about those of the others.
const SYNC_TICKS_MAX: usize = 120;
/// A transfer waits at most this long for the syncs of its target, because writes wait too.
const TRANSFER_SYNC_TICKS_MAX: usize = 160;

/// Tracks elections that have not produced a leader.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Elections {
    /// Elections started since a leader was last known.
    count: u64,
    /// Ticks by which the next election is delayed.
    put_off_ticks: u64,
    /// The last term in which a candidate asked for its vote.
    asked_in: Option<u64>,
    /// Whether it has withdrawn in favour of a better candidate, and has not campaigned since.
    has_withdrawn: bool,
    vote_wait: VoteWait,
    /// The last term for which it has granted a pre-vote, and the ticks that it has waited for that candidate.
    backed: Option<(u64, usize)>,
    /// How long a sync takes on this node. The other members' disks are assumed to be alike.
    sync_ticks: usize,
}

/// Extends the timeout of a replica that has voted: by the syncs that an election takes, and by twice as much in each further term,
/// in case other disks are slower. A fixed timeout would void every election.
#[derive(Clone, Copy, Debug, Default)]
struct VoteWait {
    term: u64,
    doublings: u32,
    extra_ticks: usize,
    waited_ticks: usize,
}

impl VoteWait {
    /// Whether to skip a tick of this term.
    fn takes_tick(&mut self, term: u64, lease_ticks: usize, sync_ticks: usize) -> bool {
        if std::mem::replace(&mut self.term, term) != term {
            self.extra_ticks = if self.doublings == 0 { 0 } else { lease_ticks << self.doublings };
            self.waited_ticks = 0;
            self.doublings = VOTE_WAIT_DOUBLINGS_MAX.min(self.doublings + 1);
        }
        let waits =
            self.waited_ticks < self.extra_ticks + 2 * SYNCS_PER_STEP * sync_ticks && !planted::is(Bug::VoteWaitFixed);
        self.waited_ticks += usize::from(waits);
        waits
    }
}

impl Elections {
    /// Whether to skip a tick, because the candidate that this replica has backed may still be syncing its new term.
    fn awaits_candidate(&mut self, term: u64) -> bool {
        let Some((_, waited_ticks)) = self.backed.as_mut().filter(|(backed, _)| *backed > term) else { return false };
        *waited_ticks += 1;
        *waited_ticks <= SYNCS_PER_STEP * self.sync_ticks
    }
}

impl Group {
    /// Sets how long a sync takes on this node.
    pub fn set_sync_ticks(&mut self, ticks: usize) {
        self.elections.sync_ticks = ticks.min(SYNC_TICKS_MAX);
    }

    /// Called after raft-rs has handled a pre-vote request. Only the first candidate for a term delays this replica.
    pub(super) fn note_pre_vote(&mut self) {
        let answer = self.raw.raft.msgs.last().filter(|it| it.get_msg_type() == MessageType::MsgRequestPreVoteResponse);
        if let Some(term) = answer.filter(|it| !it.reject).map(|it| it.term)
            && self.elections.backed.is_none_or(|(backed, _)| backed < term)
        {
            self.elections.backed = Some((term, 0));
        }
    }

    pub fn tick(&mut self) {
        self.quiet_ticks = self.quiet_ticks.saturating_sub(1);
        self.ask_the_others();
        if self.commit_notices.tick() {
            self.raw.skip_bcast_commit(false);
        }
        self.tick_relay();
        self.tick_history();
        self.tick_copy();
        self.succession.record_commit(self.leads_surely().then(|| self.committed()));
        let raft = &self.raw.raft;
        self.succession.tick(raft.state == StateRole::Leader, raft.lead_transferee.map(ReplicaId));
        // Until a snapshot is on disk, raft-rs would look for the entries before it when it campaigns.
        if self.installing.is_some() {
            return;
        }
        if self.stands_back && self.waits_for_others() || self.puts_election_off() {
            return;
        }
        // A single-voter group elects itself without messages, so nothing else orders its election after its pending writes.
        if self.unpersisted.is_empty() || !self.votes_alone() || self.raw.raft.state == StateRole::Leader {
            let awaited = self.raw.raft.lead_transferee.filter(|to| self.renews_transfer(*to));
            if self.would_stand() {
                self.prepare_sole_election();
            }
            self.raw.tick();
            if let Some(to) = awaited.filter(|_| self.leads()) {
                self.transfer(ReplicaId(to));
            }
        }
    }

    /// Whether a transfer continues although raft-rs times it out. Its target syncs the log, and then its new term, before it asks for
    /// votes. A write that this leader accepted meanwhile would make it lose the election.
    fn renews_transfer(&self, to: u64) -> bool {
        let syncing_ticks = (2 * SYNCS_PER_STEP * self.elections.sync_ticks).min(TRANSFER_SYNC_TICKS_MAX);
        self.succession.transfer_ticks() <= syncing_ticks || self.succession.insists() && self.lacks_entries(to)
    }

    fn lacks_entries(&self, member: u64) -> bool {
        self.raw.raft.prs().get(member).is_some_and(|progress| progress.matched < self.last_index().0)
    }

    /// Inspects a vote or pre-vote request before raft-rs handles it.
    ///
    /// Replicas that begin an election less than half a round trip apart would grant each other's pre-votes, and then split the vote. So
    /// the one with the shorter log withdraws. If the logs are equal, the one with the higher ID does.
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

    /// Whether it has voted in an election whose result it does not know.
    fn has_open_vote(&self) -> bool {
        let raft = &self.raw.raft;
        let has_voted = match raft.state {
            StateRole::Candidate => true,
            StateRole::Follower => self.elections.asked_in == Some(raft.term) && raft.vote != raft::INVALID_ID,
            StateRole::PreCandidate | StateRole::Leader => false,
        };
        has_voted && raft.leader_id == raft::INVALID_ID
    }

    /// Whether it has voted or withdrawn so recently that the election result may still be in flight.
    fn awaits_result(&self) -> bool {
        let raft = &self.raw.raft;
        // If it campaigned again, the pre-votes that it requested earlier would still count.
        let has_withdrawn =
            self.elections.has_withdrawn && raft.state == StateRole::Follower && raft.leader_id == raft::INVALID_ID;
        (self.has_open_vote() || has_withdrawn) && raft.election_elapsed < self.lease_ticks
    }

    /// Whether the next tick starts an election.
    fn would_stand(&self) -> bool {
        let raft = &self.raw.raft;
        raft.state != StateRole::Leader && raft.election_elapsed + 1 >= raft.randomized_election_timeout()
    }

    /// Whether to skip this tick in order to delay an election. Replicas that started under different catalogs may have the same election
    /// timeout. Without a backoff they would all campaign at once, split the vote, and repeat.
    fn puts_election_off(&mut self) -> bool {
        let (term, Elections { backed, sync_ticks, .. }) = (self.raw.raft.term, self.elections);
        if self.raw.raft.leader_id != raft::INVALID_ID {
            // A follower grants a pre-vote before it gives up on its leader.
            let backed = backed.filter(|_| self.raw.raft.election_elapsed >= self.lease_ticks);
            self.elections = Elections { backed, sync_ticks, ..Elections::default() };
        }
        if self.raw.raft.state == StateRole::Follower && self.elections.awaits_candidate(term) {
            return true;
        }
        if self.has_open_vote() && self.elections.vote_wait.takes_tick(term, self.lease_ticks, sync_ticks) {
            return true;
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

    /// Whether to skip this tick because it would start an election. The replica still votes for others.
    fn waits_for_others(&mut self) -> bool {
        let would_stand = self.would_stand();
        let raft = &mut self.raw.raft;
        if would_stand {
            raft.election_elapsed = raft.election_elapsed.max(self.lease_ticks);
            // Forget the leader as a campaign would: other code measures how long there has been none.
            raft.leader_id = raft::INVALID_ID;
        }
        would_stand
    }

    /// Sets whether this replica refrains from starting elections. Others can still be elected, and a leader keeps leading.
    pub const fn stand_back(&mut self, stands_back: bool) {
        self.stands_back = stands_back;
    }

    /// Sets whether this replica declines leadership transfers. The transferring leader notices only by a timeout, during which no
    /// replica leads.
    pub const fn decline(&mut self, declines: bool) {
        self.declines = declines;
    }

    /// Becomes a follower at once, and stands back. A leader names no successor, so the others wait for their election timeouts.
    pub fn step_down(&mut self) {
        self.stand_back(true);
        self.decline(true);
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Follower {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    /// Makes the election timeout expire in `ticks`, because the leader is known to be gone. An election in progress is left alone: a new
    /// one would void its votes, and would do so repeatedly if votes take longer than the caller waits.
    pub fn shorten_election_timeout(&mut self, ticks: usize) {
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

    /// Starts an election now, unless one is running or this replica must not campaign. A replica without a snapshot could not win.
    pub fn campaign(&mut self) {
        let stands = matches!(self.raw.raft.state, StateRole::Leader | StateRole::Candidate);
        if self.unpersisted.is_empty() && self.votes() && !self.stands_back && !stands {
            self.prepare_sole_election();
            // Fails while a membership change is unapplied. The election timeout will retry.
            let _ = self.raw.campaign();
        }
    }
}
