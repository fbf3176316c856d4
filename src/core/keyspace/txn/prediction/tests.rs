//! Scripts and groups over three shards give the same replies and data as on one shard, and take few rounds.

use std::time::Duration;

use super::super::tests::{Executed, complete, execute, execute_reclaiming, lock};
use super::super::{Execution, ExecutionStart, Experience, ScratchKeyspace};
use crate::keyspace::tests::{apply, read, tick, whole};
use crate::keyspace::{Entry, Keyspace};
use crate::protocol::internal::transaction;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::script::{CallHead, Sha, Shortage};
use crate::random::Random;
use crate::topology::{Database, Level, LogTime, Selection, ShardId, Slot};

const NOW: u64 = 1000;

fn owner(slot: Slot) -> ShardId {
    ShardId(1 + u64::from(slot.number() % 3))
}

fn command(line: &str) -> Vec<u8> {
    request_of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn start(body: Vec<u8>, is_transaction: bool, keys: &[&str]) -> ExecutionStart {
    let (slots, selection) = (keys.iter().map(|key| Slot::of_key(key.as_bytes())).collect(), Selection::DEFAULT);
    ExecutionStart { body: body.into(), is_transaction, selection, resp3: false, slots, seed: 7, date_us: 0 }
}

/// A call of a script, in which `r` stands for `redis.call`.
fn call(source: &str, keys: &[&str]) -> Vec<u8> {
    let (source, count) = (format!("local r = redis.call {source}"), keys.len().to_string());
    let words: Vec<&[u8]> = ["EVAL", "", &count].into_iter().chain(keys.iter().copied()).map(str::as_bytes).collect();
    let (asked, mut spans, mut call) = (request_of(&words), Vec::new(), Vec::new());
    parse_array(&asked, &mut spans).unwrap();
    let head = CallHead { sha: Sha::of(source.as_bytes()), source: Some(source.as_bytes()), ..CallHead::default() };
    head.write(Args::new(&asked, &spans), &mut call);
    call
}

fn script(source: &str, keys: &[&str]) -> ExecutionStart {
    start(call(source, keys), false, keys)
}

fn multi(watched: &[(&str, u64)], requests: &[Vec<u8>], keys: &[&str]) -> ExecutionStart {
    let (mut body, watched) = (Vec::new(), watched.iter().map(|(key, at)| (Database::FIRST, key.as_bytes(), *at)));
    transaction::put(&mut body, watched, &requests.concat());
    start(body, true, keys)
}

fn shown(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).replace("\r\n", " ").trim_end().to_owned()
}

/// Applies a request as one shard does.
fn alone(keyspace: &mut Keyspace, start: &ExecutionStart) -> String {
    let (time, selection, body, mut out) = (LogTime(NOW), Selection::DEFAULT, &start.body[..], Vec::new());
    let entry = if start.is_transaction {
        Entry::Exec { time, seed: 1, resp3: false, identity: None, seen: 0, selection, body }
    } else {
        Entry::Write { time, seed: 1, resp3: false, identity: None, seen: 0, selection, request: body }
    };
    keyspace.apply(&entry, &mut out).unwrap();
    // A script has more memory in one shard.
    shown(&out).replace("more than 256 MiB of memory", "more than 64 MiB of memory")
}

/// The same data twice: for one shard, and for three.
struct Pair {
    one: Keyspace,
    three: Keyspace,
}

impl Pair {
    fn at(level: Level, setup: &str) -> Self {
        let [one, three] = [(); 2].map(|()| {
            let mut keyspace = whole();
            keyspace.rise(level);
            tick(&mut keyspace, NOW);
            assert_eq!(alone(&mut keyspace, &script(setup, &["a"])), "$-1");
            keyspace
        });
        Self { one, three }
    }

    fn new(setup: &str) -> Self {
        Self::at(Level::NEWEST, setup)
    }

