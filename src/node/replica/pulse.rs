//! Periodic sampling of a Raft group: its write rate and, on the leader, which followers are caught up enough to take over leadership.
//!
//! A follower is caught up ("in step") if it is active and has what was committed up to [`LAG_MAX`] earlier. The Raft library periodically
//! resets its activity flags, so a follower keeps that status for [`IN_STEP`]. Writes are counted at apply, so that a new leader knows the
//! rate as well as the old one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::net::Moment;
use crate::topology::{LogIndex, ReplicaId, Term};

/// How long a follower counts as caught up after a sample showed that it was.
const IN_STEP: Duration = Duration::from_millis(700);
/// The acknowledgments of a distant follower are a round trip old, so it may lag by this much.
const LAG_MAX: Duration = Duration::from_millis(350);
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
    /// The commit index at recent samples, oldest first.
    commits: VecDeque<(Moment, LogIndex)>,
    /// Whether there were two samples in this term. Only then is `in_step` meaningful.
    knows: bool,
    in_step: BTreeMap<ReplicaId, Moment>,
}

/// A leader's view of its group.
#[derive(Clone, Copy, Debug)]
pub struct Reigning<'a> {
    pub term: Term,
    pub committed: LogIndex,
    /// Each follower's match index, and whether it was recently active.
    pub followers: &'a [(ReplicaId, LogIndex, bool)],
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
    pub fn look(&mut self, now: Moment, reigning: Option<Reigning<'_>>) {
        let count = f64::from(std::mem::take(&mut self.applied));
        let previous = self.looked.replace(now);
        if let Some(before) = previous {
            let passed = now.since(before).as_secs_f64();
            let part = (passed / AVERAGED.as_secs_f64()).min(1.0);
            if passed > 0.0 {
                self.writes_per_second += (count / passed - self.writes_per_second) * part;
            }
        }
        let Some(Reigning { term, committed, followers }) = reigning else {
            (self.reign, self.knows) = (None, false);
            return self.in_step.clear();
        };
        while self.commits.len() > 1 && now.since(self.commits[0].0) > LAG_MAX {
            self.commits.pop_front();
        }
        match self.reign.replace(term).zip(self.commits.front().copied()) {
            Some((before, (_, has))) if before == term => {
                let in_step = followers.iter().filter(|(_, matched, is_heard)| *is_heard && *matched >= has);
                self.in_step.extend(in_step.map(|(id, ..)| (*id, now)));
                self.knows = true;
            }
            _ => {
                self.knows = false;
                self.in_step.clear();
                self.commits.clear();
            }
        }
        self.commits.push_back((now, committed));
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

    fn look(pulse: &mut Pulse, ms: u64, term: Term, committed: u64, followers: &[(u64, u64, bool)]) -> Vec<u64> {
        let followers: Vec<_> =
            followers.iter().map(|(id, matched, heard)| (ReplicaId(*id), LogIndex(*matched), *heard)).collect();
        let reigning = Reigning { term, committed: LogIndex(committed), followers: &followers };
        pulse.look(at(ms), Some(reigning));
        pulse.in_step().map(|id| id.0).collect()
    }

    #[test]
    fn who_had_it_at_the_look_before_is_in_step_for_a_while() {
        let mut pulse = Pulse::default();
        assert_eq!(
            look(&mut pulse, 0, TERM, 100, &[(1, 100, true), (2, 10, true)]),
            [] as [u64; 0],
            "one look says nothing"
        );
        assert!(!pulse.knows());
        assert_eq!(look(&mut pulse, 100, TERM, 200, &[(1, 150, true), (2, 60, true)]), [1]);
        assert!(pulse.knows());
        assert_eq!(look(&mut pulse, 200, TERM, 200, &[(1, 200, false), (2, 200, true)]), [1, 2]);
        assert_eq!(look(&mut pulse, 900, TERM, 300, &[(1, 300, false), (2, 210, true)]), [2], "silent for long");
        assert_eq!(
            look(&mut pulse, 1_000, Term(4), 300, &[(1, 300, true), (2, 300, true)]),
            [] as [u64; 0],
            "another reign"
        );
        pulse.look(at(1_100), None);
        assert!(pulse.in_step().count() == 0 && !pulse.knows());
    }

    #[test]
    fn a_follower_that_is_a_round_trip_behind_is_in_step_and_one_that_is_further_is_not() {
        let mut pulse = Pulse::default();
        // One entry is committed each millisecond.
        let looks = (1_000..3_000).step_by(100);
        let last = looks.map(|ms| look(&mut pulse, ms, TERM, ms, &[(1, ms - 220, true), (2, ms - 500, true)])).last();
        assert_eq!(last.unwrap(), [1]);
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
