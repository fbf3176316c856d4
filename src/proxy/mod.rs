//! The proxy: reads requests from client sockets, routes them to the shards that own their keys, and returns the replies in order.
//!
//! Each folder may use only those below it, which `tests/architecture.rs` checks:
//!
//! | folder | job |
//! | --- | --- |
//! | `server` | owns the threads and sockets |
//! | [`frontend`] | parses and dispatches requests, and delivers their answers |
//! | [`features`] | scripts, pub/sub, search, tasks and Sentinel |
//! | [`commands`] | answers the commands that need no shard |
//! | [`forward`], [`redis`] | send writes to the leader and reads to any replica, on Pontoon's nodes or on Redis servers |
//! | [`leaders`] | tracks leaders through heartbeats |
//! | [`routing`] | hashes keys to shards, and keeps the order of a pipeline |
//! | [`clients`] | connections and their requests |
//! | [`process`] | settings, and the data that workers share |
//!
//! `docs/internals/architecture.md` follows a request through them. [`tarantool`] is a proxy of its own, with its own request path.

pub mod clients;
pub mod commands;
pub mod features;
pub mod forward;
pub mod frontend;
pub mod leaders;
pub mod process;
pub mod redis;
pub mod routing;
mod server;
pub mod tarantool;

pub use self::server::client_limit::default_workers_max;
pub use self::server::container::ContainerOptions;
pub use self::server::start::{
    BeanstalkOptions, MemcachedOptions, OtherPorts, Proxy, ProxyError, ProxyOptions, UnixSocket, start,
};
