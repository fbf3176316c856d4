//! Leaders that are killed and replaced, as operators and sentinels do it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::fixture::{Proxy, Service, file};
use crate::support::resp::Client;
use crate::support::{RedisServer, cli, until_true};

/// Counts as long as it is let: what was acknowledged, and what may have been.
fn count(mut client: Client, key: &str, go_on: &AtomicBool) -> (u64, u64) {
    let (mut acknowledged, mut unknown) = (0, 0);
    while go_on.load(Ordering::Relaxed) {
        let reply = client.ask(&format!("INCR {key}"));
        match &reply[..1] {
            ":" => acknowledged += 1,
            _ if reply.starts_with("-TIMEOUT the outcome of this write is unknown") => unknown += 1,
            _ => panic!("{reply}"),
        }
    }
    (acknowledged, unknown)
}

#[test]
fn a_leader_that_is_killed_is_waited_for() {
    let mut leader = RedisServer::start(&[]);
    let replica = leader.replica();
    let proxy = Proxy::start(&file(1, "", &[&[&leader, &replica]]), &["--deadline-ms", "30000"]);
    let mut client = proxy.client();
    assert_eq!(client.ask("SET k 1"), "+OK");
    until_true("the replica has it", || replica.client().ask("GET k") == "$1 1");
    leader.kill();
    let mut waiting = proxy.client();
    waiting.send("SET k 2");
    client.send("GET k");
    assert_eq!(replica.client().ask("REPLICAOF NO ONE"), "+OK");
    let began = Instant::now();
    let reply = waiting.reply();
    assert!(reply == "+OK" || reply.starts_with("-TIMEOUT the outcome"), "{reply}");
    assert!(began.elapsed().as_secs() < 10, "{:?}", began.elapsed());
    assert!(["$1 1", "$1 2"].contains(&client.reply().as_str()), "a read is repeated");
    // The old leader restarts empty and still believes that it leads.
    let returned = RedisServer::start_at("127.0.0.1", leader.port, &[]);
    assert_eq!(client.ask("SET k 3"), "+OK");
    until_true("the proxy has heard it", || returned.client().ask("INFO stats").contains("total_connections_received"));
    assert_eq!((client.ask("GET k"), returned.client().ask("GET k")), ("$1 3".to_owned(), "$-1".to_owned()));
}

