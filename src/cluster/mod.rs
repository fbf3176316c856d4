//! What nodes, proxies and commands share about the cluster: the hot `reload` of `shards.toml`, the `client` for control requests, the
//! `scheduler`, secrets and certificates, and the monitoring endpoints.

pub mod admin;
pub mod client;
pub mod readiness;
pub mod reload;
pub mod scheduler;
pub mod security;
pub mod upgrade;

/// The `tracing` target of audit log lines.
pub const AUDIT: &str = "pontoon::audit";
