//! Counters and measurements, for metrics, `INFO` and load reports.

mod command_stats;
pub mod load;
pub mod metrics;
pub mod process;
pub mod server_stats;
pub use self::command_stats::CommandStats;
