//! Which calls carry the source of their library.

use super::*;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::script::{FunctionRecord, LibraryRecord, LookupReply, ScriptFlags, registry_slot};
use crate::topology::Level;

const LIBRARY_BYTES: usize = 5000;

/// Answers lookups with a large library, and returns the other requests with their nodes.
fn calls(w: &mut World) -> Vec<(usize, Got)> {
    let function = FunctionRecord { name: b"f".into(), flags: ScriptFlags::default(), description: None };
    let source = format!("#!lua name=l\nredis.register_function('f', function() end){}", " ".repeat(LIBRARY_BYTES));
    let library = LibraryRecord { source: source.as_bytes(), functions: vec![function] }.encode();
    let (mut found, mut calls) = (Vec::new(), Vec::new());
    LookupReply { flushed_ms: 0, version: 1, libraries: vec![&library], sources: Vec::new() }
        .write(&mut ReplyWriter::new(&mut found, false));
    while let Some(node) = (0..3).find(|node| !w.nodes[*node].got.is_empty()) {
        let got = w.take(node);
        if got.head.slot == Some(registry_slot()) {
            w.reply(node, &got, 1, std::str::from_utf8(&found).unwrap());
        } else {
            calls.push((node, got));
        }
    }
    calls
}

/// How many copies of the library each request carries.
fn copies(calls: &[(usize, Got)]) -> Vec<usize> {
    calls.iter().map(|(_, got)| got.body.len() / LIBRARY_BYTES).collect()
}

fn world_at(level: Level) -> (World, ClientId) {
    let mut w = World::new();
    w.change_catalog(|catalog| catalog.level = level);
    w.tick(1);
    let client = w.client();
    w.read_at_leaders(client);
    (w, client)
}

#[test]
fn a_pipelined_read_carries_its_library_only_behind_a_write_at_level_1() {
    let key = key_of(0, 1);
    let (get, set) = (&["GET", &key][..], &["SET", &key, "v"][..]);
    for (level, first, expected) in [(1, get, [0; 3]), (1, set, [0, 1, 1]), (2, get, [0; 3]), (2, set, [0; 3])] {
        let (mut w, client) = world_at(Level(level));
        w.send(client, &["SELECT", "1"]);
        w.send(client, first);
        (0..2).for_each(|_| w.send(client, &["FCALL_RO", "f", "1", &key]));
        assert_eq!(copies(&calls(&mut w)), expected, "{first:?} at level {level}");
    }
}

#[test]
fn a_transaction_carries_its_library_once_at_level_1_or_after_a_refusal() {
    let [a, b] = [0, 1].map(|shard| key_of(shard, 1));
    let (here, across) = (&["FCALL", "f", "1", &a][..], &["FCALL", "f", "2", &a, &b][..]);
    for requests in [&[&["MULTI"], here, here, &["EXEC"]][..], &[&["MULTI"], across, here, &["EXEC"]], &[across]] {
        let [old, new] = [1, 2].map(|level| {
            let (mut w, client) = world_at(Level(level));
            requests.iter().for_each(|words| w.send(client, words));
            (calls(&mut w), w)
        });
        let (first, mut w) = new;
        assert_eq!([copies(&old.0), copies(&first)], [[1], [0]], "{requests:?}");
        w.refuse(first[0].0, &first[0].1, RefusalReason::NoSource, None);
        assert_eq!(copies(&calls(&mut w)), [1], "{requests:?}");
    }
}
