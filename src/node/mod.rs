//! A shard node: replicas of any number of shards on one data directory and one address.
//!
//! ```text
//!   proxies, clients, operators          other nodes            log thread       snapshot threads
//!            |   ^                          |   ^                  |   ^              |   ^
//!   frames / RESP answers            Raft messages            batches synced      snapshots written
//!            v   |                          v   |                  v   |              v   |
//!   +------------------------------------ single-threaded event loop -----------------------------------+
//!   |  server (sockets, ticks) -> engine (all groups) -> replica (waiting requests) -> machine (state)  |
//!   +---------------------------------------------------------------------------------------------------+
//! ```
//!
//! The core uses no sockets, files or clocks, so the simulation runs it unchanged. It never imports the shell (`tests/architecture.rs`).
//!
//! | part | modules |
//! | --- | --- |
//! | core | `engine` (all replicas of a node), `replica`, `machine`, `reads` (ReadIndex), `txn` (two-phase commit), `migration`, `pubsub`, `blocked` |
//! | shell | `server` (sockets, links, the log thread), `control` (the catalog and operators), `telemetry`, `data_dir` |
//!
//! One thread owns all of it, so a request takes no lock. The log has a thread of its own. Short-lived threads write, send and receive
//! snapshots from copy-on-write copies of the state.

pub mod answers;
mod audit;
mod blocked;
mod control;
pub mod data_dir;
pub mod engine;
pub mod machine;
mod members;
pub mod migration;
pub mod pubsub;
mod reads;
pub mod replica;
pub mod reports;
pub mod server;
pub mod spool;
pub mod telemetry;
pub mod txn;

pub use server::cgroup_limit::CgroupLimit;
pub use server::idle_sleep::IdleSleep;
pub use server::run::{NodeError, NodeHandle, NodeOptions, start};
