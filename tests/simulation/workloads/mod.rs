//! Further clients that some runs have, each with its own checks.

pub mod consumers;
pub mod cross_shard;
pub mod eviction;
pub mod housekeepers;
pub mod payers;
pub mod pipelines;
pub mod searchers;
pub mod subscribers;
pub mod takers;
pub mod workers;