    /// Executes a group on both sides, except its deferred members, and compares the replies.
    #[track_caller]
    fn group(&mut self, members: &[ExecutionStart]) -> Executed {
        let executed = execute(&mut self.three, members.to_vec(), &owner);
        assert!(executed.replies.len() == members.len() && !executed.replies[0].is_empty());
        for (member, reply) in members.iter().zip(&executed.replies).filter(|(_, reply)| !reply.is_empty()) {
            assert_eq!(shown(reply), alone(&mut self.one, member), "{}", shown(&member.body));
        }
        assert_eq!(read(&self.three, NOW, "DBSIZE"), read(&self.one, NOW, "DBSIZE"));
        executed
    }

    #[track_caller]
    fn script(&mut self, source: &str) -> Executed {
        self.group(&[script(source, &["a"])])
    }

    /// Runs a script that must not fail, within a number of rounds.
    #[track_caller]
    fn within(&mut self, rounds: u32, source: &str) -> Executed {
        let executed = self.script(source);
        assert_ne!(executed.replies[0][0], b'-', "{}", shown(&executed.replies[0]));
        assert!(executed.rounds <= rounds, "{} rounds: {source}", executed.rounds);
        executed
    }

    #[track_caller]
    fn compare(&self, line: &str) {
        assert_eq!(read(&self.three, NOW, line), read(&self.one, NOW, line), "{line}");
    }
}

#[test]
fn a_short_script_takes_one_round_or_two() {
    let mut pair = Pair::new("r('SET', 'a', 10)");
    let independent = script("r('INCR', KEYS[1]) r('LPUSH', KEYS[2], 1) return r('GET', KEYS[1])", &["a", "b"]);
    assert_eq!(pair.group(&[independent]).rounds, 1);
    let dependent = script("r('SET', KEYS[2], r('GET', KEYS[1]) + 1) return r('INCR', KEYS[1])", &["a", "b"]);
    let executed = pair.group(&[dependent]);
    assert_eq!((executed.rounds, executed.locked_slots), (2, 2));
    pair.compare("MGET a b");
}

/// The shape of BullMQ's `moveToFinished`: checks that end the script, and then the next job of a list.
#[test]
fn experience_saves_rounds_and_changes_no_result() {
    let source = "if r('EXISTS', 'job' .. KEYS[2]) == 0 then return -1 end \
                  if r('HGET', 'job' .. KEYS[2], 'state') ~= 'new' then return -2 end \
                  if r('SREM', 'open', KEYS[2]) == 0 then return -3 end \
                  return r('HINCRBY', 'job' .. r('RPOP', KEYS[1]), 'tries', 1)";
    let mut pair = Pair::new(
        "for i = 1, 50 do r('HSET', 'job' .. i, 'state', 'new') r('SADD', 'open', i) r('LPUSH', 'wait', i) end",
    );
    let experience = Experience::default();
    let mut rounds_of = |jobs: [u32; 3]| {
        let members = jobs.map(|job| script(source, &["wait", &job.to_string()]));
        let mut execution = Execution::new(members.to_vec(), &owner);
        execution.draw_on(&experience);
        let executed = complete(&mut pair.three, execution, &owner, usize::MAX);
        for (member, reply) in members.iter().zip(&executed.replies) {
            assert_eq!(shown(reply), alone(&mut pair.one, member));
        }
        executed.rounds
    };
    let rounds = [[1, 2, 3], [4, 5, 6], [7, 8, 9]].map(&mut rounds_of);
    assert!(rounds[0] >= 5 && rounds[2] <= 3, "{rounds:?}");
    // Now each check fails for one member, against all experience.
    rounds_of([99, 1, 10]);
    for line in ["LRANGE wait 0 -1", "SCARD open", "HGET job10 tries", "HGET job11 tries", "DBSIZE"] {
        pair.compare(line);
    }
}

