//! ReadIndex: whether a leader still leads, and how few of the others it has to ask for that.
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

/// A confirmed read: everything committed when it was asked is at or below `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The context that the read was asked with.
    pub context: u64,
    /// The index to apply before answering.
    pub index: LogIndex,
}

/// Whom a leader asks whether it still leads.
#[derive(Debug, Default)]
pub(super) struct ReadIndexRequests {
    /// The voter that answered first since the last tick.
    pub(super) quickest: Option<ReplicaId>,
    /// Whether only that voter was asked something since then.
    were_spared: bool,
}

impl Group {
    /// Asks for the index that is committed now; the answer comes in [`GroupActions::reads`](super::GroupActions::reads), or never. `context` must not
    /// have been used before by this group of this process. `spares`: one other voter is asked where that makes a majority, the
    /// quickest one since the last tick; if it has not answered by the next, all are.
    pub fn read_index(&mut self, context: u64, spares: bool) {
        let unique = [self.boot_nonce.to_le_bytes(), context.to_le_bytes()].concat();
        let sent_before = self.raw.raft.msgs.len();
        self.raw.read_index(unique);
        if let Some(quickest) = self.questions.quickest.filter(|id| spares && self.is_majority_with(*id)) {
            self.ask_only(quickest, sent_before);
            self.questions.were_spared = true;
        }
    }

    /// Whether the sender of a ReadIndex request is the only confirmation that this leader needs.
    pub(super) fn is_confirmed_by_sender(&self, request: &Message) -> bool {
        let is_majority =
            self.is_majority_with(ReplicaId(request.from)) || planted::is(Bug::FollowerReadWithoutMajority);
        is_majority && self.leads_surely()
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

    /// Removes heartbeats to all others than `whom`, from the messages after the first `sent_before`.
    fn ask_only(&mut self, whom: ReplicaId, sent_before: usize) {
        let messages = &mut self.raw.raft.msgs;
        let asked = messages.split_off(sent_before.min(messages.len()));
        let is_needed = |m: &Message| m.to == whom.0 || m.get_msg_type() != MessageType::MsgHeartbeat;
        messages.extend(asked.into_iter().filter(is_needed));
    }

    /// Asks all voters what only one was asked, since that one may have stopped. Questions may wait for this, so call it often.
    pub(super) fn ask_the_others(&mut self) {
        let ReadIndexRequests { were_spared, .. } = std::mem::take(&mut self.questions);
        if were_spared && self.raw.raft.pending_read_count() > 0 {
            self.raw.ping();
        }
    }
}
