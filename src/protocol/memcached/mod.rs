//! memcached's text protocol, with its meta commands, as of 1.6.18.
//!
//! A request becomes a command of the table (`parser`), so that it is checked, routed, sent again and counted as any other. Shards answer
//! those commands (`MC.GET` and so on) in RESP, with memcached's text inside; `reply` takes it out, and words all other answers anew.
//! Shards read numbers and the flags of meta commands by the same code as the parser (`decimal`, `meta`).
//!
//! Deliberately absent: the binary protocol, UDP, and what is about slabs and the LRU of one process.

pub mod base64;
pub mod decimal;
pub mod lines;
mod meta;
mod parser;
mod reply;
pub mod stats;

pub use meta::{MetaFlags, around_marks};
pub use parser::{Demand, MemcachedParser, MemcachedRequest, Permissions};
pub use reply::{translate, translate_error};

/// The longest key.
pub const KEY_BYTES_MAX: usize = 250;
/// The longest value that a proxy can allow: that of a shard.
pub const DATA_BYTES_MAX: usize = 64 * 1024 * 1024;
/// An expiry of up to so many seconds counts from now; a higher one is a unix time.
pub const DURATION_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;

/// The words of a line.
#[inline]
fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}
