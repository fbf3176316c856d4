//! The harness of all tests that run real processes. Each test program includes it as a module.
//!
//! `certificates` and [`RedisServer`] need other programs, so only the second tier uses them.

#![allow(dead_code, unused_imports, reason = "no test program needs all of it")]

pub mod access;
mod admin;
pub mod beanstalk;
pub mod certificates;
pub mod cli;
mod cluster;
mod config;
mod container;
pub mod dashboard;
pub mod drill;
pub mod fake_cluster;
pub mod line;
mod load;
mod machine;
pub mod memcached;
mod process;
mod redis_server;
pub mod resp;
pub mod s3;
mod stores;
#[path = "../../src/core/test_size.rs"]
mod test_size;
mod threads;
mod wait;

pub use admin::{await_unready, metric, metrics, probe};
pub use cluster::{Cluster, LONGEST_DEADLINE, await_rebuilt, connect, newest, replica, verify, wipe};
pub use config::{ConfigFile, NO_BALANCE, config_text, free_ports};
pub use container::Container;
pub use load::{check_all, pace, under_load, while_counting, write_during};
pub use machine::Alone;
pub use process::{Process, pontoon, printed, program};
pub use redis_server::RedisServer;
pub use stores::{await_stored, files_below, last_written, store_bytes};
pub use test_size::{is_exhaustive, sampled_or};
pub use threads::thread_count;
pub use wait::{BULK_PATIENCE, PATIENCE, Stop, await_above, await_text, until, until_bulk, until_true, until_within};

/// The part of `shards.toml` with which nearly all keys are cold.
pub const TINY_MEMORY: &str = "[memory]\nlimit = \"4kb\"\ndisk = \"1gb\"\n";

/// Whether the suites that have this switch keep their data on disk.
pub fn has_disk() -> bool {
    setting::<u8>("PONTOON_DISK").is_some_and(|is_on| is_on > 0)
}

/// All variants of a slow test in an exhaustive run, and otherwise only the one at the position `sampled`.
pub fn one_or_all<T: Clone>(sampled: usize, variants: &[T]) -> Vec<T> {
    sampled_or(&variants[sampled..=sampled], variants).to_vec()
}

/// A setting from the environment, such as `PONTOON_SEED`.
pub fn setting<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
