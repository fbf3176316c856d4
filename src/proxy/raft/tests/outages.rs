//! What clients see of an outage: blocked clients, and all others with `--outage-errors redis`.

use super::order::OK;
use super::*;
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
    w.engine = RaftFrontend::new(w.engine.env.settings().clone(), shared(), w.now);
    let [patient, leaving] = [w.client(), w.client()];
    w.send_together(patient, "BRPOP @a 10; BRPOP @a 10");
    w.send_together(leaving, "BRPOP @a 0");
    w.tick(9_000);
    assert!(w.read(patient).is_empty() && w.engine.is_blocked(leaving));
    w.engine.client_ended(leaving);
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
