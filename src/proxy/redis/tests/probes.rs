//! Addresses that lead to one server today and to another tomorrow, and servers that go by several addresses.

use super::*;

/// A group behind one address, which leads to whoever leads.
const VIRTUAL: &str = "version = 1\n[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['vip:1']\n";

fn behind_one_address(leads_to: Vec<&'static str>) -> World {
    let mut world = World::with(VIRTUAL, WorkerLimits::default());
    for (addr, run) in [("h:1", "one"), ("h:2", "two")] {
        world.servers.insert(addr.to_owned(), Server { replica: addr == "h:2", run, ..Server::default() });
    }
    world.leads_to.insert("vip:1", leads_to);
    world.break_server("vip:1");
    world.pass(500);
    world
}

#[test]
fn writes_go_on_where_the_address_leads_after_a_failover() {
    let mut world = behind_one_address(vec!["h:1"]);
    let (client, new) = (world.client(), world.client());
    world.send(new, "HELLO 3\nGET k");
    assert_eq!(world.asks(client, "SET k 1\nWATCH k"), "+OK +OK");
    world.heard(new);
    // The old leader lives on, and the connections to it stand.
    world.fail_over("h:1", "h:2");
    world.leads_to.insert("vip:1", vec!["h:2"]);
    world.send(client, "MULTI\nSET k 2\nEXEC\nSET k 3");
    world.send(new, "SET k 4\nGET k");
    world.pass(300);
    let heard = world.heard(client);
    assert!(heard.contains("-EXECABORT") && heard.ends_with("+OK"), "{heard}");
    assert_eq!(world.heard(new), "+OK $1 4");
    assert!(world.done("h:1").iter().all(|line| !line.contains("k 3")));
    world.pass(2_000);
    assert!(world.sockets.values().all(|socket| socket.addr == "h:2"), "nothing is left at the old one");
}

#[test]
fn a_leader_that_vanished_without_a_word_is_sought_at_its_address() {
    let mut world = behind_one_address(vec!["h:1"]);
    let client = world.client();
    assert_eq!(world.asks(client, "SET k 1"), "+OK");
    world.server("h:1").frozen = true;
    world.send(client, "SET k 2\nGET k");
    let successor = world.server("h:2");
    (successor.replica, successor.replicas) = (false, 0);
    world.leads_to.insert("vip:1", vec!["h:2"]);
    world.pass(5_000);
    let heard = world.heard(client);
    assert!(heard.starts_with("-TIMEOUT the outcome of this write is unknown") && heard.ends_with("$-1"), "{heard}");
    assert_eq!(world.asks(client, "SET k 3"), "+OK");
}

#[test]
fn a_leader_that_is_only_slow_keeps_what_it_has() {
    let mut world = behind_one_address(vec!["h:1"]);
    let (client, watching, waiting) = (world.client(), world.client(), world.client());
    world.send(waiting, "BLPOP q 0");
    assert_eq!(world.asks(watching, "WATCH k"), "+OK");
    world.server("h:1").frozen = true;
    world.send(client, "INCR k");
    world.pass(2_000);
    world.thaw("h:1");
    world.pass(1_000);
    assert_eq!(world.heard(client), ":1");
    assert_eq!(world.asks(client, "INCR other"), ":1");
    assert_eq!(world.asks(watching, "UNWATCH\nWATCH k\nMULTI\nINCR k\nEXEC"), "+OK +OK +OK +QUEUED *1 :2");
    assert!(world.heard(waiting).is_empty() && world.sockets.values().any(|socket| socket.blocked.is_some()));
}

#[test]
fn a_connection_that_died_without_a_word_is_replaced_alone() {
    let mut world = behind_one_address(vec!["h:1"]);
    let (client, waiting) = (world.client(), world.client());
    world.send(waiting, "BLPOP q 0");
    let is_lane = |socket: &Socket| socket.blocked.is_none();
    world.sockets.values_mut().filter(|socket| is_lane(socket)).for_each(|socket| socket.cut = true);
    world.pass(4_000);
    assert_eq!(world.asks(client, "SET k 1"), "+OK");
    assert!(world.heard(waiting).is_empty() && world.sockets.values().any(|socket| socket.blocked.is_some()));
}

