//! Measures the process, and derives what the node reclaims and what it offers to its peers.

pub mod offers;
pub mod process;
pub mod reclaiming;
