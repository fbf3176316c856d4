//! Commands in, keys out.

use super::*;
use crate::keyspace::rdb::tests::{describe, load};
use crate::protocol::resp::request::{parse_array, split_words};

const NOW: LogTime = LogTime(1_000_000);

/// Executes lines that begin with their database.
fn replayed(lines: &[&str]) -> AofReplay {
    let mut replay = AofReplay::new(NOW);
    for line in lines {
        let (database, command) = line.split_once(' ').unwrap();
        let (words, mut spans) = (split_words(command.as_bytes()).unwrap(), Vec::new());
        let request = request_of(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        parse_array(&request, &mut spans).unwrap();
        replay.execute(database.parse().unwrap(), Args::new(&request, &spans)).unwrap();
    }
    replay
}

fn keys_after(lines: &[&str]) -> Vec<String> {
    let line = |key: ReplayedKey<'_>| match key {
        ReplayedKey::Whole(RdbKey { database, name, expire_at_ms, payload }) => {
            let expiry = expire_at_ms.map_or(String::new(), |ms| format!("@{ms}"));
            format!("{database} {}{expiry}: {}", name.escape_ascii(), describe(&load(&payload).unwrap()))
        }
        ReplayedKey::Spoiled(database, name, reason) => format!("{database} {}! {reason}", name.escape_ascii()),
    };
    let replay = replayed(lines);
    let mut keys: Vec<String> = replay.notes().map(str::to_owned).collect();
    let visited = replay.visit_keys(|key| {
        keys.push(line(key));
        Ok::<(), ReadError>(())
    });
    visited.unwrap();
    keys.sort();
    keys
}

#[test]
fn nothing_expires_and_durations_count_from_now() {
    let lines = ["0 SET session 1 PXAT 5", "0 INCR session", "0 PEXPIREAT session 2000000", "0 SETEX old 2 v"];
    assert_eq!(keys_after(&lines), ["0 old@1002000: string v", "0 session@2000000: string 2"]);
    assert_eq!(keys_after(&["0 HSET h f v", "0 HPEXPIREAT h 7 FIELDS 1 f"]), ["0 h: hash f=v@7"]);
}

#[test]
fn databases_are_swapped_and_emptied_and_keys_go_between_them() {
    let lines = [
        "5 SET gone 1",
        "0 FLUSHALL",
        "0 SET a 1 PXAT 9",
        "200 SET b 2",
        "7 SET c 3",
        "7 FLUSHDB",
        "0 SWAPDB 200 1",
        "0 COPY a b DB 1",
        "0 COPY a d",
        "1 COPY b d DB 0 REPLACE",
        "0 MOVE a 2",
    ];
    assert_eq!(keys_after(&lines), ["0 d: string 2", "1 b: string 2", "2 a@9: string 1"]);
}

#[test]
fn scripts_run_on_any_keys() {
    let source = "redis.call('incr', KEYS[1]) redis.call('rpush', 'other', ARGV[1])";
    let sha = String::from_utf8(Sha::of(source.as_bytes()).hex().into()).unwrap();
    let lines = [&format!("3 EVAL \"{source}\" 1 n a"), &format!("3 EVALSHA {sha} 1 n b"), "3 EVALSHA 00 1 k"];
    let failed = "3 k! EVALSHA of the AOF failed: its script is not in the file";
    assert_eq!(keys_after(&lines), [failed, "3 n: string 2", "3 other: list a b"]);
    assert_eq!(keys_after(&["0 EVAL \"redis.call('set', 'k', 1)\" 0"]), ["0 k: string 1"]);
}

#[test]
fn a_spoiled_key_is_reported_while_it_exists() {
    let unknown = "the AOF has the command NEW.ADD, which is not known here";
    let lines = [
        "0 new.add a 1",
        "0 NEW.ADD deleted 1",
        "0 NEW.ADD overwritten 1",
        "0 DEL deleted",
        "0 SET overwritten v",
        "0 RENAME a b",
        "0 XADD b 1-1 f v",
        "0 SADD sound m",
        "0 SUNIONSTORE union sound b",
        "0 SET s v NEWOPTION",
    ];
    let expected = [
        &format!("0 b! {unknown}"),
        "0 overwritten: string v",
        "0 s! SET of the AOF failed: ERR syntax error",
        "0 sound: set m",
        &format!("0 union! {unknown}"),
        unknown,
    ];
    assert_eq!(keys_after(&lines), expected);
}

#[test]
fn msetex_sets_its_keys_and_not_its_count() {
    let lines = ["0 MSET 2 kept a old", "0 MSETEX 2 a new b new PXAT 7", "0 msetex 1 b newer XX KEEPTTL"];
    assert_eq!(keys_after(&lines), ["0 2: string kept", "0 a@7: string new", "0 b@7: string newer"]);
}

#[test]
fn the_commands_of_redis_8_are_replayed() {
    let lines = ["0 MSET a 1 b 2 c 3", "0 DELEX a IFEQ 1", "0 DELEX b IFEQ 1", "0 SET c 4 IFEQ 3", "0 INCREX b"];
    assert_eq!(keys_after(&lines), ["0 b: string 3", "0 c: string 4"]);
    let plain = ["0 XADD s 1-1 f v", "0 XADD s 2-1 f v", "0 XDEL s 1-1"];
    assert_eq!(keys_after(&[plain[0], plain[1], "0 XDELEX s DELREF IDS 1 1-1"]), keys_after(&plain));
}

