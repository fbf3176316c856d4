//! A hosted read gives the reply that one shard with all the keys would give, or leaves the request to a coordinator.

use super::super::tests::{apply, newest, read, tick};
use crate::keyspace::fork::SLOW_STEPS;
use crate::keyspace::{Keyspace, Read, ReadAt};
use crate::protocol::command::{CommandError, resolve_at, resolve_with_foreign};
use crate::protocol::internal::hosted::{Copies, Hosted, copy_request};
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::script::{CallHead, Sha};
use crate::topology::{Database, Level, LogTime, Selection};

const NOW: u64 = 1_000_000;
const NEEDS_LOCKS: &str = "@";

fn request(line: &str) -> Vec<u8> {
    request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

fn call(source: &str, keys: &str) -> Vec<u8> {
    let (sent, mut spans) = (request(&format!("EVAL_RO - {} {keys}", keys.split(' ').count())), Vec::new());
    parse_array(&sent, &mut spans).unwrap();
    let source = source.as_bytes();
    let mut call = Vec::new();
    CallHead { sha: Sha::of(source), read_only: true, source: Some(source), ..CallHead::default() }
        .write(Args::new(&sent, &spans), &mut call);
    call
}

/// The reply, or `None` if the read needs a fork.
fn answer(keyspace: &Keyspace, clock: u64, request: &[u8]) -> Option<Vec<u8>> {
    let (mut spans, mut out) = (Vec::new(), Vec::new());
    parse_array(request, &mut spans).unwrap();
    let at = ReadAt::new(LogTime(clock), Selection::DEFAULT);
    (keyspace.read_unless_slow(Args::new(request, &spans), at, SLOW_STEPS, &mut out)? == Read::Answered).then_some(out)
}

fn copies(guest: &Keyspace, bytes_max: usize) -> Copies {
    let keys: &[&[u8]] = &[b"b", b"c"];
    Copies::of_reply(&answer(guest, NOW, &copy_request(keys, bytes_max)).unwrap(), Database::FIRST, keys).unwrap()
}

/// Shards with the key `a`, and with all others.
fn shards(lines: &str) -> [Keyspace; 2] {
    let mut shards = [newest(), newest()];
    shards.iter_mut().for_each(|shard| tick(shard, NOW));
    for line in lines.split("; ") {
        apply(&mut shards[usize::from(line.split(' ').nth(1) != Some("a"))], NOW, line);
    }
    shards
}

fn hosted([host, guest]: &[Keyspace; 2], clock: u64, request: &[u8]) -> Option<String> {
    let Copies::Complete(guests) = copies(guest, 1 << 20) else { panic!("the values are short") };
    answer(host, clock, &Hosted::request(request, &guests, &[b"a"])).map(|reply| String::from_utf8(reply).unwrap())
}

#[test]
fn commands_get_the_reply_of_a_single_shard() {
    for (writes, reads) in [
        ("SADD a 1 2 3; SADD b 2 3 4", "SINTER a b; SUNION b a c; SDIFF b a; SINTER a c; SINTERCARD 2 a b LIMIT 1"),
        (
            "ZADD a 1 x 2 y; ZADD b 3 y; SADD c x",
            "ZUNION 3 a b c WEIGHTS 1 2 3 WITHSCORES; ZDIFF 2 a b; ZINTER 2 a b BAD",
        ),
        ("PFADD a 1 2; PFADD b 2 3 4", "PFCOUNT a b c; PFCOUNT b a b"),
        ("SET a ohmytext; SET b mynewtext EX 100", "LCS a b; LCS b a IDX; SINTER a b; PFCOUNT a b"),
    ] {
        let (shards, mut whole) = (shards(writes), newest());
        writes.split("; ").for_each(|line| _ = apply(&mut whole, NOW, line));
        for line in reads.split("; ") {
            assert_eq!(hosted(&shards, NOW, &request(line)), Some(read(&whole, NOW, line)), "{line}");
        }
    }
}

#[test]
fn a_value_above_the_limit_is_only_measured_and_a_large_read_gets_a_fork() {
    let members = Vec::from_iter((0..50_000).map(|number| format!("m{number}"))).join(" ");
    let large_guest = shards(&format!("SADD b {members}; SADD c 1"));
    assert!(matches!(copies(&large_guest[1], 1000), Copies::TooLong { bytes: 200_000.. }));
    let large_host = shards(&format!("SADD a {members}; SADD b m7"));
    assert_eq!(hosted(&large_host, NOW, &request("SINTER a b")).as_deref(), Some("*1\r\n$2\r\nm7\r\n"));
    assert_eq!(hosted(&large_host, NOW, &request("SUNION a b")), None);
}

#[test]
fn a_script_sees_only_its_declared_keys_and_a_slow_one_is_left_to_a_coordinator() {
    let shards = shards("SET a 1; SET b 2 PX 5000; SET {b}2 3");
    for (source, expected) in [
        ("return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])", ":3\r\n"),
        ("return redis.call('EXISTS', unpack(KEYS))", ":2\r\n"),
        ("return redis.call('PTTL', KEYS[2])", ":5000\r\n"),
        ("return redis.call('GET', '{b}2')", NEEDS_LOCKS),
        ("return redis.pcall('GET', '{a}2')", NEEDS_LOCKS),
        ("return redis.call('DBSIZE')", NEEDS_LOCKS),
        ("return redis.call('SORT_RO', KEYS[3], 'BY', '{b}*')", NEEDS_LOCKS),
        ("redis.call('SELECT', 1) return redis.call('GET', KEYS[1])", NEEDS_LOCKS),
        ("for i = 1, 1e6 do end", NEEDS_LOCKS),
    ] {
        assert_eq!(hosted(&shards, NOW, &call(source, "a b c")).as_deref(), Some(expected), "{source}");
    }
    assert_eq!(shards[0].script_counts().over_budget, 0);
    let refusal = hosted(&shards, NOW, &call("return redis.call('DEL', KEYS[1])", "a b")).unwrap();
    assert!(refusal.starts_with("-ERR Write commands are not allowed"), "{refusal}");
}

#[test]
fn nothing_expires_on_its_way_to_the_host() {
    let keys = shards("SADD a 1; SADD b 1; PEXPIRE b 50");
    assert_eq!(hosted(&keys, NOW + 80, &request("SINTERCARD 2 a b")).as_deref(), Some(":1\r\n"));
    let fields = shards("HSET b f 1 g 2; HPEXPIRE b 50 FIELDS 1 f");
    let length = call("return redis.call('HLEN', KEYS[2])", "a b");
    assert_eq!([20, 80].map(|ms| hosted(&fields, NOW + ms, &length).unwrap()), [":2\r\n", NEEDS_LOCKS]);
}

#[test]
fn clients_cannot_send_the_internal_commands() {
    for line in ["READ.COPY a 1", "READ.HOST a", "read.host x y a"] {
        let (bytes, mut spans) = (request(line), Vec::new());
        parse_array(&bytes, &mut spans).unwrap();
        let args = Args::new(&bytes, &spans);
        for resolved in [resolve_at(args, Level::NEWEST), resolve_with_foreign(args)] {
            assert!(matches!(resolved, Err(CommandError::UnknownCommand)), "{line}");
        }
    }
}
