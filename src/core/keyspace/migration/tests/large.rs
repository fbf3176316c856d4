//! Tests of large values that are written while they move: how much is sent, and which replicas can resume.

use super::super::super::snapshot::Loader;
use super::*;
use crate::keyspace::LocalSizing;
use crate::keyspace::value::ValueType;
use crate::topology::Level;

const MEMBERS: usize = 6_000;

/// A value of each type of about a hundred kilobytes or more.
fn fill_large(keyspace: &mut Keyspace) {
    for first in (0..MEMBERS).step_by(500) {
        let all = |item: &dyn Fn(usize) -> String| {
            (first..first + 500).map(|number| format!(" {}", item(number))).collect::<String>()
        };
        apply(keyspace, 1000, &format!("SADD {{t}}set{}", all(&|n| format!("member:{n}"))));
        apply(keyspace, 1000, &format!("RPUSH {{t}}list{}", all(&|n| format!("element:{n}"))));
        apply(keyspace, 1000, &format!("HSET {{t}}hash{}", all(&|n| format!("field:{n} {n}"))));
        apply(keyspace, 1000, &format!("ZADD {{t}}zset{}", all(&|n| format!("{n} member:{n}"))));
    }
    let text: String = (0..100_000).map(|n: u32| char::from(b'a' + (n / 7 % 26) as u8)).collect();
    apply(keyspace, 1000, &format!("SET {{t}}text {text}"));
}

/// Each large value changes a little.
fn touch(keyspace: &mut Keyspace, round: usize) {
    for line in [
        format!("SADD {{t}}set new:{round}"),
        format!("SREM {{t}}set member:{}", round * 31),
        "LPOP {t}list".to_owned(),
        format!("RPUSH {{t}}list new:{round}"),
        format!("LSET {{t}}list {} other:{round}", 2000 + round * 13),
        format!("HSET {{t}}hash field:{} another new:{round} {round}", round * 17),
        format!("HPEXPIRE {{t}}hash 900000 FIELDS 1 field:{}", round * 5),
        format!("ZINCRBY {{t}}zset 3.5 member:{}", round * 7),
        format!("ZREM {{t}}zset member:{}", 3_000 + round),
        format!("APPEND {{t}}text more:{round}"),
        format!("SETRANGE {{t}}text {} other:{round}", round * 500),
        format!("SETBIT {{t}}text {} 1", round * 800),
    ] {
        apply(keyspace, 1000, &line);
    }
}

/// Sends all pending data through many readers, each resuming at the target's cursor. Returns the bytes sent.
fn send_counted(
    source: &mut Keyspace,
    target: &mut Keyspace,
    (number, piece_bytes): (u64, usize),
    mut between: impl FnMut(&mut Keyspace),
) -> usize {
    let (id, slots) = (MoveId { source: SOURCE, number }, slots_of(source, number));
    let mut bytes = 0;
    loop {
        let (sequence, cursor) = next_of(target, id, &slots);
        let mut reader = ExportReader::resume(&cursor).unwrap();
        let piece = loop {
            let piece = source.read_export(number, &mut reader, piece_bytes).unwrap();
            if !piece.body.is_empty() || piece.next != Next::More {
                break piece;
            }
        };
        bytes += piece.body.len();
        if let Next::Finish(seals) = piece.next {
            let log_time = source.log_time();
            log(target, Step::ImportFinish { id, sequence, log_time, seals, body: (&piece.body).into() });
            return bytes;
        }
        if !piece.body.is_empty() {
            log(target, Step::ImportPiece { id, sequence, cursor: (&piece.cursor).into(), body: (&piece.body).into() });
            between(source);
        }
        if piece.next == Next::RoundDone {
            return bytes;
        }
    }
}

/// A copy of the state that shares no memory with it.
fn restored(keyspace: &Keyspace) -> Keyspace {
    let mut loader = Loader::new();
    keyspace.freeze().pieces(10_000).for_each(|piece| loader.push(&piece).unwrap());
    let back = loader.finish().unwrap();
    let index = crate::topology::LogIndex(1);
    assert_eq!(back.freeze().digest(index), keyspace.freeze().digest(index));
    let by_price = Keyspace::new(SEED).store;
    assert!(!by_price.counts_footprints());
    assert!(back.aside_bytes_as_counted_by(&by_price) >= keyspace.aside_bytes_as_counted_by(&by_price));
    back
}

