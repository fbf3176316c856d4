//! A node's health report for operators: recent events, and current problems with their durations. It drives no decisions.
//!
//! Times are reported as ages, since the node's clock may itself be wrong.

use serde::{Deserialize, Serialize};

use super::measures::Tally;
use crate::topology::NodeName;

/// The number of events that a node keeps.
pub const EVENTS_MAX: usize = 1000;
/// The interval between two [samples](SampleReport), and how many a node keeps: an hour's worth.
pub const SAMPLE_MS: u64 = 10_000;
pub const SAMPLES_MAX: usize = 360;
/// Clock skew above this is reported as a problem.
pub const CLOCK_OFF_MS: u64 = 1000;

/// The kinds of cluster problem, most severe first. A problem, its alert and its runbook share one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// No disk is left that had a shard's data.
    ShardLost,
    /// A replica cannot apply an entry of its log, because of a bug or lack of memory.
    PoisonEntry,
    /// A shard has no leader, so its requests wait.
    ShardWithoutLeader,
    /// A comparison found differences, or a replica stopped.
    ReplicasDiffer,
    /// A replica cannot read the data that it keeps on disk.
    StoreDamaged,
    /// A node's files were deleted or replaced while it ran.
    FilesGone,
    /// A node or a proxy does not answer.
    ProcessGone,
    /// More than 1% of requests fail because of the cluster.
    RequestsFail,
    /// A shard has lost a voter, and one more failure would cost its quorum.
    OneFailureLeft,
    /// A continuous backup has stopped, lags, fails or cannot be restored.
    BackupFails,
    /// A disk is nearly full, or will be within a day.
    DiskFills,
    /// The data is near the memory limit or `disk`, or soon will be.
    MemoryFills,
    /// A database is near its quota.
    QuotaFills,
    /// An engine does not respond, so its replicas serve nothing.
    ShardStalls,
    /// A node runs, but cannot serve well.
    SuspectNode,
    /// A disk syncs slowly, which delays every write.
    SlowDisk,
    /// Writes wait for checkpoints or compaction.
    StoreBehind,
    /// Searches scan, because an index lacks memory or has failed.
    IndexIncomplete,
    /// Most requests wait for keys that are on disk.
    Thrashing,
    /// The filters of a node's stores do not fit its block cache.
    CacheSmall,
    /// The 99th percentile latency is high.
    SlowAnswers,
    /// A shard needs more than the one CPU that it can use, while others are idle.
    CpuLimit,
    /// A node's clock is skewed.
    ClockOff,
    /// A file on disk differs from the one in use.
    FileRefused,
    /// Slot migration is stalled.
    MovesStand,
    /// The replicas of a dead node cannot be rebuilt, or another required move cannot go on.
    RepairBlocked,
    /// Repair has been paused for long.
    AutopilotPaused,
    /// A shard has far more than its share of the data or the load.
    UnevenShards,
    /// A certificate expires soon, or is not valid.
    CertificateEnds,
    /// An upgrade was begun and not finished.
    UpgradeOpen,
    /// Anyone who can reach a port has access.
    OpenToAll,
}

