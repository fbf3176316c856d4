//! Makes apply wait for memory while a replica catches up (docs/internals/containers.md). Waiting changes no result.
//!
//! A leader protects only the members that are current. A replay passes through every size that its shard has had, so the shards of a node
//! could reach their past peaks together, although their sum never exceeded the limit.
//!
//! Invariants: while its node is strained, only the holder of the node's *turn* adds data by catching up (M30); while the node is short
//! and has a frozen copy, no replica catches up, because each change may copy a record (M31). A replica that is current never waits.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::net::{Moment, lock};
use crate::node::memory::NodeMemory;
use crate::planted::{self, Bug};

/// A holder that has not grown passes the turn on after this long, and so does one that has had no entries for this long.
const TURN_TIME: Duration = Duration::from_millis(500);

/// Leaders come first, because their shards serve nothing until they have caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_follower: bool,
    number: u64,
}

/// The replicas of a node that want the turn. The first has it. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(in crate::node::memory) struct TurnQueue(Arc<Mutex<BTreeSet<Rank>>>);

/// A place in the queue, until it is dropped.
#[derive(Debug)]
struct Place {
    queue: TurnQueue,
    rank: Rank,
    /// Set once it has had the turn.
    tenure: Option<Tenure>,
}

#[derive(Clone, Copy, Debug)]
struct Tenure {
    began: Moment,
    first_bytes: u64,
    active_at: Moment,
}

impl Place {
    fn new(queue: &TurnQueue, is_follower: bool) -> Self {
        let mut ranks = lock(&queue.0);
        let rank = Rank { is_follower, number: ranks.iter().map(|it| it.number + 1).max().unwrap_or(0) };
        ranks.insert(rank);
        Self { queue: queue.clone(), rank, tenure: None }
    }

    fn is_first(&self) -> bool {
        lock(&self.queue.0).first() == Some(&self.rank)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let was_queued = lock(&self.queue.0).remove(&self.rank);
        debug_assert!(was_queued, "each place has a rank of its own");
    }
}

/// A replica that is about to apply an entry while it catches up.
#[derive(Clone, Copy, Debug)]
pub struct Replayer {
    pub leads: bool,
    /// Whether it has grown too much, and expects a snapshot instead.
    pub awaits_snapshot: bool,
    pub data_bytes: u64,
    /// How much of that its node has not counted yet.
    pub uncounted_bytes: u64,
}

/// One replica's part in this.
#[derive(Debug, Default)]
pub struct ReplayTurn {
    place: Option<Place>,
    waits: bool,
}

impl ReplayTurn {
    /// Whether the replica has met a lack of memory, and has not caught up since.
    #[inline]
    pub const fn is_engaged(&self) -> bool {
        self.place.is_some() || self.waits
    }

    /// Whether its next entry waits for memory.
    #[inline]
    pub const fn waits(&self) -> bool {
        self.waits
    }

    /// Decides whether the next entry may be applied now.
    pub fn admits(
        &mut self,
        memory: &NodeMemory,
        replayer: Replayer,
        may_add: impl FnOnce() -> bool,
        now: Moment,
    ) -> bool {
        let is_short = memory.is_short();
        // A holder that has entries keeps the turn, also while it only removes data or waits for a frozen copy.
        self.place.iter_mut().flat_map(|place| &mut place.tenure).for_each(|tenure| tenure.active_at = now);
        self.waits = if is_short && memory.frozen_copies().any() && !planted::is(Bug::ReplayCopiesFrozenData) {
            true
        } else if is_short && replayer.awaits_snapshot {
            self.place = None;
            may_add()
        } else if is_short || memory.admissible_bytes().is_some_and(|bytes| bytes <= replayer.uncounted_bytes) {
            may_add() && !self.take_turn(memory.replay_turns(), replayer, now) && !planted::is(Bug::ReplaysPeakTogether)
        } else {
            self.place = None;
            false
        };
        !self.waits
    }

