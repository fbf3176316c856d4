//! From a parsed request to the shards that execute it.

pub(super) mod attached_tasks;
mod chain;
pub mod cluster_map;
pub mod cross_shard;
pub(super) mod hot_slots;
pub mod masters;
mod oversize;
mod queues;
pub mod request;
pub mod route;
pub mod scan;
pub mod scatter;
