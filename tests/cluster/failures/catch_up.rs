//! Replicas that are far behind catch up while clients write, and a restart has little to replay.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::support::{BULK_PATIENCE, Cluster, ConfigFile, Stop, connect, until};

const VALUE: [u8; 1000] = [b'v'; 1000];
const PIPELINE: u64 = 32;

/// Sets the next keys, in one pipeline.
fn write(client: &mut redis::Connection, next: &AtomicU64, keys: u64) {
    let (mut pipeline, first) = (redis::pipe(), next.fetch_add(PIPELINE, Relaxed));
    for number in first..first + PIPELINE {
        pipeline.set(number % keys, &VALUE[..]);
    }
    pipeline.exec(client).expect("no write fails");
}

fn files(cluster: &Cluster, node: &str, dir: &str) -> Vec<std::ffi::OsString> {
    let entries = std::fs::read_dir(cluster.data(node).join(dir)).into_iter().flatten();
    entries.map(|entry| entry.unwrap().file_name()).collect()
}

/// How often a node has installed a snapshot of shard `a`.
fn snapshots_received(cluster: &Cluster, node: &str) -> usize {
    cluster.log(node).lines().filter(|line| line.contains("snapshot received") && line.contains("shard=1 ")).count()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_follower_that_was_away_gets_its_entries_although_the_leader_has_died() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &["--log-window-bytes", "64kb"]);
    cluster.await_health();
    let leader = cluster.leader("a");
    let followers: Vec<_> = cluster.nodes.keys().filter(|name| **name != leader).cloned().collect();
    let [away, successor] = followers.as_slice() else { panic!("{followers:?}") };
    cluster.nodes.get_mut(away).unwrap().kill();
    let (mut client, next) = (cluster.connect(), AtomicU64::new(0));
    (0..60).for_each(|_| write(&mut client, &next, u64::MAX));

    let report = cluster.shard("a")["catch_up"].clone();
    assert!(report["spool_bytes"].as_u64() > Some(1_500_000) && report["writers_slowed"] == false, "{report}");
    let text = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
    let line = text.lines().find(|line| line.starts_with("spool of shard a: ")).unwrap_or_else(|| panic!("{text}"));
    assert!(
        line.contains(&format!(" of 268435456 bytes; {away} has ")) && line.ends_with("entries to replay"),
        "{line}"
    );

    cluster.nodes.get_mut(&leader).unwrap().kill();
    cluster.start_node(away);
    until("a write that needs the follower", || redis::cmd("DEL").arg(0).exec(&mut client).map_err(|e| e.to_string()));
    cluster.start_node(&leader);
    cluster.await_health();
    assert_eq!(snapshots_received(&cluster, away), 0, "{}", cluster.log(successor));
    until("the spools are removed", || {
        let left: Vec<_> = cluster.nodes.keys().flat_map(|node| files(&cluster, node, "spool")).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    cluster.end();
}

/// Takes a shard of so many keys from one replica to two, while clients overwrite them as fast as they can.
fn add_a_replica_under_writes(keys: u64, writers: usize, patience: Duration, flags: &[&str], proxy_flags: &[&str]) {
    let mut cluster = Cluster::start(2, &[&[1]], flags);
    cluster.start_proxy(proxy_flags);
    let (stop, next, slowest_ms) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        let run_writer = || {
            let (mut client, _stop) = (connect(&cluster.proxies[1].address), Stop(&stop));
            while !stop.load(Relaxed) {
                let began = Instant::now();
                write(&mut client, &next, keys);
                slowest_ms.fetch_max(began.elapsed().as_millis() as u64, Relaxed);
            }
        };
        (0..writers).for_each(|_| drop(scope.spawn(run_writer)));
        // Prints a line each second.
        let wait_for = |what: &str, is_so: &dyn Fn(&serde_json::Value) -> bool| {
            let (began, mut told) = (Instant::now(), (Instant::now(), next.load(Relaxed)));
            loop {
                let shard = cluster.shard("a");
                if is_so(&shard) {
                    return println!("{what} after {:.1?}, with {} bytes", began.elapsed(), shard["bytes"]);
                }
                assert!(
                    began.elapsed() < patience && !stop.load(Relaxed),
                    "not {what}: {shard}\n{}",
                    cluster.log("n1")
                );
                if told.0.elapsed() > Duration::from_secs(1) {
                    let rate = (next.load(Relaxed) - told.1) as f64 / told.0.elapsed().as_secs_f64();
                    println!(
                        "{rate:>7.0} writes/s, slowest {:>4} ms, {}",
                        slowest_ms.swap(0, Relaxed),
                        shard["catch_up"]
                    );
                    told = (Instant::now(), next.load(Relaxed));
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        };
        wait_for("filled", &|shard| shard["keys"].as_u64() >= Some(keys));
        let mut file = ConfigFile::of(&cluster, 2, &[("a", &[1, 2])]);
        file.save(&cluster);
        wait_for("two voters", &|shard| shard["voters"] == 2);
    });
    assert_eq!(snapshots_received(&cluster, "n2"), 1, "{}", cluster.log("n1"));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_busy_shard_gets_a_new_replica_with_one_snapshot() {
    add_a_replica_under_writes(20_000, 2, BULK_PATIENCE, &["--log-window-bytes", "128kb", "--spool-bytes", "8mb"], &[]);
}

#[test]
#[ignore = "takes minutes, 12 GB of memory and 25 GB of disk; run it with --release"]
fn a_busy_shard_of_4_gb_gets_a_new_replica_with_one_snapshot() {
    let keys = std::env::var("PONTOON_KEYS").map_or(4_000_000, |keys| keys.parse().expect("PONTOON_KEYS is a number"));
    add_a_replica_under_writes(keys, 16, Duration::from_secs(900), &[], &["--deadline-ms", "2500"]);
}

#[test]
fn slow_entries_of_few_bytes_make_a_snapshot_due_on_all_replicas() {
    let cluster = Cluster::start(2, &[&[1, 2]], &[]);
    cluster.await_health();
    let mut client = cluster.connect();
    redis::cmd("RPUSH").arg("{k}").arg(Vec::from_iter(0..20_000)).exec(&mut client).unwrap();
    let before = ["n1", "n2"].map(|node| (node, files(&cluster, node, "snapshots")));
    until("a new snapshot on both nodes", || {
        let mut sorts = redis::pipe();
        (0..3).for_each(|_| _ = sorts.cmd("SORT").arg(&["{k}", "DESC", "STORE", "{k}sorted"]));
        sorts.exec(&mut client).unwrap();
        let is_as_before =
            |(node, old): &&(&str, Vec<_>)| files(&cluster, node, "snapshots").iter().all(|it| old.contains(it));
        before.iter().find(is_as_before).map_or(Ok(()), |(node, _)| Err(format!("none on {node}")))
    });
    cluster.end();
}
