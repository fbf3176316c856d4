//! A node loses its disk and restarts with an empty directory. It becomes a voter again with all data, and never votes
//! while its log is missing.

use std::fs;

use serde_json::Value;

use crate::support::{Cluster, Process, await_rebuilt, check_all, replica, under_load, until, wipe};

const ALL: &[usize] = &[1, 2, 3];

fn identity(cluster: &Cluster, node: &str) -> String {
    fs::read_to_string(cluster.data(node).join("identity")).unwrap()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn nodes_that_lose_their_disks_one_after_the_other_get_all_data_back_while_writes_go_on() {
    let mut cluster = Cluster::start(3, &[ALL, &[2, 3, 1]], &["--snapshot-entries", "200"]);
    let written = under_load(&mut cluster, |cluster| {
        // A leader of data and of the catalog among them, as each node has its turn.
        for node in ["n1", "n2", "n3"] {
            wipe(cluster, node);
            cluster.start_node(node);
            await_rebuilt(cluster, node, &["a", "b"]);
        }
    });
    check_all(&cluster, &written);
    // A disk that is lost again while it is being filled, whatever had come to it by then.
    for _ in 0..3 {
        wipe(&mut cluster, "n2");
        cluster.start_node("n2");
    }
    await_rebuilt(&cluster, "n2", &["a", "b"]);
    // A rebuilt node is a node like any other: it restarts, and the others may go.
    for node in ["n1", "n3"] {
        let before = identity(&cluster, node);
        cluster.nodes.get_mut(node).unwrap().kill();
        cluster.start_node(node);
        cluster.await_health();
        assert_eq!(identity(&cluster, node), before);
    }
    for gone in ["n1", "n2", "n3"] {
        cluster.nodes.get_mut(gone).unwrap().kill();
        check_all(&cluster, &written);
        cluster.start_node(gone);
        cluster.await_health();
    }
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn leaders_that_die_at_any_step_of_a_rebuild_do_not_stop_it() {
    let mut cluster = Cluster::start(3, &[ALL, &[2, 3, 1]], &["--snapshot-entries", "50"]);
    let mut connection = cluster.connect();
    for &round in crate::support::sampled_or(&[1_u64, 5][..], &[0, 1, 2, 3, 4, 5]) {
        for number in 0..100 {
            let outcome = redis::cmd("SET").arg(number).arg(round).query::<String>(&mut connection);
            assert!(outcome.is_ok() || outcome.as_ref().is_err_and(|e| e.code() == Some("TIMEOUT")), "{outcome:?}");
        }
        wipe(&mut cluster, "n3");
        cluster.start_node("n3");
        // Somewhere between its being let in and its vote.
        std::thread::sleep(std::time::Duration::from_millis(round * 70));
        for node in ["n1", "n2"] {
            cluster.nodes.get_mut(node).unwrap().kill();
            cluster.start_node(node);
        }
        await_rebuilt(&cluster, "n3", &["a", "b"]);
    }
    cluster.await_health();
    redis::cmd("CLIENT").arg("READS").arg("strong").query::<String>(&mut connection).unwrap();
    let found: Vec<Option<u64>> = redis::cmd("MGET").arg((0..100).collect::<Vec<_>>()).query(&mut connection).unwrap();
    assert!(found.iter().all(|value| *value == Some(5)), "{found:?}");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_node_without_a_log_does_not_help_anybody_to_a_majority() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    for number in 0..200 {
        redis::cmd("SET").arg(number).arg(number).query::<String>(&mut connection).unwrap();
    }
    cluster.await_health();
    let leader = cluster.leader("a");
    let others: Vec<_> = ["n1", "n2", "n3"].into_iter().filter(|name| **name != *leader).collect();
    let (down, wiped) = (others[0], others[1]);
    cluster.nodes.get_mut(down).unwrap().kill();
    wipe(&mut cluster, wiped);
    cluster.start_node(wiped);
    // It asks to rejoin, but that needs two of three nodes and only one is up.
    until("the leader steps down", || {
        let shard = cluster.shard("a");
        if shard["leader"].is_null() { Ok(()) } else { Err(shard.to_string()) }
    });
    let client = redis::Client::open(format!("redis://{}/", cluster.proxies[0].address)).unwrap();
    let mut hopeful = client.get_connection().unwrap();
    let outcome = redis::cmd("SET").arg("k").arg("v").query::<String>(&mut hopeful);
    assert!(outcome.is_err(), "a write without a majority: {outcome:?}");
    let status = cluster.status();
    assert!(replica(&status["shards"][0], wiped)["role"].is_null(), "it takes part: {status}");
    assert!(status["shards"][0]["leader"].is_null() && status["catalog"]["leader"].is_null(), "{status}");
    cluster.start_node(down);
    await_rebuilt(&cluster, wiped, &["a"]);
    let found: Vec<Option<u32>> =
        redis::cmd("MGET").arg((0..200).collect::<Vec<u32>>()).query(&mut connection).unwrap();
    assert!(found.iter().zip(0..).all(|(found, number)| *found == Some(number)), "{found:?}");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_disk_that_was_replaced_never_returns_and_a_living_node_is_not_replaced() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    redis::cmd("SET").arg("k").arg("v").query::<String>(&mut connection).unwrap();
    // An empty directory under the name of a node that lives, elsewhere.
    let (config, elsewhere) = (cluster.config(), cluster.dir.path().join("elsewhere"));
    let args = ["node", "--config", config.to_str().unwrap(), "--name", "n2", "--data", elsewhere.to_str().unwrap()];
    let log = cluster.dir.path().join("elsewhere.log");
    let second = Process::start(&[&args[..], &["--listen", "127.0.0.1:0"]].concat(), &log).unwrap();
    until("it is refused", || {
        let text = fs::read_to_string(&log).unwrap();
        if text.contains("node `n2` is alive") { Ok(()) } else { Err(text) }
    });
    drop(second);
    cluster.await_health();
    // The disk of n2 is taken out, and put back in after another took its place.
    cluster.nodes.get_mut("n2").unwrap().kill();
    let kept = cluster.dir.path().join("kept");
    fs::rename(cluster.data("n2"), &kept).unwrap();
    cluster.start_node("n2");
    await_rebuilt(&cluster, "n2", &["a"]);
    cluster.nodes.get_mut("n2").unwrap().kill();
    fs::rename(cluster.data("n2"), elsewhere.with_extension("new")).unwrap();
    fs::rename(&kept, cluster.data("n2")).unwrap();
    for again in [false, true] {
        // The first time it has to hear of it.
        let started = cluster.try_start_node("n2");
        let error = match started {
            Ok(mut process) => {
                assert!(!again, "it knows by now that it was replaced");
                assert_eq!(process.wait(), Some(1));
                cluster.log("n2")
            }
            Err(error) => error,
        };
        assert!(error.contains("it cannot be used again: empty it"), "{error}");
    }
    fs::remove_dir_all(cluster.data("n2")).unwrap();
    fs::rename(elsewhere.with_extension("new"), cluster.data("n2")).unwrap();
    cluster.start_node("n2");
    cluster.await_health();
    cluster.end();
}

#[test]
fn an_old_copy_of_a_directory_takes_no_part_and_says_so_at_every_start() {
    let mut cluster = Cluster::start(3, &[ALL], &[]);
    let mut connection = cluster.connect();
    let mut write = |from: u32| {
        let mut pipe = redis::pipe();
        for number in from..from + 100 {
            pipe.cmd("SET").arg(number).arg(number).ignore();
        }
        pipe.query::<()>(&mut connection).unwrap();
    };
    write(0);
    cluster.await_health();
    let leader = cluster.leader("a");
    let node = ["n1", "n2", "n3"].into_iter().find(|name| **name != *leader).unwrap();
    let (data, copy) = (cluster.data(node), cluster.dir.path().join("copy"));
    cluster.nodes.get_mut(node).unwrap().kill();
    let copied = std::process::Command::new("cp").arg("-a").arg(&data).arg(&copy).status().unwrap();
    assert!(copied.success());
    // A crash must not be mistaken for an old copy of the directory.
    cluster.start_node(node);
    write(100);
    cluster.await_health();
    cluster.nodes.get_mut(node).unwrap().kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    for again in [false, true] {
        // The first time it has to hear of it.
        let error = match cluster.try_start_node(node) {
            Ok(mut process) => {
                assert!(!again, "it knows by now");
                assert_eq!(process.wait(), Some(1));
                cluster.log(node)
            }
            Err(error) => error,
        };
        assert!(error.contains("this data directory is an old copy") && !error.contains("panicked"), "{error}");
        write(200);
    }
    fs::remove_dir_all(&data).unwrap();
    cluster.start_node(node);
    await_rebuilt(&cluster, node, &["a"]);
    cluster.end();
}

#[test]
fn a_shard_whose_only_disk_is_gone_is_reported_lost_and_not_formed_again() {
    let mut cluster = Cluster::start(3, &[ALL, &[3]], &[]);
    wipe(&mut cluster, "n3");
    cluster.start_node("n3");
    // Its disk might just not be mounted yet.
    until("the reason is told", || {
        let (log, reason) = (cluster.log("n3"), "shard `b` has no leader, and may need the data of incarnation");
        if log.contains(reason) { Ok(()) } else { Err(log) }
    });
    cluster.nodes.get_mut("n3").unwrap().kill();
    cluster.start_node_with("n3", "--disk-lost");
    await_rebuilt(&cluster, "n3", &["a"]);
    assert!(cluster.log("n3").contains("the shard is lost"), "{}", cluster.log("n3"));
    for restarted in [false, true] {
        let shard = cluster.shard("b");
        assert_eq!((&shard["lost"], &shard["leader"]), (&true.into(), &Value::Null), "{shard}");
        assert_eq!(cluster.shard("a")["lost"], false);
        let table = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
        assert!(table.contains("shard b is lost"), "{table}");
        if !restarted {
            cluster.nodes.get_mut("n3").unwrap().kill();
            cluster.start_node("n3");
            await_rebuilt(&cluster, "n3", &["a"]);
        }
    }
    // What is lost cannot be compared.
    cluster.abandon();
}
