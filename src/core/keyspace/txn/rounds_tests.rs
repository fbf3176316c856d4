//! What apply does with the steps of rounds.

use super::tests::{block, lock, log};
use crate::keyspace::tests::{apply, newest, read, tick, try_apply, try_read};
use crate::keyspace::{Applied, Keyspace, Loader, Read, ReadAt, SlowLimit, begin_entry, is_fenced, review_part};
use crate::keyspace::{Entry, Recording, reply_cache::BORN_MS};
use crate::protocol::command::command_of;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::pubsub::{Notice, notices};
use crate::protocol::internal::round::{FENCED, Item, Receipt, Settled, StagedPart, choose};
use crate::protocol::internal::txn::TxnStep;
use crate::protocol::resp::request::request_of;
use crate::protocol::wire::Wire;
use crate::topology::{Database, LogIndex, LogTime, Selection, SessionId, ShardId, Slot, WriteId};

const NOW: u64 = 1000;
const VERDICT: &[u8] = b"verdict";

fn shard() -> Keyspace {
    let mut keyspace = newest();
    tick(&mut keyspace, NOW);
    keyspace
}

const fn round(sequence: u64) -> Identity {
    Identity { id: WriteId { session: SessionId(9), sequence }, low: 0, born: LogTime(NOW) }
}

/// Commands are separated by semicolons. One that starts with `+` continues a transaction, and one with `&` begins it.
fn stage_after(keyspace: &mut Keyspace, sequence: u64, settled: Settled, lines: &str) -> bool {
    let (mut items, mut locks, mut spans) = (Vec::new(), Vec::new(), Vec::new());
    for (number, line) in (0..).zip(lines.split(';')) {
        let flags = match line.as_bytes()[0] {
            b'&' => Item::SHARE,
            b'+' => Item::SHARE | Item::CONTINUES,
            _ => 0,
        };
        let request = &request_of(&Vec::from_iter(line.trim_start_matches(['&', '+']).split(' ').map(str::as_bytes)));
        let (spec, args) = command_of(request, &mut spans).unwrap();
        for at in spec.key_positions(args) {
            KeyLock::of_key(Database::FIRST, args.get(at), spec.is_write()).put(&mut locks);
        }
        Item { number, flags, slot: Slot::of_key(args.get(1)), selection: Selection::DEFAULT, request }.put(&mut items);
    }
    let others = &ShardId(2).encoded();
    let part = &StagedPart { identity: round(sequence), seed: 1, others, locks: &locks, items: &items }.encoded();
    let lock = keyspace.ledger().last_lock() + 1;
    log(keyspace, TxnStep::Stage { lock, settled, part });
    keyspace.ledger().last_lock() == lock
}

fn stage(keyspace: &mut Keyspace, sequence: u64, lines: &str) -> bool {
    stage_after(keyspace, sequence, Settled { from: 0, until: 0 }, lines)
}

/// The replies to the chosen items, or else the whole reply.
fn run_if(keyspace: &mut Keyspace, sequence: u64, counts: bool, numbers: &[u16]) -> String {
    let mut chosen = Vec::new();
    numbers.iter().for_each(|number| choose(&mut chosen, *number));
    match log(keyspace, TxnStep::Run { identity: round(sequence), counts, chosen: &chosen, verdict: VERDICT }) {
        (Applied::Forgotten, _) => "too old".into(),
        (_, reply) if reply.as_bytes() == FENCED => "fenced".into(),
        (_, reply) => {
            let replies = <&[u8]>::all_in(&reply.as_bytes()[1..]).map(|it| str::from_utf8(it).unwrap().trim_end());
            Vec::from_iter(replies).join(" ").replace("\r\n", " ")
        }
    }
}

fn run(keyspace: &mut Keyspace, sequence: u64, numbers: &[u16]) -> String {
    run_if(keyspace, sequence, false, numbers)
}

fn fence(keyspace: &mut Keyspace, sequence: u64) {
    log(keyspace, TxnStep::Fence { round: round(sequence).id });
}

fn reloaded(keyspace: &Keyspace) -> Keyspace {
    let mut loader = Loader::new();
    keyspace.freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
    let loaded = loader.finish().unwrap();
    assert_eq!(loaded.ledger(), keyspace.ledger());
    loaded
}

#[test]
fn only_the_chosen_items_run_in_order_and_once() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "INCR a;INCR b;SET a x;GET a;INCR a"));
    assert_eq!(keyspace.usage().keys, 0);
    keyspace = reloaded(&keyspace);
    for _ in 0..2 {
        assert_eq!(run(&mut keyspace, 1, &[0, 2, 3, 4]), ":1 +OK $1 x -ERR value is not an integer or out of range");
        keyspace = reloaded(&keyspace);
    }
    assert_eq!(apply(&mut keyspace, NOW, "INCR b"), ":1\r\n");
    assert!(keyspace.ledger().oldest_lock().is_none() && keyspace.ledger().rounds().part_bytes() == 0);
}

