//! The rules of locks and decisions, each by the entries that would break it. `tests/oracle` compares what commands do.

use super::super::tests::{apply, read, tick, try_apply, try_read, whole};
use super::super::{Entry, Loader, Read};
use super::*;
use crate::keyspace::WaiterLink;
use crate::keyspace::entry::Step;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{Directive, OperationAnswer, SlotList};
use crate::protocol::resp::request::write_array;
use crate::topology::{Database, Level, Revision, Selection, SessionId, Term, WriteId};

const OTHER: ShardId = ShardId(2);
const NOW: u64 = 1000;
const IDENTITY: Identity = Identity { id: WriteId { session: SessionId(5), sequence: 0 }, low: 0, born: LogTime(NOW) };

fn shard() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    tick(&mut keyspace, NOW);
    keyspace
}

fn slot(key: &str) -> Slot {
    Slot::of_key(key.as_bytes())
}

fn request(line: &str) -> Vec<u8> {
    let mut out = Vec::new();
    write_array(&mut out, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    out
}

pub(super) fn work(line: &str) -> Vec<u8> {
    Operation::Command { selection: Selection::DEFAULT, resp3: false, seed: 0, request: &request(line) }.encoded()
}

pub(super) fn log(keyspace: &mut Keyspace, step: TxnStep<'_>) -> (Applied, String) {
    let (mut bytes, mut out) = (Vec::new(), Vec::new());
    Entry::CrossShard { time: keyspace.log_time(), step: &step.encoded() }.encode(Level::NEWEST, &mut bytes);
    let applied = keyspace.apply(&Entry::decode(&bytes).unwrap(), &mut out).unwrap();
    (applied, String::from_utf8(out).unwrap())
}

/// Requests a lock with the next number, and returns that number.
pub(super) fn lock(keyspace: &mut Keyspace, slots: &[Slot]) -> u64 {
    let lock = keyspace.ledger().last_lock() + 1;
    let name = LockName { coordinator: OTHER, term: Term(1), attempt: lock, part: 0 };
    log(keyspace, TxnStep::Lock { lock, name, slots: SlotList::new(slots, &mut Vec::new()) });
    lock
}

/// Decides that `a` is counted up here, and `b` under a lock of the other shard.
fn decide(keyspace: &mut Keyspace, other_lock: u64, reply: &str) -> (Applied, String) {
    let mut decisions = LockDecision::Here { lock: lock(keyspace, &[slot("a")]), work: &work("INCR a") }.encoded();
    LockDecision::There { shard: OTHER, lock: other_lock, work: &work("INCR b") }.put(&mut decisions);
    let reply = reply.as_bytes();
    log(keyspace, TxnStep::Decide { attempt: 1, identity: IDENTITY, slot: slot("a"), reply, decisions: &decisions })
}

/// Carries a transaction out with a lock for each slot.
fn exec(keyspace: &mut Keyspace, watched: &[(&str, u64)], lines: &str) -> String {
    let (mut body, selection) = (Vec::new(), Selection::DEFAULT);
    let watched = watched.iter().map(|(key, version)| (Database::FIRST, key.as_bytes(), *version));
    transaction::put(&mut body, watched, &lines.split("; ").flat_map(request).collect::<Vec<_>>());
    let (body, slots, owner) = (body.into(), vec![slot("a")], |slot: Slot| ShardId(slot.index() as u64));
    let start = ExecutionStart { body, is_transaction: true, selection, resp3: false, slots, seed: 0, date_us: 0 };
    String::from_utf8(execute(keyspace, vec![start], &owner).replies.remove(0)).unwrap()
}

/// The outcome of an execution.
pub(super) struct Executed {
    pub replies: Vec<Vec<u8>>,
    pub rounds: u32,
    /// The most messages that one participant answered, one after another.
    pub round_trips: u32,
    pub locked_slots: usize,
    pub answer_bytes: usize,
}

/// Does what the leaders do, with all shards in one keyspace.
pub(super) fn execute(
    keyspace: &mut Keyspace,
    members: Vec<ExecutionStart>,
    owner: &dyn Fn(Slot) -> ShardId,
) -> Executed {
    execute_reclaiming(keyspace, members, owner, usize::MAX)
}

/// The same on a node that drops predictions of more than `kept_bytes_max`.
pub(super) fn execute_reclaiming(
    keyspace: &mut Keyspace,
    members: Vec<ExecutionStart>,
    owner: &dyn Fn(Slot) -> ShardId,
    kept_bytes_max: usize,
) -> Executed {
    let execution = Execution::new(members, owner);
    complete(keyspace, execution, owner, kept_bytes_max)
}

pub(super) fn complete(
    keyspace: &mut Keyspace,
    mut execution: Execution,
    owner: &dyn Fn(Slot) -> ShardId,
    kept_bytes_max: usize,
) -> Executed {
    let (mut scratch, mut trials, mut round_trips) = (ScratchKeyspace::default(), Vec::new(), 0);
    let mut answer_bytes = 0;
    let replies = loop {
        if let Some(replies) = execution.run(keyspace, owner) {
            break replies;
        }
        assert!(execution.rounds() < 2000, "it makes no progress");
        let mut longest = 0;
        for part in 0..execution.parts().len() {
            let mut messages = 0;
            while part == trials.len() || !execution.parts()[part].untried().is_empty() {
                if part == trials.len() {
                    let number = lock(keyspace, &execution.parts()[part].slots);
                    trials.push((number, keyspace.trial(number, 0).unwrap()));
                }
                let (mut answers, of) = (Vec::new(), &execution.parts()[part]);
                let answered =
                    of.answered() + scratch.try_all(keyspace, &mut trials[part].1, of.untried(), &mut answers);
                execution.take_answers(part, None, &answers);
                assert_eq!(execution.parts()[part].answered(), answered, "both sides count alike");
                execution.reclaim(kept_bytes_max);
                messages += 1;
                answer_bytes += answers.len();
            }
            longest = longest.max(messages);
        }
        round_trips += longest;
    };
    for (part, (lock, _)) in trials.into_iter().enumerate() {
        log(keyspace, TxnStep::Finish { lock, work: &execution.work(part) });
    }
    let locked_slots = execution.parts().iter().map(|part| part.slots.len()).sum();
    Executed { replies, rounds: execution.rounds(), round_trips, locked_slots, answer_bytes }
}

#[test]
fn a_locked_slot_is_closed_to_all_and_no_other_is() {
    let mut k = shard();
    apply(&mut k, NOW, "SET a 1 PX 10");
    let first = lock(&mut k, &[slot("a")]);
    assert_eq!(try_apply(&mut k, NOW, "MSET b 2 a 2").0, Applied::NotOwner(slot("a")));
    assert_eq!(try_read(&k, NOW, "GET a").0, Read::NotOwner(slot("a")));
    assert_eq!(apply(&mut k, NOW + 50, "INCR b"), ":1\r\n");
    assert_eq!(k.due_sweeps(LogTime(NOW + 50), 10), []);
    lock(&mut k, &[slot("b"), slot("a")]);
    assert_eq!(k.ledger().locks().keys().collect::<Vec<_>>(), [&first], "all slots or none");
    assert_eq!(apply(&mut k, NOW + 50, "INCR b"), ":2\r\n");
}

#[test]
fn work_is_done_once_and_at_the_time_of_its_lock() {
    let mut k = shard();
    apply(&mut k, NOW, "SET a 1 PX 10");
    let lock = lock(&mut k, &[slot("a")]);
    tick(&mut k, NOW + 50);
    let work = [work("PERSIST a"), work("INCR a")].concat();
    log(&mut k, TxnStep::Finish { lock, work: &work });
    log(&mut k, TxnStep::Finish { lock, work: &work });
    assert_eq!(read(&k, NOW + 50, "GET a"), "$1\r\n2\r\n");
}

#[test]
fn the_prepare_phase_does_not_change_the_state() {
    let mut k = shard();
    apply(&mut k, NOW, "RPUSH a 1 2");
    let lock = lock(&mut k, &[slot("a")]);
    let (before, mut answers) = (k.digest(), Vec::new());
    let operations = [work("LPOP a"), work("LLEN a")].concat();
    assert_eq!(ScratchKeyspace::default().try_all(&k, &mut k.trial(lock, 0).unwrap(), &operations, &mut answers), 2);
    let expected = ["$1\r\n1\r\n", ":1\r\n"].map(|reply| OperationAnswer::Reply { reply: reply.as_bytes() }.encoded());
    assert_eq!((answers, k.digest()), (expected.concat(), before));
}

#[test]
fn costly_commands_without_a_step_limit_are_prepared_in_pieces() {
    let mut k = shard();
    apply(&mut k, NOW, &format!("RPUSH a{}", " 1".repeat(5000)));
    let (lock, operations) = (lock(&mut k, &[slot("a")]), work("LPOS a none").repeat(400));
    let count = ScratchKeyspace::default().try_all(&k, &mut k.trial(lock, 0).unwrap(), &operations, &mut Vec::new());
    assert!((100..=200).contains(&count), "{count}");
}

#[test]
fn a_scan_is_charged_for_the_keys_that_it_visits() {
    let mut k = shard();
    (0..100).for_each(|n| drop(apply(&mut k, NOW, &format!("SET {{a}}{n} 1"))));
    let (lock, request) = (lock(&mut k, &[slot("a")]), request("SCAN 0 COUNT 1000"));
    let scan = Operation::Scan { database: Database::FIRST, is_alone: false, request: &request }.encoded();
    let (operations, mut answers) = ([Directive::Meter { steps_max: 99 }.encoded(), scan].concat(), Vec::new());
    ScratchKeyspace::default().try_all(&k, &mut k.trial(lock, 0).unwrap(), &operations, &mut answers);
    assert!(answers.ends_with(&OperationAnswer::NoRoom.encoded()), "it is cut short: {answers:?}");
}

#[test]
fn a_shard_that_is_certainly_needed_is_not_avoided() {
    let mut parts = parts::Parts::new(0, std::iter::once(slot("a")), &|_| ShardId(1));
    parts.avoided = vec![ShardId(1), OTHER];
    parts.begin_run(&shard(), 0);
    assert_eq!(parts.avoided, [OTHER]);
}

#[test]
fn a_request_is_decided_once_however_many_attempts_get_that_far() {
    let mut k = shard();
    assert_eq!(decide(&mut k, 7, "+first\r\n"), (Applied::Reply, "+first\r\n".to_owned()));
    assert_eq!(decide(&mut k, 8, "+second\r\n"), (Applied::Repeated, "+first\r\n".to_owned()));
    assert_eq!(read(&k, NOW, "GET a"), "$1\r\n1\r\n");
    assert_eq!(k.ledger().decisions().keys().collect::<Vec<_>>(), [&(OTHER, 7)]);
    let decisions = LockDecision::There { shard: OTHER, lock: 7, work: &[] }.encoded();
    log(&mut k, TxnStep::Forget { decisions: &decisions });
    assert_eq!((k.ledger().decisions().len(), k.ledger().decision_bytes()), (0, 0));
}

#[test]
fn locks_and_decisions_are_in_snapshots() {
    let mut k = shard();
    decide(&mut k, 7, "+OK\r\n");
    lock(&mut k, &[slot("b"), slot("c")]);
    let mut loader = Loader::new();
    k.freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
    assert_eq!(loader.finish().unwrap().ledger(), k.ledger());
}

#[test]
fn a_locked_slot_does_not_leave() {
    let mut k = shard();
    let step = |k: &mut Keyspace, step| k.apply(&Entry::Move { time: LogTime(NOW), step }, &mut Vec::new());
    step(&mut k, Step::ExportStart { to: OTHER, revision: Revision(1), slots: vec![slot("a")] }).unwrap();
    let (number, round) = k.exports().map(|export| (export.number, export.round + 1)).next().unwrap();
    let lock = lock(&mut k, &[slot("a")]);
    step(&mut k, Step::Freeze { number, round }).unwrap();
    assert!(k.owns(slot("a")).is_some());
    log(&mut k, TxnStep::Finish { lock, work: &[] });
    step(&mut k, Step::Freeze { number, round }).unwrap();
    assert!(k.owns(slot("a")).is_none());
}

#[test]
fn a_watched_key_counts_wherever_it_is() {
    let mut k = shard();
    apply(&mut k, NOW, "SET b 1");
    let version = k.version_of(Database::FIRST, b"b").unwrap();
    assert_eq!(exec(&mut k, &[("b", version)], "INCR a"), "*1\r\n:1\r\n");
    apply(&mut k, NOW, "SET b 1");
    assert_eq!(exec(&mut k, &[("b", version)], "INCR a"), "*-1\r\n");
    assert_eq!(read(&k, NOW, "GET a"), "$1\r\n1\r\n");
}

#[test]
fn a_value_arrives_alive_where_the_lock_came_later() {
    let mut k = shard();
    apply(&mut k, NOW, "SET a v PX 10");
    let (source, database, mut answers) = (lock(&mut k, &[slot("a")]), Database::FIRST, Vec::new());
    let lend = Operation::Lend { database, key: b"a", bytes_max: 100 }.encoded();
    ScratchKeyspace::default().try_all(&k, &mut k.trial(source, 0).unwrap(), &lend, &mut answers);
    let Some(OperationAnswer::Lent { value }) = OperationAnswer::decoded(&answers) else { panic!("{answers:?}") };
    tick(&mut k, NOW + 20);
    let lock = lock(&mut k, &[slot("b")]);
    log(&mut k, TxnStep::Finish { lock, work: &Operation::Put { database, key: b"b", value }.encoded() });
    assert_eq!(read(&k, NOW + 20, "PTTL b"), ":1\r\n");
}

#[test]
fn too_much_for_the_way_between_shards_changes_nothing() {
    let mut k = shard();
    apply(&mut k, NOW, "SETRANGE a 17000000 x");
    let reply = exec(&mut k, &[], "RENAME a b");
    assert!(reply.starts_with("-EXECABORT") && reply.contains("CROSSSLOT 17 MiB"), "{reply}");
    assert_eq!(read(&k, NOW, "EXISTS a a b"), ":2\r\n");
}

#[test]
fn nor_does_too_much_in_many_replies_or_for_the_memory() {
    let mut k = shard();
    apply(&mut k, NOW, "SETRANGE a 9000000 x");
    apply(&mut k, NOW, "SETRANGE b 9000000 x");
    for (lines, error) in [
        ("INCR c; GET a; GET b", "CROSSSLOT"),
        ("INCR c; GET a; GET a; GET a", "CROSSSLOT"),
        ("INCR c; SETRANGE {a}1 17000000 x; SETRANGE {a}2 17000000 x", "OOM"),
    ] {
        let reply = exec(&mut k, &[], lines);
        assert!(reply.starts_with("-EXECABORT") && reply.contains(error), "{lines}: {reply:.80}");
        assert_eq!(read(&k, NOW, "DBSIZE"), ":2\r\n");
    }
}

#[test]
fn a_key_that_is_too_long_leaves_the_other_keys_as_they_are() {
    let (mut k, long) = (shard(), "k".repeat(70_000));
    apply(&mut k, NOW, "RPUSH a job");
    apply(&mut k, NOW, "SADD b member");
    for line in ["LMOVE a _ LEFT LEFT", "SMOVE b _ member", "MSET c 1 _ 2", "RENAME a _"] {
        assert!(exec(&mut k, &[], &line.replace('_', &long)).contains("-ERR the key is larger"), "{line}");
        assert_eq!((read(&k, NOW, "EXISTS a b"), read(&k, NOW, "DBSIZE")), (":2\r\n".to_owned(), ":2\r\n".to_owned()));
    }
}

pub(super) fn block(keyspace: &mut Keyspace, line: &str) -> (Applied, String) {
    let (request, selection, time, mut out) = (request(line), Selection::DEFAULT, LogTime(NOW), Vec::new());
    let entry = Entry::Block {
        link: WaiterLink::UNKNOWN,
        seen: u64::MAX,
        time,
        seed: 0,
        selection,
        resp3: false,
        identity: IDENTITY,
        request: &request,
    };
    (keyspace.apply(&entry, &mut out).unwrap(), String::from_utf8(out).unwrap())
}

#[test]
fn a_reader_of_streams_that_meets_a_lock_misses_no_entry() {
    let (mut k, line) = (shard(), "XREAD BLOCK 0 STREAMS a b $ $");
    assert_eq!(block(&mut k, line).0, Applied::Waits(IDENTITY.id));
    let lock = lock(&mut k, &[slot("b")]);
    apply(&mut k, NOW, "XADD a 1-1 job 1");
    log(&mut k, TxnStep::Finish { lock, work: &[] });
    let (applied, reply) = block(&mut k, line);
    assert!(applied == Applied::Repeated && reply.ends_with("0-0\r\n"), "it is told where to go on: {reply}");
}

#[test]
fn a_served_waiter_gets_its_reply_after_its_keys_moved_apart() {
    let mut k = shard();
    assert_eq!(block(&mut k, "BLPOP a b 0").0, Applied::Waits(IDENTITY.id));
    apply(&mut k, NOW, "RPUSH a job");
    k.store.take_out(slot("b"));
    let (applied, reply) = block(&mut k, "BLPOP a b 0");
    assert!(applied == Applied::Repeated && reply.ends_with("job\r\n"), "{reply}");
}

#[test]
fn a_join_that_was_prepared_is_committed_although_others_wait() {
    let mut k = shard();
    apply(&mut k, NOW, "GROUP.JOIN a old 10 MAX 1");
    let (time, selection, request) =
        (LogTime(NOW), Selection::DEFAULT, request("GROUP.JOIN a waits 9000 MAX 1 BLOCK 0"));
    let (link, identity, seen) = (WaiterLink::UNKNOWN, IDENTITY, u64::MAX);
    let waits = Entry::Block { link, seen, time, seed: 0, selection, resp3: false, identity, request: &request };
    assert_eq!(k.apply(&waits, &mut Vec::new()), Ok(Applied::Waits(identity.id)));
    tick(&mut k, NOW + 50);
    let (lock, join, mut answers) = (lock(&mut k, &[slot("a")]), work("GROUP.JOIN a new 9000 MAX 1"), Vec::new());
    ScratchKeyspace::default().try_all(&k, &mut k.trial(lock, 0).unwrap(), &join, &mut answers);
    assert_eq!(answers, OperationAnswer::Reply { reply: b":2\r\n" }.encoded());
    log(&mut k, TxnStep::Finish { lock, work: &join });
    assert!(read(&k, NOW + 50, "GROUP.MEMBERS a").contains("new") && k.take_served().is_empty(), "one holder");
}

fn of_three(of: Slot) -> ShardId {
    ShardId(["0", "1", "2"].iter().position(|tag| slot(tag) == of).unwrap_or(0) as u64 + 1)
}

/// Runs one group of transactions across three shards.
fn exec_group(keyspace: &mut Keyspace, members: &[&str]) -> Executed {
    let start = |lines: &&str| {
        let mut body = Vec::new();
        transaction::put(&mut body, std::iter::empty(), &Vec::from_iter(lines.split("; ").flat_map(request)));
        let slots = ["0", "1", "2"].map(slot).into();
        let selection = Selection::DEFAULT;
        ExecutionStart { body: body.into(), is_transaction: true, selection, resp3: false, slots, seed: 0, date_us: 0 }
    };
    execute(keyspace, members.iter().map(start).collect(), &of_three)
}

#[test]
fn plain_sets_are_prepared_only_beside_other_commands_or_if_they_are_large() {
    let mut keyspace = shard();
    let plain = exec_group(&mut keyspace, &["SET {0}a 1; SET {1}b 2; SET {1}b 3", "SET {2}c 4"]);
    assert_eq!((plain.replies.concat(), plain.answer_bytes), (b"*3\r\n+OK\r\n+OK\r\n+OK\r\n*1\r\n+OK\r\n".into(), 0));
    assert_eq!(read(&keyspace, NOW, "GET {1}b"), "$1\r\n3\r\n");
    let read_back = exec_group(&mut keyspace, &["SET {0}a 5; SET {1}b 6", "INCR {0}a"]);
    assert_eq!(read_back.replies[1], b"*1\r\n:6\r\n");
    let answer_bytes = OperationAnswer::Reply { reply: b"+OK\r\n" }.encoded().len();
    let long = "v".repeat(9000);
    for (lines, answers) in [
        ("SET {0}a 1 EX 5; SET {0}b 1".to_owned(), 2),
        (format!("SET {{0}}a {long}; SET {{1}}a {long}"), 0),
        (format!("SET {{0}}a {long}; SET {{0}}b {long}"), 2),
    ] {
        assert_eq!(exec_group(&mut keyspace, &[&lines]).answer_bytes, answers * answer_bytes, "{lines:.40}");
    }
}

#[test]
fn the_coordinator_counts_hyperloglogs_itself_in_one_round() {
    let setup = ["PFADD {0}h a b", "PFADD {1}h b c", "PEXPIRE {1}h 1", "SADD {1}s x", "SET {2}text x"];
    let lines = ["PFCOUNT {0}h {1}h {2}absent", "PFCOUNT {0}h {1}s", "PFCOUNT {0}h {2}text", "PFCOUNT {0}h {1}h {0}h"];
    compare_with_one_shard(&setup.map(str::to_owned), &lines);
    let mut keyspace = shard();
    for line in setup {
        apply(&mut keyspace, NOW, line);
    }
    let group = exec_group(&mut keyspace, &[lines[0], "PFADD {1}h d; PFCOUNT {0}h {1}h", lines[0]]);
    assert_eq!((group.replies.concat(), group.rounds), (b"*1\r\n:3\r\n*2\r\n:1\r\n:4\r\n*1\r\n:4\r\n".into(), 1));
    let many = exec_group(&mut keyspace, &[&[lines[0]; 200].join("; ")]);
    assert_eq!(many.replies[0], format!("*200\r\n{}", ":4\r\n".repeat(200)).as_bytes());
    assert!(many.rounds > 1, "hosts run the later ones");
    tick(&mut keyspace, NOW + 5);
    assert_eq!(exec_group(&mut keyspace, &[lines[0]]).replies[0], b"*1\r\n:2\r\n");
}

/// Runs commands across three shards, and the same on one. `{0}`, `{1}` and `{2}` are in different shards.
fn compare_with_one_shard(setup: &[String], lines: &[&str]) {
    let (mut across, mut alone) = (shard(), shard());
    for line in setup {
        assert_eq!(apply(&mut across, NOW, line), apply(&mut alone, NOW, line));
    }
    for line in lines {
        let (body, selection, slots) = (request(line).into(), Selection::DEFAULT, vec![slot("0")]);
        let start = ExecutionStart { body, is_transaction: false, selection, resp3: false, slots, seed: 0, date_us: 0 };
        let reply = execute(&mut across, vec![start], &of_three).replies.remove(0);
        assert!(
            String::from_utf8_lossy(&reply) == apply(&mut alone, NOW, line),
            "{line}: {:.200}",
            reply.escape_ascii().to_string()
        );
        assert_eq!(across.usage().keys, alone.usage().keys, "{line}");
        for check in ["ZRANGE {0}d 0 -1 WITHSCORES", "SORT {0}d ALPHA", "BITCOUNT {0}d", "STRLEN {0}d", "SCARD {2}c"] {
            assert!(apply(&mut across, NOW, check) == apply(&mut alone, NOW, check), "{check} after {line}");
        }
    }
}

#[test]
fn bitmaps_are_combined_in_each_shard_first() {
    let days: Vec<String> = (0..36).map(|day| format!("{{{}}}day{day}", day % 3)).collect();
    let bits =
        days.iter().zip(0..).flat_map(|(key, day)| [8_000_000 - day * 8, 5].map(|bit| format!("SETBIT {key} {bit} 1")));
    let setup: Vec<String> = bits.chain(["RPUSH {1}list x".to_owned()]).collect();
    let all = days.join(" ");
    let lines = [
        format!("BITOP OR {{0}}d {all}"),
        format!("BITOP AND {{0}}d {all}"),
        format!("BITOP XOR {{0}}d {all} {{1}}day1 {{2}}absent"),
        format!("BITOP OR {{0}}d {all} {{1}}list"),
        format!("BITOP OR {{1}}day4 {all}"),
    ];
    compare_with_one_shard(&setup, &lines.each_ref().map(String::as_str));
}

#[test]
fn large_sets_are_filtered_and_merged_in_their_shards() {
    let members = |range: std::ops::Range<u32>, scored: bool| -> String {
        range.map(|n| if scored { format!(" {} member-{n}", n % 97) } else { format!(" member-{n}") }).collect()
    };
    let mut setup = Vec::new();
    for (key, range) in
        [("{0}a", 0..9000), ("{1}b", 1000..4000), ("{1}e", 2000..5000), ("{2}c", 0..3000), ("{2}t", 2995..3005)]
    {
        setup.push(format!("SADD {key}{}", members(range.clone(), false)));
        setup.push(format!("ZADD {key}z{}", members(range, true)));
    }
    setup.push("ZADD {2}tz inf member-2999 -inf member-2998".to_owned());
    let lines = "SINTERSTORE {0}d {0}a {1}b {2}c {2}t,SINTERSTORE {0}d {0}a {1}b {1}e,SUNIONSTORE {0}d {0}a {1}b {1}e {2}c,\
        SDIFFSTORE {0}d {2}t {2}c {1}absent,SDIFFSTORE {0}d {0}a {1}b {1}e,SDIFFSTORE {0}d {2}t {1}b {0}a,\
        SINTERCARD 3 {0}a {1}b {2}t LIMIT 4,SINTERCARD 3 {0}a {1}b {2}absent,SINTER {0}a {1}bz {2}t,SINTER {0}a {1}b {2}tz,\
        ZINTERSTORE {0}d 3 {0}az {1}bz {2}tz WEIGHTS 2 3 4,ZINTER 3 {0}az {1}b {2}tz AGGREGATE MIN WITHSCORES,\
        ZUNIONSTORE {0}d 3 {0}az {1}bz {1}ez WEIGHTS 1 5 7 AGGREGATE MAX,ZUNIONSTORE {0}d 3 {0}az {1}bz {1}ez,\
        ZINTERCARD 3 {0}az {1}bz {1}ez,ZDIFF 3 {2}tz {1}ez {0}absent WITHSCORES,ZDIFFSTORE {0}d 3 {0}az {1}bz {1}e,\
        ZINTER 3 {0}az {1}bz {2}tz WEIGHTS 1 x 1,ZINTER 3 {0}az {1}bz {2}tz WEIGHTS 1,ZINTER 3 {0}az {1}bz {2}tz AGGREGATE,\
        ZUNIONSTORE {0}d 9 {0}az {1}bz {1}ez,ZINTERCARD 9 {0}az {1}bz {2}tz,SINTERCARD 9 {0}a {1}b {2}t,\
        ZINTER 4 {0}az {1}bz {2}cz {2}tz WEIGHTS 0.7 0.2 0.3 0.1 WITHSCORES,ZINTERSTORE {0}d 2 {1}bz {2}tz WEIGHTS 0.1 0.7,\
        SINTERSTORE {2}c {0}a {2}c {1}absent";
    compare_with_one_shard(&setup, &lines.split(',').collect::<Vec<_>>());
}

#[test]
fn a_tiny_operand_travels_instead_of_those_beyond_the_limit() {
    let long = "x".repeat(1 << 20);
    let sets = ["{0}a", "{1}b"].into_iter().flat_map(|key| (0..18).map(move |n| (key, n)));
    let mut setup: Vec<String> = sets.map(|(key, n)| format!("SADD {key} {n} {n}{long}")).collect();
    setup.push("SADD {2}t 1 2 none".to_owned());
    compare_with_one_shard(
        &setup,
        &["SINTERSTORE {0}d {0}a {1}b {2}t", "SDIFF {2}t {0}a {1}b", "ZINTER 3 {0}a {1}b {2}t"],
    );
}

#[test]
fn a_small_change_to_a_long_string_does_not_copy_it() {
    let setup = ["SETBIT {0}d 80000 1".to_owned()];
    let mut keyspace = shard();
    apply(&mut keyspace, NOW, &setup[0]);
    let lines = "SETBIT {0}d 9 1; BITFIELD {0}d INCRBY u16 8190 513 GET u8 900000; APPEND {0}d xy; SETRANGE {0}d 20000 z; \
        GETBIT {0}d 9; GETRANGE {0}d 10001 10002; STRLEN {0}d";
    let number = lock(&mut keyspace, &[slot("0")]);
    let mut trial = keyspace.trial(number, 0).unwrap();
    let operations: Vec<u8> = lines.split("; ").flat_map(work).collect();
    ScratchKeyspace::default().try_all(&keyspace, &mut trial, &operations, &mut Vec::new());
    assert!(!format!("{trial:?}").contains("Shared(") && format!("{trial:?}").contains("whole: OnceLock(<uninit>)"));
    log(&mut keyspace, TxnStep::Finish { lock: number, work: &[] });

    let mut alone = shard();
    apply(&mut alone, NOW, &setup[0]);
    let lines = format!("{lines}; BITCOUNT {{0}}d; SETBIT {{0}}d 1 1; BITCOUNT {{0}}d");
    let replies: String = lines.split("; ").map(|line| apply(&mut alone, NOW, line)).collect();
    assert_eq!(exec(&mut keyspace, &[], &lines), format!("*10\r\n{replies}"));
    assert_eq!(keyspace.usage().bytes, alone.usage().bytes);
}

#[test]
fn leases_pause_during_an_outage_although_their_slot_is_locked() {
    const LATER: u64 = NOW + 5000;
    let beat = work("GROUP.BEAT a first 1 1000");
    for ending in ["abort", "commit", "decision", "duplicate decision"] {
        let mut k = shard();
        assert_eq!(apply(&mut k, NOW, "GROUP.JOIN a first 1000 MAX 1"), ":1\r\n");
        if ending == "duplicate decision" {
            decide(&mut k, 1, "+OK\r\n");
        }
        let lock = lock(&mut k, &[slot("a")]);
        let lead = crate::keyspace::QueueStep::Lead {}.encoded();
        k.apply(&Entry::Queue { time: LogTime(LATER), step: &lead }, &mut Vec::new()).unwrap();
        let mut loader = Loader::new();
        k.freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
        let mut k = loader.finish().unwrap();

        let decisions = &LockDecision::Here { lock, work: &beat }.encoded();
        let step = match ending {
            "abort" => TxnStep::Finish { lock, work: &[] },
            "commit" => TxnStep::Finish { lock, work: &beat },
            _ => TxnStep::Decide { attempt: 2, identity: IDENTITY, slot: slot("a"), reply: b"+OK\r\n", decisions },
        };
        log(&mut k, step);
        assert!(!apply(&mut k, LATER + 999, "GROUP.JOIN a second 1000 MAX 1").starts_with(':'), "{ending}");
        assert!(apply(&mut k, LATER + 1000, "GROUP.JOIN a second 1000 MAX 1").starts_with(':'), "{ending}");
    }
}

#[test]
fn covering_by_runs_agrees_with_testing_each_slot() {
    use crate::keyspace::call::scope::Caller;
    use crate::protocol::internal::coverage::SlotRuns;

    let mut random = crate::random::Random::new(7);
    for run_length in [1, 3, 64, 1000] {
        let mut draw = |one_in: u64| {
            let all = Vec::from_iter(Slot::all());
            Vec::from_iter(all.chunks(run_length).filter(|_| random.next().is_multiple_of(one_in)).flatten().copied())
        };
        let mut keyspace = Keyspace::new(1);
        draw(2).into_iter().for_each(|slot| keyspace.own(slot, crate::topology::Epoch(1)));
        keyspace.rise(Level::NEWEST);
        let locked = Vec::from_iter(keyspace.owned().iter().filter(|slot| slot.index() % 97 < 2));
        lock(&mut keyspace, &locked);
        assert!(keyspace.is_locked(locked[0]));
        for wanted in [SlotRuns::all(), SlotRuns::of(draw(2))] {
            let admitted = wanted.slots().filter(|slot| keyspace.admits(*slot, Caller::CURRENT.seen));
            assert_eq!(keyspace.covered(&wanted, Caller::CURRENT), SlotRuns::of(admitted));
        }
    }
}
