//! Calls in, replies out: conversions, limits, undo, sources and the registry.

use proptest::prelude::*;

use super::super::tests::{SEED, apply, read, whole};
use super::super::{Applied, Entry, Loader};
use super::*;
use crate::keyspace::call::undo::Journal;
use crate::keyspace::migration::tests as moves;
use crate::keyspace::store::full_key::FullKey;
use crate::protocol::internal::transaction;
use crate::protocol::resp::request::{parse_array, write_array};
use crate::protocol::script::{
    LookupReply, ScriptOffer, Shortage, listed_keys, read_elsewhere, split_keys_read, write_lookup,
};
use crate::topology::{Epoch, Level, LogIndex, LogTime, Selection};

pub(super) const NOW: u64 = 1_000_000;
const FOREIGN: &str = "-ERR Script attempted to access a non local key";

pub(super) fn of_all_slots() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level(1));
    keyspace
}

/// A keyspace that owns the slots of `{t}`, database 1 and the registry.
fn of_some_slots() -> Keyspace {
    let mut keyspace = Keyspace::new(SEED);
    ["t", "db1", "db16"].iter().for_each(|tag| keyspace.own(Slot::of_key(tag.as_bytes()), Epoch(1)));
    keyspace.rise(Level(1));
    keyspace
}

fn request(words: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_array(&mut bytes, words.iter().map(|word| word.as_bytes()));
    bytes
}

pub fn head(source: &str) -> CallHead<'_> {
    let (source, flags) = (source.as_bytes(), ScriptFlags::of_script(source.as_bytes()).unwrap_or_default());
    CallHead { sha: Sha::of(source), flags, source: Some(source), ..CallHead::default() }
}

pub fn call(head: CallHead<'_>) -> Vec<u8> {
    let (asked, mut spans, mut call) = (request(&["EVAL", "", "1", "{t}k", "argument"]), Vec::new(), Vec::new());
    parse_array(&asked, &mut spans).unwrap();
    head.write(Args::new(&asked, &spans), &mut call);
    call
}

fn log_bytes(keyspace: &mut Keyspace, request: &[u8], resp3: bool) -> Vec<u8> {
    let (time, selection, mut out) = (LogTime(NOW), Selection::DEFAULT, Vec::new());
    let entry = Entry::Write { time, seed: 1, resp3, identity: None, seen: 0, selection, request };
    assert_eq!(keyspace.apply(&entry, &mut out), Ok(Applied::Reply));
    out
}

pub(super) fn shown(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).replace("\r\n", " ").trim_end().to_owned()
}

pub(super) fn log(keyspace: &mut Keyspace, request: &[u8]) -> String {
    shown(&log_bytes(keyspace, request, false))
}

pub(super) fn eval(keyspace: &mut Keyspace, source: &str) -> String {
    log(keyspace, &call(head(source)))
}

pub(super) fn exec(keyspace: &mut Keyspace, requests: &[Vec<u8>]) -> String {
    let (time, selection, mut body, mut out) = (LogTime(NOW), Selection::DEFAULT, Vec::new(), Vec::new());
    transaction::put(&mut body, std::iter::empty(), &requests.concat());
    let entry = Entry::Exec { time, seed: 1, resp3: false, identity: None, seen: 0, selection, body: &body };
    assert_eq!(keyspace.apply(&entry, &mut out), Ok(Applied::Reply));
    shown(&out)
}

pub(super) fn ask(keyspace: &Keyspace, clock: u64, request: &[u8]) -> (Read, Vec<u8>) {
    let (mut spans, mut out) = (Vec::new(), Vec::new());
    parse_array(request, &mut spans).unwrap();
    let at = ReadAt::new(LogTime(clock), Selection::DEFAULT);
    (keyspace.read(Args::new(request, &spans), at, &mut out), out)
}

#[track_caller]
pub(super) fn begins(reply: &str, expected: &str) {
    assert!(reply.starts_with(expected), "{reply:.300}\nshould begin with\n{expected}");
}

