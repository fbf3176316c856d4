//! A mirror neither harms its replica, nor vouches for one that lacks writes.

use redis::{Commands, cmd};

use super::mirror::Mirrored;
use crate::support::drill::{Drill, Fault, URL, for_seeds};
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, RedisServer, await_text, free_ports, metric, printed, until_true};

fn mirrored(flags: &[&str]) -> Mirrored {
    Mirrored::start(Cluster::start(1, &[&[1]], &[]), flags)
}

fn login_flags(replica: &RedisServer) -> Vec<String> {
    let address = format!("--replica-address={}", replica.addr());
    ["--replica-user=check", "--replica-password-file=./password", &address].map(String::from).into()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_drill_loses_no_write_unless_the_drain_fails() {
    for_seeds(2, |random| {
        let mut drill = Drill::start();
        let port = free_ports(1)[0];
        let start_mirror = |drill: &Drill| {
            let address = format!("127.0.0.1:{port}");
            let args = ["mirror", URL, "--listen", &address, "--admin-listen", &drill.admin];
            let mut mirror = drill.spawn(&drill.cluster, &args);
            until_true("the mirror listens or has failed", || {
                std::net::TcpStream::connect(&address).is_ok() || mirror.ended().is_some()
            });
            mirror
        };
        let mut mirror = start_mirror(&drill);
        let replica = RedisServer::start(&["--replicaof", "127.0.0.1", &port.to_string()]);
        until_true("a full sync", || metric(&drill.admin, "pontoon_follower_batches_total ") > Some(0));
        drill.inject_at_random(random, &mirror);
        if random.next().is_multiple_of(2) {
            mirror.kill();
            mirror = start_mirror(&drill);
        }

        let drain = if drill.is_healthy() { "MIRROR.DRAIN 50000" } else { "MIRROR.DRAIN 5000" };
        let reply = if mirror.ended().is_some() { "-".to_owned() } else { Client::connect(port).ask(drain) };
        until_true("a promotion", || replica.client().ask("REPLICAOF NO ONE") == "+OK");
        let log = drill.cluster.log("mirror") + &reply;
        drill.judge(!reply.starts_with('-'), &mut replica.connect(), &log);
    });
}

#[test]
fn a_drain_fails_after_a_refused_command_if_the_mirror_can_log_in() {
    let mut it = mirrored(&[]);
    let replica = RedisServer::configured(
        "rename-command RESTORE ''\nuser default on nopass ~* +@all -info\nuser check on >secret +info +select",
    );
    it.attach(&replica);
    it.await_replica(&replica);
    assert!(it.ask("MIRROR.DRAIN 30000").contains("or add ALLOW-UNCHECKED"));
    assert!(it.ask("MIRROR.DRAIN 30000 allow-unchecked").starts_with('$'));
    await_text(&["the drain is unchecked"], || it.cluster.log("mirror"));

    std::fs::write(it.cluster.data("password"), "secret\n").unwrap();
    it.flags = login_flags(&replica);
    it.start_mirror();
    it.await_replica(&replica);
    it.cluster.connect().hset::<_, _, _, ()>("hash", "f", "v").unwrap();
    assert!(it.ask("MIRROR.DRAIN 30000").contains("has refused commands"));
    assert_eq!(replica.client().ask("EXISTS hash"), ":0");
    assert!(metric(&it.address(1), "pontoon_follower_replica_errors ") > Some(0));

    // A full sync repairs the replica, although its counter keeps the old errors.
    replica.client().ask("CLIENT KILL TYPE master");
    until_true("a second full sync", || it.full_syncs() == Some(2));
    assert!(it.ask("MIRROR.DRAIN 30000").starts_with('$'));
    assert_eq!(replica.client().ask("EXISTS hash"), ":1");
    it.cluster.end();
}

#[test]
fn a_restarted_replica_gets_the_data_of_another_cluster_only_if_asked() {
    let first = mirrored(&[]);
    first.cluster.connect().set::<_, _, ()>("order", 1).unwrap();
    let mut replica = RedisServer::redis_8(&["--replicaof", "127.0.0.1", &first.ports[0].to_string()]);
    first.await_replica(&replica);
    let ports = first.ports.clone();
    first.switch(&replica);

    replica.restart();
    let mut second = mirrored(&[]);
    second.cluster.connect().set::<_, _, ()>("other", 1).unwrap();
    second.ports = ports;
    second.start_mirror();
    await_text(&["the replica has the data of another cluster"], || second.cluster.log("mirror"));
    assert_eq!(metric(&second.address(1), "pontoon_follower_replica_of_other_cluster "), Some(1));
    assert_eq!(replica.client().ask("MGET order other"), "*2 $1 1 $-1");

    second.flags.push("--allow-other-cluster".to_owned());
    second.start_mirror();
    second.switch(&replica);
}

#[test]
fn a_replica_that_could_not_load_a_full_sync_does_not_get_one() {
    let mut it = mirrored(&[]);
    let client = &mut it.cluster.connect();
    redis::pipe().cmd("JSON.SET").arg(&["document", "$", "1"]).cmd("SELECT").arg(4).set("key", 1).exec(client).unwrap();
    for (flag, databases, reason) in [
        ("--for=any", "4", "too few databases"),
        ("--for=valkey-9", "5", "cannot load the dialect"),
        ("--with-modules=json", "5", "lacks a module"),
    ] {
        it.flags = vec![flag.to_owned()];
        it.start_mirror();
        let replica = RedisServer::start(&["--databases", databases]);
        replica.client().ask("SET own 1");
        it.attach(&replica);
        await_text(&[reason], || it.cluster.log("mirror"));
        assert_eq!(replica.client().ask("EXISTS own"), ":1");
    }
    it.cluster.end();
}

/// Stores what some server cannot load as it is. All names end with `round`.
fn store_oddities(client: &mut redis::Connection, round: u32) {
    let locals = "do local a end ".repeat(33_000);
    for (name, body) in [
        ("plain", ""),
        ("server", "local s = server"),
        ("log", "redis.log(0, 'loaded')"),
        ("version", "if redis.REDIS_VERSION_NUM < 0x80000 then no() end"),
        ("deep", "local function f(n) return n > 0 and f(n - 1) + 1 or 0 end f(17000)"),
        ("locals", &locals),
    ] {
        let code = format!("#!lua name={name}{round}\n{body} redis.register_function('{name}{round}', function() end)");
        cmd("FUNCTION").arg("LOAD").arg(code).exec(client).unwrap();
    }
    let mut fields = redis::pipe();
    for field in 0..200 {
        fields
            .hset(round, field, 1)
            .cmd("HPEXPIREAT")
            .arg(round)
            .arg(i64::MAX - 1000 - field)
            .arg("FIELDS")
            .arg(1)
            .arg(field);
    }
    fields.exec(client).unwrap();
}

#[test]
fn what_a_server_cannot_load_is_converted_or_left_out_in_full_syncs_and_batches() {
    for (replica, dialect, loaded) in [
        (RedisServer::start(&[]), "any", &["plain"][..]),
        (RedisServer::redis_8(&[]), "redis-7.4", &["plain", "log"]),
        (RedisServer::valkey(&[]), "valkey-9", &["plain", "server"]),
    ] {
        let it = mirrored(&["--for", dialect]);
        for round in 1..=2 {
            store_oddities(&mut it.cluster.connect(), round);
            it.attach(&replica);
            it.await_replica(&replica);
            let listed = replica.client().ask("FUNCTION LIST");
            assert!(loaded.iter().all(|name| listed.contains(&format!("{name}{round}"))), "{dialect}: {listed}");
            let left_out = u64::from(round) * (6 - loaded.len() as u64);
            assert_eq!(metric(&it.address(1), "pontoon_follower_libraries_left_out "), Some(left_out));
            assert_eq!(replica.connect().hlen(round), Ok(200));
        }
        assert_eq!(it.full_syncs(), Some(1));
        assert_eq!(replica.info("unexpected_error_replies"), "0");

        it.cluster.connect().del::<_, ()>(&[1, 2]).unwrap();
        it.await_replica(&replica);
        let compared = it.compare(&replica);
        assert_eq!(compared.status.code(), Some(1));
        assert!(printed(&compared).contains("library deep1 is not in the source"), "{}", printed(&compared));
        it.cluster.end();
    }
}

#[test]
fn no_full_sync_is_sent_until_the_login_works() {
    let mut it = mirrored(&[]);
    let replica = RedisServer::configured("user check on >other");
    std::fs::write(it.cluster.data("password"), "secret\n").unwrap();
    it.flags = login_flags(&replica);
    let address = it.flags.pop().unwrap();
    it.start_mirror();
    await_text(&["any client that announces a port"], || it.cluster.log("mirror"));
    it.flags.push(address);
    it.start_mirror();
    await_text(&["WRONGPASS"], || it.cluster.log("mirror"));
    // The mirror must not use the port that the replica announces.
    assert_eq!(replica.client().ask(&format!("CONFIG SET replica-announce-port {}", free_ports(1)[0])), "+OK");
    it.attach(&replica);
    for (refusal, cure) in [("its full sync is refused", ">secret"), ("'info'", "+info"), ("'select'", "+select")] {
        await_text(&[refusal], || it.cluster.log("mirror"));
        assert_eq!(it.full_syncs(), Some(0));
        assert_eq!(replica.client().ask(&format!("ACL SETUSER check {cure}")), "+OK");
    }
    it.await_replica(&replica);
    it.cluster.end();
}

#[test]
fn a_drain_keeps_its_timeout_while_the_store_is_silent() {
    let mut drill = Drill::start();
    let port = free_ports(1)[0];
    let _mirror = drill.spawn(&drill.cluster, &["mirror", URL, "--listen", &format!("127.0.0.1:{port}")]);
    await_text(&["mirror listens"], || drill.cluster.log("mirror"));
    drill.inject(Fault::SilentStore);
    assert!(Client::connect(port).ask("MIRROR.DRAIN 100").contains("has not caught up in time"));
    drill.cluster.end();
}

#[test]
fn a_drain_fails_for_as_long_as_the_replica_lacks_something() {
    let it = mirrored(&[]);
    let mut client = Client::open(&it.cluster.proxies[0].address, PATIENCE).unwrap();
    client.ask("JSON.SET document $ 1");
    let replica = RedisServer::start(&[]);
    it.attach(&replica);
    it.await_replica(&replica);
    for line in ["HSET hash f v", "HEXPIRE hash 999 FIELDS 1 f", "TASK.PUT queue v", "MC.ADD item 5 0 v"] {
        assert!(!client.ask(line).starts_with('-'));
    }
    let refusal = it.ask("MIRROR.DRAIN 30000");
    assert!(["JSON", "expiry: 1", "queues", "flags: 1"].iter().all(|it| refusal.contains(it)), "{refusal}");
    assert!(it.ask("MIRROR.DRAIN 30000 ALLOW-LEFT-OUT").starts_with('$'));
    client.ask("DEL document hash queue item");
    it.switch(&replica);
}

#[test]
fn a_mirror_takes_its_dialect_from_the_replica() {
    for replica in [RedisServer::redis_8(&[]), RedisServer::valkey(&[])] {
        let it = mirrored(&[]);
        let mut client = Client::open(&it.cluster.proxies[0].address, PATIENCE).unwrap();
        assert_eq!(["HSET hash f v", "HEXPIRE hash 999 FIELDS 1 f"].map(|line| client.ask(line)), [":1", "*1 :1"]);
        it.attach(&replica);
        it.await_replica(&replica);
        assert!(replica.client().ask("HTTL hash FIELDS 1 f").starts_with("*1 :9"));
        it.switch(&replica);
    }
}
