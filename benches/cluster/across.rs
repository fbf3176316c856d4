//! Compares a transaction over two shards with a durable `SET`, on three nodes that host both shards, and one proxy.
//!
//! `cargo bench --bench across`. The two alternate in each of `ROUNDS` (5), on the same CPUs as the load.

#![allow(clippy::disallowed_methods, reason = "a measurement lives in real time and on a real disk")]

#[path = "../support/mod.rs"]
mod support;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use pontoon::topology::Slot;
use support::cluster::{Cluster, binary};
use support::compare;

const TURN: Duration = Duration::from_secs(1);

/// What a client sends again and again, and the reply.
type Exchange = (String, &'static str);

fn main() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b"], 3, ["", ""], &[]);
    ["a", "b"].iter().for_each(|shard| cluster.await_health(shard));
    let keys = (0..).map(|number| format!("key{number}"));
    let of_half = |half| keys.clone().filter(move |key| Slot::of_key(key.as_bytes()).number() / 8192 == half);
    // Each shard coordinates half of them.
    let pairs = of_half(0).zip(of_half(1)).enumerate().map(|(at, (a, b))| if at % 2 == 0 { (a, b) } else { (b, a) });
    let exchanges = pairs.take(64).map(|(a, b)| {
        let both = format!("MULTI\r\nSET {a} 1\r\nSET {b} 1\r\nEXEC\r\n");
        ((both, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n"), (format!("SET {a} 1\r\n"), "+OK\r\n"))
    });
    let (transactions, sets): (Vec<Exchange>, Vec<Exchange>) = exchanges.unzip();
    println!("| medians (least to most) | transaction | SET | ratio |\n| --- | --- | --- | --- |");
    compare("milliseconds of one client", || {
        [&transactions[0], &sets[0]].map(|exchange| {
            let mut times = repeat(cluster.proxy_port, exchange);
            times.sort_unstable();
            times[times.len() / 2].as_secs_f64() * 1e3
        })
    });
    compare("thousand a second, 64 clients that share no slot", || {
        [&transactions, &sets].map(|exchanges| {
            std::thread::scope(|scope| {
                let port = cluster.proxy_port;
                let clients: Vec<_> = exchanges.iter().map(|it| scope.spawn(move || repeat(port, it).len())).collect();
                let count: usize = clients.into_iter().map(|client| client.join().expect("it is answered")).sum();
                count as f64 / TURN.as_secs_f64() / 1e3
            })
        })
    });
}

/// How long each exchange of one turn took.
fn repeat(port: u16, (request, expected): &Exchange) -> Vec<Duration> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the proxy listens");
    let (began, mut reply, mut times) = (Instant::now(), vec![0; expected.len()], Vec::new());
    while began.elapsed() < TURN {
        let sent = Instant::now();
        socket.write_all(request.as_bytes()).and_then(|()| socket.read_exact(&mut reply)).expect("a reply");
        assert_eq!(String::from_utf8_lossy(&reply), *expected);
        times.push(sent.elapsed());
    }
    times
}
