//! Compares `PUBLISH` to 100 subscribers on two proxies with `redis-server`, and `XADD` with `RPUSH`.
//!
//! `cargo bench --bench cluster -- messages`. The two alternate in each of `ROUNDS` (5), on the same CPUs as the load.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use pontoon::net::readiness::Readiness;

use crate::support::cluster::{Cluster, binary};
use crate::support::compare;
use crate::support::processes::{Running, free_port, listens, wait};

const SUBSCRIBERS: usize = 100;
const BODY: &str = "0123456789012345678901234567890123456789012345678901234567890123";
const WRITES: usize = 30_000;

pub fn main() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = |log: &str, program: &str, line: &str| {
        let port = free_port();
        let line = format!("{line}{port}");
        let process = Running::start("", &dir.path().join(log), program, &Vec::from_iter(line.split(' ')));
        wait(log, || listens(port));
        (process.expect("it is installed"), port)
    };
    let cluster = Cluster::start(binary(), dir.path(), &["a"], 3, ["", ""], &[]);
    let (_proxy, second) = start("second", &binary(), "proxy --workers 1 --listen 127.0.0.1:");
    let (_redis, redis) = start("redis", "redis-server", "--bind 127.0.0.1 --port ");
    println!("| medians (least to most) | first | second | ratio |\n| --- | --- | --- | --- |");
    for (publishers, messages) in [(1, 1_000), (50, 20_000)] {
        compare(&format!("thousand deliveries a second, {publishers} publishing: Pontoon, redis-server"), || {
            [[cluster.proxy_port, second], [redis; 2]].map(|ports| deliveries(ports, publishers, messages) / 1e3)
        });
    }
    let cpu = || cluster.nodes.iter().chain([&cluster.proxy]).map(Running::cpu).sum::<Duration>();
    compare("microseconds of proxy and three nodes, 64 clients: XADD, RPUSH", || {
        ["XADD stream * field", "RPUSH list"].map(|request| {
            let before = cpu();
            load(cluster.proxy_port, 64, WRITES, request);
            (cpu() - before).as_secs_f64() * 1e6 / WRITES as f64
        })
    });
}

fn load(port: u16, clients: usize, requests: usize, request: &str) {
    let line = format!("-q -p {port} -c {clients} -n {requests} {request} {BODY}");
    let status = Command::new("redis-benchmark").args(line.split(' ')).stdout(Stdio::null()).status();
    assert!(status.expect("redis-benchmark is needed").success());
}

/// Deliveries a second, until the last subscriber has the last message.
fn deliveries(ports: [u16; 2], publishers: usize, messages: usize) -> f64 {
    let (mut readiness, mut buffer) = (Readiness::new().expect("a descriptor"), vec![0; 1 << 20]);
    let subscribe = |number: usize| -> std::io::Result<TcpStream> {
        let mut socket = TcpStream::connect(("127.0.0.1", ports[number % 2]))?;
        socket.write_all(b"SUBSCRIBE c\r\n")?;
        socket.read_exact(&mut [0; b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n".len()])?;
        socket.set_nonblocking(true)?;
        readiness.watch(&socket, number as u64).map(|()| socket)
    };
    let sockets = (0..SUBSCRIBERS).map(subscribe).collect::<Result<Vec<_>, _>>().expect("they subscribe");
    let mut missing_bytes =
        SUBSCRIBERS * messages * format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$64\r\n{BODY}\r\n").len();
    std::thread::scope(|scope| {
        let started = Instant::now();
        scope.spawn(|| load(ports[0], publishers, messages, "PUBLISH c"));
        while missing_bytes > 0 {
            assert!(started.elapsed() < Duration::from_secs(120), "{missing_bytes} bytes of messages did not come");
            for at in 0..readiness.wait(Duration::from_secs(1)).expect("sockets can be waited for") {
                let mut count = buffer.len();
                while count == buffer.len() {
                    count = (&sockets[readiness.ready(at).token as usize]).read(&mut buffer).unwrap_or(0);
                    missing_bytes -= count;
                }
            }
        }
        (SUBSCRIBERS * messages) as f64 / started.elapsed().as_secs_f64()
    })
}
