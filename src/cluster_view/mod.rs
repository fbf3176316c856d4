//! One process's view of the cluster: routing, node health, config reload, security, and the client for control requests.

pub mod accepted;
pub mod admin;
pub mod config_file;
pub mod export;
pub mod follow;
pub mod health;
pub mod last_status;
pub mod leaders;
pub mod operator;
pub mod reload;
pub mod replacement;
pub mod routing;
pub mod security;
pub mod upgrade;
pub mod watcher;

/// The `tracing` target of audit log lines.
pub const AUDIT: &str = "pontoon::audit";

/// An OS error's message without its error number.
pub fn os_reason(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(words, _)| words.to_lowercase())
}
