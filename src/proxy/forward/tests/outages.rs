//! What clients see of an outage: blocked clients, callers that share a connection, memcached clients, and `--outage-errors redis`.

use super::batches::world;
use super::order::OK;
use super::*;
use crate::protocol::errors::Cause;
use crate::proxy::clients::ClientProtocol;
use crate::topology::Level;

#[test]
fn a_blocking_command_gets_nil_or_a_closed_connection_but_no_error() {
    for (line, is_sent, reply) in [
        ("BRPOP @a 0.1", false, "*-1"),
        ("BRPOP @a 0.1", true, ""),
        ("BRPOP @a @b 0.1", true, "*-1"),
        ("XREAD BLOCK 100 STREAMS @a 0", true, "*-1"),
        ("XREADGROUP GROUP g c BLOCK 100 STREAMS @a @b > >", false, "*-1"),
    ] {
        let mut w = World::new();
        w.change_catalog(|catalog| catalog.level = Level::NEWEST);
        w.tick(1);
        let c = w.ordered_client("4");
        if !is_sent {
            w.cut(0);
        }
        w.send_together(c, line);
        w.outwait_deadline();
        w.outwait_deadline();
        assert_eq!(w.reply_codes(c), reply, "{line}");
        assert_eq!(w.closed.contains(&c), reply.is_empty(), "{line}");
    }
}

#[test]
fn a_blocking_command_waits_at_a_proxy_that_has_reached_no_node_yet() {
    let mut w = World::new();
    w.frontend = RaftFrontend::new(w.frontend.core().env.settings().clone(), shared(), w.now);
    let [patient, leaving] = [w.client(), w.client()];
    w.send_together(patient, "BRPOP @a 10; BRPOP @a 10");
    w.send_together(leaving, "BRPOP @a 0");
    w.tick(9_000);
    assert!(w.read(patient).is_empty() && w.frontend.is_blocked(leaving));
    w.frontend.client_ended(leaving);
    w.tick(1_000);
    assert_eq!(w.reply_codes(patient), "*-1");
    assert_eq!(w.closed, [leaving]);
}

#[test]
fn with_the_errors_of_redis_only_a_request_without_effect_gets_loading() {
    for (lines, is_sent, replies, is_closed) in [
        ("DEL @a; GET @a", false, "-LOADING -LOADING", false),
        ("GET @a", true, "-LOADING", false),
        ("MULTI; DEL @a; EXEC", false, "+OK +QUEUED -LOADING", false),
        ("DEL @b; DEL @a; DEL @b; PING", true, "+OK", true),
        ("MSET @a 1 @b 1", false, "", true),
    ] {
        let mut w = World::with_errors(WorkerLimits::default(), OutageErrors::Redis);
        let c = w.ordered_client("1");
        if !is_sent {
            w.cut(0);
        }
        w.send_together(c, lines);
        w.nodes[0].got.clear();
        w.answer_all(OK);
        w.outwait_deadline();
        assert_eq!(w.reply_codes(c), replies, "{lines}");
        assert_eq!(w.closed.contains(&c), is_closed, "{lines}");
        w.nothing_left();
    }
}

/// The shard of `@a` and `@c` has had no leader for a whole deadline, in which it had no requests.
fn with_dead_shard(limit: &str) -> (World, ClientId) {
    let (mut w, c) = world(Level::NEWEST, limit, "");
    w.cut(0);
    w.outwait_deadline();
    (w, c)
}

#[test]
fn a_request_for_a_dead_shard_fails_as_soon_as_another_waits_behind_it() {
    for line in ["GET @a", "DEL @a", "MGET @a @c", "RENAME @a @b", "RENAME @b @a", "MULTI; DEL @b; DEL @a; EXEC"] {
        for limit in ["1", "4"] {
            let (mut w, c) = with_dead_shard(limit);
            w.send_together(c, line);
            w.tick(200);
            assert!(!w.read(c).contains('-') && w.waves().is_empty(), "a lone request waits: {line}");
            w.send_together(c, "DEL @b");
            assert_eq!(w.waves(), [1], "{line}");
            assert_eq!(w.reply_codes(c), "-UNAVAILABLE +OK", "{line}");
            assert_eq!(w.frontend.core().env.stats().early_failures.get(), 1);
            w.nothing_left();
        }
    }
}

#[test]
fn an_early_failure_names_the_dead_participant_as_its_cause() {
    let (mut w, c) = with_dead_shard("4");
    w.send_together(c, "RENAME @b @a; PING");
    assert_eq!(w.read(c), format!("-{}\r\n+PONG\r\n", Cause::SilentShard.not_executed()));
}

/// The proxy has not reached the leader of the registry's shard for a whole deadline. Its followers may still do so.
fn without_registry_leader(do_followers_reach_it: bool) -> (World, ClientId) {
    let (mut w, c) = world(Level::NEWEST, "4", "");
    w.lone_leaders = !do_followers_reach_it;
    w.cut(usize::from(crate::protocol::script::registry_slot().index() >= 8192));
    w.outwait_deadline();
    (w, c)
}

