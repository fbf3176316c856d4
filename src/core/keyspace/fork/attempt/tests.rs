//! Each request here is slower than the state before it suggests. A twin that never attempts must end up with the same state.

use crate::keyspace::tests::{apply, newest};
use crate::keyspace::{Applied, Entry, Keyspace, Read, ReadAt, ScratchKeyspace, SlowLimit};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{DecidedWrite, LockDecision, LockName, Operation, SlotList, TxnStep};
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::script::{CallHead, Sha};
use crate::protocol::wire::Wire;
use crate::topology::{LogIndex, LogTime, Selection, SessionId, ShardId, Slot, Term, WriteId};

const THRESHOLD: u64 = 5_000;
const TIME: LogTime = LogTime(1);
const SELECTION: Selection = Selection::DEFAULT;

fn long_element(number: u32) -> String {
    format!("{number:016384}")
}

/// Has a large string and set, and a list whose first elements are long and differ only at their ends.
fn filled() -> Keyspace {
    let mut keyspace = newest();
    let numbers: String = (0..5000).map(|number| format!(" {number}")).collect();
    let long_elements = Vec::from_iter((0..=200).map(long_element)).join(" ");
    apply(&mut keyspace, 1, "SETRANGE {k}bits 1000000 x");
    apply(&mut keyspace, 1, &format!("SADD {{k}}set{numbers}"));
    apply(&mut keyspace, 1, &format!("RPUSH {{k}}list {long_elements}{numbers}"));
    keyspace
}

/// Its estimate is low, because it finds its element early.
fn underestimated_write() -> Vec<u8> {
    request(&format!("LREM {{k}}list 1 {}", long_element(200)))
}

fn request(line: &str) -> Vec<u8> {
    request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
}

/// The first is caught only by an estimate, since `SMEMBERS` reports no work. The second is caught only by the meter.
fn slow_sequences() -> [Vec<Vec<u8>>; 2] {
    let renamed = ["INCR {k}calls", "RENAME {k}set {k}new", "SMEMBERS {k}new"].map(request);
    [renamed.into(), vec![request("INCR {k}calls"), underestimated_write()]]
}

fn operations(requests: &[Vec<u8>]) -> Vec<u8> {
    let command = |request| Operation::Command { selection: SELECTION, resp3: false, seed: 0, request };
    requests.iter().flat_map(|request| command(request).encoded()).collect()
}

fn locked() -> Keyspace {
    let mut keyspace = filled();
    let name = LockName { coordinator: ShardId(1), term: Term(1), attempt: 1, part: 0 };
    let step = TxnStep::Lock { lock: 1, name, slots: SlotList::new(&[Slot::of_key(b"k")], &mut Vec::new()) }.encoded();
    keyspace.apply(&Entry::CrossShard { time: TIME, step: &step }, &mut Vec::new()).unwrap();
    keyspace
}

fn assert_moves_to_fork(mut keyspace: Keyspace, entry: &Entry<'_>) {
    let mut twin = keyspace.fork();
    let mut expected = Vec::new();
    let applied = twin.apply_blocking(entry, &mut expected);

    let limit = SlowLimit::new(THRESHOLD);
    let before = (keyspace.usage(), keyspace.ledger().clone());
    let mut reply = Vec::new();
    assert!(!keyspace.is_slow(entry, &limit));
    assert_eq!(keyspace.apply_in_place(entry, &limit, &mut reply), Ok(Applied::Missed));
    assert_eq!((keyspace.usage(), keyspace.ledger().clone()), before);
    assert_eq!(keyspace.apply_blocking(entry, &mut reply), applied);
    assert!(reply == expected);
    assert_eq!(keyspace.freeze().digest(LogIndex(0)), twin.freeze().digest(LogIndex(0)));
}

#[test]
fn c11_a_transaction_is_judged_by_the_state_that_its_commands_find() {
    let source = b"redis.call('RENAME', KEYS[1], KEYS[2])";
    let eval = request("EVAL - 2 {k}set {k}new");
    let mut spans = Vec::new();
    parse_array(&eval, &mut spans).unwrap();
    let mut call = Vec::new();
    let head = CallHead { sha: Sha::of(source), source: Some(source), ..CallHead::default() };
    head.write(Args::new(&eval, &spans), &mut call);
    let after_script = vec![call, request("SMEMBERS {k}new")];
    let many_quick = vec![request("SRANDMEMBER {k}set 50"); 200];
    let copying = ["RENAME {k}bits {k}new", "SETBIT {k}new 0 1"].map(request).into();
    let hashing = vec![request("DELEX {k}bits IFDEQ 0123456789abcdef"); 20];
    for requests in slow_sequences().into_iter().chain([after_script, many_quick, copying, hashing]) {
        let body = &mut Vec::new();
        transaction::put(body, std::iter::empty(), &requests.concat());
        let entry =
            Entry::Exec { seen: 0, time: TIME, seed: 0, selection: SELECTION, resp3: false, identity: None, body };
        assert_moves_to_fork(filled(), &entry);
    }
}

