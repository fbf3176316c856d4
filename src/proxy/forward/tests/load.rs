//! What slow requests waited for, and who is told of the load.

use super::deadlines::pass;
use super::*;
use crate::protocol::reports::measures::LoadReport;

/// What the slow log says of a write that is on its way to node 0 when `story` begins.
fn after(story: impl FnOnce(&mut World, &Got)) -> String {
    let mut w = World::new();
    let c = w.client();
    w.send(c, &["SET", &key_of(0, 1), "secret"]);
    let got = w.take(0);
    story(&mut w, &got);
    assert_ne!(w.read(c), "");
    let [slow] = &w.frontend.core().env.server_state().slow_log.newest(9)[..] else { panic!("not one slow request") };
    assert_eq!((&*slow.command, &slow.key, slow.shard.is_some()), ("set", &Some(key_of(0, 1)), true));
    slow.waited_for.clone()
}

fn answer_at(w: &mut World, node: usize) {
    let got = w.take(node);
    w.reply(node, &got, 11, "+OK\r\n");
}

#[test]
fn a_slow_request_says_what_it_waited_for() {
    let slow_disk = |w: &mut World, got: &Got| {
        pass(w, 200);
        w.reply(0, got, 11, "+OK\r\n");
    };
    assert_eq!(after(slow_disk), "its shard's log and disks");
    let election = |w: &mut World, _: &Got| {
        w.cut(0);
        (0..10).for_each(|_| w.tick(20));
        w.elect(0, 1);
        answer_at(w, 1);
    };
    assert_eq!(after(election), "a leader");
    let hung = |w: &mut World, _: &Got| {
        w.tick(1000);
        w.cut(0);
        w.tick(20);
        w.elect(0, 1);
        answer_at(w, 1);
    };
    assert_eq!(after(hung), "a node that did not answer");
    let redirected = |w: &mut World, _: &Got| {
        w.tick(1);
        w.elect(0, 1);
        pass(w, 200);
        answer_at(w, 1);
    };
    assert_eq!(after(redirected), "its shard's log and disks", "the new leader was found at once");
    let overloaded = |w: &mut World, got: &Got| {
        let mut got = got.clone();
        for pause_ms in [2, 4, 8] {
            w.refuse(0, &got, RefusalReason::Busy, None);
            w.tick(pause_ms);
            got = w.take(0);
        }
        w.reply(0, &got, 11, "+OK\r\n");
    };
    assert_eq!(after(overloaded), "a shard that was too busy", "its pauses are all of its time");
    assert_eq!(after(|w, _| pass(w, 3000)), "a node that did not answer", "a time-out is slow too");
}

#[test]
fn of_a_request_in_parts_the_last_is_the_slow_one() {
    let mut w = World::new();
    let c = w.client();
    w.read_at_leaders(c);
    w.send(c, &["MGET", &key_of(0, 1), &key_of(1, 1)]);
    for node in [0, 1] {
        pass(&mut w, 100);
        let got = w.take(node);
        w.reply(node, &got, 11, "*1\r\n$-1\r\n");
    }
    let slow = w.frontend.core().env.server_state().slow_log.newest(9);
    assert_eq!(slow.iter().map(|it| (it.key.clone(), it.took_us)).collect::<Vec<_>>(), [(Some(key_of(1, 1)), 200_000)]);
}

#[test]
fn nodes_hear_each_report_once_and_again_when_they_are_back() {
    let mut w = World::new();
    let heard = |w: &World| w.nodes.iter().map(|node| node.loads).collect::<Vec<_>>();
    w.frontend.with_nodes(|nodes, _| nodes.offer_load(LoadReport::default().frame().unwrap()));
    pass(&mut w, 500);
    assert_eq!(heard(&w), [1, 1, 1]);
    w.cut(2);
    w.nodes[2].connected = true;
    pass(&mut w, 500);
    assert_eq!(heard(&w), [1, 1, 1], "the third has forgotten what it had heard");
    w.frontend.with_nodes(|nodes, _| nodes.offer_load(LoadReport::default().frame().unwrap()));
    w.turn();
    assert_eq!(heard(&w), [2, 2, 2]);
}