#[test]
fn of_a_name_with_several_addresses_the_one_that_leads_is_found() {
    let mut world = behind_one_address(vec!["h:2", "h:1"]);
    let (client, new) = (world.client(), world.client());
    assert_eq!(world.asks(client, "SET k 1\nWATCH k\nUNWATCH"), "+OK +OK +OK");
    world.send(new, "HELLO 3\nSET k 2\nGET k");
    world.pass(300);
    assert!(world.heard(new).ends_with("+OK $1 2"));
    world.fail_over("h:1", "h:2");
    world.send(client, "SET k 3\nWATCH k");
    world.pass(500);
    assert_eq!(world.heard(client), "+OK +OK");
    assert_eq!(world.server("h:2").values["k"], "3");
}

#[test]
fn an_address_is_not_tried_all_the_time_while_nobody_leads() {
    let mut world = World::new();
    world.server("h:1").dead = true;
    world.break_server("h:1");
    world.server("h:2").connects = 0;
    world.pass(10_000);
    assert!(world.server("h:2").connects < 20, "{} times", world.server("h:2").connects);
}

#[test]
fn one_server_under_two_addresses_leads_once() {
    let (a, _) = keys();
    let mut world = World::new();
    // The first group has an address for whoever leads, and the servers by their own.
    let file = FILE.replace("'h:1', 'h:2'", "'vip:1', 'h:1', 'h:2'").replace("version = 1", "version = 2");
    for (addr, run) in [("h:1", "one"), ("h:2", "two")] {
        world.server(addr).run = run;
    }
    world.leads_to.insert("vip:1", vec!["h:1"]);
    world.frontend.follow(&config(&file));
    world.break_server("h:1");
    world.pass(500);
    let client = world.client();
    assert_eq!(world.asks(client, &format!("SET {a} 1")), "+OK");
    world.fail_over("h:1", "h:2");
    world.send(client, &format!("SET {a} 2"));
    world.pass(300);
    assert_eq!(world.heard(client), "+OK");
}

#[test]
fn a_sentinel_that_has_another_address_for_a_server_means_it_all_the_same() {
    let (a, _) = keys();
    let file = FILE.replace("servers = ['h:1', 'h:2']", "servers = ['h:1', 'h:2']\nsentinels = ['h:9']");
    let mut world = World::with(&file, WorkerLimits::default());
    for (addr, run) in [("h:1", "one"), ("h:2", "two")] {
        world.server(addr).run = run;
        world.break_server(addr);
    }
    // That address cannot even be reached from here.
    let sentinel = Server { names: Some("172.17.0.2:6379"), names_run: "one", ..Server::default() };
    world.servers.insert("h:9".to_owned(), sentinel);
    world.pass(2_000);
    let client = world.client();
    assert_eq!(world.asks(client, &format!("SET {a} 1")), "+OK");
    world.fail_over("h:1", "h:2");
    (world.server("h:9").names, world.server("h:9").names_run) = (Some("172.17.0.3:6379"), "two");
    world.send(client, &format!("SET {a} 2"));
    world.pass(1_500);
    assert_eq!(world.heard(client), "+OK");
    assert_eq!(world.done("h:2"), [format!("SET {a} 2")]);
}

/// Two shards of one server each, whose names lead to `h:1` and `h:3`.
fn named_shards() -> World {
    let shard = |name| format!("[[shard]]\nname = '{name}'\nkind = 'redis'\nservers = ['{name}:1']\n");
    let mut world = World::with(&format!("version = 1\n{}{}", shard("a"), shard("b")), WorkerLimits::default());
    for (addr, run) in [("h:1", "one"), ("h:2", "two"), ("h:3", "three")] {
        world.servers.insert(addr.to_owned(), Server { run, ..Server::default() });
    }
    for (name, addr) in [("a:1", "h:1"), ("b:1", "h:3")] {
        world.leads_to.insert(name, vec![addr]);
        world.break_server(name);
    }
    world.pass(500);
    world
}

#[test]
fn all_connections_move_together_when_a_new_one_finds_another_server() {
    let (key, _) = keys();
    for opening in ["HELLO 3", "SELECT 1", &format!("WATCH {key}")] {
        let mut world = named_shards();
        let (old, new) = (world.client(), world.client());
        world.leads_to.insert("a:1", vec!["h:2"]);
        world.send(new, &format!("{opening}\nGET {key}"));
        world.pass(1_500);
        assert!(world.heard(new).ends_with(['1', '_']), "{opening}");
        assert_eq!(world.asks(old, &format!("SET {key} 1")), "+OK");
        assert_eq!(world.done("h:1"), [""; 0], "{opening}");
        assert!(world.sockets.values().all(|socket| socket.addr != "h:1"), "{opening}");
    }
}

