//! Checked reads: runs in a pipeline, commands over several shards, and transactions that only read.

use super::{OK, *};
use crate::topology::Level;

const ONE: &str = ":1\r\n";
const VALUES: &str = "*1\r\n:1\r\n";

/// The key of a read. They alternate between the shards.
fn key(number: usize) -> String {
    key_of(number % 2, number)
}

fn gets(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| format!("GET {}", key(number)))).join(";")
}

fn sent(limit: &str, lines: &str) -> (World, ClientId) {
    crate::proxy::forward::tests::batches::world(Level::NEWEST, limit, lines)
}

fn is_checked(got: &Got) -> bool {
    matches!(got.head.kind, RequestKind::Read(ReadKind { is_checked: true, .. }))
}

fn reply_at(w: &mut World, node: usize, got: &Got, index: u64, reply: &str, is_changed: bool) {
    assert!(is_checked(got) && got.head.level == ReadLevel::Strong, "{got:?}");
    w.reply(node, got, if is_changed { index } else { ReplyHead::mark_unchanged(LogIndex(index)).0 }, reply);
    w.frontend.note_input(reply.len());
}

/// Answers the reads in flight, and flags those of the key with the number `changed`. Returns how many there were.
fn answer(w: &mut World, reply: &str, changed: Option<usize>) -> usize {
    let changed = changed.map(|number| format!("\n{}\r", key(number)));
    let all = Vec::from_iter(
        (0..3).flat_map(|node| std::mem::take(&mut w.nodes[node].got).into_iter().map(move |got| (node, got))),
    );
    for (node, got) in &all {
        let is_changed = changed.as_ref().is_some_and(|key| String::from_utf8_lossy(&got.body).contains(key));
        reply_at(w, *node, got, 10, reply, is_changed);
    }
    all.len()
}

#[test]
fn unchanged_reads_take_one_round_trip_and_the_last_may_change() {
    for (limit, count) in [("4", 2), ("4", 4), ("all", 20)] {
        for changed in [None, Some(count - 1)] {
            let (mut w, c) = sent(limit, &gets(count));
            assert_eq!(answer(&mut w, ONE, changed), count);
            assert_eq!(w.read(c), ONE.repeat(count));
            w.nothing_left();
        }
    }
}

#[test]
fn reads_that_need_no_check_get_none() {
    for (limit, lines, count) in [("all", gets(1), 1), ("4", gets(5), 5), ("all", "GET @a; GET @a; GET @a".into(), 3)] {
        let got = sent(limit, &lines).0.answer_all(OK);
        assert!(got.len() == count && !got.iter().any(is_checked), "{lines}");
    }
    let (mut w, _) = crate::proxy::forward::tests::batches::world(Level::OLDEST, "4", &gets(3));
    assert_eq!(w.waves(), [1; 3], "a node of the previous release cannot check");
}

#[test]
fn reads_that_arrive_later_join_the_run_and_other_requests_wait_for_it() {
    let (mut w, c) = sent("all", &gets(3));
    w.send_together(c, "PING; GET @b");
    w.send_together(c, "DEL @a; GET @a");
    assert_eq!(answer(&mut w, OK, None), 4);
    assert_eq!(w.waves(), [2]);
    assert_eq!(w.reply_codes(c), "+OK +OK +OK +PONG +OK +OK +OK");
    w.nothing_left();
}

#[test]
fn the_reads_behind_a_flagged_one_are_sent_again() {
    for changed in [6, 7] {
        let (mut w, c) = sent("all", &gets(20));
        answer(&mut w, ONE, Some(changed));
        assert_eq!(w.read(c), ONE.repeat(changed + 1));
        assert_eq!(answer(&mut w, OK, None), 19 - changed);
        assert_eq!(w.read(c), OK.repeat(19 - changed));
        w.nothing_left();
    }
}

#[test]
fn the_reads_of_one_slot_behind_a_flagged_one_are_delivered_too() {
    let (mut w, c) = sent("all", &format!("GET {0}; GET {0}; GET {0}; GET {1}", key(0), key(1)));
    answer(&mut w, ONE, Some(0));
    assert_eq!(w.read(c), ONE.repeat(3));
    assert_eq!(answer(&mut w, OK, None), 1);
    assert_eq!(w.read(c), OK);
}

#[test]
fn a_try_takes_at_most_twice_what_the_previous_one_answered() {
    let (mut w, _) = sent("all", &gets(100));
    let sizes = [Some(5), Some(6), None, None, None].map(|changed| answer(&mut w, ONE, changed));
    assert_eq!(sizes, [100, 12, 8, 16, 32]);
}

