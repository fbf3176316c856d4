//! What a node has measured of its own disk, process and links (docs/internals/membership.md: suspects).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::topology::NodeName;

/// A link that has been silent for this long is cut.
pub const CUT_MS: u64 = 5_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    pub disk: StrikesReport,
    pub ticks: StrikesReport,
    pub links: BTreeMap<NodeName, LinkReport>,
    /// The number of proxy processes that it hears.
    pub proxies: u64,
    /// The times that it has heard no proxy at all.
    pub proxy_outages: StrikesReport,
}

/// A run of delays, which ends after a quiet time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StrikesReport {
    pub count: u32,
    /// The length of the last delay.
    pub delay_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    pub strikes: StrikesReport,
    /// The time since the peer's last clock message, or since it should have echoed one. It sends one each second.
    pub silent_ms: u64,
    /// The most that the node has lately sent to the peer between two such messages.
    #[serde(default)]
    pub burst_bytes: u64,
    /// The size of the bursts that it still sends regularly. A lack of strikes shows only that the link is fast enough for these.
    #[serde(default)]
    pub regular_bytes: u64,
}
