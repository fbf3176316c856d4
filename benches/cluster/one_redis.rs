//! A replicated shard behind a proxy, compared with one `redis-server` that syncs every write.
//!
//! `cargo bench --bench cluster -- one-redis` fails if a ratio misses its floor. The three nodes, or Redis, share the first CPU. The proxy
//! and `redis-benchmark` share the second. The two systems alternate in each of `ROUNDS` (5).

use std::process::{Command, ExitCode};

use crate::support::cluster::{Cluster, binary};
use crate::support::processes::{Running, free_port, redis_says, wait};
use crate::support::table::{Table, Target, alternate};

pub const CPUS: [&str; 2] = ["0", "1"];
const KEYS: &str = "100000";

/// Requests per second of 64 clients, with values of 100 bytes and random keys among `keys`.
pub fn rate(port: u16, command: &str, depth: u32, requests: u32, keys: &str) -> f64 {
    let [port, depth, requests] = [port.into(), depth, requests].map(|number| number.to_string());
    let mut benchmark = Command::new("taskset");
    benchmark.args(["-c", CPUS[1], "redis-benchmark", "--csv", "-c", "64", "-d", "100", "-r", keys]);
    let output = benchmark.args(["-p", &port, "-t", command, "-P", &depth, "-n", &requests]).output();
    let text = String::from_utf8(output.expect("taskset is installed").stdout).expect("it prints text");
    let rate = text.lines().last().and_then(|row| row.split(',').nth(1)?.trim_matches('"').parse().ok());
    rate.unwrap_or_else(|| panic!("redis-benchmark printed no rate: {text}"))
}

pub fn main() -> ExitCode {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a"], 3, CPUS, &[]);
    cluster.await_health("a");
    let redis_port = free_port();
    let port = redis_port.to_string();
    let args = ["--port", &port, "--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "always"];
    let _redis = Running::start(CPUS[0], &dir.path().join("redis.log"), "redis-server", &args)
        .expect("redis-server is installed");
    wait("Redis", || redis_says(redis_port, &["ping"]).contains("PONG"));
    let ports = [cluster.proxy_port, redis_port];
    // Nearly every key exists after this.
    alternate(0, &ports, |port| rate(*port, "set", 32, 500_000, KEYS));
    let mut table = Table::new(std::env::var("ROUNDS").map_or(5, |text| text.parse().expect("a number")));
    for (name, command, depth, requests, target) in [
        ("strong GETs/s, pipeline 32", "get", 32, 1_000_000, Target { goal: 1.0, floor: 0.7 }),
        ("durable SETs/s, pipeline 32", "set", 32, 400_000, Target { goal: 1.0, floor: 0.75 }),
        ("strong GETs/s, pipeline 1", "get", 1, 80_000, Target { goal: 0.7, floor: 0.55 }),
        ("durable SETs/s, pipeline 1", "set", 1, 50_000, Target { goal: 0.7, floor: 0.55 }),
    ] {
        for round in 0..table.rounds() {
            table.add(name, target, alternate(round, &ports, |port| rate(*port, command, depth, requests, KEYS)));
        }
        table.print_rows();
    }
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
