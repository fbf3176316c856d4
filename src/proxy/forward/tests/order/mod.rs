//! The order of a pipeline across shards: which requests wait, and what follows a failure or a disconnect.

mod all_keys;
mod messages;
mod reads;
mod rounds;

use super::*;

pub const OK: &str = "+OK\r\n";

impl World {
    pub(super) fn ordered_client(&mut self, limit: &str) -> ClientId {
        let client = self.client();
        self.read_at_leaders(client);
        self.send(client, &["CLIENT", "ORDER", limit]);
        assert_eq!(self.read(client), OK);
        client
    }

    /// Sends requests, separated by semicolons, in one piece. `@a` and `@c` are keys of the first shard, and `@b` is one of the second.
    pub(super) fn send_together(&mut self, client: ClientId, lines: &str) {
        let lines = lines.replace("@a", &key_of(0, 1)).replace("@b", &key_of(1, 1)).replace("@c", &key_of(0, 2));
        self.send_raw(client, format!("{lines};").replace(';', "\r\n").as_bytes());
    }

    /// Answers requests until no more come. Returns how many were in flight together.
    pub(super) fn waves(&mut self) -> Vec<usize> {
        std::iter::repeat_with(|| self.answer_all(OK).len()).take_while(|count| *count > 0).collect()
    }

    /// Lets a deadline pass, while the nodes send nothing but their status.
    pub(super) fn outwait_deadline(&mut self) {
        for _ in 0..30 {
            self.tick(100);
            for node in 0..3 {
                if self.nodes[node].connected {
                    self.push_status(node);
                }
            }
        }
    }

    /// The first word of each line that a client has been sent.
    pub(super) fn reply_codes(&mut self, client: ClientId) -> String {
        Vec::from_iter(self.read(client).lines().filter_map(|line| line.split(' ').next())).join(" ")
    }
}

#[test]
fn a_request_waits_for_other_slots_unless_the_pipeline_exceeds_the_limit() {
    for (limit, lines, waves) in [
        ("4", "SET @a 1; DEL @b", &[1, 1][..]),
        ("4", "SET @a 1; DEL @c", &[1, 1]),
        ("4", "GET @a; GET @b", &[1, 1]),
        ("4", "SET @a 1; SET {@a}x 1; PING; DEL @b", &[2, 1]),
        ("4", "MSET @a 1 @b 1; DEL @a", &[2, 1]),
        ("4", "RENAME @a @c; DEL @a", &[1, 1]),
        ("4", "DEL @a; DEL @b; MULTI; DEL @a; DEL @a; DEL @a; EXEC; DEL @b", &[1, 1, 1, 1]),
        ("4", "DEL @a; DEL @b; DEL @a; DEL @b; DEL @a", &[5]),
        ("4", "DEL @a; DEL @a; DEL @a; DEL @a; DEL @b", &[5]),
        ("5", "DEL @a; DEL @b; DEL @a; DEL @b; DEL @a", &[1; 5]),
        ("all", "DEL @a; DEL @b; DEL @a; DEL @b; DEL @a", &[1; 5]),
        ("all", "TASK.RELEASE q#4 :1:1 1; TASK.ACK q#4 :1:2 1; TASK.DEL q#4:1 :1:3; TASK.DEL q#4 :2:1", &[3, 1]),
        ("1", "DEL @a; DEL @b", &[2]),
        ("1", "DEL @a; DEL @b; CLIENT ORDER all; DEL @a; DEL @b", &[2, 1, 1]),
    ] {
        let mut w = World::new();
        let c = w.ordered_client(limit);
        w.send_together(c, lines);
        assert_eq!(w.waves(), waves, "{lines}");
        assert_eq!(w.read(c).lines().count(), lines.split(';').count());
        assert_eq!(w.frontend.core().env.stats().unordered_pipelines.get(), u64::from(waves == [5]));
        w.nothing_left();
    }
}

