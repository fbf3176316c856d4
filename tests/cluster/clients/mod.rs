//! What clients see: commands, protocols, users and limits.

mod across;
mod all_keys;
mod beanstalk;
mod blocking;
mod claims;
mod commands;
mod databases;
mod eviction;
mod memcached;
mod memcached_access;
mod memory;
mod messages;
mod monitor;
mod order;
mod pipelines;
mod plain;
mod scripts;
mod sentinel;
mod streams;
mod tasks;
mod transactions;
mod unix_sockets;
mod users;
mod values;
