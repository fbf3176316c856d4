//! What order and atomicity across shards cost, and what batches gain: three nodes, and one proxy.
//!
//! `cargo bench --bench cluster -- order [SHARDS...] [WORD...]` measures 2, 8 and 64 shards, or only the rows that contain a word. It fails
//! if a ratio misses its floor. The two sides of each ratio alternate in each of `ROUNDS` (5).

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use pontoon::protocol::resp::request::request_of;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::cluster::{Cluster, binary};
use crate::support::parts::arguments;
use crate::support::table::{Table, Target, alternate};

const KEYS: u64 = 100_000;
const TURN: Duration = Duration::from_secs(1);
/// How many operations a client prepares, and then repeats.
const PREPARED: usize = 2000;

#[derive(Clone, Copy)]
struct Load {
    /// The first command of each connection.
    setup: &'static str,
    /// The commands of one operation, and the lines of their replies. Each `#` is a random number, each `%` one with a Zipf distribution,
    /// and all `?` are the same one. `$` is a value of 100 bytes.
    operation: (&'static str, usize),
    clients: u64,
    depth: usize,
    /// Whether each reply is followed by a request at once, as when callers share a connection.
    is_shared: bool,
    /// How long a connection rests before each pipeline.
    rest: Duration,
}

fn encode(commands: &str) -> Vec<u8> {
    commands.split("; ").flat_map(|line| request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes)))).collect()
}

fn fill_in(commands: &str, random: &mut StdRng) -> String {
    let shared = random.random_range(0..KEYS);
    let mut expand = |c| match c {
        '?' => shared.to_string(),
        '#' => random.random_range(0..KEYS).to_string(),
        '%' => ((KEYS as f64).powf(random.random()) as u64 - 1).to_string(),
        '$' => "v".repeat(100),
        c => c.to_string(),
    };
    commands.chars().map(&mut expand).collect()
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
        let prepared = Vec::from_iter((0..PREPARED).map(|_| encode(&fill_in(commands, &mut random))));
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
            std::thread::sleep(self.rest);
            exchange(&next(step), step * lines);
            sent += step;
        }
        exchange(&[], (self.depth - step) * lines);
        sent as f64 / began.elapsed().as_secs_f64()
    }
}

const SETS: Load = Load {
    setup: "PING",
    operation: ("SET key:# $", 1),
    clients: 64,
    depth: 32,
    is_shared: false,
    rest: Duration::ZERO,
};
const GETS: Load = Load { operation: ("GET key:#", 2), ..SETS };
const MIX: (&str, usize) = (
    "GET key:#; GET key:#; GET key:#; GET key:#; SET key:# $; GET key:#; GET key:#; GET key:#; GET key:#; GET key:#",
    19,
);
const MGET: &str = "MGET key:# key:# key:# key:# key:# key:# key:# key:# key:# key:#";
const MSET: &str = "MSET key:# $ key:# $ key:# $ key:# $ key:# $ key:# $ key:# $ key:# $ key:# $ key:# $";

const INDEX: &str = "FT.CREATE docs PREFIX 1 doc: SCHEMA f TAG";

/// A ratio of two loads. A further one may run concurrently with each.
struct Row {
    name: &'static str,
    target: Target,
    loads: [Load; 2],
    beside: Option<[Load; 2]>,
}

/// A load with the default order limit, and with limit 4.
const fn at_both_limits(load: Load) -> [Load; 2] {
    [load, Load { setup: "CLIENT ORDER 4", ..load }]
}

const fn row(name: &'static str, (goal, floor): (f64, f64), load: Load) -> Row {
    Row { name, target: Target { goal, floor }, loads: at_both_limits(load), beside: None }
}

/// They need [`INDEX`].
fn rows_over_all_keys() -> Vec<Row> {
    let load = |commands, lines, clients| Load { operation: (commands, lines), clients, depth: 1, ..SETS };
    let (keys, count) = (load("KEYS none*", 1, 1), load("DBSIZE", 1, 16));
    let search = load("FT.SEARCH docs @f:{none} LIMIT 0 0", 2, 16);
    let unrelated = load("MULTI; SET key:# $; SET key:# $; EXEC", 6, 16);
    let related = load("MULTI; HSET doc:# f x; HSET doc:# f y; EXEC", 6, 16);
    let beside = |name, target, load, other| Row { beside: Some(at_both_limits(other)), ..row(name, target, load) };
    vec![
        row("all keys: KEYS", (1.0, 0.9), keys),
        row("all keys: DBSIZE", (1.0, 0.9), count),
        row("all keys: searches", (1.0, 0.9), search),
        beside("all keys: KEYS, beside unrelated transactions", (1.0, 0.9), keys, unrelated),
        beside("all keys: searches, beside unrelated transactions", (1.0, 0.9), search, unrelated),
        beside(
            "all keys: transactions, beside rare searches",
            (1.0, 0.9),
            related,
            Load { clients: 1, rest: TURN / 2, ..search },
        ),
        beside("all keys: transactions, beside their searches", (0.5, 0.3), related, search),
        beside("all keys: searches, beside their transactions", (0.3, 0.1), search, related),
    ]
}

