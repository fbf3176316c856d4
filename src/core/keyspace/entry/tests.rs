//! Entries as bytes and back.

use super::*;
use crate::keyspace::WaiterLink;
use crate::protocol::errors::SizeLimit;
use crate::topology::{SessionId, WriteId};

fn examples() -> [Entry<'static>; 17] {
    let id = WriteId { session: SessionId(77), sequence: 3 };
    let identity = Identity { id, low: 2, born: LogTime(5) };
    let (time, slot, selection) = (LogTime(0x0102_0304), Slot::of_key(b"k"), Selection::DEFAULT);
    [
        Entry::Write {
            seen: 0,
            selection,
            time,
            seed: 9,
            resp3: true,
            identity: None,
            request: b"*1\r\n$4\r\nINCR\r\n",
        },
        Entry::Write {
            seen: 0,
            selection,
            time,
            seed: 9,
            resp3: true,
            identity: Some(identity),
            request: b"*1\r\n$4\r\nINCR\r\n",
        },
        Entry::Write { seen: 0, selection, time, seed: u64::MAX, resp3: false, identity: None, request: b"" },
        Entry::Exec {
            seen: 0,
            selection,
            time,
            seed: 1,
            resp3: true,
            identity: None,
            body: b"\0\0\0\0*1\r\n$4\r\nINCR\r\n",
        },
        Entry::Exec { seen: 0, selection, time, seed: 1, resp3: false, identity: Some(identity), body: b"" },
        Entry::Split {
            seen: 0,
            selection,
            time,
            seed: 1,
            resp3: true,
            identity,
            body: b"\0\0\0\0*1\r\n$4\r\nINCR\r\n",
        },
        Entry::Write {
            seen: 7,
            selection,
            time,
            seed: 9,
            resp3: true,
            identity: Some(identity),
            request: b"*1\r\n$4\r\nINCR\r\n",
        },
        Entry::Cover {
            seen: 1,
            selection,
            time,
            seed: 1,
            resp3: true,
            identity: None,
            body: b"\0\0*1\r\n$8\r\nFLUSHALL\r\n",
        },
        Entry::Move { time, step: Step::Freeze { number: 3, round: 9 } },
        Entry::Reject { time, limit: SizeLimit::Memory, transaction: true, identity, parts: b"\x02\0\0\0\x09\0" },
        Entry::Tick { time },
        Entry::Clock { time, distance_ms: -300_000 },
        Entry::Sweep { time, slot, keys_max: 100 },
        Entry::Mark { time, id: MarkId(u64::MAX - 1) },
        Entry::Block {
            link: WaiterLink::UNKNOWN,
            seen: 0,
            selection,
            time,
            seed: 4,
            resp3: true,
            identity,
            request: b"*0\r\n",
        },
        Entry::Cancel { time, how: CancelHow::Unblocked, resp3: false, slot, identity },
        Entry::Write {
            seen: 0,
            selection: selection.select(2).unwrap(),
            time,
            seed: 9,
            resp3: false,
            identity: None,
            request: b"*0\r\n",
        },
    ]
}

#[test]
fn entries_read_back_what_was_written() {
    for (entry, level) in examples().into_iter().zip([Level::FIRST, Level::NEWEST].into_iter().cycle()) {
        let mut bytes = Vec::new();
        entry.encode(level, &mut bytes);
        assert_eq!((Entry::decode(&bytes), level_of(bytes[0])), (Ok(entry), Ok(level)));
    }
}

