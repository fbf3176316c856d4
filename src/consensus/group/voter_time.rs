//! Estimates of log time that travel with votes, in the `context` field that raft-rs leaves unused there. Raft does not depend on them.

use raft::eraftpb::MessageType;

use super::{Group, Message};
use crate::topology::{LogTime, Term};

/// What a voter knows about log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoterTime {
    /// The current log time, by its estimate.
    pub estimate: LogTime,
    /// The log time of its state.
    pub applied: LogTime,
}

#[derive(Debug, Default)]
pub(super) struct VoterTimes {
    own: Option<VoterTime>,
    /// The highest estimate received since the last exchange, and the term of its vote.
    received: Option<(Term, VoterTime)>,
}

impl VoterTimes {
    /// Attaches this replica's estimate to a vote.
    pub(super) fn attach(&self, vote: &mut Message) {
        if let Some(own) = self.own.filter(|_| is_granted_vote(vote)) {
            vote.context = [own.estimate.0.to_le_bytes(), own.applied.0.to_le_bytes()].concat().into();
        }
    }

    /// Records the estimate in a vote, if it has one.
    pub(super) fn receive(&mut self, vote: &Message) {
        if let ([estimate, applied], []) = vote.context.as_chunks()
            && is_granted_vote(vote)
        {
            let [estimate, applied] = [estimate, applied].map(|bytes| LogTime(u64::from_le_bytes(*bytes)));
            self.received = self.received.max(Some((Term(vote.term), VoterTime { estimate, applied })));
        }
    }
}

fn is_granted_vote(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject
}

impl Group {
    /// Sets the estimate that this replica's votes carry, and takes the highest one received in this term since the last call.
    #[inline]
    pub fn exchange_times(&mut self, own: Option<VoterTime>) -> Option<VoterTime> {
        self.voter_times.own = own;
        self.voter_times.received.take().filter(|(term, _)| *term == self.term()).map(|(_, time)| time)
    }
}
