//! What the cluster looks like now, as one process sees it.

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

/// The target of the lines of the audit log.
pub const AUDIT: &str = "pontoon::audit";

/// The operating system's reason in its words, without its number.
pub fn os_reason(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(words, _)| words.to_lowercase())
}
