//! Validated reads: runs in a pipeline, and transactions that only read.

use super::{OK, *};
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::Level;

/// The key of a read. They alternate between the shards.
fn key(number: usize) -> String {
    key_of(number % 2, number)
}

fn gets(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| format!("GET {}", key(number)))).join(";")
}

fn sent(limit: &str, lines: &str) -> (World, ClientId) {
    let mut w = World::new();
    w.change_catalog(|catalog| catalog.level = Level::NEWEST);
    w.tick(1);
    let c = w.ordered_client(limit);
    w.send_together(c, lines);
    (w, c)
}

/// Answers the requests in flight. The key of read number `changed` has a newer version. Returns the number of reads.
fn phase(w: &mut World, level: ReadLevel, reply: &str, changed: Option<usize>) -> usize {
    let changed = changed.map(key);
    let mut spans = Vec::new();
    let mut reads = 0;
    for (node, all) in [0, 1, 2].map(|node| (node, std::mem::take(&mut w.nodes[node].got))) {
        let mut fetched = Vec::new();
        for got in all {
            assert_eq!(got.head.level, level);
            assert!(!fetched.contains(&got.head.shard), "a fetch goes behind the reads");
            parse_array(&got.body, &mut spans).unwrap();
            let args = Args::new(&got.body, &spans);
            if args.is(0, "watch") {
                let is_changed = |key| changed.as_ref().is_some_and(|changed| changed.as_bytes() == key);
                let all: String = args.from(1).map(|key| if is_changed(key) { ":8\r\n" } else { ":7\r\n" }).collect();
                w.reply(node, &got, 10, &format!("*{}\r\n{all}", args.len() - 1));
                fetched.push(got.head.shard);
            } else {
                w.reply(node, &got, 10, reply);
                w.frontend.note_input(reply.len());
                reads += 1;
            }
        }
    }
    reads
}

fn first_phase(w: &mut World) {
    assert_eq!(phase(w, ReadLevel::Session, OK, None), 0, "the reads wait for the versions");
}

/// Runs a round, whose reads all get this reply. Returns how many there were.
fn round(w: &mut World, reply: &str, changed: Option<usize>) -> usize {
    first_phase(w);
    phase(w, ReadLevel::Strong, reply, changed)
}

#[test]
fn unchanged_reads_take_two_phases_and_the_last_may_change() {
    for (limit, count) in [("4", 3), ("4", 4), ("all", 20)] {
        for changed in [None, Some(count - 1)] {
            let (mut w, c) = sent(limit, &gets(count));
            assert_eq!(round(&mut w, ":1\r\n", changed), count);
            assert_eq!(w.read(c), ":1\r\n".repeat(count));
            w.nothing_left();
        }
    }
}

#[test]
fn the_second_fetch_is_strong_even_if_it_is_resent_without_the_reads() {
    let (mut w, c) = sent("4", &gets(4));
    first_phase(&mut w);
    let mut fetches = Vec::new();
    for node in 0..3 {
        for got in std::mem::take(&mut w.nodes[node].got) {
            if got.body.starts_with(b"*2\r\n$3\r\nGET") {
                w.reply(node, &got, 10, OK);
            } else {
                fetches.push((node, got));
            }
        }
    }
    for (node, fetch) in &fetches {
        w.refuse(*node, fetch, RefusalReason::Behind, None);
    }
    w.tick(20);
    assert_eq!(phase(&mut w, ReadLevel::Strong, OK, None), 0);
    assert_eq!(w.read(c), OK.repeat(4));
}

#[test]
fn reads_that_a_round_would_not_speed_up_form_no_run() {
    for (lines, waves) in [(gets(2), &[1, 1][..]), (gets(5), &[5]), ("GET @a; GET @a; GET @a; GET @b".into(), &[3, 1])]
    {
        assert_eq!(sent("4", &lines).0.waves(), waves, "{lines}");
    }
}

