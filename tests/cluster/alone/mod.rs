//! Tests whose outcome depends on the CPUs, so each runs [alone](crate::support::Alone).
//!
//! Tests start in the order of their names, so these come first. Later, each would leave the machine half idle until the longest
//! running test had ended.

mod flood;
mod long_scripts;
mod long_value;
mod slow_shards;
