//! Which calls carry the source of their library.

use super::*;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::script::{FunctionRecord, LibraryRecord, LookupReply, ScriptFlags, registry_slot};
use crate::topology::Level;

const LIBRARY_BYTES: usize = 5000;

/// Answers lookups with a large library, and returns whether each other request carries it.
fn carried(w: &mut World) -> Vec<bool> {
    let function = FunctionRecord { name: b"f".into(), flags: ScriptFlags::default(), description: None };
    let source = format!("#!lua name=l\nredis.register_function('f', function() end){}", " ".repeat(LIBRARY_BYTES));
    let library = LibraryRecord { source: source.as_bytes(), functions: vec![function] }.encode();
    let (mut found, mut carried) = (Vec::new(), Vec::new());
    LookupReply { flushed_ms: 0, version: 1, libraries: vec![&library], sources: Vec::new() }
        .write(&mut ReplyWriter::new(&mut found, false));
    while let Some(node) = (0..3).find(|node| !w.nodes[*node].got.is_empty()) {
        let got = w.take(node);
        if got.head.slot == Some(registry_slot()) {
            w.reply(node, &got, 1, std::str::from_utf8(&found).unwrap());
        } else {
            carried.push(got.body.len() > LIBRARY_BYTES);
        }
    }
    carried
}

#[test]
fn a_pipelined_read_carries_its_library_only_behind_a_write() {
    let (mut w, key) = (World::new(), key_of(0, 1));
    w.change_catalog(|catalog| catalog.level = Level::NEWEST);
    w.tick(1);
    for (first, expected) in [(&["GET", &key][..], [false; 3]), (&["SET", &key, "v"], [false, true, true])] {
        let client = w.client();
        w.read_at_leaders(client);
        w.send(client, &["SELECT", "1"]);
        w.send(client, first);
        (0..2).for_each(|_| w.send(client, &["FCALL_RO", "f", "1", &key]));
        assert_eq!(carried(&mut w), expected, "{first:?}");
    }
}
