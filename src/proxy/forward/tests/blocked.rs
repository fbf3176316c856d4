//! Clients whose blocking commands wait, whatever becomes of nodes and of themselves.

use super::*;
use crate::protocol::internal::identity::CancelHow;

const POPPED: &str = "*2\r\n$1\r\nk\r\n$1\r\nx\r\n";

fn is_cancel(got: &Got, how: CancelHow) -> bool {
    got.cancels() == Some(how)
}

impl World {
    /// Seconds pass in which these nodes are heard of.
    fn pass(&mut self, seconds: u32, nodes: &[usize]) {
        for _ in 0..seconds {
            self.tick(1_000);
            nodes.iter().for_each(|node| self.push_status(*node));
        }
        self.turn();
    }

    /// A client blocked at node 0, and the request that the node received.
    fn blocked(&mut self, timeout: &str) -> (ClientId, Got) {
        let (client, key) = (self.client(), key_of(0, 1));
        self.send(client, &["BLPOP", &key, timeout]);
        let got = self.take(0);
        assert!(got.blocks());
        (client, got)
    }
}

#[test]
fn what_a_blocked_client_sends_waits_for_its_answer() {
    let mut w = World::new();
    let (c, got) = w.blocked("0");
    w.send(c, &["PING"]);
    w.send(c, &["GET", &key_of(0, 2)]);
    w.pass(60, &[0, 1, 2]);
    assert_eq!(w.read(c), "", "and the deadline of other requests is not its own");
    assert!(w.frontend.wants_input(c), "its end would be noticed");
    w.reply(0, &got, 20, POPPED);
    assert_eq!(w.read(c), format!("{POPPED}+PONG\r\n"));
    let node = w.only();
    let read = w.take(node);
    assert_eq!(read.head.floor, LogIndex(20));
    w.reply(node, &read, 20, "$-1\r\n");
    assert_eq!(w.read(c), "$-1\r\n");
    w.nothing_left();
}

#[test]
fn r11_a_time_that_is_over_is_told_to_the_shard_and_its_word_is_the_answer() {
    let mut w = World::new();
    let (c, got) = w.blocked("0.5");
    w.tick(499);
    assert!(w.nodes[0].got.is_empty());
    w.tick(1);
    let cancel = w.take(0);
    assert!(is_cancel(&cancel, CancelHow::Timeout));
    assert_eq!(cancel.identity(), got.identity());
    assert_eq!(w.read(c), "", "nothing before the shard has logged it");
    w.reply(0, &got, 20, POPPED);
    w.reply(0, &cancel, 21, "");
    assert_eq!(w.read(c), POPPED, "it was served before");
    w.nothing_left();
    let (c, got) = w.blocked("0.5");
    w.tick(500);
    let cancel = w.take(0);
    w.reply(0, &cancel, 30, "");
    w.reply(0, &got, 30, "*-1\r\n");
    assert_eq!(w.read(c), "*-1\r\n");
    w.nothing_left();
}

#[test]
fn a_wait_is_ended_once_though_time_went_by() {
    let mut w = World::new();
    let (c, got) = w.blocked("2.5");
    w.pass(3, &[0]);
    let cancel = w.take(0);
    let names = [&got, &cancel].map(|got| got.identity().unwrap());
    assert!(names[0].id == names[1].id && names[0].born < names[1].born);
    w.reply(0, &cancel, 30, "");
    assert!(w.nodes[0].got.is_empty(), "the same name is not asked about again");
    w.reply(0, &got, 30, "*-1\r\n");
    assert_eq!(w.read(c), "*-1\r\n");
    w.nothing_left();
}

#[test]
fn a_wait_that_times_out_while_its_leader_is_in_doubt_is_cancelled_afterwards() {
    let mut w = World::new();
    let (c, got) = w.blocked("0.5");
    w.tick(499);
    // The leader refuses writes while it tries to transfer its leadership, and keeps its waiters.
    let other = w.client();
    w.send(other, &["APPEND", &key_of(0, 2), "x"]);
    let write = w.take(0);
    w.refuse(0, &write, RefusalReason::NotLeader, Some(ReplicaId(4)));
    w.tick(1);
    assert!(w.nodes[0].got.is_empty(), "no leader is known");
    w.push_status(0);
    w.tick(50);
    let (first, second) = (w.take(0), w.take(0));
    let (cancel, write) = if is_cancel(&first, CancelHow::Timeout) { (first, second) } else { (second, first) };
    assert!(is_cancel(&cancel, CancelHow::Timeout));
    w.reply(0, &write, 30, ":1\r\n");
    w.reply(0, &cancel, 30, "");
    w.reply(0, &got, 30, "*-1\r\n");
    assert_eq!(w.read(c), "*-1\r\n");
    w.nothing_left();
}

