//! A shard node: replicas of any number of shards on one data directory and one address.
//!
//! ```text
//!   proxies, other nodes <--> connection tasks <--> engine tasks <--> log task        (worker threads)
//!                                    ^                   ^    ^
//!                      other frames  |     ticks, calls  |    +--> forks, snapshots   (blocking threads)
//!                                    v                   v
//!   plain RESP clients <--> supervisor, the catalog's engine, the control plane       (main thread)
//! ```
//!
//! The core uses no sockets, files or clocks, so the simulation runs it unchanged. A module imports only from the rows below its own
//! (`tests/architecture.rs`).
//!
//! | layer | modules |
//! | --- | --- |
//! | I/O | `shell`: threads, sockets, files, the control plane, telemetry |
//! | the node | `supervisor` (node-wide decisions), then `workers` (the tasks and their mailboxes) |
//! | an engine | `engine` (some replicas), `reports` (what leaders tell the catalog) |
//! | a replica | `replica` |
//! | between these and the shell | `options` (settings), `actions` (work for other threads) |
//! | a replica's mechanisms | `forks` (slow commands) and `tier` (data on disk), then `txn` (two-phase commit), `reads` (ReadIndex), `migration`, `members`, `spool`, `audit` |
//! | what they share | `machine`, `parking` (requests that wait), then `answers`, then `pubsub`, then `limits` (CPU, disk), then `memory` |
//!
//! An engine owns its replicas, so a request takes no lock. Tasks pass each other batches.

pub mod actions;
pub mod answers;
mod audit;
pub mod engine;
pub mod forks;
pub mod limits;
pub mod machine;
mod members;
pub mod memory;
pub mod migration;
pub mod options;
pub mod parking;
pub mod pubsub;
mod reads;
pub mod replica;
pub mod reports;
pub mod shell;
pub mod spool;
pub mod supervisor;
pub mod tier;
pub mod txn;
pub mod workers;

use std::time::Duration;

pub use shell::runtime::idle_sleep::IdleSleep;
pub use shell::server::cgroup_limit::CgroupLimit;
pub use shell::server::run::{NodeError, NodeHandle, NodeOptions, address_of, start};

/// The timer interval.
pub const TICK: Duration = Duration::from_millis(25);
