//! Pontoon: many Raft groups that look like one Redis.
//!
//! **The `pontoon` program is the interface**: its commands, flags, protocols and files. The Rust modules of this crate are internal. They
//! are public only for the project's own tests and benchmarks, and may change in any release.
//!
//! `docs/internals/architecture.md` is the guided tour.
//!
//! Comments cite rules by a letter and a number, as in "in order, R1". The letter names the page in `docs/internals/`
//! that defines the rule:
//!
//! - P (promises) and R (the rules that keep them): `consistency.md`
//! - C (concurrency between a node's tasks): `threads.md`
//! - D (data on disk): `disk.md`
//! - A (automatic placement): `autopilot.md`
//! - S (slots by size and load): `balance.md`
//! - M (memory): `memory.md`
//! - X (poison entries): `poison.md`
//! - L (lost shards): `recovery.md`
//! - B (backups): `backup.md`
//! - F (followers of a backup): `followers.md`
//! - I (search indexes): `search.md`
//!
//! Folders are layers, and import only from those below them: `cli`, `tools`, `node`, `proxy`, `cluster`, `net` and `storage`,
//! `consensus`, and then the crate `pontoon-core` (held by `tests/architecture.rs`). `cli` is the program's own module.

pub mod cluster;
pub mod consensus;
#[cfg(test)]
#[path = "../tests/support/generated.rs"]
mod generated;
#[cfg(test)]
mod metrics_page;
pub mod net;
pub mod node;
pub mod proxy;
pub mod storage;
#[cfg(test)]
#[path = "core/test_size.rs"]
mod test_size;
pub mod tools;

pub use pontoon_core::{keyspace, lua, memory_hook, planted, protocol, random, reclaim, topology};

/// Tests and benches of this crate get it too: they measure what runs.
#[global_allocator]
static ALLOCATOR: net::Allocator = net::Allocator;
