//! What a node gains from threads, and what they cost: `cargo bench --bench cores [-- PART...]`.
//!
//! ```text
//! parts    instructions writes scripts overhead latency memory slow idle startup
//! ```
//!
//! Every figure is a ratio within one round, and the table shows the median and the range of `ROUNDS` (5) rounds. The exit code is 1 if a
//! ratio misses its floor, or has no valid round. Everything runs on two CPUs, so 8 threads show overhead, never scaling.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `PONTOON` | the program to measure |
//! | `BEFORE` | the program from before nodes had threads; built from its commit by default |
//! | `RELEASE` | release 0.2.0; built from its commit by default |
//! | `REPLICAS` | the nodes in `overhead` and `latency`, each with every shard (1) |
//!
//! `instructions` needs Debian's `valgrind`, and `overhead` needs `iproute2`.

#![allow(clippy::disallowed_methods, reason = "a measurement lives in real time and on a real disk")]

mod counters;
mod deployment;
#[allow(dead_code, reason = "shared with other benchmarks")]
#[path = "../compare/load.rs"]
mod load;
mod one_thread;
#[path = "../compare/poll.rs"]
mod poll;
mod requests;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../../tests/support/resp.rs"]
mod resp;
mod scaling;
#[allow(dead_code, reason = "shared with other benchmarks")]
#[path = "../compare/speech.rs"]
mod speech;
#[path = "../../support/mod.rs"]
mod support;
mod threads;
#[path = "../compare/waits.rs"]
mod waits;

use std::process::{Command, ExitCode};
use std::time::Instant;

use support::table::Table;

type Part = fn(&mut Table);

const PARTS: [(&str, Part); 9] = [
    ("instructions", one_thread::instructions),
    ("writes", one_thread::writes),
    ("scripts", scaling::scripts),
    ("overhead", threads::overhead),
    ("latency", threads::latency),
    ("memory", threads::memory),
    ("slow", threads::slow_commands),
    ("idle", threads::idle),
    ("startup", scaling::startup),
];

fn setting(name: &str, default: usize) -> usize {
    let number = |text: String| text.parse().ok().filter(|number| *number > 0);
    std::env::var(name).map_or(Some(default), number).unwrap_or_else(|| panic!("{name} must be a positive number"))
}

fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let names = PARTS.map(|(name, _)| name);
    if let Some(unknown) = wanted.iter().find(|word| !names.contains(&word.as_str())) {
        eprintln!("there is no part `{unknown}`; the parts are: {}", names.join(" "));
        return ExitCode::from(2);
    }
    if std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() > 2) {
        // Child processes inherit this.
        let pinned = Command::new("taskset").args(["-a", "-p", "-c", "0,1", &std::process::id().to_string()]).output();
        assert!(pinned.is_ok_and(|output| output.status.success()), "taskset cannot select CPUs 0 and 1");
    }
    let mut table = Table::new(setting("ROUNDS", 5));
    for (name, run) in PARTS.iter().filter(|(name, _)| wanted.is_empty() || wanted.iter().any(|word| word == name)) {
        let began = Instant::now();
        run(&mut table);
        table.print_rows();
        eprintln!("({name} took {} s)", began.elapsed().as_secs());
    }
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
