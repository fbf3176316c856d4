//! Bytes and their meaning, without IO: RESP, the protocols of memcached and beanstalkd, the proxy-node frames, the command table, the texts of errors.

pub mod access;
pub mod across;
pub mod backup;
pub mod beanstalk;
pub mod catch_up;
pub mod command;
pub mod control;
pub mod coverage;
pub mod cron;
pub mod errors;
pub mod export;
pub mod frame;
pub mod glob;
pub mod identity;
pub mod key_counts;
pub mod measures;
pub mod memcached;
pub mod memory;
pub mod messages;
pub mod moves;
pub mod numbers;
pub mod orphan;
pub mod patience;
pub mod prose;
pub mod queue_parts;
pub mod queue_report;
pub mod reply;
pub mod reply_scan;
pub mod request;
pub mod request_body;
pub mod request_kind;
pub mod roster;
pub mod script;
pub mod split;
pub mod tls_report;
pub mod transaction;
pub mod users_report;
pub mod verification;
pub mod vitals;
pub mod wire;

/// The Redis whose commands and replies these are.
pub const REDIS_VERSION: &str = "7.2.6";
