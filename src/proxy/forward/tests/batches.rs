//! Batches at the proxy: which requests join one, and what becomes of the items that it leaves unanswered.

use super::order::OK;
use super::*;
use crate::protocol::internal::pubsub::FromHub;
use crate::protocol::internal::txn::batch::{self, Pace};
use crate::topology::Level;

const CROSS: &str = "RENAME @a @b;";

pub(super) fn world(level: Level, limit: &str, lines: &str) -> (World, ClientId) {
    let mut w = World::new();
    w.change_catalog(|catalog| catalog.level = level);
    w.tick(1);
    let client = w.ordered_client(limit);
    w.send_together(client, lines);
    (w, client)
}

impl World {
    /// Answers up to `most` items of the next request. Returns how many it has, or 0 if it is not a batch.
    pub(super) fn commit_items(&mut self, most: usize, pace: Pace) -> Option<usize> {
        let node = (0..3).find(|node| !self.nodes[*node].got.is_empty())?;
        let got = self.take(node);
        let count = batch::items(&got.body, crate::topology::Selection::DEFAULT).len();
        assert!(count == 0 || self.nodes.iter().all(|node| node.got.is_empty()), "a batch is alone in flight");
        let reply = if count == 0 { OK.into() } else { batch::encode_reply(pace, &vec![OK.into(); count.min(most)]) };
        self.reply(node, &got, 1, std::str::from_utf8(&reply).unwrap());
        Some(count)
    }

    /// Lets all nodes answer every `Sync`, so that caching clients get their replies.
    pub(super) fn pass_fences(&mut self) {
        for node in 0..3 {
            self.feed(node, |out| FromHub::Synced { number: u32::MAX.into() }.frame(out));
        }
        self.turn();
    }

    pub(super) fn batch_sizes(&mut self) -> Vec<usize> {
        std::iter::from_fn(|| self.commit_items(usize::MAX, Pace::Grow)).collect()
    }
}

#[test]
fn a_cross_shard_request_takes_the_requests_behind_it_along() {
    for (limit, lines, sizes) in [
        ("4", CROSS.repeat(300), &[256, 44][..]),
        ("1", "MULTI; DEL @a; DEL @b; EXEC;".repeat(3), &[3]),
        ("4", format!("{CROSS} GET @a; MSET @a 1 @b 1; CLIENT READS any; {CROSS}"), &[3, 0]),
        ("4", format!("{CROSS} PING; SELECT 0; UNWATCH; WAIT 0 0; CLIENT ID; MGET @a @b;").repeat(3), &[6]),
        ("4", format!("{CROSS} {CROSS} SELECT 1; DEL @a;"), &[3]),
        ("4", format!("{CROSS} BLPOP @a 0; {CROSS}"), &[0, 0, 0]),
        ("4", format!("{CROSS} SET @a {};", "x".repeat(60_000)).repeat(5), &[9, 0]),
        ("4", CROSS.to_owned() + &"DEL @a;".repeat(10), &[9, 0, 0]),
        ("all", "DEL @a; DEL @b;".repeat(2), &[0; 4]),
        ("all", "DEL @a; DEL @b;".repeat(150), &[0, 256, 43]),
    ] {
        let (mut w, c) = world(Level::OLDEST, limit, &lines);
        assert_eq!(w.batch_sizes(), sizes, "{lines:.80}");
        assert_eq!(w.read(c).lines().count(), lines.matches(';').count());
        w.nothing_left();
    }
}

#[test]
fn the_slot_budget_follows_lock_conflicts() {
    let lines: String = (0..100).map(|at| format!("RENAME {} {};", key_of(0, at), key_of(1, at))).collect();
    let (mut w, _) = world(Level::OLDEST, "4", &lines);
    let sizes = [Pace::Grow, Pace::Shrink, Pace::Grow, Pace::Grow].map(|pace| w.commit_items(100, pace).unwrap());
    assert_eq!(sizes, [8, 16, 4, 8]);
}

#[test]
fn a_batch_goes_to_the_shard_of_a_hot_slot_unless_that_fails() {
    let (mut w, c) = world(Level::NEWEST, "all", "PING");
    let send = |w: &mut World, number: usize| {
        // No round takes a stream command.
        let job = |job| format!("XDEL {} 1; XDEL @b 1;", key_of(0, 10 + 4 * number + job));
        w.send_together(c, &format!("XDEL @b 1; {}", String::from_iter((0..4).map(job))));
        assert_eq!(w.commit_items(0, Pace::Grow), Some(0));
    };
    for number in 0..10 {
        send(&mut w, number);
        assert_eq!(w.only(), usize::from(number >= 7), "batch {number}");
        assert_eq!(w.batch_sizes(), [8]);
    }
    w.read(c);
    send(&mut w, 10);
    let diverted = w.take(1);
    w.refuse(1, &diverted, RefusalReason::RoundTrips, None);
    assert_eq!((w.only(), w.batch_sizes()), (0, vec![8]));
    assert_eq!(w.read(c), OK.repeat(9));
}

