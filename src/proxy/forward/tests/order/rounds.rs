//! Rounds at the proxy: what it stages and chooses, and what it does when shards leave items out, are late, or have fenced the round.

use super::{OK, *};
use crate::protocol::internal::round::{Choice, FENCED, Item, RAN, Receipt, RoundRequest, Settled, Stage, Staged};
use crate::protocol::wire::Wire;
use crate::topology::Level;

use Receipt::{Conflict, Later, Staged as Taken, Unfit};

/// Six writes that alternate between the shards. Node 0 leads the first, and node 1 the second.
const PIPELINE: &str = "SET @a 1; SET @b 2; SET @a 3; SET @b 4; SET @a 5; SET @b 6";

fn sent(lines: &str) -> (World, ClientId) {
    crate::proxy::forward::tests::batches::world(Level::NEWEST, "all", lines)
}

fn stage_of(got: &Got) -> Stage<'_> {
    assert_eq!(got.head.kind, RequestKind::Stage);
    Stage::decoded(&got.body).unwrap()
}

/// The last word of each item.
fn values(got: &Got) -> String {
    Item::all_in(stage_of(got).items)
        .map(|item| str::from_utf8(item.request).unwrap().lines().last().unwrap())
        .collect()
}

/// The bits of the chosen items by shard, and whether the verdict is said to count.
fn verdict_of(got: &Got) -> (Vec<u8>, bool) {
    let Some(RoundRequest::Verdict { counts, verdict, .. }) = RoundRequest::decoded(&got.body) else {
        panic!("{got:?}")
    };
    let of_shard = |id| Choice::all_in(verdict).find(|it| it.shard == ShardId(id)).map_or(0, |it| it.chosen[0]);
    (vec![of_shard(1), of_shard(2)], counts)
}

impl World {
    fn acknowledge(&mut self, node: usize, got: &Got, receipts: &[Receipt]) {
        let staged = Staged { lock: receipts.contains(&Taken).then_some(1), receipts: receipts.into() };
        self.reply(node, got, 11, str::from_utf8(&staged.encoded()).unwrap());
    }

    /// Answers the stages at both leaders, and returns what they contained.
    fn stage_both(&mut self, receipts: [&[Receipt]; 2]) -> [String; 2] {
        let stages = [0, 1].map(|node| self.take(node));
        (0..2).for_each(|node| self.acknowledge(node, &stages[node], receipts[node]));
        stages.each_ref().map(values)
    }

    fn run(&mut self, node: usize, got: &Got, replies: &[&str]) {
        let mut reply = vec![RAN];
        replies.iter().for_each(|it| it.as_bytes().put(&mut reply));
        self.reply(node, got, 12, str::from_utf8(&reply).unwrap());
    }

    /// Runs the verdict at a leader, where all chosen items return `OK`. Returns that verdict.
    fn run_next(&mut self, node: usize) -> Vec<u8> {
        let got = self.take(node);
        let (chosen, _) = verdict_of(&got);
        self.run(node, &got, &vec![OK; chosen[got.head.shard.0 as usize - 1].count_ones() as usize]);
        chosen
    }

    fn fence_next(&mut self, node: usize) {
        let got = self.take(node);
        self.reply(node, &got, 12, str::from_utf8(FENCED).unwrap());
    }

    fn is_quiet(&self) -> bool {
        self.nodes.iter().all(|node| node.got.is_empty())
    }
}

#[test]
fn a_pipeline_takes_one_stage_and_one_verdict_for_each_shard() {
    let (mut w, c) = sent(PIPELINE);
    assert_eq!(w.stage_both([&[Taken; 3]; 2]), ["135", "246"]);
    let verdicts = [0, 1].map(|node| w.take(node));
    assert_eq!(verdicts.each_ref().map(verdict_of), [(vec![7, 7], false), (vec![7, 7], false)]);
    w.run(1, &verdicts[1], &[":2\r\n", ":4\r\n", ":6\r\n"]);
    w.run(0, &verdicts[0], &[":1\r\n", ":3\r\n", ":5\r\n"]);
    assert_eq!(w.reply_codes(c), ":1 :2 :3 :4 :5 :6");
    assert!(w.is_quiet());
    w.nothing_left();
}

#[test]
fn the_requests_behind_one_that_is_left_out_wait_for_the_next_round() {
    let (mut w, c) = sent(PIPELINE);
    w.stage_both([&[Taken; 3], &[Taken, Conflict, Taken]]);
    assert_eq!([w.run_next(0), w.run_next(1)], [[3, 1]; 2]);
    assert_eq!(w.read(c), OK.repeat(3));
    assert_eq!(stage_of(&w.nodes[0].got[0]).settled, Settled { from: 0, until: 2 });
    assert_eq!(w.stage_both([&[Taken], &[Taken; 2]]), ["5", "46"]);
}

