//! Delta encoding of the replica statuses that a node reports to proxies.
//!
//! Every proxy tracks every replica ten times a second, which adds up to a hundred thousand statuses in a large cluster.
//! So the node keeps each replica's last status, with the version in which it changed. A proxy's heartbeat carries the version that
//! the proxy has, and the response contains only what has changed since:
//!
//! - routing information (role, term, leader, whether and how the replica may be read): the whole status;
//! - progress (applied and commit index): only these;
//! - a leader's clock, which proxies use to timestamp writes: with either of the above, and otherwise every [`LOG_TIME_STEP_MS`].
//!
//! Invariants: a proxy that applies the changes since its version has the same statuses as the node, except for a leader's clock,
//! which lags by less than [`LOG_TIME_STEP_MS`]. A version never identifies two different states.
//!
//! No guarantee depends on this, because replicas validate reads and writes when they execute them. A stale status costs a refusal.
//! A first-sent time that is too early makes a late retry of a write expire sooner, by at most the clock's lag.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::net::Moment;
use crate::protocol::internal::frame::{NodeStatus, Progress, ReplicaStatus, Role};
use crate::topology::{LogIndex, LogTime, Revision, ShardId};

/// How far a leader's clock may advance before it is reported even though nothing else has changed.
pub const LOG_TIME_STEP_MS: u64 = 1_000;
/// How long cached statuses serve heartbeats before a refresh, because hundreds of proxies may ask at the same time.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// The last status of each replica, and when it changed.
#[derive(Debug, Default)]
pub struct StatusDeltas {
    version: u64,
    /// The number of refreshes so far.
    looks: u64,
    /// A proxy with an older version gets all statuses, because a replica has been removed since.
    whole_since: u64,
    looked: Option<Moment>,
    known: BTreeMap<ShardId, KnownReplica>,
}

#[derive(Debug)]
struct KnownReplica {
    last: ReplicaStatus,
    /// The version in which its routing information last changed.
    changed: u64,
    /// The version in which it last made progress.
    progressed: u64,
    /// The last refresh in which it existed.
    seen: u64,
}

impl StatusDeltas {
    /// Whether the statuses need a refresh.
    pub fn is_old(&self, now: Moment) -> bool {
        self.looked.is_none_or(|looked| now.since(looked) >= LOOK_AGAIN)
    }

    /// Refreshes the statuses of all replicas.
    pub fn look(&mut self, replicas: impl IntoIterator<Item = ReplicaStatus>, now: Moment) {
        self.looked = Some(now);
        self.looks += 1;
        let (next, mut is_new, mut seen) = (self.version + 1, false, 0);
        for status in replicas {
            let new = KnownReplica { last: status, changed: 0, progressed: 0, seen: 0 };
            let replica = self.known.entry(status.shard).or_insert(new);
            seen += usize::from(std::mem::replace(&mut replica.seen, self.looks) != self.looks);
            if replica.changed == 0 || standing(&replica.last) != standing(&status) {
                (replica.changed, replica.progressed, replica.last) = (next, next, status);
            } else if is_further(&replica.last, &status) {
                (replica.progressed, replica.last) = (next, status);
            } else {
                continue;
            }
            is_new = true;
        }
        if seen < self.known.len() {
            self.known.retain(|_, replica| replica.seen == self.looks);
            // A removal is reported by a full list that omits the replica.
            (self.whole_since, is_new) = (next, true);
        }
        if is_new {
            self.version = next;
        }
    }

    /// The changes since a version, or all statuses if it is zero.
    pub fn tell(&self, sequence: u64, revision: Revision, since: u64) -> NodeStatus {
        let base = if since > self.version || since < self.whole_since { 0 } else { since };
        let known = || self.known.values().take_while(|_| base < self.version);
        let changed = known().filter(|replica| replica.changed > base);
        let further = known().filter(|replica| replica.changed <= base && replica.progressed > base);
        NodeStatus {
            sequence,
            revision,
            base,
            version: self.version,
            replicas: changed.map(|replica| replica.last).collect(),
            progress: further.map(|replica| Progress::of(&replica.last)).collect(),
        }
    }
}

/// The part of a status that determines routing.
const fn standing(status: &ReplicaStatus) -> ReplicaStatus {
    ReplicaStatus { applied: LogIndex(0), committed: LogIndex(0), log_time: LogTime(0), ..*status }
}

