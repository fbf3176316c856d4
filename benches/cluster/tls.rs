//! The cost of TLS compared with `redis-server`: CPU time per `GET`, under `redis-benchmark`.
//!
//! `cargo bench --bench cluster -- tls`. `REQUESTS` (100,000; times 10 with a pipeline) and `ROUNDS` (5) set the length.

use std::process::Command;
use std::time::Duration;

use crate::certificates;
use crate::support::cluster::{Cluster, binary};
use crate::support::processes::{Running, free_port, listens, wait};

const CONNECTIONS: u32 = 50;

pub fn main() {
    let (authority, dir) = (certificates::Authority::new(), tempfile::tempdir().expect("a directory"));
    let keys = authority.issue("server", 90).display().to_string();
    let start = |name: &str, program: &str, line: String, port: u16| {
        let args: Vec<&str> = line.split(' ').collect();
        let process = Running::start("", &dir.path().join(name), program, &args).expect("it is installed");
        wait(name, || listens(port));
        process
    };
    println!("| microseconds for a request: median (least to most) | pipeline 1 | pipeline 32 |\n| --- | --- | --- |");

    let (plain, tls) = (free_port(), free_port());
    let files = format!("--tls-cert-file {keys}/tls.crt --tls-key-file {keys}/tls.key --tls-auth-clients no");
    let redis =
        start("redis", "redis-server", format!("--bind 127.0.0.1 --port {plain} --tls-port {tls} {files}"), tls);
    measure(plain, false, &[("redis-server, plain", &|| redis.cpu())]);
    measure(tls, true, &[("redis-server, TLS", &|| redis.cpu())]);

    let (cluster, port) = (Cluster::start(binary(), dir.path(), &["a"], 3, ["", ""], &[]), free_port());
    let proxy =
        start("tls-proxy", &binary(), format!("proxy --workers 1 --listen 127.0.0.1:{port} --tls {keys}"), port);
    let (proxy, nodes) = (|| proxy.cpu(), || cluster.nodes.iter().map(Running::cpu).sum());
    measure(port, false, &[("proxy, plain", &proxy), ("three nodes, plain", &nodes)]);
    measure(port, true, &[("proxy, TLS", &proxy)]);
    Command::new(binary()).arg("secret").current_dir(&dir).output().expect("pontoon is built");
    wait("secured links", || cluster.status().is_some_and(|status| status["tls"]["links_secured"] == 12));
    measure(port, true, &[("proxy, TLS and secured links", &proxy), ("three nodes, secured links", &nodes)]);
}

/// Prints a row for each of the CPU times.
fn measure(port: u16, is_tls: bool, times: &[(&str, &dyn Fn() -> Duration)]) {
    let number = |name, default: u32| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let run = |load: String| {
        let line =
            format!("-q -p {port} -c {CONNECTIONS} -d 100 {load}{}", if is_tls { " --tls --insecure" } else { "" });
        let output = Command::new("redis-benchmark").args(line.split(' ')).output().expect("redis-benchmark is needed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    run("-t set -n 100".to_owned());
    let mut rows: Vec<String> = times.iter().map(|(name, _)| format!("| {name} |")).collect();
    for (pipeline, factor) in [(1, 1), (32, 10)] {
        let (requests, mut costs) = (number("REQUESTS", 100_000) * factor, vec![Vec::new(); times.len()]);
        for _ in 0..number("ROUNDS", 5) {
            // The short run has the handshakes alone, which are taken off.
            let [short, long] = [0, requests].map(|count| {
                let before: Vec<Duration> = times.iter().map(|(_, time)| time()).collect();
                run(format!("-t get -n {} -P {pipeline}", count + CONNECTIONS * pipeline));
                times.iter().zip(before).map(|((_, time), before)| time() - before).collect::<Vec<_>>()
            });
            for ((long, short), costs) in long.into_iter().zip(short).zip(&mut costs) {
                costs.push(long.saturating_sub(short).as_secs_f64() * 1e6 / f64::from(requests));
            }
        }
        for (row, mut costs) in rows.iter_mut().zip(costs) {
            costs.sort_by(f64::total_cmp);
            *row += &format!(" {:.2} ({:.2} to {:.2}) |", costs[costs.len() / 2], costs[0], costs[costs.len() - 1]);
        }
    }
    println!("{}", rows.join("\n"));
}
