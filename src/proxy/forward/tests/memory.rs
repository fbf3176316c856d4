//! A proxy with little memory, and nodes with little memory.

use super::deadlines::pass;
use super::*;
use crate::protocol::errors;
use crate::protocol::internal::pubsub::FromHub;
use crate::protocol::resp::request::request_of;
use crate::proxy::process::Scarcity;

const MIB: usize = 1 << 20;

/// Clients have 8 MiB, so one message may have 3.
fn small_world() -> World {
    let mut w = World::patient();
    w.change_catalog(|catalog| catalog.level = crate::topology::Level::NEWEST);
    w.frontend.core().env.process().client_memory.limit(Some(8 * MIB));
    w.tick(100);
    w
}

fn bulk(bytes: usize) -> String {
    format!("${bytes}\r\n{}\r\n", "v".repeat(bytes))
}

impl World {
    /// Answers the only request that any node has.
    fn answer_only(&mut self, reply: &str) -> Got {
        let node = self.only();
        let got = self.take(node);
        self.reply(node, &got, 0, reply);
        self.frontend.note_input(reply.len());
        got
    }

    fn new_sender(&mut self, words: &[&str]) -> ClientId {
        let client = self.client();
        self.send(client, words);
        client
    }
}

/// The proxy knows an index `i`.
fn searching_world() -> World {
    use crate::protocol::search::{Definition, IndexList};
    use crate::protocol::wire::Wire;

    let w = small_world();
    let definition = Definition::parse(&[b"SCHEMA", b"t", b"TAG"]).unwrap();
    let list = IndexList::decode(&(&b"ii"[..], definition.canonical()).encoded()).unwrap();
    let cache = &w.frontend.core().env.server_state().indexes;
    cache.replace(cache.list().digest(), &list.into());
    w
}

impl World {
    /// Takes the requests of all nodes.
    fn take_parts(&mut self) -> Vec<(usize, Got)> {
        self.nodes.iter_mut().enumerate().flat_map(|(at, node)| node.got.drain(..).map(move |got| (at, got))).collect()
    }
}

#[test]
fn large_searches_take_turns_and_one_whose_copies_do_not_fit_is_refused() {
    let mut w = searching_world();
    let [first, _, third] = [200_000, 200_000, MIB]
        .map(|bytes| w.new_sender(&["FT.SEARCH", "i", "*", "PARAMS", "2", "p", &"v".repeat(bytes), "DIALECT", "2"]));
    assert_eq!(w.read(third), format!("-{}\r\n", errors::PROXY_MEMORY));
    let parts = w.take_parts();
    assert_eq!(parts.len(), 2);
    parts.iter().for_each(|(node, got)| w.cover(*node, got, &[], "-ERR any\r\n"));
    assert_eq!(w.read(first), "-ERR any\r\n");
    assert_eq!(w.take_parts().len(), 2);
}

#[test]
fn the_parts_of_many_searches_do_not_block_each_other() {
    let mut w = searching_world();
    let searches = [(); 10].map(|()| (w.new_sender(&["FT.SEARCH", "i", "*"]), w.take_parts()));
    let reply = bulk(900_000);
    for (node, got) in [0, 1].into_iter().flat_map(|shard| searches.iter().map(move |(_, parts)| &parts[shard])) {
        w.cover(*node, got, &[], &reply);
        w.frontend.note_input(reply.len());
    }
    for _ in &searches {
        pass(&mut w, 100);
        let parts = w.take_parts();
        assert!(parts.len() <= 2, "they start again one at a time");
        parts.iter().for_each(|(node, got)| w.cover(*node, got, &[], &reply));
    }
    let replies = searches.map(|(client, _)| w.read(client));
    assert!(!replies[0].is_empty() && !replies[0].contains("memory"), "{replies:?}");
    assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
}

#[test]
fn a_request_that_is_too_long_is_dropped_and_aborts_its_transaction() {
    let mut w = small_world();
    let c = w.new_sender(&["MULTI"]);
    for piece in request_of(&[b"SET", b"k", &vec![b'v'; 4 * MIB], b"NX"]).chunks(50_001) {
        w.send_raw(c, piece);
        assert!(w.frontend.core().clients[c].input().len() < 100);
    }
    w.send(c, &["EXEC"]);
    assert!(w.read(c).starts_with(&format!("+OK\r\n-{}\r\n-EXECABORT", errors::PROXY_MEMORY)));
    w.nothing_left();
}

#[test]
fn a_reply_that_is_too_long_becomes_an_error_that_says_whether_a_write_ran() {
    for (command, error) in [("GET", errors::PROXY_MEMORY), ("GETDEL", errors::REPLY_DROPPED)] {
        let mut w = small_world();
        let c = w.new_sender(&[command, "k"]);
        w.answer_only(&bulk(6 * MIB));
        assert_eq!(w.read(c), format!("-{error}\r\n"));
    }
}

