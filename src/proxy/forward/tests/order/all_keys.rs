//! Checked reads over all keys: their tries, and the lulls that they ask for.

use super::*;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::lull::LullRequest;
use crate::topology::Level;

const LENGTH: Duration = Duration::from_millis(50);

fn sent(limit: &str, lines: &str) -> (World, ClientId) {
    crate::proxy::forward::tests::batches::world(Level::NEWEST, limit, lines)
}

fn take_all(w: &mut World) -> Vec<(usize, Got)> {
    (0..3).flat_map(|node| std::mem::take(&mut w.nodes[node].got).into_iter().map(move |got| (node, got))).collect()
}

/// Both shards count one key at `index`. The first may flag its reply, or lack a slot. Returns the indexes that they were sent.
fn count(w: &mut World, index: u64, is_flagged: bool, missing: Option<Slot>) -> Vec<u64> {
    let all = take_all(w);
    assert_eq!(all.len(), 2);
    for (node, got) in &all {
        assert_eq!(got.head.kind, RequestKind::Read(ReadKind { after_writes: false, covers: true, is_checked: true }));
        let (wanted, _) = coverage::split(&got.body).unwrap();
        let (index, is_flagged) = (LogIndex(index), is_flagged && got.head.shard == ShardId(1));
        let head =
            ReplyHead { id: got.head.id, index: if is_flagged { index } else { ReplyHead::mark_unchanged(index) } };
        w.feed(*node, |out| {
            put_message(out, Kind::Reply, |out| {
                head.encode(out);
                coverage::put(out, &wanted.without(&SlotRuns::of(missing)));
                out.extend(b":1\r\n");
            });
        });
    }
    w.turn();
    all.iter().map(|(_, got)| got.head.floor.0).collect()
}

/// Answers the requests for a lull, and returns them.
fn grant(w: &mut World, left_ms: u64) -> Vec<LullRequest> {
    let all = take_all(w);
    for (node, got) in &all {
        assert_eq!((got.head.kind, *node as u64), (RequestKind::Lull, got.head.shard.0 - 1), "it goes to the leader");
        w.reply(*node, got, 1, &format!(":{left_ms}\r\n"));
    }
    all.iter().map(|(_, got)| LullRequest::decode(&got.body, &mut Vec::new()).unwrap()).collect()
}

#[test]
fn a_flagged_try_is_repeated_with_its_indexes_and_later_requests_wait() {
    let (mut w, c) = sent("all", "DBSIZE; GET @a");
    count(&mut w, 70, true, None);
    assert_eq!(w.read(c), "");
    assert_eq!(count(&mut w, 80, false, None), [70, 70]);
    assert_eq!(w.read(c), ":2\r\n");
    assert_eq!(w.answer_all(OK).len(), 1);
    w.nothing_left();
}

#[test]
fn a_missing_slot_is_located_and_all_shards_are_asked_again() {
    let (mut w, c) = sent("all", "DBSIZE");
    let slot = Slot::of_key(key_of(0, 0).as_bytes());
    count(&mut w, 70, false, Some(slot));
    let [(node, probe)] = &take_all(&mut w)[..] else { panic!("one slot is missing") };
    assert_eq!(probe.head.slot, Some(slot));
    w.reply(*node, probe, 70, "*2\r\n$1\r\n0\r\n*0\r\n");
    count(&mut w, 70, false, None);
    assert_eq!(w.read(c), ":2\r\n");
    w.nothing_left();
}

#[test]
fn the_third_try_runs_in_a_lull_which_then_ends() {
    let (mut w, c) = sent("all", "DBSIZE");
    (0..2).for_each(|_| _ = count(&mut w, 70, true, None));
    assert_eq!(grant(&mut w, 50), [LullRequest::Begin(LENGTH)]);
    assert_eq!(grant(&mut w, 50), [LullRequest::Hold(LENGTH); 2]);
    assert_eq!(count(&mut w, 90, true, None), [0, 0]);
    assert_eq!(count(&mut w, 90, false, None), [90, 90]);
    assert_eq!(w.read(c), ":2\r\n");
    assert_eq!(grant(&mut w, 0), [LullRequest::End; 2]);
    w.nothing_left();
}

#[test]
fn after_five_lulls_of_growing_length_the_read_fails() {
    let (mut w, c) = sent("all", "DBSIZE");
    (0..2).for_each(|_| _ = count(&mut w, 70, true, None));
    for lull in 0..5 {
        assert_eq!(grant(&mut w, 0), [LullRequest::Begin(LENGTH * (1 << lull))]);
        grant(&mut w, 0);
        (0..2).for_each(|_| _ = count(&mut w, 70, true, None));
    }
    assert_eq!(w.read(c), format!("-{}\r\n", crate::protocol::errors::TRANSACTIONS_PREVAIL));
    w.nothing_left();
}

#[test]
fn other_limits_commands_and_levels_are_not_checked() {
    let old = crate::proxy::forward::tests::batches::world(Level::OLDEST, "all", "DBSIZE");
    for (mut w, _) in [sent("4", "DBSIZE"), sent("all", "RANDOMKEY"), sent("all", "CLIENT READS session; DBSIZE"), old]
    {
        let kinds = Vec::from_iter(take_all(&mut w).into_iter().map(|(_, got)| got.head.kind));
        assert_eq!(kinds, [RequestKind::Read(ReadKind { covers: true, ..ReadKind::default() }); 2]);
    }
}
