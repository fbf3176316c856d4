//! Messages in a pipeline: what they wait for, and what waits for them.

use super::{OK, *};
use crate::protocol::internal::pubsub::FromHub;
use crate::proxy::forward::tests::batches::world;
use crate::topology::Level;

const PAIRS: &str = "DEL @a; PUBLISH news 1; DEL @b; PUBLISH news 2;";
const COMMITTED: &str = "*1\r\n+OK\r\n";

fn sent(limit: &str, lines: &str) -> (World, ClientId) {
    world(Level::NEWEST, limit, lines)
}

/// The same at the last feature level at which the messages of a transaction are relayed after its commit.
fn sent_unlogged(limit: &str, lines: &str) -> (World, ClientId) {
    world(Level(8), limit, lines)
}

/// Answers the messages and receipts in flight. Returns how many there were.
fn relay(w: &mut World) -> usize {
    let mut count = 0;
    for node in 0..3 {
        for (lane, sequence) in std::mem::take(&mut w.nodes[node].messages) {
            w.feed(node, |out| FromHub::Relayed { lane, sequence, is_settled: true, reply: b":1\r\n" }.frame(out));
            count += 1;
        }
    }
    w.turn();
    count
}

fn relay_waves(w: &mut World) -> Vec<usize> {
    std::iter::repeat_with(|| relay(w)).take_while(|count| *count > 0).collect()
}

/// Answers a node's requests until no more come. Returns how many there were.
fn answer_at(w: &mut World, node: usize, reply: &str) -> usize {
    let mut count = 0;
    while !w.nodes[node].got.is_empty() {
        let got = w.take(node);
        w.reply(node, &got, 1, reply);
        count += 1;
    }
    count
}

#[test]
fn a_short_pipeline_waits_for_each_message() {
    for limit in ["4", "all"] {
        let (mut w, c) = sent(limit, PAIRS);
        for _ in 0..2 {
            assert_eq!(relay(&mut w), 0);
            assert_eq!(w.waves(), [1]);
            assert_eq!(relay(&mut w), 1);
        }
        assert_eq!(w.reply_codes(c), "+OK :1 +OK :1");
    }
}

#[test]
fn a_message_in_a_long_pipeline_follows_earlier_writes_and_holds_up_no_later_ones() {
    for lines in [PAIRS, &PAIRS.replace("PUBLISH", "SPUBLISH")] {
        let (mut w, c) = sent("4", &lines.repeat(5));
        assert_eq!(relay(&mut w), 0);
        assert_eq!(answer_at(&mut w, 0, COMMITTED), 5, "{lines}");
        assert_eq!(relay_waves(&mut w), [1], "{lines}");
        assert_eq!(answer_at(&mut w, 1, COMMITTED), 5, "{lines}");
        assert_eq!(relay_waves(&mut w), [2, 7], "{lines}");
        assert_eq!(w.read(c).matches(":1").count(), 10);
        w.nothing_left();
    }
}

#[test]
fn opting_into_caching_does_not_wait_for_a_deferred_message() {
    let (mut w, _) = sent("4", &"DEL @a; PUBLISH news 1; CLIENT CACHING YES; DEL @a;".repeat(10));
    assert_eq!(w.waves(), [20]);
}

#[test]
fn at_all_a_write_waits_for_an_earlier_message_even_within_one_slot() {
    for lines in [PAIRS, &PAIRS.replace("@b", "@a")] {
        let (mut w, c) = sent("all", &lines.repeat(5));
        for _ in 0..10 {
            assert_eq!((relay(&mut w), w.batch_sizes(), relay(&mut w)), (0, vec![0], 1), "{lines}");
        }
        assert_eq!(w.reply_codes(c), ["+OK :1"; 10].join(" "));
        w.nothing_left();
    }
}

#[test]
fn sharded_messages_in_different_lanes_keep_their_order() {
    let (mut w, _) =
        sent("4", "DEL @a; SPUBLISH one 1; PUBLISH news 1; SPUBLISH one 2; SPUBLISH three 1; SPUBLISH one 3");
    assert_eq!(w.waves(), [1]);
    assert_eq!(relay_waves(&mut w), [3, 1, 1]);
}

#[test]
fn sharded_messages_of_one_transaction_keep_their_order() {
    let transaction = "MULTI; SPUBLISH one 1; SPUBLISH one 2; SPUBLISH three 1; SPUBLISH one 3; EXEC";
    let (mut w, c) = sent("4", transaction);
    assert_eq!(relay_waves(&mut w), [2, 1, 1]);
    assert!(w.read(c).ends_with("*4\r\n:1\r\n:1\r\n:1\r\n:1\r\n"));

    let (mut w, c) = sent("4", &format!("CLIENT REPLY OFF; {transaction}"));
    assert_eq!(relay_waves(&mut w), [2, 1, 1]);
    assert_eq!(w.read(c), "");

    // A later message would overtake one that its transaction holds back.
    let (mut w, _) = sent("4", "DEL @a; DEL @a; DEL @a; MULTI; SPUBLISH one 1; PUBLISH news 1; EXEC; PUBLISH news 2");
    w.waves();
    assert_eq!(relay_waves(&mut w), [2, 1]);
}

