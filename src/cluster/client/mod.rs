//! The client for control requests to nodes, and the operations built on it.
//!
//! Operator commands use it, and so do nodes and proxies: to propose a changed `shards.toml`, and to serve `SYNC` (`export`).

pub mod census;
mod dial;
pub mod export;
pub mod feasibility;
pub mod old_releases;
pub mod operator;

pub use dial::{dial, secure};