fn check_moved(source: &mut Keyspace, target: &mut Keyspace, number: u64, digest: Option<u64>) {
    let id = MoveId { source: SOURCE, number };
    assert_eq!(target.import_state(id, &slots_of(source, number)), ImportState::Taken);
    assert_eq!(target.slot_digest(slot("t")), digest);
    end(source, number, ExportEndHow::Gone);
    assert_eq!((source.aside_bytes(), target.aside_bytes()), (0, 0));
    target.take_garbage();
    for line in ["SADD {t}set last", "LREM {t}list 1 element:4000", "HDEL {t}hash field:7", "APPEND {t}text x"] {
        apply(target, 1001, line);
    }
}

#[test]
fn busy_large_values_are_sent_once_and_then_patched() {
    let (mut source, mut target) = small_pair();
    fill_large(&mut source);
    let number = export(&mut source, TARGET, &[slot("t")]);
    import(&source, &mut target, number);
    let mut writes = 0;
    let mut write = |source: &mut Keyspace| {
        writes += 1;
        touch(source, writes);
    };
    let whole = send_counted(&mut source, &mut target, (number, 8 * PIECE_BYTES), &mut write);
    assert!(whole > 500_000, "{whole}");
    round(&mut source, number);
    let first = send_counted(&mut source, &mut target, (number, 8 * PIECE_BYTES), &mut write);
    round(&mut source, number);
    let second = send_counted(&mut source, &mut target, (number, 8 * PIECE_BYTES), &mut write);
    let changed = source.changed(number, 100);
    assert!(changed.keys == 5 && changed.bytes < 60_000, "{changed:?}");
    freeze(&mut source, number);
    let digest = source.moves.frozen(source.export(number).unwrap()).next().map(|(_, data)| digest_of(data));
    let last = send_counted(&mut source, &mut target, (number, 8 * PIECE_BYTES), |_| ());
    assert!(first < whole / 3 && second < 60_000 && last < 30_000, "{whole}, {first}, {second}, {last}");
    check_moved(&mut source, &mut target, number, digest);
}

#[test]
fn a_partly_received_value_counts_for_no_more_than_its_source_has_reserved() {
    let (mut source, mut target) = small_pair();
    for member in 0..MEMBERS {
        apply(&mut source, 1000, &format!("ZADD {{t}}zset {member} member:{member}"));
    }
    for keyspace in [&mut source, &mut target] {
        keyspace.set_sizing(LocalSizing { level: Level::NEWEST, ..LocalSizing::default() });
    }
    let reserved_bytes = source.counted_bytes();
    let number = export(&mut source, TARGET, &[slot("t")]);
    import(&source, &mut target, number);
    let id = MoveId { source: SOURCE, number };
    let mut reader = ExportReader::resume(&[]).unwrap();
    let mut most_bytes = 0;
    loop {
        let piece = source.read_export(number, &mut reader, PIECE_BYTES).unwrap();
        let (sequence, _) = next_of(&target, id, &slots_of(&source, number));
        let (cursor, body) = ((&piece.cursor).into(), (&piece.body).into());
        log(&mut target, Step::ImportPiece { id, sequence, cursor, body });
        most_bytes = most_bytes.max(target.aside_bytes());
        if piece.next != Next::More {
            break;
        }
    }
    assert!(
        (reserved_bytes / 2..=reserved_bytes + reserved_bytes / 50).contains(&most_bytes),
        "{most_bytes} of {reserved_bytes}"
    );
}

fn digest_of(data: &std::sync::Arc<crate::keyspace::store::slot_data::SlotData>) -> u64 {
    let mut keyspace = Keyspace::new(SEED);
    keyspace.store.install(slot("t"), (**data).clone());
    keyspace.slot_digest(slot("t")).unwrap()
}

