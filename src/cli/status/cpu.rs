//! The CPU section of `status`: threads, the longest turn, the busiest shards and slow commands.

use std::cmp::Reverse;

use serde::Serialize;

use crate::protocol::internal::control::{NodeReport, ReplicaReport};
use crate::protocol::prose::{count_of, named};
use crate::protocol::reports::cpu::ReplicaCpu;
use crate::topology::compact::CompactSort;
use crate::topology::{NodeName, ShardName};

/// Fields of a node in `pontoon status --json`.
#[derive(Debug, Serialize)]
pub struct NodeCpu {
    threads: usize,
    /// The longest turn of any engine in the last minute.
    longest_turn_us: u64,
    /// Whether an engine was over 80% busy for a minute, and no CPU was idle.
    lacks_cpus: bool,
    /// The shards that use at least 1% of a CPU, busiest first.
    #[serde(skip)]
    busiest: Vec<(u64, ShardName)>,
}

impl NodeCpu {
    pub fn of(report: &NodeReport) -> Option<Self> {
        let cpu = report.cpu.as_ref()?;
        let shares = report.replicas.iter().filter_map(|it| Some((it.activity.cpu?.cpu_percent, it.name.clone())));
        let mut busiest: Vec<_> = shares.filter(|(percent, _)| *percent > 0).collect();
        busiest.compact_sort_by_key(|(percent, _)| Reverse(*percent));
        Some(Self { threads: cpu.threads, longest_turn_us: cpu.longest_turn_us, lacks_cpus: cpu.lacks_cpus, busiest })
    }

    pub fn line(&self, node: &NodeName) -> String {
        let shards = named(self.busiest.iter().map(|(percent, shard)| format!("{shard} {percent}%")));
        let shards = shards.map_or_else(String::new, |shards| format!("; by shard: {shards}"));
        let (threads, turn_ms) = (count_of(self.threads, "thread"), self.longest_turn_us.div_ceil(1000));
        format!("CPU of {node}: {threads}, longest turn {turn_ms} ms{shards}")
    }

    pub const fn lacks_cpus(&self) -> bool {
        self.lacks_cpus
    }
}

/// A shard's figures: the CPU share of its busiest replica, and its slow commands. Every replica applies each write, but only one runs a read.
pub fn of_shard<'a>(replicas: impl Iterator<Item = &'a ReplicaReport>) -> Option<ReplicaCpu> {
    replicas.filter_map(|replica| replica.activity.cpu).reduce(|one, other| ReplicaCpu {
        cpu_percent: one.cpu_percent.max(other.cpu_percent),
        slow_reads: one.slow_reads + other.slow_reads,
        slow_writes: one.slow_writes.max(other.slow_writes),
    })
}

/// One line about the shards that have had slow commands, those with the most first.
pub fn slow_commands<'a>(shards: impl Iterator<Item = (&'a ShardName, ReplicaCpu)>) -> Option<String> {
    let mut shards: Vec<_> = shards.filter(|(_, cpu)| cpu.slow_reads + cpu.slow_writes > 0).collect();
    shards.compact_sort_by_key(|(_, cpu)| Reverse(cpu.slow_reads + cpu.slow_writes));
    let counts = shards.iter().map(|(shard, cpu)| {
        format!(
            "{shard} ({}, {})",
            count_of(cpu.slow_reads as usize, "read"),
            count_of(cpu.slow_writes as usize, "write")
        )
    });
    Some(format!("slow commands by shard: {}", named(counts)?))
}