/// The released encoding of each example: its kind, and the bytes before and after its write ID.
#[test]
fn the_bytes_of_every_kind_stay_as_they_are() {
    const TIME: &[u8] = b"\x04\x03\x02\x01\0\0\0\0";
    const NAME: &[u8] = b"\x4d\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0";
    type Example = (u8, &'static [u8], &'static [u8], &'static [u8]);
    let expected: [Example; 17] = [
        (1, b"\x09\0\0\0\0\0\0\0\x01", b"", b"*1\r\n$4\r\nINCR\r\n"),
        (1, b"\x09\0\0\0\0\0\0\0\x03", NAME, b"*1\r\n$4\r\nINCR\r\n"),
        (1, b"\xff\xff\xff\xff\xff\xff\xff\xff\0", b"", b""),
        (4, b"\x01\0\0\0\0\0\0\0\x01", b"", b"\0\0\0\0*1\r\n$4\r\nINCR\r\n"),
        (4, b"\x01\0\0\0\0\0\0\0\x02", NAME, b""),
        (5, b"\x01\0\0\0\0\0\0\0\x03", NAME, b"\0\0\0\0*1\r\n$4\r\nINCR\r\n"),
        (1, b"\x09\0\0\0\0\0\0\0\x07", NAME, b"\x07\0\0\0\0\0\0\0*1\r\n$4\r\nINCR\r\n"),
        (10, b"\x01\0\0\0\0\0\0\0\x05", b"", b"\x01\0\0\0\0\0\0\0\0\0*1\r\n$8\r\nFLUSHALL\r\n"),
        (34, b"\x03\0\0\0\0\0\0\0\x09\0\0\0", b"", b""),
        (6, b"\x01", NAME, b"\x02\0\0\0\x09\0"),
        (2, b"", b"", b""),
        (12, b"\x20\x6c\xfb\xff\xff\xff\xff\xff", b"", b""),
        (3, b"\x5d\x17\x64\0\0\0", b"", b""),
        (16, b"\xfe\xff\xff\xff\xff\xff\xff\xff", b"", b""),
        (8, b"\x04\0\0\0\0\0\0\0\x03", NAME, b"*0\r\n"),
        (9, b"\x02\0\x5d\x17", NAME, b""),
        (1, b"\x09\0\0\0\0\0\0\0\x08", b"", b"\x12\x01\0*0\r\n"),
    ];
    for (entry, (kind, before, name, after)) in examples().into_iter().zip(expected) {
        for (level, first) in [(Level(0), 1), (Level(1), 2)] {
            let mut bytes = Vec::new();
            entry.encode(level, &mut bytes);
            assert_eq!(bytes, [&[first, kind], TIME, before, name, after].concat(), "{entry:?}");
        }
    }
}

#[test]
fn bad_entries_are_errors() {
    for entry in examples() {
        let mut bytes = Vec::new();
        entry.encode(Level::FIRST, &mut bytes);
        for cut in 0..bytes.len().min(19) {
            assert!(Entry::decode(&bytes[..cut]).is_err(), "{entry:?} cut at {cut}");
        }
    }
    for unknown in [0, Level::NEWEST.0 + 2, 0x7b] {
        assert_eq!(Entry::decode(&[unknown, 1, 0]), Err(EntryError::Version(unknown)));
    }
    assert_eq!(Entry::decode(&[1, 99, 0, 0, 0, 0, 0, 0, 0, 0]), Err(EntryError::Kind(99)));
    assert!(Entry::decode(&[1, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0]).is_err());
    assert!(Entry::decode(&[1, 16, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0]).is_err());
    assert!(Entry::decode(&[1, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 1, 0, 0, 0]).is_err());
}

#[test]
fn a_guard_reads_back_only_if_it_is_whole() {
    let identity = Identity { id: WriteId { session: SessionId(77), sequence: 3 }, low: 1, born: LogTime(5) };
    let (guard, mut bytes) = (Entry::Guard { time: LogTime(6), after: 2, slot: Slot::of_key(b"k"), identity }, vec![]);
    guard.encode(Level::NEWEST, &mut bytes);
    assert_eq!(Entry::decode(&bytes), Ok(guard));
    assert!((0..bytes.len()).all(|cut| Entry::decode(&bytes[..cut]).is_err()));
}
