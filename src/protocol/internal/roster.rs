//! Which proxies clients of Redis Cluster may use: what a proxy says of itself, and the JSON of
//! [`Kind::Roster`](super::frame::Kind::Roster), in which a node lists those that it hears.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Where clients reach a proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyEndpoint {
    /// A name or an IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Whether an operator said so. Else it is what the proxy listens on, which may be all addresses of its machine, or loopback.
    pub is_announced: bool,
}

impl ProxyEndpoint {
    /// The address that it listens on, unless another is announced.
    pub fn listening(&self) -> Option<IpAddr> {
        self.host.parse().ok().filter(|_| !self.is_announced)
    }
}

/// A proxy that takes a share of the slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// What tells its process from all others.
    pub run_id: String,
    /// Its machine, as the node sees it.
    pub from: IpAddr,
    /// What it says of itself.
    pub endpoint: ProxyEndpoint,
}
