//! The status model: gathers the reports of all nodes, and derives from them what operator commands and the dashboard show.
//!
//! `gather` and `redis` do the I/O. The other modules are pure.

pub mod autopilot;
pub mod backup;
pub mod balance;
pub mod cluster_files;
mod cpu;
mod cross_shard;
pub mod databases;
pub mod faults;
pub mod figures;
pub mod gather;
pub mod groups;
pub mod locks;
pub mod membership;
pub mod memory;
pub mod plan;
pub mod progress;
mod queues;
pub mod report;
pub mod slots;
mod subscribers;
pub mod upgrade;
pub mod users;