#[test]
fn values_are_converted_as_redis_does() {
    let mut keyspace = of_all_slots();
    apply(&mut keyspace, NOW, "HSET h f v");
    apply(&mut keyspace, NOW, "ZADD z 1.5 m");
    for (source, resp2, resp3) in [
        (
            "return {KEYS[1], ARGV[1], -3.9, true, false, nil, 1}",
            "*5 $4 {t}k $8 argument :-3 :1 $-1",
            "*5 $4 {t}k $8 argument :-3 :1 _",
        ),
        ("return {ok = 'a\\r\\n+b'}", "+a  +b", ""),
        ("return redis.error_reply('oops')", "-ERR oops", ""),
        ("return {2^63, 0/0}", "*2 :-9223372036854775808 :-9223372036854775808", ""),
        ("return {big_number = '1\\n2'}", "$3 1 2", "(1 2"),
        ("return {verbatim_string = {format = 'md', string = 'x'}}", "$1 x", "=5 md :x"),
        ("return {set = {a = true}}", "*1 $1 a", "~1 $1 a"),
        ("return {redis.call('echo', 1e15), redis.call('echo', 0.1)}", "*2 $16 1000000000000000 $3 0.1", ""),
        ("return {redis.call('get', 'none') == false, redis.call('ping').ok}", "*2 :1 $4 PONG", ""),
        ("redis.setresp(3) return redis.call('hgetall', 'h')", "*2 $1 f $1 v", "%1 $1 f $1 v"),
        (
            "redis.setresp(3) return {redis.call('zscore', 'z', 'm'), redis.call('get', 'none') == nil}",
            "*2 $3 1.5 :1",
            "*2 ,1.5 #t",
        ),
        ("return redis.pcall('nosuch')", "-ERR Unknown Redis command called from script", ""),
        ("return redis.pcall('get')", "-ERR Wrong number of args calling Redis command from script", ""),
        ("return redis.pcall('eval', 'return 1', 0)", "-ERR This Redis command is not allowed from script", ""),
        ("return redis.call('publish', 'channel', 'message')", ":0", ""),
    ] {
        assert_eq!(eval(&mut keyspace, source), resp2, "{source}");
        let expected = if resp3.is_empty() { resp2 } else { resp3 };
        assert_eq!(shown(&log_bytes(&mut keyspace, &call(head(source)), true)), expected, "{source}");
    }
    assert!(eval(&mut keyspace, "local t = {} t[1] = t return t").ends_with("*1 -ERR reached lua stack limit"));
}

#[test]
fn an_error_names_its_line_and_keeps_earlier_writes() {
    let (mut keyspace, source) =
        (of_some_slots(), "#!lua\nredis.call('set', KEYS[1], 'x')\nredis.call('incr', KEYS[1])");
    let sha = shown(&Sha::of(source.as_bytes()).hex());
    let error = format!("-ERR value is not an integer or out of range script: {sha}, on @user_script:3.");
    assert_eq!(eval(&mut keyspace, source), error);
    assert_eq!(read(&keyspace, NOW, "GET {t}k"), "$1\r\nx\r\n");
}

#[test]
fn pcall_cannot_catch_an_exceeded_budget() {
    let mut keyspace = of_all_slots();
    apply(&mut keyspace, NOW, "SADD s m");
    apply(&mut keyspace, NOW, "SETRANGE long 100000 x");
    apply(&mut keyspace, NOW, &format!("SET {} x", "a".repeat(60_000)));
    let before = (keyspace.digest(), keyspace.usage());
    let (too_long, too_large) = ("-ERR Script ran for too long", "-ERR Script used more than 64 MiB");
    for (body, error) in [
        ("redis.call('keys', 'nothing*')", too_long),
        ("redis.call('keys', '*' .. ('a'):rep(30000) .. 'b')", too_long),
        ("redis.call('srandmember', 's', -10000000)", too_long),
        ("redis.call('lcs', 'long', 'long')", too_long),
        ("redis.call('flushall')", too_long),
        ("string.rep('x', 100e6)", too_large),
    ] {
        let source = format!("redis.call('set', 'k', 'v') while true do pcall(function() {body} end) end");
        begins(&eval(&mut keyspace, &source), error);
    }
    begins(
        &eval(
            &mut keyspace,
            "redis.call('del', 's') local t = ('x'):rep(1e6) for i = 1, 50 do t = {t, t} end return t",
        ),
        too_long,
    );
    assert!(before == (keyspace.digest(), keyspace.usage()));
    assert_eq!(keyspace.script_counts().over_budget, 7);
}

