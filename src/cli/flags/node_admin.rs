//! A node's `--admin-listen`. The port may be an offset from the node's own port, so that one setting suits all nodes of a machine.

use std::net::SocketAddr;

use anyhow::Context;

use crate::cli::args::listen_address;

/// Where a node serves metrics and health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminAddress {
    address: SocketAddr,
    /// Whether its port is added to the node's.
    is_distance: bool,
}

impl AdminAddress {
    /// Reads `HOST:PORT` or `HOST:+DISTANCE`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let plain = text.replacen(":+", ":", 1);
        Ok(Self { address: listen_address(&plain)?, is_distance: plain != text })
    }

    /// Resolves the address for a node that listens on `port`.
    pub fn beside(self, port: u16) -> anyhow::Result<SocketAddr> {
        let (base, given) = (if self.is_distance { port } else { 0 }, self.address.port());
        let port =
            base.checked_add(given).with_context(|| format!("--admin-listen: {base} + {given} is not a valid port"))?;
        Ok(SocketAddr::new(self.address.ip(), port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_fixed_or_above_the_nodes() {
        let beside = |text, port| AdminAddress::parse(text).unwrap().beside(port).ok().map(|it| it.to_string());
        assert_eq!(beside("127.0.0.1:2000", 7001).unwrap(), "127.0.0.1:2000");
        assert_eq!(beside("[::]:+2000", 7001).unwrap(), "[::]:9001");
        assert_eq!(beside("127.0.0.1:+2000", 64_000), None);
        assert!(AdminAddress::parse("+2000").is_err() && AdminAddress::parse("127.0.0.1:+").is_err());
    }
}
