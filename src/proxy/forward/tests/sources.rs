//! Which calls carry the source of their library.

use super::*;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::script::{FunctionRecord, LibraryRecord, LookupReply, ScriptFlags, registry_slot};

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

fn world() -> (World, ClientId) {
    let mut w = World::new();
    w.tick(1);
    let client = w.client();
    w.read_at_leaders(client);
    (w, client)
}

#[test]
fn a_pipelined_read_carries_no_library() {
    let key = key_of(0, 1);
    let (get, set) = (&["GET", &key][..], &["SET", &key, "v"][..]);
    for first in [get, set] {
        let (mut w, client) = world();
        w.send(client, &["SELECT", "1"]);
        w.send(client, first);
        (0..2).for_each(|_| w.send(client, &["FCALL_RO", "f", "1", &key]));
        assert_eq!(copies(&calls(&mut w)), [0; 3], "{first:?}");
    }
}

#[test]
fn a_transaction_carries_its_library_once_after_a_refusal() {
    let [a, b] = [0, 1].map(|shard| key_of(shard, 1));
    let (here, across) = (&["FCALL", "f", "1", &a][..], &["FCALL", "f", "2", &a, &b][..]);
    for requests in [&[&["MULTI"], here, here, &["EXEC"]][..], &[&["MULTI"], across, here, &["EXEC"]], &[across]] {
        let (mut w, client) = world();
        requests.iter().for_each(|words| w.send(client, words));
        let first = calls(&mut w);
        assert_eq!(copies(&first), [0], "{requests:?}");
        w.refuse(first[0].0, &first[0].1, RefusalReason::NoSource, None);
        assert_eq!(copies(&calls(&mut w)), [1], "{requests:?}");
    }
}