#[test]
fn experience_never_names_the_keys_of_an_earlier_attempt() {
    let mut pair = Pair::new("r('SADD', 'a', 1) r('SADD', 'b', 1)");
    let experience = Experience::default();
    for target in ["out1", "out1", "out1", "out2", "out3"] {
        let member = script("return r('SINTERSTORE', KEYS[3], KEYS[1], KEYS[2])", &["a", "b", target]);
        let mut execution = Execution::new(vec![member], &|slot| ShardId(slot.number().into()));
        execution.draw_on(&experience);
        let executed = complete(&mut pair.three, execution, &|slot| ShardId(slot.number().into()), usize::MAX);
        assert_eq!(shown(&executed.replies[0]), ":1", "{target}");
    }
}

#[test]
fn ten_thousand_calls_take_few_rounds_and_little_more_work_than_on_one_shard() {
    let mut pair = Pair::new("for i = 1, 10000 do r('SET', 'k' .. i, i) end");
    for source in [
        "local sum = 0 for i = 1, 10000 do sum = sum + r('GET', 'k' .. i) end return sum",
        "for i = 1, 5000 do r('SET', 'k' .. i + 1, r('GET', 'k' .. i) + 2) end return r('GET', 'k5001')",
        "for i = 1, 5000 do r('HSET', 'job' .. r('INCR', 'id'), 'n', i) end return r('HGET', 'job77', 'n')",
    ] {
        let steps = |pair: &Pair| [&pair.one, &pair.three].map(|it| it.script_counts().steps);
        let (before, executed, after) = (steps(&pair), pair.within(12, source), steps(&pair));
        assert!(executed.round_trips <= 20, "{} round trips: {source}", executed.round_trips);
        assert!(after[1] - before[1] < 5 * (after[0] - before[0]), "{before:?} {after:?}: {source}");
    }
    assert_eq!(pair.three.script_counts().runs, pair.one.script_counts().runs, "speculative runs do not count");
}

/// The calls of BullMQ's `clean`, `drain` and `retryJobs`.
#[test]
fn a_job_queue_is_cleaned_in_few_rounds() {
    let mut pair = Pair::new(
        "for i = 1, 6000 do r('HSET', 'q:' .. i, 'timestamp', i % 7, 'data', '{}') r('ZADD', 'done', i, i) \
         r('LPUSH', 'wait', i) if i % 50 == 0 then r('HSET', 'q:' .. i, 'deid', i) r('SET', 'de:' .. i, i) end end",
    );
    pair.within(
        6,
        "local jobs = r('ZRANGEBYSCORE', 'done', 0, 3000) \
         for _, id in ipairs(jobs) do r('HDEL', 'q:' .. id, 'data') r('XADD', 'events', id .. '-1', 'job', id) end \
         r('ZREM', 'done', unpack(jobs)) return r('XLEN', 'events')",
    );
    let executed = pair.within(
        10,
        "local jobs, n = r('LRANGE', 'wait', 0, -1), 0 \
         for i, id in ipairs(jobs) do local key = 'q:' .. id \
           if r('EXISTS', key .. ':lock') == 0 and not r('HGET', key, 'rjk') then \
             local stamp = r('HMGET', key, 'finishedOn', 'timestamp')[2] \
             if not stamp or stamp <= '4' then \
               r('LSET', 'wait', i - 1, '') local de = r('HGET', key, 'deid') \
               if de and r('GET', 'de:' .. de) == id then r('DEL', 'de:' .. de) end \
               r('DEL', key, key .. ':logs', key .. ':dependencies') n = n + 1 \
         end end end r('LREM', 'wait', 0, '') return n",
    );
    assert!(executed.round_trips <= 30, "{}", executed.round_trips);
    pair.compare("LRANGE wait 0 -1");
}

#[test]
fn pops_from_a_large_value_decide_the_next_keys_in_few_rounds() {
    let mut pair =
        Pair::new("for i = 1, 20000 do r('RPUSH', 'list', i) r('SADD', 'set', i) end r('RPUSH', 'short', 1, 2, 3)");
    pair.within(10, "for i = 1, 1000 do r('INCR', 'job' .. r('RPOP', 'list')) end return r('LLEN', 'list')");
    pair.within(12, "for i = 1, 1000 do r('INCR', 'job' .. r('RPOPLPUSH', 'list', 'b')) end return r('LLEN', 'b')");
    pair.within(10, "for i = 1, 1000 do r('SADD', 'to', r('SPOP', 'set')) end return r('SCARD', 'to')");
    let executed =
        pair.within(5, "while true do local id = r('RPOP', 'short') if not id then break end r('DEL', id) end");
    assert!(executed.locked_slots < 10, "a wrong guess locks little");
}

