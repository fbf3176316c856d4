//! Commands that the frontend answers by itself, as far as they tell of the frontend.

use super::*;
use crate::cluster::reload::proposal::FileTrouble;
use crate::protocol::internal::control::ProxyReport;

#[test]
fn a_client_sees_the_request_that_it_is_seen_by() {
    let mut w = World::new();
    let (c, other) = (w.client(), w.client());
    w.send(other, &["PING"]);
    for request in [["client", "list"], ["client", "info"]] {
        w.send(c, &request);
        let heard = w.read(c);
        let own = heard.lines().find(|line| line.contains("id=1 ")).unwrap();
        assert!(own.contains(" qbuf=26 ") && own.contains(&format!(" cmd={} ", request.join("|"))), "{own}");
    }
}

#[test]
fn commands_of_the_connection_are_slow_where_all_are() {
    let mut w = World::new();
    let c = w.client();
    for request in [
        &["PING"][..],
        &["CONFIG", "SET", "slowlog-log-slower-than", "0"],
        &["SLOWLOG", "RESET"],
        &["HELLO", "2", "AUTH", "me", "secret"],
        &["CONFIG", "SET", "requirepass", "secret"],
    ] {
        w.send(c, request);
    }
    w.read(c);
    w.send(c, &["SLOWLOG", "GET"]);
    let heard = w.read(c);
    assert!(heard.starts_with("*1\r\n*6\r\n") && heard.contains("\r\nSLOWLOG\r\n$5\r\nRESET\r\n"), "{heard}");
}

#[test]
fn info_counts_commands_and_their_answers_until_they_are_reset() {
    let mut w = World::new();
    let c = w.client();
    w.read_at_leaders(c);
    let key = key_of(0, 1);
    for reply in ["$1\r\nx\r\n", "$-1\r\n", "-WRONGTYPE no\r\n"] {
        w.send(c, &["GET", &key]);
        let got = w.take(0);
        w.reply(0, &got, 11, reply);
    }
    w.send(c, &["GET"]);
    w.send(c, &["NOSUCH"]);
    w.read(c);
    w.send(c, &["INFO", "commandstats", "errorstats", "stats"]);
    let info = w.await_reply(c);
    for line in [
        "cmdstat_get:calls=3,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=1",
        "errorstat_ERR:count=2",
        "errorstat_WRONGTYPE:count=1",
        "total_error_replies:3",
        "keyspace_hits:1",
        "keyspace_misses:1",
    ] {
        assert!(info.lines().any(|info| info == line), "{line} is not in\n{info}");
    }
    w.send(c, &["CONFIG", "RESETSTAT"]);
    w.await_reply(c);
    w.send(c, &["INFO", "commandstats", "errorstats", "stats"]);
    let info = w.await_reply(c);
    assert!(info.contains("\r\nkeyspace_hits:0\r\n") && !info.contains("cmdstat_get"), "{info}");
    w.nothing_left();
}

#[test]
fn an_info_that_asks_shards_is_answered_before_replies_go_off() {
    let mut w = World::new();
    let c = w.client();
    w.frontend.client_data(c, b"INFO keyspace\r\nCLIENT REPLY OFF\r\nPING\r\n");
    (0..20).for_each(|_| w.tick(100));
    let heard = w.read(c);
    assert!(heard.starts_with("$") && heard.contains("# Keyspace") && !heard.contains("PONG"), "{heard}");
}

#[test]
fn a_client_that_waits_for_replicas_hears_how_many_have_its_writes() {
    let mut w = World::new();
    let c = w.client();
    w.send(c, &["WAIT", "1", "0"]);
    assert_eq!(w.read(c), ":1\r\n", "of three replicas two have an answered write, and one of these leads");
}

