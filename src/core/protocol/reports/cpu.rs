//! How a node's engines use its CPUs. Percentages are of one CPU.

use serde::{Deserialize, Serialize};

use crate::topology::ShardId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuReport {
    pub threads: usize,
    /// The longest turn of any engine in the last minute. Its shards answered nothing meanwhile.
    pub longest_turn_us: u64,
    /// What has been over 80% busy for a minute, although CPUs were idle.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<CpuLimit>,
    /// Whether an engine was as busy, but no CPU was idle.
    pub lacks_cpus: bool,
    /// The engines that have not responded for a second or more.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stalls: Vec<EngineStall>,
}

/// An engine that needs more than one CPU, or all engines if the node's threads are the limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuLimit {
    /// The shards that cause the load, busiest first.
    pub shards: Vec<ShardId>,
    /// Whether all the node's threads are busy.
    pub lacks_threads: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineStall {
    pub shards: Vec<ShardId>,
    pub for_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaCpu {
    /// Its share of its engine's time in the last few seconds.
    pub cpu_percent: u64,
    /// The commands that have run on a fork since its node started.
    pub slow_reads: u64,
    pub slow_writes: u64,
}