#[test]
fn a_refused_cancel_is_retried_while_the_leader_keeps_the_wait() {
    for reason in [RefusalReason::NotLeader, RefusalReason::Backpressure, RefusalReason::Unknown] {
        let mut w = World::new();
        let (c, got) = w.blocked("0.5");
        w.tick(500);
        let cancel = w.take(0);
        w.refuse(0, &cancel, reason, Some(ReplicaId(4)));
        w.push_status(0);
        w.tick(50);
        let (again, cancel) = (w.take(0), w.take(0));
        assert!(again.identity() == got.identity() && is_cancel(&cancel, CancelHow::Timeout), "{reason:?}");
        w.refuse(0, &got, RefusalReason::Superseded, None);
        w.reply(0, &cancel, 30, "");
        w.reply(0, &again, 30, "*-1\r\n");
        assert_eq!(w.read(c), "*-1\r\n");
        w.nothing_left();
    }
}

#[test]
fn a_refused_write_is_retried_while_the_wait_behind_it_is_parked() {
    let mut w = World::new();
    let c = w.client();
    w.send(c, &["APPEND", &key_of(0, 2), "x"]);
    w.send(c, &["BLPOP", &key_of(0, 1), "0"]);
    let (write, wait) = (w.take(0), w.take(0));
    w.refuse(0, &write, RefusalReason::Unknown, Some(ReplicaId(4)));
    w.tick(50);
    let (write_again, wait_again) = (w.take(0), w.take(0));
    assert_eq!((write_again.identity(), wait_again.identity()), (write.identity(), wait.identity()));
    w.reply(0, &write_again, 30, ":1\r\n");
    w.reply(0, &wait_again, 31, POPPED);
    assert_eq!(w.read(c), format!(":1\r\n{POPPED}"));
    w.nothing_left();
}

#[test]
fn a_wait_and_its_end_may_both_be_overdue() {
    let mut w = World::new();
    let (c, _) = w.blocked("1");
    w.cut(0);
    w.pass(13, &[1, 2]);
    assert!(w.read(c).is_empty() && w.closed == [c]);
}

#[test]
fn a_new_leader_is_asked_under_the_same_name() {
    let mut w = World::new();
    let (c, got) = w.blocked("10");
    w.refuse(0, &got, RefusalReason::NotLeader, None);
    w.elect(0, 2);
    w.tick(1);
    let again = w.take(2);
    assert_eq!((again.identity(), &again.body), (got.identity(), &got.body));
    // Its node dies with the request.
    w.cut(2);
    w.pass(10, &[0, 1]);
    assert_eq!(w.read(c), "");
    w.elect(0, 1);
    let (third, cancel) = (w.take(1), w.take(1));
    assert_eq!(third.identity(), got.identity());
    assert!(is_cancel(&cancel, CancelHow::Timeout), "its time was over meanwhile");
    w.reply(1, &third, 40, "*-1\r\n");
    w.reply(1, &cancel, 40, "");
    assert_eq!(w.read(c), "*-1\r\n");
    w.nothing_left();
}

#[test]
fn an_outcome_that_a_node_does_not_know_is_asked_for_again() {
    let mut w = World::new();
    let (c, got) = w.blocked("0");
    w.refuse(0, &got, RefusalReason::Unknown, None);
    w.tick(100);
    let again = w.take(0);
    assert_eq!(again.identity(), got.identity());
    w.refuse(0, &again, RefusalReason::Forgotten, None);
    assert!(w.read(c).is_empty() && w.closed == [c]);
    w.nothing_left();
}