#[test]
fn a_read_keeps_the_index_that_was_known_when_it_was_accepted() {
    let (mut w, c) = sent("all", &gets(3));
    let (first, second, third) = (w.take(0), w.take(1), w.take(0));
    let since = second.head.floor;
    reply_at(&mut w, 0, &first, since.0 + 5, ONE, true);
    // The second read is accepted again now, but is sent only when its stale reply has arrived.
    reply_at(&mut w, 1, &second, since.0 + 9, ONE, false);
    reply_at(&mut w, 0, &third, since.0 + 7, ONE, false);
    assert_eq!(w.read(c), ONE);
    assert_eq!([w.take(1).head.floor.0, w.take(0).head.floor.0], [since.0, since.0 + 5]);
}

#[test]
fn a_read_that_has_followed_its_slot_counts_as_flagged() {
    let (mut w, c) = sent("all", &gets(2));
    let (first, second) = (w.take(0), w.take(1));
    reply_at(&mut w, 1, &second, 10, ONE, false);
    w.redirect(0, &first, Some(crate::proxy::forward::tests::moves::at(&key(0), 2, 9)));
    let moved = w.take(1);
    assert!(!is_checked(&moved));
    w.reply(1, &moved, 11, OK);
    assert_eq!((w.read(c), answer(&mut w, OK, None)), (OK.to_owned(), 1));
}

#[test]
fn a_run_goes_on_although_large_replies_have_narrowed_the_window() {
    let (mut w, c) = sent("all", &gets(100));
    let value = format!("$1000000\r\n{}\r\n", "v".repeat(1_000_000));
    let mut replies = 0;
    for changed in (0..200).map(|turn| Some(turn * 7)) {
        answer(&mut w, &value, changed);
        replies += w.read(c).len() / value.len();
        w.tick(1);
    }
    assert_eq!(replies, 100);
    w.nothing_left();
}

#[test]
fn a_pipeline_takes_one_deadline_at_a_silent_shard_and_the_others_serve() {
    for (limit, changed) in [("8", None), ("all", None), ("all", Some(0))] {
        let (mut w, c) = sent(limit, &gets(8));
        for _ in 0..30 {
            while let Some(got) = (!w.nodes[0].got.is_empty()).then(|| w.take(0)) {
                let is_changed =
                    changed.is_some_and(|number| got.head.slot == Some(Slot::of_key(key(number).as_bytes())));
                reply_at(&mut w, 0, &got, 10, OK, is_changed);
            }
            w.tick(100);
            (0..3).for_each(|node| w.push_status(node));
        }
        let codes = w.reply_codes(c);
        assert_eq!(Vec::from_iter(codes.split(' ').map(|code| code == "+OK")), [true, false].repeat(4), "{codes}");
        assert!(w.closed.is_empty());
    }
}

#[test]
fn a_client_may_leave_during_any_try() {
    let [mget, sinter] = ["MGET", "SINTER"].map(|name| format!("{name} {} {}", key(0), key(1)));
    for lines in [gets(6), format!("MULTI; {}; EXEC", gets(3)), mget, sinter] {
        for tries in 0..3 {
            let (mut w, c) = sent("all", &lines);
            let reply = if lines.starts_with("SINTER") { "*1\r\n$-1\r\n" } else { VALUES };
            (0..tries).for_each(|_| _ = answer(&mut w, reply, Some(0)));
            w.frontend.client_broke(c);
            while !w.answer_all(VALUES).is_empty() {}
            w.tick(1);
            w.nothing_left();
        }
    }
}

#[track_caller]
fn assert_coordinated(w: &mut World, c: ClientId) {
    let got = w.answer_all("*1\r\n+locked\r\n");
    assert!(matches!(&got[..], [only] if only.is_cross_shard()), "{got:?}");
    assert!(w.read(c).ends_with("*1\r\n+locked\r\n"));
    w.nothing_left();
}

#[test]
fn a_command_or_transaction_over_several_shards_takes_locks_only_after_two_flagged_tries() {
    let mget = format!("MGET {} {}", key(0), key(1));
    for (lines, codes) in
        [(format!("MULTI; {mget}; GET {}; EXEC", key(2)), "+OK +QUEUED +QUEUED *2 *2 :1 :1 *1 :1"), (mget, "*2 :1 :1")]
    {
        for changed in [0, 1] {
            let (mut w, c) = sent("all", &lines);
            answer(&mut w, VALUES, Some(changed));
            answer(&mut w, VALUES, None);
            assert_eq!(w.reply_codes(c), codes);
            w.nothing_left();
            w.send_together(c, &lines);
            (0..2).for_each(|_| _ = answer(&mut w, VALUES, Some(changed)));
            assert_coordinated(&mut w, c);
        }
    }
}

