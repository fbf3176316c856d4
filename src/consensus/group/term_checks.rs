//! Term checks: ReadIndex without heartbeats (docs/internals/consistency.md: confirmed leaders, R19).
//!
//! A leader notes its commit index, and asks the voters whether they are still in its term. A voter only compares one number, and changes
//! nothing. So the checks of many groups can share a frame, and need neither a Raft message nor a turn of the voter's replica.
//!
//! Invariants:
//! - A round is confirmed only by responses to itself or to later rounds, all in the term in which it began.
//! - Those responses and the leader are a majority of the current voters, and during joint consensus of the outgoing ones too.
//!
//! The ReadIndex requests of followers are always confirmed with heartbeats.

use std::collections::VecDeque;

use super::super::Members;
use super::{Group, ReadAnswer};
use crate::planted::{self, Bug};
use crate::topology::{ReplicaId, Term};

/// The most unconfirmed rounds. A later round confirms the reads of a dropped one.
const ROUNDS_MAX: usize = 64;

/// The voters that have yet to be sent the newest round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Recipients {
    #[default]
    None,
    One(ReplicaId),
    All,
}

/// A leader's unconfirmed rounds.
#[derive(Debug, Default)]
pub(super) struct TermChecks {
    term: Term,
    /// The number of the newest round, which is the last of `rounds` unless it is confirmed.
    newest: u64,
    rounds: VecDeque<ReadAnswer>,
    /// The newest round to which each voter has responded.
    responses: Vec<(ReplicaId, u64)>,
    unsent: Recipients,
}

impl TermChecks {
    fn begin_round(&mut self, term: Term, answer: ReadAnswer, only: Option<ReplicaId>) {
        if std::mem::replace(&mut self.term, term) != term {
            self.rounds.clear();
            self.responses.clear();
        }
        if self.rounds.len() == ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.newest += 1;
        self.rounds.push_back(answer);
        self.unsent = only.filter(|_| self.unsent == Recipients::None).map_or(Recipients::All, Recipients::One);
    }

    /// Sends the newest round to all voters, unless it is confirmed.
    pub(super) fn repeat(&mut self) {
        if !self.rounds.is_empty() {
            self.unsent = Recipients::All;
        }
    }

    /// Returns the answer of the newest round that this response confirms.
    fn note_response(&mut self, from: ReplicaId, round: u64, me: ReplicaId, members: &Members) -> Option<ReadAnswer> {
        let round = if planted::is(Bug::OldTermCheckCounts) { self.newest } else { round };
        if round > self.newest || !members.all_voters().any(|voter| voter == from) {
            return None;
        }
        match self.responses.iter_mut().find(|(voter, _)| *voter == from) {
            Some((_, newest)) => *newest = round.max(*newest),
            None => self.responses.push((from, round)),
        }
        let candidates = self.responses.iter().map(|(_, round)| *round);
        let confirmed = candidates.filter(|round| self.has_quorum(*round, me, members)).max()?;
        let later = usize::try_from(self.newest - confirmed).ok()?;
        let count = self.rounds.len().checked_sub(later)?;
        self.rounds.drain(..count).next_back()
    }

    fn has_quorum(&self, round: u64, me: ReplicaId, members: &Members) -> bool {
        let has_responded = |id: ReplicaId| self.responses.iter().any(|it| it.0 == id && it.1 >= round);
        let is_majority = |voters: &[ReplicaId]| {
            let count = voters.iter().filter(|id| **id == me || has_responded(**id)).count();
            voters.is_empty() || count > voters.len() / 2 || planted::is(Bug::TermCheckWithoutMajority)
        };
        is_majority(&members.voters) && is_majority(&members.voters_outgoing)
    }
}

impl Group {
    /// Like [`Self::read_index`], but a leader uses term checks where it can. Send them with [`Self::take_term_checks`].
    pub fn read_index_by_term_checks(&mut self, context: u64, spares: bool) {
        // A lease needs heartbeats, which keep voters from electing another leader. A membership change may leave no other voter to respond.
        if !self.leads_surely() || self.keeps_leases || self.votes_alone() || self.changes_members() {
            return self.read_index(context, spares);
        }
        let only = self.sufficient_voter(spares);
        self.term_checks.begin_round(self.term(), ReadAnswer { context, index: self.committed() }, only);
    }

    /// Calls `send` with each voter that is due a check, and with the check's term and round.
    #[inline]
    pub fn take_term_checks(&mut self, mut send: impl FnMut(ReplicaId, Term, u64)) {
        let (term, round) = (self.term_checks.term, self.term_checks.newest);
        match std::mem::take(&mut self.term_checks.unsent) {
            Recipients::None => {}
            Recipients::One(voter) => send(voter, term, round),
            Recipients::All => {
                let others = self.members().all_voters().filter(|voter| voter.0 != self.raw.raft.id);
                others.for_each(|voter| send(voter, term, round));
            }
        }
    }

    /// Whether to respond to a check. A replica that is still in `term` has voted for no later leader.
    pub fn passes_term_check(&self, term: Term) -> bool {
        self.term() == term || planted::is(Bug::TermCheckAlwaysPasses)
    }

    /// Handles a voter's response. Returns the newest ReadIndex request that is confirmed by it, which confirms all earlier ones too.
    pub fn note_term_check(&mut self, from: ReplicaId, term: Term, round: u64) -> Option<ReadAnswer> {
        if term != self.term() || term != self.term_checks.term || !self.leads_surely() {
            return None;
        }
        let me = ReplicaId(self.raw.raft.id);
        let answer = self.term_checks.note_response(from, round, me, &self.raw.store().applied().members)?;
        debug_assert!(answer.index <= self.committed(), "a read index is committed");
        self.read_requests.quickest.get_or_insert(from);
        Some(answer)
    }
}