#[test]
fn unanswered_items_follow_even_after_a_disconnect() {
    let (mut w, c) = world(Level::OLDEST, "4", &CROSS.repeat(40));
    w.frontend.client_broke(c);
    assert_eq!(w.commit_items(5, Pace::Grow), Some(40));
    assert_eq!(w.commit_items(0, Pace::Singly), Some(35));
    assert_eq!(w.batch_sizes(), [&[0; 32][..], &[3]].concat());
    assert!(w.frontend.is_drained());
}

#[test]
fn a_retry_has_the_same_items_and_an_unknown_outcome_applies_to_all_of_them() {
    let (mut w, c) = world(Level::OLDEST, "4", &CROSS.repeat(3));
    let first = w.take(0);
    w.send_together(c, CROSS);
    w.elect(0, 2);
    assert_eq!(w.take(2).body, first.body);
    w.outwait_deadline();
    assert_eq!(w.batch_sizes(), [0]);
    assert_eq!(w.reply_codes(c), "-TIMEOUT -TIMEOUT -TIMEOUT +OK");
}

#[test]
fn items_for_healthy_shards_survive_a_dead_coordinator_except_at_all() {
    for (limit, second) in [("4", "+OK"), ("all", "-UNAVAILABLE")] {
        let (mut w, c) = world(Level::OLDEST, limit, "");
        w.cut(0);
        w.send_together(c, &format!("{CROSS} DEL @b; {CROSS}"));
        w.outwait_deadline();
        w.batch_sizes();
        assert_eq!(w.reply_codes(c), format!("-UNAVAILABLE {second} -UNAVAILABLE"));
        w.nothing_left();
    }
}

#[test]
fn a_script_that_may_need_a_silent_shard_fails_only_the_scripts_behind_it() {
    let script = "EVAL return(redis.call(ARGV[1],ARGV[2])) 2 @a @b get other;";
    let (mut w, c) = world(Level::NEWEST, "4", &format!("{script} {CROSS} {script}"));
    let node = (0..3).find(|node| !w.nodes[*node].got.is_empty()).unwrap();
    let got = w.take(node);
    assert_eq!(batch::items(&got.body, crate::topology::Selection::DEFAULT).len(), 3);
    w.refuse(node, &got, RefusalReason::ShardSilent, None);
    w.tick(100);
    w.batch_sizes();
    assert_eq!(w.reply_codes(c), "-UNAVAILABLE +OK -UNAVAILABLE");
}

#[test]
fn a_killed_client_leaves_no_batch_behind() {
    let (mut w, c) = world(Level::OLDEST, "4", &CROSS.repeat(3));
    w.frontend.close_client(c);
    assert_eq!(w.batch_sizes(), [3]);
    w.nothing_left();
}

#[test]
fn the_deadlines_of_items_that_go_singly_do_not_add_up() {
    let (mut w, c) = world(Level::OLDEST, "4", &format!("{CROSS} DEL @b; DEL @b; DEL @b; DEL @a"));
    w.cut(1);
    w.commit_items(1, Pace::Singly);
    w.outwait_deadline();
    assert_eq!(w.batch_sizes(), [0]);
    assert_eq!(w.reply_codes(c), "+OK -UNAVAILABLE -UNAVAILABLE -UNAVAILABLE +OK");
}

#[test]
fn a_subscriber_forms_batches_but_a_caching_client_does_not() {
    for (line, sizes) in [("SUBSCRIBE news", &[3][..]), ("CLIENT TRACKING ON", &[0; 3])] {
        let (mut w, c) = world(Level::NEWEST, "all", &format!("HELLO 3; {line}"));
        (0..3).for_each(|node| w.feed(node, |out| FromHub::Synced { number: 1 }.frame(out)));
        w.send_together(c, &CROSS.repeat(3));
        let commit = || w.commit_items(usize::MAX, Pace::Grow).inspect(|_| w.pass_fences());
        assert_eq!(Vec::from_iter(std::iter::from_fn(commit)), sizes, "{line}");
    }
}

#[test]
fn a_read_that_is_too_large_for_its_coordinator_goes_to_its_shards() {
    let (mut w, c) = world(Level::OLDEST, "4", &format!("{CROSS} MGET @a @b; DEL @a"));
    assert_eq!(w.commit_items(1, Pace::Singly), Some(3));
    let parts = w.answer_all("*1\r\n$-1\r\n");
    assert!(parts.len() == 2 && !parts.iter().any(Got::is_write));
    assert_eq!(w.waves(), [1]);
    assert_eq!(w.reply_codes(c), "+OK *2 $-1 $-1 +OK");
    w.nothing_left();
}

#[test]
fn a_batch_spans_databases() {
    let lines = format!("{CROSS} {CROSS} SELECT 1; DEL @a; SELECT 0; {CROSS}");
    assert_eq!(world(Level::OLDEST, "all", &lines).0.batch_sizes(), [4]);
}

#[test]
fn health_checks_and_labels_do_not_end_a_batch() {
    let lines = format!("{CROSS} INFO server; CLIENT SETNAME web; READWRITE;").repeat(3);
    let (mut w, _) = world(Level::OLDEST, "4", &lines);
    assert_eq!(w.batch_sizes(), [3]);
}
