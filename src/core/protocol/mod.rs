//! Wire formats without I/O: RESP, the protocols of memcached, beanstalkd and Tarantool, the internal
//! frames, the command table and error messages.

use crate::topology::history::REDIS_8_FROM;
pub mod access;
pub mod beanstalk;
pub mod command;
pub mod cron;
pub mod deadlines;
pub mod errors;
pub mod excess;
pub mod glob;
pub mod help;
pub mod internal;
pub mod memcached;
pub mod numbers;
pub mod once;
pub mod outage;
pub mod prose;
pub mod queue_parts;
pub mod reports;
pub mod resp;
pub mod script;
pub mod search;
pub mod tarantool;
pub mod wire;
pub mod work_limit;

/// The Redis version whose commands Pontoon has at a feature level. A proxy of Redis servers has the first. Clients choose their commands by it.
pub fn redis_version(level: crate::topology::Level) -> &'static str {
    if level >= REDIS_8_FROM { "8.8.0" } else { "7.2.6" }
}