#[test]
fn one_who_was_taken_for_gone_waits_again() {
    let mut w = World::new();
    let (c, got) = w.blocked("0");
    w.refuse(0, &got, RefusalReason::Cancelled, None);
    w.tick(100);
    let again = w.take(0);
    let names = [&got, &again].map(|got| got.identity().unwrap());
    assert_eq!(names[0].id.session, names[1].id.session);
    assert!(names[1].id.sequence > names[0].id.sequence && names[1].low == names[1].id.sequence);
    w.reply(0, &again, 20, POPPED);
    assert_eq!(w.read(c), POPPED);
    w.nothing_left();
}

#[test]
fn one_who_was_taken_for_gone_does_not_wait_again_when_its_time_is_over() {
    let mut w = World::new();
    let (c, got) = w.blocked("0.5");
    w.tick(500);
    let cancel = w.take(0);
    w.reply(0, &cancel, 30, "");
    w.refuse(0, &got, RefusalReason::Cancelled, None);
    assert_eq!(w.read(c), "*-1\r\n");
    w.send(c, &["PING"]);
    assert_eq!(w.read(c), "+PONG\r\n");
    w.nothing_left();
}

#[test]
fn the_shard_is_told_of_those_who_went_away() {
    let mut w = World::new();
    let (c, got) = w.blocked("0");
    w.frontend.client_ended(c);
    // Until its socket is closed, that tells its end again.
    assert!(!w.frontend.wants_input(c));
    w.frontend.client_ended(c);
    w.frontend.client_broke(c);
    w.turn();
    assert_eq!(w.closed, [c]);
    let cancel = w.take(0);
    assert!(is_cancel(&cancel, CancelHow::Gone) && cancel.identity() == got.identity());
    w.refuse(0, &cancel, RefusalReason::NotLeader, None);
    w.elect(0, 2);
    let again = w.take(2);
    assert!(is_cancel(&again, CancelHow::Gone));
    w.reply(2, &again, 20, "");
    w.reply(0, &got, 20, POPPED);
    assert_eq!(w.frontend.client_count(), 0);
    w.nothing_left();
    let other = w.client();
    w.send(other, &["BLPOP", &key_of(0, 1), "0"]);
    w.take(2);
    w.frontend.kill(&[2]);
    w.turn();
    assert!(is_cancel(&w.take(2), CancelHow::Gone) && w.closed.contains(&other));
}

#[test]
fn a_transaction_reports_only_the_wait_that_it_has_ended() {
    for (end, outcomes) in [("*-1\r\n", ":1\r\n:0\r\n"), ("*2\r\n$1\r\nk\r\n$1\r\nv\r\n", ":0\r\n:0\r\n")] {
        let mut w = World::new();
        let (blocked, got) = w.blocked("0");
        let other = w.client();
        w.send(other, &["MULTI"]);
        w.send(other, &["CLIENT", "UNBLOCK", "1"]);
        w.send(other, &["CLIENT", "UNBLOCK", "1"]);
        w.read(other);
        w.send(other, &["EXEC"]);
        w.send(other, &["PING"]);
        assert_eq!(w.read(other), "");
        let cancel = w.take(0);
        w.reply(0, &got, 20, end);
        w.reply(0, &cancel, 20, "");
        assert_eq!(w.read(blocked), end);
        assert_eq!(w.read(other), format!("*2\r\n{outcomes}+PONG\r\n"));
        w.nothing_left();
    }
}

#[test]
fn a_client_is_unblocked_by_another() {
    let mut w = World::new();
    let (c, got) = w.blocked("0");
    let other = w.client();
    w.send(other, &["CLIENT", "UNBLOCK", "2"]);
    w.send(other, &["CLIENT", "UNBLOCK", "1", "ERROR"]);
    w.send(other, &["CLIENT", "UNBLOCK", "1", "ERROR"]);
    assert_eq!(w.read(other), ":0\r\n");
    let observer = w.client();
    w.send(observer, &["CLIENT", "LIST", "ID", "1"]);
    assert!(w.read(observer).contains("flags=b "));
    w.send(observer, &["INFO", "clients"]);
    assert!(w.read(observer).contains("blocked_clients:1\r\n"));
    let cancel = w.take(0);
    assert!(is_cancel(&cancel, CancelHow::Unblocked) && w.nodes[0].got.is_empty());
    w.reply(0, &got, 20, "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n");
    w.reply(0, &cancel, 20, "");
    assert_eq!(w.read(c), "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n");
    assert_eq!(w.read(other), ":1\r\n:0\r\n", "one wait has ended");
    w.send(other, &["CLIENT", "UNBLOCK", "1"]);
    assert_eq!(w.read(other), ":0\r\n");
    w.nothing_left();
}

