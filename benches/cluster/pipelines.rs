//! Pipelines of mixed reads and writes, compared with another build: three nodes, one shard and a proxy for each.
//!
//! `PONTOON_BEFORE=path/to/pontoon cargo bench --bench cluster -- pipelines`. The two take turns in each of `ROUNDS` (5).

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, binary, binary_before};
use crate::support::compare;

const TURN: Duration = Duration::from_secs(1);

pub fn main() {
    let before = binary_before().expect("PONTOON_BEFORE names the build to compare with");
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let clusters = [(binary(), &dirs[0]), (before, &dirs[1])]
        .map(|(binary, dir)| Cluster::start(binary, dir.path(), &["a"], 3, ["", ""], &[]));
    clusters.iter().for_each(|cluster| cluster.await_health("a"));
    println!("| thousand requests a second: medians (least to most) | this build | before | ratio |");
    println!("| --- | --- | --- | --- |");
    for (what, is_one_key) in [("different keys", false), ("one key", true)] {
        for (clients, pairs) in [(1, 8), (1, 100), (8, 100), (1, 2000)] {
            compare(&format!("SET and GET of {what}, {clients} x {pairs} pairs"), || {
                clusters.each_ref().map(|cluster| {
                    let port = cluster.proxy_port;
                    std::thread::scope(|scope| {
                        let run = |client| scope.spawn(move || rate(port, client, pairs, is_one_key));
                        let threads: Vec<_> = (0..clients).map(run).collect();
                        threads.into_iter().map(|thread| thread.join().expect("no request fails")).sum()
                    })
                })
            });
        }
    }
}

/// Thousands of requests a second, of a client that sends one pipeline after the other.
fn rate(port: u16, client: usize, pairs: usize, is_one_key: bool) -> f64 {
    let pair = |number| match is_one_key {
        true => format!("SET k{client} value\r\nGET k{client}\r\n"),
        false => format!("SET w{client}.{number} value\r\nGET r{client}.{number}\r\n"),
    };
    let pipeline: String = (0..pairs).map(pair).collect();
    let mut connection = BufReader::new(TcpStream::connect(("127.0.0.1", port)).expect("the proxy listens"));
    let (began, mut requests, mut line) = (Instant::now(), 0, String::new());
    while began.elapsed() < TURN {
        connection.get_mut().write_all(pipeline.as_bytes()).expect("the proxy reads");
        // A value takes two lines, and a missing one takes one.
        for _ in 0..pairs * if is_one_key { 3 } else { 2 } {
            line.clear();
            connection.read_line(&mut line).expect("a reply");
            assert!(line.starts_with(['+', '$', 'v']), "{line}");
        }
        requests += 2 * pairs;
    }
    requests as f64 / began.elapsed().as_secs_f64() / 1e3
}
