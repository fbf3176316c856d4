//! Flags, marks and tokens in combination with Redis commands. Replies are compared with memcached's in `tests/oracle/memcached.rs`.

use crate::keyspace::Keyspace;
use crate::keyspace::tests::{apply, read, whole};
use crate::topology::Level;

fn newest() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    keyspace
}

#[test]
fn add_sets_what_is_absent_with_flags_and_a_date() {
    let mut keyspace = newest();
    for (line, reply) in [
        ("MC.FLAGS k", "$-1\r\n"),
        ("MC.ADD k 4294967295 5000 v", ":1\r\n"),
        ("MC.ADD k 1 0 other", ":0\r\n"),
        ("MC.FLAGS k", ":4294967295\r\n"),
        ("GET k", "$1\r\nv\r\n"),
        ("PTTL k", ":4000\r\n"),
        ("MC.ADD old 1 999 v", ":1\r\n"),
        ("MC.ADD plain 0 0 12", ":1\r\n"),
        ("OBJECT ENCODING plain", "$3\r\nint\r\n"),
        ("MC.ADD bad 4294967296 0 v", "-ERR value is not an integer or out of range\r\n"),
        ("MC.ADD bad 0 -1 v", "-ERR invalid expire time in 'mc.add' command\r\n"),
        ("DBSIZE", ":2\r\n"),
    ] {
        assert_eq!(apply(&mut keyspace, 1000, line), reply, "{line}");
    }
}

#[test]
fn changes_in_place_keep_flags_and_new_values_drop_them() {
    for (line, key, flags) in [
        ("APPEND k 1", "k", 7),
        ("SETRANGE k 2000 x", "k", 7),
        ("SETBIT k 0 1", "k", 7),
        ("INCR k", "k", 7),
        ("INCRBYFLOAT k 0.5", "k", 7),
        ("EXPIRE k 10", "k", 7),
        ("RENAME k other", "other", 7),
        ("COPY k other", "other", 7),
        ("SET k 1 KEEPTTL", "k", 0),
        ("GETSET k 1", "k", 0),
    ] {
        let mut keyspace = newest();
        apply(&mut keyspace, 1, "MC.ADD k 7 0 12");
        assert!(!apply(&mut keyspace, 1, line).starts_with('-'), "{line}");
        assert_eq!(read(&keyspace, 1, &format!("MC.FLAGS {key}")), format!(":{flags}\r\n"), "{line}");
    }
}

#[test]
fn a_client_that_read_an_older_value_does_not_win() {
    let mut keyspace = newest();
    let token = |keyspace: &Keyspace| read(keyspace, 1, "MC.MG k c").split("\r\n").nth(6).unwrap().to_owned();
    let win = |keyspace: &mut Keyspace, token: &str| apply(keyspace, 1, &format!("MC.WIN k {token} X HD\r\n"));
    apply(&mut keyspace, 1, "MC.ADD k 0 0 v");
    apply(&mut keyspace, 1, "MC.MD k I");
    let old = token(&keyspace);
    apply(&mut keyspace, 1, "MC.MD k I");
    let (new, digest) = (token(&keyspace), keyspace.digest());
    assert!(win(&mut keyspace, &old).contains("HD Z X"));
    assert_eq!(keyspace.digest(), digest);
    assert!(win(&mut keyspace, &new).contains("HD X W"));
    assert!(win(&mut keyspace, &new).contains("HD Z X"));
    assert!(read(&keyspace, 1, "MC.MG k c").contains(&format!("HD c{new} Z X")));
}
