//! Operator workflows, from the first command to the cutover.

use redis::Value;

use super::fixture::{Importer, ask, assert_equal, await_answer, command, contents, say};
use crate::support::certificates::Authority;
use crate::support::{Cluster, RedisServer, free_ports, until, until_true};

const LIBRARY: &str = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)";

fn two_shards() -> Cluster {
    Cluster::start(1, &[&[1], &[1]], &[])
}

fn status(cluster: &Cluster) -> String {
    let output = cluster.run(&["status"]);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn refuses_writes(source: &RedisServer) -> bool {
    ask(&mut source.connect(), "DEL nothing").is_err_and(|error| error.code() == Some("NOREPLICAS"))
}

#[test]
fn a_redis_is_followed_over_a_stop_and_switched() {
    let (cluster, source) = (two_shards(), RedisServer::configured("repl-diskless-sync yes\nrdbcompression no"));
    let replica = RedisServer::configured(&format!("replicaof 127.0.0.1 {}", source.port));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    say(
        &mut theirs,
        "SET n 1; SET e v EX 1000; RPUSH l a b; SADD s 1 2; ZADD z 1.5 m; HSET h f0 v; PFADD p a; XADD x 1-1 f v",
    );
    say(&mut theirs, "SELECT 2; SET gone 1; SELECT 3; SET other 1; SELECT 0; XGROUP CREATE x g 0");
    command("FUNCTION LOAD").arg(LIBRARY).exec(&mut theirs).unwrap();
    until("its replica", || if replica.info("master_link_status") == "up" { Ok(()) } else { Err(String::new()) });

    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "GET n", "1", &importer);
    await_answer(&mut ours, "FCALL answer 0", "42", &importer);
    assert!(status(&cluster).contains("`pontoon import --release --db 0"), "{}", status(&cluster));
    Importer::start(&cluster, &url).ends(1, "another import is running");
    say(&mut theirs, "INCR n; SET late 1");
    await_answer(&mut ours, "GET late", "1", &importer);
    importer.terminate().ends(0, "To resume the import, run the same command again");

    // These come when their first time has passed.
    say(
        &mut theirs,
        "MULTI; SET extended 7 PX 500; INCR extended; PEXPIRE extended 100000000; SET short 1 PX 500; EXEC",
    );
    until("an expiry", || if ask(&mut theirs, "GET short") == Ok(Value::Nil) { Ok(()) } else { Err(String::new()) });
    say(&mut theirs, "INCR n; RENAME l list; MOVE s 3; MSET a 1 b 2; XREADGROUP GROUP g c STREAMS x >; PFCOUNT p");
    say(&mut theirs, "SELECT 2; FLUSHDB; SELECT 0; SET late 2");
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "GET late", "2", &importer);
    await_answer(&mut ours, "GET extended", "8", &importer);
    assert_eq!([source.info("sync_full"), source.info("sync_partial_ok")], ["2", "1"]);
    Importer::start(&cluster, &format!("{url} --compare")).ends(0, "keys are equal");
    say(&mut theirs, "SWAPDB 3 1; SET late 3");
    await_answer(&mut ours, "GET late", "3", &importer);
    importer.terminate().ends(0, "stopped");

    say(&mut ours, "CLIENT IMPORT-SOURCE ON; SET a wrong");
    Importer::start(&cluster, &format!("{url} --switch")).ends(1, "\"a\" has another value");
    assert!(!refuses_writes(&source));
    say(&mut theirs, "SET a right");
    for _ in 0..2 {
        Importer::start(&cluster, &format!("{url} --switch"))
            .ends(0, "`CONFIG SET min-slaves-to-write 0` and `CONFIG REWRITE`\nthe source refuses");
    }
    say(&mut replica.connect(), "REPLICAOF NO ONE");
    assert!(refuses_writes(&source) && refuses_writes(&replica));
    say(&mut theirs, "CONFIG SET min-replicas-to-write 0");
    // That was a rehearsal: what the source takes from here on is not in the cluster.
    Importer::start(&cluster, &format!("{url} --switch")).ends(1, "the source has changed since");
    assert_equal(&contents(&mut theirs, 0..4), &contents(&mut ours, 0..4));
    assert_eq!(ask(&mut ours, "XPENDING x g").unwrap(), ask(&mut theirs, "XPENDING x g").unwrap());
    assert_eq!(ask(&mut ours, "IMPORT.HELD").unwrap(), Value::Int(0));
    cluster.end();
}