#[test]
fn small_intersections_do_not_fetch_their_large_operand() {
    let mut pair = Pair::new(
        "for i = 1, 20000 do r('ZADD', 'board', i, i) end for i = 1, 320 do r('SADD', 'friends' .. i % 16, i) end",
    );
    let members = (0..16).map(|at| {
        let keys = [&format!("out{at}"), &format!("friends{at}"), "board"];
        start(command(&format!("ZINTERSTORE {} 2 {} board", keys[0], keys[1])), false, &keys)
    });
    let executed = pair.group(&Vec::from_iter(members));
    assert!(executed.answer_bytes < 100_000, "{} bytes", executed.answer_bytes);
}

#[test]
fn a_linked_list_is_fetched_in_bulk() {
    let mut pair = Pair::new(
        "local n = 1 for i = 1, 10000 do local next = n * 48271 % 2147483647 \
         r('HSET', 'node:' .. n, 'next', next) r('HSET', 'links', n, next) n = next end",
    );
    pair.within(
        25,
        "local n, hops = 1, 0 while n do n, hops = r('HGET', 'node:' .. n, 'next'), hops + 1 end return hops",
    );
    pair.within(10, "local n, hops = 1, 0 while n do n, hops = r('HGET', 'links', n), hops + 1 end return hops");
    pair.within(
        30,
        "local n = 1 while n do local key = 'node:' .. n n = r('HGET', key, 'next') \
         if r('EXISTS', key .. ':lock') == 0 then r('DEL', key) r('INCR', 'count') end end return r('GET', 'count')",
    );
}

#[test]
fn many_moved_values_are_batched_while_their_guesses_are_right() {
    let mut pair = Pair::new("for i = 1, 2000 do r('SET', 'k' .. i, string.rep('v', 2000) .. i) end");
    pair.within(50, "for i = 1, 2000 do r('RENAME', 'k' .. i, 'to' .. i) end");
}

#[test]
fn commands_on_two_shards_are_batched_too() {
    let mut pair = Pair::new("for i = 1, 500 do r('SET', 'k' .. i, i) r('RPUSH', 'l' .. i, i) end");
    pair.within(14, "for i = 1, 500 do r('RENAME', 'k' .. i, 'to' .. i) end return r('MGET', 'k9', 'to9')");
    let keys: Vec<String> = (1..=500).flat_map(|i| [format!("l{i}"), format!("m{i}")]).collect();
    let moves: Vec<_> = keys.chunks(2).map(|it| command(&format!("RPOPLPUSH {} {}", it[0], it[1]))).collect();
    let rounds = pair.group(&[multi(&[], &moves, &keys.iter().map(String::as_str).collect::<Vec<_>>())]).rounds;
    assert!(rounds <= 5, "{rounds}");
    pair.compare("LRANGE m77 0 -1");
}

#[test]
fn errors_and_endless_loops_on_wrong_guesses_have_no_effect() {
    let mut pair = Pair::new("r('SET', 'a', 1) r('LPUSH', 'b', 1)");
    pair.within(3, "if not r('GET', 'a') then r('SET', 'a', 'wrong') while true do end end return r('INCR', 'a')");
    pair.within(3, "if not r('GET', 'a') then r('DEL', 'a') error('absent') end return r('GET', 'a')");
    pair.within(4, "local n = redis.pcall('INCR', 'b') if type(n) == 'table' then r('SET', 'c', n.err) end");
    assert!(shown(&pair.script("r('INCR', 'a') r('INCR', 'b') r('INCR', 'a')").replies[0]).contains("WRONGTYPE"));
    pair.compare("MGET a c");
    assert_eq!(pair.three.script_counts().over_budget, 0);
}

