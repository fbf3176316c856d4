//! Stream tests that a plain Redis cannot check: waits in the log, clocks, snapshots, damaged values. Replies are the oracle's.

use crate::keyspace::rdb::{decode, dump, unseal};
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::tests::{apply, read, whole};
use crate::keyspace::value::{Collection, LastDelivery, Stream, StreamHead, StreamId, StreamPlace, Value};
use crate::keyspace::{Applied, CachedAnswer, Entry, Keyspace, Loader, WaiterLink};
use crate::protocol::command::ASK_AGAIN;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::resp::request::write_array;
use crate::random::Random;
use crate::topology::{Level, LogTime, Selection, SessionId, Slot, WriteId};

/// A stream of so many entries, of which some are deleted, and with rows of all kinds.
pub fn example(entries: u64) -> Stream {
    let mut stream = Stream::default();
    let groups = [&b"first"[..], b""].map(|name| stream.add_group(name, StreamId::MIN, Some(7)).unwrap());
    for number in 0..entries {
        let (id, value) = (StreamId { ms: 1 + number / 3 * 100, sequence: number % 3 * 300 }, number.to_string());
        let name = if number % 5 == 0 { value.repeat(number as usize) } else { "field".to_owned() };
        stream.push(id, [name.as_bytes(), value.as_bytes()].into_iter());
        stream.set_head(StreamHead { last: id, added: number + 1, ..stream.head() });
        let (group, name) = (groups[number as usize % 2], [b'a' + number as u8 % 3]);
        let mut consumer = stream.consumer(group, &name).unwrap_or_else(|| stream.add_consumer(group, &name, 5));
        consumer.active_ms = Some(5);
        stream.set_consumer(group, &name, consumer);
        stream.deliver(group, id, LastDelivery::to(consumer, number, 2));
        if number % 7 == 3 {
            stream.delete(id);
        }
    }
    stream
}

fn newest() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    keyspace
}

fn identity(client: u128) -> Identity {
    Identity { id: WriteId { session: SessionId(client), sequence: 1 }, low: 1, born: LogTime(1) }
}

fn words(reply: &[u8]) -> String {
    let lines = std::str::from_utf8(reply).unwrap().split_terminator("\r\n");
    lines.filter(|line| !line.starts_with(['*', '$'])).collect::<Vec<_>>().join(" ")
}

/// A client's immediate reply, or `None` if it blocks.
fn block(keyspace: &mut Keyspace, client: u128, line: &str) -> Option<String> {
    let (mut request, mut out) = (Vec::new(), Vec::new());
    write_array(&mut request, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    let (time, selection, identity) = (LogTime(1), Selection::DEFAULT, identity(client));
    let entry = Entry::Block {
        link: WaiterLink::UNKNOWN,
        seen: 0,
        time,
        seed: 0,
        selection,
        resp3: false,
        identity,
        request: &request,
    };
    (!matches!(keyspace.apply(&entry, &mut out).unwrap(), Applied::Waits(_))).then(|| words(&out))
}

/// The waiters served since the last call, with their replies.
fn served(keyspace: &mut Keyspace) -> Vec<String> {
    let told = keyspace.take_served().into_iter().map(|served| match served.answer {
        CachedAnswer::Reply(reply) => format!("{}: {}", served.id.session.0, words(&reply)),
        CachedAnswer::Gone => format!("{} is gone", served.id.session.0),
    });
    told.collect()
}

fn restarted(keyspace: &Keyspace) -> Keyspace {
    let mut loader = Loader::new();
    keyspace.freeze().pieces(1000).for_each(|piece| loader.push(&piece).unwrap());
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.digest(), keyspace.digest());
    loaded
}

fn bytes(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    value.write_stream(StreamPlace::default(), usize::MAX / 2, &mut out);
    out
}

#[test]
fn an_entry_is_for_all_readers_and_for_the_first_of_each_group() {
    let mut keyspace = newest();
    for line in ["XADD s 1 old v", "XGROUP CREATE s g $", "XGROUP CREATE s h $"] {
        apply(&mut keyspace, 1, line);
    }
    let readers = ["XREAD BLOCK 0 STREAMS s $", "XREAD BLOCK 0 STREAMS s 2", "XREAD BLOCK 0 STREAMS none s 0 1"];
    let consumers = ["g a", "g b", "h a"].map(|who| format!("XREADGROUP GROUP {who} BLOCK 0 STREAMS s >"));
    for (client, line) in (1..).zip(readers.into_iter().chain(consumers.iter().map(String::as_str))) {
        assert_eq!(block(&mut keyspace, client, line), None);
    }
    let mut keyspace = restarted(&keyspace);
    apply(&mut keyspace, 1, "XADD s 2 f v");
    assert_eq!(served(&mut keyspace), ["1: s 2-0 f v", "3: s 2-0 f v", "4: s 2-0 f v", "6: s 2-0 f v"]);
    apply(&mut keyspace, 1, "XADD s 3 f v");
    assert_eq!(served(&mut keyspace), ["2: s 3-0 f v", "5: s 3-0 f v"]);
    assert_eq!(block(&mut keyspace, 4, &consumers[0]).unwrap(), "s 2-0 f v", "asked again, it takes nothing more");
    assert_eq!(words(read(&keyspace, 1, "XPENDING s g").as_bytes()), ":2 2-0 3-0 a 1 b 1");
}