#[test]
fn a_command_pays_for_its_work_and_not_for_the_size_of_its_key() {
    let mut keyspace = of_some_slots();
    eval(
        &mut keyspace,
        "for i = 1, 2000 do redis.call('zadd', KEYS[1], i, i) end redis.call('set', '{t}far', '1e4000')",
    );
    for (command, expected) in [
        ("'zrangebyscore', KEYS[1], 0, 'inf', 'limit', 0, 1", 0..1500),
        ("'zrangestore', '{t}to', KEYS[1], 0, -1", 80_000..100_000),
        ("'incrbyfloat', '{t}near', 0.1", 0..1500),
        ("'incrbyfloat', '{t}near', '1e-4000'", 30_000..40_000),
        ("'incrbyfloat', '{t}far', 1", 30_000..40_000),
    ] {
        let before = keyspace.script_counts().steps;
        assert_eq!(eval(&mut keyspace, &format!("redis.call({command})")), "$-1");
        let steps = keyspace.script_counts().steps - before;
        assert!(expected.contains(&steps), "{command}: {steps}");
    }
}

#[test]
fn scripts_of_a_transaction_share_one_budget_and_take_all_of_it_back() {
    let mut keyspace = of_all_slots();
    let (incr, costly) = (request(&["INCR", "n"]), call(head("for i = 1, 500 do redis.call('keys', 'x') end")));
    assert_eq!(exec(&mut keyspace, &[incr.clone(), costly.clone()]), "*2 :1 $-1");
    let reply = exec(&mut keyspace, &[incr.clone(), costly.clone(), costly, incr]);
    begins(&reply, "-EXECABORT Transaction discarded because of: ERR Script ran for too long");
    assert_eq!(read(&keyspace, NOW, "GET n"), "$1\r\n1\r\n");
}

#[test]
fn keys_of_other_shards_stop_a_script_or_send_it_there() {
    let mut keyspace = of_some_slots();
    begins(&eval(&mut keyspace, "return redis.pcall('get', 'far')"), FOREIGN);
    begins(&eval(&mut keyspace, "return redis.pcall('keys', '*')"), "-ERR Script used a command over all keys");
    assert_eq!(
        eval(&mut keyspace, "redis.call('select', 1) redis.call('set', 'far', 1) return redis.call('keys', '*')"),
        "*1 $3 far"
    );
    let mut moving = |source| log_bytes(&mut keyspace, &call(CallHead { may_move: true, ..head(source) }), false);
    assert_eq!(read_elsewhere(&moving("redis.call('time') redis.call('get', 'far')")), Some(Slot::of_key(b"far")));
    begins(&shown(&moving("redis.call('get', '{t}') redis.call('get', 'far')")), FOREIGN);
}

#[test]
fn select_ends_with_its_script() {
    let mut keyspace = of_some_slots();
    let script = call(head("redis.call('select', 1) return redis.call('incr', KEYS[1])"));
    assert_eq!(exec(&mut keyspace, &[script.clone(), request(&["INCR", "{t}k"]), script]), "*3 :1 :1 :2");
}

#[test]
fn time_stands_still_in_a_script_and_is_later_in_the_next() {
    let mut keyspace = of_some_slots();
    let source = "return {redis.call('time')[2], unpack(redis.call('time'))}";
    assert_eq!([(); 2].map(|()| eval(&mut keyspace, source)), ["*3 $1 0 $4 1000 $1 0", "*3 $1 1 $4 1000 $1 1"]);
}

