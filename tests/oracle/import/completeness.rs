//! An incomplete import reports what is missing, and how to fix it.

use super::fixture::{Importer, ask, await_answer, command, say};
use crate::support::{Cluster, RedisServer, free_ports, until, until_true};

#[test]
fn a_server_that_lacks_keys_is_rejected() {
    let (cluster, master, ports) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""), free_ports(3));
    let fails = |source: &RedisServer, flags: &str, words: &str| {
        Importer::start(&cluster, &format!("{} {flags}", source.url())).ends(1, words);
    };
    fails(
        &master.sentinel(),
        "",
        &format!("is a Sentinel, which has no keys: name the master instead; group is at {}", master.addr()),
    );
    fails(&RedisServer::configured(&format!("replicaof 127.0.0.1 {}", ports[2])), "--merge", "is not synchronized");

    let [old, new] =
        [0, 1].map(|at| RedisServer::configured(&format!("cluster-enabled yes\ncluster-port {}", ports[at])));
    say(
        &mut old.connect(),
        &format!("CLUSTER ADDSLOTSRANGE 0 16000; CLUSTER MEET 127.0.0.1 {} {}", new.port, ports[1]),
    );
    fails(&old, "--scan", "383 slots of the Redis Cluster");
    say(&mut old.connect(), "CLUSTER ADDSLOTSRANGE 16001 16383");
    let id: String = command("CLUSTER MYID").query(&mut new.connect()).unwrap();
    until("a migration", || {
        ask(&mut old.connect(), &format!("CLUSTER SETSLOT 7 MIGRATING {id}")).map_err(|it| it.to_string())
    });
    fails(&old, "--switch", "is migrating a slot");
    cluster.end();
}

#[test]
fn evicted_keys_are_reported_and_prevent_the_switch() {
    let (cluster, source) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    (0..200).for_each(|number| say(&mut theirs, &format!("SETRANGE k{number} 10000 v; EXPIRE k{number} 1000")));
    say(&mut ours, "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru");
    let said = Importer::start(&cluster, &format!("{url} --scan")).ends(3, "left out: the cluster evicted keys");
    assert!(!said.contains("names them all"), "{said}");

    say(&mut ours, "FLUSHALL");
    let importer = Importer::start(&cluster, &url);
    importer.await_words("the import will be incomplete");
    importer.await_words("following");
    importer.terminate().ends(3, "the cluster evicted keys");
    Importer::start(&cluster, &format!("{url} --switch")).ends(1, "unless --allow-left-out");
    Importer::start(&cluster, &format!("{url} --switch --allow-left-out")).ends(3, "point clients at");

    say(&mut ours, "FLUSHALL; CONFIG SET maxmemory 1gb");
    Importer::start(&cluster, &format!("{url} --scan")).ends(0, "imported 200 keys");
    cluster.end();
}

#[test]
fn one_eviction_excuses_one_missing_key() {
    let (cluster, source) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""));
    let (mut theirs, mut ours, url) = (source.connect(), cluster.connect(), source.url());
    say(&mut theirs, "MSET a 1 b 1 c 1 d 1");
    let importer = Importer::start(&cluster, &url);
    importer.await_words("following");
    importer.terminate().ends(0, "stopped");
    std::fs::write(cluster.dir.path().join("state/evictions.json"), r#"{"counter":0,"total":1}"#).unwrap();
    say(&mut ours, "CLIENT IMPORT-SOURCE ON; DEL a; DEL b; DEL c");
    let switch = || Importer::start(&cluster, &format!("{url} --switch --allow-left-out"));
    switch().ends(1, "the source has 4 keys without an expiry, and the cluster 1");
    say(&mut theirs, "EXPIRE a 1000; EXPIRE b 1000; EXPIRE c 1000");
    switch().ends(1, "2 keys differ");
    say(&mut theirs, "MSET a 2 b 2 c 2; SET e 2");
    let importer = Importer::start(&cluster, &url);
    await_answer(&mut ours, "GET e", "2", &importer);
    importer.terminate().ends(3, "1 left out");
    say(&mut ours, "DEL a");
    switch().ends(3, "point clients at");
    cluster.end();
}

