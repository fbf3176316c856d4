//! Pipelines: a read never shows a later write, no request fails for waiting in line, and errors name their cause.

use super::deadlines::pass;
use super::moves::at;
use super::*;

impl World {
    /// A client sends these requests in one piece.
    fn pipeline(&mut self, client: ClientId, lines: &[String]) {
        self.send_raw(client, (lines.join("\r\n") + "\r\n").as_bytes());
    }

    fn take_all(&mut self, node: usize) -> Vec<Got> {
        std::mem::take(&mut self.nodes[node].got)
    }
}

/// A client that reads at the leaders, and two keys of the shard that node 0 leads.
fn world() -> (World, ClientId, [String; 2]) {
    let mut w = World::new();
    let client = w.client();
    w.read_at_leaders(client);
    (w, client, [1, 2].map(|number| key_of(0, number)))
}

fn in_log(got: &[Got]) -> Vec<bool> {
    got.iter().map(Got::is_write).collect()
}

fn bulk(bytes: usize) -> String {
    format!("${bytes}\r\n{}\r\n", "x".repeat(bytes))
}

#[test]
fn a_read_before_a_queued_write_of_its_key_is_logged_and_keeps_its_id() {
    let (mut w, c, [k, other]) = world();
    w.pipeline(c, &[format!("SET {k} 1"), format!("GET {k}"), format!("GET {other}"), format!("SET {k} 2")]);
    let first = w.take_all(0);
    assert_eq!(in_log(&first), [true, true, false, true]);
    w.cut(0);
    w.elect(0, 2);
    let again = w.take_all(2);
    let ids = |got: &[Got]| got.iter().map(|got| got.identity().map(|it| it.id)).collect::<Vec<_>>();
    assert_eq!(ids(&again), ids(&first));
    again.iter().zip(["+OK\r\n", ":1\r\n", "$-1\r\n", "+OK\r\n"]).for_each(|(got, reply)| w.reply(2, got, 11, reply));
    assert_eq!(w.read(c), "+OK\r\n:1\r\n$-1\r\n+OK\r\n");
    assert_eq!(w.frontend.core().env.stats().logged_reads.get(), 1);
    w.nothing_left();
}

#[test]
fn a_write_waits_for_a_sent_read_of_its_key_and_for_no_other() {
    let (mut w, c, [k, other]) = world();
    w.pipeline(c, &[format!("SET {k} 1"), format!("GET {k}")]);
    w.pipeline(c, &[format!("SET {other} 1"), format!("DEL {k}")]);
    let sent = w.take_all(0);
    assert_eq!(in_log(&sent), [true, false, true]);
    sent.iter().for_each(|got| w.reply(0, got, 11, ":1\r\n"));
    assert_eq!(in_log(&w.take_all(0)), [true]);
}

#[test]
fn every_kind_of_read_is_logged_or_holds_back_every_kind_of_write() {
    let [k, other] = [1, 2].map(|number| key_of(0, number));
    let reads = [
        (format!("MGET {other} {k}"), true),
        (format!("EXISTS {other} {k}"), true),
        (format!("SORT_RO {other} BY nosort"), true),
        (format!("OBJECT IDLETIME {k}"), false),
        ("SCAN 0".to_owned(), false),
    ];
    let writes = [
        format!("MSET {} 1 {k} 2", key_of(0, 3)),
        format!("MULTI\r\nINCR {k}\r\nEXEC"),
        format!("BLPOP {k} 0"),
        format!("RENAME {} {k}", key_of(0, 3)),
    ];
    for ((read, is_logged), write) in reads.iter().flat_map(|read| writes.iter().map(move |write| (read, write))) {
        let (mut w, c, _) = world();
        w.pipeline(c, &[format!("SET {k} 1"), read.clone(), write.clone()]);
        let expected: &[bool] = if *is_logged { &[true, true, true] } else { &[true, false] };
        assert_eq!(in_log(&w.take_all(0)), expected, "{read}; {write}");
    }
}

#[test]
fn a_logged_read_whose_slots_part_is_looked_up_before_it_is_split() {
    let (mut w, c, [k, other]) = world();
    w.pipeline(c, &[format!("SET {k} 1"), format!("MGET {k} {other}"), format!("SET {k} 2")]);
    let sent = w.take_all(0);
    w.reply(0, &sent[0], 11, "+OK\r\n");
    let stranger = w.client();
    w.send(stranger, &["SET", &other, "1"]);
    let got = w.take(0);
    w.redirect(0, &got, Some(at(&other, 2, 9)));
    w.frontend.forget_client(stranger);
    w.take_all(1);
    sent[1..].iter().for_each(|got| w.refuse(0, got, RefusalReason::Unknown, None));
    w.tick(50);
    let lookup = w.take_all(0);
    assert_eq!(
        lookup.iter().map(|got| got.identity().unwrap().id).collect::<Vec<_>>(),
        [sent[1].identity().unwrap().id]
    );
    w.redirect(0, &lookup[0], Some(at(&other, 2, 9)));
    w.tick(50);
    for (node, value) in [(0, "a"), (1, "b")] {
        let parts = w.take_all(node);
        assert_eq!(in_log(&parts), [false], "it was not executed, so it is split like any read");
        w.reply(node, &parts[0], 12, &format!("*1\r\n$1\r\n{value}\r\n"));
    }
    let write = w.take(0);
    w.reply(0, &write, 13, "+OK\r\n");
    assert_eq!(w.read(c), "+OK\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n+OK\r\n");
    w.nothing_left();
}

