//! Which changes flag a checked read over all keys.

use std::sync::Arc;

use super::tests::{lock, log, work};
use crate::keyspace::tests::{apply, newest};
use crate::keyspace::{Garbage, Keyspace, ReadAt, begin_entry, shows_no_transaction_since};
use crate::protocol::command::CommandId;
use crate::protocol::internal::txn::TxnStep;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::search::{Definition, Envelope, IndexList, Task};
use crate::protocol::wire::Wire;
use crate::topology::{Level, LogIndex, LogTime, Selection, Slot};

const NOW: u64 = 1_000_000;
const SINCE: LogIndex = LogIndex(10);
const NEXT: LogIndex = LogIndex(11);

fn definition() -> Arc<Definition> {
    let words = ["PREFIX", "1", "doc", "SCHEMA", "f", "TAG"].map(str::as_bytes);
    let intent = IndexList::default().decide(CommandId::FtCreate, b"docs", &words, Level::NEWEST).unwrap();
    Arc::clone(&intent.definitions[0])
}

fn keep_index(keyspace: &mut Keyspace) {
    keyspace.keep_indexes(&[definition()].into(), &mut Garbage::default());
}

/// It is about to apply the entry after [`SINCE`].
fn prepared() -> Keyspace {
    let mut keyspace = newest();
    begin_entry(&mut keyspace, SINCE);
    for line in ["HSET doc f 1", "SET plain 1", "SET brief 1 PX 100"] {
        apply(&mut keyspace, NOW, line);
    }
    begin_entry(&mut keyspace, NEXT);
    keyspace
}

fn commit(keyspace: &mut Keyspace, line: &str) {
    let lock = lock(keyspace, &[Slot::of_key(line.split(' ').nth(1).unwrap().as_bytes())]);
    log(keyspace, TxnStep::Finish { lock, work: &work(line) });
}

/// Whether `DBSIZE` and a search are flagged.
fn flags(keyspace: &Keyspace, clock_ms: u64) -> [bool; 2] {
    let definition = definition();
    let envelope = Envelope { task: Task::Health, definition: definition.canonical() }.encoded();
    [request_of(&[b"DBSIZE"]), request_of(&[b"FT.SEARCH", b"docs", b"*", &envelope])].map(|request| {
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).unwrap();
        let at = ReadAt::new(LogTime(clock_ms), Selection::DEFAULT);
        !shows_no_transaction_since(keyspace, NEXT, Args::new(&request, &spans), at, SINCE)
    })
}

#[test]
fn only_the_transactions_that_could_change_a_result_flag_it() {
    for (line, expected) in [
        ("SET plain 2", [false, false]),
        ("SET new 1", [true, false]),
        ("DEL plain", [true, false]),
        ("HSET doc f 2", [false, true]),
        ("DEL doc", [true, true]),
        ("INCR brief", [false, false]),
        ("SET plain 2 PX 5000", [true, false]),
        ("PERSIST brief", [true, false]),
        ("PEXPIRE doc 5000", [true, true]),
        ("HPEXPIRE doc 5000 FIELDS 1 f", [true, true]),
    ] {
        let [mut of_transaction, mut of_write] = [(); 2].map(|()| prepared());
        [&mut of_transaction, &mut of_write].into_iter().for_each(keep_index);
        commit(&mut of_transaction, line);
        apply(&mut of_write, NOW, line);
        assert_eq!([flags(&of_transaction, NOW), flags(&of_write, NOW)], [expected, [false; 2]], "{line}");
    }
}

#[test]
fn an_index_that_is_missing_or_new_counts_every_transaction() {
    let mut keyspace = prepared();
    commit(&mut keyspace, "SET plain 2");
    assert_eq!(flags(&keyspace, NOW), [false, true]);
    keep_index(&mut keyspace);
    assert_eq!(flags(&keyspace, NOW), [false, true]);
}

#[test]
fn a_fork_counts_if_it_has_run_a_transaction() {
    for is_transaction in [false, true] {
        let mut keyspace = prepared();
        let mut fork = keyspace.fork();
        if is_transaction {
            commit(&mut fork, "DEL doc")
        } else {
            drop(apply(&mut fork, NOW, "DEL doc"))
        }
        keyspace.adopt(&mut fork);
        assert_eq!(flags(&keyspace, NOW), [is_transaction; 2]);
    }
}

#[test]
fn a_loaded_state_and_an_expiry_under_a_lock_flag_everything() {
    assert_eq!(flags(&newest(), NOW), [true; 2]);
    let mut keyspace = prepared();
    assert_eq!(flags(&keyspace, NOW + 200), [false; 2]);
    lock(&mut keyspace, &[Slot::of_key(b"brief")]);
    assert_eq!([NOW, NOW + 200].map(|clock_ms| flags(&keyspace, clock_ms)), [[false; 2], [true; 2]]);
}
