//! A shard node: replicas of any number of shards on one data directory and one address.
//!
//! ```text
//!   proxies, clients, operators          other nodes            log thread       snapshot threads
//!            |   ^                          |   ^                  |   ^              |   ^
//!   frames / RESP answers            Raft messages            batches synced      states written, sent
//!            v   |                          v   |                  v   |              v   |
//!   +---------------------------- one thread, one turn after the other ------------------------------+
//!   |  server (sockets, ticks) -> engine (all groups) -> replica (waiting requests) -> machine (state)  |
//!   +---------------------------------------------------------------------------------------------------+
//! ```
//!
//! [`engine::Engine`] is free of sockets, files and clocks; `server` is the shell around it. One thread owns all of it,
//! so nothing on the way of a request takes a lock; the disk has a thread of its own, and large states are written, sent and
//! received by short-lived threads that work on copy-on-write copies.

pub mod across;
mod admission;
pub mod answers;
mod audit;
mod background;
mod backup;
pub mod balance;
mod blocked;
mod cluster;
pub mod connections;
mod control;
mod cpu_pressure;
pub mod engine;
mod export;
pub mod failpoints;
mod handshake;
pub mod hub;
mod idle_sleep;
mod leader_time;
mod lease;
mod log_thread;
pub mod machine;
pub mod marks;
mod measures;
mod members;
pub mod memory;
pub mod metrics;
pub mod moves;
pub mod node_data;
mod orphans;
mod peer_link;
mod preflight;
pub mod proxy_link;
mod pulse;
mod reach;
pub mod readiness;
mod reads;
mod registration;
mod removal;
pub mod replica;
pub mod reports;
mod resp;
mod roster;
mod run;
mod script_pace;
mod security;
mod server;
pub mod spool;
mod status_deltas;
mod throttle;
mod transfer;
mod upgrade;
mod vitals;

pub use idle_sleep::IdleSleep;
pub use run::{NodeError, NodeHandle, NodeOptions, start};