#[test]
fn a_logged_read_is_answered_although_disks_are_full() {
    let (mut w, c, [k, _]) = world();
    w.pipeline(c, &[format!("SET {k} 1"), format!("GET {k}"), format!("SET {k} 2")]);
    w.take_all(0).iter().for_each(|got| w.refuse(0, got, RefusalReason::DiskFull, None));
    let read = w.take(0);
    assert!(!read.is_write());
    w.reply(0, &read, 11, "$-1\r\n");
    let codes: Vec<String> = w.read(c).lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect();
    assert_eq!(codes, ["-MISCONF", "$-1", "-MISCONF"]);
    w.nothing_left();
}

#[test]
fn the_deadline_restarts_with_each_reply_to_an_earlier_request() {
    let (mut w, c, [k, _]) = world();
    w.pipeline(c, &vec![format!("GET {k}"); 6]);
    let sent = w.take_all(0);
    for got in &sent[..3] {
        pass(&mut w, 2_000);
        w.reply(0, got, 11, ":1\r\n");
    }
    // The node goes by the deadline that it was told.
    sent[3..].iter().for_each(|got| w.refuse(0, got, RefusalReason::DeadlinePassed, None));
    pass(&mut w, 100);
    let again = w.take_all(0);
    w.reply(0, &again[0], 11, ":1\r\n");
    assert_eq!(w.read(c), ":1\r\n".repeat(4));
    pass(&mut w, 2_900);
    assert_eq!(w.read(c).matches("-TIMEOUT ").count(), 2, "without progress they fail together");
    w.nothing_left();
}

#[test]
fn large_replies_are_fetched_only_as_fast_as_their_client_reads() {
    let limits = WorkerLimits { output_bytes_hard_max: 1 << 20, ..WorkerLimits::default() };
    let mut w = World::with(limits);
    let (c, reply) = (w.client(), bulk(4 << 20));
    w.read_at_leaders(c);
    w.pipeline(c, &vec![format!("GET {}", key_of(0, 1)); 8]);
    let sent = w.take_all(0);
    // Nothing is written to the client.
    for got in &sent[..2] {
        w.feed(0, |out| {
            put_message(out, Kind::Reply, |out| {
                ReplyHead { id: got.head.id, index: LogIndex(11) }.encode(out);
                out.extend(reply.as_bytes());
            });
        });
    }
    w.frontend.dirty_clients();
    sent[2..].iter().for_each(|got| w.refuse(0, got, RefusalReason::Backpressure, None));
    pass(&mut w, 10_000);
    assert!(w.nodes[0].got.is_empty());
    w.send_to_client(c);
    for _ in 0..3 {
        w.tick(1);
        let next = w.take_all(0);
        assert_eq!(next.len(), 2, "as many as fit the window");
        next.iter().for_each(|got| w.reply(0, got, 11, &reply));
    }
    assert_eq!(w.read(c).len(), 8 * reply.len());
    w.nothing_left();
}

#[test]
fn a_reply_may_queue_behind_those_of_other_clients_until_the_link_has_caught_up() {
    let (mut w, c, [k, _]) = world();
    w.send(c, &["GET", &k]);
    let mut others = Vec::new();
    put_message(&mut others, Kind::Reply, |out| {
        ReplyHead { id: 0, index: LogIndex(11) }.encode(out);
        out.extend(bulk(1 << 20).as_bytes());
    });
    let mut trickle = others.chunks(1000);
    for _ in 0..60 {
        w.feed(0, |out| out.extend(trickle.next().unwrap()));
        w.tick(100);
    }
    assert_eq!(w.read(c), "");
    w.feed(0, |out| out.extend(trickle.flatten()));
    for _ in 0..3 {
        let status = NodeStatus { sequence: w.nodes[0].heartbeats, ..w.status(0, 10) };
        w.feed(0, |out| status.put(out));
        w.tick(100);
    }
    assert!(w.read(c).starts_with("-TIMEOUT "), "it was not among them");
}

#[test]
fn errors_name_what_a_request_waited_for() {
    for (reason, words) in [
        (RefusalReason::Locked, "locks"),
        (RefusalReason::RoundTrips, "round trips"),
        (RefusalReason::ShardSilent, "another shard"),
        (RefusalReason::SlotMoving, "moving"),
        (RefusalReason::Busy, "overloaded"),
        (RefusalReason::Loading, "catching up"),
        (RefusalReason::DeadlinePassed, "did not get to it"),
    ] {
        let (mut w, c, [k, _]) = world();
        w.send(c, &["INCR", &k]);
        for _ in 0..30 {
            w.take_all(0).iter().for_each(|got| w.refuse(0, got, reason, None));
            pass(&mut w, 100);
        }
        let error = w.read(c);
        assert!(error.starts_with("-UNAVAILABLE ") && error.ends_with("; nothing was changed\r\n"), "{error}");
        assert!(error.contains(words) && !error.contains("leader"), "{reason:?}: {error}");
        w.nothing_left();
    }
}

#[test]
fn long_writes_that_a_node_had_no_memory_for_are_resent_one_at_a_time_at_first() {
    let (mut w, c, [k, _]) = world();
    w.pipeline(c, &vec![format!("SET {k} {}", "v".repeat(2000)); 8]);
    let sent = w.take_all(0);
    assert_eq!(sent.len(), 8);
    w.refuse(0, &sent[0], RefusalReason::Backpressure, None);
    sent[1..].iter().for_each(|got| w.refuse(0, got, RefusalReason::Superseded, None));
    for expected in [1, 4, 3] {
        w.tick(10);
        let round = w.take_all(0);
        assert_eq!(round.len(), expected);
        round.iter().for_each(|got| w.reply(0, got, 11, "+OK\r\n"));
    }
    assert_eq!(w.read(c), "+OK\r\n".repeat(8));
    w.nothing_left();
}