#[test]
fn documents_and_filters_move_while_they_change_and_both_sides_restart() {
    let (mut source, mut target) = small_pair();
    [&mut source, &mut target].into_iter().for_each(|keyspace| keyspace.rise(crate::topology::Level::NEWEST));
    let items = |from: usize, count: usize| (from..from + count).map(|item| format!(" {item}")).collect::<String>();
    for key in ["idle", "busy"] {
        apply(&mut source, 1000, &format!("JSON.SET {{t}}{key} $ [{}0]", "12345,".repeat(5000)));
    }
    apply(&mut source, 1000, &format!("BF.INSERT {{t}}filter CAPACITY 100000 ITEMS{}", items(0, 2000)));
    let number = export(&mut source, TARGET, &[slot("t")]);
    import(&source, &mut target, number);
    let mut sent = Vec::new();
    for turn in 0..3 {
        sent.push(send_counted(&mut source, &mut target, (number, 4 * PIECE_BYTES), |it| *it = restored(it)));
        for line in [format!("BF.MADD {{t}}filter{}", items(5000 + turn, 1)), "JSON.ARRPOP {t}busy".into()] {
            apply(&mut source, 1000, &line);
        }
        apply(&mut source, 1000, "PEXPIRE {t}idle 900000");
        target = restored(&target);
        if turn < 2 { round(&mut source, number) } else { freeze(&mut source, number) }
    }
    let digest = source.moves.frozen(source.export(number).unwrap()).next().map(|(_, data)| digest_of(data));
    sent.push(send_counted(&mut source, &mut target, (number, 4 * PIECE_BYTES), |_| ()));
    assert!(sent[0] > 200_000 && sent[3] < 40_000, "only the busy document is sent again: {sent:?}");
    check_moved(&mut source, &mut target, number, digest);
}

#[test]
fn a_restored_source_resumes_in_the_middle_of_a_patch() {
    let (mut source, mut target) = small_pair();
    fill_large(&mut source);
    let number = export(&mut source, TARGET, &[slot("t")]);
    import(&source, &mut target, number);
    (0..100).for_each(|round| touch(&mut source, round));
    send_counted(&mut source, &mut target, (number, 8 * PIECE_BYTES), |_| ());
    round(&mut source, number);
    let mut count = 0;
    let patched = send_counted(&mut source, &mut target, (number, 2000), |source| {
        count += 1;
        touch(source, 100 + count);
        if count % 2 == 0 {
            *source = restored(source);
        }
    });
    assert!(count > 3, "{count} pieces");
    target = restored(&target);
    freeze(&mut source, number);
    source = restored(&source);
    let digest = source.moves.frozen(source.export(number).unwrap()).next().map(|(_, data)| digest_of(data));
    send_counted(&mut source, &mut target, (number, 8 * PIECE_BYTES), |_| ());
    assert!(patched < 400_000, "{patched}");
    check_moved(&mut source, &mut target, number, digest);
}

#[test]
fn a_restored_target_resumes_in_the_middle_of_a_patch() {
    let (mut source, mut target) = small_pair();
    fill_large(&mut source);
    let number = export(&mut source, TARGET, &[slot("t")]);
    let id = import(&source, &mut target, number);
    send(&source, &mut target, number, PIECE_BYTES);
    (0..60).for_each(|round| touch(&mut source, round));
    freeze(&mut source, number);
    let digest = source.moves.frozen(source.export(number).unwrap()).next().map(|(_, data)| digest_of(data));
    let slots = slots_of(&source, number);
    let mut restarts = 0;
    loop {
        let (sequence, cursor) = next_of(&target, id, &slots);
        let mut reader = ExportReader::resume(&cursor).unwrap();
        let piece = source.read_export(number, &mut reader, 700).unwrap();
        if let Next::Finish(_) = piece.next {
            break;
        }
        log(
            &mut target,
            Step::ImportPiece { id, sequence, cursor: (&piece.cursor).into(), body: (&piece.body).into() },
        );
        if sequence % 5 == 0 {
            target = restored(&target);
            restarts += 1;
        }
    }
    assert!(restarts > 5, "{restarts}");
    send(&source, &mut target, number, PIECE_BYTES);
    check_moved(&mut source, &mut target, number, digest);
}

#[test]
fn insertion_order_moves_with_values_that_get_it_keep_it_or_lose_it_meanwhile() {
    let (mut source, mut target) = small_pair();
    let items: String = (0..100).map(|number| format!(" item:{number}")).collect();
    let write = |source: &mut Keyspace, key: &str, items: &str| {
        ["HSET", "SADD"].map(|name| apply(source, 1000, &format!("{name} {{t}}{name}:{key}{items}")))
    };
    write(&mut source, "gets", &items);
    source.rise(crate::topology::Level(1));
    write(&mut source, "keeps", &items);
    write(&mut source, "loses", &items);
    let number = export(&mut source, TARGET, &[slot("t")]);
    import(&source, &mut target, number);
    send(&source, &mut target, number, 300);
    write(&mut source, "gets", " z y x w");
    write(&mut source, "keeps", " z y x w");
    write(&mut source, "loses", &format!(" z {}", "l".repeat(65)));
    let digest = source.slot_digest(slot("t"));
    freeze(&mut source, number);
    send(&source, &mut target, number, 300);
    assert_eq!(target.slot_digest(slot("t")), digest);
    assert!(apply(&mut target, 1000, "HKEYS {t}HSET:gets").ends_with("z\r\n$1\r\nx\r\n"));
}