#[test]
fn at_all_a_failure_stops_the_messages_behind_it() {
    let messages = "PUBLISH news 1;".repeat(4);
    let (mut w, c) = sent("all", &format!("DEL @a; {messages} MULTI; PUBLISH news 1; EXEC"));
    w.answer_all("-TIMEOUT the outcome is unknown\r\n");
    assert_eq!(relay(&mut w), 0);
    assert_eq!(w.reply_codes(c), format!("-TIMEOUT{} +OK +QUEUED -EXECABORT", " -UNAVAILABLE".repeat(4)));
    assert_eq!(w.closed, [c]);
    w.nothing_left();
}

#[test]
fn a_transaction_that_fails_publishes_nothing() {
    let (mut w, _) = sent("4", &"MULTI; DEL @a; PUBLISH news 1; EXEC;".repeat(5));
    assert_eq!(answer_at(&mut w, 0, "-EXECABORT no memory\r\n"), 5);
    assert_eq!(relay(&mut w), 0);
    w.nothing_left();
}

#[test]
fn deferred_messages_survive_a_disconnect() {
    for end in [RaftFrontend::client_ended, RaftFrontend::client_broke] {
        for last in ["", "BLPOP @a 0", "QUIT"] {
            let (mut w, c) = sent("4", &(PAIRS.repeat(3) + last));
            end(&mut w.frontend, c);
            assert_eq!(w.waves(), [6]);
            assert_eq!(relay_waves(&mut w).iter().sum::<usize>(), 6, "{last}");
            w.tick(1);
            assert!(w.frontend.is_drained(), "{last}");
        }
    }
}

#[test]
fn a_committed_transaction_publishes_however_its_client_leaves() {
    let (ended, broke): (fn(&mut _, _), fn(&mut _, _)) = (RaftFrontend::client_ended, RaftFrontend::client_broke);
    for events in [&[ended][..], &[broke], &[ended, broke]] {
        for last in ["", "BLPOP @b 0", "QUIT"] {
            let (mut w, c) = sent_unlogged("1", &format!("MULTI; DEL @a; PUBLISH news 1; EXEC; {last}"));
            events.iter().for_each(|event| event(&mut w.frontend, c));
            w.turn();
            assert_eq!(answer_at(&mut w, 0, COMMITTED), 1);
            assert_eq!(relay(&mut w), 1, "{last}");
            // The cancel of the blocking command.
            answer_at(&mut w, 1, "");
            w.tick(1);
            assert!(w.frontend.is_drained(), "{last}");
        }
    }
}

#[test]
fn an_accepted_write_is_retried_for_a_client_that_has_gone_and_its_wait_is_cancelled_at_once() {
    for end in [RaftFrontend::client_ended, RaftFrontend::client_broke] {
        let (mut w, c) = sent("1", "DEL @a; BLPOP @b 0");
        let write = w.take(0);
        let wait = w.take(1);
        end(&mut w.frontend, c);
        w.turn();
        let cancel = w.take(1);
        assert_eq!(cancel.identity().map(|it| it.id), wait.identity().map(|it| it.id));
        w.reply(1, &cancel, 1, "");
        w.refuse(0, &write, crate::protocol::internal::frame::RefusalReason::Busy, None);
        w.tick(100);
        assert_eq!(answer_at(&mut w, 0, OK), 1);
        w.tick(1);
        w.nothing_left();
    }
}

#[test]
fn a_refused_write_is_retried_once_the_wait_behind_it_is_abandoned() {
    let (mut w, c) = sent("1", "DEL @a; BLPOP {@a}jobs 0");
    let write = w.take(0);
    w.take(0);
    w.refuse(0, &write, crate::protocol::internal::frame::RefusalReason::Busy, None);
    w.frontend.client_broke(c);
    w.tick(100);
    let id = write.identity().map(|it| it.id);
    assert!(w.nodes[0].got.iter().any(|got| got.identity().map(|it| it.id) == id));
}

#[test]
fn a_later_command_does_not_change_the_reply_of_a_deferred_transaction() {
    let (mut w, c) = sent("4", "MULTI; DEL @a; PING; EXEC; DEL @a; CLIENT REPLY OFF; DEL @a");
    assert_eq!(w.answer_all(COMMITTED).len(), 2);
    assert_eq!(w.waves(), [1]);
    assert_eq!(w.reply_codes(c), "+OK +QUEUED +QUEUED *2 +OK +PONG *1 +OK");
}

#[test]
fn logged_messages_follow_earlier_writes_and_their_reply_waits_for_a_receipt() {
    let (mut w, c) = sent("1", "DEL @b; MULTI; DEL @a; PUBLISH news 1; EXEC");
    assert!(w.nodes[0].got.is_empty(), "a subscriber could read the key that is not deleted yet");
    assert_eq!(answer_at(&mut w, 1, OK), 1);
    let exec = w.take(0);
    assert!(exec.body.ends_with(b"news\r\n$5\r\n\0\0\0\x001\r\n"), "it has room for the count");
    w.reply(0, &exec, 1, "*2\r\n+OK\r\n:1\r\n");
    assert!(!w.read(c).contains("*2"), "the client's next message could overtake this one");
    assert_eq!(relay(&mut w), 1);
    assert_eq!(w.reply_codes(c), "*2 +OK :1");
    w.nothing_left();
}
