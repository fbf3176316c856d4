//! Messages, keyspace events and invalidations between nodes and proxies (docs/internals/messages.md).

mod notice;
mod wire;

pub use notice::{EventClass, Notice, NoticeKind, notices};