#[test]
fn while_memory_is_full_a_script_adds_only_after_a_write_or_by_its_flag() {
    let mut keyspace = of_some_slots();
    for (source, reply) in [
        ("return redis.call('set', KEYS[1], 1)", "-OOM"),
        ("return redis.call('get', KEYS[1])", "$-1"),
        ("redis.call('del', KEYS[1]) return redis.call('set', KEYS[1], 1)", "+OK"),
        ("#!lua\nreturn 1", "-OOM"),
        ("#!lua flags=allow-oom\nreturn redis.call('set', KEYS[1], 1)", "+OK"),
    ] {
        begins(&log(&mut keyspace, &call(CallHead { shortage: Some(Shortage::Memory), ..head(source) })), reply);
    }
}

#[test]
fn a_read_cannot_write_and_waits_for_keys_that_are_about_to_expire() {
    let mut keyspace = of_some_slots();
    apply(&mut keyspace, NOW, "SET {t}undeclared v PX 100");
    let get = call(head("return redis.pcall('get', '{t}undeclared')"));
    assert_eq!(ask(&keyspace, NOW + 99, &get), (Read::Answered, b"$1\r\nv\r\n".into()));
    assert_eq!(ask(&keyspace, NOW + 100, &get), (Read::Unsettled, Vec::new()));
    begins(
        &shown(&ask(&keyspace, NOW, &call(head("redis.call('del', KEYS[1])"))).1),
        "-ERR Write commands are not allowed",
    );
    assert_eq!((keyspace.script_counts().runs, keyspace.script_sum()), (3, 0));
}

#[test]
fn apply_knows_the_sources_of_the_log_alone_also_after_a_snapshot() {
    let mut keyspace = of_some_slots();
    let source = format!("return {{redis.call('time')[2], math.random(1e9)}} --{}", "x".repeat(3000));
    let by_sha = call(CallHead { source: None, ..head(&source) });
    assert_eq!(ask(&keyspace, NOW, &by_sha).0, Read::NoSource);
    ask(&keyspace, NOW, &call(head(&source)));
    assert_eq!(ask(&keyspace, NOW, &by_sha).0, Read::Answered);
    begins(&log(&mut keyspace, &by_sha), "-NOSCRIPT");
    keyspace.scripts.add_source(false, source.as_bytes());
    begins(&log(&mut keyspace, &by_sha), "*2");

    let mut loader = Loader::new();
    keyspace.freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
    let mut loaded = loader.finish().unwrap();
    assert_eq!(log(&mut loaded, &by_sha), log(&mut keyspace, &by_sha));
    let digest = |keyspace: &Keyspace| keyspace.freeze().digest(LogIndex(1));
    assert_eq!(digest(&loaded), digest(&keyspace));
    eval(&mut loaded, "redis.call('echo', 1)");
    eval(&mut keyspace, "redis.call('echo', 2)");
    assert_ne!(digest(&loaded), digest(&keyspace), "what scripts called is in the state");
    keyspace.scripts.add_source(true, b"return 1");
    begins(&log(&mut keyspace, &by_sha), "-NOSCRIPT");
}

