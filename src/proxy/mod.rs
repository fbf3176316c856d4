//! A client's requests: in from sockets, to the shards that own their keys, and back in order.
//!
//! What faces clients is in [`frontend`](crate::frontend). Here are two backends for it, free of IO: [`raft`], and [`redis`] where shards are
//! groups of Redis servers. `worker` is a thread that gives either of them sockets (`links` is what it needs of them for that). [`start()`]
//! runs as many as asked for, and what they share: the file's watcher, metrics, the end. `docs/internals/proxy.md` has the reasons.

mod links;
mod load_reports;
mod metrics;
pub mod raft;
pub mod redis;
pub mod start;
mod worker;

pub use start::{BeanstalkOptions, MemcachedOptions, OtherPorts, Proxy, ProxyError, ProxyOptions, start};
