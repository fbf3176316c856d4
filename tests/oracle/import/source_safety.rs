//! A source behaves as it would without the importer.

use std::time::{Duration, Instant};

use redis::Value;

use super::fixture::{Importer, ask, assert_equal, await_answer, command, contents, say};
use crate::support::{Cluster, RedisServer, free_ports, until, until_true};

fn one_shard() -> Cluster {
    Cluster::start(1, &[&[1]], &[])
}

#[test]
fn failover_wait_and_shutdown_ignore_the_importer() {
    let (cluster, mut source) = (one_shard(), RedisServer::configured("shutdown-timeout 600"));
    let (mut theirs, mut ours) = (source.connect(), cluster.connect());
    say(&mut theirs, "SET n 1");
    let importer = Importer::start(&cluster, &source.url());
    await_answer(&mut ours, "GET n", "1", &importer);
    say(&mut theirs, "FAILOVER; INCR n");
    importer.await_words("was aborted");
    await_answer(&mut ours, "GET n", "2", &importer);
    assert_eq!(ask(&mut theirs, "WAIT 1 300"), Ok(Value::Int(0)));

    // The importer is the first in the source's list of replicas.
    let replica = source.replica();
    say(&mut theirs, "INCR n; FAILOVER");
    until_true("the real replica leads", || replica.info("role") == "master");
    say(&mut replica.connect(), "INCR n");
    await_answer(&mut ours, "GET n", "4", &importer);

    say(&mut source.connect(), "REPLICAOF NO ONE; INCR n");
    await_answer(&mut ours, "GET n", "5", &importer);
    say(&mut source.connect(), "INCR n");
    source.process.signal("TERM");
    until_true("the source has shut down", || source.process.ended().is_some());
    await_answer(&mut ours, "GET n", "6", &importer);
    cluster.end();
}

#[test]
fn a_user_that_cannot_abort_a_failover_is_warned_at_the_start() {
    let (cluster, source) = (one_shard(), RedisServer::configured(""));
    let mut theirs = source.connect();
    std::fs::write(cluster.dir.path().join("file"), "secret\n").unwrap();
    let line = format!("{} --source-user importer --source-password-file file", source.url());
    for (rule, warns) in [("-failover", true), ("+failover", false)] {
        say(&mut theirs, &format!("ACL SETUSER importer on >secret ~* +@all {rule}; SET rule {rule}"));
        let importer = Importer::start(&cluster, &line);
        await_answer(&mut cluster.connect(), "GET rule", rule, &importer);
        let said = importer.terminate().ends(0, "stopped");
        assert_eq!(said.contains("lacks +failover"), warns, "{said}");
    }
    cluster.end();
}

#[test]
fn the_importer_is_not_one_of_the_replicas_that_writes_require() {
    let (cluster, source) = (one_shard(), RedisServer::configured(""));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    let refuses = || source.client().ask("DEL nothing").starts_with("-NOREPLICAS");
    say(&mut theirs, "SET n 1; CONFIG SET min-replicas-to-write 1");
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "GET n", "1", &importer);
    assert!(refuses());

    let mut replica = source.replica();
    until_true("the source accepts writes", || !refuses());
    say(&mut theirs, "INCR n");
    await_answer(&mut ours, "GET n", "2", &importer);
    replica.kill();
    until_true("the source refuses writes", refuses);
    importer.terminate().ends(1, "too few replicas for min-replicas-to-write");
    // The importer cannot receive this write until the source is fenced.
    say(&mut theirs, "CONFIG SET min-replicas-to-write 0; INCR n; CONFIG SET min-replicas-to-write 1");
    let importer = Importer::start(&cluster, &format!("{url} --switch --log-level debug"));
    let said = importer.ends(0, "`CONFIG SET min-slaves-to-write 1`");
    assert!(!said.contains("has not caught up"), "{said}");
    assert_eq!(command("GET n").query(&mut ours), Ok(3));
    assert_eq!(source.info("sync_full"), "2");
    cluster.end();
}

