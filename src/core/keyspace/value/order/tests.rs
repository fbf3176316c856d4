//! The order of small hashes and sets as clients see it. `tests/oracle/order.rs` compares it with a real server's.

use crate::keyspace::rdb::{decode, dump, unseal};
use crate::keyspace::tests::{apply, read, whole};
use crate::keyspace::{Keyspace, Loader};
use crate::topology::Level;

fn after(level: Level, lines: &[&str]) -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(level);
    lines.iter().for_each(|line| assert!(!apply(&mut keyspace, 1, line).starts_with('-'), "{line}"));
    keyspace
}

/// The strings of a reply.
fn words(keyspace: &Keyspace, line: &str) -> String {
    let reply = read(keyspace, 1, line);
    reply.lines().filter(|line| !line.starts_with(['*', '$'])).collect::<Vec<_>>().join(" ")
}

#[test]
fn members_keep_insertion_order_except_in_an_intset() {
    let lines = ["SADD s 30 4 z 2 y x", "SREM s y", "SADD s y z", "SADD t m", "SMOVE t s m", "COPY s c"];
    let keyspace = after(Level(1), &lines);
    for line in ["SMEMBERS s", "SRANDMEMBER s 7", "SORT_RO s BY nosort", "SMEMBERS c"] {
        assert_eq!(words(&keyspace, line), "4 30 z 2 x y m", "{line}");
    }
    assert_eq!(words(&keyspace, "SSCAN s 0 COUNT 1"), "0 4 30 z 2 x y m");
}

#[test]
fn sets_of_sets_have_the_order_of_redis() {
    let lines = ["SADD a z 9 3 y 1", "SADD b x 1 y 3 9 w", "SADD n 9 8 7 3 2 1", "SADD z z"];
    let mut keyspace = after(Level(1), &lines);
    for (name, keys, answered, stored) in [
        ("SINTER", "b a", "9 3 y 1", "9 3 y 1"),
        ("SINTER", "a n", "9 3 1", "1 3 9"),
        ("SUNION", "a n b", "z 9 3 y 1 2 7 8 x w", "z 9 3 y 1 2 7 8 x w"),
        ("SDIFF", "a z", "3 9 y 1", "3 9 y 1"),
        ("SDIFF", "a z z z z", "9 3 y 1", "9 3 y 1"),
    ] {
        assert_eq!(words(&keyspace, &format!("{name} {keys}")), answered, "{name} {keys}");
        apply(&mut keyspace, 1, &format!("{name}STORE to {keys}"));
        assert_eq!(words(&keyspace, "SMEMBERS to"), stored, "{name}STORE {keys}");
    }
}

#[test]
fn the_order_is_state_from_level_1_on() {
    for level in [Level::FIRST, Level(1)] {
        for lines in [["HSET k a 1 b 1", "HSET k b 1 a 1"], ["SADD k a b", "SADD k b a"]] {
            let [one, other] = lines.map(|line| after(level, &[line]).digest());
            assert_eq!(one == other, level.is_first(), "{lines:?}");
        }
    }
}

#[test]
fn items_from_before_the_upgrade_stay_where_they_are_and_new_ones_follow_them() {
    let mut keyspace = after(Level::FIRST, &["HSET h a 1 b 1 c 1 d 1", "SADD s a b c d"]);
    let before = words(&keyspace, "HKEYS h");
    keyspace.rise(Level(1));
    apply(&mut keyspace, 1, "HSET h z 1 a 2 y 1 x 1");
    apply(&mut keyspace, 1, "SADD s z a y x");
    let mut loader = Loader::new();
    keyspace.freeze().pieces(4096).for_each(|piece| loader.push(&piece).unwrap());
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.digest(), keyspace.digest());
    for line in ["HKEYS h", "SMEMBERS s"] {
        assert_eq!(words(&loaded, line), format!("{before} z y x"));
    }
}

#[test]
fn an_outgrown_listpack_leaves_no_trace() {
    let many = |count: usize| (0..count).map(|number| format!(" w{number}")).collect::<String>();
    let (hash, set, long) = (format!("HSET k{}", many(1024)), format!("SADD k{}", many(128)), "l".repeat(65));
    for lines in [
        [&hash, "HSET k one more"],
        [&hash, &format!("HSET k w0 {long}")],
        [&hash, "HEXPIRE k 10 FIELDS 1 w500"],
        [&set, "SADD k more"],
        [&set, &format!("{set} w0")],
        ["SADD k a b c d", &format!("SADD k {long}")],
    ] {
        assert_eq!(words(&after(Level(1), &lines[..1]), "OBJECT ENCODING k"), "listpack");
        assert!(after(Level(1), &lines).digest() == after(Level::FIRST, &lines).digest(), "{}", lines[1]);
    }
}

#[test]
fn a_dump_keeps_the_order() {
    let mut keyspace = after(Level(1), &["HSET h z 1 y 1 x 1 w 1", "SADD s a 9 3 z y", "SREM s a", "SADD n 3 2 1"]);
    for (key, line, order) in
        [(b"h", "HKEYS to", "z y x w"), (b"s", "SMEMBERS to", "9 3 z y"), (b"n", "SMEMBERS to", "1 2 3")]
    {
        let payload = dump(&keyspace.peek(key).unwrap().value, keyspace.time_of(None, keyspace.log_time()));
        keyspace.put(b"to", decode(unseal(&payload).unwrap(), 100, Level(1)).unwrap(), None);
        assert_eq!(words(&keyspace, line), order);
    }
}
