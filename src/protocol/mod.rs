//! Bytes and their meaning, without IO: RESP, the protocols of memcached and beanstalkd, the proxy-node frames, the command table, the texts of errors.

pub mod access;
pub mod beanstalk;
pub mod command;
pub mod cron;
pub mod deadlines;
pub mod errors;
pub mod glob;
pub mod internal;
pub mod memcached;
pub mod numbers;
pub mod prose;
pub mod queue_parts;
pub mod reports;
pub mod resp;
pub mod script;
pub mod wire;

/// The Redis whose commands and replies these are.
pub const REDIS_VERSION: &str = "7.2.6";
