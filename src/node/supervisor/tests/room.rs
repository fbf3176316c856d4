//! Disks that fill up or hang: which node refuses which requests, and what keeps working.

use super::*;
use crate::node::limits::disk_room::Room;
use crate::protocol::errors::DISK_FULL;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::request_kind::{Named, RequestKind, TxnKind, WriteKind};

const MIB: u64 = 1 << 20;

impl Cluster {
    /// Three nodes, of which the first leads [`A`] and the second [`B`].
    fn with_two_shards() -> Self {
        let mut trio = Self::new(3, 2, EngineOptions::default());
        trio.adopt_level(Level::NEWEST);
        trio.ticks(8);
        trio
    }

    /// The reply to an `MSET` of a key in each shard.
    fn write_across_shards(&mut self) -> &str {
        let (of_a, of_b) = (self.key_of(A), self.key_of(B));
        let kind = RequestKind::CrossShard(TxnKind { named: named(self.wall()), is_transaction: false });
        let id = self.ask(0, &["MSET", &of_a, "a", &of_b, "b"], |head| head.kind = kind);
        self.exchange();
        self.reply(id).unwrap()
    }

    /// Sets the free space on each node's disk. The nodes judge it at the next tick, and their peers' engines learn of it one tick later.
    fn disks_have(&mut self, mib: [u64; 3]) {
        for (node, mib) in self.nodes.iter_mut().zip(mib) {
            node.supervisor.disk_has(mib * MIB, 0);
        }
        self.ticks(2);
    }

    pub(super) fn outcome(&mut self, node: usize, words: &[&str]) -> Result<String, RefusalReason> {
        let id = self.write(node, words);
        self.exchange();
        self.reply(id).map(str::to_owned).ok_or_else(|| self.refusal(id).unwrap())
    }

    /// The reply to a `strong` read of the key, if it comes within two ticks.
    fn read(&mut self, node: usize) -> Option<&str> {
        let id = self.ask(node, &["GET", "k"], |head| head.level = ReadLevel::Strong);
        self.ticks(2);
        self.reply(id)
    }
}

const SET: &[&str] = &["SET", "k", "v"];
const DEL: &[&str] = &["DEL", "k"];

#[test]
fn while_all_disks_are_nearly_full_only_deletions_go_on() {
    let mut trio = Cluster::trio();
    assert_eq!(trio.outcome(0, SET).unwrap(), "+OK\r\n");
    trio.disks_have([30, 29, 31]);
    assert_eq!(trio.outcome(0, SET), Err(RefusalReason::DiskFull));
    assert_eq!(trio.outcome(0, DEL).unwrap(), ":1\r\n");
    trio.disks_have([7, 7, 7]);
    assert_eq!(trio.outcome(0, DEL), Err(RefusalReason::DiskFull));
    let named = Named { retried: true, ..named(trio.wall()) };
    let again = trio.ask(0, SET, |head| head.kind = RequestKind::Write(WriteKind::Command(Some(named))));
    trio.exchange();
    assert_eq!(trio.refusal(again), Some(RefusalReason::Busy), "it may have been taken");
    assert_eq!(trio.read(0), Some("$-1\r\n"));
    trio.disks_have([10, 10, 10]);
    assert_eq!(trio.outcome(0, DEL).unwrap(), ":0\r\n");
    trio.disks_have([33, 33, 33]);
    assert_eq!(trio.outcome(0, SET), Err(RefusalReason::DiskFull), "a little more than too little");
    trio.disks_have([50, 50, 50]);
    assert_eq!(trio.outcome(0, SET).unwrap(), "+OK\r\n");
    assert_eq!(trio.leaders(A), [0]);
}

#[test]
fn one_full_disk_falls_behind_and_comes_back() {
    let mut trio = Cluster::trio();
    trio.disks_have([500, 5, 500]);
    let applied = trio.replica(1, A).applied();
    assert_eq!(trio.outcome(0, SET).unwrap(), "+OK\r\n");
    assert_eq!(trio.replica(1, A).applied(), applied);
    // If the quorum needs a second node, its disk counts.
    trio.separate(0, 2);
    trio.separate(1, 2);
    trio.disconnect(0, 2);
    trio.disks_have([500, 5, 500]);
    assert_eq!(trio.outcome(0, SET), Err(RefusalReason::DiskFull));
    trio.disks_have([500, 500, 500]);
    trio.ticks(10);
    assert_eq!(trio.outcome(0, SET).unwrap(), "+OK\r\n");
    assert_eq!(trio.replica(1, A).applied(), trio.replica(0, A).applied());
}

#[test]
fn a_leader_on_a_full_disk_gives_way_to_one_with_room() {
    let mut trio = Cluster::trio();
    trio.disks_have([20, 500, 25]);
    assert_eq!(trio.outcome(0, SET), Err(RefusalReason::Busy), "another will take it");
    trio.ticks(10);
    assert_eq!(trio.leaders(A), [1]);
    assert_eq!(trio.outcome(1, SET), Err(RefusalReason::DiskFull), "most have no room");
    trio.disks_have([20, 500, 500]);
    assert_eq!(trio.outcome(1, SET).unwrap(), "+OK\r\n");
}

#[test]
fn a_cross_shard_write_succeeds_if_only_the_disk_of_a_leader_is_nearly_full() {
    let mut trio = Cluster::with_two_shards();
    trio.disks_have([33, 500, 500]);
    // The disk fills between two ticks, so the leader has not begun its transfer yet.
    let (key, value) = (trio.key_of(A), "v".repeat(100_000));
    let refusal = (0..30).find_map(|_| trio.outcome(0, &["SET", &key, &value]).err());
    assert_eq!(refusal, Some(RefusalReason::Busy));
    assert_eq!(trio.write_across_shards(), "+OK\r\n");
}

