//! ReadIndex: confirms that a leader still leads, with as few messages as possible.
//!
//! A leader answers a follower's request at once if the two are a majority. The answer carries the leader's term, and a follower that has
//! reached a later term drops it. So if the follower accepts the answer, neither of them had voted in a later term when the read arrived.
//! No later leader can have been elected by then, and the leader's commit index covers every acknowledged write.

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::super::{Members, Message};
use super::Group;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId};

/// A confirmed read. Every entry that was committed at the time of the request is at or below `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The context of the request.
    pub context: u64,
    /// The index to apply before answering.
    pub index: LogIndex,
}

/// Tracks which voters a leader asks to confirm its leadership.
#[derive(Debug, Default)]
pub(super) struct ReadIndexRequests {
    /// The voter that answered first since the last tick.
    pub(super) quickest: Option<ReplicaId>,
    /// Whether a request has gone to that voter alone since then.
    were_spared: bool,
}

impl Group {
    /// Starts a ReadIndex request. The response arrives in [`GroupActions::reads`](super::GroupActions::reads), or never. `context` must be
    /// unique within this group and process. With `spares`, only the quickest voter since the last tick is asked, if that makes a
    /// majority. If it has not responded by the next tick, all voters are asked.
    pub fn read_index(&mut self, context: u64, spares: bool) {
        let unique = [self.boot_nonce.to_le_bytes(), context.to_le_bytes()].concat();
        let sent_before = self.raw.raft.msgs.len();
        self.raw.read_index(unique);
        if let Some(quickest) = self.sufficient_voter(spares) {
            self.ask_only(quickest, sent_before);
        }
    }

    /// With `spares`, the only voter that a new request goes to, if one is enough.
    pub(super) fn sufficient_voter(&mut self, spares: bool) -> Option<ReplicaId> {
        let voter = self.read_requests.quickest.filter(|id| spares && self.is_majority_with(*id))?;
        self.read_requests.were_spared = true;
        Some(voter)
    }

    /// Whether the sender of a ReadIndex request is the only confirmation that this leader needs.
    pub(super) fn is_confirmed_by_sender(&self, request: &Message) -> bool {
        if planted::is(Bug::FollowerReadWithoutMajority) {
            return self.leads_surely();
        }
        self.is_majority_with(ReplicaId(request.from)) && self.leads_surely()
    }

    /// Answers a ReadIndex request without a round of heartbeats.
    pub(super) fn answer_at_once(&mut self, mut request: Message) {
        let raft = &mut self.raw.raft;
        let (to, from, term, index) = (request.from, raft.id, raft.term, raft.raft_log.committed);
        let mut answer = Message { to, from, term, index, entries: request.take_entries(), ..Message::default() };
        answer.set_msg_type(MessageType::MsgReadIndexResp);
        raft.msgs.push(answer);
    }

    /// Whether this leader and the voter `other` are a majority.
    fn is_majority_with(&self, other: ReplicaId) -> bool {
        let Members { voters, voters_outgoing, .. } = self.members();
        let leads = self.raw.raft.state == StateRole::Leader;
        leads && voters_outgoing.is_empty() && voters.len() <= 3 && voters.contains(&other) && self.votes()
    }

    /// Removes the heartbeats that are not for `whom` from the messages after the first `sent_before`.
    fn ask_only(&mut self, whom: ReplicaId, sent_before: usize) {
        let messages = &mut self.raw.raft.msgs;
        let asked = messages.split_off(sent_before.min(messages.len()));
        let is_needed = |m: &Message| m.to == whom.0 || m.get_msg_type() != MessageType::MsgHeartbeat;
        messages.extend(asked.into_iter().filter(is_needed));
    }

    /// Resends to all voters a request that went to only one, which may have stopped. Reads may be waiting for this, so call it often.
    pub(super) fn ask_the_others(&mut self) {
        let ReadIndexRequests { were_spared, .. } = std::mem::take(&mut self.read_requests);
        if !were_spared {
            return;
        }
        self.term_checks.repeat();
        if self.raw.raft.pending_read_count() > 0 {
            self.raw.ping();
        }
    }
}