#[test]
fn an_idempotent_producer_adds_each_entry_once() {
    let lines = ["0 XADD s IDMPAUTO p 1-0 f v", "0 XADD s IDMP p a MAXLEN 5 2-0 f v", "0 XADD s IDMP p a * f v"];
    assert_eq!(keys_after(&lines), keys_after(&["0 XADD s 1-0 f v", "0 XADD s 2-0 f v"]));
    assert_eq!(keys_after(&["0 XADD s 1-0 f v", "0 XIDMPRECORD s p a 1-0"]), keys_after(&["0 XADD s 1-0 f v"]));
}

#[test]
fn no_old_or_partial_value_survives_an_unknown_command() {
    let unknown = |name| format!("the AOF has the command {name}, which is not known here");
    let lines = ["0 MSET a old other kept", "1 SET a kept", "0 SHUFFLE 2 a list value", "0 RPUSH list tail"];
    let (a, list) = (format!("0 a! {}", unknown("SHUFFLE")), format!("0 list! {PERHAPS_CREATED}"));
    assert_eq!(keys_after(&lines), [&a, &list, "0 other: string kept", "1 a: string kept", &unknown("SHUFFLE")]);
    let lines = ["1 SET a old", "0 WIPE ASYNC", "0 SET b new"];
    assert_eq!(keys_after(&lines), ["0 b: string new", &format!("1 a! {}", unknown("WIPE")), &unknown("WIPE")]);
}

#[test]
fn commands_with_known_keys_leave_their_other_arguments_alone() {
    let lines =
        ["0 SET v kept", "0 TS.MADD a 1 v b 1 v", "0 BF.LOADCHUNK c 1 v", "0 VADD d VALUES 1 1 v", "0 FT.CREATE v"];
    let names: Vec<String> = keys_after(&lines).iter().map(|line| line[..4].to_owned()).collect();
    assert_eq!(names, ["0 a!", "0 b!", "0 c!", "0 d!", "0 v:", "sear"]);
}

#[test]
fn documents_and_filters_are_replayed() {
    let lines = ["0 JSON.MSET a $ [1] b $ 2", "0 JSON.ARRAPPEND a $ 2", "0 JSON.DEL b", "0 BF.MADD c v w"];
    assert_eq!(keys_after(&lines), ["0 a: ReJSON-RL [1,2]", "0 c: MBbloom-- 2"]);
    let items: String = (0..3000).map(|item| format!(" {item}")).collect();
    for (growth, expected) in
        [("NONSCALING", "0 f: MBbloom-- 2000"), ("EXPANSION 32768", "0 f! BF.MADD of the AOF failed")]
    {
        let keys = keys_after(&[&format!("0 BF.RESERVE f 0.01 2000 {growth}"), &format!("0 BF.MADD f{items}")]);
        assert!(keys[0].starts_with(expected), "{keys:?}");
    }
}

#[test]
fn flushed_slots_lose_their_keys_in_all_databases() {
    // The slots of `b` and `a` are 3300 and 15495.
    for flush in ["0 CLUSTER FLUSHSLOT 3300 ASYNC", "0 TRIMSLOTS RANGES 2 1 2 3000 4000", "0 SFLUSH 0 3300"] {
        assert_eq!(keys_after(&["0 MSET a 1 b 2", "1 SET {b}1 3", flush]), ["0 a: string 1"], "{flush}");
    }
}

#[test]
fn libraries_reflect_the_end_of_the_file() {
    let code = |name| format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
    let load = |name| format!("0 FUNCTION LOAD {:?}", code(name));
    let mut replay = replayed(&[&load("a"), &load("b"), "0 FUNCTION DELETE a", "0 FLUSHALL"]);
    assert_eq!(replay.libraries(), [code("b").into_bytes()]);
    assert!(AofReplay::new(NOW).libraries().is_empty());
}

#[test]
fn a_document_that_may_differ_on_the_server_is_reported() {
    for (command, is_reported) in [
        ("JSON.DEL d $[?(@.a>=@.b)]", true),
        ("JSON.SET d $.a.b 1", true),
        ("JSON.NUMINCRBY d $[0] 0.0001", true),
        ("JSON.NUMINCRBY d $[0] 1", false),
        ("JSON.DEL d $[-9]", false),
        ("JSON.NUMINCRBY d $.a 1", true),
        ("JSON.TOGGLE d $[*]", true),
        ("JSON.ARRAPPEND d $ 19.99; JSON.NUMINCRBY d $[0] 0.0001", false),
        ("JSON.SET d $ [0.1] FPHA FP16; JSON.NUMINCRBY d $[0] 0.00001", true),
        ("JSON.SET t $ [0.1] FPHA FP16; RENAME t d; JSON.NUMINCRBY d $[0] 0.00001", true),
    ] {
        let lines = ["JSON.SET d $ [1.5,2.5]"].into_iter().chain(command.split("; "));
        let lines = Vec::from_iter(lines.map(|line| format!("0 {line}")));
        let keys = keys_after(&Vec::from_iter(lines.iter().map(String::as_str)));
        assert_eq!(keys[0].starts_with("0 d!"), is_reported, "{command}: {keys:?}");
    }
}
