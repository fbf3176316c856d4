//! The proxy: reads requests from client sockets, routes them to the shards that own their keys, and returns the replies in order.
//!
//! The client-facing code is in [`frontend`](frontend). This module has its two backends, which do no I/O: [`raft`] for Pontoon's
//! nodes, and [`redis`] for groups of Redis servers. A `worker` is a thread that owns the sockets of one backend, and drives it through the
//! interface in `links`. [`start()`] runs the workers and what they share: the file watcher, metrics and shutdown.
//! `docs/internals/proxy.md` explains the design. [`tarantool`] is a proxy of its own, which shares none of that request path.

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
