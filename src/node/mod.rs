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
//! The core uses no sockets, files or clocks, so the simulation runs it unchanged. It never imports the shell (`tests/architecture.rs`).
//!
//! | part | modules |
//! | --- | --- |
//! | core: the node | `supervisor` (node-wide decisions), `workers` (the tasks and their mailboxes), `pubsub` |
//! | core: an engine | `engine` (some replicas), `replica`, `machine`, `reads` (ReadIndex), `txn` (two-phase commit), `migration`, `blocked`, `forks` (slow commands), `tier` (data on disk) |
//! | shell | `server` (threads, sockets, the log), `control` (the catalog and operators), `telemetry`, `data_dir` |
//!
//! An engine owns its replicas, so a request takes no lock. Tasks pass each other batches.

pub mod answers;
mod audit;
mod blocked;
mod control;
pub mod data_dir;
pub mod engine;
pub mod forks;
pub mod machine;
mod members;
pub mod migration;
pub mod pubsub;
mod reads;
pub mod replica;
pub mod reports;
pub mod server;
pub mod spool;
pub mod supervisor;
pub mod telemetry;
pub mod tier;
pub mod txn;
pub mod workers;

use std::sync::{Mutex, MutexGuard};

pub use server::cgroup_limit::CgroupLimit;
pub use server::idle_sleep::IdleSleep;
pub use server::run::{NodeError, NodeHandle, NodeOptions, address_of, start};

/// A panic may have left the contents half changed, so they must not be used again.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread has panicked while it held the lock")
}
