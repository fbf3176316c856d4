//! Periodic sampling of a Raft group: its write rate and, on the leader, which followers are caught up enough to take over leadership.
//!
//! [`Group::caught_up`](crate::consensus::Group::caught_up) decides who is caught up ("in step") at a sample. The Raft library periodically
//! resets its activity flags, so a follower keeps that status for [`IN_STEP`]. Writes are counted at apply, so that a new leader knows the
//! rate as well as the old one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::net::Moment;
use crate::topology::{ReplicaId, Term};

/// How long a follower counts as caught up after a sample showed that it was.
const IN_STEP: Duration = Duration::from_millis(700);
/// The time over which writes are averaged.
const AVERAGED: Duration = Duration::from_secs(10);

/// The state kept between two samples.
#[derive(Debug, Default)]
pub struct Pulse {
    looked: Option<Moment>,
    /// Requests applied since the last sample.
    applied: u32,
    writes_per_second: f64,
    /// The term in which the followers were last sampled.
    reign: Option<Term>,
    /// Whether there were two samples in this term. Only then is `in_step` meaningful.
    knows: bool,
    in_step: BTreeMap<ReplicaId, Moment>,
}

/// A leader's view of its group.
#[derive(Clone, Debug)]
pub struct Reigning {
    pub term: Term,
    /// The members that are caught up now.
    pub caught_up: Vec<ReplicaId>,
}

impl Pulse {
    /// Counts an applied request. Log indexes cannot be used for this, since batched requests share one.
    pub const fn count_write(&mut self) {
        self.applied = self.applied.saturating_add(1);
    }

    /// Whether several requests were applied since the last sample. A single one may be the leader's periodic tick entry.
    pub const fn is_written(&self) -> bool {
        self.applied > 1
    }

    /// Takes a sample.
    pub fn look(&mut self, now: Moment, reigning: Option<Reigning>) {
        let count = f64::from(std::mem::take(&mut self.applied));
        let previous = self.looked.replace(now);
        if let Some(before) = previous {
            let passed = now.since(before).as_secs_f64();
            let part = (passed / AVERAGED.as_secs_f64()).min(1.0);
            if passed > 0.0 {
                self.writes_per_second += (count / passed - self.writes_per_second) * part;
            }
        }
        let Some(Reigning { term, caught_up }) = reigning else {
            (self.reign, self.knows) = (None, false);
            return self.in_step.clear();
        };
        self.knows = self.reign.replace(term) == Some(term);
        if self.knows {
            self.in_step.extend(caught_up.into_iter().map(|id| (id, now)));
        } else {
            self.in_step.clear();
        }
        // The samples of a sleeping node are further apart than that.
        self.in_step.retain(|_, seen| now.since(*seen) <= IN_STEP || Some(*seen) == previous);
    }

    /// The followers that are caught up.
    pub fn in_step(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.in_step.keys().copied()
    }

    /// Whether this replica has led for long enough to know which followers are caught up.
    pub const fn knows(&self) -> bool {
        self.knows
    }

    /// Requests applied per second, on average.
    pub const fn writes_per_second(&self) -> u64 {
        self.writes_per_second as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term(3);

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    fn look(pulse: &mut Pulse, ms: u64, term: Term, caught_up: &[u64]) -> Vec<u64> {
        let caught_up = caught_up.iter().copied().map(ReplicaId).collect();
        pulse.look(at(ms), Some(Reigning { term, caught_up }));
        pulse.in_step().map(|id| id.0).collect()
    }

    #[test]
    fn a_follower_that_was_caught_up_at_a_sample_stays_so_for_a_while() {
        let mut pulse = Pulse::default();
        assert_eq!(look(&mut pulse, 0, TERM, &[1]), [] as [u64; 0], "one sample says nothing");
        assert!(!pulse.knows());
        assert_eq!(look(&mut pulse, 100, TERM, &[1]), [1]);
        assert!(pulse.knows());
        assert_eq!(look(&mut pulse, 200, TERM, &[2]), [1, 2]);
        assert_eq!(look(&mut pulse, 900, TERM, &[2]), [2], "silent for long");
        assert_eq!(look(&mut pulse, 1_000, Term(4), &[1, 2]), [] as [u64; 0], "another term");
        pulse.look(at(1_100), None);
        assert!(pulse.in_step().count() == 0 && !pulse.knows());
    }

    #[test]
    fn writes_are_averaged() {
        let mut pulse = Pulse::default();
        for look in 0..600 {
            (0..50).for_each(|_| pulse.count_write());
            pulse.look(at(look * 100), None);
        }
        assert!((450..=500).contains(&pulse.writes_per_second()), "{}", pulse.writes_per_second());
        (600..1_200).for_each(|look| pulse.look(at(look * 100), None));
        assert!(pulse.writes_per_second() < 10);
    }
}