#[test]
fn a_stop_fails_while_a_snapshot_is_postponed() {
    let (cluster, source) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""));
    let (mut theirs, url) = (source.connect(), source.url());
    say(&mut theirs, "SET n 1");
    let importer = Importer::start(&cluster, &url);
    importer.await_words("following");
    importer.terminate().ends(0, "stopped");

    let mut files = std::fs::read_dir(cluster.dir.path().join("state")).unwrap().map(|entry| entry.unwrap().path());
    let record = files.find(|path| path.to_string_lossy().ends_with("snapshots.json")).unwrap();
    std::fs::write(record, r#"{"count":20,"began_ms":0,"ended_ms":99999999999999,"completed":null}"#).unwrap();
    // After two promotions, the source has forgotten the history that the importer followed.
    let promotion = format!("REPLICAOF 127.0.0.1 {}; REPLICAOF NO ONE", free_ports(1)[0]);
    say(&mut theirs, &format!("{promotion}; {promotion}; SET missing 1"));
    let importer = Importer::start(&cluster, &url);
    importer.await_words("a new snapshot is needed");
    importer.terminate().ends(1, "the copy may be incomplete");
    cluster.end();
}

#[test]
fn a_value_that_cannot_be_refetched_does_not_keep_its_old_one() {
    let (cluster, source) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""));
    let (mut theirs, mut ours) = (source.connect(), cluster.connect());
    say(&mut theirs, "SET k old");
    let importer = Importer::start(&cluster, &source.url());
    await_answer(&mut ours, "GET k", "old", &importer);
    say(&mut theirs, "SETRANGE k 70000000 new");
    until_true("the old value is gone", || command("EXISTS k").query(&mut ours) == Ok(0));
    importer.terminate().ends(3, "1 left out");
    cluster.end();
}

#[test]
fn the_warning_about_cluster_mode_appears_only_if_the_proxy_differs_from_the_source() {
    let (mut cluster, source) = (Cluster::start(1, &[&[1]], &[]), RedisServer::configured(""));
    cluster.proxies.clear();
    cluster.start_proxy(&["--cluster-enabled"]);
    cluster.start_proxy(&[]);
    for (flags, warns) in [
        ("--merge".to_owned(), true),
        ("--compare".to_owned(), false),
        (format!("--merge --to {}", cluster.proxies[1].address), false),
    ] {
        let said = Importer::start(&cluster, &format!("{} {flags}", source.url())).ends(0, "0 keys");
        assert_eq!(said.contains("without --cluster-enabled"), warns, "{flags}: {said}");
    }
    cluster.end();
}

#[test]
fn errors_name_the_password_flag_and_never_the_password() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let [locked, open, without_auth] =
        ["requirepass right", "", "rename-command AUTH \"\""].map(RedisServer::configured);
    std::fs::write(cluster.dir.path().join("file"), "hunter2\n").unwrap();
    let with_file = |source: &RedisServer| format!("{} --source-password-file file", source.url());
    for (line, code, words) in [
        (locked.url(), 1, "name that with --source-password-file"),
        (with_file(&locked), 1, "check --source-password-file"),
        (with_file(&open), 1, "omit --source-password-file"),
        (with_file(&without_auth), 1, "unknown command"),
        (format!("redis://:hunter2@{}", locked.addr()), 2, "--source-password-file"),
        (format!("user:hunter2@{}", locked.addr()), 2, "--source-password-file"),
        (format!("{}?password=hunter2", locked.url()), 2, "--source-password-file"),
        (format!("dump.rdb --to=redis://:hunter2@{}", locked.addr()), 2, "--to-password-file"),
        (format!("dump.rdb redis://:hunter2@{}", locked.addr()), 2, "--source-password-file"),
        (format!("--release=redis://:hunter2@{}", locked.addr()), 2, "unexpected value"),
    ] {
        let said = Importer::start(&cluster, &line).ends(code, words);
        assert!(!said.contains("hunter2"), "{said}");
    }
    cluster.end();
}
