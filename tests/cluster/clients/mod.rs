//! What clients see: commands, protocols, users and limits.

mod across;
mod all_keys;
mod atomic;
mod beanstalk;
mod blocking;
mod commands;
mod connecting;
mod databases;
mod eviction;
mod memcached;
mod memcached_access;
pub mod memory;
mod messages;
mod monitor;
mod nesting;
mod pipelines;
mod plain;
mod scripts;
mod sharing;
mod streams;
mod tasks;
mod transactions;
mod users;
mod values;
