//! The timeouts of connections to nodes and servers.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthTimes {
    pub heartbeat: Duration,
    /// The heartbeat interval while there are no requests. Changes are reported immediately in any case.
    pub heartbeat_at_rest: Duration,
    /// A connection is dropped if nothing is received for this long.
    pub silence_max: Duration,
    /// The timeout for a connect and its handshake. It is doubled after a failure, to allow for high-latency links.
    pub connect_max: Duration,
    /// The backoff after the first failed connect. Each further failure doubles it.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
}

impl Default for HealthTimes {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            heartbeat_at_rest: Duration::from_millis(500),
            silence_max: Duration::from_millis(1500),
            connect_max: Duration::from_secs(1),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_secs(1),
        }
    }
}