#[test]
fn a_planned_failover_counts_everything_once() {
    let (one, go_on) = (RedisServer::start(&[]), AtomicBool::new(true));
    let two = one.replica();
    let proxy = Proxy::start(&file(1, "", &[&[&one, &two]]), &[]);
    let mut client = proxy.client();
    assert_eq!(client.ask("INCR k"), ":1");
    let counted = std::thread::scope(|scope| {
        let counting: Vec<_> = (0..4).map(|_| scope.spawn(|| count(proxy.client(), "k", &go_on))).collect();
        for (from, to) in [(&one, &two), (&two, &one), (&one, &two)] {
            until_true("the other follows", || from.client().ask("ROLE").contains(&to.port.to_string()));
            assert_eq!(from.client().ask("FAILOVER"), "+OK");
            until_true("the other leads", || to.client().ask("ROLE").contains("master"));
            until_true("writes go on there", || {
                let before = to.client().ask("GET k");
                let after = to.client().ask("GET k");
                after != before
            });
        }
        go_on.store(false, Ordering::Relaxed);
        counting.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    let acknowledged: u64 = 1 + counted.iter().map(|(acknowledged, _)| acknowledged).sum::<u64>();
    let unknown: u64 = counted.iter().map(|(_, unknown)| unknown).sum();
    let value: u64 = client.ask("GET k").rsplit(' ').next().unwrap().parse().unwrap();
    assert!((acknowledged..=acknowledged + unknown).contains(&value), "{acknowledged} + {unknown} against {value}");
}

#[test]
fn a_sentinel_says_who_leads() {
    let mut leader = RedisServer::start(&[]);
    let replica = leader.replica();
    let sentinel = leader.sentinel();
    until_true("the sentinel knows the replica", || {
        sentinel.client().ask("SENTINEL REPLICAS group").contains(&replica.addr())
    });
    // The file has the leader alone: who comes after it, the sentinel says.
    let text = file(1, "", &[&[&leader]]);
    let text = format!("{text}sentinels = [\"{}\"]\nsentinel_master = \"group\"\n", sentinel.addr());
    let proxy = Proxy::start(&text, &["--deadline-ms", "30000"]);
    let mut client = proxy.client();
    assert_eq!(client.ask("SET k 1"), "+OK");
    leader.kill();
    until_true("writes go on", || client.ask("SET k 2") == "+OK");
    assert_eq!(replica.client().ask("GET k"), "$1 2");
}

#[test]
fn reads_of_level_any_go_to_replicas() {
    let leader = RedisServer::start(&[]);
    let replicas = [leader.replica(), leader.replica()];
    let proxy = Proxy::start(&file(1, "", &[&[&leader, &replicas[0], &replicas[1]]]), &["--reads", "any"]);
    let mut client = proxy.client();
    assert_eq!(client.ask("SET k 1"), "+OK");
    until_true("all replicas have it", || replicas.iter().all(|replica| replica.client().ask("GET k") == "$1 1"));
    let served = |server: &RedisServer| {
        let stats = server.client().ask("INFO commandstats");
        let calls =
            stats.split("cmdstat_get:calls=").nth(1).and_then(|rest| rest.split(',').next()?.parse::<u64>().ok());
        calls.unwrap_or(0)
    };
    until_true("both replicas are read", || {
        assert_eq!(client.ask("GET k"), "$1 1");
        replicas.iter().all(|replica| served(replica) > 20)
    });
    let before = served(&leader);
    assert_eq!(client.ask("CLIENT READS strong"), "+OK");
    assert_eq!(client.ask("GET k"), "$1 1");
    assert_eq!(served(&leader), before + 1);
}

#[test]
fn a_sentinel_that_wants_a_password_gets_it() {
    let leader = RedisServer::start(&[]);
    let sentinel = leader.sentinel_with("requirepass quiet\n");
    let text = file(1, "", &[&[&leader]]);
    let text = format!("{text}sentinels = [\"{}\"]\nsentinel_master = \"group\"\n", sentinel.addr());
    let proxy = Proxy::start(&format!("{text}sentinel_password = \"quiet\"\n"), &[]);
    assert_eq!(proxy.client().ask("SET k 1"), "+OK");
    let status = |path: &std::path::Path| {
        let output = cli::run(&["status", "--config", path.to_str().unwrap()]);
        String::from_utf8(output.stdout).unwrap()
    };
    let seen = status(&proxy.path());
    assert!(seen.contains(&format!("names {}", leader.addr())) && !seen.contains("quiet"), "{seen}");
    let without = Proxy::start(&text, &[]);
    assert!(status(&without.path()).contains("NOAUTH"));
}

#[test]
fn one_address_for_whoever_leads_works_through_failovers() {
    let one = RedisServer::start(&[]);
    let two = one.replica();
    let service = Service::before(&one);
    let text =
        format!("version = 1\n[[shard]]\nname = \"a\"\nkind = \"redis\"\nservers = [\"localhost:{}\"]\n", service.port);
    let proxy = Proxy::start(&text, &["--deadline-ms", "30000"]);
    let (mut client, mut waiting) = (proxy.client(), proxy.client());
    assert_eq!(client.ask("SET k 0"), "+OK");
    waiting.send("BLPOP q 0");
    until_true("it waits", || one.client().ask("INFO clients").contains("blocked_clients:1"));
    for (round, from, to) in [(1, &one, &two), (2, &two, &one)] {
        until_true("the other follows", || from.client().ask("ROLE").contains(&to.port.to_string()));
        service.lead_to(to);
        assert_eq!(from.client().ask("FAILOVER"), "+OK");
        until_true("the other leads", || to.client().ask("ROLE").contains("master"));
        assert_eq!(client.ask(&format!("SET k {round}")), "+OK");
        assert_eq!(to.client().ask("GET k"), format!("$1 {round}"));
        until_true("it waits there", || to.client().ask("INFO clients").contains("blocked_clients:1"));
    }
    assert_eq!(client.ask("RPUSH q x"), ":1");
    assert_eq!(waiting.reply(), "*2 $1 q $1 x");
}

#[test]
fn sentinels_name_addresses_where_the_file_has_names() {
    let mut leader = RedisServer::start(&[]);
    let replica = leader.replica();
    let sentinel = leader.sentinel();
    until_true("the sentinel knows the replica", || {
        sentinel.client().ask("SENTINEL REPLICAS group").contains(&replica.addr())
    });
    let text = file(1, "", &[&[&leader, &replica]]).replace("127.0.0.1", "localhost");
    let text = format!("{text}sentinels = [\"{}\"]\nsentinel_master = \"group\"\n", sentinel.addr());
    let proxy = Proxy::start(&text, &["--deadline-ms", "30000"]);
    let led_by = |server: &RedisServer| {
        let output = cli::run(&["status", "--json", "--config", proxy.path().to_str().unwrap()]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        status["shards"][0]["leader"] == format!("localhost:{}", server.port)
    };
    assert!(led_by(&leader));
    let mut client = proxy.client();
    assert_eq!(client.ask("SET k 1"), "+OK");
    leader.kill();
    until_true("writes go on", || client.ask("SET k 2") == "+OK");
    until_true("status reports the new leader", || led_by(&replica));
}

#[test]
fn a_server_without_room_for_connections_is_not_stormed() {
    let server = RedisServer::start(&["--maxclients", "1"]);
    let mut first = server.client();
    until_true("the one place is ours", || {
        first = server.client();
        first.ask("PING") == "+PONG"
    });
    let proxy = Proxy::start(&file(1, "", &[&[&server]]), &["--deadline-ms", "1500"]);
    let heard = proxy.client().ask("SET k 1");
    assert!(heard.starts_with("-UNAVAILABLE") && heard.contains("max number of clients reached"), "{heard}");
    let status = cli::run(&["status", "--config", proxy.path().to_str().unwrap()]);
    assert!(String::from_utf8(status.stdout).unwrap().contains("max number of clients reached"));
    let stats = first.ask("INFO stats");
    let rejected = stats.split("rejected_connections:").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    assert!((2..60).contains(&rejected.unwrap_or(0)), "{stats}");
    assert_eq!(first.ask("CONFIG SET maxclients 100"), "+OK");
    until_true("there is room", || proxy.client().ask("SET k 1") == "+OK");
}

#[test]
fn a_leader_that_a_script_keeps_busy_says_so_and_leads_on() {
    let server = RedisServer::start(&["--lua-time-limit", "100"]);
    let proxy = Proxy::start(&file(1, "", &[&[&server]]), &[]);
    let (mut client, mut script) = (proxy.client(), server.client());
    assert_eq!(client.ask("SET k 1"), "+OK");
    script.send("EVAL while(1)do(type)(1)end 0");
    until_true("it is busy", || client.ask("SET k 2").starts_with("-BUSY Redis is busy running a script"));
    // Longer than it takes to ask it what it is.
    let began = Instant::now();
    while began.elapsed().as_millis() < 1_500 {
        assert!(client.ask("SET k 2").starts_with("-BUSY"));
    }
    assert_eq!(server.client().ask("SCRIPT KILL"), "+OK");
    until_true("it has ended", || client.ask("SET k 3") == "+OK");
}
