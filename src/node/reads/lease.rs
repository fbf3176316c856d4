//! The leader lease: a period in which a leader may serve `strong` reads without a ReadIndex round trip.
//!
//! A follower that acknowledges a ReadIndex request received it after it was sent, and then votes for no other candidate for one election
//! timeout. Every majority includes such a follower, so no other leader can be elected in that time. Provided that all nodes of the shard
//! have leases enabled, nothing shortens that time:
//! - The lease starts just before the request was sent, and lasts 0.7 of the minimum election timeout. This tolerates clock rates that
//!   differ by up to a quarter, but not clocks that stop (a suspended machine).
//! - A leadership transfer, a membership change or a new term ends the [`Reign`], and with it the lease.
//! - A restarted voter grants no vote for one election timeout. Neither does a node that had leases enabled before its last start.
//! - No follower campaigns early because its leader's node refuses connections.
//! - A follower in contact with its leader ignores higher terms in late vote responses and similar messages
//!   (`Group::step`), which would otherwise free it to vote.
//!
//! A process pause only makes the lease expire. As a precaution, the lease is also dropped after a gap between ticks, or when the wall
//! clock shows that more time has passed than the monotonic clock does.

use std::time::Duration;

use super::Confirmed;
use crate::consensus::Reign;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::topology::LogTime;

/// A longer interval between two ticks counts as a gap.
const TICKS_APART_MAX: Duration = Duration::from_millis(100);
/// How far the wall and monotonic clocks may diverge between two ticks. More means a suspended machine or a clock step.
const WALL_DRIFT_MAX: Duration = Duration::from_millis(100);

/// A replica's leader lease, which is granted when a majority confirms its leadership.
#[derive(Debug)]
pub struct Lease {
    span: Duration,
    allowed: bool,
    given: Option<(Reign, Moment)>,
    ticked: Option<(Moment, LogTime)>,
    /// ReadIndex requests sent before this time grant no lease.
    not_before: Moment,
}

impl Lease {
    /// `election` is the minimum time for which a follower that has heard from its leader votes for no other candidate.
    pub fn new(election: Duration) -> Self {
        let (span, not_before) = (election * 7 / 10, Moment::default());
        Self { span, allowed: false, given: None, ticked: None, not_before }
    }

    /// Checks the clocks at each tick. `allowed` is whether all voters' nodes have leases enabled.
    pub fn tick(&mut self, allowed: bool, now: Moment, wall: LogTime) {
        let steady = self.ticked.is_some_and(|(then, wall_then)| {
            let (monotonic, walls) = (now.since(then), Duration::from_millis(wall.0.abs_diff(wall_then.0)));
            now >= then
                && wall >= wall_then
                && monotonic <= TICKS_APART_MAX
                && walls.abs_diff(monotonic) <= WALL_DRIFT_MAX
        });
        if !steady || !allowed {
            self.given = None;
            self.not_before = now;
        }
        self.allowed = allowed;
        self.ticked = Some((now, wall));
    }

    /// Whether leases are in use, so that reading at the leader pays off.
    pub fn is_allowed(&self) -> bool {
        self.allowed
    }

    /// Renews the lease from a confirmed ReadIndex request.
    pub fn confirmed(&mut self, confirmed: Confirmed) {
        if let Some(reign) = confirmed.reign.filter(|_| self.allowed && confirmed.asked >= self.not_before) {
            self.given = Some((reign, confirmed.asked));
        }
    }

    /// Whether no other leader can have been elected by `now`. `reign` is the replica's current leadership.
    pub fn holds(&self, reign: Option<Reign>, now: Moment) -> bool {
        if planted::is(Bug::LeaseForEver) {
            return self.given.is_some();
        }
        let runs = self.ticked.is_some_and(|(then, _)| now >= then && now.since(then) <= TICKS_APART_MAX);
        let is_held =
            |(given, asked): (Reign, Moment)| Some(given) == reign && now >= asked && now.since(asked) < self.span;
        self.allowed && runs && self.given.is_some_and(is_held)
    }

    /// Whether it is time to renew the lease.
    pub fn is_half_spent(&self, now: Moment) -> bool {
        self.given.is_none_or(|(_, asked)| now.since(asked) > self.span / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{LogIndex, Term};

    const REIGN: Reign = Reign { term: Term(7), members_at: LogIndex(3) };

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    /// A lease of 70 ms from a ReadIndex request sent at 1000, on a node that ticks every 25 ms.
    fn held() -> Lease {
        let mut lease = Lease::new(Duration::from_millis(100));
        for ms in [950, 975, 1000] {
            lease.tick(true, at(ms), LogTime(5000 + ms));
        }
        lease.confirmed(Confirmed { asked: at(1000), reign: Some(REIGN) });
        lease
    }

    #[test]
    fn it_lasts_for_seven_tenths_of_an_election_from_the_request() {
        let lease = held();
        assert!(lease.holds(Some(REIGN), at(1000)) && lease.holds(Some(REIGN), at(1069)));
        assert!(!lease.holds(Some(REIGN), at(1070)));
        assert!(!lease.holds(Some(REIGN), at(999)), "a clock that went back says nothing");
        assert!(!lease.is_half_spent(at(1035)) && lease.is_half_spent(at(1036)));
    }

    #[test]
    fn another_reign_ends_it() {
        let others = [None, Some(Reign { term: Term(8), ..REIGN }), Some(Reign { members_at: LogIndex(4), ..REIGN })];
        let lease = held();
        assert!(others.into_iter().all(|other| !lease.holds(other, at(1001))));
        let mut lease = Lease::new(Duration::from_millis(100));
        lease.tick(true, at(1000), LogTime(0));
        lease.confirmed(Confirmed { asked: at(1000), reign: None });
        assert!(!lease.holds(Some(REIGN), at(1001)), "it asked as a follower, or while it gave its leadership away");
    }

    #[test]
    fn a_gap_between_ticks_ends_it_and_the_requests_before_it() {
        let mut lease = held();
        lease.span = Duration::from_secs(10);
        assert!(!lease.holds(Some(REIGN), at(1101)), "the gap is seen before the next tick, too");
        lease.tick(true, at(1101), LogTime(6101));
        lease.confirmed(Confirmed { asked: at(1100), reign: Some(REIGN) });
        assert!(!lease.holds(Some(REIGN), at(1101)));
        lease.confirmed(Confirmed { asked: at(1101), reign: Some(REIGN) });
        assert!(lease.holds(Some(REIGN), at(1102)));
    }

    #[test]
    fn a_wall_clock_that_jumped_ends_it() {
        for wall in [6025 + 101, 5999] {
            let mut lease = held();
            lease.tick(true, at(1025), LogTime(wall));
            assert!(!lease.holds(Some(REIGN), at(1026)), "{wall}");
        }
        let mut lease = held();
        lease.tick(true, at(1025), LogTime(6030));
        assert!(lease.holds(Some(REIGN), at(1026)));
    }

    #[test]
    fn one_voter_that_does_not_keep_leases_is_enough_to_have_none() {
        let mut lease = held();
        lease.tick(false, at(1010), LogTime(6010));
        assert!(!lease.holds(Some(REIGN), at(1011)));
        lease.tick(true, at(1020), LogTime(6020));
        assert!(!lease.holds(Some(REIGN), at(1021)), "nor does what was given before come back");
    }
}
