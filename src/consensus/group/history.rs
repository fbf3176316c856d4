//! Protects a group whose disks were all reverted to snapshots from different times (docs/internals/reverts.md).
//!
//! Raft assumes that a term and an index identify one entry. After a revert, the replicas with older snapshots can elect a leader that
//! lacks entries which a later snapshot has as committed. Three rules keep the two histories apart:
//!
//! - The first election after a restart takes its term from the clock, so that no term is used in both.
//! - A replica compares what a leader sends with its own last committed entry, and acknowledges only what it has compared.
//! - A restarted replica is *unproven* until it has applied an entry of a current leader. It serves no reads until then.

use raft::eraftpb::MessageType;
use raft::{INVALID_ID, StateRole};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Group, Message};
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, LogTime, Term};

/// The range of the random part of a fresh term. It separates two histories even if the clock is behind their terms.
const TERM_SPREAD: u64 = 100_000;

#[derive(Debug, Default)]
pub(super) struct History {
    /// Whether it has known no leader since it was recovered from disk.
    needs_fresh_term: bool,
    /// Unknown below the feature level that allows fresh terms.
    unix_us: Option<u64>,
    is_unproven: bool,
    /// An entry that a leader has committed, and that contradicts this replica's committed log.
    conflict: Option<(LogIndex, Term)>,
}

/// How a leader's message relates to this replica's committed log.
enum Comparison {
    /// Its term is too low to tell anything.
    Unchecked,
    Compatible,
    Conflict(LogIndex, Term),
}

impl Group {
    /// Notes that the group was recovered from a disk, which may have been reverted.
    pub const fn note_restart(&mut self) {
        self.history.needs_fresh_term = true;
        self.history.is_unproven = true;
    }

    /// Sets the time from which a fresh term is taken.
    pub const fn set_wall_clock(&mut self, wall: LogTime) {
        self.history.unix_us = Some(wall.0.saturating_mul(1000));
    }

    /// Whether its state is known to be part of the group's history.
    #[inline]
    pub fn is_proven(&self) -> bool {
        !self.history.is_unproven
            || self.leader().is_some() && self.applied().term == self.term()
            || planted::is(Bug::UnprovenReplicaRead)
    }

    /// The entry that has shown this replica to have another history. The replica must then take no further part.
    #[inline]
    pub const fn conflict(&self) -> Option<(LogIndex, Term)> {
        self.history.conflict
    }

    pub(super) fn tick_history(&mut self) {
        self.history.is_unproven = !self.is_proven();
        self.history.needs_fresh_term &= self.raw.raft.leader_id == INVALID_ID;
    }

    /// The term to campaign in, if it is not simply `next`.
    fn fresh_term(&self, next: u64) -> Option<u64> {
        let is_needed = self.history.needs_fresh_term && !planted::is(Bug::TermReused);
        let unix_us = self.history.unix_us.filter(|_| is_needed)?;
        let random = xxh3_64_with_seed(&next.to_le_bytes(), self.boot_nonce) % TERM_SPREAD;
        Some(next.max(unix_us) + random)
    }

    /// Called just before an election. A sole voter wins it within one step, so it cannot change the term afterwards.
    pub(super) fn prepare_sole_election(&mut self) {
        let is_alone = self.votes() && self.members().all_voters().count() == 1;
        if let Some(term) = self.fresh_term(self.raw.raft.term + 1).filter(|_| is_alone) {
            self.raw.raft.term = term - 1;
        }
    }

    /// The term jumps only when the pre-vote is won. Otherwise each restart would depose a leader.
    pub(super) fn step_pre_vote_response(&mut self, response: Message) {
        let was_pre_candidate = self.raw.raft.state == StateRole::PreCandidate;
        let queued = self.raw.raft.msgs.len();
        let _ = self.raw.step(response);
        let has_won = was_pre_candidate && self.raw.raft.state == StateRole::Candidate;
        let Some(term) = self.fresh_term(self.raw.raft.term).filter(|_| has_won) else { return };
        self.raw.raft.term = term;
        for request in &mut self.raw.raft.msgs[queued..] {
            assert_eq!(request.get_msg_type(), MessageType::MsgRequestVote, "a new candidate only asks for votes");
            request.term = term;
        }
    }

    /// Checks a snapshot message. Call this before the snapshot replaces any file.
    pub fn check_snapshot(&mut self, message: &Message) {
        let point = message.get_snapshot().get_metadata();
        if let Comparison::Conflict(index, term) = self.compare(message, [(point.index, point.term)].into_iter()) {
            self.note_conflict(index, term);
        }
    }

    #[inline]
    pub(super) fn step_append(&mut self, append: Message) {
        let previous = (append.index, append.log_term);
        let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
        match self.compare(&append, std::iter::once(previous).chain(entries)) {
            Comparison::Unchecked => _ = self.raw.step(append),
            Comparison::Compatible => self.step_compared(append),
            Comparison::Conflict(index, term) if index.0 <= append.commit => self.note_conflict(index, term),
            // A deposed leader may have such entries without any revert, but cannot commit them.
            Comparison::Conflict(..) => {}
        }
    }

    /// raft-rs answers an append that ends before the commit index with that index, and so vouches for the entries between them.
    fn step_compared(&mut self, append: Message) {
        let end = append.index + append.entries.len() as u64;
        let queued = self.raw.raft.msgs.len();
        let _ = self.raw.step(append);
        if let Some(response) = self.raw.raft.msgs.get_mut(queued)
            && !response.reject
            && !planted::is(Bug::UncheckedEntriesAcknowledged)
        {
            response.index = response.index.min(end);
        }
    }

    /// `entries` are the indexes and terms that the message names, in order.
    #[inline]
    fn compare(&self, message: &Message, entries: impl Iterator<Item = (u64, u64)>) -> Comparison {
        if message.term <= self.applied().term.0 || message.term < self.raw.raft.term {
            return Comparison::Unchecked;
        }
        let (committed, committed_term) = self.raw.raft.raft_log.commit_info();
        if message.term <= committed_term {
            return Comparison::Unchecked;
        }
        let conflicts =
            |&(index, term): &(u64, u64)| term > committed_term || index == committed && term != committed_term;
        match entries.take_while(|(index, _)| *index <= committed).find(conflicts) {
            Some((index, term)) => Comparison::Conflict(LogIndex(index), Term(term)),
            None => Comparison::Compatible,
        }
    }

    fn note_conflict(&mut self, index: LogIndex, term: Term) {
        if !planted::is(Bug::ConflictIgnored) {
            self.history.conflict = Some((index, term));
        }
    }
}
