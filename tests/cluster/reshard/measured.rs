//! `slots = "measured"`: slots follow size and load, shards are added, and no client notices.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::cmd;
use serde_json::Value;

use super::PATIENCE;
use super::load::under_load;
use crate::support::cli::json_of;
use crate::support::{Cluster, connect, free_ports, printed, until_within};

/// Ten minutes take 20 seconds.
const FAST: &[&str] = &["--autopilot-speed", "30", "--autopilot-work-floor", "100"];
/// Its steps count as several hundred reads.
const COSTLY: &str = "local n = 0 for i = 1, 10000 do n = n + i end return redis.call('GET', KEYS[1])";

fn start(placement: &str) -> Cluster {
    let node = |(at, port): (usize, u16)| format!("[[node]]\nname = 'n{}'\naddr = '127.0.0.1:{port}'\n", at + 1);
    let nodes = String::from_iter(free_ports(3).into_iter().enumerate().map(node));
    Cluster::start_with(
        3,
        &format!("version = 1\n[placement]\nreplicas = 3\nslots = 'measured'\n{placement}{nodes}"),
        FAST,
    )
}

/// Waits until a command prints all of these parts.
#[track_caller]
fn await_output(cluster: &Cluster, args: &[&str], wanted: &[&str]) {
    let look = || Some(printed(&cluster.run(args))).filter(|text| wanted.iter().all(|part| text.contains(part)));
    let found =
        until_within(PATIENCE, &format!("{wanted:?}"), || look().ok_or_else(|| printed(&cluster.run(&["status"]))));
    found.unwrap_or_else(|error| panic!("{error}"));
}

/// Keeps these keys busy while `meanwhile` runs.
fn while_busy(cluster: &mut Cluster, keys: &[String], meanwhile: impl FnOnce(&mut Cluster)) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let (stop, mut connection) = (AtomicBool::new(false), connect(&cluster.proxies[0].address));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for key in keys.iter().cycle().take_while(|_| !stop.load(Relaxed)) {
                cmd("EVAL_RO").arg(COSTLY).arg(1).arg(key).exec(&mut connection).unwrap();
            }
        });
        let _stop = Stop(&stop);
        meanwhile(cluster);
    });
}

#[test]
fn a_hot_hash_tag_is_named_and_a_skewed_load_evens_out() {
    let mut cluster = start("shards = 3\n");
    cluster.run(&["autopilot", "pause"]);
    while_busy(&mut cluster, &Vec::from_iter((0..9).map(|number| format!("{{tenant}}:{number}"))), |cluster| {
        await_output(cluster, &["status"], &["hash tag {tenant}", "more shards will not help", "uneven-shards"]);
    });

    let is_in_first_shard = |key: &String| pontoon::topology::Slot::of_key(key.as_bytes()).number() < 5000;
    let keys = Vec::from_iter((0..).map(|number| format!("k{number}")).filter(is_in_first_shard).take(60));
    while_busy(&mut cluster, &keys, |cluster| {
        await_output(
            cluster,
            &["autopilot", "plan"],
            &["the autopilot is paused; otherwise", "even s1: ", "-> s2, s3"],
        );
        assert_eq!(json_of(&cluster.run(&["autopilot", "log", "--json"])), Value::Array(Vec::new()));
        cluster.run(&["autopilot", "resume"]);
        await_output(cluster, &["autopilot", "log"], &["even s1: ", "of its share of the data"]);
        // The only data is the script cache, in one shard.
        await_output(
            cluster,
            &["status"],
            &["load; shards have 0% to 300% of their share of the data, which is not worth"],
        );
    });
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn growing_data_gets_a_new_shard_without_an_edit() {
    let mut cluster = start("shards = 1\nmax_shards = 2\nshard_size = '2mb'\n");
    under_load(&mut cluster, |cluster| {
        let mut connection = cluster.connect();
        for number in 0..50 {
            cmd("SET").arg(format!("large:{number}")).arg(vec![b'x'; 100_000]).exec(&mut connection).unwrap();
        }
        await_output(cluster, &["autopilot", "log"], &["grow s2: new shard on ", "`shard_size` is 2"]);
        let leader = cluster.leader("s1");
        cluster.nodes.get_mut(&leader).unwrap().kill();
        cluster.start_node(&leader);
        until_within(PATIENCE, "the new shard is filled", || {
            let shard = cluster.shard("s2");
            if shard["slots"] == 8192 { Ok(()) } else { Err(shard.to_string()) }
        })
        .unwrap_or_else(|error| panic!("{error}"));
    });
    await_output(&cluster, &["status"], &["autopilot: 2 shards", "over 2 shards of at most 2"]);
    cluster.end();
}