#[test]
fn libraries_are_loaded_whole_or_not_at_all() {
    let mut keyspace = of_all_slots();
    let library = |name: &str, function: &str| {
        format!(
            "#!lua name={name}\nlocal n = 0 redis.register_function('{function}', function(k, a) n = n + 1 return {{n, a[1]}} end)"
        )
    };
    for (source, reply) in [
        (library("one", "f"), "$3 one"),
        (library("one", "g"), "-ERR Library 'one' already exists"),
        (library("two", "F"), "-ERR Function F already exists"),
        (
            library("two", "g") + " redis.call('ping')",
            "-ERR Error registering functions: ERR user_function:2: Script attempted",
        ),
        ("#!lua name=two\n".into(), "-ERR No functions registered"),
    ] {
        begins(&log(&mut keyspace, &request(&["FUNCTION", "LOAD", &source])), reply);
    }
    let fcall = call(CallHead { function: b"f", ..head(&library("one", "f")) });
    assert_eq!([(); 2].map(|()| log(&mut keyspace, &fcall)), ["*2 :1 $8 argument"; 2], "nothing outlives a call");

    log(&mut keyspace, &request(&["SCRIPT", "LOAD", "return 1"]));
    apply(&mut keyspace, NOW, "FLUSHALL");
    let mut lookup = Vec::new();
    write_lookup(None, &[Sha::of(b"return 1"), Sha::default()], &mut lookup);
    let (_, answer) = ask(&keyspace, NOW, &lookup);
    let reply = LookupReply::read(&answer).unwrap();
    assert_eq!((reply.libraries.len(), reply.sources), (1, vec![&b"return 1"[..]]));
}

pub(super) fn at_level_2() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level(2));
    keyspace
}

#[test]
fn nil_is_refused_as_a_table_key_from_level_3_and_hangs_no_earlier_level() {
    // The table has two nodes, and the first is free. The chains of nil, 0 and false start there.
    let source = "local t = {[true] = 1, [true] = 1} t[nil] = 2 local n = t[nil] t[0] = 3 return t[false] or n + t[0]";
    let mut keyspace = at_level_2();
    begins(&eval(&mut keyspace, source), ":5");
    keyspace.rise(Level(3));
    begins(&eval(&mut keyspace, source), "-ERR user_script:1: table index is nil");
}

/// Offers scripts with their sources and this date, or without. Returns the reply.
fn offer(keyspace: &mut Keyspace, sources: &[String], date_ms: Option<u64>) -> String {
    let offers = sources.iter().map(String::as_bytes);
    let offers = offers.map(|source| ScriptOffer { sha: Sha::of(source), upload: date_ms.map(|date| (date, source)) });
    let mut request = Vec::new();
    ScriptOffer::write_all(&offers.collect::<Vec<_>>(), &mut request);
    log(keyspace, &request)
}

fn is_in_registry(keyspace: &Keyspace, source: &str) -> bool {
    let mut lookup = Vec::new();
    write_lookup(None, &[Sha::of(source.as_bytes())], &mut lookup);
    LookupReply::read(&ask(keyspace, NOW, &lookup).1).unwrap().sources == [source.as_bytes()]
}

#[test]
fn shared_scripts_evict_the_least_recently_used_and_never_a_loaded_one() {
    let mut keyspace = at_level_2();
    let sources: Vec<String> = (0..shared::SHARED_SCRIPTS_MAX + 2).map(|n| format!("return {n}")).collect();
    log(&mut keyspace, &request(&["SCRIPT", "LOAD", &sources[0]]));
    assert_eq!(offer(&mut keyspace, &sources[..2], None), "+lm");
    assert_eq!(offer(&mut keyspace, &sources[..3], Some(NOW)), "+lss");
    assert_eq!(offer(&mut keyspace, &sources[1..2], None), "+s");
    offer(&mut keyspace, &sources[3..], Some(NOW));
    assert_eq!([0, 1, 2, 3].map(|at| is_in_registry(&keyspace, &sources[at])), [true, true, false, true]);

    let large = ["a", "b"].map(|letter| letter.repeat(shared::SHARED_BYTES_MAX as usize / 2 + 1));
    log(&mut keyspace, &request(&["SCRIPT", "FLUSH"]));
    assert_eq!(keyspace.scripts_report().unwrap_or_default().shared, 0);
    assert_eq!(offer(&mut keyspace, &sources[..1], Some(NOW)), "+m", "a late offer does not undo the flush");
    assert_eq!(offer(&mut keyspace, &large, Some(NOW + 1)), "+ss");
    assert_eq!(keyspace.scripts_report().unwrap().shared, 1);
}

