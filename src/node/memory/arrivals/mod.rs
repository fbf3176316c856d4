//! The memory for data that is on its way to this node: snapshots, slots, and the entries that a follower has missed.

pub mod cache_share;
pub mod catch_up_growth;
pub mod slots;
pub mod snapshot;