#[test]
fn stalled_readers_are_closed_and_the_reply_that_waited_for_their_memory_arrives() {
    let mut w = small_world();

    let mut clients = Vec::new();
    for _ in 0..33 {
        clients.push(w.new_sender(&["GET", "k"]));
        w.write_bytes_max = 0;
        w.answer_only(&bulk(200_000));
        w.write_bytes_max = usize::MAX;
    }
    let last = clients.pop().unwrap();
    assert!(w.frontend.client_output(last).unwrap().is_empty(), "its reply was dropped");
    pass(&mut w, 1200);
    assert_eq!(w.closed.len(), 12, "only as many as needed to get below half of the memory");
    w.answer_only(&bulk(200_000));
    assert!(w.read(last) == bulk(200_000));
}

#[test]
fn long_requests_take_turns_and_one_that_stalls_loses_its_turn() {
    let mut w = small_world();
    let request = request_of(&[b"SET", b"k", &vec![b'v'; 5 * MIB / 2]]);
    let clients = [3, 2, 1].map(|extra_bytes| {
        let client = w.client();
        w.send_raw(client, &request[..MIB + extra_bytes]);
        client
    });
    assert_eq!(clients.map(|it| w.frontend.wants_input(it)), [true, false, false]);
    let light = w.new_sender(&["PING"]);
    assert_eq!(w.read(light), "+PONG\r\n");
    w.tick(100);
    assert!(w.frontend.wants_input(clients[1]));
    assert!(!w.frontend.wants_input(clients[2]));
}

#[test]
fn a_request_that_is_too_long_for_a_node_fails_at_once() {
    let mut w = small_world();
    let c = w.new_sender(&["SET", &key_of(0, 0), "v"]);
    let got = w.take(0);
    w.refuse(0, &got, RefusalReason::TooLong, None);
    assert_eq!(w.read(c), format!("-{}\r\n", errors::WORKING_MEMORY));
}

#[test]
fn a_paused_write_does_not_hold_back_the_acknowledgment_of_a_later_reply() {
    let mut w = small_world();
    w.new_sender(&["INCR", &key_of(0, 0)]);
    let paused = w.take(0);
    w.new_sender(&["LPOP", &key_of(0, 1)]);
    let answered = w.answer_only(&bulk(2000));
    w.refuse(0, &paused, RefusalReason::Busy, None);
    let cancel = w.take(0);
    assert_eq!(cancel.cancels(), Some(CancelHow::Received));
    assert_eq!(cancel.identity().unwrap().id, answered.identity().unwrap().id);
}

/// Ten clients send an `MGET` to two shards, of which one is always faster. Returns their replies.
fn concurrent_mgets(part_bytes: [usize; 2]) -> [String; 10] {
    let mut w = small_world();
    let clients = [(); 10].map(|()| w.new_sender(&["MGET", &key_of(0, 0), &key_of(1, 0)]));
    for _ in 0..60 {
        let mut parts = w.take_parts();
        parts.sort_by_key(|(_, got)| got.head.shard);
        for (node, got) in parts {
            let reply = format!("*1\r\n{}", bulk(part_bytes[usize::from(got.head.shard != ShardId(1))]));
            w.reply(node, &got, 0, &reply);
            w.frontend.note_input(reply.len());
        }
        pass(&mut w, 100);
    }
    clients.map(|client| w.read(client))
}

#[test]
fn the_parts_of_many_long_replies_do_not_block_each_other() {
    let expected = format!("*2\r\n{0}{0}", bulk(900_000));
    assert_eq!(concurrent_mgets([900_000; 2]).map(|reply| reply == expected), [true; 10]);
}

#[test]
fn replies_that_outgrow_their_reservations_end_too() {
    let expected = format!("*2\r\n{}{}", bulk(300_000), bulk(2_500_000));
    let replies = concurrent_mgets([300_000, 2_500_000]);
    assert!(replies.contains(&expected));
    assert_eq!(replies.map(|reply| reply == expected || reply.contains(errors::PROXY_MEMORY)), [true; 10]);
}

impl World {
    /// Returns the reply to a command that waits for all hubs.
    fn ask_hubs(&mut self, client: ClientId, words: &[&str], number: u64) -> String {
        self.send(client, words);
        (0..3).for_each(|node| self.feed(node, |out| FromHub::Synced { number }.frame(out)));
        self.turn();
        self.read(client)
    }
}

#[test]
fn subscriptions_end_at_the_memory_of_the_proxy_or_of_a_node() {
    for (bytes, accepted, who) in [(u64::MAX, 23, "this proxy"), (200_000, 3, "a node")] {
        let mut w = small_world();
        w.feed(1, |out| FromHub::Allowance { bytes }.frame(out));
        let [c, other] = [w.client(), w.client()];
        let name = |number: u64| format!("{number:060000}");
        for number in 1..=accepted {
            assert!(w.ask_hubs(c, &["SUBSCRIBE", &name(number)], number).starts_with("*3"));
        }
        let refusal = w.ask_hubs(c, &["SUBSCRIBE", &name(0)], accepted + 1);
        assert!(refusal.starts_with("-OOM") && refusal.contains(who));
        assert!(w.ask_hubs(other, &["SUBSCRIBE", &name(1)], accepted + 2).starts_with("*3"), "the channel exists");
        w.ask_hubs(c, &["UNSUBSCRIBE", &name(2)], accepted + 3);
        assert!(w.ask_hubs(c, &["SUBSCRIBE", &name(0)], accepted + 4).starts_with("*3"));
    }
}