#[test]
fn more_input_ends_a_wait_and_the_next_short_pipeline_is_ordered_again() {
    let mut w = World::new();
    let c = w.ordered_client("4");
    for line in ["DEL @a", "DEL @b", "DEL @a", "DEL @b", "DEL @a"] {
        assert!(w.frontend.wants_input(c) && w.nodes[1].got.is_empty());
        w.send_together(c, line);
    }
    assert_eq!(w.waves(), [5]);
    w.send_together(c, "DEL @a; DEL @a; DEL @b");
    assert_eq!(w.waves(), [2, 1]);
}

#[test]
fn the_deadline_of_a_request_starts_when_its_wait_ends() {
    let mut w = World::new();
    let c = w.ordered_client("4");
    w.send_together(c, "DEL @a; DEL @b");
    w.tick(200);
    let first = w.answer_all(OK).remove(0);
    assert_eq!(w.take(1).head.remaining_ms, first.head.remaining_ms);
}

#[test]
fn after_a_failure_healthy_shards_serve_and_deadlines_do_not_add_up() {
    let mut w = World::new();
    let c = w.ordered_client("4");
    w.cut(0);
    w.send_together(c, "DEL @a; DEL @b; DEL @c; DEL @b");
    w.outwait_deadline();
    assert_eq!(w.waves(), [2]);
    assert_eq!(w.reply_codes(c), "-UNAVAILABLE +OK -UNAVAILABLE +OK");
    assert!(w.closed.is_empty());
}

#[test]
fn at_all_nothing_runs_behind_a_failure_but_a_command_error_stops_nothing() {
    let mut w = World::new();
    let c = w.ordered_client("all");
    w.send_together(c, "INCR @b; SET @a 1; DEL @b; DEL @c");
    w.answer_all("-WRONGTYPE\r\n");
    w.take(0);
    w.outwait_deadline();
    assert!(w.waves().is_empty());
    assert_eq!(w.reply_codes(c), "-WRONGTYPE -TIMEOUT -UNAVAILABLE -UNAVAILABLE");
    assert_eq!(w.closed, [c]);
    w.nothing_left();
}

#[test]
fn at_all_a_failed_read_stops_only_the_requests_for_its_shard() {
    let mut w = World::new();
    let c = w.ordered_client("all");
    w.cut(0);
    w.send_together(c, "GET @a; DEL @b; GET @c; DEL @b; GET @b");
    w.await_reply(c);
    assert_eq!(w.waves(), [1, 2]);
    assert_eq!(w.reply_codes(c), "+OK -UNAVAILABLE +OK +OK");
    assert!(w.closed.is_empty());

    w.send_together(c, "GET @a; DEL @c; DEL @b");
    w.outwait_deadline();
    assert!(w.waves().is_empty());
    assert_eq!(w.reply_codes(c), "-UNAVAILABLE -UNAVAILABLE -UNAVAILABLE");
    assert_eq!(w.closed, [c]);
}

#[test]
fn at_all_a_write_that_fails_at_its_deadline_with_nothing_behind_it_leaves_the_connection_open() {
    let mut w = World::new();
    let c = w.ordered_client("all");
    w.send_together(c, "SET @a 1");
    w.take(0);
    w.outwait_deadline();
    assert_eq!(w.reply_codes(c), "-TIMEOUT");
    w.send_together(c, "DEL @b");
    assert_eq!(w.waves(), [1]);
    assert!(w.closed.is_empty());
}

#[test]
fn at_all_a_write_is_split_only_if_its_coordinator_cannot_execute_it() {
    for (line, error, waves) in [
        ("MSET @a 1 @b 1", "-CROSSSLOT too much\r\n", &[2][..]),
        ("MSET @a 1 @b 1", "-OOM command not allowed\r\n", &[]),
        ("DEL @a @b", "-OOM command not allowed\r\n", &[2]),
        ("DEL @a @b", "-MISCONF the disks are full\r\n", &[]),
    ] {
        let mut w = World::new();
        let c = w.ordered_client("all");
        w.send_together(c, line);
        let got = w.answer_all(error);
        assert!(matches!(&got[..], [only] if only.is_cross_shard()), "{got:?}");
        assert_eq!(w.waves(), waves, "{line}: {error}");
        assert_eq!(w.read(c).lines().count(), 1);
        w.nothing_left();
    }
}

