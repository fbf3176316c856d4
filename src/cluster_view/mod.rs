//! One process's view of the cluster: routing, node health, the config file, security, and the monitoring endpoints.

pub mod accepted;
pub mod admin;
pub mod config_file;
pub mod follow;
pub mod health;
pub mod last_status;
pub mod readiness;
pub mod routing;
pub mod security;
pub mod upgrade;
pub mod watcher;

/// The `tracing` target of audit log lines.
pub const AUDIT: &str = "pontoon::audit";