#[test]
fn a_command_is_chosen_whole_and_its_replies_are_merged() {
    let (mut w, c) = sent("DEL @a @b @c");
    w.stage_both([&[Taken], &[Later]]);
    assert_eq!(verdict_of(&w.take(0)), (vec![0, 0], true), "the part is dropped");
    w.stage_both([&[Taken]; 2]);
    let verdicts = [0, 1].map(|node| w.take(node));
    w.run(0, &verdicts[0], &[":2\r\n"]);
    w.run(1, &verdicts[1], &[":1\r\n"]);
    assert_eq!(w.read(c), ":3\r\n");
}

#[test]
fn a_transaction_has_an_item_for_each_command_and_keeps_their_errors() {
    let (mut w, c) = sent("MULTI; INCR @a; MGET @b @a; INCR @b; EXEC");
    let flags = |got: &Got| Vec::from_iter(Item::all_in(stage_of(got).items).map(|item| item.flags));
    assert_eq!(flags(&w.nodes[0].got[0]), [Item::SHARE, Item::SHARE | Item::FOLLOWS | Item::CONTINUES]);
    w.stage_both([&[Taken; 2]; 2]);
    let verdicts = [0, 1].map(|node| w.take(node));
    w.run(0, &verdicts[0], &[":1\r\n", "*1\r\n+a\r\n"]);
    w.run(1, &verdicts[1], &["*1\r\n+b\r\n", "-ERR no\r\n"]);
    assert_eq!(w.reply_codes(c), "+OK +QUEUED +QUEUED +QUEUED *3 :1 *2 +b +a -ERR");
}

#[test]
fn clients_share_the_next_round_which_follows_the_verdict_at_once() {
    let (mut w, _) = sent("MSET @a 1 @b 1");
    for value in [2, 3] {
        let client = w.ordered_client("all");
        w.send_together(client, &format!("MSET @a {value} @b {value}"));
    }
    assert_eq!(w.stage_both([&[Taken]; 2]), ["1", "1"]);
    assert_eq!(w.nodes[0].got[0].head.kind, RequestKind::Round);
    assert_eq!(values(&w.nodes[0].got[1]), "23");
    assert_eq!(stage_of(&w.nodes[0].got[1]).settled.until, 1, "the first round is not settled");
}

#[test]
fn later_input_joins_a_batch_unless_another_request_has_come_between() {
    for (between, expected) in [("SET @a 7", ["579", "68"]), ("KEYS *", ["5", "6"])] {
        let (mut w, c) = sent(PIPELINE);
        w.send_together(c, between);
        w.send_together(c, "SET @b 8; SET @a 9");
        w.stage_both([&[Taken, Taken, Later], &[Taken; 3]]);
        w.run_next(0);
        w.run_next(1);
        assert_eq!([0, 1].map(|node| values(&w.take(node))), expected);
    }
}

#[test]
fn a_request_that_is_unfit_or_keeps_being_left_out_goes_by_itself() {
    for (receipt, rounds) in [(Unfit, 1), (Later, 3)] {
        let (mut w, c) = sent(PIPELINE);
        (0..rounds).for_each(|_| drop(w.stage_both([&[receipt; 3]; 2])));
        let alone = w.take(0);
        assert!(alone.write().is_some() && w.is_quiet());
        w.reply(0, &alone, 11, OK);
        assert_eq!((w.read(c), w.stage_both([&[Taken; 2], &[Taken; 3]])), (OK.into(), ["35".into(), "246".into()]));
    }
}

#[test]
fn what_follows_a_request_that_no_round_takes_goes_to_a_coordinator() {
    let (mut w, c) = sent(&format!("{PIPELINE}; RENAME @a @b; DEL @c"));
    w.stage_both([&[Taken; 3]; 2]);
    w.run_next(0);
    w.run_next(1);
    assert_eq!((w.batch_sizes(), w.read(c)), (vec![2], OK.repeat(8)));
}

#[test]
fn a_late_shard_delays_only_the_requests_that_need_it() {
    let (mut w, c) = sent(PIPELINE);
    let [prompt, late] = [0, 1].map(|node| w.take(node));
    w.acknowledge(0, &prompt, &[Taken; 3]);
    w.tick(19);
    assert!(w.is_quiet());
    w.tick(1);
    assert_eq!((w.run_next(0), w.read(c)), (vec![1, 0], OK.into()));
    assert!(w.take(1).write().is_some(), "it gets no further stage");
    w.acknowledge(1, &late, &[Taken; 3]);
    assert_eq!(verdict_of(&w.take(1)), (vec![0, 0], true));
}

