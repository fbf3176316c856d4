//! Pipelines with script calls that may stray: what is sent at once, and what is sent again if one does.

use super::moves::at;
use super::*;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::script::{FunctionRecord, LibraryRecord, LookupReply, ScriptFlags, Sha, registry_slot};

const PROVEN: &str = "return redis.call('incr', KEYS[1])";
const UNPROVEN: &str = "return redis.call('incr', ARGV[1])";
const LIBRARY: &str =
    "#!lua name=l\nredis.register_function('f', function(_, args) return redis.call('incr', args[1]) end)";
const STRAYED: &str = "@";
const SKIPPED: &str = "@@";

/// A client whose reads go to the leaders, two keys of the first shard, and one of the second.
fn world() -> (World, ClientId, [String; 3]) {
    let mut w = World::new();
    w.tick(1);
    let client = w.client();
    w.read_at_leaders(client);
    (w, client, [key_of(0, 1), key_of(0, 2), key_of(1, 1)])
}

fn registry_reply() -> String {
    let function = FunctionRecord { name: b"f".into(), flags: ScriptFlags::default(), description: None };
    let library = LibraryRecord { source: LIBRARY.as_bytes(), functions: vec![function] }.encode();
    let reply =
        LookupReply { flushed_ms: 0, version: 1, libraries: vec![&library], sources: vec![UNPROVEN.as_bytes()] };
    let mut bytes = Vec::new();
    reply.write(&mut ReplyWriter::new(&mut bytes, false));
    String::from_utf8(bytes).unwrap()
}

impl World {
    /// Answers the requests to the registry, and takes the `N` other requests that the nodes got.
    #[track_caller]
    fn sent<const N: usize>(&mut self) -> [(usize, Got); N] {
        let mut others = Vec::new();
        while let Some(node) = (0..3).find(|node| !self.nodes[*node].got.is_empty()) {
            let got = self.take(node);
            match got.head.slot == Some(registry_slot()) {
                true if got.is_write() => self.reply(node, &got, 1, "+s\r\n"),
                true => self.reply(node, &got, 1, &registry_reply()),
                false => others.push((node, got)),
            }
        }
        others.try_into().unwrap()
    }

    fn answer<const N: usize>(&mut self, sent: &[(usize, Got); N], replies: [&str; N]) {
        sent.iter().zip(replies).for_each(|((node, got), reply)| self.reply(*node, got, 1, reply));
    }

    /// Expects one request at a time, and answers it. `true` stands for a cross-shard transaction.
    #[track_caller]
    fn answer_in_turn(&mut self, turns: &[(bool, &str)]) {
        for (is_cross_shard, reply) in turns {
            let sent = self.sent::<1>();
            assert_eq!(matches!(sent[0].1.head.kind, RequestKind::CrossShard(_)), *is_cross_shard, "before {reply}");
            self.answer(&sent, [reply]);
        }
    }

    fn eval(&mut self, client: ClientId, source: &str, key: &str) {
        self.send(client, &["EVAL", source, "1", key, "other"]);
    }
}

fn sequence((_, got): &(usize, Got)) -> Option<u64> {
    Some(got.identity()?.id.sequence)
}

fn guard((_, got): &(usize, Got)) -> Option<u64> {
    got.write()?.named()?.after
}

#[test]
fn proven_calls_are_pipelined_over_all_shards_from_the_first() {
    let (mut w, c, [a, _, z]) = world();
    [&a, &z, &a].into_iter().for_each(|key| w.eval(c, PROVEN, key));
    w.send(c, &["SET", &z, "1"]);
    assert_eq!(w.sent().each_ref().map(guard), [None; 4]);
}

