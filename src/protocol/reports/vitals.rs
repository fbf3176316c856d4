//! What a node remembers of its own past and of those around it, for people: events, and since when something is wrong. Nothing is
//! decided by it.
//!
//! Times are ages, since the clock of a node may be what is wrong.

use serde::{Deserialize, Serialize};

use crate::topology::NodeName;

/// A node keeps so many events.
pub const EVENTS_MAX: usize = 1000;
/// A clock that is further off than this is a trouble.
pub const CLOCK_OFF_MS: u64 = 1000;

/// What can be wrong with a cluster, the worst first. A trouble, its alert and its page have this one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// No disk is left that had a shard's data.
    ShardLost,
    /// Its requests wait.
    ShardWithoutLeader,
    /// A comparison found differences, or a replica stopped.
    ReplicasDiffer,
    /// A node or a proxy does not answer.
    ProcessGone,
    /// More than one in a hundred, by the cluster's fault.
    RequestsFail,
    /// A shard has lost a voter, and stops at the next.
    OneFailureLeft,
    /// A disk is nearly full, or will be within a day.
    DiskFills,
    /// The same of the limit of memory.
    MemoryFills,
    /// Every write waits for it.
    SlowDisk,
    /// One request in a hundred takes long.
    SlowAnswers,
    /// A node's clock is not that of the others.
    ClockOff,
    /// A file is not what is used.
    FileRefused,
    /// Slots are to move, and do not.
    MovesStand,
    /// Within two weeks.
    CertificateEnds,
    /// An upgrade was begun and not finished.
    UpgradeOpen,
    /// Whoever reaches a port gets in.
    OpenToAll,
}

impl TroubleKind {
    /// All, with their names.
    pub const ALL: [(Self, &'static str); 16] = [
        (Self::ShardLost, "shard-lost"),
        (Self::ShardWithoutLeader, "shard-without-leader"),
        (Self::ReplicasDiffer, "replicas-differ"),
        (Self::ProcessGone, "process-gone"),
        (Self::RequestsFail, "requests-fail"),
        (Self::OneFailureLeft, "one-failure-left"),
        (Self::DiskFills, "disk-fills"),
        (Self::MemoryFills, "memory-fills"),
        (Self::SlowDisk, "slow-disk"),
        (Self::SlowAnswers, "slow-answers"),
        (Self::ClockOff, "clock-off"),
        (Self::FileRefused, "file-refused"),
        (Self::MovesStand, "moves-stand"),
        (Self::CertificateEnds, "certificate-ends"),
        (Self::UpgradeOpen, "upgrade-open"),
        (Self::OpenToAll, "open-to-all"),
    ];

    /// Its name.
    pub const fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Whether somebody should get up for it. The others can wait for the morning.
    pub fn is_critical(self) -> bool {
        self <= Self::RequestsFail
    }
}

impl Serialize for TroubleKind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A node's account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VitalsReport {
    /// What its clock shows, in milliseconds since 1970.
    pub date_ms: u64,
    /// The newest first.
    pub events: Vec<EventReport>,
    /// What is wrong now, as far as it can see that alone.
    pub conditions: Vec<ConditionReport>,
    /// The nodes that it has heard in the last second.
    pub heard: Vec<NodeName>,
    /// The proxies that it hears, and those that it misses.
    pub proxies: Vec<ProxySign>,
    /// How long its disk takes to sync, if that is long.
    pub slow_sync_ms: Option<u64>,
    /// When its disk will be nearly full, if it goes on like this and that is soon.
    pub disk_full_in_ms: Option<u64>,
    /// The same of its limit of memory.
    pub memory_full_in_ms: Option<u64>,
    /// Whether it is above that limit, and has nothing to evict.
    pub is_memory_full: bool,
    /// Whether other machines can reach its port.
    pub is_exposed: bool,
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventReport {
    /// How long ago.
    pub ago_ms: u64,
    /// What, for people.
    pub says: String,
    /// Whether it is about a node or a leader that this one misses, which may be its own fault.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_others: bool,
}

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionReport {
    /// The name of a [`TroubleKind`]; later releases may know more.
    pub kind: String,
    /// The name of a node or of a shard.
    pub about: String,
    /// For how long.
    pub for_ms: u64,
}

/// The last sign of life of a proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxySign {
    /// What tells its process from all others.
    pub run_id: String,
    /// Its label.
    pub name: String,
    /// How long ago it was.
    pub ago_ms: u64,
    /// How the proxy is now.
    pub state: ProxyState,
}

/// How a proxy is, as a node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyState {
    /// It speaks.
    Heard,
    /// It said that it ends, and did.
    Ended,
    /// It is connected, and says nothing.
    Silent,
    /// Its connections broke, and it had not said that it ends.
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