impl TroubleKind {
    pub const ALL: [(Self, &'static str); 31] = [
        (Self::ShardLost, "shard-lost"),
        (Self::PoisonEntry, "poison-entry"),
        (Self::ShardWithoutLeader, "shard-without-leader"),
        (Self::ReplicasDiffer, "replicas-differ"),
        (Self::StoreDamaged, "store-damaged"),
        (Self::FilesGone, "files-gone"),
        (Self::ProcessGone, "process-gone"),
        (Self::RequestsFail, "requests-fail"),
        (Self::OneFailureLeft, "one-failure-left"),
        (Self::BackupFails, "backup-fails"),
        (Self::DiskFills, "disk-fills"),
        (Self::MemoryFills, "memory-fills"),
        (Self::QuotaFills, "quota-fills"),
        (Self::ShardStalls, "shard-stalls"),
        (Self::SuspectNode, "suspect-node"),
        (Self::SlowDisk, "slow-disk"),
        (Self::StoreBehind, "store-behind"),
        (Self::IndexIncomplete, "index-incomplete"),
        (Self::Thrashing, "thrashing"),
        (Self::CacheSmall, "cache-small"),
        (Self::SlowAnswers, "slow-answers"),
        (Self::CpuLimit, "cpu-limit"),
        (Self::ClockOff, "clock-off"),
        (Self::FileRefused, "file-refused"),
        (Self::MovesStand, "moves-stand"),
        (Self::RepairBlocked, "repair-blocked"),
        (Self::AutopilotPaused, "autopilot-paused"),
        (Self::UnevenShards, "uneven-shards"),
        (Self::CertificateEnds, "certificate-ends"),
        (Self::UpgradeOpen, "upgrade-open"),
        (Self::OpenToAll, "open-to-all"),
    ];

    pub const fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Whether it should page an operator. The others can wait for working hours.
    pub fn is_critical(self) -> bool {
        self <= Self::RequestsFail
    }
}

impl Serialize for TroubleKind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VitalsReport {
    /// The node's clock, in Unix milliseconds.
    pub date_ms: u64,
    /// The newest first.
    pub events: Vec<EventReport>,
    /// The current problems that the node can detect locally.
    pub conditions: Vec<ConditionReport>,
    /// The nodes that it has heard from in the last second.
    pub heard: Vec<NodeName>,
    /// The proxies that it hears from, and those that have gone missing.
    pub proxies: Vec<ProxySign>,
    /// The disk sync latency, if it is high.
    pub slow_sync_ms: Option<u64>,
    /// The forecast time until the disk is nearly full, if that is soon.
    pub disk_full_in_ms: Option<u64>,
    /// The forecast time until the memory limit, or `disk` if it is set, is reached, if that is soon.
    pub memory_full_in_ms: Option<u64>,
    /// Whether it is above that limit, and has nothing to evict.
    pub is_memory_full: bool,
    /// Whether other machines can reach its port.
    pub is_exposed: bool,
    /// Whether its data directory is a tmpfs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_memory: bool,
    /// Whether its data directory was copied, and has not caught up since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// The newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<SampleReport>,
}

/// What a node measured in one interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SampleReport {
    /// When the interval ended.
    pub ago_ms: u64,
    pub span_ms: u64,
    /// The requests of all proxies that report to this node.
    pub load: Tally,
    /// What counts against the memory limit.
    pub memory_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    /// The CPU time of the node's process, in percent of one CPU.
    pub cpu_percent: u64,
}

/// The kinds of event that graphs mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventMark {
    /// A shard has a new leader.
    Election,
    /// An edit of `shards.toml` was accepted.
    Edit,
    /// The planner has decided to move a replica or slots.
    Autopilot,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventReport {
    pub ago_ms: u64,
    /// A human-readable description.
    pub says: String,
    /// Whether it reports losing contact with another node or a leader, which may be this node's own fault.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_others: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<EventMark>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionReport {
    /// The name of a [`TroubleKind`]; later releases may know more.
    pub kind: String,
    /// The name of a node or of a shard.
    pub about: String,
    pub for_ms: u64,
}

/// The last sign of life of a proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxySign {
    /// The unique ID of the proxy process.
    pub run_id: String,
    /// Its label.
    pub name: String,
    pub ago_ms: u64,
    pub state: ProxyState,
}

/// A proxy's liveness, as a node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyState {
    /// It is sending messages.
    Heard,
    /// It announced its shutdown and exited.
    Ended,
    /// It is connected but silent.
    Silent,
    /// Its connections closed without an announced shutdown.
    Gone,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_listed_in_their_order() {
        for (number, (kind, _)) in TroubleKind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, number);
        }
    }
}
