//! The limits at their real sizes. `COPY` shares its value, so these tests allocate far less than they count.

use super::*;
use crate::keyspace::tests::{apply, read, whole};
use crate::keyspace::{Ceiling, Entry, Keyspace, Read, ReadAt, SLOW_STEPS, SlowLimit};
use crate::protocol::internal::transaction;
use crate::protocol::resp::request::{parse_array, request_of};
use crate::protocol::script::{CallHead, Sha};
use crate::topology::{Level, LogIndex, LogTime, Selection};

const MIB: usize = 1 << 20;
const TIME: LogTime = LogTime(1);

/// A shard with a string of this size under `big`.
fn shard(level: Level, bytes: usize) -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(level);
    apply(&mut keyspace, 1, &format!("SETRANGE big {} x", bytes - 1));
    keyspace
}

fn request(line: &str) -> Vec<u8> {
    request_of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn script(source: &str) -> Vec<u8> {
    let (plain, mut spans, mut call) = (request("EVAL - 1 big"), Vec::new(), Vec::new());
    parse_array(&plain, &mut spans).unwrap();
    let head = CallHead { sha: Sha::of(source.as_bytes()), source: Some(source.as_bytes()), ..CallHead::default() };
    head.write(Args::new(&plain, &spans), &mut call);
    call
}

const fn write_entry(request: &[u8]) -> Entry<'_> {
    Entry::Write { time: TIME, seed: 0, resp3: false, identity: None, seen: 0, selection: Selection::DEFAULT, request }
}

const fn exec_entry(body: &[u8]) -> Entry<'_> {
    Entry::Exec { time: TIME, seed: 0, resp3: false, identity: None, seen: 0, selection: Selection::DEFAULT, body }
}

fn transaction_of(requests: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut body = Vec::new();
    transaction::put(&mut body, std::iter::empty(), &requests.into_iter().flatten().collect::<Vec<u8>>());
    body
}

/// Applies an entry, and returns the start of its reply. If that is an error, the entry must have changed no key.
fn outcome(keyspace: &mut Keyspace, entry: &Entry<'_>) -> String {
    let before = (keyspace.usage(), read(keyspace, 1, "GET calls"));
    let mut out = Vec::new();
    assert_eq!(keyspace.apply_blocking(entry, &mut out), Ok(Applied::Reply));
    if out.starts_with(b"-") {
        assert_eq!((keyspace.usage(), read(keyspace, 1, "GET calls")), before);
    }
    String::from_utf8_lossy(&out[..out.len().min(200)]).into_owned()
}

fn copies(count: usize) -> Vec<u8> {
    transaction_of((0..count).map(|number| request(&format!("COPY big copy:{number}"))))
}

#[test]
fn a_script_or_transaction_that_adds_too_much_is_rolled_back() {
    let looping =
        |count| script(&format!("redis.call('INCR', 'calls') for i = 1, {count} do redis.call('COPY', 'big', i) end"));
    for (count, is_within) in [(5, true), (6, false), (1000, false)] {
        for entry in [write_entry(&looping(count)), exec_entry(&copies(count))] {
            let reply = outcome(&mut shard(Level::NEWEST, 60 * MIB), &entry);
            assert_eq!(!reply.contains(Excess::Growth.error()), is_within, "{count}: {reply}");
        }
    }
    assert!(outcome(&mut shard(Level(3), 60 * MIB), &exec_entry(&copies(6))).starts_with("*6"), "level 3 is frozen");
}

#[test]
fn deleting_makes_room_within_a_request_but_flushing_does_not() {
    let rounds = |removal: &str| {
        let round = ["COPY big temporary DB 1", "SELECT 1", removal, "SELECT 0"];
        transaction_of(round.repeat(10).into_iter().map(request))
    };
    let mut keyspace = shard(Level::NEWEST, 60 * MIB);
    let reply = outcome(&mut keyspace, &exec_entry(&rounds("DEL temporary")));
    assert!(reply.starts_with('*'), "{reply}");
    let reply = outcome(&mut keyspace, &exec_entry(&rounds("FLUSHDB")));
    assert!(reply.contains(Excess::Growth.error()), "{reply}");
}

