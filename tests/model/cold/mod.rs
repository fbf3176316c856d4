//! Keys on disk (docs/internals/disk.md), on a store in memory.
//!
//! Most tests send one log to [`twins::Twins`]: a keyspace that is always resident, and two whose keys are cold. The seed is printed.
//! `PONTOON_SEED` sets it, and `PONTOON_COMMANDS` the length of a run.

#[allow(dead_code, unused_imports, reason = "shared with the oracle")]
#[path = "../../oracle/generate/mod.rs"]
mod generate;
#[path = "../../oracle/scripts/grammar.rs"]
mod grammar;

mod commands;
mod disk;
mod moves;
mod replica;
mod rules;
mod twins;

use crate::test_size::seed;

pub fn setting<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

fn commands(default: usize) -> usize {
    setting("PONTOON_COMMANDS").unwrap_or(default)
}