#[test]
fn a_lookup_that_a_follower_can_answer_does_not_fail_early() {
    let (mut w, c) = without_registry_leader(true);
    w.send_together(c, &format!("EVALSHA {} 1 @b; PING", "a".repeat(40)));
    assert_eq!(w.read(c), "");
    assert_eq!(w.frontend.core().env.stats().early_failures.get(), 0);
}

#[test]
fn a_transaction_does_not_commit_without_a_script_that_cannot_be_looked_up() {
    let (mut w, c) = without_registry_leader(false);
    w.send_together(c, &format!("MULTI; DEL @b; EVALSHA {} 1 @b; EXEC", "a".repeat(40)));
    assert_eq!(w.reply_codes(c), "+OK +QUEUED -UNAVAILABLE -EXECABORT");
}

#[test]
fn a_lookup_in_a_dead_registry_holds_up_no_other_request() {
    let (mut w, c) = without_registry_leader(false);
    for line in [&format!("EVALSHA {} 1 @b", "a".repeat(40)), "FCALL unknown 1 @b"] {
        w.send_together(c, line);
        assert_eq!(w.read(c), "", "a lone request waits: {line}");
        assert!(w.frontend.wants_input(c));
        w.send_together(c, "PING");
        assert_eq!(w.reply_codes(c), "-UNAVAILABLE +PONG", "{line}");
    }
}

#[test]
fn a_dead_shard_holds_up_no_batch_and_no_run_of_reads() {
    for lines in ["GET @b; GET @a; GET @b; GET @a; PING", "GET @b; RENAME @b @a; DEL @b; RENAME @b @c; PING"] {
        let (mut w, c) = with_dead_shard("8");
        w.send_together(c, lines);
        w.waves();
        assert_eq!(w.reply_codes(c), "+OK -UNAVAILABLE +OK -UNAVAILABLE +PONG", "{lines}");
    }
}

#[test]
fn requests_that_need_no_leader_or_are_meant_to_wait_do_not_fail_early() {
    for line in
        ["BLPOP @a 0", "BLPOP @a @c 0", "CLIENT READS any; GET @a", "READONLY; GET @a", "TASK.GET @a 1", "TASK.TAKE @a"]
    {
        let (mut w, c) = with_dead_shard("4");
        (1..3).for_each(|node| w.cut(node));
        w.send_together(c, &format!("{line}; PING"));
        w.tick(200);
        assert_eq!(w.reply_codes(c).trim_start_matches("+OK"), "", "{line}");
    }
}

#[test]
fn nothing_fails_early_during_a_failover_even_after_an_outage() {
    let (mut w, c) = with_dead_shard("1");
    w.elect(0, 2);
    w.tick(1);
    w.cut(2);
    w.send_together(c, "DEL @a; DEL @c; PING");
    (0..5).for_each(|_| w.tick(100));
    w.elect(0, 1);
    assert_eq!(w.waves(), [2]);
    assert_eq!(w.reply_codes(c), "+OK +OK +PONG");
}

#[test]
fn a_write_that_was_sent_does_not_fail_early() {
    let (mut w, c) = world(Level::NEWEST, "4", "");
    // Its size extends its deadline.
    w.send(c, &["SET", &key_of(0, 1), &"v".repeat(8 << 20)]);
    w.flush_link(0);
    w.cut(0);
    w.send_together(c, "PING");
    w.outwait_deadline();
    assert_eq!(w.read(c), "");
    w.outwait_deadline();
    assert_eq!(w.reply_codes(c), "-TIMEOUT +PONG");
}

#[test]
fn an_outage_closes_the_connection_of_a_memcached_read_instead_of_looking_like_a_miss() {
    for (lines, replies, is_closed) in [
        ("get @b;get @a;version", "END", true),
        ("gets @b @a", "", true),
        ("gat 0 @a;get @b", "", true),
        ("gats 0 @a @b", "", true),
        ("delete @a;get @c;version", "SERVER_ERROR", true),
        ("get @b;delete @a;delete @c;mg @a v", "END SERVER_ERROR SERVER_ERROR SERVER_ERROR", false),
    ] {
        let (mut w, _) = world(Level::NEWEST, "4", "");
        let c = w.frontend.client_opened_with(
            ClientProtocol::Memcached,
            Session::new(9, ReadLevel::Strong, w.now),
            None,
            None,
        );
        w.outputs.insert(c, Vec::new());
        w.frontend.with_backend(|_, core| core.clients[c].session.set_order("4".parse().unwrap()));
        w.cut(0);
        w.send_together(c, lines);
        w.answer_all("*1\r\n$-1\r\n");
        w.outwait_deadline();
        assert_eq!(w.reply_codes(c), replies, "{lines}");
        assert_eq!(w.closed.contains(&c), is_closed, "{lines}");
        w.nothing_left();
    }
}
