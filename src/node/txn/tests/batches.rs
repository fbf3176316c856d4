//! Batches at the coordinator: a prefix commits, once, and later items never hold up the first.

use super::groups::Pair;
use super::*;

impl Pair {
    /// A batch of commands. `a` and `b` stand for a key of each shard, and `other` for a second key of the participant.
    pub(super) fn batch(&self, id: u64, lines: &[&str]) -> TxnRequest {
        let mut body = Vec::new();
        let mut slots = Vec::new();
        for line in lines {
            let mut words: Vec<&str> = line.split(' ').collect();
            words[1] = match words[1] {
                "a" => &self.of_a[0],
                "b" => &self.of_b[0],
                _ => &self.of_b[1],
            };
            slots.push(Slot::of_key(words[1].as_bytes()));
            batch::put_item(&mut body, false, &request(&words));
        }
        let TxnRequest { identity, ticket, came, start, .. } = self.a.transaction(id, &[]);
        let start = ExecutionStart { body: body.into(), slots, ..start };
        TxnRequest::new(identity, ticket, came, came + Duration::from_secs(3), start)
    }

    pub(super) fn send_batch(&mut self, id: u64, lines: &[&str]) {
        let request = self.batch(id, lines);
        self.a.txn.coordinate(request);
    }
}

#[test]
fn batches_share_a_group_and_a_copy_gets_the_cached_reply() {
    let mut pair = Pair::new();
    let lines = ["INCR a", "INCR b", "INCRBY b x", "INCR b"];
    (1..=3).for_each(|id| pair.send_batch(id, &lines));
    let copy = TxnRequest { ticket: ticket(1, 13), ..pair.batch(3, &lines) };
    pair.a.txn.coordinate(copy);
    pair.assert_idle();
    assert!(pair.a.replies[&3].ends_with(":3 :5 -ERR value is not an integer or out of range :6"));
    assert_eq!(pair.a.replies[&13], pair.a.replies[&3]);
    assert_eq!((pair.b.count().as_str(), pair.a.txn.counts().grouped), ("6", 2));
}

#[test]
fn an_item_beyond_the_limits_of_a_coordinator_is_deferred_with_the_rest() {
    let mut pair = Pair::new();
    pair.send_batch(1, &["SETRANGE a 17000000 x"]);
    pair.assert_idle();
    pair.send_batch(2, &["STRLEN a", "GET a", "INCR b"]);
    pair.assert_idle();
    pair.send_batch(3, &["GET a", "INCR b"]);
    pair.assert_idle();
    assert_eq!([&pair.a.replies[&2], &pair.a.replies[&3]], ["Grow :17000001", "Singly "]);
    assert_eq!(pair.b.count(), "$-1");
}

#[test]
fn only_the_first_item_runs_if_a_later_one_would_overtake_a_blocked_client() {
    for last in ["LPOP other", "LLEN other"] {
        let mut pair = Pair::new();
        pair.block_on(&pair.of_b[1].clone());
        pair.send_batch(1, &["INCR a", "RPUSH other job", last]);
        pair.assert_idle();
        assert_eq!(pair.a.replies[&1], "Singly :1");
    }
}

#[test]
fn a_stuck_slot_or_a_full_or_silent_shard_does_not_fail_the_first_item() {
    for fault in ["stuck", "stuck lane", "full", "silent"] {
        let mut pair = Pair::new();
        pair.b.is_disk_full = fault == "full";
        if fault.starts_with("stuck") {
            pair.jam(1);
        }
        if fault == "stuck lane" {
            pair.send(2, (1, 1));
        }
        pair.send_batch(1, &["INCR a", "INCR other"]);
        for _ in 0..150 {
            if fault == "silent" {
                pair.a.commit();
                pair.a.tick(Duration::from_millis(10));
            } else {
                pair.run(1);
            }
        }
        assert_eq!(pair.a.replies.get(&1).map(String::as_str), Some("Singly :1"), "{fault}");
    }
}