#[test]
fn a_node_whose_address_changes_is_not_kept_by_those_who_wait_there() {
    let mut w = World::new();
    let (c, got) = w.blocked("0");
    let other = w.client();
    w.send(other, &["SET", &key_of(0, 1), "1"]);
    let set = w.take(0);
    assert_eq!(w.frontend.routing().node(NodeIndex(0)).in_flight, 1, "who waits is no work");
    let mut catalog = Catalog::clone(&w.catalog);
    catalog.revision = Revision(2);
    catalog.nodes.get_mut(&NodeName::new("n1")).unwrap().addr = "127.0.0.1:9".to_owned();
    w.frontend.learn_catalog(&Arc::new(catalog));
    w.turn();
    w.reply(0, &set, 11, "+OK\r\n");
    assert_eq!(w.read(other), "+OK\r\n");
    w.tick(100);
    w.push_status(0);
    w.turn();
    let again = w.take(0);
    assert_eq!(again.identity(), got.identity());
    w.reply(0, &again, 20, POPPED);
    assert_eq!(w.read(c), POPPED);
    assert_eq!(w.frontend.routing().node(NodeIndex(0)).in_flight, 0);
    w.nothing_left();
}

#[test]
fn without_a_leader_a_wait_ends_without_one() {
    let mut w = World::new();
    w.cut(0);
    let c = w.client();
    w.send(c, &["BRPOP", &key_of(0, 1), "0.2"]);
    w.send(c, &["PING"]);
    w.tick(200);
    assert_eq!(w.read(c), "*-1\r\n+PONG\r\n", "no shard ever heard of it");
    w.send(c, &["BLPOP", &key_of(0, 1), "-1"]);
    assert_eq!(w.read(c), "-ERR timeout is negative\r\n");
    w.nothing_left();
}

#[test]
fn a_shard_that_does_not_answer_is_not_waited_for_past_the_deadline() {
    let mut w = World::new();
    let (c, got) = w.blocked("1");
    w.pass(3, &[0, 1, 2]);
    assert_eq!(w.read(c), "");
    w.pass(1, &[0, 1, 2]);
    assert!(w.read(c).is_empty() && w.closed == [c]);
    // Should it wait there all the same, it would be served for nobody.
    let (cancel, gone) = (w.take(0), w.take(0));
    assert!(is_cancel(&cancel, CancelHow::Timeout) && is_cancel(&gone, CancelHow::Gone));
    assert_eq!(gone.identity().unwrap().id, got.identity().unwrap().id);
    w.frontend.drain();
    w.turn();
    assert!(w.frontend.client_count() == 0 && !w.frontend.is_drained());
    w.reply(0, &gone, 20, "");
    assert!(w.frontend.is_drained());
    w.nothing_left();
}

#[test]
fn a_client_may_go_before_the_request_that_ended_its_wait_comes_back() {
    let mut w = World::new();
    let (c, got) = w.blocked("0.5");
    w.tick(500);
    let cancel = w.take(0);
    w.reply(0, &got, 20, "*-1\r\n");
    assert_eq!(w.read(c), "*-1\r\n");
    w.frontend.client_ended(c);
    w.turn();
    assert_eq!(w.closed, [c]);
    w.reply(0, &cancel, 20, "");
    w.nothing_left();
    // Both gone at once, and the cancel still on its way.
    let (c, _) = w.blocked("0.5");
    w.tick(500);
    w.frontend.client_broke(c);
    w.turn();
    let (cancel, gone) = (w.take(0), w.take(0));
    w.reply(0, &cancel, 21, "");
    w.reply(0, &gone, 21, "");
    w.nothing_left();
}

#[test]
fn a_wait_ends_in_time_though_its_slot_has_gone_and_come_back() {
    let mut w = World::new();
    let (c, k) = (w.client(), key_of(0, 1));
    w.send(c, &["BLPOP", &k, "0.5"]);
    let got = w.take(0);
    w.teach_by_catalog(&k, 1, 10);
    w.tick(500);
    let (wait, cancel) = (w.take(0), w.take(0));
    assert_eq!((wait.identity(), cancel.cancels()), (got.identity(), Some(CancelHow::Timeout)));
}

