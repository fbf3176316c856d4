//! What memcached's clients do to strings: the commands that [their requests](crate::protocol::memcached) become.
//!
//! A reply is memcached's text inside of RESP: a word as a simple string, anything longer as a byte string, the values of `get` as an
//! array. Keys of other types are absent to reads, and an error to changes.
//!
//! A key's token for `cas` is its version and its slot. So it follows from the replicated state, moves with the slot, and no two keys
//! share one. A new expiry and the mark `W` leave it as it is.

mod classic;
mod flags;
mod item;
mod meta;
#[cfg(test)]
mod tests;

use crate::keyspace::apply::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] = &[classic::COMMANDS, flags::COMMANDS, meta::COMMANDS];
