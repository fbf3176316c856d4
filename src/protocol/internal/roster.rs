//! Proxy discovery for Redis Cluster clients: the endpoint that a proxy advertises, and the JSON of
//! [`Kind::Roster`](super::frame::Kind::Roster), in which a node lists the proxies that it hears from.

use std::net::IpAddr;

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

/// A proxy that takes a share of the slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// The unique ID of the proxy process.
    pub run_id: String,
    /// The proxy's IP address, as the node sees it.
    pub from: IpAddr,
    /// The endpoint that the proxy advertises.
    pub endpoint: ProxyEndpoint,
}