#[test]
fn a_redis_that_takes_no_replica_is_scanned_over_tls() {
    let (authority, mut cluster, tls_port) = (Authority::new(), two_shards(), free_ports(1)[0]);
    let dir = authority.issue("both", 1);
    let tls = dir.display();
    let source = RedisServer::configured(&format!(
        "rename-command PSYNC \"\"\ndatabases 32\nrdbcompression no\nuser mover on >secret ~* +@all\ntls-port {tls_port}\n\
         tls-cert-file {tls}/tls.crt\ntls-key-file {tls}/tls.key\ntls-ca-cert-file {tls}/ca.crt"
    ));
    cluster.start_proxy(&["--tls", &tls.to_string()]);
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    say(&mut theirs, "SET a 1; SET b 2 EX 1000; SET c 3; SELECT 20; SET far 1; SELECT 0");
    // Too large for one request each.
    for number in 1..=5 {
        let long = number.to_string().repeat(500_000);
        say(&mut theirs, &format!("RPUSH list {long}; ZADD zset {number}.5 {long}; XADD stream {number}-1 f {long}"));
    }
    say(
        &mut theirs,
        "EXPIRE list 1000; XADD stream 6-1 f v; XGROUP CREATE stream g 5-1; XREADGROUP GROUP g c STREAMS stream >; XDEL stream 6-1",
    );

    say(&mut ours, "SET a ours");
    Importer::start(&cluster, &format!("{url} --state refused")).ends(1, "/N names another");
    Importer::start(&cluster, &format!("{url} --scan")).ends(1, "database 0 of");
    Importer::start(&cluster, &format!("{url} --merge --db 0 --match [ab]")).ends(0, "1 keys, 1 keys already existed");
    say(&mut ours, "PERSIST b; SET bx 1");
    let said = Importer::start(&cluster, &format!("{url} --compare --db 0 --match [abc]*")).ends(1, "4 keys differ");
    for line in
        ["\"a\" has another value", "\"b\" has another expiry", "\"c\" is missing", "\"bx\" is not in the source"]
    {
        assert!(said.contains(line), "{said}");
    }

    say(&mut ours, "FLUSHALL");
    let line = format!(
        "rediss://127.0.0.1:{tls_port} --scan --source-tls {tls} --source-user mover --source-password-file password --to {} --to-tls {tls}",
        cluster.proxies[1].address
    );
    std::fs::write(cluster.dir.path().join("password"), "wrong\n").unwrap();
    Importer::start(&cluster, &line).ends(1, "WRONGPASS");
    std::fs::write(cluster.dir.path().join("password"), "secret\n").unwrap();
    Importer::start(&cluster, &line)
        .ends(3, "1 left out: there are only the databases 0 to 15 (\"far\" in database 20)");
    assert_equal(&contents(&mut theirs, 0..1), &contents(&mut ours, 0..1));
    assert_eq!(ask(&mut ours, "XPENDING stream g").unwrap(), ask(&mut theirs, "XPENDING stream g").unwrap());
    cluster.end();
}

#[test]
fn a_hold_moves_with_its_slots_until_it_is_given_up() {
    let (cluster, source) = (two_shards(), RedisServer::configured(""));
    let mut ours = cluster.connect();
    say(&mut source.connect(), "SET k v");
    let importer = Importer::start(&cluster, &source.url());
    await_answer(&mut ours, "GET k", "v", &importer);
    drop(importer);
    say(&mut ours, "CLIENT IMPORT-SOURCE ON");
    (0..200).for_each(|number| say(&mut ours, &format!("SET over{number} v PXAT 1")));
    // Over two shards, for some of them.
    (0..8).for_each(|number| say(&mut ours, &format!("RENAME over{number} renamed{number}")));
    let text = std::fs::read_to_string(cluster.config()).unwrap().replace("version = 1", "version = 2");
    std::fs::write(cluster.config(), text.replace("name = \"b\"\n", "name = \"b\"\nweight = 2\n")).unwrap();
    until("the move", || {
        let shards = cluster.status()["shards"].clone();
        let has_all = |shard: &serde_json::Value| shard["slots"].as_u64() > Some(10_900);
        shards.as_array().and_then(|shards| shards.iter().any(has_all).then_some(())).ok_or(shards.to_string())
    });
    assert_eq!(ask(&mut ours, "IMPORT.HELD").unwrap(), Value::Int(16384));
    assert_eq!(contents(&mut ours, 0..1).len(), 201);
    assert_eq!(ask(&mut ours, "PEXPIRETIME renamed0").unwrap(), Value::Int(1));
    Importer::start(&cluster, "--release").ends(0, "keys expire again");
    assert_eq!(contents(&mut ours, 0..1).len(), 1);
    Importer::start(&cluster, &source.url()).ends(1, "cannot resume");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn an_import_writes_only_while_the_hold_is_its_own() {
    let (cluster, source) = (two_shards(), RedisServer::configured(""));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    say(&mut theirs, "SET k v");
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "GET k", "v", &importer);
    Importer::start(&cluster, &format!("{url} --state other")).ends(1, "abandon it with --release");
    say(&mut ours, "CLIENT IMPORT-SOURCE ON; DEL k");
    Importer::start(&cluster, &format!("{url} --state other")).ends(1, "another import holds this database");
    Importer::start(&cluster, &format!("{url} --state other")).ends(1, "--release abandons it");
    Importer::start(&cluster, "--release").ends(0, "keys expire again");
    say(&mut ours, "SET ours 1");
    say(&mut theirs, "FLUSHALL");
    importer.ends(1, "its hold on database 0");
    assert_eq!(ask(&mut ours, "EXISTS ours").unwrap(), Value::Int(1));
    cluster.end();
}