#[test]
fn caches_lose_a_written_key_before_any_shard_can_run_its_part() {
    let changed = |keyspace: &mut Keyspace| {
        let mut keys = Vec::new();
        keyspace.take_notices(|batch| {
            keys.extend(notices(batch).map(|notice| match notice {
                Notice::Changed { key, .. } => String::from_utf8_lossy(key).into_owned(),
                _ => "an event".to_owned(),
            }));
        });
        keys.join(", ")
    };
    let mut keyspace = shard();
    keyspace.set_recording(Recording { events: true, changes: true });
    assert!(stage(&mut keyspace, 1, "SET a 1;GET b;DEL c"));
    assert_eq!(changed(&mut keyspace), "a, c");
    // A weak read may have cached the old value again.
    keyspace.set_recording(Recording { events: false, changes: true });
    run(&mut keyspace, 1, &[0]);
    assert_eq!(changed(&mut keyspace), "a");
}

#[test]
fn a_locked_key_is_closed_and_the_others_of_its_slot_are_not() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "SET {a}written 1;GET {a}read"));
    let script = "EVAL return(redis.call('get','{a}written')) 0";
    for (line, may_read, may_write) in
        [("{a}written", false, false), ("{a}read", true, false), ("{a}other", true, true), ("b", true, true)]
    {
        assert_eq!(try_read(&keyspace, NOW, &format!("GET {line}")).0 == Read::Answered, may_read, "{line}");
        assert_eq!(try_apply(&mut keyspace, NOW, &format!("SET {line} 2")).0 == Applied::Reply, may_write, "{line}");
        assert_eq!(stage(&mut keyspace.fork(), 2, &format!("GET {line}")), may_read, "{line}");
        assert_eq!(stage(&mut keyspace.fork(), 2, &format!("DEL {line}")), may_write, "{line}");
    }
    assert_eq!(try_apply(&mut keyspace, NOW, "SORT {a}other BY {a}*").0, Applied::NotOwner(Slot::of_key(b"a")));
    assert_ne!(try_apply(&mut keyspace, NOW, script).1, "$-1\r\n");
}

/// A script that is known to stay in its slots is not retried, so it must not begin beside a locked key.
#[test]
fn a_script_needs_all_keys_of_its_slots() {
    let (request, mut spans) = (request_of(&[b"EVAL", b"return 1", b"1", b"{a}"]), Vec::new());
    let access = KeyLock::find(command_of(&request, &mut spans).unwrap(), Selection::DEFAULT, true, |_| true);
    assert_eq!(access, Some(KeyLock::of_slot(Slot::of_key(b"a"), true)));
}

#[test]
fn a_weak_read_ignores_key_locks() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "SET a 1"));
    let (request, mut spans, mut reply) = (request_of(&[b"GET", b"a"]), Vec::new(), Vec::new());
    let at = ReadAt { is_weak: true, ..ReadAt::new(LogTime(NOW), Selection::DEFAULT) };
    assert_eq!(keyspace.read(command_of(&request, &mut spans).unwrap().1, at, &mut reply), Read::Answered);
    assert_eq!(reply, b"$-1\r\n");
}

#[test]
fn a_part_that_a_recovery_finishes_leaves_no_verdict() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "INCR a"));
    log(&mut keyspace, TxnStep::Run { identity: round(1), counts: true, chosen: &[1], verdict: &[] });
    assert!(keyspace.ledger().rounds().verdicts().is_empty() && is_fenced(&keyspace, round(1).id));
}

#[test]
fn a_slot_with_a_locked_key_cannot_be_locked() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "GET a"));
    lock(&mut keyspace, &[Slot::of_key(b"a")]);
    assert!(keyspace.ledger().locks().is_empty());
    lock(&mut keyspace, &[Slot::of_key(b"b")]);
    assert!(!stage(&mut keyspace, 2, "GET b"));
}

#[test]
fn a_fence_stops_a_stage_and_a_verdict_that_is_not_known_to_count() {
    let mut keyspace = shard();
    assert!(!is_fenced(&keyspace, round(1).id));
    fence(&mut keyspace, 1);
    assert!(is_fenced(&keyspace, round(1).id) && !stage(&mut keyspace, 1, "INCR a"));

    assert!(stage(&mut keyspace, 2, "INCR a") && !is_fenced(&keyspace, round(2).id));
    fence(&mut keyspace, 2);
    keyspace = reloaded(&keyspace);
    assert_eq!(run(&mut keyspace, 2, &[0]), "fenced");
    assert_eq!(run_if(&mut keyspace, 2, true, &[0]), ":1");
    fence(&mut keyspace, 2);
    assert_eq!(run(&mut keyspace, 2, &[0]), ":1", "a late fence does not hide the replies");
}

#[test]
fn a_dropped_part_counts_as_fenced_until_its_round_is_too_old_to_tell() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "INCR a"));
    run_if(&mut keyspace, 1, true, &[]);
    assert_eq!((run(&mut keyspace, 1, &[0]), keyspace.usage().keys), ("fenced".into(), 0));
    tick(&mut keyspace, NOW + BORN_MS + 1);
    assert_eq!(run(&mut keyspace, 1, &[0]), "too old");
}