#[test]
fn key_prefixes_share_the_memory_of_subscriptions() {
    for (bytes, accepted, who) in [(u64::MAX, 17, "this proxy"), (200_000, 3, "a node")] {
        let mut w = small_world();
        w.feed(1, |out| FromHub::Allowance { bytes }.frame(out));
        let [c, other] = [w.client(), w.client()];
        let name = |number: u64| format!("{number:060000}");
        for number in 1..=accepted {
            assert_eq!(
                w.ask_hubs(c, &["CLIENT", "TRACKING", "on", "BCAST", "PREFIX", &name(number)], number),
                "+OK\r\n"
            );
        }
        w.send(other, &["CLIENT", "TRACKING", "on", "BCAST", "PREFIX", &name(0)]);
        let refusal = w.read(other);
        assert!(refusal.starts_with("-OOM") && refusal.contains(who), "{refusal}");
        w.send(other, &["CLIENT", "GETREDIR"]);
        assert_eq!(w.read(other), ":-1\r\n", "tracking stays off");
        assert!(w.ask_hubs(other, &["SUBSCRIBE", &name(0)], accepted + 1).starts_with("-OOM"));
        w.ask_hubs(c, &["CLIENT", "TRACKING", "off"], accepted + 2);
        assert!(w.ask_hubs(other, &["SUBSCRIBE", &name(0)], accepted + 3).starts_with("*3"));
    }
}

#[test]
fn tracked_keys_that_do_not_fit_are_invalidated() {
    let mut w = small_world();
    let c = w.new_sender(&["HELLO", "3"]);
    w.ask_hubs(c, &["CLIENT", "TRACKING", "on"], 1);
    for number in 0..100 {
        w.send(c, &["GET", &format!("{number:060000}")]);
        w.answer_only("_\r\n");
        w.pass_fences();
        assert!(w.frontend.messages().listener_bytes() <= 2 * MIB + 61_000, "only the last key may exceed its share");
    }
    let kept = w.frontend.messages().listener_bytes() / 60_000;
    assert!(kept >= 30);
    assert_eq!(w.read(c).matches("invalidate").count(), 100 - kept);

    w.frontend.core().env.process().client_memory.gauge().supply(Scarcity::Short);
    w.tick(100);
    let left = w.frontend.messages().listener_bytes() / 60_000;
    assert!(left <= kept / 2, "a short proxy reclaims them");
    assert_eq!(w.read(c).matches("invalidate").count(), kept - left);
}

#[test]
fn an_evicted_key_is_invalidated_after_a_reply_that_was_still_queued() {
    let mut w = small_world();
    let c = w.new_sender(&["HELLO", "3"]);
    w.ask_hubs(c, &["CLIENT", "TRACKING", "on"], 1);
    w.send(c, &["GET", &key_of(0, 0)]);
    let slow = w.take(0);
    for number in 0..40 {
        w.send(c, &["GET", &format!("{number:060000}")]);
        w.answer_only("_\r\n");
        w.pass_fences();
    }
    let evicted = 40 - w.frontend.messages().listener_bytes() / 60_000;
    assert!(evicted > 0);
    w.reply(0, &slow, 0, "_\r\n");
    w.pass_fences();
    let output = w.read(c);
    let mut replies = 0;
    let mut invalidated = 0;
    for line in output.lines() {
        replies += usize::from(line == "_");
        if line.len() == 60_000 && replies >= line.parse::<usize>().unwrap() + 2 {
            invalidated += 1;
        }
    }
    assert_eq!((replies, invalidated), (41, evicted));
}

#[test]
fn the_nodes_share_the_frames_that_end_many_subscriptions() {
    let mut w = small_world();
    let c = w.client();
    for number in 1..=20 {
        w.ask_hubs(c, &["SUBSCRIBE", &format!("{number:060000}")], number);
    }
    w.frontend.stop_listening(c);
    for link in w.frontend.backend().nodes.links.iter() {
        assert!(link.outbox.held_bytes() > 20 * 60_000);
        assert!(link.outbox.own_bytes() < 60_000);
    }
}

#[test]
fn a_critical_proxy_closes_the_client_that_holds_the_most_and_then_the_newest() {
    let mut w = small_world();
    let [oldest, heavy, newest] = [(); 3].map(|()| w.client());
    w.send_raw(heavy, &request_of(&[b"SET", b"k", &vec![b'v'; MIB]])[..MIB / 2]);
    for expected in [[true, false, true], [true, false, false]] {
        w.frontend.close_for_memory();
        w.turn();
        let is_open = |id| w.frontend.core().clients.iter().any(|(other, _)| other == id);
        assert_eq!([oldest, heavy, newest].map(is_open), expected);
    }
}