#[test]
fn a_script_that_has_written_may_add_only_a_little_while_memory_is_full() {
    let mut keyspace = shard(Level::NEWEST, MIB);
    let ceiling = Ceiling { full_bytes: 0, ..Ceiling::NONE };
    keyspace.apply(&Entry::Ceiling { time: TIME, ceiling }, &mut Vec::new()).unwrap();
    let reply =
        outcome(&mut keyspace, &write_entry(&script("redis.call('DEL', 'none') redis.call('COPY', 'big', 'b')")));
    assert!(reply.starts_with("-OOM command not allowed"), "{reply}");
    let small = script("redis.call('DEL', 'none') return redis.call('SETRANGE', 'b', 9999, 'x')");
    assert_eq!(outcome(&mut keyspace, &write_entry(&small)), ":10000\r\n");
}

#[test]
fn a_transaction_that_works_for_too_long_is_rolled_back() {
    let mut cost = RequestCost::default();
    assert_eq!(cost.add_work(u64::MAX, 100), Ok(()), "one command may take any time");
    assert_eq!(cost.add_work(100, 100), Ok(()));
    assert_eq!(cost.add_work(1, 100), Err(Excess::Work));

    // It is charged for the length of the result once per source, although sources that are missing cost nothing.
    let combine = request(&format!("BITOP OR result big{}", " none".repeat(10_000)));
    let body = transaction_of([request("INCR calls")].into_iter().chain(std::iter::repeat_n(combine, 100)));
    let reply = outcome(&mut shard(Level::NEWEST, MIB), &exec_entry(&body));
    assert!(reply.starts_with("-EXECABORT") && reply.contains(Excess::Work.error()), "{reply}");
}

#[test]
fn a_reply_that_would_be_too_long_is_refused_before_it_is_built() {
    let mut keyspace = shard(Level::NEWEST, MIB);
    apply(&mut keyspace, 1, &format!("HSET hash f {}", "x".repeat(MIB)));
    let too_long = format!("-{}\r\n", errors::REPLY_TOO_LONG);
    let repeated = format!("MGET{}", " big".repeat(961));
    assert_eq!(read(&keyspace, 1, &repeated), too_long);
    for line in
        [&repeated, "HRANDFIELD hash -600 WITHVALUES", &format!("HGETEX hash EX 9 FIELDS 600{}", " f".repeat(600))]
    {
        assert_eq!(outcome(&mut keyspace, &write_entry(&request(line))), too_long, "{line:.20}");
    }
    assert_eq!(read(&keyspace, 1, "HTTL hash FIELDS 1 f"), "*1\r\n:-1\r\n");
    let body = transaction_of([request("INCR calls")].into_iter().chain(std::iter::repeat_n(request("GET big"), 513)));
    assert_eq!(
        outcome(&mut keyspace, &exec_entry(&body)),
        format!("-{}\r\n", errors::exec_abort(errors::REPLY_TOO_LONG))
    );
}

