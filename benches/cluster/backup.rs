//! The speed of `pontoon backup`, `--check` and `pontoon restore` with a directory on the same machine, and the size of the backup.
//!
//! `cargo bench --bench backup`. A cluster of three nodes with two shards holds `KEYS` (2,000,000) JSON values of about 200 bytes. Each of
//! `ROUNDS` (3) backs it up without a rate limit, checks the backup, and restores it into three new nodes: once plain, and once encrypted.

#![allow(clippy::disallowed_methods, reason = "a measurement lives in real time and on a real disk")]

#[path = "../support/mod.rs"]
mod support;

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use support::cluster::{Cluster, binary};
use support::processes::{Running, free_ports, listens, wait};

const ROWS: [&str; 4] = ["backup, MB/s", "check, MB/s", "restore, MB/s", "stored size, % of the snapshots"];

fn main() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (keys, count) = (number("KEYS", 2_000_000), number("ROUNDS", 3));
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b"], 3, ["", ""], &[]);
    fill(&cluster, keys);
    let key = dir.path().join("backup.key");
    std::fs::write(&key, Alphanumeric.sample_string(&mut rand::rng(), 64)).expect("a file");
    println!("| {keys} keys | median (least to most) |\n| --- | --- |");
    for (kind, flags) in [("plain", &[][..]), ("encrypted", &["--key-file", key.to_str().expect("UTF-8")])] {
        let mut rounds: Vec<[f64; 4]> = (0..count).map(|_| round(&cluster, keys, flags)).collect();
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
    ["a", "b"].iter().for_each(|shard| cluster.await_health(shard));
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
    ["a", "b"].iter().for_each(|shard| cluster.await_health(shard));
}

fn round(cluster: &Cluster, keys: usize, flags: &[&str]) -> [f64; 4] {
    let dir = tempfile::tempdir().expect("a directory");
    let (place, old, new) = (dir.path().join("backup"), cluster.file(), dir.path().join("shards.toml"));
    let url = place.to_str().expect("UTF-8");
    let (made, backup) = timed(&[&["backup", url, "--bytes-per-second", "100gb"], flags].concat(), &old);
    let (_, check) = timed(&[&["backup", url, "--check"], flags].concat(), &old);

    let (mut text, ports) = (std::fs::read_to_string(&old).expect("a file"), free_ports(3));
    for (before, port) in cluster.node_ports.iter().zip(&ports) {
        text = text.replace(&format!(":{before}\""), &format!(":{port}\""));
    }
    std::fs::write(&new, text).expect("a file");
    let _nodes = ["n1", "n2", "n3"].map(|name| {
        let args = ["node", "--config", "shards.toml", "--name", name, "--data", name];
        Running::start("", &dir.path().join(format!("{name}.log")), &binary(), &args).expect("a node")
    });
    wait("the new nodes", || ports.iter().all(|port| listens(*port)));
    let (restored, restore) = timed(&[&["restore", url], flags].concat(), &new);
    assert_eq!(restored["keys"], keys);

    let files = std::fs::read_dir(&place).expect("the backup");
    let stored: u64 = files.map(|file| file.and_then(|file| file.metadata()).expect("a file").len()).sum();
    let bytes = made["bytes"].as_f64().expect("the size of the full copy");
    [bytes / 1e6 / backup, bytes / 1e6 / check, bytes / 1e6 / restore, 100.0 * stored as f64 / bytes]
}

/// Runs a command, and returns its result and the seconds that it took.
fn timed(args: &[&str], file: &Path) -> (Value, f64) {
    let began = Instant::now();
    let output = Command::new(binary()).args(args).args(["--json", "--config"]).arg(file).output().expect("pontoon");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    (serde_json::from_slice(&output.stdout).expect("JSON"), began.elapsed().as_secs_f64())
}