#[test]
fn loaded_scripts_have_limits_from_level_2_on() {
    let load = |keyspace: &mut Keyspace, source: &str| log(keyspace, &request(&["SCRIPT", "LOAD", source]));
    let mut keyspace = of_all_slots();
    keyspace.with_keys(Database::HIDDEN, |keyspace| {
        keyspace.edit_collection(registry::SCRIPTS, |all: &mut super::super::value::Hash| {
            (1..registry::LOADED_SCRIPTS_MAX).for_each(|n| _ = all.put(&n.to_le_bytes(), b"", None));
            (crate::keyspace::store::slot_data::Changed::Yes, ())
        });
    });
    ["return 1", "return 2"].iter().for_each(|source| begins(&load(&mut keyspace, source), "$40"));
    keyspace.rise(Level(2));
    begins(
        &load(&mut keyspace, "return 3"),
        "-ERR too many scripts are loaded: the limit is 100000 scripts and 128 MiB",
    );
    begins(&load(&mut keyspace, "return 1"), "$40");

    log(&mut keyspace, &request(&["SCRIPT", "FLUSH"]));
    let nearly_all = registry::LOADED_BYTES_MAX - 10;
    keyspace.with_keys(Database::HIDDEN, |keyspace| keyspace.set_number(b"scripts:bytes", nearly_all));
    begins(&load(&mut keyspace, "return 3"), "$40");
    begins(&load(&mut keyspace, "return 4"), "-ERR too many scripts");
    log(&mut keyspace, &request(&["SCRIPT", "FLUSH"]));
    begins(&load(&mut keyspace, "return 4"), "$40");
}

#[test]
fn a_call_that_asks_gets_the_keys_that_it_read_before_its_reply() {
    let mut keyspace = at_level_2();
    let source = "redis.call('set', 'written', 1) redis.call('mget', 'b', 'a') return 7";
    let answer = log_bytes(&mut keyspace, &call(CallHead { reports_reads: true, ..head(source) }), false);
    let (list, reply) = split_keys_read(&answer).unwrap();
    assert_eq!((listed_keys(list).unwrap().collect::<Vec<_>>(), reply), (vec![&b"a"[..], b"b"], &b":7\r\n"[..]));
    let stopped = head("redis.call('get', 'a') return string.rep('x', 2^27)");
    begins(&log(&mut keyspace, &call(CallHead { reports_reads: true, ..stopped })), "-ERR");
    assert_eq!(eval(&mut keyspace, source), ":7");
}

#[test]
fn scores_of_a_large_sorted_set_are_undone_and_count_as_the_whole_set() {
    const LATER: [&str; 7] = [
        "",
        "r('zadd', K, 9, 7) r('zadd', K, 1, 'other')",
        "for m = 1, 30 do r('zadd', K, -m, m) end",
        "r('zrem', K, 7) r('zadd', K, 3, 7)",
        "r('set', K, 'text')",
        "r('pexpire', K, 5000) r('zadd', K, 4, 8)",
        "r('flushdb') r('zadd', K, 1, 7)",
    ];
    let script = |body: &str| format!("local r, K = redis.call, '{{t}}z' r('select', 1) {body}");
    for first in ["r('zadd', K, 0.5, 7)", "r('zadd', K, '-0', 'new')", "r('zadd', K, 'nx', 1, 7)"] {
        for later in LATER {
            let mut keyspace = of_some_slots();
            keyspace.rise(Level::NEWEST);
            eval(&mut keyspace, &script("for m = 1, 500 do r('zadd', K, m, m) end"));
            let before = (keyspace.digest(), keyspace.usage());
            let stopped = script(&format!("{first} {later} r('select', 0) r('get', 'far')"));
            begins(&eval(&mut keyspace, &stopped), FOREIGN);
            assert_eq!((keyspace.digest(), keyspace.usage()), before, "{stopped}");
        }
    }

    let mut keyspace = of_all_slots();
    eval(&mut keyspace, "for m = 1, 500 do redis.call('zadd', 'z', m, m) end");
    let key = FullKey::new(Selection::DEFAULT.database, b"z");
    let counts = |scores: usize| {
        let mut journal = Journal::default();
        journal.open();
        for _ in 0..scores {
            journal.keep_score(&keyspace.store, key, b"7");
            journal.keep_value(&keyspace.store, key);
            journal.end_command();
        }
        journal.keep_value(&keyspace.store, key);
        journal.keep_key(&keyspace.store, key);
        (journal.steps(), journal.saved().edited_bytes, journal.saved().replaced_bytes)
    };
    assert_eq!([1, 2, 20].map(counts), [counts(0); 3]);
}

