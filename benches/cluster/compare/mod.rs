//! Compares Pontoon with established systems on one machine in one run: its proxy with other proxies over the same
//! three redis-servers, and its cluster with other replicated stores on the same disk. Builds, starts, measures and
//! stops everything, then prints tables of ratios, and each of Pontoon's performance targets with its measured value.
//!
//! ```text
//! cargo bench --bench cluster -- PART [MEASUREMENT...] [LENGTH]
//!   parts       proxy: rates mget latency cores idle     store: writes reads failover     large: restart snapshot     memory
//!   length      smoke (seconds) | by default a few minutes | long (an hour for all parts) | whole (every load: hours)
//! ROUNDS=3 SECONDS=1 TRIALS=5     rounds, seconds measured of each load in each round, leaders killed
//! SNAPSHOT_LOAD=5000              writes a second beside snapshots
//! KEYS=1000000                    keys of the parts `large` and `memory`
//! PONTOON_BEFORE=path             an older Pontoon, measured in the same rounds
//! ALONE=1 WRITERS=64              no other stores; durable writes of so many clients alone (1, 64 or 256)
//! PONTOON NUTCRACKER HAPROXY ETCD REDIS_SERVER PREDIXY    programs to take instead of the installed ones
//! ```
//!
//! Rounds alternate between systems and ratios are computed within a round, so that background load affects all systems
//! alike. The proxy, or the three nodes of a store, have CPU 0 to themselves. The load, the backend servers and
//! Pontoon's own proxy share the others. CPU time comes from `/proc` and covers only the measured processes. Close
//! other programs, and compare only within one run.

pub mod disk;
mod etcd;
mod large_part;
mod machine;
mod memory_part;
mod nats;
mod programs;
mod proxies;
mod proxy_part;
mod results;
mod store_part;
mod stores;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use machine::Cores;
use results::Results;

use crate::load::Span;
use crate::support::parts::arguments;

/// One table of results.
pub struct Comparison {
    title: &'static str,
    /// The measurements that arguments can select.
    pieces: &'static [&'static str],
    run: fn(&Plan, &Cores, &Path, &mut Results) -> Result<(), String>,
    /// The systems that ratios refer to.
    bases: &'static [&'static str],
}

pub const PROXY: Comparison = Comparison {
    title: "Proxies over three redis-servers",
    pieces: &["rates", "mget", "latency", "cores", "idle"],
    run: proxy_part::run,
    bases: &proxy_part::BASES,
};
pub const STORE: Comparison = Comparison {
    title: "Replicated stores, three nodes, every write synced",
    pieces: &["writes", "reads", "failover"],
    run: store_part::run,
    bases: &store_part::BASES,
};
pub const LARGE: Comparison = Comparison {
    title: "A Pontoon with many keys",
    pieces: &["restart", "snapshot"],
    run: large_part::run,
    bases: &[],
};
pub const MEMORY: Comparison = Comparison {
    title: "The largest of three nodes, compared with redis-server",
    pieces: &[],
    run: memory_part::run,
    bases: &[proxies::DIRECT],
};
const SIZES: [&str; 3] = ["smoke", "long", "whole"];

/// What is measured, and how much of it.
struct Plan {
    words: Vec<String>,
    rounds: usize,
    warm: Duration,
    measured: Duration,
    /// Between two measurements, where something must come to rest.
    pause: Duration,
    is_brief: bool,
    is_whole: bool,
    /// Leaders killed.
    trials: usize,
    /// The connection limit for a proxy that opens one backend connection per client.
    connections_max: usize,
    idle_connections: usize,
    large_keys: u64,
    snapshot_time: Duration,
    /// Writes a second beside snapshots.
    snapshot_load: f64,
    /// Whether the other stores are left out.
    is_alone: bool,
    /// Clients that write; all loads where none are named.
    writers: Option<usize>,
}

fn from_environment<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

impl Plan {
    fn of(pieces: &[&str], words: Vec<String>) -> Result<Self, String> {
        let known = [pieces, &SIZES].concat();
        if let Some(word) = words.iter().find(|word| !known.contains(&word.as_str())) {
            return Err(format!("`{word}` is none of {}", known.join(", ")));
        }
        let is = |size: &str| words.iter().any(|word| word == size);
        let (is_smoke, is_whole) = (is("smoke"), is("whole"));
        let is_brief = !is_whole && !is("long");
        let pick = |smoke: f64, quick: f64, full: f64| match (is_smoke, is_brief) {
            (true, _) => smoke,
            (_, true) => quick,
            _ => full,
        };
        let seconds = from_environment("SECONDS").unwrap_or(pick(0.3, 1.0, 2.0));
        let connections_max = machine::allow_many_files() / 2 - 100;
        let rounds = from_environment("ROUNDS").unwrap_or(pick(1.0, 3.0, 5.0) as usize);
        Ok(Self {
            rounds,
            warm: Duration::from_secs_f64(pick(0.1, 0.2, 0.3)),
            measured: Duration::from_secs_f64(seconds),
            pause: Duration::from_secs_f64(pick(0.1, 0.5, 1.0)),
            is_brief,
            is_whole,
            trials: from_environment("TRIALS").unwrap_or(pick(1.0, 5.0, 20.0) as usize),
            connections_max,
            idle_connections: (connections_max - 100).min(pick(500.0, 10_000.0, 10_000.0) as usize),
            large_keys: from_environment("KEYS").unwrap_or(pick(20_000.0, 1e6, 1e6) as u64),
            snapshot_time: Duration::from_secs_f64(pick(3.0, 45.0, 60.0)),
            snapshot_load: from_environment("SNAPSHOT_LOAD").unwrap_or(pick(4_000.0, 5_000.0, 5_000.0)),
            is_alone: from_environment::<u8>("ALONE").is_some_and(|said| said > 0),
            writers: from_environment("WRITERS"),
            words,
        })
    }

    fn span(&self) -> Span {
        Span::Time { warm: self.warm, measured: self.measured }
    }

    /// Whether the arguments name this measurement, or none.
    fn has(&self, piece: &str) -> bool {
        self.words.iter().any(|word| word == piece) || self.words.iter().all(|word| SIZES.contains(&word.as_str()))
    }
}

pub fn main(comparison: &Comparison) -> ExitCode {
    let Comparison { title, pieces, run, bases } = comparison;
    let plan = Plan::of(pieces, arguments()).unwrap_or_else(|why| {
        eprintln!("{why}");
        std::process::exit(2);
    });
    let cores = Cores::of_this_machine();
    machine::pin(std::process::id(), &cores.others);
    std::fs::create_dir_all(programs::store_dir()).expect("a folder below target");
    let dir = tempfile::tempdir_in(programs::store_dir()).expect("a folder below target");
    let began = Instant::now();
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("Measured on CPU {}, load on {}; load average before: {}", cores.one, cores.others, load.trim());
    println!("{title}: {} rounds of {:?}", plan.rounds, plan.measured);
    let mut results = Results::default();
    if let Err(why) = run(&plan, &cores, dir.path(), &mut results) {
        results.note(format!("This part ended early: {why}"));
    }
    results.print(title, bases);
    println!("\n{} rounds, {:.0} s in all.", plan.rounds, began.elapsed().as_secs_f64());
    ExitCode::SUCCESS
}