#[test]
fn a_script_has_the_step_budget_of_one_shard() {
    let mut pair = Pair::new("for i = 1, 5000 do r('SADD', 'set', 'm' .. i) end r('SET', 'a', 'a')");
    pair.within(20, "for i = 1, 9000000 do end local key = 'a' for i = 1, 3 do key = r('GET', key) end return key");
    for source in [
        "while true do r('SUNIONSTORE', '{set}2', 'set', 'set') end",
        "r('SET', 'b', 1) return r('SRANDMEMBER', 'set', -100000000)",
    ] {
        let executed = pair.script(source);
        assert!(shown(&executed.replies[0]).contains("too long") && executed.rounds <= 10, "{}", executed.rounds);
    }
}

#[test]
fn large_values_pass_in_pieces() {
    let mut pair = Pair::new("for i = 1, 24 do r('SETRANGE', '{k}' .. i, 999999, 'x') end");
    let executed = pair.within(5, "local n = 0 for i = 1, 24 do n = n + #r('GET', '{k}' .. i) end return n");
    assert!(executed.round_trips >= 12, "no message holds them all");
}

#[test]
fn a_group_on_one_key_takes_two_rounds() {
    let source = "local left = tonumber(r('GET', KEYS[1])) if left < 1 then return 'sold out' end \
                  r('SET', KEYS[1], left - 1) return r('RPUSH', KEYS[2], left)";
    let (mut pair, carts) = (Pair::new("r('SET', 'hot', 50)"), (0..64).map(|n| format!("cart{n}")).collect::<Vec<_>>());
    let executed = pair.group(&carts.iter().map(|cart| script(source, &["hot", cart])).collect::<Vec<_>>());
    assert_eq!((executed.rounds, shown(&executed.replies[63]).as_str()), (2, "$8 sold out"));
    let plain = |cart: &String| multi(&[], &[command("INCR hot"), command(&format!("LPOP {cart}"))], &["hot", cart]);
    assert_eq!(pair.group(&carts.iter().map(plain).collect::<Vec<_>>()).rounds, 1);
    pair.compare("GET hot");
}

#[test]
fn a_member_fails_alone_and_sees_the_writes_of_those_before_it() {
    let mut pair = Pair::new("r('SET', 'a', 0)");
    let stale = pair.one.version_of(Database::FIRST, b"a").unwrap();
    [&mut pair.one, &mut pair.three].into_iter().for_each(|keyspace| drop(apply(keyspace, NOW, "INCR a")));
    let watching = |version| multi(&[("a", version)], &[command("INCR a"), command("INCR b")], &["a", "b"]);
    let current = pair.one.version_of(Database::FIRST, b"a").unwrap();
    let executed = pair.group(&[vec![watching(stale); 30], vec![watching(current); 30]].concat());
    assert_eq!(executed.replies.iter().filter(|reply| shown(reply) == "*-1").count(), 59);
    assert!(executed.rounds <= 2, "{}", executed.rounds);
    let counts = script("return r('INCR', 'a')", &["a"]);
    let stopped = script("r('INCR', 'a') r('SET', 'c', 1) return string.rep('x', 300000000)", &["a", "c"]);
    let executed = pair.group(&[counts.clone(), stopped, counts]);
    assert_eq!(shown(&executed.replies[2]), ":4");
    pair.compare("MGET a b c");
}

#[test]
fn a_group_defers_the_members_that_it_has_no_room_for() {
    let mut pair = Pair::new("r('SETRANGE', 'big', 9000000, 'x')");
    let slow = script("for i = 1, 2500000 do end return r('INCR', 'a')", &["a"]);
    let large = multi(&[], &[command("INCR a"), command("GET big")], &["a", "big"]);
    for (member, executed) in [(slow, 2), (large, 1)] {
        let replies = pair.group(&vec![member; 5]).replies;
        assert_eq!(replies.iter().filter(|reply| !reply.is_empty()).count(), executed);
        pair.compare("GET a");
    }
}