#[test]
fn a_condition_on_a_digest_is_as_slow_as_the_string_is_long() {
    let mut keyspace = newest();
    apply(&mut keyspace, 1, "SETRANGE long 9000000 x");
    for (line, is_slow) in [
        ("SET long v ifdeq D", true),
        ("SET long v GET GET GET IFDNE D EX 1", true),
        ("DELEX long IFDNE D", true),
        ("SET long ifdeq", false),
        ("SET long v IFEQ D", false),
        ("DELEX absent IFDEQ D", false),
    ] {
        let request = &request(&line.replace(" D", " 0123456789abcdef"));
        let entry =
            Entry::Write { seen: 0, time: TIME, seed: 0, selection: SELECTION, resp3: false, identity: None, request };
        assert_eq!(keyspace.is_slow(&entry, &SlowLimit::new(THRESHOLD)), is_slow, "{line}");
    }
}

#[test]
fn c11_a_write_is_stopped_at_the_allowance() {
    let request = &underestimated_write();
    let entry =
        Entry::Write { seen: 0, time: TIME, seed: 0, selection: SELECTION, resp3: false, identity: None, request };
    assert_moves_to_fork(filled(), &entry);
}

#[test]
fn c12_a_repeated_entry_drops_old_sessions_only_once() {
    let mut keyspace = filled();
    for session in (1..=40).map(SessionId) {
        keyspace.reply_cache.hear(Identity { id: WriteId { session, sequence: 1 }, low: 0, born: TIME }, TIME);
    }
    assert_eq!(keyspace.reply_cache.usage().sessions, 40);
    let request = &underestimated_write();
    let time = LogTime(1_000_000);
    let entry = Entry::Write { seen: 0, time, seed: 0, selection: SELECTION, resp3: false, identity: None, request };
    assert_moves_to_fork(keyspace, &entry);
}

#[test]
fn c12_a_read_that_is_cut_short_has_no_reply() {
    let request = request(&format!("LPOS {{k}}list {}", long_element(200)));
    let mut spans = Vec::new();
    parse_array(&request, &mut spans).unwrap();
    let args = Args::new(&request, &spans);
    let at = ReadAt::new(TIME, SELECTION);
    let keyspace = filled();
    let mut reply = Vec::new();
    assert_eq!(keyspace.read_unless_slow(args, at, THRESHOLD, &mut reply), Some(Read::Missed));
    assert_eq!(keyspace.fork_for_read(args, SELECTION).read_blocking(args, at, &mut reply), Ok(Read::Answered));
    assert_eq!(reply, b":200\r\n");
}

#[test]
fn c12_a_commit_that_moves_to_a_fork_keeps_its_locks_and_decides_nothing() {
    let identity = Identity { id: WriteId { session: SessionId(1), sequence: 1 }, low: 0, born: TIME };
    let slot = Slot::of_key(b"k");
    let reply = b"+OK\r\n";
    for requests in slow_sequences() {
        let work = &operations(&requests);
        let here = LockDecision::Here { lock: 1, work };
        let there = LockDecision::There { shard: ShardId(2), lock: 7, work };
        let decisions = &[here.encoded(), there.encoded()].concat();
        for step in [
            TxnStep::Finish { lock: 1, work },
            TxnStep::Decide { attempt: 1, identity, slot, reply, decisions },
            TxnStep::DecideGroup { attempt: 1, members: &DecidedWrite { identity, slot, reply }.encoded(), decisions },
        ] {
            assert_moves_to_fork(locked(), &Entry::CrossShard { time: TIME, step: &step.encoded() });
        }
    }
}

#[test]
fn c12_a_prepare_that_moves_to_a_fork_gives_the_same_answers() {
    let keyspace = locked();
    let work = operations(&[request("INCR {k}calls"), underestimated_write(), request("INCR {k}calls")]);
    let mut scratch = ScratchKeyspace::default();
    let mut expected = Vec::new();
    scratch.try_all(&keyspace, &mut keyspace.trial(1, u64::MAX).unwrap(), &work, &mut expected);

    let mut prepared = keyspace.trial(1, u64::MAX).unwrap();
    let mut answers = Vec::new();
    let mut fork = scratch.try_unless_slow(&keyspace, &mut prepared, (&work, THRESHOLD), &mut answers).unwrap_err();
    fork.run();
    assert_eq!(fork.finish(&keyspace, &mut prepared, &mut answers), 3);
    assert_eq!(answers, expected);
}
