//! Files of real servers, what else a file may have, and files that are cut or damaged.

use std::io;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::RdbError;
use super::super::crc64::crc64;
use super::super::samples::SAMPLES;
use super::super::tests::{describe, load, sealed};
use super::samples::{REDIS_6_2, REDIS_7_4, REDIS_8_8, VALKEY_9_1};
use super::*;
use crate::keyspace::value::Value;

const FILES: [&[u8]; 4] = [REDIS_6_2, REDIS_7_4, REDIS_8_8, VALKEY_9_1];
const COMMON: [&str; 10] = [
    "0 12: string 70000",
    "0 h: hash a=1",
    "0 ints: set 1 2",
    "0 l: list a 1 b",
    "0 long@4102444800123: string a*100",
    "0 s: string hello",
    "0 set: set a b",
    "0 x: stream 2",
    "0 z: zset a=1.5 b=-inf",
    "3 other: string 1",
];
const SINCE_7_4: [&str; 3] = [
    "0 large: hash a=1@4102444800001 b=b*70 c=3@4102444800500",
    "0 small: hash a=1@4102444800001 b=x c=3@4102444800500",
    "library #!lua name=lib",
];

fn line(item: RdbItem) -> Option<String> {
    Some(match item {
        RdbItem::Key(RdbKey { database, name, expire_at_ms, payload }) => {
            let expiry = expire_at_ms.map_or(String::new(), |ms| format!("@{ms}"));
            let value = load(&payload).map_or_else(|error| error.to_string(), |value| describe(&value));
            format!("{database} {}{expiry}: {value}", name.escape_ascii())
        }
        RdbItem::Untaken { database, name, reason } => format!("{database} {}: {reason}", name.escape_ascii()),
        RdbItem::Library(source) => format!("library {}", String::from_utf8_lossy(&source).lines().next()?),
        RdbItem::Note(note) => note,
        RdbItem::Aux { .. } => return None,
    })
}

fn lines(file: &[u8]) -> Result<Vec<String>, String> {
    RdbReader::new(file).filter_map(|item| item.map(line).map_err(|error| error.to_string()).transpose()).collect()
}

fn file(head: &str, body: &[u8]) -> Vec<u8> {
    let mut file = [head.as_bytes(), body, &[opcode::END]].concat();
    file.extend(crc64(&file).to_le_bytes());
    file
}

#[test]
fn files_of_real_servers_are_read() {
    let before_7_4 = ["0 large: hash a=1 b=b*70 c=3", "0 small: hash a=1 b=x c=3"];
    let since_8_8 = [
        "0 array: a value of the type array",
        "0 once: stream 1",
        "0 vectors: a value of the module type vectorset",
        "the producer state of streams (XADD with IDMP) is left out",
    ];
    let more: [&[&str]; 4] = [&before_7_4, &SINCE_7_4, &[&SINCE_7_4[..], &since_8_8].concat(), &SINCE_7_4];
    for (file, more) in FILES.into_iter().zip(more) {
        let (mut found, mut expected) = (lines(file).unwrap(), [&COMMON, more].concat());
        found.sort();
        expected.sort_unstable();
        assert_eq!(found, expected);
    }
    let first = RdbReader::new(REDIS_8_8).next().unwrap().unwrap();
    assert_eq!(first, RdbItem::Aux { name: b"redis-ver".to_vec(), value: b"8.8.0".to_vec() });
}

#[test]
fn entries_that_were_released_stay_pending() {
    let stream = RdbReader::new(REDIS_8_8).find_map(|item| match item.unwrap() {
        RdbItem::Key(key) if key.name == b"x" => load(&key.payload).ok(),
        _ => None,
    });
    let Some(Value::Stream(stream)) = stream else { panic!("no stream") };
    let group = stream.group(b"g").unwrap();
    let pending = |name| stream.pending_count(group, Some(stream.consumer(group, name).unwrap()));
    assert_eq!((pending(b"alice"), pending(b"")), (1, 1));
}

#[test]
fn the_end_of_every_form_is_found() {
    for (server, expected, payload) in SAMPLES {
        let (form, rest) = super::super::unseal(payload).unwrap().split_first().unwrap();
        let body = [&[*form, 1, b'k'], rest, b"\0\x01n\x01v"].concat();
        let found = lines(&file("VALKEY080", &body));
        assert_eq!(found, Ok(vec![format!("0 k: {expected}"), "0 n: string v".to_owned()]), "{server}");
    }
}

