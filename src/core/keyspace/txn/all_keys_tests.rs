//! Commands that use keys without naming them, and large values, under locks. One keyspace stands in for three shards, and a keyspace that
//! runs the same commands without locks gives the expected replies.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::tests::{apply, read, tick, whole};
use super::super::{Entry, ReadAt};
use super::*;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{NEEDS_LOCKS, SlotList};
use crate::protocol::resp::reply_scan::{bulk, elements};
use crate::protocol::resp::request::request_of;
use crate::protocol::script::{CallHead, Sha};
use crate::topology::{Epoch, EvictionPolicy, Level, Selection, Term};

const NOW: u64 = 1_000_000;

type Owner = fn(Slot) -> ShardId;

/// Each shard has one range of slots.
fn by_range(slot: Slot) -> ShardId {
    ShardId(slot.index() as u64 / 5462)
}

/// Neighboring slots are in different shards, and so are the keys `a`, `b` and `c`.
fn by_turns(slot: Slot) -> ShardId {
    ShardId(slot.index() as u64 % 3)
}

fn filled(lines: &str) -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    lines.split("; ").for_each(|line| drop(apply(&mut keyspace, NOW, line)));
    keyspace
}

fn numbered(count: usize) -> Keyspace {
    filled(&(0..count).fold("MSET".to_owned(), |line, number| format!("{line} key:{number} v")))
}

fn request(line: &str) -> Vec<u8> {
    request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

fn call(source: &str, read_only: bool) -> Vec<u8> {
    let (asked, mut spans, mut call) = (request("EVAL - 1 a"), Vec::new(), Vec::new());
    parse_array(&asked, &mut spans).unwrap();
    let (sha, source) = (Sha::of(source.as_bytes()), Some(source.as_bytes()));
    CallHead { sha, source, read_only, may_lock: true, ..CallHead::default() }
        .write(Args::new(&asked, &spans), &mut call);
    call
}

fn body_of(lines: &str) -> Vec<u8> {
    let mut body = Vec::new();
    transaction::put(&mut body, std::iter::empty(), &lines.split("; ").flat_map(request).collect::<Vec<_>>());
    body
}

/// The outcome of a request under locks.
struct Outcome {
    reply: String,
    rounds: usize,
    patience: Duration,
}

fn coordinate(keyspace: &mut Keyspace, owner: Owner, body: Vec<u8>, is_transaction: bool) -> Outcome {
    let log = |keyspace: &mut Keyspace, step: TxnStep<'_>| {
        keyspace
            .apply(&Entry::CrossShard { time: keyspace.log_time(), step: &step.encoded() }, &mut Vec::new())
            .unwrap();
    };
    let (body, selection, slots) = (body.into(), Selection::DEFAULT, vec![Slot::of_key(b"a")]);
    let start = ExecutionStart { body, is_transaction, selection, resp3: false, slots, seed: 7, date_us: 0 };
    let mut execution = Execution::new(vec![start], &owner);
    let (mut scratch, mut trials, mut patience) = (ScratchKeyspace::default(), Vec::new(), Duration::ZERO);
    for rounds in 0..1000 {
        let replies = execution.run(keyspace, &owner);
        for part in 0..execution.parts().len() {
            if part == trials.len() {
                let lock = keyspace.ledger().last_lock() + 1;
                let name = LockName { coordinator: ShardId(0), term: Term(1), attempt: lock, part: 0 };
                log(
                    keyspace,
                    TxnStep::Lock { lock, name, slots: SlotList::new(&execution.parts()[part].slots, &mut Vec::new()) },
                );
                trials.push((lock, keyspace.trial(lock, u64::MAX).unwrap()));
                execution.take_answers(part, None, &[]);
            }
            while !execution.parts()[part].untried().is_empty() {
                let (operations, mut answers) = (execution.parts()[part].untried(), Vec::new());
                patience = patience.max(execution.patience());
                scratch.try_all(keyspace, &mut trials[part].1, operations, &mut answers);
                execution.take_answers(part, None, &answers);
            }
        }
        if let Some(mut replies) = replies {
            for (part, (lock, _)) in trials.into_iter().enumerate() {
                log(keyspace, TxnStep::Finish { lock, work: &execution.work(part) });
            }
            return Outcome { reply: String::from_utf8(replies.remove(0)).unwrap(), rounds, patience };
        }
    }
    panic!("the request does not end");
}