#[test]
fn clients_that_a_pause_holds_are_told() {
    let mut w = World::new();
    let (c, held) = (w.client(), w.client());
    w.frontend.pause(w.now + Duration::from_secs(60), true);
    w.send(held, &["SET", "k", "v"]);
    w.tick(1000);
    // This one only waits for its own read.
    let reader = w.client();
    w.send(reader, &["GET", "k"]);
    w.send(reader, &["INFO", "clients"]);
    w.send(c, &["INFO", "clients"]);
    assert!(w.read(c).contains("\r\nblocked_clients:1\r\n"));
    w.frontend.pause(w.now, false);
    w.tick(1000);
    w.tick(1000);
    w.send(c, &["INFO", "clients"]);
    assert!(w.read(c).contains("\r\nblocked_clients:0\r\n"));
}

#[test]
fn nodes_hear_who_a_proxy_is_and_what_is_wrong_with_its_file_as_long_as_it_is() {
    let mut w = World::new();
    let trouble = |w: &World, node: usize| w.nodes[node].report.as_ref().unwrap().file_trouble.clone();
    // A node that is silent for so long is given up, comes back, and hears it then.
    let run_deferred = |w: &mut World| (0..30).for_each(|_| w.tick(100));
    assert!((0..3).all(|node| trouble(&w, node).is_none()));
    let info = FileTrouble::default();
    w.frontend.core().env.process().set_file_trouble(info.clone());
    info.set(Some((u64::MAX, "x".repeat(ProxyReport::REASON_BYTES_MAX) + "y")));
    run_deferred(&mut w);
    assert!((0..3).all(|node| trouble(&w, node).unwrap().ends_with("xx")));
    // One that comes back hears it too.
    w.cut(1);
    w.reconnect(1);
    assert!(trouble(&w, 1).is_some());
    info.set(None);
    run_deferred(&mut w);
    assert!((0..3).all(|node| trouble(&w, node).is_none()));
    // What is in conflict with version 1 is nobody's trouble once 2 is accepted.
    info.set(Some((0, "old".to_owned())));
    run_deferred(&mut w);
    assert!((0..3).all(|node| trouble(&w, node).is_none()));
}

#[test]
fn errors_count_for_their_commands_in_transactions_and_where_the_proxy_answers() {
    let mut w = World::new();
    let (c, key) = (w.client(), key_of(0, 1));
    for has_local in [false, true] {
        w.send(c, &["MULTI"]);
        w.send(c, &["SET", &key, "-1"]);
        if has_local {
            w.send(c, &["CLIENT", "SETNAME", "a b"]);
        }
        w.send(c, &["LPUSH", &key, "1"]);
        w.send(c, &["EXEC"]);
        let got = w.take(0);
        w.reply(0, &got, 11, "*2\r\n+OK\r\n-WRONGTYPE no\r\n");
    }
    for request in [&["SELECT", "x"][..], &["EXEC"], &["CLIENT", "REPLY", "SKIP"], &["SELECT", "y"]] {
        w.send(c, request);
    }
    w.read(c);
    w.send(c, &["INFO", "commandstats", "errorstats"]);
    let info = w.await_reply(c);
    for (command, failed) in [("set", 0), ("lpush", 2), ("client|setname", 1), ("select", 2), ("exec", 1)] {
        let line = info.lines().find(|line| line.starts_with(&format!("cmdstat_{command}:"))).unwrap();
        assert!(line.ends_with(&format!("rejected_calls=0,failed_calls={failed}")), "{line}");
    }
    assert!(info.contains("errorstat_ERR:count=4\r\nerrorstat_WRONGTYPE:count=2\r\n"), "{info}");
}

#[test]
fn a_client_counts_as_watching_until_it_unwatches_or_leaves() {
    let mut w = World::new();
    let (clients, observer) = ([w.client(), w.client()], w.client());
    for c in clients {
        w.read_at_leaders(c);
        w.send(c, &["WATCH", &key_of(0, 1)]);
        let got = w.take(0);
        w.reply(0, &got, 11, "*1\r\n:7\r\n");
    }
    let expect = |w: &mut World, count: usize| {
        w.send(observer, &["INFO", "clients"]);
        assert!(w.read(observer).contains(&format!("\r\nwatching_clients:{count}\r\n")));
    };
    expect(&mut w, 2);
    w.send(clients[0], &["UNWATCH"]);
    expect(&mut w, 1);
    w.frontend.close_client(clients[1]);
    expect(&mut w, 0);
}