#[test]
fn each_write_behind_an_unproven_call_is_guarded_by_the_one_before() {
    let (mut w, c, [a, b, _]) = world();
    w.send(c, &["SET", &a, "1"]);
    w.eval(c, UNPROVEN, &a);
    w.send(c, &["SET", &b, "1"]);
    w.eval(c, PROVEN, &b);
    w.send(c, &["GET", &b]);
    let sent = w.sent();
    assert_eq!(sent.each_ref().map(guard), [None, None, sequence(&sent[1]), sequence(&sent[2]), None]);
    w.answer(&sent, [":1\r\n", ":2\r\n", ":3\r\n", ":4\r\n", ":5\r\n"]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n:3\r\n:4\r\n:5\r\n");
    w.nothing_left();
}

#[test]
fn an_unproven_call_is_not_in_flight_with_requests_for_another_shard() {
    let (mut w, c, [a, _, z]) = world();
    w.send(c, &["SET", &z, "1"]);
    w.eval(c, UNPROVEN, &a);
    w.send(c, &["GET", &z]);
    w.answer_in_turn(&[(false, ":1\r\n"), (false, STRAYED), (true, ":2\r\n"), (false, ":3\r\n")]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n:3\r\n");
    w.nothing_left();
}

#[test]
fn every_kind_of_call_is_rerun_before_the_requests_behind_it() {
    let sha = String::from_utf8(Sha::of(UNPROVEN.as_bytes()).hex().into()).unwrap();
    let calls = [("EVAL", UNPROVEN), ("EVALSHA", &sha), ("FCALL", "f")];
    for ((command, callee), is_queued) in calls.into_iter().flat_map(|call| [(call, false), (call, true)]) {
        let (mut w, c, [a, b, _]) = world();
        let call = [command, callee, "1", &a, "other"];
        let requests: &[&[&str]] = if is_queued { &[&["MULTI"], &call, &["EXEC"]] } else { &[&call] };
        requests.iter().for_each(|request| w.send(c, request));
        w.send(c, &["INCR", &b]);
        w.send(c, &["GET", &b]);
        let first = w.sent();
        w.answer(&first, [STRAYED, SKIPPED, "+stale\r\n"]);
        let reply = if is_queued { "*1\r\n:1\r\n" } else { ":1\r\n" };
        w.answer_in_turn(&[(true, reply)]);
        let again = w.sent();
        assert!(sequence(&again[0]) > sequence(&first[1]) && guard(&again[0]).is_none());
        w.answer(&again, [":2\r\n", ":3\r\n"]);
        let queued = if is_queued { "+OK\r\n+QUEUED\r\n" } else { "" };
        assert_eq!(w.read(c), format!("{queued}{reply}:2\r\n:3\r\n"), "{command}");
        w.nothing_left();
    }
}

#[test]
fn a_read_only_call_is_rerun_before_later_reads_and_writes() {
    let (mut w, c, [a, b, _]) = world();
    w.send(c, &["EVAL_RO", UNPROVEN, "1", &a, "other"]);
    w.send(c, &["GET", &b]);
    w.send(c, &["INCR", &b]);
    let [call, read] = w.sent();
    w.answer(&[read, call], ["+stale\r\n", STRAYED]);
    w.answer_in_turn(&[(true, ":1\r\n")]);
    let again = w.sent();
    w.answer(&again, [":2\r\n", ":3\r\n"]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n:3\r\n");
    w.nothing_left();
}

#[test]
fn a_rerun_waits_for_earlier_requests_that_are_retried() {
    let (mut w, c, [a, b, _]) = world();
    w.send(c, &["INCR", &b]);
    w.eval(c, UNPROVEN, &a);
    let [write, call] = w.sent();
    w.refuse(0, &write.1, RefusalReason::Dropped, None);
    w.answer(&[call], [STRAYED]);
    w.answer_in_turn(&[(false, ":1\r\n"), (true, ":2\r\n")]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n");
    w.nothing_left();
}

#[test]
fn a_new_leader_gets_the_same_guards() {
    let (mut w, c, [a, b, _]) = world();
    w.eval(c, UNPROVEN, &a);
    w.send(c, &["INCR", &b]);
    let first = w.sent::<2>();
    w.elect(0, 2);
    let again = w.sent();
    assert_eq!((again[1].0, guard(&again[1]), sequence(&again[1])), (2, sequence(&first[0]), sequence(&first[1])));
    w.answer(&again, [STRAYED, SKIPPED]);
    w.answer_in_turn(&[(true, ":1\r\n"), (false, ":2\r\n")]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n");
    w.nothing_left();
}

#[test]
fn a_write_that_may_have_been_skipped_guards_later_ones_after_its_call_is_answered() {
    let (mut w, c, [a, b, _]) = world();
    w.eval(c, UNPROVEN, &a);
    w.send(c, &["INCR", &b]);
    let [call, write] = w.sent();
    w.answer(&[call], [":1\r\n"]);
    w.send(c, &["DECR", &b]);
    let [later] = w.sent();
    assert_eq!(guard(&later), sequence(&write));
    w.answer(&[write, later], [SKIPPED; 2]);
    let again = w.sent();
    w.answer(&again, [":2\r\n", ":3\r\n"]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n:3\r\n");
    w.nothing_left();
}

#[test]
fn a_move_that_divides_the_pipeline_makes_it_run_one_by_one() {
    let (mut w, c, [a, b, _]) = world();
    w.eval(c, UNPROVEN, &a);
    w.send(c, &["INCR", &b]);
    let [call, write] = w.sent();
    w.redirect(0, &call.1, Some(at(&a, 2, 9)));
    w.answer(&[write], [SKIPPED]);
    w.answer_in_turn(&[(false, STRAYED), (true, ":1\r\n"), (false, ":2\r\n")]);
    assert_eq!(w.read(c), ":1\r\n:2\r\n");
    w.nothing_left();
}

#[test]
fn a_pipeline_for_one_slot_follows_it_as_a_whole() {
    let (mut w, c, [a, ..]) = world();
    (0..2).for_each(|_| w.eval(c, UNPROVEN, &a));
    w.sent::<2>().iter().for_each(|(node, got)| w.redirect(*node, got, Some(at(&a, 2, 9))));
    let again = w.sent::<2>();
    assert_eq!((again[1].0, guard(&again[1])), (1, sequence(&again[0])));
}

#[test]
fn a_script_that_keeps_straying_takes_locks_from_the_start_until_it_stops() {
    let (mut w, c, [a, ..]) = world();
    let mut call = |turns: &[(bool, &str)]| {
        w.eval(c, UNPROVEN, &a);
        w.answer_in_turn(turns);
    };
    (0..4).for_each(|_| call(&[(false, STRAYED), (true, ":1\r\n")]));
    (4..32).for_each(|_| call(&[(true, ":1\r\n")]));
    (0..2).for_each(|_| call(&[(false, ":1\r\n")]));
}
