//! Tests of several databases in one state. Replies are compared with Redis's in `tests/oracle`, moves are tested in `migration::tests`.

use super::whole;
use crate::keyspace::*;
use crate::protocol::resp::request::write_array;
use crate::topology::{Database, Level, LogTime, Selection, Spread};

const ONE: Selection = Spread::DEFAULT.selection(1);

fn apply(keyspace: &mut Keyspace, selection: Selection, line: &str) -> String {
    let (mut request, mut out) = (Vec::new(), Vec::new());
    write_array(&mut request, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    let entry =
        Entry::Write { seen: 0, selection, time: LogTime(1), seed: 0, resp3: false, identity: None, request: &request };
    assert_eq!(keyspace.apply(&entry, &mut out), Ok(Applied::Reply), "{line}");
    String::from_utf8(out).unwrap()
}

fn newest() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    keyspace
}

#[test]
fn an_absent_key_of_a_whole_database_changes_with_its_own_removal_alone() {
    let mut keyspace = newest();
    let version = |keyspace: &Keyspace| keyspace.version_of(ONE.database, b"watched").unwrap();
    let come_and_go = |keyspace: &mut Keyspace, key: &str| {
        apply(keyspace, ONE, &format!("SET {key} v"));
        apply(keyspace, ONE, &format!("DEL {key}"));
    };
    let before = version(&keyspace);
    (0..100).for_each(|number| come_and_go(&mut keyspace, &number.to_string()));
    assert_eq!(version(&keyspace), before);
    come_and_go(&mut keyspace, "watched");
    come_and_go(&mut keyspace, "another");
    let removed = version(&keyspace);
    assert!(removed > before);
    let mut loader = Loader::new();
    keyspace.freeze().pieces(4096).for_each(|piece| loader.push(&piece).unwrap());
    assert_eq!(version(&loader.finish().unwrap()), removed, "a replica that starts from a snapshot judges alike");
    apply(&mut keyspace, ONE, "SET watched v");
    apply(&mut keyspace, ONE, "FLUSHDB");
    assert!(version(&keyspace) > removed);
}

#[test]
fn no_flush_reaches_the_hidden_database() {
    let (mut keyspace, hidden) = (newest(), Selection { database: Database::HIDDEN, ..Selection::DEFAULT });
    for selection in [Selection::DEFAULT, ONE, hidden] {
        apply(&mut keyspace, selection, "SET {db16} v");
    }
    apply(&mut keyspace, ONE, "FLUSHALL");
    assert_eq!([Selection::DEFAULT, ONE, hidden].map(|it| keyspace.keys_of(it.database).all), [0, 0, 1]);
}

#[test]
fn a_log_of_the_first_level_reaches_no_other_database() {
    let mut keyspace = whole();
    keyspace.store.take_out(ONE.database.slot(b""));
    apply(&mut keyspace, Selection::DEFAULT, "SET k v");
    assert_eq!(apply(&mut keyspace, Selection::DEFAULT, "COPY k k DB 1"), "-ERR DB index is out of range\r\n");
    assert!(apply(&mut keyspace, Selection::DEFAULT, "MOVE k 1").starts_with("-ERR unknown command"));
}
