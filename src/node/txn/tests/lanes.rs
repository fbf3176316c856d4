//! Which requests for one hot slot share a group, although they need different shards.

use std::collections::BTreeSet;

use super::groups::Pair;
use super::*;
use crate::node::txn::queue::{ClusterState, Group, TxnQueue};

/// A queue in a cluster where each slot has the shard of its number. Slot 1 is hot.
struct Lanes {
    leader: Leader,
    queue: TxnQueue,
    silent: BTreeSet<ShardId>,
    arrivals: u64,
}

fn owner(slot: Slot) -> ShardId {
    ShardId(slot.number().into())
}

impl Lanes {
    fn new() -> Self {
        Self { leader: Leader::new(A, 2), queue: TxnQueue::default(), silent: BTreeSet::new(), arrivals: 0 }
    }

    /// Queues a request for the hot slot and each of these, and returns the groups that start.
    fn send(&mut self, others: impl IntoIterator<Item = u16>) -> Vec<Group> {
        let cluster = ClusterState { owner: &owner, silent: &self.silent, now: self.leader.now };
        for other in others {
            self.arrivals += 1;
            let mut request = self.leader.transaction(self.arrivals, &["INCR k".to_owned()]);
            request.number = self.arrivals;
            request.start.slots = [1, other].into_iter().filter_map(Slot::new).collect();
            assert!(self.queue.admit(request, &cluster).is_none());
        }
        std::iter::from_fn(|| self.queue.next_group(&cluster, &mut Vec::new())).collect()
    }

    fn end(&mut self, group: &Group) -> Vec<Group> {
        self.queue.end(group.id);
        self.send([])
    }
}

fn others(groups: &[Group]) -> Vec<Vec<u16>> {
    groups.iter().map(|group| group.members.iter().map(|it| it.start.slots[1].number()).collect()).collect()
}

#[test]
fn one_group_at_a_time_takes_the_requests_of_up_to_eight_shards() {
    let mut lanes = Lanes::new();
    let first = lanes.send([11]);
    assert!(lanes.send((2..=10).chain([3, 9])).is_empty());
    let second = lanes.end(&first[0]);
    assert_eq!(others(&second), [[2, 3, 4, 5, 6, 7, 8, 3]]);
    assert!(second[0].is_merged && !first[0].is_merged);
    assert_eq!(others(&lanes.end(&second[0])), [[9, 10, 9]]);
}

#[test]
fn the_batches_of_a_hot_slot_share_a_group_whatever_their_shards() {
    let (mut lanes, pair) = (Lanes::new(), Pair::new());
    let first = lanes.send([2]);
    for number in 2..5 {
        let mut batch = TxnRequest { number, ..pair.batch(number, &["INCR a", "INCR b"]) };
        batch.start.slots = [1].into_iter().chain(number as u16 * 20..).take(12).filter_map(Slot::new).collect();
        let cluster = ClusterState { owner: &owner, silent: &lanes.silent, now: lanes.leader.now };
        assert!(lanes.queue.admit(batch, &cluster).is_none());
    }
    assert!(lanes.send([]).is_empty());
    assert_eq!(others(&lanes.end(&first[0])), [[40, 60, 80]]);
}

#[test]
fn requests_for_a_shard_that_is_silent_or_holds_up_a_group_wait_apart() {
    for is_silent in [true, false] {
        let mut lanes = Lanes::new();
        let held = lanes.send([2]);
        lanes.send([3, 2, 4, 2]);
        lanes.silent.extend(is_silent.then_some(ShardId(2)));
        lanes.queue.note_held_up(held[0].id);
        let free = lanes.send([]);
        assert_eq!(others(&free), [[3, 4]]);
        lanes.silent.clear();
        assert!(lanes.end(&held[0]).is_empty() && lanes.send([5]).is_empty(), "they join the others again");
        assert_eq!(others(&lanes.end(&free[0])), [[2, 2, 5]]);
    }
}