#[test]
fn a_shortage_fails_only_the_members_that_add_data() {
    let pair = Pair::new("");
    let members = ["SET a 1", "DEL a"].map(|line| multi(&[], &[command(line)], &["a"]));
    let mut execution = Execution::new(members.into(), &owner);
    let (mut keyspace, mut scratch) = (pair.three, ScratchKeyspace::default());
    let lock = lock(&mut keyspace, &[Slot::of_key(b"a")]);
    let mut trial = keyspace.trial(lock, 0).unwrap();
    let replies = loop {
        if let Some(replies) = execution.run(&keyspace, &owner) {
            break replies;
        }
        let mut answers = Vec::new();
        assert!(scratch.try_all(&keyspace, &mut trial, execution.parts()[0].untried(), &mut answers) > 0);
        execution.take_answers(0, Some(Shortage::Memory), &answers);
    };
    assert!(shown(&replies[0]).contains("OOM") && shown(&replies[1]) == "*1 :0");
    assert!(execution.patience() < Duration::from_millis(1));
}

#[test]
fn a_guess_locks_nothing_on_an_avoided_shard() {
    let mut keyspace = Pair::new("r('SET', 'a', 'b') r('SET', 'b', 1)").three;
    let dead = |slot| ShardId(if slot == Slot::of_key(b"fallback") { 2 } else { 1 });
    for avoids in [false, true] {
        let member = script("if r('STRLEN', r('GET', 'a')) == 0 then r('GET', 'fallback') end", &["a"]);
        let mut execution = Execution::new(vec![member], &dead);
        if avoids {
            execution.avoid(ShardId(2));
        }
        execution.run(&keyspace, &dead);
        let lock = if avoids { 1 } else { lock(&mut keyspace, &execution.parts()[0].slots) };
        let (mut trial, mut answers) = (keyspace.trial(lock, 0).unwrap(), Vec::new());
        ScratchKeyspace::default().try_all(&keyspace, &mut trial, execution.parts()[0].untried(), &mut answers);
        execution.take_answers(0, None, &answers);
        execution.run(&keyspace, &dead);
        let on_dead = execution.parts().iter().find(|part| part.shard == ShardId(2));
        assert_eq!(on_dead.map(|part| part.is_guessed), (!avoids).then_some(true));
    }
}

/// A statement that uses `v`, the last reply, for its keys, its values or its control flow.
fn statement(random: &mut Random, depth: usize) -> String {
    let mut key = |kind: &str| match random.below(8) {
        0..=2 => format!("'{kind}' .. n(v) % 4"),
        // Often of the wrong type.
        3 if random.below(4) == 0 => format!("'s{}'", random.below(4)),
        _ => format!("'{kind}{}'", random.below(4)),
    };
    let (s, t, l, m, h, z, y) = (key("s"), key("s"), key("l"), key("l"), key("h"), key("z"), key("z"));
    let arguments = match random.below(if depth < 2 { 24 } else { 19 }) {
        0 | 1 => format!("'GET', {s}"),
        2 => format!("'SET', {s}, n(v) + 1"),
        3 | 4 => format!("'INCRBY', {s}, n(v) % 5"),
        5 => format!("'DEL', {s}, {l}"),
        6 => format!("'MGET', {s}, {t}"),
        7 => format!("'RENAME', {s}, {t}"),
        8 | 9 => format!("'RPUSH', {l}, n(v), 3"),
        10 => format!("'LPOP', {l}"),
        11 => format!("'RPOPLPUSH', {l}, {m}"),
        12 => format!("'HINCRBY', {h}, n(v) % 3, 1"),
        13 => format!("'HGET', {h}, n(v) % 3"),
        14 => format!("'ZINCRBY', {z}, 1, n(v) % 6"),
        15 => format!("'ZUNIONSTORE', {z}, 2, {z}, {y}, 'AGGREGATE', 'MAX'"),
        16 => format!("'ZPOPMIN', {z}"),
        17 => format!("'EXISTS', {s}, {l}, {h}"),
        18 => format!("'MSETNX', {s}, 1, {t}, 2"),
        19 | 20 => {
            return format!("if n(v) % 2 == 0 then {} else {} end", block(random, depth + 1), block(random, depth + 1));
        }
        21 | 22 => return format!("for _ = 1, n(v) % 4 do {} end", block(random, depth + 1)),
        _ => return "if n(v) % 5 == 1 then string.rep('x', 300000000) end".to_owned(),
    };
    let function = if random.below(12) == 0 { "r" } else { "redis.pcall" };
    format!("v = {function}({arguments}) all[#all + 1] = v")
}