fn exec(keyspace: &mut Keyspace, owner: Owner, lines: &str) -> String {
    coordinate(keyspace, owner, body_of(lines), true).reply
}

fn exec_in_one_shard(keyspace: &mut Keyspace, lines: &str) -> String {
    let (time, selection, mut out) = (LogTime(NOW), Selection::DEFAULT, Vec::new());
    let entry = Entry::Exec { time, seed: 1, resp3: false, identity: None, seen: 0, selection, body: &body_of(lines) };
    keyspace.apply(&entry, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

fn sorted_lines(reply: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = reply.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn commands_over_all_keys_see_the_writes_before_them() {
    let [mut locked, mut plain] = [40; 2].map(numbered);
    for lines in [
        "DBSIZE; SET a 1; DEL key:1 key:2; DBSIZE; KEYS key:?; FLUSHDB NOW; KEYS nothing",
        "SELECT 1; SET b 1; SELECT 0; SET c 1; FLUSHDB; SET d 1; KEYS *; RANDOMKEY; SELECT 1; DBSIZE",
        "SELECT 1; FLUSHALL ASYNC; DBSIZE; SELECT 0; RANDOMKEY; SCAN 0; SCAN x; SCAN 0 COUNT 0",
    ] {
        let (got, expected) = (exec(&mut locked, by_turns, lines), exec_in_one_shard(&mut plain, lines));
        assert_eq!(sorted_lines(&got), sorted_lines(&expected), "{lines}");
        assert_eq!(read(&locked, NOW, "KEYS *"), read(&plain, NOW, "KEYS *"), "{lines}");
    }
}

#[test]
fn a_flush_spares_what_other_locks_wrote_after_it() {
    let mut keyspace = numbered(20);
    exec(&mut keyspace, by_range, "SET a old; FLUSHALL; MSET a 1 b 2 c 3");
    assert_eq!(read(&keyspace, NOW, "EXISTS a b c"), ":3\r\n");
    assert_eq!(read(&keyspace, NOW, "DBSIZE"), ":3\r\n");
}

#[test]
fn pages_and_cursors_are_those_of_an_ordinary_scan() {
    let mut keyspace = numbered(60);
    apply(&mut keyspace, NOW, "MSET {t}1 v {t}2 v {t}3 v {t}4 v {t}5 v");
    apply(&mut keyspace, NOW, "SADD set m");
    apply(&mut keyspace, NOW, "PEXPIRE key:11 5");
    tick(&mut keyspace, NOW + 10);
    for options in ["COUNT 3", "COUNT 25 MATCH key:1*", "TYPE set", "COUNT 100000"] {
        let (mut cursor, mut lines, mut pages) = ("0".to_owned(), Vec::new(), Vec::new());
        while pages.is_empty() || cursor != "0" {
            lines.push(format!("SCAN {cursor} {options}"));
            pages.push(read(&keyspace, NOW + 10, &lines[pages.len()]));
            cursor = pages[pages.len() - 1].lines().nth(2).unwrap().to_owned();
        }
        // Backward, so that the pages do not grow.
        lines.reverse();
        pages.reverse();
        for owner in [by_range, by_turns] {
            let expected = format!("*{}\r\n{}", pages.len(), pages.concat());
            assert_eq!(exec(&mut keyspace, owner, &lines.join("; ")), expected, "{options}");
        }
    }
}

#[test]
fn a_script_that_scans_everything_needs_few_rounds() {
    let mut keyspace = numbered(3000);
    let script = "local cursor, count = '0', 0 repeat local page = redis.call('scan', cursor, 'match', 'key:*0') cursor = page[1] \
        for _, key in ipairs(page[2]) do count = count + redis.call('del', key) end until cursor == '0' return count";
    let outcome = coordinate(&mut keyspace, by_range, call(script, false), false);
    assert_eq!((&outcome.reply[..], &read(&keyspace, NOW, "DBSIZE")[..]), (":300\r\n", ":2700\r\n"));
    assert!(outcome.rounds < 150, "{} rounds for 300 pages", outcome.rounds);
}

#[test]
fn the_pages_of_a_script_keep_growing_across_shards() {
    let mut keyspace = numbered(8000);
    let script = "local cursor, count, pages = '0', 0, 0 repeat local page = redis.call('scan', cursor) \
        cursor, count, pages = page[1], count + #page[2], pages + 1 until cursor == '0' return {count, pages <= 16 + 20}";
    let by_sixteenths = |slot: Slot| ShardId(1 + slot.index() as u64 / 1024);
    assert_eq!(coordinate(&mut keyspace, by_sixteenths, call(script, true), false).reply, "*2\r\n:8000\r\n:1\r\n");
}

#[test]
fn a_random_key_is_any_live_key_of_any_shard() {
    let mut keyspace = filled("MSET a 1 b 2 c 3; SET d 4 PX 5; SET e 5 PX 5");
    tick(&mut keyspace, NOW + 10);
    let reply = exec(&mut keyspace, by_range, &["RANDOMKEY"; 40].join("; "));
    let drawn: BTreeSet<_> = elements(reply.as_bytes()).into_iter().map(bulk).collect();
    assert_eq!(drawn, [b"a", b"b", b"c"].map(|key| Some(&key[..])).into());
}

#[test]
fn a_script_asks_for_locks_unless_its_shard_has_all_keys() {
    let mut keyspace = Keyspace::new(1);
    keyspace.own(Slot::of_key(b"a"), Epoch(1));
    keyspace.rise(Level::NEWEST);
    for (command, writes) in
        [("'keys', '*'", false), ("'randomkey'", false), ("'sort_ro', 'a', 'by', '*'", false), ("'flushall'", true)]
    {
        let (request, mut spans, mut out) = (call(&format!("redis.pcall({command})"), !writes), Vec::new(), Vec::new());
        let (time, selection) = (LogTime(NOW), Selection::DEFAULT);
        if writes {
            let entry =
                Entry::Write { time, seed: 1, resp3: false, identity: None, seen: 0, selection, request: &request };
            keyspace.apply(&entry, &mut out).unwrap();
        } else {
            parse_array(&request, &mut spans).unwrap();
            keyspace.read(Args::new(&request, &spans), ReadAt::new(time, selection), &mut out);
        }
        assert_eq!(out, NEEDS_LOCKS, "{command}");
    }
}

#[test]
fn sort_finds_its_weights_and_values_in_any_shard() {
    let data = "RPUSH a 3 1 2 1 9; SADD s 10 2 1 x; ZADD z 1 3 2 1 3 2; MSET w1 30 w2 20 w3 10 wx nan n1 one n3 three; \
        HSET h1 f b; HSET h2 f c; HSET h3 f a; LPUSH n2 other; SET d old EX 9";
    let [mut locked, mut plain] = [data; 2].map(filled);
    for lines in [
        "SORT a BY w* GET # GET n* GET h*->f GET const; SORT_RO a BY h*->f ALPHA DESC LIMIT 1 3",
        "SORT a GET n* DESC LIMIT 0 2; SORT s ALPHA GET n*; SORT z BY nosort DESC LIMIT 0 2 GET n*",
        "SORT s BY w*; SORT s GET n*; SORT w1 BY w*; SORT none BY w*; SORT a BY w* WRONG; SORT_RO a BY w* STORE d",
        "SET w9 -1; SORT a BY w* GET n* GET # STORE d; LRANGE d 0 -1; TTL d; OBJECT ENCODING d",
        "SORT s BY nosort GET # GET n* STORE s; LRANGE s 0 -1; SORT none BY w* STORE d; EXISTS d",
    ] {
        assert_eq!(exec(&mut locked, by_turns, lines), exec_in_one_shard(&mut plain, lines), "{lines}");
    }
    assert_eq!(read(&locked, NOW, "LRANGE s 0 -1"), read(&plain, NOW, "LRANGE s 0 -1"));
}

#[test]
fn sort_refuses_too_many_lookups_before_it_makes_any() {
    let mut keyspace = filled(&format!("RPUSH a{}", " 1".repeat(2001)));
    let mut sort =
        |limit| coordinate(&mut keyspace, by_range, request(&format!("SORT a{limit}{}", " GET *".repeat(100))), false);
    let refused = sort("");
    assert!(refused.reply.starts_with("-ERR SORT would look up more than") && refused.rounds == 1, "{}", refused.reply);
    assert!(sort(" LIMIT 0 5").reply.starts_with("*500\r\n"));
    let line = format!("SORT a GET *{}", " GET # GET constant".repeat(50));
    assert!(coordinate(&mut keyspace, by_range, request(&line), false).reply.starts_with("-ERR SORT would look up"));
}

#[test]
fn a_script_gets_an_unsorted_set_in_a_defined_order() {
    let mut keyspace = filled("SADD s d b c a");
    let script = "return table.concat(redis.call('sort', 's', 'by', 'nosort'))";
    assert_eq!(coordinate(&mut keyspace, by_turns, call(script, false), false).reply, "$4\r\nabcd\r\n");
}

#[test]
fn participants_get_more_time_for_large_values() {
    let mut keyspace = filled("SET a v; SETRANGE b 3000000 v");
    for (line, expected_ms) in [("RENAME a c", 0..1), ("RENAME b a", 150..1000)] {
        let Outcome { reply, rounds, patience } = coordinate(&mut keyspace, by_turns, request(line), false);
        assert!(expected_ms.contains(&patience.as_millis()), "{line}: {patience:?}, {rounds} rounds, {reply}");
    }
    assert_eq!(read(&keyspace, NOW, "STRLEN a"), ":3000001\r\n");
}

#[test]
fn a_transaction_over_50000_keys_takes_one_batch() {
    let (mut keyspace, lines) = (numbered(1), Vec::from_iter((0..50_000).map(|number| format!("INCR n:{number}"))));
    let outcome = coordinate(&mut keyspace, by_range, body_of(&lines.join("; ")), true);
    assert!(outcome.reply == format!("*50000\r\n{}", ":1\r\n".repeat(50_000)), "{:.200}", outcome.reply);
    assert_eq!((outcome.rounds, &read(&keyspace, NOW, "DBSIZE")[..]), (1, ":50001\r\n"));
}

#[test]
fn a_transaction_with_too_many_keys_is_refused_before_it_is_prepared() {
    let (mut keyspace, keys) = (numbered(1), " a b".repeat(super::parts::OPERATIONS_MAX / 2));
    let outcome = coordinate(&mut keyspace, by_turns, body_of(&format!("SET a 1; EXISTS{keys}")), true);
    assert!(outcome.reply.starts_with("-EXECABORT") && outcome.reply.contains("at most 250000"), "{}", outcome.reply);
    assert_eq!((outcome.rounds, &read(&keyspace, NOW, "GET a")[..]), (1, "$-1\r\n"));
}

#[test]
fn sets_of_300000_members_are_combined_and_renamed() {
    let members = |from: usize| (from..from + 300_000).fold(String::new(), |all, it| all + &format!(" member:{it}"));
    let mut keyspace = filled(&format!("SADD a{}; SADD b{}", members(0), members(100_000)));
    for (line, start) in [("SINTER a b", "*200000"), ("SUNIONSTORE c a b", ":400000"), ("RENAME c b", "+OK")] {
        let reply = coordinate(&mut keyspace, by_turns, request(line), false).reply;
        assert_eq!(reply.lines().next(), Some(start), "{line}");
    }
    assert_eq!(read(&keyspace, NOW, "SCARD b"), ":400000\r\n");
}

#[test]
fn a_key_that_another_shard_reads_counts_as_used_on_all_replicas() {
    let data = "SADD a m; SADD b m; MSET c v wm 1 {c}idle v";
    let [mut leader, mut follower] = [data; 2].map(filled);
    for keyspace in [&mut leader, &mut follower] {
        keyspace.set_policy(EvictionPolicy::AllkeysLru);
        tick(keyspace, NOW + 60_000);
    }
    exec(&mut leader, by_range, "SUNIONSTORE d a b; SET {c}new v; GET c; SORT a BY w*");
    follower.merge_reads(&leader.take_reads().unwrap(), LogTime(NOW + 60_000));
    for keyspace in [leader, follower] {
        let idle = |key| read(&keyspace, NOW + 60_000, &format!("OBJECT IDLETIME {key}"));
        assert_eq!(["a", "b", "c", "wm", "{c}idle"].map(idle).concat(), ":0\r\n:0\r\n:0\r\n:0\r\n:60\r\n");
    }
}
