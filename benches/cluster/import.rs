//! `pontoon import` from a `redis-server` on the same machine: its speed, and what it costs the source's clients.
//!
//! `cargo bench --bench cluster -- import`. Each of `ROUNDS` (3) imports `KEYS` (1,000,000) values of 100 bytes into a new cluster of three nodes with two
//! shards. One client sends the source a `GET` or a `SET` each millisecond, before the import and during it. Then all keys are
//! compared, which is how long the writers of a source without `PSYNC` must pause.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rand::distr::{Alphanumeric, SampleString};

use crate::support::cluster::{Cluster, binary};
use crate::support::processes::{Running, came_about, free_port, listens, wait};

const QUIET: Duration = Duration::from_secs(5);

pub fn main() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let (keys, count) = (number("KEYS", 1_000_000), number("ROUNDS", 3));
    let mut rounds: Vec<[f64; 6]> = (0..count).map(|_| round(keys)).collect();
    println!("| {keys} keys | median (least to most) |\n| --- | --- |");
    let rows = [
        "thousand keys a second",
        "p99 of the source's client before, ms",
        "p99 meanwhile, ms",
        "ratio",
        "a full comparison, s",
        "its peak memory, MiB",
    ];
    for (at, what) in rows.into_iter().enumerate() {
        rounds.sort_by(|one, other| one[at].total_cmp(&other[at]));
        println!("| {what} | {:.2} ({:.2} to {:.2}) |", rounds[count / 2][at], rounds[0][at], rounds[count - 1][at]);
    }
}

fn round(keys: usize) -> [f64; 6] {
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let settings = ["--port", &port.to_string(), "--save", "", "--repl-diskless-sync-delay", "0"];
    let _source = Running::start("", &dir.path().join("source.log"), "redis-server", &settings).expect("redis-server");
    wait("the source", || listens(port));
    let mut theirs = connect(port);
    for first in (0..keys).step_by(1000) {
        let pair = |number| (format!("key:{number}"), Alphanumeric.sample_string(&mut rand::rng(), 100));
        let pairs: Vec<_> = (first..keys.min(first + 1000)).map(pair).collect();
        redis::cmd("MSET").arg(pairs).exec(&mut theirs).expect("the source takes keys");
    }
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b"], 3, ["", ""], &[]);
    ["a", "b"].iter().for_each(|shard| cluster.await_health(shard));
    let ((), before) = with_client(port, || std::thread::sleep(QUIET));
    let (mut ours, from, to) =
        (connect(cluster.proxy_port), format!("redis://127.0.0.1:{port}"), format!("127.0.0.1:{}", cluster.proxy_port));
    let ((took, _importer), meanwhile) = with_client(port, || {
        let began = Instant::now();
        let importer = Running::start("", &dir.path().join("import.log"), &binary(), &["import", &from, "--to", &to])
            .expect("an importer");
        let has_all = || redis::cmd("DBSIZE").query::<usize>(&mut ours).is_ok_and(|size| size >= keys);
        assert!(came_about(Duration::from_secs(600), has_all), "{}", importer.last_words());
        (began.elapsed(), importer)
    });
    let (seconds, peak_mib) = compare(&from, &to);
    [keys as f64 / took.as_secs_f64() / 1e3, before, meanwhile, meanwhile / before, seconds, peak_mib]
}

/// The seconds that a comparison of all keys takes, and its peak memory in MiB.
fn compare(from: &str, to: &str) -> (f64, f64) {
    let (began, mut peak_kib, mut command) = (Instant::now(), 0.0, Command::new(binary()));
    command.args(["import", from, "--to", to, "--compare"]).stdout(Stdio::null()).stderr(Stdio::null());
    let mut comparer = command.spawn().expect("an importer");
    while comparer.try_wait().expect("its status").is_none() {
        let status = std::fs::read_to_string(format!("/proc/{}/status", comparer.id())).unwrap_or_default();
        let peak =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim_end_matches("kB").trim().parse().ok());
        peak_kib = peak.unwrap_or(peak_kib);
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(comparer.wait().expect("its status").success(), "the copy differs");
    (began.elapsed().as_secs_f64(), peak_kib / 1024.0)
}

/// Does something while a client uses the source. Returns the client's p99 too, in milliseconds.
fn with_client<T>(port: u16, work: impl FnOnce() -> T) -> (T, f64) {
    let is_done = std::sync::Arc::new(AtomicBool::new(false));
    let seen = is_done.clone();
    let client = std::thread::spawn(move || {
        let (mut connection, mut times) = (connect(port), Vec::new());
        while !seen.load(Relaxed) {
            let mut command = redis::cmd(["GET", "SET"][times.len() % 2]);
            command.arg(format!("key:{}", times.len() % 1000)).arg((times.len() % 2 == 1).then_some("v".repeat(100)));
            let sent = Instant::now();
            command.exec(&mut connection).expect("the source answers");
            times.push(sent.elapsed());
            std::thread::sleep(Duration::from_millis(1));
        }
        times.sort_unstable();
        times[times.len() * 99 / 100].as_secs_f64() * 1e3
    });
    let result = work();
    is_done.store(true, Relaxed);
    (result, client.join().expect("the client is answered"))
}

fn connect(port: u16) -> redis::Connection {
    redis::Client::open(format!("redis://127.0.0.1:{port}"))
        .and_then(|client| client.get_connection())
        .expect("a connection")
}
