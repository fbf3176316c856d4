//! Compares the resident memory of a node and redis-server right after loading the same keys, and measures the node's
//! recovery time after `kill -9`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use pontoon::protocol::resp::request::write_array;

use super::Plan;
use super::machine::Cores;
use super::proxies::{DIRECT, redis};
use super::results::{Results, Wanted};
use super::store_part::VALUE_BYTES;
use super::stores::{BEFORE, PONTOON, Store};
use crate::support::cluster::binary_before;
use crate::support::processes::{Running, came_about, free_port, listens, redis_says, wait};

const PIPELINE: u64 = 1000;
const MIB: f64 = (1 << 20) as f64;
const RESTART_PATIENCE: Duration = Duration::from_secs(300);

pub fn run(plan: &Plan, cores: &Cores, dir: &Path, results: &mut Results) -> Result<(), String> {
    let keys = plan.large_keys;
    for (prefix, place) in [("key:", "all slots"), ("{k}:", "one slot")] {
        let [memory, cpu, restart] = ["resident memory", "processor time of the busiest node", "restart to serving"]
            .map(|what| format!("{what}, {keys} keys in {place}"));
        for _ in 0..plan.rounds {
            let port = free_port();
            let redis = redis(dir, &cores.one, port)?;
            wait("redis-server", || listens(port));
            fill(port, prefix, keys).map_err(|error| error.to_string())?;
            results.add_amount(&memory, DIRECT, "MiB", redis.memory_bytes() as f64 / MIB);
            drop(redis);
            for name in [PONTOON].into_iter().chain(binary_before().map(|_| BEFORE)) {
                let own = tempfile::tempdir_in(dir).map_err(|error| error.to_string())?;
                let mut store = Store::start(name, own.path(), cores, &[])?;
                fill(store.proxy_port().expect("a Pontoon"), prefix, keys).map_err(|error| error.to_string())?;
                let largest = store.nodes().iter().map(Running::memory_bytes).max().unwrap_or(0);
                results.add_amount(&memory, name, "MiB", largest as f64 / MIB);
                let busiest = store.nodes().iter().map(Running::cpu).max().unwrap_or_default();
                results.add_amount(&cpu, name, "s", busiest.as_secs_f64());
                let took = restart_follower(&mut store, &key(prefix, keys - 1))?;
                results.add_amount(&restart, name, "s", took.as_secs_f64());
            }
        }
        let ratio = results.ratio([&memory, PONTOON], [&memory, DIRECT], |sample| sample.amount);
        results.floor(&memory, Wanted::AtMost(1.2), ratio, " times redis-server's");
        let longest = results.most(&restart, PONTOON, |sample| sample.amount);
        results.floor(&restart, Wanted::AtMost(10.0), longest, " s");
    }
    Ok(())
}

/// Of 16 bytes.
fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:012}")
}

fn fill(port: u16, prefix: &str, keys: u64) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    for first in (0..keys).step_by(PIPELINE as usize) {
        let (mut requests, mut wanted) = (Vec::new(), Vec::new());
        for number in first..keys.min(first + PIPELINE) {
            write_array(&mut requests, [b"SET", key(prefix, number).as_bytes(), &[b'v'; VALUE_BYTES]].into_iter());
            wanted.extend_from_slice(b"+OK\r\n");
        }
        stream.write_all(&requests)?;
        let mut replies = vec![0; wanted.len()];
        stream.read_exact(&mut replies)?;
        if replies != wanted {
            let text = String::from_utf8_lossy(&replies);
            return Err(std::io::Error::other(text.lines().find(|line| *line != "+OK").unwrap_or_default()));
        }
    }
    Ok(())
}

/// The time from its start until it answers with the key that was written last.
fn restart_follower(store: &mut Store, last_key: &str) -> Result<Duration, String> {
    let node = (store.leader()? + 1) % 3;
    store.shoot(node);
    wait("the end of the node", || !listens(store.port(node)));
    let began = Instant::now();
    store.restart(node);
    let serves = || redis_says(store.port(node), &["exists", last_key]) == "1\n";
    came_about(RESTART_PATIENCE, serves).then(|| began.elapsed()).ok_or_else(|| store.nodes()[node].last_words())
}