#[test]
fn optional_sections_of_a_file_are_read() {
    type Pieces<'a> = &'a [&'a [u8]];
    let module = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03";
    let values = b"\x01\x05\x02\x40\xff\x03abcd\x04abcdefgh\x05\x02{}\0";
    let cases: &[(&str, Pieces<'_>, &[&str])] = &[
        ("REDIS0006", &[b"\xfd\x10\0\0\0\0\x01k\x01v\0\x01n\x01v"], &["0 k@16000: string v", "0 n: string v"]),
        ("REDIS0009", &[b"\xfc\0\0\0\0\0\0\0\0\xf8\x41\0\x6b\x05\xf9\x07\0\x01k\x01v"], &["0 k@1: string v"]),
        ("REDIS0009", &[b"\x07\x01j", module, b"\x05\x02{}\0"], &["0 j: ReJSON-RL {}"]),
        ("REDIS0009", &[b"\x07\x01j", &module[..8], b"\x00", values], &["0 j: a value of the module type ReJSON-RL"]),
        (
            "REDIS0009",
            &[b"\x07\x01f\x81\x30\x16\xe5\xa2\x89\xbe\xf8\x04\x02\x00\x02\x01\x02\x00\x02\x02\0"],
            &["0 f: a value of the module type MBbloom--"],
        ),
        (
            "REDIS0009",
            &[b"\xf7", module, b"\x02\x01", values, b"\xf7", module, b"\x02\x02\0"],
            &["the auxiliary data of module type ReJSON-RL is left out"],
        ),
        ("REDIS0009", &[b"\xf7", module, b"\x02\x01\x02\0\0\xf7", module, b"\x02\x02\0"], &[]),
        ("REDIS0010", &[b"\xf6\x03lib\x03LUA\x01\x02hi\x04code"], &["library #!LUA name=lib"]),
        ("REDIS0012", &[b"\xf4\x05\x01\0\x16\x01h\x02\x07\x01a\x01v\0\x01b\x01w"], &["0 h: hash a=v@7 b=w"]),
        ("REDIS0012", &[b"\x17\x01h\x0d\x0d\0\0\0\x03\0\x01\x01\x02\x01\x03\x01\xff"], &["0 h: hash 1=2@3"]),
        (
            "REDIS0013",
            &[b"\xfc\x09\0\0\0\0\0\0\0\xf3\x01meta", values, b"\0\x01k\x01v"],
            &["0 k@9: string v", "module metadata on keys is left out; the keys are imported"],
        ),
        (
            "VALKEY080",
            &[b"\xf3\x03job\x01\x00\x09"],
            &["slots were moving to this server: their keys are taken from the server that they were leaving"],
        ),
    ];
    for (head, body, expected) in cases {
        assert_eq!(lines(&file(head, &body.concat())).unwrap(), *expected);
    }
    // Without a checksum: from before Redis 2.6, and with `rdbchecksum no`.
    assert_eq!(lines(b"REDIS0004\0\x01k\x01v\xff").unwrap(), ["0 k: string v"]);
    assert_eq!(lines(b"REDIS0006\0\x01k\x01v\xff\0\0\0\0\0\0\0\0").unwrap(), ["0 k: string v"]);
}

#[test]
fn errors_report_the_cause_and_the_position() {
    for (file, expected) in [
        (&b"*2\r\n$6\r\nSELECT"[..], "this is not an RDB file"),
        (b"REDIS0080", "the RDB is of version 80, which is not known here"),
        (b"REDIS0009\xfa", "the RDB is cut short, at byte 10, before the first key"),
        (b"REDIS0009\0\x01k\x05ab", "the RDB is cut short, at byte 15, in the key \"k\""),
        // A claimed length allocates nothing.
        (b"REDIS0009\0\x01k\x81\x7f\0\0\0\0\0\0\0", "the RDB is cut short, at byte 21, in the key \"k\""),
        (b"REDIS0009\0\x01k\x01v\xff12345678", "the RDB is damaged: its checksum does not match the 23 bytes"),
        (
            b"REDIS0011\0\x01\n\x01v\x18",
            "the RDB is damaged, or has a type that is not known here (number 24), at byte 15, after the key \"\\n\"",
        ),
    ] {
        assert_eq!(lines(file), Err(expected.to_owned()));
    }
    assert!(lines(b"REDIS0008\x06\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03").unwrap_err().contains("ReJSON-RL"));
}

/// Gives one byte at a time, and is interrupted before each.
struct Trickle<'a>(&'a [u8], bool);

impl Read for Trickle<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.1 = !self.1;
        if self.1 { Err(io::ErrorKind::Interrupted.into()) } else { self.0.read(&mut bytes[..1]) }
    }
}

