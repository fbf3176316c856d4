//! Frames as connectors and servers write them.

use super::features::Features;
use super::frame::{Frame, FrameError};
use super::info::ServerInfo;
use super::login::{Salt, knows_features};
use super::msgpack::Packer;
use super::request::Request;
use super::{ErrorCode, key, kind};
use crate::topology::Slot;

#[test]
fn a_length_may_have_any_unsigned_encoding_and_arrive_in_pieces() {
    for length in [&b"\x05"[..], b"\xcc\x05", b"\xcd\0\x05", b"\xce\0\0\0\x05", b"\xcf\0\0\0\0\0\0\0\x05"] {
        let bytes = [length, b"\x82\x01\x09\x00\x40"].concat();
        for end in 0..bytes.len() {
            assert_eq!(Frame::split(&mut &bytes[..end], 5), Ok(None));
        }
        assert_eq!(Frame::split(&mut &bytes[..], 5), Ok(Some(Frame::new(kind::PING, 9, &[]))));
        assert_eq!(Frame::split(&mut &bytes[..], 4), Err(FrameError::TooLong { sync: 9 }));
    }
    for mut bytes in [&b"\xa5"[..], b"\xd0\x01\x80", b"\x00", b"\x01\x90", b"\x03\x81\x01\xff", b"\x02\x81\x00"] {
        assert_eq!(Frame::split(&mut bytes, 100), Err(FrameError::Malformed));
    }
}

#[test]
fn a_key_is_a_string_or_an_integer_as_text() {
    let nested = [vec![0x91; 1 << 20], vec![1]].concat();
    for (argument, key) in [
        (&b"\xa4{a}b"[..], Some("a")),
        (b"\xc4\x01a", Some("a")),
        (b"\xa0", Some("")),
        (b"\xd0\x07", Some("7")),
        (b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff", Some("18446744073709551615")),
        (b"\xd3\x80\0\0\0\0\0\0\0", Some("-9223372036854775808")),
        (b"\xca\0\0\0\0", None),
        (b"\xcb\x41\xe0\0\0\0\0\0\0", Some("2147483648")),
        (b"\xcb\x3f\xf8\0\0\0\0\0\0", None),
        (b"\xcb\x43\x40\0\0\0\0\0\0", None),
        (b"\xc0", None),
        (b"\xc7\x02\x01ab", None),
        (&nested, None),
    ] {
        let body = [b"\x82\x21\x91", argument, b"\x22\xa1f"].concat();
        let slot = key.map(|key| Slot::of_key(key.as_bytes()));
        assert_eq!(Request::parse(&Frame::new(kind::CALL, 0, &body)), Ok(Request::Call { procedure: b"f", slot }));
    }
}

#[test]
fn a_body_that_a_server_might_read_differently_is_refused() {
    for body in [
        &b""[..],
        b"\x01",
        b"\x82\x22\xa1f\xcc\x22\xa1g",
        b"\x81\xd0\x22\xa1f",
        b"\x81\x22\xa1f\x80",
        b"\x82\x22\xa1f\x21\xa1k",
        b"\x82\x22\xa1f\x21\xdd\xff\xff\xff\xff\xa1k",
    ] {
        assert_eq!(Request::parse(&Frame::new(kind::CALL, 0, body)).unwrap_err().0, ErrorCode::InvalidMsgpack);
    }
}

#[test]
fn a_greeting_carries_its_salt() {
    let salt = Salt([7; 32]);
    let greeting = salt.greeting(u128::MAX);
    assert!(greeting.starts_with("Tarantool 2.10.0 (Binary) ffffffff-ffff-4fff-8fff-ffffffffffff \n"));
    assert_eq!(Salt::of_greeting(greeting.as_bytes().try_into().unwrap()), Some(salt));
    assert_eq!(Salt::of_greeting(&[b'A'; 128]), None);
}

#[test]
fn a_replica_set_with_gaps_is_an_array_or_a_map() {
    let start = b"\x81\x30\x91\x85\xa4uuid\xa1b\xa6status\xa7running\xa2ro\xc3\xabreplication";
    let member = b"\x82\xa4uuid\xa1a\xa8upstream\x81\xa6status\xa6follow";
    let election = b"\xa8election\x82\xa4term\x03\xa6leader\x00";
    for gap in [b"\x92\xc0", b"\x81\x1f"] {
        let info = ServerInfo::parse(&[&start[..], gap, member, election].concat()).unwrap();
        assert_eq!(info.members, [("a".to_owned(), super::info::Upstream::Following)]);
        assert_eq!((info.is_read_only, info.term, info.knows_winner), (true, Some(3), false));
    }
    assert_eq!(
        ServerInfo::parse(&ServerInfo::of_proxy(kind::CALL)),
        None,
        "a proxy that is listed as a server never leads"
    );
}

#[test]
fn features_are_negotiated_from_2_10_on_and_unknown_ones_are_dropped() {
    for (version, expected) in [("1.10.15", false), ("2.6.0", false), ("2.10.0", true), ("3.0.1", true), ("x", false)] {
        let greeting = format!("{:128}", format!("Tarantool {version} (Binary)"));
        assert_eq!(knows_features(greeting.as_bytes().try_into().unwrap()), expected, "{version}");
    }
    let announced = Features::parse(b"\x82\x54\x0a\x55\x95\x00\x02\x03\x08\xcc\xff");
    assert_eq!(announced.intersection(Features::ENCODINGS).body(), b"\x82\x54\x07\x55\x92\x02\x08");
    assert_eq!(Features::parse(b"").body(), b"\x82\x54\x01\x55\x90");
}

#[test]
fn both_versions_report_their_replica_set_and_version_3_its_startup() {
    let info = |table: &str, name: &str, value: &str| {
        let start =
            Packer::body(1).number(key::DATA).array(1).map(4).text("uuid").text("a").text("status").text("running");
        ServerInfo::parse(&start.text("ro").boolean(true).text(table).map(1).text(name).text(value).0).unwrap()
    };
    assert_eq!(info("replicaset", "uuid", "s").replica_set.as_deref(), Some("s"));
    assert_eq!(info("cluster", "uuid", "s").replica_set.as_deref(), Some("s"));
    assert_eq!(info("cluster", "uuid", "00000000-0000-0000-0000-000000000000").replica_set, None);
    assert!(info("config", "status", "startup_in_progress").is_starting);
    assert!(!info("config", "status", "uninitialized").is_starting, "it has no declarative configuration");
}