#[test]
fn no_request_overtakes_a_run() {
    let (mut w, c) = sent("4", &format!("{}; DEL @a", gets(3)));
    w.send_together(c, "DEL @b; DEL @a; DEL @b; DEL @a");
    assert_eq!(round(&mut w, OK, None), 3);
    assert_eq!(w.waves(), [5]);
    assert_eq!(w.read(c), OK.repeat(8));
}

#[test]
fn the_reads_behind_a_changed_one_are_sent_again() {
    let (mut w, c) = sent("all", &gets(20));
    round(&mut w, ":1\r\n", Some(7));
    assert_eq!(w.read(c), ":1\r\n".repeat(8));
    assert_eq!(round(&mut w, ":2\r\n", Some(8)), 12);
    assert_eq!(w.read(c), ":2\r\n");
    assert_eq!(w.waves(), [1; 11]);
    assert_eq!(w.read(c), OK.repeat(11));
    w.nothing_left();
}

#[test]
fn a_slot_move_during_the_reads_voids_their_validation() {
    let (mut w, c) = sent("4", &gets(4));
    first_phase(&mut w);
    w.teach(&key_of(0, 50), 2, 5);
    phase(&mut w, ReadLevel::Strong, OK, None);
    assert_eq!(w.read(c), OK);
    assert_eq!(w.waves(), [1; 3]);
}

#[test]
fn a_round_takes_at_most_twice_what_the_previous_one_answered() {
    let (mut w, _) = sent("all", &gets(100));
    let sizes = [Some(5), Some(11), None, None, None].map(|changed| round(&mut w, ":1\r\n", changed));
    assert_eq!(sizes, [100, 12, 12, 24, 48]);
}

#[test]
fn a_round_keeps_at_most_16_mib_of_replies() {
    let (mut w, c) = sent("all", &gets(6));
    round(&mut w, &format!("$6000000\r\n{}\r\n", "v".repeat(6_000_000)), None);
    let repeated = w.waves().len();
    assert!(repeated >= 4 && w.read(c).matches('$').count() == 6 - repeated, "{repeated}");
    w.nothing_left();
}

#[test]
fn a_round_goes_on_although_large_replies_have_narrowed_the_window() {
    let (mut w, c) = sent("all", &gets(100));
    let value = format!("$1000000\r\n{}\r\n", "v".repeat(1_000_000));
    let mut replies = 0;
    while let Some(level) = w.nodes.iter().find_map(|node| Some(node.got.first()?.head.level)) {
        phase(&mut w, level, &value, None);
        replies += w.read(c).len() / value.len();
        w.tick(1);
    }
    assert_eq!(replies, 100);
}

/// Lets 100 ms pass, in which only the first shard's leader answers, and only reads.
fn limp(w: &mut World) {
    while let Some(at) = w.nodes[0].got.iter().position(|got| got.body.starts_with(b"*2\r\n$3\r\nGET")) {
        let got = w.nodes[0].got.remove(at);
        w.reply(0, &got, 10, OK);
    }
    w.tick(100);
    for node in 0..3 {
        if w.nodes[node].connected {
            w.push_status(node);
        }
    }
}

#[test]
fn a_round_that_times_out_fails_no_read() {
    let (mut w, c) = sent("all", &gets(6));
    (0..12).for_each(|_| limp(&mut w));
    w.waves();
    assert_eq!((w.read(c), &w.closed[..]), (OK.repeat(6), &[][..]));
}

#[test]
fn a_short_pipeline_takes_one_deadline_at_a_dead_shard_and_the_others_serve() {
    let (mut w, c) = sent("8", &gets(6));
    w.send_together(c, "GET @a; GET @b");
    (0..30).for_each(|_| limp(&mut w));
    let codes = w.reply_codes(c);
    assert_eq!(Vec::from_iter(codes.split(' ').map(|code| code == "+OK")), [true, false].repeat(4), "{codes}");
}