#[test]
fn the_masters_of_a_redis_cluster_are_followed_over_a_failover() {
    let (cluster, buses) = (two_shards(), free_ports(3));
    let start =
        |bus: &u16| RedisServer::configured(&format!("cluster-enabled yes\ncluster-port {bus}\nrepl-diskless-sync no"));
    let mut sources: Vec<RedisServer> = buses.iter().map(start).collect();
    let [mut low, mut high, mut spare] = [0, 1, 2].map(|at| sources[at].connect());
    say(&mut low, "CLUSTER ADDSLOTSRANGE 0 8191; CLUSTER SET-CONFIG-EPOCH 1");
    say(&mut high, "CLUSTER ADDSLOTSRANGE 8192 16383; CLUSTER SET-CONFIG-EPOCH 2");
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        say(&mut sources[one].connect(), &format!("CLUSTER MEET 127.0.0.1 {} {}", sources[other].port, buses[other]));
    }
    let id: String = command("CLUSTER MYID").query(&mut high).unwrap();
    until("a replica", || ask(&mut spare, &format!("CLUSTER REPLICATE {id}")).map_err(|error| error.to_string()));
    // The slots of `b` and `a` are 3300 and 15495.
    for (connection, line) in [(&mut low, "SET b 1"), (&mut high, "SET a 1")] {
        until("a cluster", || ask(connection, line).map_err(|error| error.to_string()));
    }
    let (mut ours, url) = (cluster.connect(), sources[0].url());
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "EXISTS a b", "2", &importer);
    say(&mut low, "FLUSHALL; SET {b}1 1; SORT {b}none STORE {b}2; RPUSH {b}l 2 1; SORT {b}l STORE {b}sorted");
    await_answer(&mut ours, "LINDEX {b}sorted 0", "1", &importer);
    say(&mut high, "INCR a");
    await_answer(&mut ours, "GET a", "2", &importer);
    say(&mut spare, "READONLY");
    await_answer(&mut spare, "GET a", "2", &importer);
    sources[1].kill();
    say(&mut spare, "CLUSTER FAILOVER TAKEOVER; INCR a");
    await_answer(&mut ours, "GET a", "3", &importer);
    importer.terminate().ends(0, "stopped");
    Importer::start(&cluster, &format!("{url} --switch --compare")).ends(0, "all 4 keys are equal");
    assert!(ask(&mut low, "DEL b").is_err() && ask(&mut spare, "DEL a").is_err());
    cluster.end();
}

#[test]
fn a_promoted_replica_is_the_same_source_and_another_server_is_not() {
    let (cluster, mut source, other) = (two_shards(), RedisServer::configured(""), RedisServer::configured(""));
    let replica = RedisServer::configured(&format!("replicaof 127.0.0.1 {}", source.port));
    until("its replica", || if replica.info("master_link_status") == "up" { Ok(()) } else { Err(String::new()) });
    let (mut ours, importer) = (cluster.connect(), Importer::start(&cluster, &source.url()));
    say(&mut source.connect(), "INCR n");
    await_answer(&mut ours, "GET n", "1", &importer);
    say(&mut source.connect(), "INCR n");
    await_answer(&mut ours, "GET n", "2", &importer);
    await_answer(&mut replica.connect(), "GET n", "2", &importer);
    source.kill();
    importer.await_words("was lost");
    importer.terminate().ends(1, "the copy may be incomplete");
    say(&mut replica.connect(), "REPLICAOF NO ONE; INCR n");
    Importer::start(&cluster, &other.url()).ends(1, "that is not finished");
    Importer::start(&cluster, &format!("{} --switch", replica.url())).ends(0, "point clients at");
    assert_eq!(contents(&mut ours, 0..1), contents(&mut replica.connect(), 0..1));
    cluster.end();
}

/// Redis changes its ID by itself when its first replica connects, but that races with the switch's first question.
#[test]
fn the_switch_does_not_wait_for_a_replication_id_that_the_source_has_replaced() {
    let cluster = two_shards();
    let source =
        RedisServer::configured("enable-debug-command yes\nrepl-diskless-sync no\nrdb-key-save-delay 30000000");
    let mut theirs = source.connect();
    say(&mut theirs, "SET n 1");
    let importer = Importer::start(&cluster, &format!("{} --switch --log-level debug", source.url()));
    importer.await_words("the switch waits for offset");
    until_true("a fork", || source.info("total_forks") == "1");
    say(&mut theirs, "DEBUG CHANGE-REPL-ID; CONFIG SET rdb-key-save-delay 0; CLIENT KILL TYPE replica");
    let said = importer.ends(0, "takes writes again");
    assert!(!said.contains("has not caught up"), "{said}");
    assert_eq!(command("GET n").query(&mut cluster.connect()), Ok(1));
    cluster.end();
}