#[test]
fn the_pause_between_failed_snapshots_grows_even_across_runs() {
    let (cluster, source) =
        (one_shard(), RedisServer::configured("repl-diskless-sync no\nrdb-key-save-delay 30000000"));
    let mut theirs = source.connect();
    say(&mut theirs, "SET n 1");
    let mut importer = Importer::start(&cluster, &source.url());
    let await_fork = |count: &str| until_true("a fork", || source.info("total_forks") == count);
    await_fork("1");
    say(&mut theirs, "CLIENT KILL TYPE replica");
    await_fork("2");
    let failed_at = Instant::now();
    say(&mut theirs, "CONFIG SET rdb-key-save-delay 0; CLIENT KILL TYPE replica");
    until_true("the second warning", || importer.said().matches("broke off").count() == 2);
    importer.terminate().ends(1, "stopped");
    importer = Importer::start(&cluster, &source.url());
    await_fork("3");
    assert!(failed_at.elapsed() >= Duration::from_secs(2));
    await_answer(&mut cluster.connect(), "GET n", "1", &importer);
    cluster.end();
}

#[test]
fn a_valkey_cluster_is_followed_in_all_its_databases_and_can_still_set_its_slots() {
    let (cluster, buses) = (one_shard(), free_ports(2));
    let [source, replica] = [0, 1].map(|at| {
        let flags = format!("--cluster-enabled yes --cluster-databases 4 --cluster-port {}", buses[at]);
        RedisServer::valkey(&flags.split(' ').collect::<Vec<_>>())
    });
    let (mut theirs, mut ours) = (source.connect(), cluster.connect());
    say(&mut theirs, &format!("CLUSTER ADDSLOTSRANGE 0 16383; CLUSTER MEET 127.0.0.1 {} {}", replica.port, buses[1]));
    let id: String = command("CLUSTER MYID").query(&mut theirs).unwrap();
    until("a replica", || ask(&mut replica.connect(), &format!("CLUSTER REPLICATE {id}")).map_err(|it| it.to_string()));
    until("a cluster", || ask(&mut theirs, "HSET h f0 v f1 w").map_err(|error| error.to_string()));
    until_true("the replica is known", || source.client().ask("CLUSTER NODES").contains("slave"));
    say(&mut theirs, "HEXPIRE h 1000 FIELDS 1 f0; SET b 0; SELECT 1; SET gone 1; SELECT 2; SET b 2; SET kept 2");

    let importer = Importer::start(&cluster, &source.url());
    await_answer(&mut ours, "HGET h f0", "v", &importer);
    let left: [i64; 2] = command("HTTL h FIELDS 2 f0 f1").query(&mut ours).unwrap();
    assert!(left[0] > 0 && left[1] == -1, "{left:?}");
    // The slot of `b` is 3300.
    say(&mut theirs, "SELECT 1; FLUSHDB; SELECT 0; CLUSTER FLUSHSLOT 3300; MSETEX 2 {a}1 1 {a}2 2 EX 1000");
    await_answer(&mut ours, "GET {a}2", "2", &importer);
    say(&mut theirs, "CLUSTER SETSLOT 5 STABLE");
    assert_eq!(source.info("sync_full"), "2");
    let said = importer.terminate().ends(0, "stopped");
    assert!(!said.contains("--cluster-clients"), "{said}");
    Importer::start(&cluster, &format!("{} --switch", source.url())).ends(0, "all 4 keys are equal");
    assert_eq!(contents(&mut ours, 0..3).len(), 4);
    cluster.end();
}

#[test]
fn a_scan_does_not_fill_the_memory_of_its_source_with_replies() {
    let (cluster, source) = (one_shard(), RedisServer::configured("rdbcompression no"));
    let mut theirs = source.connect();
    (0..12).for_each(|number| say(&mut theirs, &format!("SETRANGE k{number} 500000 v")));
    // The server would close the connection each time, so the import would never end.
    command("CONFIG SET client-output-buffer-limit").arg("normal 3mb 0 0").exec(&mut theirs).unwrap();
    Importer::start(&cluster, &format!("{} --scan", source.url())).ends(0, "imported 12 keys");
    command("CONFIG SET client-output-buffer-limit").arg("normal 0 0 0").exec(&mut theirs).unwrap();
    assert_equal(&contents(&mut theirs, 0..1), &contents(&mut cluster.connect(), 0..1));
    cluster.end();
}
