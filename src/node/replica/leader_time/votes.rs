//! Log time as a candidate learns it from its voters. The candidate may have just restarted, or have received its last entries late.

use super::{Heard, STATE_AGE_MAX_MS, TRANSIT_MAX_MS};
use crate::consensus::VoterTime;
use crate::net::Moment;
use crate::topology::{LogTime, Term};

/// The highest estimate of log time among the votes of the current term.
#[derive(Debug, Default)]
pub struct VotedTime {
    term: Term,
    /// When the term began here. All of its votes were cast later.
    began: Moment,
    /// The estimate, and the log time of that voter's state.
    best: Option<(Heard, LogTime)>,
}

impl VotedTime {
    /// Records the current term, and the vote that has just arrived in it, if any.
    #[inline]
    pub fn observe(&mut self, term: Term, vote: Option<VoterTime>, now: Moment) {
        if term != self.term {
            *self = Self { term, began: now, best: None };
        }
        if let Some(vote) = vote.filter(|vote| self.best.is_none_or(|(best, _)| vote.estimate > best.at(now))) {
            self.best = Some((Heard { at: now, time: vote.estimate }, vote.applied));
        }
    }

    /// The log time with which a new leader starts. `own` is its own estimate, which `is_known` unless it relies on the wall clock, and
    /// `last` is the log time of its state.
    pub fn correct(&self, own: LogTime, is_known: bool, last: LogTime, now: Moment) -> LogTime {
        let Some((heard, applied)) = self.best else { return own };
        let latest_ms = Heard { at: self.began, ..heard }.at(now).0.saturating_add(TRANSIT_MAX_MS);
        // A voter that is far behind has missed the leader's slewing, or a jump of log time.
        if applied.0.saturating_add(STATE_AGE_MAX_MS) < last.0 || latest_ms < last.0 {
            return own;
        }
        // A wall clock that agrees with the vote supplies the time that the vote spent in transit.
        heard.at(now).max(if is_known || own.0 <= latest_ms { own } else { last })
    }
}
