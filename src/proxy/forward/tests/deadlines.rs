//! How long answers are waited for, by how much there is to carry.

use super::*;

/// Lets time pass while all nodes give signs of life.
pub fn pass(w: &mut World, ms: u64) {
    for _ in 0..ms / 100 {
        (0..3).for_each(|node| w.push_status(node));
        w.tick(100);
    }
}

/// A reply in pieces: those that come first, and the rest.
fn halves(got: &Got, body_bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let mut all = Vec::new();
    put_message(&mut all, Kind::Reply, |out| {
        ReplyHead { id: got.head.id, index: LogIndex(12) }.encode(out);
        out.extend(format!("${body_bytes}\r\n").into_bytes());
        out.resize(out.len() + body_bytes, b'x');
        out.extend(b"\r\n");
    });
    let mut middle = 0;
    while middle < all.len() / 2 {
        middle += split_frame(&all[middle..]).unwrap().unwrap().consumed;
    }
    let rest = all.split_off(middle);
    (all, rest)
}

#[test]
fn a_large_request_and_those_behind_it_may_wait_longer() {
    let mut w = World::new();
    let (small, large) = (w.client(), w.client());
    w.send(small, &["SET", &key_of(0, 2), "1"]);
    w.send(large, &["SET", &key_of(0, 1), &"x".repeat(8 << 20)]);
    w.send(large, &["SET", &key_of(0, 1), "1"]);
    w.flush_link(0);
    w.cut(0);
    pass(&mut w, 2_600);
    assert!(w.read(small).starts_with("-TIMEOUT "));
    assert_eq!(w.read(large), "");
    pass(&mut w, 1_100);
    assert_eq!(w.read(large).matches("-TIMEOUT ").count(), 2);
    w.nothing_left();
}

#[test]
fn a_lone_large_request_waits_longer_for_a_leader() {
    let mut w = World::new();
    let c = w.client();
    w.cut(0);
    w.send(c, &["SET", &key_of(0, 1), &"x".repeat(8 << 20)]);
    pass(&mut w, 2_600);
    assert_eq!(w.read(c), "");
    pass(&mut w, 1_100);
    assert!(w.read(c).starts_with("-UNAVAILABLE "));
    w.nothing_left();
}

#[test]
fn a_large_reply_is_waited_for_while_it_comes() {
    for comes in [true, false] {
        let mut w = World::new();
        let (slow, other) = (w.client(), w.client());
        w.read_at_leaders(slow);
        w.read_at_leaders(other);
        w.send(slow, &["GET", &key_of(0, 1)]);
        w.send(other, &["GET", &key_of(0, 2)]);
        let (got, _) = (w.take(0), w.take(0));
        let (first, rest) = halves(&got, 16 << 20);
        w.feed(0, |out| out.extend(first));
        pass(&mut w, 3_500);
        assert!(w.read(other).starts_with("-TIMEOUT "), "it has no part in that");
        assert_eq!(w.read(slow), "");
        if comes {
            w.feed(0, |out| out.extend(rest));
            w.turn();
            assert_eq!(w.read(slow).len(), "$16777216\r\n\r\n".len() + (16 << 20));
        } else {
            pass(&mut w, 500);
            assert!(w.read(slow).starts_with("-TIMEOUT "), "no more of it came");
        }
        w.nothing_left();
    }
}

#[test]
fn a_slow_read_is_neither_given_up_nor_sent_again_while_its_node_lives() {
    for comes in [true, false] {
        let mut w = World::new();
        let client = w.client();
        w.read_at_leaders(client);
        w.send(client, &["LRANGE", &key_of(0, 1), "0", "-1"]);
        let read = w.take(0);
        w.send(client, &["SET", &key_of(0, 1), "1"]);
        for _ in 0..100 {
            pass(&mut w, 100);
            let status = NodeStatus { sequence: w.nodes[0].heartbeats, ..w.status(0, 10) };
            w.feed(0, |out| status.put(out));
        }
        assert_eq!(w.read(client), "");
        if comes {
            w.reply(0, &read, 12, "*0\r\n");
            let write = w.take(0);
            assert!(write.is_write());
            w.reply(0, &write, 13, "+OK\r\n");
            assert_eq!(w.read(client), "*0\r\n+OK\r\n");
        } else {
            pass(&mut w, 23_000);
            assert!(w.read(client).starts_with("-TIMEOUT "));
        }
    }
}

