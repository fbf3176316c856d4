//! Nodes crash, hang and restart, and acknowledged writes survive.

use std::time::{Duration, Instant};

use crate::support::{Cluster, PATIENCE, Process, check_all, connect, under_load, until, write_during};

const ALL: &[usize] = &[1, 2, 3];

/// Waits until another node leads the shard.
fn await_other_leader(cluster: &Cluster, shard: &str, old: &str) {
    until("another leader", || {
        let found = cluster.shard(shard);
        if found["leader"].is_string() && found["leader"] != old { Ok(()) } else { Err(found.to_string()) }
    });
}

#[test]
fn acknowledged_writes_survive_the_death_of_a_leader_and_of_a_follower() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &[]);
    let written = under_load(&mut cluster, |cluster| {
        let leader = cluster.leader("a");
        cluster.nodes.get_mut(&leader).unwrap().kill();
        await_other_leader(cluster, "a", &leader);
        cluster.start_node(&leader);
        cluster.await_health();
        let leader = cluster.leader("b");
        let follower = ["n1", "n2", "n3"].into_iter().find(|n| **n != *leader).unwrap();
        cluster.nodes.get_mut(follower).unwrap().kill();
        cluster.start_node(follower);
        cluster.await_health();
    });
    check_all(&cluster, &written);
    // Each replica in turn holds all of it.
    for gone in ["n1", "n2", "n3"] {
        cluster.nodes.get_mut(gone).unwrap().kill();
        check_all(&cluster, &written);
        cluster.start_node(gone);
        cluster.await_health();
    }
    cluster.end();
}

#[test]
fn everything_is_there_after_all_nodes_were_killed_at_once() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &["--snapshot-entries", "100"]);
    let mut outage = Duration::ZERO;
    let (written, unknown) = write_during(&mut cluster, |cluster| {
        // Several snapshots of each shard, a hundred entries apart.
        until("enough keys", || {
            let keys = ["a", "b"].map(|shard| cluster.shard(shard)["keys"].as_u64().unwrap());
            if keys.iter().all(|count| *count > 400) { Ok(()) } else { Err(format!("{keys:?}")) }
        });
        let began = Instant::now();
        for name in ["n1", "n2", "n3"] {
            cluster.nodes.get_mut(name).unwrap().kill();
        }
        for name in ["n1", "n2", "n3"] {
            cluster.start_node(name);
        }
        cluster.await_health();
        outage = began.elapsed();
    });
    // Writes wait for ten seconds here. A busy machine may need longer to start three nodes.
    assert!(unknown == 0 || outage > Duration::from_secs(5), "{unknown} unknown outcomes in {outage:?}");
    check_all(&cluster, &written);
    cluster.end();
}

#[test]
fn a_replica_that_is_far_behind_catches_up_by_a_snapshot() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let follower = ["n1", "n2", "n3"].into_iter().find(|n| **n != *cluster.leader("a")).unwrap();
    cluster.nodes.get_mut(follower).unwrap().kill();
    let mut connection = cluster.connect();
    let value = vec![b'v'; 1 << 20];
    for number in 0..80 {
        let key = format!("big:{number}");
        redis::cmd("SET").arg(key).arg(&value).query::<String>(&mut connection).unwrap();
    }
    cluster.start_node(follower);
    cluster.await_health();
    assert!(cluster.log(follower).contains("snapshot received"), "{}", cluster.log(follower));
    // With one more gone, the majority needs the one that caught up.
    let other = ["n1", "n2", "n3"].into_iter().find(|n| *n != follower && **n != *cluster.leader("a")).unwrap();
    cluster.nodes.get_mut(other).unwrap().kill();
    redis::cmd("SET").arg("after").arg("1").query::<String>(&mut connection).unwrap();
    let lengths: Vec<usize> =
        (0..80).map(|n| redis::cmd("STRLEN").arg(format!("big:{n}")).query(&mut connection).unwrap()).collect();
    assert!(lengths.iter().all(|l| *l == 1 << 20));
    cluster.end();
}

#[test]
fn a_hanging_leader_costs_a_pause_and_no_error_to_readers() {
    let cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    redis::cmd("SET").arg("k").arg("1").query::<String>(&mut connection).unwrap();
    let leader = cluster.leader("a");
    cluster.nodes[&leader].signal("STOP");
    let began = Instant::now();
    let value: String = redis::cmd("GET").arg("k").query(&mut connection).unwrap();
    assert_eq!(value, "1");
    // The first write may have been on its way to the leader that hangs.
    let first = redis::cmd("SET").arg("k").arg("2").query::<String>(&mut cluster.connect());
    assert!(first.is_ok() || first.unwrap_err().code() == Some("TIMEOUT"));
    redis::cmd("SET").arg("k").arg("3").query::<String>(&mut cluster.connect()).unwrap();
    let paused = began.elapsed();
    cluster.nodes[&leader].signal("CONT");
    assert!(paused < PATIENCE, "{paused:?}");
    cluster.await_health();
    redis::cmd("CLIENT").arg("READS").arg("strong").query::<String>(&mut connection).unwrap();
    let value: String = redis::cmd("GET").arg("k").query(&mut connection).unwrap();
    assert_eq!(value, "3");
    cluster.end();
}

