//! What nodes and proxies report to operators and to each other about their state and load.

pub mod autopilot;
pub mod backups;
pub mod catch_up;
pub mod cpu;
pub mod drain;
pub mod health;
pub mod indexes;
pub mod key_counts;
pub mod measures;
pub mod memory;
pub mod poison;
pub mod queues;
pub mod room;
pub mod slots;
pub mod store;
pub mod tls;
pub mod transactions;
pub mod users;
pub mod verification;
pub mod vitals;