const NO_ENTRIES: &str = "*-1\r\n";

/// Sends an `XREAD BLOCK`, and returns the request that a node got for it.
fn follow(w: &mut World, client: ClientId, after: &str) -> (usize, Got) {
    w.send(client, &["XREAD", "BLOCK", "500", "STREAMS", &key_of(0, 1), after]);
    let node = w.only();
    (node, w.take(node))
}

#[test]
fn a_stream_read_uses_the_log_only_to_wait() {
    let mut w = World::new();
    let c = w.client();
    w.level(c, ReadLevel::Any);
    let (node, read) = follow(&mut w, c, "1-1");
    assert!(!read.is_write() && read.head.level == ReadLevel::Strong, "{read:?}");
    w.reply(node, &read, 20, POPPED);
    assert_eq!(w.read(c), POPPED);
    w.level(c, ReadLevel::Session);
    w.send(c, &["GET", &key_of(1, 1)]);
    let node = w.only();
    let read = w.take(node);
    assert_eq!(read.head.level, ReadLevel::Strong, "the entry may refer to another shard's key");
    w.reply(node, &read, 20, POPPED);
    w.read(c);

    let (node, read) = follow(&mut w, c, "1-2");
    w.send(c, &["PING"]);
    w.tick(200);
    w.reply(node, &read, 20, NO_ENTRIES);
    let wait = w.take(0);
    assert!(wait.blocks() && w.read(c).is_empty());
    w.tick(300);
    let cancel = w.take(0);
    assert!(is_cancel(&cancel, CancelHow::Timeout), "the try counts toward the timeout");
    w.reply(0, &cancel, 30, "");
    w.reply(0, &wait, 30, NO_ENTRIES);
    assert_eq!(w.read(c), format!("{NO_ENTRIES}+PONG\r\n"));
    w.nothing_left();
}

#[test]
fn a_stream_read_is_rarely_tried_if_it_keeps_finding_nothing_and_never_without_an_id() {
    for (after, expected) in [("1-1", &[0, 2, 6, 14, 22][..]), ("$", &[]), ("+", &[])] {
        let mut w = World::new();
        let (c, mut tried) = (w.client(), Vec::new());
        for number in 0..24 {
            let (node, mut got) = follow(&mut w, c, after);
            if !got.blocks() {
                tried.push(number);
                w.reply(node, &got, 20, NO_ENTRIES);
                got = w.take(0);
            }
            w.reply(0, &got, 20, POPPED);
            assert_eq!(w.read(c), POPPED);
        }
        assert_eq!(tried, expected);
        w.nothing_left();
    }
}

#[test]
fn a_client_that_leaves_during_a_try_does_not_wait_and_nothing_behind_it_runs() {
    for is_broken in [false, true] {
        let mut w = World::new();
        let c = w.client();
        let (node, read) = follow(&mut w, c, "1-1");
        w.send(c, &["DEL", &key_of(0, 1)]);
        if is_broken {
            w.frontend.client_broke(c)
        } else {
            w.frontend.client_ended(c)
        }
        w.reply(node, &read, 20, NO_ENTRIES);
        w.tick(1);
        assert!(w.nodes.iter().all(|node| node.got.is_empty()));
        assert!(w.closed == [c] && w.read(c).is_empty());
        w.nothing_left();
    }
}

#[test]
fn an_empty_try_of_a_closing_client_ends_as_a_wait_would() {
    for (timeout, is_drained, expected) in [("500", true, NO_ENTRIES), ("0", true, ""), ("500", false, "")] {
        let mut w = World::new();
        let c = w.client();
        w.send(c, &["XREAD", "BLOCK", timeout, "STREAMS", &key_of(0, 1), "1-1"]);
        let node = w.only();
        let read = w.take(node);
        if is_drained {
            w.frontend.drain()
        } else {
            w.frontend.client_ended(c)
        }
        w.reply(node, &read, 20, NO_ENTRIES);
        assert_eq!(w.read(c), expected, "BLOCK {timeout}");
        w.nothing_left();
    }
}
