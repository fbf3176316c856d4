//! Sketches that clients have damaged or made by hand. Those that commands make are compared with Redis's in `tests/oracle`.

use crate::keyspace::Keyspace;
use crate::keyspace::tests::{apply, read, whole};
use crate::keyspace::value::{Text, Value};
use crate::random::Random;
use crate::topology::{Database, Level};

fn keyspace() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    keyspace
}

fn bytes_of(keyspace: &Keyspace, key: &[u8]) -> Vec<u8> {
    let Value::String(text) = &keyspace.peek(key).unwrap().value else { panic!("no string") };
    text.as_bytes().into_owned()
}

#[test]
fn the_self_test_passes() {
    assert_eq!(super::test_hyperloglog(), Ok(()));
}

#[test]
fn a_damaged_sketch_is_used_or_refused_by_all_commands_alike_and_then_stays_as_it_is() {
    let (mut keyspace, mut random, mut refused) = (keyspace(), Random::new(1), 0);
    let originals = [0, 3, 200, 3000].map(|count| {
        let elements: String = (0..count).map(|element| format!(" {element}")).collect();
        apply(&mut keyspace, 1, &format!("PFADD {count}{elements}"));
        bytes_of(&keyspace, count.to_string().as_bytes())
    });
    for _ in 0..400 {
        let mut bytes = originals[random.below(originals.len())].clone();
        let at = random.below(bytes.len());
        match random.below(4) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, random.below(256) as u8),
            2 => bytes[at..].fill(random.below(256) as u8),
            _ => bytes[at] = random.below(256) as u8,
        }
        keyspace.put(b"k", Value::String(Text::encode(&bytes)), None);
        let (count, version) = (read(&keyspace, 1, "PFCOUNT k"), keyspace.version_of(Database::FIRST, b"k"));
        let is_refused = count.starts_with('-');
        for line in ["PFCOUNT k 3", "PFADD k a b c", "PFMERGE k 200", "PFMERGE other k", "PFDEBUG TODENSE k"] {
            let reply = apply(&mut keyspace, 1, line);
            assert!(if is_refused { reply == count } else { !reply.starts_with('-') }, "{line}: {reply}");
        }
        assert!(!is_refused || keyspace.version_of(Database::FIRST, b"k") == version);
        refused += usize::from(is_refused);
    }
    assert!((100..390).contains(&refused), "{refused}");
}

#[test]
fn a_sparse_sketch_of_a_server_that_allows_longer_ones_becomes_dense() {
    let mut keyspace = keyspace();
    let runs_of_one = [&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80"[..], &[0; 16_384]].concat();
    keyspace.put(b"k", Value::String(Text::raw(runs_of_one)), None);
    assert_eq!(read(&keyspace, 1, "PFCOUNT k"), ":0\r\n");
    assert_eq!(apply(&mut keyspace, 1, "PFADD k a b"), ":1\r\n");
    assert_eq!(apply(&mut keyspace, 1, "PFDEBUG ENCODING k"), "+dense\r\n");
    assert_eq!(read(&keyspace, 1, "PFCOUNT k"), ":2\r\n");
}

#[test]
fn an_unknown_subcommand_is_quoted_whole_from_level_2() {
    let name = "x".repeat(300);
    for (level, quoted) in [(Level(1), &name[..128]), (Level(2), &name[..])] {
        let mut keyspace = whole();
        keyspace.rise(level);
        apply(&mut keyspace, 1, "PFADD k a");
        let reply = apply(&mut keyspace, 1, &format!("PFDEBUG {name} k"));
        assert_eq!(reply, format!("-ERR Unknown PFDEBUG subcommand '{quoted}'\r\n"));
    }
}

#[test]
fn the_first_level_has_neither_sketches_nor_places() {
    for line in ["PFADD k a", "GEOADD k 1 2 a"] {
        assert!(apply(&mut whole(), 1, line).starts_with("-ERR unknown command"), "{line}");
    }
}