#[test]
fn a_read_that_its_coordinator_cannot_execute_is_split_and_the_reads_behind_it_follow() {
    let (mut w, c) = sent("all", &format!("MGET {} {}; GET {}", key(0), key(1), key(2)));
    assert_eq!([(); 2].map(|()| answer(&mut w, VALUES, Some(1))), [3, 3]);
    let got = w.answer_all("-CROSSSLOT 17 MiB would have to go from shard to shard\r\n");
    assert!(matches!(&got[..], [only] if only.is_cross_shard()), "{got:?}");
    assert_eq!(w.answer_all(VALUES).len(), 2);
    assert_eq!(answer(&mut w, OK, None), 1);
    assert_eq!(w.reply_codes(c), "*2 :1 :1 +OK");
    w.nothing_left();
}

#[test]
fn a_transaction_that_writes_depends_on_the_time_or_meets_an_error_takes_locks() {
    for commands in ["GET @a; DEL @b", "GET @a; PTTL @b", "GET @a; HTTL @b FIELDS 1 f"] {
        let (mut w, c) = sent("4", &format!("MULTI; {commands}; EXEC"));
        assert_coordinated(&mut w, c);
    }
    let (mut w, c) = sent("4", &format!("MULTI; {}; EXEC", gets(2)));
    answer(&mut w, "-WRONGTYPE\r\n", None);
    assert_coordinated(&mut w, c);
}

#[test]
fn weaker_reads_wait_only_for_writes_and_take_no_locks() {
    let (mut w, _) = sent("all", &format!("CLIENT READS session; DEL @a; {}; DEL @b", gets(20)));
    assert_eq!(w.waves(), [1, 20, 1]);
    w.nothing_left();
}

#[test]
fn reads_that_may_fall_back_are_checked_too() {
    let (mut w, c) = sent("all", "READONLY");
    assert_eq!(w.read(c), OK);
    w.send_together(c, &gets(20));
    assert_eq!(answer(&mut w, ONE, None), 20);
    assert_eq!(w.read(c), ONE.repeat(20));
    w.nothing_left();
}

#[test]
fn commands_without_keys_do_not_end_a_run() {
    let (mut w, c) = sent("all", &gets(6).replace(';', "; PING; SELECT 0;"));
    assert_eq!(answer(&mut w, ONE, None), 6);
    assert_eq!(w.reply_codes(c), [":1"; 6].join(" +PONG +OK "));
    w.nothing_left();
}

/// The name of a request, and its last argument.
fn outline(got: &Got) -> String {
    let text = String::from_utf8_lossy(&got.body);
    let words = Vec::from_iter(text.split("\r\n"));
    format!("{} {}", words[2], words[words.len() - 2])
}

#[test]
fn a_read_that_cannot_be_split_runs_at_one_shard_with_the_indexes_from_its_start() {
    for limit in ["all", "4", "1"] {
        let (mut w, c) = sent(limit, "SINTER @a @b");
        let copy = w.take(1);
        assert_eq!(outline(&copy), "READ.COPY 16384");
        // Another client learns of a later index.
        let other = w.ordered_client("all");
        w.send_together(other, "SET @a 1");
        let write = w.take(0);
        w.reply(0, &write, 50, OK);
        reply_at(&mut w, 1, &copy, 10, "*1\r\n$4\r\ncopy\r\n", false);
        let host = w.take(0);
        assert_eq!(outline(&host), format!("READ.HOST {}", key_of(0, 1)));
        assert!(host.head.floor.0 < 50 && host.body.windows(4).any(|bytes| bytes == b"copy"));
        reply_at(&mut w, 0, &host, 50, VALUES, false);
        assert_eq!(w.read(c), VALUES);
        w.nothing_left();
    }
}

#[test]
fn the_shard_with_the_largest_value_is_the_host_and_two_huge_values_take_locks() {
    let size = |bytes: usize| format!("*1\r\n:{bytes}\r\n");
    for is_huge in [false, true] {
        let (mut w, c) = sent("all", "SUNION @a @b");
        let last = if is_huge { size(2_000_000) } else { "*1\r\n$-1\r\n".into() };
        for (node, limit, reply) in [(1, 16384, size(9_000_000)), (0, 16384, size(50_000)), (0, 1 << 20, last)] {
            let copy = w.take(node);
            assert_eq!(outline(&copy), format!("READ.COPY {limit}"));
            reply_at(&mut w, node, &copy, 10, &reply, false);
        }
        if is_huge {
            assert_coordinated(&mut w, c);
        } else {
            assert_eq!((w.only(), answer(&mut w, VALUES, None), w.read(c)), (1, 1, VALUES.into()));
            w.nothing_left();
        }
    }
}

