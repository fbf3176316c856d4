//! The state of the memcached port.

use std::sync::atomic::AtomicU64;

/// The memcached settings and state that a proxy's workers share.
#[derive(Debug, Default)]
pub struct MemcachedPort {
    /// Whether clients may use `flush_all`.
    pub may_flush: bool,
    /// The largest value that clients may store.
    pub data_bytes_max: usize,
    /// The wall clock time at which a delayed `flush_all` is due, or 0 if none is pending.
    pub(crate) flush_due_ms: AtomicU64,
    /// The minute, by the wall clock, in which a client of the binary protocol was last logged.
    pub(crate) binary_logged_minute: AtomicU64,
}