fn block(random: &mut Random, depth: usize) -> String {
    (0..=random.below(5 - depth)).map(|_| statement(random, depth)).collect::<Vec<_>>().join(" ")
}

fn random_member(random: &mut Random, keyspace: &Keyspace) -> ExecutionStart {
    let any_call = |random: &mut Random| {
        let source = format!(
            "local v, all = 0, {{}} local function n(v) return tonumber(v) or type(v) == 'table' and #v or 0 end {} return all",
            block(random, 0)
        );
        call(&source, &["s0"])
    };
    if random.below(3) > 0 {
        return start(any_call(random), false, &["s0"]);
    }
    let lines = ["INCR s1", "RPOPLPUSH l0 l1", "GET s0", "RENAME s1 s0", "RPUSH l0 5"];
    let requests: Vec<_> = (0..=random.below(4))
        .map(|_| lines.get(random.below(7)).map_or_else(|| any_call(random), |line| command(line)))
        .collect();
    let version = keyspace.items_of(Database::FIRST, b"s1").and(keyspace.version_of(Database::FIRST, b"s1"));
    let watched: Vec<_> = version.filter(|_| random.below(2) == 0).map(|at| ("s1", at)).into_iter().collect();
    multi(&watched, &requests, &["s0", "s1", "l0", "l1"])
}

#[test]
fn reclaiming_predictions_costs_only_rounds() {
    let counting = [script("local n = 0 for i = 1, 20 do n = r('INCRBY', 'counter', n + 1) end return n", &["a"])];
    let [kept, reclaimed] =
        [usize::MAX, 0].map(|bytes| execute_reclaiming(&mut Pair::new("").three, counting.to_vec(), &owner, bytes));
    assert_eq!(kept.replies, reclaimed.replies);
    assert!(kept.rounds < reclaimed.rounds, "{} and {}", kept.rounds, reclaimed.rounds);
}

#[test]
fn random_groups_behave_as_their_members_do_on_one_shard() {
    for seed in 0..crate::test_size::sampled_or(8, 30) {
        println!("seed {seed}");
        let (mut random, level) = (Random::new(seed), if seed % 6 == 0 { Level(1) } else { Level::NEWEST });
        let mut pair = Pair::at(level, "");
        for _ in 0..20 {
            let count = if level == Level(1) { 1 } else { 1 + random.below(6) };
            // Versions differ between the sides, so each side watches its own.
            let members = |keyspace: &Keyspace, mut random: Random| -> Vec<_> {
                (0..count).map(|_| random_member(&mut random, keyspace)).collect()
            };
            let group = Random::new(random.next());
            let (one, three) = (members(&pair.one, group.clone()), members(&pair.three, group));
            let kept_bytes_max = if seed % 4 == 3 { 0 } else { usize::MAX };
            let replies = execute_reclaiming(&mut pair.three, three, &owner, kept_bytes_max).replies;
            for (member, reply) in one.iter().zip(replies).filter(|(_, reply)| !reply.is_empty()) {
                assert_eq!(shown(&reply), alone(&mut pair.one, member), "{}", shown(&member.body));
            }
            for n in 0..4 {
                for line in [
                    format!("GET s{n}"),
                    format!("LRANGE l{n} 0 -1"),
                    format!("HMGET h{n} 0 1 2"),
                    format!("ZRANGE z{n} 0 -1 WITHSCORES"),
                ] {
                    pair.compare(&line);
                }
            }
        }
    }
}