#[test]
fn a_long_reply_within_the_limit_is_built_on_a_fork() {
    const COUNT: usize = UNMEASURED_REPLY_BYTES_MAX / MIB + 2;
    let mut keyspace = shard(Level::NEWEST, MIB);
    let value = read(&keyspace, 1, "GET big");

    let (repeated, mut spans, mut out) = (request(&format!("MGET{}", " big".repeat(COUNT))), Vec::new(), Vec::new());
    parse_array(&repeated, &mut spans).unwrap();
    let at = ReadAt::new(TIME, Selection::DEFAULT);
    assert_eq!(keyspace.read_unless_slow(Args::new(&repeated, &spans), at, SLOW_STEPS, &mut out), Some(Read::Missed));
    assert_eq!(keyspace.read_blocking(Args::new(&repeated, &spans), at, &mut out), Ok(Read::Answered));
    assert!(out == format!("*{COUNT}\r\n{}", value.repeat(COUNT)).as_bytes());

    let body =
        transaction_of([request("INCR calls")].into_iter().chain(std::iter::repeat_n(request("GET big"), COUNT)));
    let before = keyspace.freeze().digest(LogIndex(0));
    out.clear();
    assert_eq!(keyspace.apply_in_place(&exec_entry(&body), &SlowLimit::default(), &mut out), Ok(Applied::Missed));
    assert_eq!(keyspace.freeze().digest(LogIndex(0)), before);
    assert_eq!(keyspace.apply_blocking(&exec_entry(&body), &mut out), Ok(Applied::Reply));
    assert!(out == format!("*{}\r\n:1\r\n{}", COUNT + 1, value.repeat(COUNT)).as_bytes());
}

#[test]
fn a_script_gets_a_reply_of_a_few_long_strings() {
    const BYTES: usize = UNMEASURED_CALL_BYTES_MAX + MIB;
    let mut keyspace = shard(Level::NEWEST, BYTES);
    let call = script("local values = redis.call('MGET', KEYS[1], KEYS[1]) return #values[1] + #values[2]");
    assert_eq!(outcome(&mut keyspace, &write_entry(&call)), format!(":{}\r\n", 2 * BYTES));
}

#[test]
fn a_large_key_may_be_named_a_few_times_only() {
    let mut keyspace = shard(Level::NEWEST, 8 * MIB);
    let combined =
        |keyspace: &mut Keyspace, count| apply(keyspace, 1, &format!("BITOP XOR result{}", " big".repeat(count)));
    assert_eq!(combined(&mut keyspace, 16), format!(":{}\r\n", 8 * MIB));
    assert_eq!(combined(&mut keyspace, 100_000), format!("-{}\r\n", errors::KEY_REPEATED));
    assert_eq!(read(&keyspace, 1, &format!("EXISTS{}", " big".repeat(1000))), ":1000\r\n");
}

#[test]
fn a_bit_field_cannot_end_past_the_size_limit() {
    let line = format!("BITFIELD bits SET i64 {} -1", 64 * MIB * 8 - 1);
    assert_eq!(apply(&mut shard(Level::NEWEST, 1), 1, &line), format!("-{}\r\n", errors::STRING_TOO_LONG));
    assert_eq!(apply(&mut shard(Level(3), 1), 1, &line), "*1\r\n:0\r\n", "level 3 is frozen");
}

#[test]
fn the_work_of_a_few_commands_is_counted_from_level_5_on() {
    let costly = request(&format!("JSON.DEL doc $[{}]", ["0"; 60].join(",")));
    let body = transaction_of(std::iter::repeat_n(costly, 7));
    for (level, is_stopped) in [(4, false), (5, true)] {
        let mut keyspace = shard(Level(level), 1);
        apply(&mut keyspace, 1, &format!(r#"JSON.SET doc $ {{"text":"{}"}}"#, "x".repeat(16 * MIB)));
        assert_eq!(outcome(&mut keyspace, &exec_entry(&body)).contains(Excess::Work.error()), is_stopped);
    }
}

#[test]
fn a_string_that_a_script_has_overwritten_many_times_is_restored() {
    for between in ["", "redis.call('APPEND', 'big', 'more')", "redis.call('SET', 'big', ('z'):rep(9000))"] {
        let mut keyspace = shard(Level::NEWEST, 8000);
        let before = read(&keyspace, 1, "GET big");
        let overwrite = "for i = 1, 20 do redis.call('SETRANGE', 'big', i * 300, ('y'):rep(1000)) end";
        let source = format!("{overwrite} {between} {overwrite} return ('x'):rep(1e9)");
        assert!(outcome(&mut keyspace, &write_entry(&script(&source))).contains("it has changed nothing"));
        assert!(read(&keyspace, 1, "GET big") == before, "{between}");
    }
}
