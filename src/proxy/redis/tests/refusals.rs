//! Servers that refuse connections, are busy or end waits, and one that hangs: what clients read, and how often it is tried again.

use super::*;

/// One group of one server.
const ALONE: &str = "version = 1\n[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['h:1']\n";

fn connects(world: &mut World, addr: &str) -> usize {
    std::mem::take(&mut world.server(addr).connects)
}

#[test]
fn a_server_that_takes_no_connections_is_tried_after_pauses_and_nothing_is_of_unknown_outcome() {
    for refusal in ["ERR max number of clients reached", "DENIED Redis is running in protected mode"] {
        let mut world = World::with(ALONE, WorkerLimits::default());
        let client = world.client();
        world.server("h:1").refuses_connections = Some(refusal);
        world.break_server("h:1");
        connects(&mut world, "h:1");
        world.send(client, "SET k 1");
        world.pass(2_700);
        let heard = world.heard(client);
        assert!(heard.starts_with("-UNAVAILABLE this request was not sent"), "{heard}");
        assert!(heard.contains("h:1: refused: ") && heard.contains(refusal), "{heard}");
        world.pass(7_300);
        let tried = connects(&mut world, "h:1");
        assert!((5..25).contains(&tried), "{refusal}: {tried} times in 10 s");
        world.server("h:1").refuses_connections = None;
        world.pass(1_200);
        assert_eq!(world.asks(client, "SET k 1"), "+OK");
    }
}

#[test]
fn a_server_that_closes_what_it_accepts_is_tried_after_pauses_too() {
    let mut world = World::with(ALONE, WorkerLimits::default());
    world.server("h:1").hangs_up = true;
    world.break_server("h:1");
    connects(&mut world, "h:1");
    world.pass(10_000);
    let tried = connects(&mut world, "h:1");
    assert!((5..25).contains(&tried), "{tried} times in 10 s");
}

#[test]
fn a_busy_leader_stays_one_and_says_so_itself() {
    let (a, _) = keys();
    let mut world = World::new();
    let (client, reader) = (world.client(), world.client_at(ReadLevel::Any));
    world.server("h:1").busy = true;
    for _ in 0..5 {
        assert!(world.asks(client, &format!("SET {a} 1")).starts_with("-BUSY Redis is busy running a script"));
        world.pass(1_000);
    }
    assert!(world.frontend.is_ready());
    world.server("h:1").busy = false;
    assert_eq!(world.asks(client, &format!("SET {a} 1")), "+OK");
    world.server("h:2").busy = true;
    assert_eq!(world.asks(reader, &format!("GET {a}")), "$1 1", "the leader, where a replica is busy");
}

#[test]
fn a_command_that_a_busy_server_does_not_describe_is_asked_about_again() {
    let (a, _) = keys();
    let mut world = World::new();
    let client = world.client();
    for addr in ["h:1", "h:2", "h:3", "h:4"] {
        world.server(addr).about.commands = vec![("x.get", "+readonly", [1, 1, 1])];
        world.server(addr).busy = true;
    }
    assert_eq!(world.asks(client, &format!("x.get {a}")), "");
    world.pass(500);
    ["h:1", "h:2", "h:3", "h:4"].into_iter().for_each(|addr| world.server(addr).busy = false);
    world.pass(1_500);
    assert_eq!(world.heard(client), "-ERR unknown command", "the server has its say");
}

#[test]
fn a_wait_that_a_demoted_leader_ends_goes_on_at_the_next() {
    let (a, _) = keys();
    let mut world = World::new();
    let client = world.client();
    world.send(client, &format!("BLPOP q{a} 10"));
    world.pass(3_000);
    let node = world.sockets.iter().find(|(_, socket)| socket.blocked.is_some()).map(|(node, _)| *node).unwrap();
    world.fail_over("h:1", "h:2");
    world.sockets.get_mut(&node).unwrap().blocked = None;
    let ended = b"-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n";
    world.frontend.node_data(NodeIndex(node), ended);
    world.turn();
    world.pass(500);
    assert_eq!(world.heard(client), "");
    let waits = world.sockets.values().find_map(|socket| socket.blocked.clone().map(|words| (&socket.addr, words)));
    let (addr, words) = waits.expect("it waits");
    assert_eq!((addr.as_str(), words.join(" ")), ("h:2", format!("BLPOP q{a} 7")));
}

#[test]
fn a_wait_is_not_of_unknown_outcome_because_the_leader_changed_before_its_end_was_heard() {
    let (a, _) = keys();
    let mut world = World::new();
    let client = world.client();
    world.send(client, &format!("BLPOP q{a} 0"));
    let node = world.sockets.iter().find(|(_, socket)| socket.blocked.is_some()).map(|(node, _)| *node).unwrap();
    world.fail_over("h:1", "h:2");
    let other = world.client();
    world.send(other, &format!("SET {a} 1"));
    world.pass(100);
    assert_eq!(world.heard(other), "+OK", "the next one leads");
    assert!(world.sockets.contains_key(&node), "the last words of the old one count");
    world
        .frontend
        .node_data(NodeIndex(node), b"-UNBLOCKED force unblock from blocking operation, it leads no more\r\n");
    world.turn();
    world.pass(100);
    assert_eq!(world.heard(client), "");
    assert!(world.sockets.values().any(|socket| socket.addr == "h:2" && socket.blocked.is_some()));
}

#[test]
fn a_read_does_not_wait_for_a_replica_that_hangs() {
    let (a, _) = keys();
    let mut world = World::new();
    let reader = world.client_at(ReadLevel::Any);
    world.server("h:2").frozen = true;
    world.send(reader, &format!("GET {a}"));
    assert_eq!(world.heard(reader), "");
    world.pass(2_400);
    assert_eq!(world.heard(reader), "$-1");
    assert_eq!(world.asks(reader, &format!("GET {a}")), "$-1");
}

#[test]
fn one_server_that_hangs_delays_no_info_and_no_other_servers_commands() {
    let (a, b) = keys();
    let mut world = World::new();
    let client = world.client();
    assert_eq!(world.asks(client, &format!("SET {b} 1")), "+OK");
    world.server("h:1").frozen = true;
    world.send(client, "INFO keyspace");
    world.pass(310);
    assert!(world.heard(client).contains("db0:keys=1"), "of those that answer");
    world.pass(2_000);
    world.send(client, "INFO keyspace");
    world.pass(110);
    assert!(world.heard(client).contains("db0:keys=1"), "it is known to hang");
    world.server("h:3").about.commands = vec![("x.get", "+readonly", [1, 1, 1])];
    assert_eq!(world.asks(client, &format!("x.get {b}")), "-ERR unknown command");
    assert_eq!(world.asks(client, &format!("GET {a}")), "");
}