#[test]
fn the_death_of_a_leader_pauses_its_shard_only() {
    let mut cluster = Cluster::start(4, &[&[1, 2, 3], &[4]], &[]);
    cluster.start_proxy(&["--deadline-ms", "30000"]);
    let mut connection = connect(&cluster.proxies[1].address);
    let key_of = |shard: &str| (0..).map(|n| format!("key{n}")).find(|key| cluster.shard_of(key) == shard);
    let (in_a, in_b) = (key_of("a").unwrap(), key_of("b").unwrap());
    // The new proxy knows both shards.
    redis::cmd("DEL").arg(&in_a).arg(&in_b).exec(&mut connection).unwrap();
    let leader = cluster.leader("a");
    // Without a majority the pause lasts until the test ends it, so no clock has to judge.
    let dead = [&*leader, if leader == "n1" { "n2" } else { "n1" }];
    dead.iter().for_each(|name| cluster.nodes.get_mut(*name).unwrap().kill());
    let mut waiting = connect(&cluster.proxies[1].address);
    waiting.send_packed_command(&redis::cmd("SET").arg(&in_a).arg("1").get_packed_command()).unwrap();
    for _ in 0..10 {
        redis::cmd("SET").arg(&in_b).arg("1").query::<String>(&mut connection).unwrap();
    }
    dead.iter().for_each(|name| cluster.start_node(name));
    assert_eq!(waiting.recv_response().unwrap(), redis::Value::Okay);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_damaged_log_is_refused_with_its_place() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    for number in 0..200 {
        redis::cmd("SET").arg(number).arg(vec![b'x'; 1000]).query::<String>(&mut connection).unwrap();
    }
    cluster.await_health();
    cluster.nodes.get_mut("n2").unwrap().kill();
    let segment = std::fs::read_dir(cluster.data("n2").join("log")).unwrap().map(|e| e.unwrap().path()).min().unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    let middle = 60_000;
    bytes[middle] ^= 0x10;
    std::fs::write(&segment, &bytes).unwrap();
    let error = cluster.try_start_node("n2").err().expect("a node with a damaged log must not start");
    assert!(error.contains(segment.to_str().unwrap()), "{error}");
    bytes[middle] ^= 0x10;
    std::fs::write(&segment, &bytes).unwrap();
    cluster.start_node("n2");
    cluster.await_health();
    cluster.end();
}

#[test]
fn a_torn_last_record_is_cut_off_and_fetched_again() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    for number in 0..200 {
        redis::cmd("SET").arg(number).arg(vec![b'x'; 1000]).query::<String>(&mut connection).unwrap();
    }
    cluster.await_health();
    let leader = cluster.leader("a");
    let follower = ["n1", "n2", "n3"].into_iter().find(|n| **n != *leader).unwrap();
    // Stop all nodes, so that none remembers the torn node's acknowledgement: a real torn record was never
    // acknowledged.
    cluster.nodes.values_mut().for_each(Process::kill);
    let segment = std::fs::read_dir(cluster.data(follower).join("log")).unwrap();
    let segment = segment.map(|e| e.unwrap().path()).max().unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    let end = crate::support::last_written(&bytes);
    bytes[end - 200..=end].fill(0);
    std::fs::write(&segment, &bytes).unwrap();
    ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.start_node(name));
    cluster.await_health();
    assert!(cluster.log(follower).contains("cut off"), "{}", cluster.log(follower));
    // The majority needs it now, and it has everything.
    let other = ["n1", "n2", "n3"].into_iter().find(|n| *n != follower && **n != *cluster.leader("a")).unwrap();
    cluster.nodes.get_mut(other).unwrap().kill();
    let found: Vec<Option<Vec<u8>>> =
        redis::cmd("MGET").arg((0..200).collect::<Vec<u32>>()).query(&mut connection).unwrap();
    assert!(found.iter().all(|value| value.as_ref().is_some_and(|v| v.len() == 1000)));
    cluster.end();
}

/// How often a node's main thread has been woken.
fn wakings(process: &crate::support::Process) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.id())).unwrap();
    let status = tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("status")).ok());
    let status = status.filter(|text| text.starts_with("Name:\tnode-"));
    let count = |text: String| {
        text.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    status.filter_map(count).sum()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn idle_nodes_sleep_and_replace_a_leader_that_hangs_though_nobody_asks() {
    let cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    redis::cmd("SET").arg("k").arg("v").exec(&mut cluster.connect()).unwrap();
    until("nodes that sleep", || {
        let all = || cluster.nodes.values().map(wakings).collect::<Vec<_>>();
        let before = all();
        std::thread::sleep(Duration::from_secs(1));
        // Awake, its ticks alone are 40 a second.
        let counts: Vec<u64> = all().iter().zip(before).map(|(now, before)| now.saturating_sub(before)).collect();
        if counts.iter().all(|count| (1..38).contains(count)) { Ok(()) } else { Err(format!("{counts:?}")) }
    });
    let leader = cluster.leader("a");
    let elected = || {
        cluster
            .nodes
            .keys()
            .map(|node| cluster.log(node).matches(": became the leader shard=1 ").count())
            .sum::<usize>()
    };
    let (before, began) = (elected(), Instant::now());
    cluster.nodes[&leader].signal("STOP");
    until("another leader", || if elected() > before { Ok(()) } else { Err(cluster.log("n2")) });
    println!("replaced after {:?}", began.elapsed());
    assert_eq!(redis::cmd("GET").arg("k").query::<String>(&mut cluster.connect()).unwrap(), "v");
    cluster.nodes[&leader].signal("CONT");
    cluster.end();
}