#[test]
fn requests_are_sent_again_only_if_every_shard_has_fenced_their_round() {
    let (mut w, c) = sent(PIPELINE);
    w.stage_both([&[Taken; 3]; 2]);
    w.fence_next(0);
    w.tick(20);
    w.fence_next(0);
    w.fence_next(1);
    assert_eq!(w.stage_both([&[Taken; 3]; 2]), ["135", "246"]);

    w.fence_next(0);
    w.run_next(1);
    w.tick(20);
    assert!(verdict_of(&w.nodes[0].got[0]).1, "the verdict counts");
    w.run_next(0);
    assert_eq!(w.read(c), OK.repeat(6));
    w.nothing_left();
}

#[test]
fn a_verdict_follows_its_shard_to_the_next_leader() {
    let (mut w, c) = sent(PIPELINE);
    w.stage_both([&[Taken; 3]; 2]);
    w.run_next(0);
    w.cut(1);
    w.elect(1, 2);
    w.tick(20);
    let refused = w.take(2);
    w.refuse(2, &refused, RefusalReason::Busy, None);
    w.tick(20);
    assert!(w.nodes[2].got[0].head.generation > refused.head.generation);
    w.run_next(2);
    assert_eq!(w.read(c), OK.repeat(6));
}

#[test]
fn a_silent_shard_leaves_the_outcome_unknown_and_its_round_unsettled() {
    let (mut w, c) = sent(PIPELINE);
    w.stage_both([&[Taken; 3]; 2]);
    w.run_next(0);
    w.outwait_deadline();
    assert_eq!(w.reply_codes(c), "+OK -TIMEOUT +OK -TIMEOUT +OK -TIMEOUT");
    assert_eq!(w.closed, [c]);
    let other = w.ordered_client("all");
    w.send_together(other, PIPELINE);
    assert_eq!(stage_of(&w.take(0)).settled, Settled { from: 2, until: 2 });
}

#[test]
fn a_slow_shard_is_waited_for_and_may_answer_any_copy_of_the_verdict() {
    let (mut w, c) = sent(PIPELINE);
    w.stage_both([&[Taken; 3]; 2]);
    w.run_next(1);
    for _ in 0..100 {
        for node in 0..3 {
            let mut status = w.status(node, 10);
            status.replicas[0].delayed = true;
            w.feed(node, |out| status.put(out));
        }
        w.tick(100);
    }
    assert!(w.nodes[0].got.len() > 1, "the verdict was repeated");
    w.run_next(0);
    assert_eq!(w.read(c), OK.repeat(6));
}

#[test]
fn large_replies_are_acknowledged_without_a_further_round() {
    let (mut w, _) = sent("MULTI; LPOP @a; LPOP @b; EXEC");
    w.stage_both([&[Taken]; 2]);
    let verdicts = [0, 1].map(|node| w.take(node));
    w.run(0, &verdicts[0], &[&format!("+{}\r\n", "x".repeat(70_000))]);
    w.run(1, &verdicts[1], &[OK]);
    w.tick(200);
    assert!(w.take(0).identity().is_some_and(|it| it.low > it.id.sequence) && w.is_quiet());
}

#[test]
fn a_round_outlives_its_client() {
    for is_decided in [false, true] {
        let (mut w, c) = sent(PIPELINE);
        if is_decided {
            w.stage_both([&[Taken; 3]; 2]);
        }
        w.frontend.forget_client(c);
        if !is_decided {
            w.stage_both([&[Taken; 3]; 2]);
        }
        assert_eq!([w.run_next(0), w.run_next(1)], [[if is_decided { 7 } else { 0 }; 2]; 2]);
        assert!(w.is_quiet());
        w.nothing_left();
    }
}

#[test]
fn a_worker_that_keeps_meeting_conflicts_waits_for_its_turn() {
    let (mut w, _) = sent("MSET @a 1 @b 1");
    for _ in 0..8 {
        let client = w.ordered_client("all");
        w.send_together(client, "MSET @a 1 @b 1");
    }
    w.stage_both([&[Conflict]; 2]);
    w.stage_both([&[Conflict; 9]; 2]);
    let asked = w.take(0);
    assert!(RoundRequest::decoded(&asked.body) == Some(RoundRequest::BeginTurn) && w.is_quiet());
    w.reply(0, &asked, 11, "");
    w.stage_both([&[Taken; 9]; 2]);
    assert_eq!(RoundRequest::decoded(&w.nodes[0].got[1].body), Some(RoundRequest::EndTurn));
}
