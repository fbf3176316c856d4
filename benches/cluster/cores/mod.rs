//! What a node gains from threads, and what they cost: `cargo bench --bench cluster -- cores [PART...]`.
//!
//! ```text
//! by default    scripts overhead latency slow
//! on request    memory startup; instructions writes (need BEFORE); idle (needs RELEASE)
//! ```
//!
//! Every figure is a ratio within one round, and the table shows the median and the range of `ROUNDS` (3) rounds. The exit code is 1 if a
//! ratio misses its floor, or has no valid round. Everything runs on two CPUs, so 8 threads show overhead, never scaling.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `PONTOON` | the program to measure |
//! | `BEFORE` | the program from before nodes had threads: a path, or a commit to build |
//! | `RELEASE` | release 0.2.0: a path, or a commit to build |
//! | `REPLICAS` | the nodes in `overhead` and `latency`, each with every shard (1) |
//!
//! `instructions` needs Debian's `valgrind`, and `overhead` needs `iproute2`.

mod counters;
mod deployment;
mod one_thread;
mod requests;
mod scaling;
mod threads;

use std::process::{Command, ExitCode};
use std::time::Instant;

use crate::support::parts::arguments;
use crate::support::table::Table;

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
const DEFAULT_PARTS: [&str; 4] = ["scripts", "overhead", "latency", "slow"];

fn setting(name: &str, default: usize) -> usize {
    let number = |text: String| text.parse().ok().filter(|number| *number > 0);
    std::env::var(name).map_or(Some(default), number).unwrap_or_else(|| panic!("{name} must be a positive number"))
}

pub fn main() -> ExitCode {
    let mut wanted = arguments();
    if wanted.is_empty() {
        wanted.extend(DEFAULT_PARTS.map(str::to_owned));
    }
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
    let mut table = Table::new(setting("ROUNDS", 3));
    for (name, run) in PARTS.iter().filter(|(name, _)| wanted.iter().any(|word| word == name)) {
        let began = Instant::now();
        run(&mut table);
        table.print_rows();
        eprintln!("({name} took {} s)", began.elapsed().as_secs());
    }
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
