//! The speed of `pontoon backup`, `--check` and `pontoon restore` with a directory on the same machine, and the size of the backup.
//!
//! `cargo bench --bench cluster -- backup`. A cluster of three nodes with two shards holds `KEYS` (500,000) JSON values of about 200 bytes. Each of
//! `ROUNDS` (3) backs it up without a rate limit, checks the backup, restores it into three new nodes, and follows a rewrite of all
//! keys: once plain, and once encrypted. Following cannot be faster than the cluster's writes, so its cost in CPU time is shown too.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::support::cluster::{Cluster, binary};
use crate::support::processes::{Running, free_ports, listens, wait};

const ROWS: [&str; 6] = [
    "full copy, MB/s",
    "following, MB/s",
    "following, MB per CPU second",
    "check, MB/s",
    "restore, MB/s",
    "stored size, % of the snapshots",
];

pub fn main() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (keys, count) = (number("KEYS", 500_000), number("ROUNDS", 3));
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b"], 3, ["", ""], &[]);
    let await_health = || ["a", "b"].iter().for_each(|shard| cluster.await_health(shard));
    await_health();
    fill(&cluster, keys);
    await_health();
    let key = dir.path().join("backup.key");
    std::fs::write(&key, Alphanumeric.sample_string(&mut rand::rng(), 64)).expect("a file");
    println!("| {keys} keys | median (least to most) |\n| --- | --- |");
    for (kind, flags) in [("plain", &[][..]), ("encrypted", &["--key-file", key.to_str().expect("UTF-8")])] {
        let mut rounds: Vec<[f64; 6]> = (0..count).map(|_| round(&cluster, keys, flags)).collect();
        for (at, what) in ROWS.into_iter().enumerate() {
            rounds.sort_by(|one, other| one[at].total_cmp(&other[at]));
            let [median, least, most] = [count / 2, 0, count - 1].map(|round| rounds[round][at]);
            println!("| {kind}: {what} | {median:.0} ({least:.0} to {most:.0}) |");
        }
    }
}

fn fill(cluster: &Cluster, keys: usize) {
    let client = redis::Client::open(format!("redis://127.0.0.1:{}", cluster.proxy_port));
    let mut connection = client.and_then(|client| client.get_connection()).expect("a connection");
    let mut random = StdRng::seed_from_u64(1);
    for first in (0..keys).step_by(1000) {
        let mut sets = redis::pipe();
        for number in first..keys.min(first + 1000) {
            let [name, token] = [10, 32].map(|length| Alphanumeric.sample_string(&mut random, length));
            let seen = random.random_range(1_700_000_000..1_800_000_000);
            let value = format!(
                r#"{{"id":{number},"name":"{name}","email":"{name}@example.com","token":"{token}","last_seen":{seen},"roles":["reader","writer"],"locale":"en-GB","active":true}}"#
            );
            sets.set(format!("session:{number}"), value).ignore();
        }
        sets.exec(&mut connection).expect("the cluster takes keys");
    }
}

fn round(cluster: &Cluster, keys: usize, flags: &[&str]) -> [f64; 6] {
    let dir = tempfile::tempdir().expect("a directory");
    let (old, new) = (cluster.file(), dir.path().join("shards.toml"));
    // Every round uses one destination, because the cluster records only a few.
    let place = old.with_file_name("backup");
    let url = place.to_str().expect("UTF-8");
    let (made, backup) = timed(&[&["backup", url, "--bytes-per-second", "100gb"], flags].concat(), &old);
    let (_, check) = timed(&[&["backup", url, "--check"], flags].concat(), &old);

    let (mut text, ports) = (std::fs::read_to_string(&old).expect("a file"), free_ports(3));
    for (before, port) in cluster.node_ports.iter().zip(&ports) {
        text = text.replace(&format!(":{before}\""), &format!(":{port}\""));
    }
    std::fs::write(&new, text).expect("a file");
    let nodes = ["n1", "n2", "n3"].map(|name| {
        let args = ["node", "--config", "shards.toml", "--name", name, "--data", name];
        Running::start("", &dir.path().join(format!("{name}.log")), &binary(), &args).expect("a node")
    });
    wait("the new nodes", || ports.iter().all(|port| listens(*port)));
    let (restored, restore) = timed(&[&["restore", url], flags].concat(), &new);
    assert_eq!(restored["keys"], keys);
    drop(nodes);

    let files = std::fs::read_dir(&place).expect("the backup");
    let stored: u64 = files.map(|file| file.and_then(|file| file.metadata()).expect("a file").len()).sum();
    let bytes = made["bytes"].as_f64().expect("the size of the full copy");
    let (following, cpu) = follow(cluster, keys, &[&["backup", url], flags].concat(), &dir.path().join("backup.log"));
    std::fs::remove_dir_all(&place).expect("the backup");
    let speed = |seconds: f64| bytes / 1e6 / seconds;
    [speed(backup), speed(following), speed(cpu), speed(check), speed(restore), 100.0 * stored as f64 / bytes]
}

/// Rewrites all keys under a continuous backup. Returns the seconds until the last write can be restored, and the backup's CPU seconds.
fn follow(cluster: &Cluster, keys: usize, args: &[&str], log: &Path) -> (f64, f64) {
    let file = cluster.file();
    let file = file.to_str().expect("UTF-8");
    let args = [args, &["--follow", "--every", "200ms", "--bytes-per-second", "100gb", "--config", file]].concat();
    let backup = Running::start("", log, &binary(), &args).expect("a backup");
    let catch_up = || {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() as u64;
        wait("a backup of the present", || {
            std::thread::sleep(Duration::from_millis(50));
            let output = Command::new(binary()).args(["status", "--json", "--config", file]).output().expect("pontoon");
            let status: Value = serde_json::from_slice(&output.stdout).expect("JSON");
            status["backup"]["until_ms"].as_u64() >= Some(now_ms)
        });
    };
    catch_up();
    let (began, cpu) = (Instant::now(), backup.cpu());
    fill(cluster, keys);
    catch_up();
    (began.elapsed().as_secs_f64(), backup.cpu().saturating_sub(cpu).as_secs_f64())
}

/// Runs a command, and returns its result and the seconds that it took.
fn timed(args: &[&str], file: &Path) -> (Value, f64) {
    let began = Instant::now();
    let output = Command::new(binary()).args(args).args(["--json", "--config"]).arg(file).output().expect("pontoon");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    (serde_json::from_slice(&output.stdout).expect("JSON"), began.elapsed().as_secs_f64())
}
