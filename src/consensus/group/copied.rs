//! Keeps a replica from a copied data directory from outvoting acknowledged writes (docs/internals/reverts.md).
//!
//! Raft assumes that a voter has every entry that it has acknowledged. An old copy does not, so together with a replica that was away it
//! could elect a leader that lacks committed entries. Such a replica therefore votes, also for itself, only in one of two states:
//!
//! - It has caught up from a leader, and so is an ordinary replica again.
//! - It has heard from all voters, and the candidate's log is at least as complete as each of theirs. That lets a cluster start whose
//!   directories were all moved.
//!
//! Without a leader, each voter sends pre-vote requests, and those name the end of its log. So no new message is needed.

use std::collections::BTreeMap;

use raft::eraftpb::MessageType;

use super::{Group, Message};
use crate::planted::{self, Bug};
use crate::topology::ReplicaId;

/// The term and index of a log's last entry. A greater one is more complete.
type LogEnd = (u64, u64);

/// The other replicas' logs, as they have named them since this start.
#[derive(Debug, Default)]
pub(super) struct HeardLogs(BTreeMap<ReplicaId, LogEnd>);

impl Group {
    /// Notes that the group was recovered from a copy of its directory, which may be old.
    pub fn note_copy(&mut self) {
        self.copy = Some(HeardLogs::default());
    }

    /// Whether it is from a copy, and has not caught up from a leader yet.
    pub fn is_unconfirmed_copy(&self) -> bool {
        let has_caught_up =
            || self.leader().is_some() && self.applied().term == self.term() && self.last_index() >= self.told_commit.1;
        self.copy.is_some() && !has_caught_up()
    }

    pub(super) fn tick_copy(&mut self) {
        if !self.is_unconfirmed_copy() {
            self.copy = None;
        }
    }

    /// Notes what a message says about its sender's log. Returns whether handling it would cast a vote that a copy must not cast.
    pub(super) fn copy_abstains(&mut self, message: &Message) -> bool {
        self.tick_copy();
        let Some(heard) = &mut self.copy else { return false };
        let log = &self.raw.raft.raft_log;
        let candidate = match message.get_msg_type() {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => {
                heard.0.insert(ReplicaId(message.from), (message.log_term, message.index));
                (message.log_term, message.index)
            }
            // These would make it a candidate, which votes for itself.
            MessageType::MsgRequestPreVoteResponse if !message.reject => (log.last_term(), log.last_index()),
            MessageType::MsgTimeoutNow => return true,
            _ => return false,
        };
        !self.is_most_complete(candidate)
    }

    fn is_most_complete(&self, candidate: LogEnd) -> bool {
        let Some(HeardLogs(heard)) = &self.copy else { return true };
        let me = ReplicaId(self.raw.raft.id);
        let is_covered = |voter: ReplicaId| match heard.get(&voter) {
            Some(end) => *end <= candidate || planted::is(Bug::CopyVotesForShorterLog),
            None => voter == me || planted::is(Bug::CopyVotesEarly),
        };
        // A replica without a snapshot does not know the voters.
        !self.members().voters.is_empty() && self.members().all_voters().all(is_covered)
    }
}
