//! Leader discovery and latency tracking for a target shard. Until its leader is known, queries go to all its replicas.

use std::time::Duration;

use super::super::pace::{Quickest, on_way_bytes_max};
use crate::net::Moment;
use crate::topology::{Catalog, ReplicaId, ShardId};

/// If the leader does not respond for this long, plus three round trips, all replicas are queried again.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// An acknowledgement this much slower than the minimum means that the leader is overloaded, so its clients wait too. A quarter of a round
/// trip is added, because long links have more jitter.
const LATE_MAX: Duration = Duration::from_millis(12);
/// Slots are frozen only if the leader's last response took at most this long, plus three round trips.
const FREEZE_ANSWER_MAX: Duration = Duration::from_millis(100);
/// Each slower answer in a row raises that limit by this much, so that a target which is always slow still gets its slots.
const FREEZE_ANSWER_STEP: Duration = Duration::from_millis(25);
/// The most steps by which the limit grows.
const FREEZE_ANSWER_STEPS_MAX: u32 = 40;

/// What is known of another shard's leader.
#[derive(Debug, Default)]
pub struct Contact {
    /// The allowance for one round trip to another node.
    pub round_trip: Duration,
    leader: Option<ReplicaId>,
    heard: Option<Moment>,
    /// When the oldest unanswered query was sent to the leader.
    asked: Option<Moment>,
    /// The minimum recent latency of acknowledging a piece, which is the cost of the network and the leader's log.
    quickest: Quickest,
    /// Answers in a row that were too slow for a freeze.
    slow_answers: u32,
}

impl Contact {
    /// Records that a replica reported being the leader.
    pub fn leads(&mut self, replica: ReplicaId, now: Moment) {
        if !matches!(self.leader, Some(leader) if leader.0 == replica.0) {
            self.quickest = Quickest::default();
        }
        self.leader = Some(replica);
        self.heard = Some(now);
        self.asked = None;
    }

    /// Records the acknowledgement latency of a piece that was sent only once. Returns whether it indicates overload.
    pub fn confirmed(&mut self, took: Duration, now: Moment) -> bool {
        took > self.quickest.note(took, now) + LATE_MAX + self.round_trip / 4
    }

    /// Records the latency of the leader's response to a query.
    pub fn answered(&mut self, took: Duration) {
        let is_slow = took > FREEZE_ANSWER_MAX + self.round_trip * 3;
        self.slow_answers = if is_slow { (self.slow_answers + 1).min(FREEZE_ANSWER_STEPS_MAX) } else { 0 };
    }

    /// Whether slots may be frozen, given the latency of the leader's last response.
    pub fn is_quick_enough(&self, took: Duration) -> bool {
        took <= FREEZE_ANSWER_MAX + self.round_trip * 3 + FREEZE_ANSWER_STEP * self.slow_answers
    }

    /// The most bytes that one attempt may have in flight to the leader.
    pub fn on_way_bytes_max(&self) -> usize {
        on_way_bytes_max(self.quickest.least())
    }

    /// Records that a replica is not the leader, with its leader hint.
    pub fn not_leader(&mut self, replica: ReplicaId, leader: Option<ReplicaId>, now: Moment) {
        if self.leader == Some(replica) {
            self.leader = leader.filter(|leader| *leader != replica);
            self.asked = None;
        } else if self.leader.is_none() {
            self.leader = leader.filter(|leader| *leader != replica);
        }
        self.heard = Some(now);
    }

    /// Records that a query was sent, and forgets a leader that has stopped responding.
    pub fn asks(&mut self, now: Moment) {
        if self.leader.is_some() && self.asked.is_none() {
            self.asked = Some(now);
        }
        if self.asked.is_some_and(|asked| now.since(asked) > SILENCE_MAX + self.round_trip * 3) {
            (self.leader, self.asked) = (None, None);
        }
    }

    /// The known leader, if the catalog lists it as a replica of the shard.
    pub fn leader(&self, shard: ShardId, catalog: &Catalog) -> Option<ReplicaId> {
        self.leader.filter(|leader| replicas(shard, catalog).any(|replica| replica == *leader))
    }

    /// The recipients of a query: the leader if it is known, otherwise all replicas.
    pub fn to(&self, shard: ShardId, catalog: &Catalog) -> Vec<ReplicaId> {
        self.leader(shard, catalog).map_or_else(|| replicas(shard, catalog).collect(), |leader| vec![leader])
    }

    /// Whether any replica has responded since the given time.
    pub fn was_heard_since(&self, since: Moment) -> bool {
        self.heard.is_some_and(|heard| heard >= since)
    }

    pub const fn has_leader(&self) -> bool {
        self.leader.is_some()
    }
}

pub fn replicas(shard: ShardId, catalog: &Catalog) -> impl Iterator<Item = ReplicaId> + '_ {
    let record = catalog.shard(shard);
    record.into_iter().flat_map(|record| record.all_replicas()).map(|replica| replica.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_that_allows_a_freeze_may_be_slower_over_a_long_link_and_after_many_slow_ones() {
        let (mut contact, ms) = (Contact::default(), Duration::from_millis);
        assert!(contact.is_quick_enough(ms(100)) && !contact.is_quick_enough(ms(120)));
        assert!(Contact { round_trip: ms(200), ..Contact::default() }.is_quick_enough(ms(450)));
        let answers = (1..100).find(|_| {
            contact.answered(ms(300));
            contact.is_quick_enough(ms(300))
        });
        assert_eq!(answers, Some(8));
        contact.answered(ms(2));
        assert!(!contact.is_quick_enough(ms(120)), "it is quick again");
        (0..100).for_each(|_| contact.answered(ms(5_000)));
        assert!(!contact.is_quick_enough(ms(5_000)), "requests would time out");
    }

    #[test]
    fn a_leader_is_late_by_what_it_could_do_however_far_away_it_is() {
        let (mut contact, ms) = (Contact::default(), Duration::from_millis);
        contact.leads(ReplicaId(7), Moment::at(ms(1)));
        let is_late = |contact: &mut Contact, took, at| contact.confirmed(ms(took), Moment::at(ms(at)));
        assert!(!is_late(&mut contact, 100, 1) && !is_late(&mut contact, 105, 2) && is_late(&mut contact, 120, 3));
        contact.leads(ReplicaId(7), Moment::at(ms(4)));
        assert!(is_late(&mut contact, 120, 5), "the same leader");
        assert!(is_late(&mut contact, 120, 61_000), "the way may have become longer, which is not sure yet");
        assert!(!is_late(&mut contact, 120, 122_000), "it has");
        contact.leads(ReplicaId(8), Moment::at(ms(122_001)));
        assert!(!is_late(&mut contact, 150, 122_002), "another, on its own way");
    }
}