#[test]
fn at_all_a_command_whose_keys_a_move_has_spread_becomes_a_transaction() {
    for line in ["MSET @a 1 @c 1", "MGET @a @c"] {
        let mut w = World::new();
        let c = w.ordered_client("all");
        w.send_together(c, line);
        let whole = w.take(0);
        assert!(!whole.is_split());
        w.redirect(0, &whole, Some(super::moves::at(&key_of(0, 2), 2, 9)));
        let got = w.answer_all(OK);
        assert!(matches!(&got[..], [only] if only.is_cross_shard()), "{got:?}");
        assert_eq!(w.read(c), OK);
        w.nothing_left();
    }
}

#[test]
fn waiting_requests_survive_a_disconnect() {
    let (ended, broke): (fn(&mut _, _), fn(&mut _, _)) = (RaftFrontend::client_ended, RaftFrontend::client_broke);
    for events in [&[ended][..], &[broke], &[ended, broke]] {
        let mut w = World::new();
        let c = w.ordered_client("4");
        w.send_together(c, "DEL @a; DEL @b; DEL @a; DEL @b");
        events.iter().for_each(|event| event(&mut w.frontend, c));
        assert_eq!(w.waves(), [1; 4]);
        assert!(w.frontend.is_drained());
    }
}

#[test]
fn a_read_is_logged_if_a_later_write_may_reach_its_key_through_another_client() {
    for (limit, last, is_logged) in
        [("1", "DEL {@a}lock", false), ("1", "LPUSH {@a}wait job", true), ("4", "DEL {@a}lock", true)]
    {
        let mut w = World::new();
        let c = w.ordered_client(limit);
        w.send_together(c, &format!("INCR @a; LLEN {{@a}}active; {last}"));
        assert_eq!(w.nodes[0].got[1].is_write(), is_logged, "{last}");
    }
}

#[test]
fn the_limit_is_checked_shown_and_reset() {
    let mut w = World::new();
    let c = w.ordered_client("ALL");
    w.send_together(c, "CLIENT ORDER 0; CLIENT ORDER 1025; CLIENT ORDER some; CLIENT ORDER; RESET; CLIENT ORDER");
    assert_eq!(w.reply_codes(c), "-ERR -ERR -ERR $3 all +RESET $1 1");
}

#[test]
fn at_all_an_accepted_request_is_not_sent_after_an_earlier_one_has_failed() {
    let mut w = World::new();
    let c = w.ordered_client("all");
    w.cut(0);
    w.send_together(c, "SET @a 1");
    w.tick(500);
    w.send_together(c, "DEL {@a}lock");
    while w.read(c).is_empty() {
        w.tick(10);
    }
    w.tick(100);
    assert_eq!((w.reply_codes(c).as_str(), &w.closed[..]), ("-UNAVAILABLE", &[c][..]));
}

#[test]
fn info_aborts_no_pipeline_while_a_shard_is_down() {
    let mut w = World::new();
    let c = w.ordered_client("all");
    w.send_together(c, "INFO keyspace");
    (0..20).for_each(|_| w.tick(100));
    assert!(w.read(c).contains("# Keyspace") && w.closed.is_empty());
}

#[test]
fn no_blocking_pop_is_sent_for_a_client_that_has_gone() {
    let mut w = World::new();
    let c = w.ordered_client("4");
    w.send_together(c, "DEL @a; DEL @b; BLPOP @b 0");
    w.frontend.client_ended(c);
    assert_eq!(w.waves(), [1, 1]);
    assert_eq!(w.reply_codes(c), "+OK +OK");
    assert_eq!(w.closed, [c]);
}