fn is_further(last: &ReplicaStatus, now: &ReplicaStatus) -> bool {
    let clock = || now.log_time < last.log_time || now.log_time.0 >= last.log_time.0 + LOG_TIME_STEP_MS;
    (last.applied, last.committed) != (now.applied, now.committed) || (now.role == Role::Leader && clock())
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::proxy::leaders::LastStatus;
    use crate::topology::{ReplicaId, Term};

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    fn replica(shard: u64) -> ReplicaStatus {
        ReplicaStatus {
            shard: ShardId(shard),
            replica: ReplicaId(shard),
            role: Role::Leader,
            readable: true,
            fresh: true,
            orphan: false,
            leases: false,
            delayed: false,
            term: Term(1),
            leader: Some(ReplicaId(shard)),
            applied: LogIndex(10),
            committed: LogIndex(10),
            log_time: LogTime(1_000),
        }
    }

    #[test]
    fn what_stands_still_is_told_once_and_what_goes_on_is_told_briefly() {
        let mut status_deltas = StatusDeltas::default();
        let mut replicas = [replica(1), replica(2)];
        let sizes = |status: &NodeStatus| (status.replicas.len(), status.progress.len());
        status_deltas.look(replicas, at(0));
        let first = status_deltas.tell(1, Revision(1), 0);
        assert_eq!((first.base, sizes(&first)), (0, (2, 0)));
        status_deltas.look(replicas, at(20));
        assert_eq!(sizes(&status_deltas.tell(2, Revision(1), first.version)), (0, 0));
        replicas[0].applied = LogIndex(11);
        status_deltas.look(replicas, at(40));
        let second = status_deltas.tell(3, Revision(1), first.version);
        assert_eq!((second.base, sizes(&second), second.progress[0].shard), (first.version, (0, 1), ShardId(1)));
        replicas[1].fresh = false;
        status_deltas.look(replicas, at(60));
        assert_eq!(sizes(&status_deltas.tell(4, Revision(1), second.version)), (1, 0));
        assert_eq!(sizes(&status_deltas.tell(4, Revision(1), first.version)), (1, 1), "one that missed an answer");
        // Of a version that this node never had, and of one from before a replica went, everything is told.
        assert_eq!(sizes(&status_deltas.tell(4, Revision(1), 77)), (2, 0));
        let before = status_deltas.tell(4, Revision(1), 0).version;
        status_deltas.look([replicas[0]], at(80));
        let whole = status_deltas.tell(5, Revision(1), before);
        assert_eq!((whole.base, sizes(&whole)), (0, (1, 0)));
        assert_eq!(sizes(&status_deltas.tell(6, Revision(1), whole.version)), (0, 0));
    }

    #[test]
    fn a_leaders_clock_alone_is_told_in_steps_and_a_followers_not_at_all() {
        let mut status_deltas = StatusDeltas::default();
        let (mut leader, mut follower) = (replica(1), replica(2));
        follower.role = Role::Follower;
        let mut last = (0, 0);
        let mut version = 0;
        for ms in (0..10_000).step_by(20) {
            leader.log_time = LogTime(5_000 + ms);
            follower.log_time = LogTime(5_000 + ms);
            status_deltas.look([leader, follower], at(ms));
            let status = status_deltas.tell(1, Revision(1), version);
            last = (last.0 + status.replicas.len(), last.1 + status.progress.len());
            version = status.version;
        }
        assert_eq!(last, (2, 9), "ten seconds");
        // A leader that has committed nothing for long says that it has no clock.
        leader.log_time = LogTime(0);
        status_deltas.look([leader, follower], at(10_000));
        assert_eq!(status_deltas.tell(1, Revision(1), version).progress.len(), 1);
    }

    #[test]
    fn replicas_are_looked_at_once_for_all_that_ask_together() {
        let mut status_deltas = StatusDeltas::default();
        assert!(status_deltas.is_old(at(0)));
        status_deltas.look([replica(1)], at(0));
        assert!(!status_deltas.is_old(at(9)) && status_deltas.is_old(at(10)));
    }

    /// Random replicas, and a proxy that hears of them by pushes and answers that are on their way for random times.
    fn story(seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut status_deltas = StatusDeltas::default();
        let mut replicas: BTreeMap<u64, ReplicaStatus> = (1..=6).map(|shard| (shard, replica(shard))).collect();
        let (mut last, mut sent, mut under_way) = (LastStatus::default(), 0, VecDeque::new());
        for step in 0..400_u64 {
            let shard = 1 + random.random_range(0..6);
            match random.random_range(0..8) {
                0 => drop(replicas.remove(&shard)),
                1 => drop(replicas.entry(shard).or_insert(replica(shard))),
                kind => {
                    if let Some(status) = replicas.get_mut(&shard) {
                        match kind {
                            2 => status.term = status.term.next(),
                            3 => status.role = [Role::Leader, Role::Follower, Role::Learner][random.random_range(0..3)],
                            4 => status.fresh = !status.fresh,
                            5 => status.log_time.0 += random.random_range(0..2 * LOG_TIME_STEP_MS),
                            _ => status.applied.0 += 1,
                        }
                    }
                }
            }
            status_deltas.look(replicas.values().copied(), at(step * 20));
            match random.random_range(0..6) {
                // Pushed, as a change of leaders is.
                0 => under_way.push_back(status_deltas.tell(0, Revision(1), sent)),
                // A heartbeat says what the proxy has, though more is on its way to it.
                1 | 2 => under_way.push_back(status_deltas.tell(step, Revision(1), last.version())),
                // The connection breaks.
                3 if random.random_range(0..8) == 0 => {
                    (sent, last) = (0, LastStatus::default());
                    under_way.clear();
                }
                _ => under_way.pop_front().iter().for_each(|status| assert!(last.take(status), "seed {seed}")),
            }
            sent = under_way.back().map_or(sent, |status| status.version);
        }
        under_way.iter().for_each(|status| assert!(last.take(status), "seed {seed}"));
        assert!(last.take(&status_deltas.tell(1, Revision(1), last.version())), "seed {seed}");
        let here: Vec<ReplicaStatus> = last.replicas().copied().collect();
        assert_eq!(here.len(), replicas.len(), "seed {seed}");
        for (here, there) in here.iter().zip(replicas.values()) {
            assert_eq!(standing(here), standing(there), "seed {seed}");
            assert_eq!((here.applied, here.committed), (there.applied, there.committed), "seed {seed}");
            let behind = there.log_time.0.wrapping_sub(here.log_time.0);
            assert!(there.role != Role::Leader || behind < LOG_TIME_STEP_MS, "seed {seed}");
        }
    }

    #[test]
    fn a_proxy_knows_what_the_board_says_whatever_it_missed() {
        (0..300).for_each(story);
    }
}