#[test]
fn a_read_is_not_taken_for_slow_if_its_node_has_answered_no_later_heartbeat() {
    let mut w = World::new();
    let client = w.client();
    w.read_at_leaders(client);
    w.send(client, &["LRANGE", &key_of(0, 1), "0", "-1"]);
    pass(&mut w, 3000);
    assert!(w.read(client).starts_with("-TIMEOUT "));
}

#[test]
fn a_write_is_waited_for_while_its_leader_reports_slow_commands() {
    for (seconds, expected) in [(10, "+OK\r\n"), (34, "-")] {
        let mut w = World::new();
        let client = w.client();
        w.send(client, &["SET", &key_of(0, 1), "1"]);
        let write = w.take(0);
        for _ in 0..seconds * 10 {
            for node in 0..3 {
                let mut status = w.status(node, 10);
                status.replicas[0].delayed = true;
                w.feed(node, |out| status.put(out));
            }
            w.tick(100);
        }
        w.reply(0, &write, 12, "+OK\r\n");
        assert!(w.read(client).starts_with(expected), "after {seconds} s");
    }
}

#[test]
fn a_write_that_needed_too_many_round_trips_is_not_retried_although_its_deadline_was_extended() {
    let mut w = World::new();
    let client = w.client();
    w.send(client, &["SET", &key_of(0, 1), "1"]);
    let write = w.take(0);
    for _ in 0..50 {
        for node in 0..3 {
            let mut status = w.status(node, 10);
            status.replicas[0].delayed = true;
            w.feed(node, |out| status.put(out));
        }
        w.tick(100);
    }
    w.refuse(0, &write, RefusalReason::RoundTrips, None);
    assert!(w.read(client).contains("too many round trips"));
}

#[test]
fn a_slow_write_is_waited_for_while_the_survivors_of_its_leader_apply_it() {
    let mut w = World::new();
    let client = w.client();
    w.send(client, &["SET", &key_of(0, 1), "1"]);
    w.take(0);
    w.cut(0);
    for _ in 0..100 {
        for node in 1..3 {
            let mut status = w.status(node, 10);
            status.replicas[0].delayed = true;
            w.feed(node, |out| status.put(out));
        }
        w.tick(100);
    }
    assert_eq!(w.read(client), "");
}

#[test]
fn the_reply_to_one_part_does_not_restart_the_deadline_of_a_part_that_moved() {
    for is_answered_before_move in [false, true] {
        let mut w = World::new();
        let c = w.client();
        let keys = [key_of(0, 1), key_of(0, 2), key_of(1, 3)];
        w.send(c, &["DEL", &keys[0], &keys[1], &keys[2]]);
        let near = w.take(0);
        let far = w.take(1);
        pass(&mut w, 2000);
        if is_answered_before_move {
            w.reply(1, &far, 12, ":1\r\n");
        }
        w.redirect(0, &near, Some(moves::at(&keys[1], 2, 9)));
        let stays = w.take(0);
        w.reply(0, &stays, 12, ":1\r\n");
        if !is_answered_before_move {
            w.reply(1, &far, 12, ":1\r\n");
        }
        pass(&mut w, 2000);
        let reply = w.read(c);
        assert!(reply.starts_with("-TIMEOUT"), "{is_answered_before_move}: {reply}");
    }
}

#[test]
fn a_split_request_that_holds_up_its_pipeline_keeps_its_deadline() {
    let mut w = World::new();
    let c = w.client();
    let [a, b] = [1, 2].map(|number| key_of(0, number));
    w.send(c, &["DEL", &a, &b]);
    w.send(c, &["RENAME", &a, &b]);
    w.cut(0);
    w.teach_by_catalog(&a, 2, 9);
    w.elect(0, 2);
    let moved = w.take(1);
    pass(&mut w, 2000);
    w.reply(1, &moved, 12, ":1\r\n");
    pass(&mut w, 2000);
    let replies = w.read(c);
    assert!(replies.starts_with("-TIMEOUT"), "{replies}");
}