    fn take_turn(&mut self, queue: &TurnQueue, Replayer { leads, data_bytes, .. }: Replayer, now: Moment) -> bool {
        let is_over = |it: Tenure| data_bytes <= it.first_bytes && now.since(it.began) >= TURN_TIME;
        self.place.take_if(|place| place.rank.is_follower == leads || place.tenure.is_some_and(is_over));
        let place = self.place.get_or_insert_with(|| Place::new(queue, !leads));
        let is_first = place.is_first();
        if is_first {
            place.tenure.get_or_insert(Tenure { began: now, first_bytes: data_bytes, active_at: now });
        }
        is_first
    }

    /// Gives up the place of a replica that has caught up, or that holds up the others without applying anything.
    pub fn tick(&mut self, is_behind: bool, is_busy: bool, data_bytes: u64, now: Moment) {
        if !is_behind {
            *self = Self::default();
        } else if let Some(place) = self.place.as_mut().filter(|place| place.is_first() && !is_busy) {
            let tenure = place.tenure.get_or_insert(Tenure { began: now, first_bytes: data_bytes, active_at: now });
            if now.since(tenure.active_at) >= TURN_TIME {
                self.place = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::gauge::Anchor;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    const fn follower(data_bytes: u64) -> Replayer {
        Replayer { leads: false, awaits_snapshot: false, data_bytes, uncounted_bytes: 0 }
    }

    fn overfull() -> NodeMemory {
        let memory = NodeMemory::new(800);
        memory.account(0, 900);
        memory
    }

    #[test]
    fn m30_only_one_replica_at_a_time_grows_on_an_overfull_node() {
        let (memory, [mut first, mut second]) = (overfull(), <[ReplayTurn; 2]>::default());
        assert!(first.admits(&memory, follower(100), || true, at(0)));
        assert!(!second.admits(&memory, follower(100), || true, at(0)));
        assert!(second.admits(&memory, follower(100), || false, at(0)), "an eviction passes");
        assert!(first.admits(&memory, follower(101), || true, at(900)), "it keeps the turn until it has shrunk");
        assert!(!first.admits(&memory, follower(100), || true, at(901)));
        assert!(second.admits(&memory, follower(100), || true, at(901)));
        memory.account(900, 899);
        assert!(first.admits(&memory, follower(100), || true, at(902)) && !first.is_engaged());
        assert!(!first.admits(&memory, Replayer { uncounted_bytes: 1, ..follower(101) }, || true, at(902)));
    }

    #[test]
    fn a_leader_goes_first_and_an_idle_holder_loses_the_turn() {
        let (memory, [mut first, mut second]) = (overfull(), <[ReplayTurn; 2]>::default());
        assert!(first.admits(&memory, follower(100), || true, at(0)));
        assert!(second.admits(&memory, Replayer { leads: true, ..follower(100) }, || true, at(0)));
        for (ms, is_on_fork, is_passed_on) in [(499, false, false), (600, true, false), (600, false, true)] {
            second.tick(true, is_on_fork, 100, at(ms));
            assert_eq!(first.admits(&memory, follower(200), || true, at(ms)), is_passed_on);
        }
        first.tick(false, false, 200, at(600));
        assert!(lock(&memory.replay_turns().0).is_empty());
    }

    #[test]
    fn a_holder_keeps_the_turn_while_it_comes_down_from_its_peak() {
        let (memory, [mut first, mut second]) = (overfull(), <[ReplayTurn; 2]>::default());
        assert!(first.admits(&memory, follower(100), || true, at(0)));
        assert!(first.admits(&memory, follower(300), || false, at(400)));
        first.tick(true, false, 200, at(600));
        assert!(!second.admits(&memory, follower(100), || true, at(600)));
    }

    #[test]
    fn m31_nothing_is_replayed_while_a_short_node_has_a_frozen_copy() {
        let (memory, mut turn) = (NodeMemory::default(), ReplayTurn::default());
        memory.share_machine(1000 << 20);
        let copy = memory.frozen_copies().counter().upgrade();
        let mut admits_at = |used_mib: u64| {
            memory.ledger().record(used_mib << 20, Anchor::default());
            turn.admits(&memory, follower(1), || false, at(0))
        };
        assert_eq!([admits_at(850), admits_at(851)], [true, false]);
        drop(copy);
        assert!(admits_at(851));
    }
}
