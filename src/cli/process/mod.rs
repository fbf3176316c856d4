//! The process's surroundings: logging, signals, systemd and the terminal.

mod log_output;
pub mod logging;
pub mod profile;
mod script_log;
pub mod signals;
pub mod systemd;
pub mod terminal;