#[test]
fn deletion_fails_blocked_consumers_but_not_plain_readers() {
    for (lines, code) in [
        (&["DEL s"][..], "NOGROUP"),
        (&["RENAME s t"], "NOGROUP"),
        (&["FLUSHALL"], "NOGROUP"),
        (&["XGROUP DESTROY s g"], "NOGROUP"),
        (&["PEXPIRE s 5"], "NOGROUP"),
        (&["SET s v"], "WRONGTYPE"),
        (&["RPUSH t v", "RENAME t s"], "WRONGTYPE"),
    ] {
        let mut keyspace = newest();
        apply(&mut keyspace, 1, "XGROUP CREATE s g $ MKSTREAM");
        block(&mut keyspace, 1, "XREAD BLOCK 0 STREAMS s $");
        (2..=3).for_each(|client| drop(block(&mut keyspace, client, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >")));
        lines.iter().for_each(|line| drop(apply(&mut keyspace, 1, line)));
        let sweep = Entry::Sweep { time: LogTime(10), slot: Slot::of_key(b"s"), keys_max: 10 };
        keyspace.apply(&sweep, &mut Vec::new()).unwrap();
        let told = served(&mut keyspace);
        assert!(told.len() == 2 && told.iter().all(|told| told[4..].starts_with(code)), "{lines:?}: {told:?}");
        assert_eq!(keyspace.waiter_count(), 1);
    }
}

#[test]
fn a_reader_presumed_disconnected_gets_its_position() {
    let mut keyspace = newest();
    apply(&mut keyspace, 1, "XADD s 7-1 f v");
    let line = "XREAD BLOCK 0 STREAMS s none $ $";
    assert_eq!(block(&mut keyspace, 1, line), None);
    let (time, how, slot) = (LogTime(1), CancelHow::Gone, Slot::of_key(b"s"));
    keyspace.apply(&Entry::Cancel { time, how, resp3: false, slot, identity: identity(1) }, &mut Vec::new()).unwrap();
    apply(&mut keyspace, 1, "XADD s 8-0 f v");
    let again = format!("{} XREAD BLOCK 0 STREAMS s none 7-1 0-0", words(ASK_AGAIN));
    assert_eq!(block(&mut restarted(&keyspace), 1, line), Some(again));
}

#[test]
fn ids_follow_the_wall_clock_and_never_go_back() {
    let mut keyspace = newest();
    let add = |keyspace: &mut Keyspace, time| words(apply(keyspace, time, "XADD s * f v").as_bytes());
    assert_eq!([add(&mut keyspace, 5000), add(&mut keyspace, 5000)], ["5000-0", "5000-1"]);
    keyspace.apply(&Entry::Clock { time: LogTime(5000), distance_ms: -3000 }, &mut Vec::new()).unwrap();
    assert_eq!([add(&mut keyspace, 6000), add(&mut keyspace, 9000)], ["5000-2", "6000-0"]);
}

#[test]
fn approximate_trimming_takes_whole_blocks_and_large_entries_one_by_one() {
    let mut keyspace = newest();
    (0..1000).for_each(|_| drop(apply(&mut keyspace, 1, "XADD s MAXLEN ~ 555 * f v")));
    for (line, gone) in [("MAXLEN ~ 501", 0), ("MAXLEN 590", 10), ("MAXLEN ~ 0 LIMIT 189", 90), ("MINID ~ 1-799", 200)]
    {
        assert_eq!(apply(&mut keyspace, 1, &format!("XTRIM s {line}")), format!(":{gone}\r\n"), "{line}");
    }
    let line = format!("XADD large MAXLEN ~ 5 * f {}", "v".repeat(5000));
    (0..50).for_each(|_| drop(apply(&mut keyspace, 1, &line)));
    assert_eq!(read(&keyspace, 1, "XLEN large"), ":5\r\n");
}

#[test]
fn groups_and_consumers_that_go_leave_nothing_behind() {
    let mut keyspace = newest();
    (0..500).for_each(|_| drop(apply(&mut keyspace, 1, "XADD s * f v")));
    let before = bytes(&keyspace.peek(b"s").unwrap().value);
    for group in ["a", "b", "c"] {
        apply(&mut keyspace, 1, &format!("XGROUP CREATE s {group} 0"));
        for line in ["XREADGROUP GROUP _ x COUNT 200 STREAMS s >", "XREADGROUP GROUP _ y COUNT 9 STREAMS s >"] {
            apply(&mut keyspace, 1, &line.replace('_', group));
        }
    }
    assert_eq!(apply(&mut keyspace, 1, "XGROUP DELCONSUMER s b x"), ":200\r\n");
    // It has the number of the one that went.
    apply(&mut keyspace, 1, "XREADGROUP GROUP b z COUNT 1 STREAMS s >");
    assert_eq!(words(read(&keyspace, 1, "XPENDING s b").as_bytes()), ":10 1-200 1-209 y 9 z 1");
    ["b", "a", "c"].iter().for_each(|group| drop(apply(&mut keyspace, 1, &format!("XGROUP DESTROY s {group}"))));
    assert_eq!(bytes(&keyspace.peek(b"s").unwrap().value), before);
}

#[test]
fn the_first_level_has_no_streams() {
    assert!(apply(&mut whole(), 1, "XADD s * f v").starts_with("-ERR unknown command"));
    let payload = dump(&example(3).into_value(), SlotTime::default());
    assert!(decode(unseal(&payload).unwrap(), 1 << 20, Level::FIRST).is_err());
}

#[test]
fn a_dump_comes_back_whole_and_a_damaged_one_is_refused_or_a_stream() {
    let restored = |object: &[u8]| decode(object, 1 << 20, Level::NEWEST);
    let dumped = |value: &Value| unseal(&dump(value, SlotTime::default())).unwrap().to_vec();
    for entries in [0, 1, 400] {
        let object = dumped(&example(entries).into_value());
        assert_eq!(dumped(&restored(&object).unwrap()), object);
    }
    let (object, mut random, mut refused) = (dumped(&example(12).into_value()), Random::new(1), 0);
    assert!((0..object.len()).all(|length| restored(&object[..length]).is_err()));
    for _ in 0..5000 {
        let mut damaged = object.clone();
        damaged[random.next() as usize % object.len()] ^= 1 << (random.next() % 8);
        match restored(&damaged) {
            Ok(value) => assert_eq!(dumped(&restored(&dumped(&value)).unwrap()), dumped(&value)),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 2500, "{refused}");
}

#[test]
fn claims_follow_the_index_through_deliveries_releases_and_deletions() {
    let mut keyspace = newest();
    (1..=6).for_each(|id| drop(apply(&mut keyspace, 1, &format!("XADD s {id} f v"))));
    apply(&mut keyspace, 1, "XGROUP CREATE s g 0");
    apply(&mut keyspace, 10, "XREADGROUP GROUP g a COUNT 3 STREAMS s >");
    let claim = |keyspace: &mut Keyspace, now: u64, options: &str| {
        let reply = apply(keyspace, now, &format!("XREADGROUP GROUP g b CLAIM {options} STREAMS s >"));
        Vec::from_iter(words(reply.as_bytes()).split(' ').filter_map(|word| word.strip_suffix("-0"))).join(" ")
    };
    let backlog = |keyspace: &Keyspace| {
        let stream = Stream::of(&keyspace.peek(b"s").unwrap().value).unwrap();
        stream.claim_index_backlog(stream.group(b"g").unwrap())
    };
    assert_eq!(backlog(&keyspace), 3);
    assert_eq!(claim(&mut keyspace, 20, "10 COUNT 1"), "1");
    assert_eq!(claim(&mut keyspace, 30, "1000"), "4 5 6");
    assert_eq!(backlog(&keyspace), 0);

    let mut keyspace = restarted(&keyspace);
    for line in ["XACK s g 4", "XNACK s g FAIL IDS 1 6", "XDEL s 2", "XCLAIM s g c 0 5 IDLE 39"] {
        apply(&mut keyspace, 40, line);
    }
    assert!(backlog(&keyspace) >= 1);
    assert_eq!(claim(&mut keyspace, 50, "0"), "6 5 3 1");
    let stream = Stream::of(&keyspace.peek(b"s").unwrap().value).unwrap();
    let group = stream.group(b"g").unwrap();
    assert_eq!((stream.claim_queue(group).count(), stream.pending_count(group, None)), (4, 5));
}

#[test]
fn below_its_feature_level_claim_is_a_syntax_error_whatever_follows() {
    let mut keyspace = whole();
    keyspace.rise(Level(2));
    for line in ["XREADGROUP GROUP g c CLAIM x STREAMS s >", "XREADGROUP GROUP g c CLAIM 1 BLOCK x STREAMS s >"] {
        assert_eq!(apply(&mut keyspace, 1, line), "-ERR syntax error\r\n");
        assert_eq!(block(&mut keyspace, line.len() as u128, line).unwrap(), "-ERR syntax error");
    }
}
