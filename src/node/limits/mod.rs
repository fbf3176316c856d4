//! What a node's replicas compete for besides [memory](super::memory): CPU time for scripts and entries, and disk space. Engines keep the
//! accounts, and replicas consult them.

pub mod apply_watch;
pub mod disk_room;
pub mod log_budget;
pub mod script_pace;