fn rows(shards: usize) -> Vec<Row> {
    let of_writes = |goal: f64, floor: f64| if shards < 64 { (goal, floor) } else { (goal.min(0.5), floor.min(0.3)) };
    let jobs = |commands| Load { operation: (commands, 2), clients: 16, depth: 16, ..SETS };
    let queued = Load {
        setup: "CLIENT ORDER 4",
        operation: ("MULTI; SADD queues mail; LPUSH queue:mail ?; EXEC", 6),
        clients: 1,
        depth: 1000,
        ..SETS
    };
    vec![
        row("GET, 64 x 32", (0.95, 0.8), GETS),
        row("GET, 1 x 1000", (0.95, 0.8), Load { clients: 1, depth: 1000, ..GETS }),
        row("GET, 64 callers on one connection", (0.95, 0.8), Load { clients: 1, depth: 64, is_shared: true, ..GETS }),
        Row {
            beside: Some([Load { setup: "CLIENT ORDER 1", clients: 2, ..SETS }; 2]),
            ..row("GET, 64 x 32, with a writer", (0.8, 0.6), GETS)
        },
        row("MGET of 10", (0.95, 0.85), Load { operation: (MGET, 21), depth: 1, ..SETS }),
        row("GET, no pipeline", (1.0, 0.97), Load { depth: 1, ..GETS }),
        row("SET, no pipeline", (1.0, 0.97), Load { depth: 1, ..SETS }),
        row("SET, 64 x 32", of_writes(0.65, 0.45), SETS),
        row("9 GETs to 1 SET, 64 x 30", of_writes(0.55, 0.4), Load { operation: MIX, depth: 3, ..SETS }),
        row("SET, 1 x 1000", of_writes(0.55, 0.35), Load { clients: 1, depth: 1000, ..SETS }),
        row("SET, 64 x 8", of_writes(0.55, 0.4), Load { depth: 8, ..SETS }),
        row("9 GETs to 1 SET, 1 x 100", of_writes(0.55, 0.4), Load { operation: MIX, clients: 1, depth: 10, ..SETS }),
        row("MSET of 10", of_writes(0.6, 0.45), Load { operation: (MSET, 1), depth: 1, ..SETS }),
        row("HSET, then LPUSH", (0.5, 0.3), jobs("HSET job:? data $; LPUSH queue ?")),
        row("LPUSH, then HSET", (0.5, 0.3), jobs("LPUSH queue ?; HSET job:? data $")),
        Row {
            loads: [queued, Load { setup: "SELECT 1", ..queued }],
            ..row("1,000 MULTIs, relative to a whole database", (0.3, 0.1), queued)
        },
    ]
}

/// Stores the keys that the reads ask for.
fn preload(port: u16) {
    let mut client = crate::resp::Client::connect(port);
    client.ask("CLIENT ORDER 1");
    let set = |number| [b"SET".to_vec(), format!("key:{number}").into(), vec![b'v'; 100]].to_vec();
    client.exchange(&Vec::from_iter((0..KEYS).map(set)));
}

fn measure(row: &Row, shards: usize, port: u16, table: &mut Table) {
    let rate = |side: &usize| {
        std::thread::scope(|scope| {
            if let Some(others) = row.beside {
                scope.spawn(move || others[*side].rate(port));
            }
            row.loads[*side].rate(port)
        })
    };
    for round in 0..table.rounds() {
        table.add(&format!("{shards} shards: {}", row.name), row.target, alternate(round, &[0, 1], rate));
    }
    table.print_rows();
}

pub fn main() -> ExitCode {
    let (counts, words): (Vec<String>, Vec<String>) =
        arguments().into_iter().partition(|it| it.parse::<usize>().is_ok());
    let counts = Vec::from_iter(counts.iter().flat_map(|it| it.parse()));
    let mut table = Table::new(std::env::var("ROUNDS").map_or(5, |text| text.parse().expect("a number")));
    for count in if counts.is_empty() { vec![2, 8, 64] } else { counts } {
        let dir = tempfile::tempdir().expect("a directory");
        let shards = Vec::from_iter((0..count).map(|number| format!("s{number}")));
        let cluster =
            Cluster::start(binary(), dir.path(), &Vec::from_iter(shards.iter().map(String::as_str)), 3, ["", ""], &[]);
        shards.iter().for_each(|shard| cluster.await_health(shard));
        let port = cluster.proxy_port;
        preload(port);
        let is_wanted = |row: &Row| words.is_empty() || words.iter().any(|it| row.name.contains(it));
        rows(count).into_iter().filter(is_wanted).for_each(|row| measure(&row, count, port, &mut table));
        let contended = row("SET of Zipf keys, 8 workers", (0.35, 0.2), Load { operation: ("SET key:% $", 1), ..SETS });
        if is_wanted(&contended) {
            let (_proxy, port) = cluster.add_proxy(8);
            measure(&contended, count, port, &mut table);
        }
        crate::resp::Client::connect(port).ask(INDEX);
        rows_over_all_keys().into_iter().filter(is_wanted).for_each(|row| measure(&row, count, port, &mut table));
    }
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
