//! Errors that the proxy itself produces: each is delivered once, to its own request, and before anything else is sent.

use super::batches::world;
use super::order::OK;
use super::*;
use crate::protocol::internal::pubsub::FromHub;
use crate::topology::Level;

#[test]
fn at_all_a_timeout_stops_the_pipeline_before_its_queue_reopens() {
    let (mut w, c) = world(Level::NEWEST, "all", "SET @a 1");
    w.take(0);
    w.tick(900);
    w.send_together(c, "DEL {@a}lock");
    let second = w.take(0);
    w.refuse(0, &second, RefusalReason::Superseded, None);
    w.outwait_deadline();
    assert!(w.waves().is_empty(), "the second write would run after a gap");
    assert_eq!(w.reply_codes(c), "-TIMEOUT -UNAVAILABLE");
    assert_eq!(w.closed, [c]);
    w.nothing_left();
}

#[test]
fn at_all_a_failed_item_stops_the_rest_of_its_batch() {
    let (mut w, c) = world(Level::NEWEST, "all", "RENAME @a @b; DEL @b; DEL @b");
    let batch = w.take(0);
    w.refuse(0, &batch, RefusalReason::RoundTrips, None);
    assert!(w.waves().is_empty());
    assert_eq!(w.reply_codes(c), "-UNAVAILABLE -UNAVAILABLE -UNAVAILABLE");
    w.nothing_left();
}

#[test]
fn requests_and_parts_that_expire_together_are_answered_once() {
    for leaves in [false, true] {
        let (mut w, c) = world(Level::NEWEST, "1", "PING");
        w.read(c);
        w.cut(0);
        w.send_together(c, "SET @a 1; MGET @a @b @c; GET @c; MSET @a 1 @c 1; DBSIZE");
        w.answer_all("*1\r\n$-1\r\n");
        if leaves {
            w.frontend.client_broke(c);
        }
        w.outwait_deadline();
        if !leaves {
            assert_eq!(w.read(c).lines().filter(|line| line.starts_with('-')).count(), 5);
        }
        w.nothing_left();
    }
}

#[test]
fn a_wait_that_ends_before_it_is_sent_is_not_withdrawn_again() {
    let (mut w, c) = world(Level::NEWEST, "4", "PING");
    w.read(c);
    w.cut(0);
    w.send_together(c, "BLPOP @a 0");
    w.frontend.close_gracefully(c);
    w.frontend.client_broke(c);
    w.turn();
    w.nothing_left();
}

#[test]
fn the_count_of_a_message_goes_to_its_transaction_while_other_requests_fail() {
    let (mut w, c) = world(Level::NEWEST, "1", "SET @a 1; MULTI; DEL @b; PUBLISH news 1; EXEC; PING; PING; PING; PING");
    let write = w.take(0);
    w.feed(0, |out| Refusal { id: write.head.id, reason: RefusalReason::DiskFull, leader: None, moved: None }.put(out));
    w.turn();
    let exec = w.take(1);
    w.reply(1, &exec, 1, &format!("*2\r\n{OK}:7\r\n"));
    let node = (0..3).find(|node| !w.nodes[*node].messages.is_empty()).expect("a receipt is asked for");
    let (lane, sequence) = w.nodes[node].messages.remove(0);
    w.feed(node, |out| FromHub::Relayed { lane, sequence, is_settled: true, reply: b"" }.frame(out));
    w.turn();
    assert_eq!(w.reply_codes(c), "-MISCONF +OK +QUEUED +QUEUED *2 +OK :7 +PONG +PONG +PONG +PONG");
    w.nothing_left();
}
