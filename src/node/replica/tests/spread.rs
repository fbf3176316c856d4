//! Requests of a proxy that has not learned of a change of `spread`.

use super::*;
use crate::protocol::internal::transaction;
use crate::topology::{DatabaseSet, Spread};

/// A shard that has adopted this change of its catalog.
fn changed(change: impl FnOnce(&mut Catalog)) -> Trio {
    let mut trio = Trio::led(second(), true);
    let mut catalog = Catalog { revision: trio.catalog.revision.next(), ..Catalog::clone(&trio.catalog) };
    change(&mut catalog);
    let catalog = Arc::new(catalog);
    trio.engines.iter_mut().for_each(|engine| engine.adopt_catalog(Arc::clone(&catalog)));
    trio
}

fn is_refused(trio: &mut Trio, database: u8, kind: RequestKind, line: &str) -> bool {
    let words = Vec::from_iter(line.split(' '));
    let id = trio.ask(0, &words, |head| (head.kind, head.selection) = (kind, Spread::DEFAULT.selection(database)));
    trio.ticks(3);
    assert!(trio.reply(id).is_some() != (trio.refusal(id) == Some(RefusalReason::Busy)), "{line}");
    trio.reply(id).is_none()
}

const READ: RequestKind = RequestKind::Read(ReadKind { after_writes: false, covers: false, is_checked: false });

#[test]
fn only_requests_that_reach_a_changed_database_are_refused() {
    let mut trio = changed(|catalog| catalog.spread = Spread(0b10));
    for (database, kind, line, expected) in [
        (1, WRITE, "SET k v", true),
        (1, READ, "GET k", true),
        (0, READ, "SCAN 0", true),
        (0, READ, "SCAN 0 COUNT 1", false),
        (2, WRITE, "MOVE k 1", true),
        (2, WRITE, "SET k v", false),
    ] {
        assert_eq!(is_refused(&mut trio, database, kind, line), expected, "{database}: {line}");
    }
    let mut body = Vec::new();
    let watched = (Spread::DEFAULT.selection(1).database, &b"k"[..], 0);
    transaction::put(&mut body, [watched].into_iter(), b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n");
    let id = trio.ask_body(0, &body, Slot::of_key(b"db1"), |head| {
        (head.kind, head.selection) = (RequestKind::Write(WriteKind::Transaction(None)), Spread::DEFAULT.selection(2));
    });
    assert_eq!(trio.refusal(id), Some(RefusalReason::Busy), "its watch would miss a write to the new database");
}

#[test]
fn a_pause_refuses_all_writes_and_the_reads_of_its_databases() {
    let mut trio = changed(|catalog| catalog.respreading = Some(DatabaseSet::EMPTY.with(1)));
    for (database, kind, line, expected) in
        [(2, WRITE, "SET k v", true), (1, READ, "GET k", true), (2, READ, "GET k", false)]
    {
        assert_eq!(is_refused(&mut trio, database, kind, line), expected, "{database}: {line}");
    }
}