#[test]
fn a_hosted_read_takes_locks_after_two_flagged_tries_or_if_its_host_asks_for_them() {
    const COPY: &str = "*1\r\n$-1\r\n";
    for command in ["PFCOUNT", "EVAL_RO return(1) 2"] {
        let line = format!("{command} {} {}", key(0), key(1));
        for steps in [&[(COPY, Some(1)), (COPY, None), (ONE, Some(0))][..], &[(COPY, None), ("@", None)]] {
            let (mut w, c) = sent("all", "PING");
            w.read(c);
            w.send_together(c, &line);
            w.nodes.iter_mut().for_each(|node| node.got.retain(is_checked));
            for (reply, changed) in steps {
                let node = w.only();
                let got = w.take(node);
                reply_at(&mut w, node, &got, 10, reply, changed.is_some());
            }
            let node = w.only();
            assert!(w.take(node).is_cross_shard(), "{line}");
            assert_eq!(w.read(c), "");
        }
    }
}

#[test]
fn a_hosted_script_that_returns_an_outage_code_of_its_own_is_not_taken_for_an_outage() {
    let (mut w, c) = sent("all", "PING");
    w.send_together(c, &format!("EVAL_RO return(1) 2 {} {}", key(0), key(1)));
    w.nodes.iter_mut().for_each(|node| node.got.retain(is_checked));
    for reply in ["*1\r\n$-1\r\n", "-TIMEOUT the lease has expired\r\n"] {
        let node = w.only();
        let got = w.take(node);
        reply_at(&mut w, node, &got, 10, reply, false);
    }
    let node = w.only();
    assert!(w.take(node).is_cross_shard(), "it is run again, like any script that fails");
}

#[test]
fn each_stream_of_a_read_is_a_part() {
    let (mut w, c) = sent("all", &format!("XREAD STREAMS {} {} {} 0 1 2", key(0), key(1), key(2)));
    let [first, second, third] = [0, 1, 0].map(|node| w.take(node));
    assert_eq!([&first, &second, &third].map(outline), ["XREAD 0", "XREAD 1", "XREAD 2"]);
    reply_at(&mut w, 1, &second, 10, "*1\r\n:2\r\n", false);
    reply_at(&mut w, 0, &first, 10, "*-1\r\n", false);
    reply_at(&mut w, 0, &third, 10, "*1\r\n:3\r\n", false);
    assert_eq!(w.read(c), "*2\r\n:2\r\n:3\r\n");
    w.nothing_left();
}

#[test]
fn a_weak_reader_gets_a_strong_hosted_read_and_its_later_reads_wait() {
    let (mut w, c) = sent("all", "CLIENT READS session; SINTER @a @b; GET @a");
    assert_eq!([answer(&mut w, "*1\r\n$-1\r\n", None), answer(&mut w, VALUES, None)], [1, 1]);
    assert_eq!(w.waves(), [1]);
    assert_eq!(w.reply_codes(c), "+OK *1 :1 +OK");
    w.nothing_left();
}

#[test]
fn a_script_that_provably_only_reads_is_a_strong_read_which_a_pause_still_holds() {
    let call = |w: &mut World, source: &str| {
        let client = w.client();
        w.level(client, ReadLevel::Any);
        w.send(client, &["EVAL", source, "1", &key(0)]);
        let is_call = |got: &&Got| got.head.slot == Some(Slot::of_key(key(0).as_bytes()));
        let got = w.nodes.iter().flat_map(|node| &node.got).find(is_call)?;
        Some(!got.is_write() && got.head.level == ReadLevel::Strong)
    };
    let read = "return redis.call('GET', KEYS[1])";
    for (source, is_read) in [
        (read, true),
        ("return redis.pcall('OBJECT', 'IDLETIME', KEYS[1])", false),
        (&format!("#!lua\n{read}"), false),
        (&format!("redis.call('TIME') {read}"), false),
        (&format!("redis.call('PUBLISH', 'a', 'b') {read}"), false),
        (&format!("if ARGV[1] then redis.call('DEL', KEYS[1]) end {read}"), false),
        ("return redis.call(ARGV[1], KEYS[1])", false),
    ] {
        assert_eq!(call(&mut sent("all", "PING").0, source), Some(is_read), "{source}");
    }
    let mut w = World::new();
    let pausing = w.client();
    w.send(pausing, &["CLIENT", "PAUSE", "1000", "WRITE"]);
    assert_eq!(call(&mut w, read), None);
}
