//! Requests over both shards: their place among their client's others, and waits.

use super::*;
use crate::protocol::internal::txn::LOOK_AGAIN;

/// A client, and a key of each shard.
fn world() -> (World, ClientId, [String; 2]) {
    let mut w = World::new();
    w.tick(1);
    let client = w.client();
    (w, client, [0, 1].map(|shard| key_of(shard, 1)))
}

impl World {
    /// Answers all that any node has got, and returns that.
    pub(super) fn answer_all(&mut self, reply: &str) -> Vec<Got> {
        let all =
            (0..3).flat_map(|node| std::mem::take(&mut self.nodes[node].got).into_iter().map(move |got| (node, got)));
        let all: Vec<_> = all.collect();
        all.iter().for_each(|(node, got)| self.reply(*node, got, 1, reply));
        all.into_iter().map(|(_, got)| got).collect()
    }
}

#[test]
fn it_goes_alone() {
    let (mut w, c, [a, b]) = world();
    w.send(c, &["SET", &b, "1"]);
    w.send(c, &["RENAME", &a, &b]);
    for is_cross_shard in [false, true, false] {
        if is_cross_shard {
            w.send(c, &["SET", &b, "2"]);
        }
        let got = w.answer_all("+OK\r\n");
        assert!(got.len() == 1 && matches!(got[0].head.kind, RequestKind::CrossShard(_)) == is_cross_shard, "{got:?}");
    }
    assert_eq!(w.read(c), "+OK\r\n".repeat(3));
    w.nothing_left();
}

#[test]
fn the_next_read_of_a_participant_is_strong() {
    let (mut w, c, [a, b]) = world();
    w.level(c, ReadLevel::Session);
    let mut level_of = |words: &[&str]| {
        w.send(c, words);
        w.answer_all("+OK\r\n")[0].head.level
    };
    level_of(&["SET", &b, "1"]);
    assert_eq!(level_of(&["GET", &b]), ReadLevel::Session);
    level_of(&["RENAME", &a, &b]);
    assert_eq!([level_of(&["GET", &b]), level_of(&["GET", &b])], [ReadLevel::Strong, ReadLevel::Session]);
}

#[test]
fn a_pop_that_is_sent_outlasts_the_time_out() {
    let (mut w, c, [a, b]) = world();
    w.send(c, &["BLPOP", &a, &b, "0.1"]);
    assert_eq!(w.answer_all(":0\r\n").len(), 2, "it looks");
    let (listener, other) = (w.take(0), w.take(1));
    assert_eq!([listener.head.kind, other.head.kind], [RequestKind::Listen; 2]);
    w.reply(0, &listener, 1, std::str::from_utf8(LOOK_AGAIN).unwrap());
    w.answer_all(":1\r\n");
    let pop = w.take(0);
    w.tick(150);
    w.reply(0, &pop, 2, "*1\r\n*2\r\n+key\r\n+job\r\n");
    assert_eq!(w.read(c), "*2\r\n+key\r\n+job\r\n");
}

#[test]
fn a_hot_key_selects_the_coordinator_but_a_retry_keeps_its_own() {
    let (mut w, early, [a, hot]) = world();
    w.send(early, &["RENAME", &a, &hot]);
    let first = w.take(0);
    let c = w.client();
    for number in 2..20 {
        let new = key_of(0, number);
        w.send(c, &["RENAME", &new, &hot]);
        let record = if number < 8 { &new } else { &hot };
        assert_eq!(w.answer_all("+OK\r\n")[0].head.slot, Some(moves::slot_of(record)));
    }
    w.refuse(0, &first, RefusalReason::Busy, None);
    w.tick(100);
    assert_eq!(w.take(0).head.slot, first.head.slot);
}

#[test]
fn a_pop_looks_at_earlier_keys_again_before_it_takes_from_a_later_one() {
    let (mut w, c, [a, b]) = world();
    w.send(c, &["BLPOP", &a, &b, "0"]);
    let (urgent, ordinary) = (w.take(0), w.take(1));
    w.reply(0, &urgent, 1, ":0\r\n");
    w.reply(1, &ordinary, 1, ":1\r\n");
    assert!(w.nodes[1].got.is_empty(), "a transaction may have pushed to both keys between the looks");
    w.answer_all(":1\r\n");
    let pop = w.take(0);
    w.reply(0, &pop, 2, "*1\r\n*2\r\n+key\r\n+job\r\n");
    assert_eq!(w.read(c), "*2\r\n+key\r\n+job\r\n");
    w.nothing_left();
}