#[test]
fn a_client_may_leave_in_either_phase() {
    for lines in [gets(6), format!("MULTI; {}; EXEC", gets(3))] {
        for is_second in [false, true] {
            let (mut w, c) = sent("all", &lines);
            if is_second {
                first_phase(&mut w);
            }
            w.frontend.client_broke(c);
            w.answer_all(OK);
            // An accepted transaction still finishes, if need be at its coordinator.
            w.answer_all("*1\r\n+locked\r\n");
            w.tick(1);
            w.nothing_left();
        }
    }
}

#[track_caller]
fn assert_coordinated(w: &mut World, c: ClientId) {
    let got = w.answer_all("*1\r\n+locked\r\n");
    assert!(matches!(&got[..], [only] if matches!(only.head.kind, RequestKind::CrossShard(_))), "{got:?}");
    assert!(w.read(c).ends_with("+QUEUED\r\n*1\r\n+locked\r\n"));
    w.nothing_left();
}

#[test]
fn a_transaction_that_only_reads_takes_no_locks_unless_a_key_changes() {
    let lines = format!("MULTI; {}; EXEC", gets(2));
    for changed in [0, 1] {
        let (mut w, c) = sent("4", &lines);
        assert_eq!(round(&mut w, ":1\r\n", None), 2);
        assert_eq!(w.reply_codes(c), "+OK +QUEUED +QUEUED *2 :1 :1");
        w.nothing_left();
        w.send_together(c, &lines);
        round(&mut w, ":1\r\n", Some(changed));
        for _ in 0..33 {
            assert_coordinated(&mut w, c);
            w.send_together(c, &lines);
        }
        assert!(w.answer_all(OK).iter().all(|got| !got.is_write()));
    }
}

#[test]
fn at_all_a_read_of_several_shards_is_validated_or_else_coordinated() {
    const VALUE: &str = "*1\r\n:1\r\n";
    let line = format!("MGET {} {}", key(0), key(1));
    for changed in [0, 1] {
        let (mut w, c) = sent("all", &line);
        for _ in 0..2 {
            assert_eq!(round(&mut w, VALUE, None), 2);
            assert_eq!(w.reply_codes(c), "*2 :1 :1");
            w.send_together(c, &line);
        }
        round(&mut w, VALUE, Some(changed));
        let got = w.answer_all("-CROSSSLOT 17 MiB would have to go from shard to shard\r\n");
        assert!(matches!(&got[..], [only] if only.is_cross_shard()), "{got:?}");
        assert_eq!(w.answer_all(VALUE).len(), 2, "what a coordinator cannot execute is split");
        assert_eq!(w.reply_codes(c), "*2 :1 :1");
        w.nothing_left();
    }
}

#[test]
fn a_transaction_that_writes_or_depends_on_the_time_takes_locks() {
    for commands in ["GET @a; DEL @b", "GET @a; PTTL @b", "GET @a; HTTL @b FIELDS 1 f"] {
        let (mut w, c) = sent("4", &format!("MULTI; {commands}; EXEC"));
        assert_coordinated(&mut w, c);
    }
}

#[test]
fn a_transaction_whose_reads_do_not_fit_the_memory_takes_locks() {
    let (mut w, c) = sent("4", &format!("MULTI; {}; EXEC", gets(8)));
    w.frontend.core().env.process().client_memory.limit(Some(8 << 20));
    w.tick(100);
    assert_eq!(round(&mut w, &format!("$1000000\r\n{}\r\n", "v".repeat(1_000_000)), None), 8);
    assert_coordinated(&mut w, c);
}

#[test]
fn commands_without_keys_do_not_end_a_run() {
    let (mut w, c) = sent("all", &gets(6).replace(';', "; PING; SELECT 0;"));
    assert_eq!(round(&mut w, ":1\r\n", None), 6);
    assert_eq!(w.reply_codes(c), [":1"; 6].join(" +PONG +OK "));
    w.nothing_left();
}
