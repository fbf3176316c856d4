//! With default flags, an import harms neither its source nor the cluster.

use super::fixture::{Importer, await_answer, say};
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, RedisServer, until_true};

fn start() -> (Cluster, RedisServer, Client) {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    (cluster, RedisServer::configured(""), client)
}

fn is_fenced(source: &RedisServer) -> bool {
    source.client().ask("CONFIG GET min-replicas-to-write").ends_with("65535")
}

#[test]
fn a_source_that_restarts_empty_erases_the_copy_only_if_that_is_allowed() {
    let (cluster, mut source, mut ours) = start();
    say(&mut source.connect(), "MSET a 1 b 2 c 3");
    let importer = Importer::start(&cluster, &source.url());
    await_answer(&mut cluster.connect(), "DBSIZE", "3", &importer);
    source.restart();
    importer.ends(1, "has started over with 0 keys, and the cluster has 3");
    let line = format!("{} --settle-ms 0", source.url());
    Importer::start(&cluster, &line).ends(1, "--allow-shrink");
    assert_eq!(ours.ask("DBSIZE"), ":3");
    let importer = Importer::start(&cluster, &format!("{line} --allow-shrink"));
    await_answer(&mut cluster.connect(), "DBSIZE", "0", &importer);
    cluster.end();
}

#[test]
fn other_clients_cannot_write_to_a_held_database_and_keep_their_keys_outside_the_pattern() {
    let (cluster, source, mut ours) = start();
    let mut theirs = source.connect();
    say(&mut theirs, "SET rate:1 1");
    let importer = Importer::start(&cluster, &format!("{} --match rate:*", source.url()));
    await_answer(&mut cluster.connect(), "DBSIZE", "1", &importer);
    // The keys `db0` and `db1` are on different shards.
    for words in
        ["SET k v", "MSET db0 1 db1 2", "MSETNX db0 1 db1 2", "BLPOP k 1", "TASK.PUT q v", "FLUSHDB", "FLUSHALL"]
    {
        assert!(ours.ask(words).contains("`pontoon import --release`"), "{words}");
    }
    let script = "redis.call('SET', KEYS[1], 1) return redis.call('SET', KEYS[2], 1)";
    assert!(ours.ask_words(&["EVAL", script, "2", "db0", "db1"]).contains("an import holds"));
    let exec = ["MULTI", "SET db0 1", "SET db1 2", "EXEC"].map(|line| ours.ask(line));
    assert!(exec[3].contains("an import holds"), "{exec:?}");
    let exec = ["MULTI", "FLUSHDB", "EXEC"].map(|line| ours.ask(line));
    assert!(exec[2].contains("an import holds"), "{exec:?}");
    assert_eq!(["DBSIZE", "SELECT 1", "SET k v", "SELECT 0"].map(|line| ours.ask(line)), [":1", "+OK", "+OK", "+OK"]);

    assert_eq!(["CLIENT IMPORT-SOURCE ON", "MSETNX db0 1 db1 2"].map(|line| ours.ask(line)), ["+OK", ":1"]);
    say(&mut theirs, "FLUSHDB; SET rate:2 2");
    await_answer(&mut cluster.connect(), "GET rate:2", "2", &importer);
    assert_eq!(["EXISTS rate:1", "EXISTS db0 db1"].map(|line| ours.ask(line)), [":0", ":2"]);
    assert_eq!(["FLUSHDB", "DBSIZE"].map(|line| ours.ask(line)), ["+OK", ":0"]);
    cluster.end();
}

#[test]
fn a_merge_lists_the_keys_that_the_cluster_had() {
    let (cluster, source, mut ours) = start();
    say(&mut source.connect(), "MSET both theirs new theirs");
    ours.ask("SET both ours");
    Importer::start(&cluster, &format!("{} --merge", source.url())).ends(0, "the cluster had them: \"both\";");
    assert!(std::fs::read_to_string(cluster.data("state/kept.jsonl")).unwrap().contains("both"));
    cluster.end();
}

/// Starts a switch that stalls behind its fence, for a few seconds.
fn stall_switch(cluster: &Cluster, source: &RedisServer, ours: &mut Client) -> Importer {
    say(&mut source.connect(), "SET k v");
    let importer = Importer::start(cluster, &source.url());
    await_answer(&mut cluster.connect(), "GET k", "v", &importer);
    // The comparison then finds a difference, and waits before it looks again.
    assert_eq!(["CLIENT IMPORT-SOURCE ON", "SET k other"].map(|line| ours.ask(line)), ["+OK"; 2]);
    importer.terminate().ends(0, "stopped");
    let importer = Importer::start(cluster, &format!("{} --switch", source.url()));
    until_true("the fence", || is_fenced(source));
    importer
}

#[test]
fn a_hangup_undoes_a_switch_also_in_the_configuration_file() {
    let (cluster, mut source, mut ours) = start();
    stall_switch(&cluster, &source, &mut ours).signal("HUP").ends(1, "");
    assert!(!is_fenced(&source));
    source.restart();
    assert!(!is_fenced(&source));
    cluster.end();
}

#[test]
fn a_release_undoes_a_killed_switch_but_not_a_completed_one() {
    let (cluster, mut source, mut ours) = start();
    stall_switch(&cluster, &source, &mut ours).kill();
    Importer::start(&cluster, "--release").ends(0, "the source takes writes again");
    assert!(!is_fenced(&source));

    for _ in 0..2 {
        ours.ask("FLUSHALL");
        let said = Importer::start(&cluster, &format!("{} --switch", source.url())).ends(0, "CONFIG REWRITE");
        assert!(said.contains("min-slaves-to-write 0`"), "{said}");
    }
    Importer::start(&cluster, "--release").ends(0, "keys expire again");
    source.restart();
    assert!(is_fenced(&source));
    cluster.end();
}

#[test]
fn a_switch_that_selects_no_key_is_refused() {
    let (cluster, source, _) = start();
    say(&mut source.connect(), "SET k v");
    for filter in ["--db 4", "--match other:*"] {
        Importer::start(&cluster, &format!("{} --switch {filter}", source.url())).ends(1, "1 in database 0");
        assert!(!is_fenced(&source));
    }
    cluster.end();
}

#[test]
fn a_failed_switch_keeps_the_fence_of_an_earlier_one() {
    let (cluster, source, mut ours) = start();
    say(&mut source.connect(), "SET k v; SELECT 1; SET other v");
    Importer::start(&cluster, &format!("{} --switch --db 0", source.url())).ends(0, "CONFIG REWRITE");
    let importer = Importer::start(&cluster, &format!("{} --db 1", source.url()));
    assert_eq!(["SELECT 1", "CLIENT IMPORT-SOURCE ON"].map(|line| ours.ask(line)), ["+OK"; 2]);
    until_true("the key", || ours.ask("EXISTS other") == ":1");
    ours.ask("SET other changed");
    importer.terminate().ends(0, "stopped");
    Importer::start(&cluster, &format!("{} --switch --db 1", source.url())).ends(1, "an earlier switch still keeps");
    assert!(is_fenced(&source));
    cluster.end();
}
