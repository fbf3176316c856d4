//! Benchmarks of single components: `cargo bench --bench micro -- PART [ARGUMENT...]`.
//!
//! Without a part, it lists them. A part's module describes its options. The defaults are sized for at most five minutes.

#![allow(clippy::disallowed_methods, reason = "a measurement lives in real time and on a real disk")]

#[cfg(target_os = "linux")]
mod apply;
#[cfg(target_os = "linux")]
mod autopilot;
#[cfg(target_os = "linux")]
mod balance;
#[cfg(target_os = "linux")]
mod codec;
#[cfg(target_os = "linux")]
mod lists;
#[cfg(target_os = "linux")]
mod log;
#[cfg(target_os = "linux")]
mod lua;
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod moves;
#[cfg(target_os = "linux")]
mod plan;
#[cfg(target_os = "linux")]
mod sorted_sets;
#[cfg(target_os = "linux")]
mod store;
#[cfg(target_os = "linux")]
#[path = "../support/mod.rs"]
mod support;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
use criterion::Criterion;
#[cfg(target_os = "linux")]
use support::parts::{self, Part};

#[cfg(target_os = "linux")]
const PARTS: &[Part] = &[
    ("codec", "parsing, command lookup and hashing", || sample(&[codec::requests, codec::pieces])),
    ("apply", "the state machine, with a million keys", || sample(&[apply::bench])),
    ("lists", "list commands", || sample(&[lists::bench])),
    ("sorted-sets", "sorted set commands", || sample(&[sorted_sets::bench])),
    ("lua", "the interpreter, compared with lua5.1", || parts::measure(lua::main)),
    ("memory", "resident bytes per key, field or task", || parts::measure(memory::main)),
    ("log", "durable writes, compared with the bare disk", || parts::measure(log::main)),
    ("store", "write amplification and space of the store", store::main),
    ("moves", "the steps of a slot move", || parts::measure(moves::main)),
    ("plan", "planning an edit of 1,000 shards", || sample(&[plan::plans])),
    ("autopilot", "placing the replicas of 1,000 shards on 100 nodes", || sample(&[autopilot::rounds])),
    ("balance", "planning the leaders of 1,000 shards", || sample(&[balance::plans])),
];

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    parts::run(PARTS)
}

/// Runs Criterion's benchmarks, or only those whose names match the argument.
#[cfg(target_os = "linux")]
fn sample(groups: &[fn(&mut Criterion)]) -> ExitCode {
    let mut criterion = Criterion::default().with_filter(parts::arguments().join("|"));
    for group in groups {
        group(&mut criterion);
    }
    ExitCode::SUCCESS
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!("these benchmarks run only on Linux");
    ExitCode::FAILURE
}