#[test]
fn nothing_behind_the_checksum_is_read() {
    for file in FILES {
        let followed = [file, b"*1\r\n"].concat();
        let mut reader = RdbReader::new(Trickle(&followed, false));
        assert!(reader.by_ref().map(Result::unwrap).eq(RdbReader::new(file).map(Result::unwrap)));
        assert!(reader.next().is_none());
        assert_eq!((reader.bytes_read(), reader.into_inner().0), (file.len() as u64, &b"*1\r\n"[..]));
    }
}

#[test]
fn a_truncated_file_gives_exactly_one_error() {
    for file in FILES {
        for end in 0..file.len() {
            let errors: Vec<_> = RdbReader::new(&file[..end]).filter_map(Result::err).collect();
            assert!(matches!(errors[..], [RdbFileError { fault: RdbFault::CutShort, at, .. }] if at == end as u64));
        }
    }
}

#[test]
fn damage_never_goes_unnoticed() {
    let mut random = StdRng::seed_from_u64(31);
    for round in 0..4000 {
        let file = FILES[round % FILES.len()];
        let mut damaged = file.to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(HEAD_BYTES..damaged.len());
            match random.random_range(0..4) {
                0 => drop(damaged.remove(at)),
                1 => damaged.insert(at, random.random()),
                2 => damaged[at] = [0x80, 0x81, 0xc3, 0xf3][random.random_range(0..4)],
                _ => damaged[at] ^= 1 << random.random_range(0..8),
            }
        }
        let mut reader = RdbReader::new(&damaged[..]);
        let whole = reader.by_ref().map(|item| item.map(line)).filter(Result::is_err).count() == 0;
        // A false end before eight zeros looks like one without a checksum. Only the data after it reveals the damage.
        assert!(!whole || !reader.get_ref().is_empty() || damaged == file, "round {round}");
    }
}

#[test]
fn dumps_of_later_servers_are_translated() {
    let translated =
        |object: &[u8], version| translate(&sealed(object, version)).map(|payload| describe(&load(&payload).unwrap()));
    assert_eq!(translated(b"\0\x01a", 12).unwrap(), "string a");
    assert_eq!(translated(b"\xf3\x01meta\0\0\x01a", 14).unwrap(), "string a");
    assert_eq!(translated(b"\x16\x01\x01a\x01v\x07\0\0\0\0\0\0\0", 80).unwrap(), "hash a=v@7");
    assert_eq!(translated(b"\x1c\0\0", 14), Err(Untaken::Array));
    assert_eq!(translated(b"\0\x01ab", 12), Err(Untaken::NoValue(RdbError::Malformed("trailing bytes"))));
    assert_eq!(translate(b"\0\x01a\x0c\x0012345678"), Err(Untaken::NoValue(RdbError::Footer)));
}

#[test]
fn a_later_version_is_read_until_an_unknown_type_appears() {
    for (head, version) in [(b"REDIS0016", 16), (b"VALKEY081", 81)] {
        let file = |objects: &[u8]| [head, objects, b"\xff\0\0\0\0\0\0\0\0"].concat();
        assert_eq!(lines(&file(b"\0\x01k\x01v")).unwrap(), ["0 k: string v"]);
        assert!(lines(&file(b"\x63\x01k\x01v")).unwrap_err().contains("not known here (number 99)"));

        let payload = |object: &[u8]| {
            let sealed = [object, &u16::to_le_bytes(version)].concat();
            [&sealed[..], &crc64(&sealed).to_le_bytes()].concat()
        };
        assert_eq!(describe(&load(&translate(&payload(b"\0\x01v")).unwrap()).unwrap()), "string v");
        assert!(translate(&payload(b"\x63\x01v")).is_err());
    }
}
