//! memcached's text protocol, with its meta commands, as of 1.6.18.
//!
//! `parser` translates a request into a command of the command table, so that it is checked, routed, retried and counted like any other.
//! Shards answer these commands (`MC.GET` and so on) with memcached text wrapped in RESP. `reply` unwraps it and translates all other
//! replies. Shards parse numbers and meta flags with the same code as the parser (`decimal`, `meta`).
//!
//! Not supported: the binary protocol, UDP, and commands for slabs and the per-process LRU.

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

pub const KEY_BYTES_MAX: usize = 250;
/// The longest value that a proxy can allow: that of a shard.
pub const DATA_BYTES_MAX: usize = 64 * 1024 * 1024;
/// An expiry up to this many seconds is relative; a larger one is a Unix time.
pub const DURATION_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;

#[inline]
fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}