/// The commands that make a value of about 300 KB, and those that change it a little. `#` stands for a number.
fn large_value_of(kind: ValueType) -> (Vec<String>, &'static [&'static str]) {
    let many = |line: &str| (1..1500).map(|n| format!("{line}{:x>200}", "").replace('#', &n.to_string())).collect();
    match kind {
        ValueType::String => (many("APPEND t #"), &["APPEND t #", "SETRANGE t #0 x"]),
        ValueType::List => (many("RPUSH t #"), &["LPOP t", "RPUSH t #"]),
        ValueType::Set => (many("SADD t #"), &["SADD t #"]),
        ValueType::Hash => (many("HSET t # #"), &["HSET t # x"]),
        ValueType::SortedSet => (many("ZADD t # #"), &["ZADD t # #"]),
        ValueType::Stream => (many("XADD t * f #"), &["XADD t MAXLEN 1499 * f #"]),
        ValueType::Queue => (many("TASK.PUT t #"), &["TASK.PUT t #"]),
        ValueType::Bloom => {
            ([vec!["BF.RESERVE t 0.1 2000000".to_owned()], many("BF.ADD t #")].concat(), &["BF.ADD t #"])
        }
        ValueType::Json => {
            let items = Vec::from_iter((0..1500).map(|n| format!(r#"{{"id":{n},"text":"{:x>200}"}}"#, ""))).join(",");
            let edits = &[
                "JSON.NUMINCRBY t $.views #",
                "JSON.ARRPOP t $.items 0",
                r#"JSON.ARRAPPEND t $.items {"id":#}"#,
                "JSON.SET t $.items[#].id #000",
                r#"JSON.STRAPPEND t $.items[900].text "é""#,
                r#"JSON.MERGE t $ {"last":#}"#,
            ];
            (vec![format!(r#"JSON.SET t $ {{"views":0,"items":[{items}]}}"#)], edits)
        }
    }
}

#[test]
fn a_large_value_of_every_type_is_patched_and_survives_restarts_of_both_ends() {
    use ValueType::*;
    for kind in [String, List, Set, Hash, SortedSet, Stream, Queue, Bloom, Json] {
        let (mut source, mut target) = small_pair();
        source.rise(crate::topology::Level::NEWEST);
        target.rise(crate::topology::Level::NEWEST);
        let (fill, edits) = large_value_of(kind);
        fill.iter().for_each(|line| _ = apply(&mut source, 1000, line));
        let number = export(&mut source, TARGET, &[slot("t")]);
        import(&source, &mut target, number);
        let whole = send_counted(&mut source, &mut target, (number, 16_000), |_| {});
        let id = MoveId { source: SOURCE, number };
        for round in 1..=4 {
            for edit in edits.iter().chain(&["PEXPIRE t 900#000"]) {
                let reply = apply(&mut source, 1000, &edit.replace('#', &(round * 97).to_string()));
                assert!(!reply.starts_with('-'), "{edit}: {reply}");
            }
            let changed = source.changed(number, 10).bytes;
            assert!(changed < whole as u64 / 4, "{kind:?} would never be frozen: {changed} bytes in round {round}");
            let digest = source.slot_digest(slot("t"));
            log(
                &mut source,
                if round < 4 { Step::ExportRound { number, round } } else { Step::Freeze { number, round } },
            );
            if round == 2 {
                let (sequence, cursor) = next_of(&target, id, &slots_of(&source, number));
                let piece = source.read_export(number, &mut ExportReader::resume(&cursor).unwrap(), 90).unwrap();
                log(
                    &mut target,
                    Step::ImportPiece { id, sequence, cursor: piece.cursor.into(), body: piece.body.into() },
                );
                source = restored(&source);
                target = restored(&target);
            }
            let patch = send_counted(&mut source, &mut target, (number, 300), |_| {});
            assert!(round == 2 || patch < whole / 20, "{kind:?}: {patch} of {whole} bytes");
            assert!(round < 4 || target.slot_digest(slot("t")) == digest, "{kind:?} has changed");
        }
    }
}
