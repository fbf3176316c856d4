//! Data larger than memory: `cargo bench --bench cluster -- disk [PART...]`.
//!
//! One node with 8 shards holds ten times its `limit` in incompressible values, and 64 clients use it through a proxy. The table shows the
//! median and the range of each ratio over alternating rounds; counts have one round. The exit code is 1 if a ratio misses its floor.
//!
//! | part | measures | needs |
//! | --- | --- | --- |
//! | `instructions` | `GET` and `SET` without `disk`, and with it on resident keys | Debian's `valgrind`; `BEFORE` |
//! | `startup` | the time until all shards serve, after `SIGTERM` and after `kill -9` | `RELEASE` |
//! | `cold` | the rate of cold `GET`s | Kvrocks |
//! | `calls` | read calls per cold `GET` | |
//! | `hot` | the rate and latency of hot keys among cold ones | |
//! | `writes` | durable `SET`s of new and of cold keys | Kvrocks |
//! | `replica` | the rate at which a new replica is filled | Debian's `fio` |
//! | `operations` | peak memory in verify, export, backup and restore | |
//! | `overwrite` | write amplification and space. With small values, this is by far the longest part | |
//!
//! The default is `cold` and `writes`. Every load, startup and catch-up also reports its peak memory.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `LIMIT_MB` | `limit` in MiB (64). All amounts of data scale with it, but the goals and floors are meant for 256 |
//! | `ROUNDS`, `SECONDS` | the number of rounds (3), and the length of each measured load (2) |
//! | `VALUES` | the value sizes to measure, of `100,4096,65536` |
//! | `WARM=1` | the files stay in the page cache |
//! | `DIRECT=1` | reads go to the node's own port. Writes always use the proxy, which retries them under backpressure |
//! | `PONTOON` | the program to measure |
//! | `BEFORE`, `RELEASE` | the program from before `disk`, and release 0.2.0: a path, or a commit to build |
//! | `KVROCKS`, `FIO` | programs to use instead of the installed ones. A missing Kvrocks is installed from conda-forge |
//!
//! The data goes under `target`, which must be on an SSD with 60 times `limit` of free space.

mod data;
mod operations;
mod probes;
mod requests;
mod servers;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::compare::from_environment;
use crate::load::Span;
use crate::support::cluster::binary;
use crate::support::parts::arguments;
use crate::support::table::{Table, Target};
use data::DataSet;
use probes::peak_memory;
use servers::{Kvrocks, Pontoon};

const PARTS: [&str; 9] =
    ["instructions", "startup", "cold", "calls", "hot", "writes", "replica", "operations", "overwrite"];
const DEFAULT_PARTS: [&str; 2] = ["cold", "writes"];
const MIB: u64 = 1 << 20;
const SMALL: usize = 100;
const MEDIUM: usize = 4 << 10;
const LARGE: usize = 64 << 10;
/// The parts that run on the data of each value size.
const PARTS_BY_SIZE: [(usize, &[&str]); 3] = [
    (SMALL, &["startup", "cold", "calls", "hot", "writes", "overwrite"]),
    (MEDIUM, &["cold", "writes"]),
    (LARGE, &["calls", "replica", "operations", "overwrite"]),
];

struct Bench {
    table: Table,
    limit: u64,
    /// Of each measured load.
    span: Span,
    began: Instant,
}

impl Bench {
    /// Prints the finished rows, and the progress.
    fn done(&mut self, what: &str) {
        self.table.print_rows();
        eprintln!("({what}: done at {} s)", self.began.elapsed().as_secs());
    }

    /// Adds a round to a row of peak memory.
    fn add_peak(&mut self, during: &str, bytes: u64) {
        let (row, allowed) = (format!("peak MiB in {during}, to `limit` + 256 MiB"), self.limit + 256 * MIB);
        self.table.add(&row, Target { goal: 1.0, floor: 1.4 }, [bytes, allowed].map(|bytes| bytes as f64 / MIB as f64));
    }

    /// Loads ten times the limit, and runs these parts on it.
    fn run_parts(&mut self, value_bytes: usize, parts: &[&str]) {
        let mut pontoon = Pontoon::start(&binary(), 8, Some(self.limit));
        let data = DataSet::of_counted_bytes(&pontoon, value_bytes, 10 * self.limit);
        let mut loaded = 0;
        let mut load = |bench: &mut Self, pontoon: &Pontoon, keys: u64| {
            let work = || {
                data.write(pontoon.proxy_port, loaded..keys, 0);
                probes::await_idle(&pontoon.node, probes::PAUSE);
            };
            bench.add_peak(&format!("the load of {keys} values of {data}"), peak_memory(&pontoon.node, work));
            bench.done("load");
            loaded = keys;
        };
        if parts.contains(&"startup") {
            let first = data.first(10_000_000 * self.limit / (256 * MIB));
            load(self, &pontoon, first.keys);
            operations::startup(self, &mut pontoon, &first);
        }
        load(self, &pontoon, data.keys);
        // Now every key is cold, and stays so until it is used.
        pontoon.restart(&[]);
        let cold = data.every(1);
        let kvrocks = parts.iter().any(|part| ["cold", "writes"].contains(part)).then(|| {
            let kvrocks = Kvrocks::start(self.limit, value_bytes > SMALL);
            data.write(kvrocks.port, 0..data.keys, 0);
            kvrocks
        });
        for part in parts.iter().filter(|part| **part != "startup") {
            match (*part, &kvrocks) {
                ("cold", Some(kvrocks)) => requests::cold(self, &pontoon, kvrocks, &cold),
                ("writes", Some(kvrocks)) => requests::writes(self, &pontoon, kvrocks, &data, &cold),
                ("calls", _) => requests::read_calls(self, &pontoon, &cold),
                ("hot", _) => requests::hot(self, &pontoon, &data.every(64), &cold),
                ("replica", _) => operations::new_replica(self, &mut pontoon, &data),
                ("operations", _) => operations::peaks(self, &pontoon, &data),
                ("overwrite", _) => operations::overwrite(self, &pontoon, &data),
                _ => unreachable!("no part is called {part}"),
            }
            self.done(part);
        }
    }
}

pub fn main() -> ExitCode {
    let words = arguments();
    if let Some(unknown) = words.iter().find(|word| !PARTS.contains(&word.as_str())) {
        eprintln!("`disk` has no part `{unknown}`; its parts are: {}", PARTS.join(" "));
        return ExitCode::from(2);
    }
    let is_wanted =
        |part: &&str| (words.is_empty() && DEFAULT_PARTS.contains(part)) || words.iter().any(|word| word == part);
    let sizes = std::env::var("VALUES").ok();
    let has_size = |size: usize| sizes.as_ref().is_none_or(|all| all.split(',').any(|it| it == size.to_string()));
    let measured = Duration::from_secs_f64(from_environment("SECONDS").unwrap_or(2.0));
    let mut bench = Bench {
        table: Table::new(from_environment("ROUNDS").unwrap_or(3)),
        limit: from_environment("LIMIT_MB").unwrap_or(64) * MIB,
        span: Span::Time { warm: measured / 4, measured },
        began: Instant::now(),
    };
    if is_wanted(&"instructions") {
        requests::instructions(&mut bench);
        bench.done("instructions");
    }
    for (value_bytes, parts) in PARTS_BY_SIZE {
        let parts: Vec<&str> = parts.iter().copied().filter(is_wanted).collect();
        if has_size(value_bytes) && !parts.is_empty() {
            bench.run_parts(value_bytes, &parts);
        }
    }
    if bench.table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