#[test]
fn a_cross_shard_write_fails_if_most_disks_are_nearly_full() {
    let mut trio = Cluster::with_two_shards();
    trio.disks_have([20, 20, 20]);
    assert_eq!(trio.write_across_shards(), format!("-{DISK_FULL}\r\n"));
}

#[test]
fn reads_continue_after_a_transfer_to_the_last_disk_that_fills() {
    let mut trio = Cluster::trio();
    assert_eq!(trio.outcome(0, SET).unwrap(), "+OK\r\n");
    // The nodes check their disks at different times, so the last one seems to have space and takes over.
    trio.disks_have([500, 500, 0]);
    trio.disks_have([0, 500, 0]);
    trio.ticks(10);
    trio.disks_have([0, 0, 0]);
    assert_eq!(trio.leaders(A), [1]);
    assert_eq!(trio.read(1), Some("$1\r\nv\r\n"));
}

#[test]
fn full_disks_elect_a_leader_that_serves_reads() {
    let mut trio = Cluster::trio();
    assert_eq!(trio.outcome(0, SET).unwrap(), "+OK\r\n");
    // The last follower misses a write.
    trio.disks_have([500, 500, 0]);
    assert_eq!(trio.outcome(0, &["SET", "k", "w"]).unwrap(), "+OK\r\n");
    trio.disks_have([0, 0, 0]);
    (1..3).for_each(|other| trio.separate(0, other));
    trio.ticks(120);
    assert_eq!(trio.read(1), Some("$1\r\nw\r\n"));
    assert_eq!(trio.outcome(1, SET), Err(RefusalReason::DiskFull));
}

#[test]
fn followers_serve_reads_and_keys_expire_on_full_disks() {
    let mut trio = Cluster::trio();
    assert_eq!(trio.outcome(0, &["SET", "k", "v", "PX", "500"]).unwrap(), "+OK\r\n");
    trio.disks_have([0, 0, 0]);
    assert_eq!(trio.read(1), Some("$1\r\nv\r\n"));
    trio.ticks(20);
    assert_eq!(trio.read(0), Some("$-1\r\n"));
}

#[test]
fn a_full_follower_accepts_a_limited_amount_for_a_shard_that_depends_on_it() {
    let mut trio = Cluster::trio();
    // Only the full node has lost the third one, so the leader accepts writes.
    trio.disconnect(1, 2);
    let value = "v".repeat(900_000);
    for _ in 0..2 {
        trio.disks_have([500, 5, 500]);
        let before = trio.replica(1, A).group().last_index();
        (0..6).for_each(|_| assert_eq!(trio.outcome(0, &["SET", "k", &value]).unwrap(), "+OK\r\n"));
        assert_eq!(trio.replica(1, A).group().last_index().0 - before.0, 4);
        trio.disks_have([500, 500, 500]);
        trio.ticks(10);
    }
}

#[test]
fn a_leader_on_a_full_disk_stops_logging_what_does_not_commit() {
    let mut trio = Cluster::trio();
    assert_eq!(trio.outcome(0, &["SET", "k", "v", "PX", "500"]).unwrap(), "+OK\r\n");
    trio.disks_have([0, 0, 0]);
    trio.ticks(20);
    (1..3).for_each(|other| trio.separate(0, other));
    // Each read of the expired key needs a tick entry.
    let is_refused = |_: &usize| {
        let id = trio.ask(0, &["GET", "k"], |_| {});
        trio.exchange();
        trio.refusal(id) == Some(RefusalReason::Busy)
    };
    assert!((0..300).find(is_refused).is_some_and(|logged| logged > 100));
}

#[test]
fn what_comes_between_two_looks_counts() {
    let mut trio = Cluster::trio();
    trio.disks_have([33, 33, 33]);
    let value = "v".repeat(100_000);
    let taken = (0..30).take_while(|_| trio.outcome(0, &["SET", "k", &value]).is_ok()).count();
    assert!((5..15).contains(&taken), "{taken}");
    trio.ticks(1);
    assert_eq!(trio.nodes[0].supervisor.disks().room(), Room::Little);
}

#[test]
fn a_leader_whose_disk_hangs_stays_until_the_others_can_elect_a_successor() {
    let mut trio = Cluster::trio();
    trio.separate(0, 2);
    trio.separate(1, 2);
    trio.nodes[0].disk_hangs = true;
    trio.write(0, &["SET", "k", "new"]);
    trio.ticks(100);
    assert_eq!(trio.leaders(A), [0]);
    trio.cut.clear();
    trio.ticks(80);
    assert!(matches!(trio.leaders(A)[..], [1 | 2]), "{:?} lead", trio.leaders(A));
}

#[test]
fn a_leader_whose_disk_is_stuck_gives_way_even_if_it_reaches_only_one_follower() {
    let mut trio = Cluster::trio();
    trio.separate(0, 2);
    trio.nodes[0].disk_hangs = true;
    trio.write(0, &["SET", "k", "new"]);
    trio.ticks(500);
    assert_eq!(trio.leaders(A), [1]);
}

#[test]
fn a_leader_whose_disk_hangs_gives_way() {
    let mut trio = Cluster::trio();
    trio.nodes[0].disk_hangs = true;
    let write = trio.write(0, &["SET", "k", "new"]);
    trio.ticks(20);
    assert_eq!((trio.reply(write), trio.leaders(A)), (None, vec![0]), "it may be a moment");
    trio.ticks(80);
    let [leader] = trio.leaders(A)[..] else { panic!("{:?} lead", trio.leaders(A)) };
    assert_ne!(leader, 0);
    let write = trio.write(leader, &["SET", "k", "newer"]);
    trio.ticks(1);
    assert_eq!(trio.reply(write), Some("+OK\r\n"));
}
