//! Proxy discovery for Redis Cluster clients: the endpoint that a proxy advertises, and the JSON of
//! [`Kind::Roster`](super::frame::Kind::Roster), in which a node lists the proxies that it hears from.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Where clients reach a proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyEndpoint {
    /// A name or an IP address.
    pub host: String,
    pub port: u16,
    /// Whether an operator configured this address. Otherwise it is the listen address, which may be a wildcard or loopback.
    pub is_announced: bool,
}

impl ProxyEndpoint {
    /// The address that it listens on, unless another is announced.
    pub fn listening(&self) -> Option<IpAddr> {
        self.host.parse().ok().filter(|_| !self.is_announced)
    }
}

/// A proxy to which the others may send clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// The unique ID of the proxy process.
    pub run_id: String,
    /// The proxy's IP address, as the node sees it.
    pub from: IpAddr,
    /// The endpoint that the proxy advertises.
    pub endpoint: ProxyEndpoint,
    /// The port of its `--sentinel-listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_port: Option<u16>,
    /// Whether it fails its readiness check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unready: bool,
    /// The address of its `--replica-listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<SocketAddr>,
    /// Whether it is shutting down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_draining: bool,
    /// The Unix time since which it has been ready, by its own clock. Like the next field, it is set from feature level 9 on.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ready_since_ms: u64,
    /// Whether only Sentinel clients may be sent to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hides_from_map: bool,
}

/// A node's response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub live: Vec<RosterEntry>,
    /// The proxies that have recently left or fallen silent, and whose address no live one has.
    pub departed: Vec<RosterEntry>,
}

impl Roster {
    pub fn decode(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

/// Identifies the JSON of a roster. A request carries the tag of the roster that the proxy has. If the roster
/// is unchanged, the response is that tag, which cannot be mistaken for JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RosterTag([u8; 9]);

impl RosterTag {
    pub fn of(json: &[u8]) -> Self {
        let mut tag = [b'='; 9];
        tag[1..].copy_from_slice(&xxhash_rust::xxh3::xxh3_64(json).to_le_bytes());
        Self(tag)
    }

    pub fn decode(payload: &[u8]) -> Option<Self> {
        payload.try_into().ok().filter(|_| payload.starts_with(b"=")).map(Self)
    }

    pub const fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl RosterEntry {
    /// Whether both are one process, or have one address, as after a restart or behind a load balancer.
    pub fn is_same_as(&self, other: &Self) -> bool {
        let is_machine_implied = self.endpoint.listening().is_some_and(|ip| ip.is_unspecified() || ip.is_loopback());
        self.run_id == other.run_id
            || self.endpoint == other.endpoint && (!is_machine_implied || self.from == other.from)
    }
}

/// The name of the Sentinel port in a proxy's report.
pub const SENTINEL_PORT: &str = "sentinel";

pub(super) const fn is_zero(number: &u64) -> bool {
    *number == 0
}