/// Writes of every kind to a few keys of two databases, as Lua.
fn writes() -> impl Strategy<Value = String> {
    #[rustfmt::skip]
    const COMMANDS: &[&str] = &[
        "'set', A, N", "'set', A, ('x'):rep(5000), 'px', N", "'setrange', A, N, 'patch'", "'setbit', A, N * 8, 1", "'append', A, N",
        "'bitfield', A, 'set', 'i64', N * 7, -1, 'incrby', 'u8', N * 7 + 3, 9", "'pexpire', A, N", "'persist', A", "'del', A, B",
        "'rename', A, B", "'copy', A, B, 'replace'", "'move', A, N % 2", "'select', N % 2", "'rpush', A, N, N", "'lpop', A",
        "'hset', A, N % 3, N", "'hpexpire', A, N, 'fields', 1, N % 3", "'sadd', A, N", "'spop', A", "'zadd', A, N, N % 3",
        "'select', 1) redis.call('flushdb'", "'zincrby', A, N, N % 300", "'zadd', A, 'gt', N, N % 300", "'zrem', A, N % 300",
        "'del', A) for m = 1, 200 do redis.call('zadd', A, m, m) end redis.call('ping'",
    ];
    let write = (prop::sample::select(COMMANDS), 0..4, 0..4, 1..7000).prop_map(|(command, a, b, number)| {
        format!("do local A, B, N = '{{t}}{a}', '{{t}}{b}', {number} redis.pcall({command}) end ")
    });
    prop::collection::vec(write, 0..30).prop_map(|writes| writes.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_stopped_script_has_changed_nothing(before in writes(), stopped in writes()) {
        let mut keyspace = of_some_slots();
        let state = |keyspace: &Keyspace| {
            let databases = [0, 1].map(|number| Selection::DEFAULT.select(number).unwrap().database);
            let versions = databases.map(|it| [b"{t}0", b"{t}1", b"{t}2", b"{t}3"].map(|key| keyspace.version_of(it, key)));
            (keyspace.digest(), keyspace.usage(), keyspace.next_expiry(), versions)
        };
        prop_assert_eq!(eval(&mut keyspace, &before), "$-1");
        super::super::tests::tick(&mut keyspace, NOW + 2000);
        let expected = state(&keyspace);
        begins(&eval(&mut keyspace, &format!("{stopped} redis.call('select', 0) redis.call('get', 'far')")), FOREIGN);
        prop_assert_eq!(state(&keyspace), expected);
    }

    #[test]
    fn a_moving_slot_arrives_without_the_writes_of_a_stopped_script(rounds in prop::collection::vec((writes(), writes()), 3)) {
        let (mut source, mut target) = (of_some_slots(), Keyspace::new(SEED));
        target.rise(Level(1));
        let slots: Vec<Slot> = source.owned().iter().collect();
        let number = moves::export(&mut source, moves::TARGET, &slots);
        moves::import(&source, &mut target, number);
        for (done, stopped) in rounds {
            moves::send(&source, &mut target, number, 4096);
            eval(&mut source, &done);
            begins(&eval(&mut source, &format!("{stopped} redis.call('select', 0) redis.call('get', 'far')")), FOREIGN);
            moves::round(&mut source, number);
        }
        moves::send(&source, &mut target, number, 4096);
        let expected = source.digest();
        moves::freeze(&mut source, number);
        moves::send(&source, &mut target, number, 4096);
        prop_assert_eq!(target.digest(), expected);
    }
}
