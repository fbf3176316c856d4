//! What an engine's responses become on their connection.

use super::super::Replies;
use super::cluster::hear;
use super::*;
use crate::node::answers::{Answers, Ticket};
use crate::topology::LogIndex;

#[test]
fn reads_are_refused_while_many_replies_wait() {
    let engines = Engines::new(2);
    let [mut one, mut other] = [(); 2].map(|()| Replies::new(engines.clone()));
    let outlet = engines.open(Dialect::Proxy, Level::NEWEST);
    let (ticket, of_other) = (one.ticket(&outlet, 1, A), other.ticket(&outlet, 2, B));
    assert!(one.takes_read(ticket));
    one.reply(ticket, LogIndex(1), &vec![0; 16 << 20]);
    assert!(!one.takes_read(ticket));
    one.flush(false);
    assert_eq!([one.takes_read(ticket), other.takes_read(of_other)], [false; 2]);
    cluster::take_output(&outlet);
    assert!(one.takes_read(ticket));
}

#[test]
fn r1_an_answer_to_what_came_after_a_refused_request_is_refused_too() {
    let engines = Engines::new(1);
    let (outlet, mut replies) = (engines.open(Dialect::Proxy, Level::NEWEST), Replies::new(engines));
    let line = replies.ticket(&outlet, 0, A);
    let ticket = |id, client, generation| Ticket { id, client, generation, ..line };
    replies.refuse(ticket(1, 7, 0), RefusalReason::NotOwner, None);
    for later in [ticket(2, 7, 0), ticket(3, 7, 1), ticket(4, 8, 0)] {
        replies.reply(later, LogIndex(9), b"$-1\r\n");
    }
    replies.flush(false);
    let nil = |id| Heard::Reply(id, "$-1\r\n".to_owned());
    let refusals = [Heard::Refusal(1, RefusalReason::NotOwner), Heard::Refusal(2, RefusalReason::Unknown)];
    assert_eq!(hear(&outlet), [refusals, [nil(3), nil(4)]].concat(), "the second does not see the write before it");
}

#[test]
fn r1_a_request_that_follows_a_refused_one_is_not_executed() {
    let mut cluster = single(1);
    let [late, next, retry] = [(0, 0), (1000, 0), (1000, 1)].map(|(ms, generation)| {
        cluster.ask(0, &["INCR", "k"], |head| {
            (head.kind, head.client, head.remaining_ms, head.generation) = (WRITE, 7, ms, generation);
        })
    });
    cluster.exchange();
    let refusals = [late, next].map(|id| cluster.refusal(id));
    assert_eq!(refusals, [Some(RefusalReason::DeadlinePassed), Some(RefusalReason::Superseded)]);
    assert_eq!(cluster.reply(retry), Some(":1\r\n"));
}

#[test]
fn a_late_reply_does_not_reach_the_connection_that_took_the_place_of_its_own() {
    let engines = Engines::new(1);
    let [old, new] = [(); 2].map(|()| engines.open(Dialect::Proxy, Level::NEWEST));
    let (mut replies, now) = (Replies::new(engines.clone()), Moment::default());
    let late = replies.ticket(&old, 1, A);
    assert!(replies.is_awaited(late, now) && !replies.is_refused(late));
    engines.close(&old);
    replies.tidy(now);
    assert_eq!(replies.ticket(&new, 1, A).connection, late.connection);
    assert!(!replies.is_awaited(late, now) && replies.is_refused(late));
    replies.reply(late, LogIndex(1), b"+OK\r\n");
    replies.flush(false);
    assert_eq!(hear(&new), []);
}

#[test]
fn a_strong_read_waits_for_no_tick_even_if_it_cannot_be_executed_ahead() {
    let mut trio = Cluster::trio();
    trio.adopt_level(Level::NEWEST);
    trio.write(0, &["SET", "large", &"v".repeat(2 << 20)]);
    trio.ticks(4);
    // Speculation stops after a large reply.
    let strong = crate::protocol::internal::frame::ReadLevel::Strong;
    let reads = ["large", "large", "absent"].map(|key| trio.ask(0, &["GET", key], |head| head.level = strong));
    trio.exchange();
    assert_eq!(trio.reply(reads[2]), Some("$-1\r\n"));
}