#[test]
fn a_verdict_is_kept_until_a_stage_says_that_it_is_settled() {
    let mut keyspace = shard();
    for sequence in 1..=3 {
        assert!(stage(&mut keyspace, sequence, "INCR a"));
        run(&mut keyspace, sequence, &[0]);
    }
    stage_after(&mut keyspace, 4, Settled { from: 2, until: 3 }, "INCR a");
    assert!(reloaded(&keyspace).ledger().rounds().verdicts().keys().map(|id| id.sequence).eq([1, 3]));
}

#[test]
fn a_blocked_client_is_served_after_each_request_but_not_within_one() {
    for (lines, replies) in [("RPUSH l x;LLEN l", ":1 :0"), ("&RPUSH l x;+LLEN l", ":1 :1")] {
        let mut keyspace = shard();
        block(&mut keyspace, "BLPOP l 0");
        assert!(stage(&mut keyspace, 1, lines));
        assert_eq!(run(&mut keyspace, 1, &[0, 1]), replies);
        assert_eq!((keyspace.take_served().len(), read(&keyspace, NOW, "LLEN l")), (1, ":0\r\n".into()));
    }
}

#[test]
fn a_blocked_client_moves_nothing_to_a_locked_key() {
    let mut keyspace = shard();
    block(&mut keyspace, "BLMOVE {l}from {l}to LEFT LEFT 0");
    assert!(stage(&mut keyspace, 1, "LLEN {l}to"));
    apply(&mut keyspace, NOW, "RPUSH {l}from x");
    assert_eq!((keyspace.take_parted().len(), run(&mut keyspace, 1, &[0])), (1, ":0".into()));
}

#[test]
fn a_chosen_item_runs_although_an_import_has_begun_to_hold_its_database() {
    let mut keyspace = shard();
    assert!(stage(&mut keyspace, 1, "SET a 1"));
    keyspace.with_keys(Database::FIRST, |keys| {
        let (hold, mut spans) = (request_of(&[b"IMPORT.HOLD"]), Vec::new());
        keys.apply_hold(&[Slot::of_key(b"a")], true, command_of(&hold, &mut spans).unwrap().1).unwrap();
    });
    assert_eq!(run(&mut keyspace, 1, &[0]), "+OK");
    assert!(apply(&mut keyspace, NOW, "SET a 2").starts_with("-BUSY"));
}

#[test]
fn only_a_request_with_several_items_counts_as_a_transaction() {
    for (line, marked) in [("SET a 1", LogIndex(0)), ("&SET a 1", LogIndex(7))] {
        let mut keyspace = shard();
        assert!(stage(&mut keyspace, 1, line));
        begin_entry(&mut keyspace, LogIndex(7));
        run(&mut keyspace, 1, &[0]);
        assert_eq!(keyspace.last_transactions.of_keys(Database::FIRST), marked);
    }
}

#[test]
fn a_part_that_works_on_a_large_value_needs_a_fork() {
    let mut keyspace = shard();
    (0..50).for_each(|_| drop(apply(&mut keyspace, NOW, &format!("RPUSH long{}", " x".repeat(1000)))));
    for (sequence, line, is_slow) in [(1, "LREM short 0 y", false), (2, "LREM long 0 y", true)] {
        assert!(stage(&mut keyspace, sequence, line));
        let step = &TxnStep::Run { identity: round(sequence), counts: false, chosen: &[1], verdict: VERDICT }.encoded();
        let entry = Entry::CrossShard { time: LogTime(NOW), step };
        assert_eq!(keyspace.is_slow(&entry, &SlowLimit::new(10_000)), is_slow, "{line}");
    }
}

#[test]
fn items_with_long_replies_and_shares_with_expiring_keys_are_not_acknowledged() {
    use Receipt::{Later, Staged, Unfit};
    let long = "x".repeat(70_000);
    for (lines, expected) in [
        ("GET large;SET large 1".into(), [Unfit, Staged]),
        (format!("SET new {long};GET new"), [Staged, Unfit]),
        ("GET medium;GET medium".into(), [Staged, Later]),
        ("LMOVE list new LEFT LEFT;LRANGE new 0 -1".into(), [Staged, Later]),
        ("DEL brief;&DEL brief".into(), [Staged, Unfit]),
        ("&MSET brief 1;&DEL lasting".into(), [Staged, Staged]),
    ] {
        let mut keyspace = shard();
        for line in ["SETRANGE large 70000 x", "SETRANGE medium 40000 x", "SET brief 1 PX 500", "SET lasting 1 EX 9"] {
            apply(&mut keyspace, NOW, line);
        }
        apply(&mut keyspace, NOW, &format!("RPUSH list {long:.40000}"));
        assert!(stage(&mut keyspace, 1, &lines));
        let (part, mut receipts) = (keyspace.ledger().rounds().parts()[&1].contents(), [Staged; 2]);
        review_part(&keyspace, part, (LogTime(NOW), 60_000), &mut receipts);
        assert_eq!(receipts, expected, "{lines:.40}");
    }
}
