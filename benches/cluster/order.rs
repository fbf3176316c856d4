//! What order across shards costs, and what batches gain: eight shards on three nodes, and one proxy.
//!
//! `cargo bench --bench cluster -- order` fails if a ratio misses its floor. The two sides of each ratio alternate in each of `ROUNDS` (5).

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use pontoon::protocol::resp::request::request_of;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::cluster::{Cluster, binary};
use crate::support::table::{Table, Target, alternate};

const SHARDS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const TURN: Duration = Duration::from_secs(1);
/// How many operations a client prepares, and then repeats.
const PREPARED: usize = 2000;

#[derive(Clone, Copy)]
struct Load {
    /// The first command of each connection.
    setup: &'static str,
    /// The commands of one operation, with `?` and `!` for two random numbers, and the lines of their replies.
    operation: (&'static str, usize),
    clients: u64,
    depth: usize,
    /// Whether each reply is followed by a request at once, as when callers share a connection.
    is_shared: bool,
}

fn encode(commands: &str) -> Vec<u8> {
    commands.split("; ").flat_map(|line| request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)))).collect()
}

impl Load {
    /// Operations per second.
    fn rate(&self, port: u16) -> f64 {
        let start = std::sync::Barrier::new(self.clients as usize);
        std::thread::scope(|scope| {
            let start = &start;
            let threads =
                Vec::from_iter((0..self.clients).map(|seed| scope.spawn(move || self.run(port, seed, start))));
            threads.into_iter().map(|thread| thread.join().expect("no request fails")).sum()
        })
    }

    fn run(&self, port: u16, seed: u64, start: &std::sync::Barrier) -> f64 {
        let (commands, lines) = self.operation;
        let mut random = StdRng::seed_from_u64(seed);
        let mut number = || random.random_range(0..100_000).to_string();
        let prepared =
            Vec::from_iter((0..PREPARED).map(|_| encode(&commands.replace('?', &number()).replace('!', &number()))));
        let mut operations = prepared.iter().map(Vec::as_slice).cycle();
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("the proxy listens");
        socket.set_nodelay(true).expect("a socket option");
        let mut replies = BufReader::new(&socket);
        let mut line = String::new();
        let mut exchange = |request: &[u8], lines: usize| {
            (&socket).write_all(request).expect("the proxy reads");
            for _ in 0..lines {
                line.clear();
                assert!(replies.read_line(&mut line).expect("a reply") > 0 && !line.starts_with('-'), "{line}");
            }
        };
        let mut next = |count| Vec::from_iter(operations.by_ref().take(count)).concat();
        exchange(&encode(self.setup), 1);
        start.wait();
        let began = Instant::now();
        let step = if self.is_shared { 1 } else { self.depth };
        let mut sent = self.depth - step;
        exchange(&next(sent), 0);
        while began.elapsed() < TURN {
            exchange(&next(step), step * lines);
            sent += step;
        }
        exchange(&[], (self.depth - step) * lines);
        sent as f64 / began.elapsed().as_secs_f64()
    }
}

pub fn main() -> ExitCode {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &SHARDS, 3, ["", ""], &[]);
    SHARDS.iter().for_each(|shard| cluster.await_health(shard));
    let mut table = Table::new(std::env::var("ROUNDS").map_or(5, |text| text.parse().expect("a number")));
    let mut row = |name: &str, target: Target, loads: [Load; 2]| {
        for round in 0..table.rounds() {
            table.add(name, target, alternate(round, &loads, |load| load.rate(cluster.proxy_port)));
        }
        table.print_rows();
    };
    let to_unordered = |load: Load| [load, Load { setup: "CLIENT ORDER 1", ..load }];
    let sets = Load { setup: "PING", operation: ("SET key:? value", 1), clients: 1, depth: 1000, is_shared: false };
    let fan_out = Load { operation: ("LPUSH feed:? post; LTRIM feed:? 0 9", 2), ..sets };
    let free = Target { goal: 1.0, floor: 0.9 };
    row("64 clients at pipeline 32, to order 1", free, to_unordered(Load { clients: 64, depth: 32, ..sets }));
    row("a bulk load, to order 1", free, to_unordered(Load { depth: 10_000, ..sets }));
    row("a fan-out to 1,000 keys, to order 1", free, to_unordered(fan_out));
    row("64 callers on one connection, to order 1", free, to_unordered(Load { depth: 64, is_shared: true, ..sets }));

    let batched = Target { goal: 0.3, floor: 0.1 };
    let jobs = Load { operation: ("MULTI; SADD queues mail; LPUSH queue:mail ?; EXEC", 6), ..sets };
    let [first, second] = ["queues", "queue:mail"].map(|key| pontoon::topology::Slot::of_key(key.as_bytes()).index());
    assert_ne!(first / 2048, second / 2048, "the keys are in different shards");
    row("1,000 cross-shard MULTIs, to a whole database", batched, [jobs, Load { setup: "SELECT 1", ..jobs }]);
    let random = Load { operation: ("MULTI; INCR count:?; INCR count:!; EXEC", 6), clients: 64, depth: 32, ..sets };
    // A connection command ends a batch.
    let apart =
        Load { setup: "CLIENT ORDER 1", operation: ("MULTI; INCR count:?; INCR count:!; EXEC; PING", 7), ..random };
    row("64 clients with 32 random MULTIs, to no batches", Target { goal: 1.2, floor: 0.85 }, [random, apart]);
    row("the fan-out at all, to order 1", batched, to_unordered(Load { setup: "CLIENT ORDER all", ..fan_out }));
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
