//! What a node's replicas compete for: memory, CPU time for scripts and entries, and disk space. Engines keep the accounts, and replicas consult them.

pub mod apply_watch;
pub mod counter;
pub mod disk_room;
pub mod fork_pool;
pub mod intake;
pub mod log_budget;
pub mod lowered_limit;
pub mod memory;
pub mod permits;
pub mod prepare_permits;
pub mod process;
pub mod reclaiming;
pub mod reservations;
pub mod script_pace;
mod settings;
pub mod traffic;
pub mod weight;
