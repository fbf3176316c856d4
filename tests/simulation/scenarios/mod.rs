//! Runs that are about one mechanism, and the rules that they add to all runs.

pub mod all_keys;
pub mod catch_up;
pub mod cold_keys;
pub mod contention;
pub mod distance;
pub mod expiry;
pub mod gray;
pub mod handoff;
mod lost_shard;
mod respread;
mod revert;
mod sharing;
mod story;
pub mod voter;