#[test]
fn a_shard_does_not_use_the_server_of_another() {
    let (key, other_key) = keys();
    let mut world = named_shards();
    let client = world.client();
    world.leads_to.insert("a:1", vec!["h:3"]);
    world.break_server("h:1");
    world.send(client, &format!("SET {key} 1"));
    world.pass(10_000);
    assert!(world.heard(client).starts_with("-UNAVAILABLE"));
    assert_eq!(world.asks(client, &format!("SET {other_key} 2")), "+OK");
    let selecting = world.client();
    world.send(selecting, &format!("SELECT 1\nSET {key} 1"));
    world.pass(10_000);
    for run in ["four", "five", "six", "seven"] {
        world.server("h:3").run = run;
        world.break_server("h:3");
        world.send(client, &format!("SET {key} 1"));
        world.pass(10_000);
        assert!(world.heard(client).starts_with("-UNAVAILABLE"), "a restart gives the server to the other shard");
    }
    assert_eq!(world.done("h:3"), [format!("SET {other_key} 2")]);

    // The other shard's connection was the outdated one.
    world.leads_to.insert("b:1", vec!["h:2"]);
    world.pass(5_000);
    assert_eq!(world.asks(client, &format!("SET {key} 3\nSET {other_key} 4")), "+OK +OK");
    assert_eq!(world.done("h:2"), [format!("SET {other_key} 4")]);
}

#[test]
fn a_renewed_connection_loses_no_reply_and_keeps_the_order() {
    let (key, _) = keys();
    let mut world = named_shards();
    let client = world.client();
    world.server("h:1").frozen = true;
    world.send(client, &format!("SET {key} 1"));
    let (&old, _) = world.sockets.iter().find(|(_, socket)| socket.addr == "h:1").unwrap();
    world.frontend.renew_link(NodeIndex(old));
    world.send(client, &format!("GET {key}"));
    world.pass(100);
    world.thaw("h:1");
    world.pass(200);
    assert_eq!(world.heard(client), "+OK $1 1");
    assert_eq!(world.sockets.values().filter(|socket| socket.addr == "h:1").count(), 1);
    assert_eq!(world.server("h:1").connects, 2);
}

#[test]
fn other_databases_follow_the_first_to_one_of_several_addresses_and_to_a_successor() {
    let mut world = behind_one_address(vec!["h:2", "h:1"]);
    let client = world.client();
    world.send(client, "SELECT 1\nSET k 1");
    world.pass(500);
    assert_eq!(world.heard(client), "+OK +OK");

    world.server("h:1").frozen = true;
    world.server("h:2").replica = false;
    world.leads_to.insert("vip:1", vec!["h:2"]);
    world.send(client, "GET k");
    world.pass(4_000);
    world.heard(client);
    assert_eq!(world.asks(client, "SET k 2"), "+OK");
}

#[test]
fn a_stale_address_serves_only_the_server_that_was_last_checked() {
    for (run, is_served) in [("one", true), ("stranger", false), ("", false)] {
        let mut w = World::new();
        w.server("h:1").run = "one";
        w.break_server("h:1");
        w.pass(2000);
        (w.is_dns_down, w.server("h:1").run) = (true, run);
        w.break_server("h:1");
        w.pass(2000);
        assert_eq!(w.frontend.backend().shards[0].leader.is_some(), is_served, "{run}");
        w.is_dns_down = false;
        w.pass(2000);
        assert!(w.frontend.backend().shards[0].leader.is_some());
    }
}

#[test]
fn a_reader_endpoint_may_lead_to_any_replica_of_the_leader() {
    for (history, reader) in [("same", "h:4"), ("other", "h:1")] {
        let mut w = World::new();
        w.server("h:4").run = "four";
        w.server("h:4").history = history;
        w.frontend.follow(&config(
            FILE.split_once("[[shard]]\nname = 'b'").unwrap().0.replace("= 1", "= 2\nremap = true").as_str(),
        ));
        for (addr, run) in [("h:1", "one"), ("h:2", "two")] {
            (w.server(addr).run, w.server(addr).history) = (run, "same");
            w.break_server(addr);
        }
        w.pass(2000);
        w.leads_to.insert("h:2", vec!["h:4"]);
        let client = w.client_at(ReadLevel::Any);
        w.asks(client, "HELLO 3");
        w.send(client, "GET first");
        w.pass(1);
        w.done(reader);
        w.send(client, "GET k");
        w.pass(1);
        assert_eq!(w.done(reader), ["GET k"], "{history}");
    }
}
