//! The string commands that [memcached requests](crate::protocol::memcached) are translated to.
//!
//! A reply is memcached's text wrapped in RESP: a single word as a simple string, anything longer as a bulk string, and the values of `get`
//! as an array. Reads treat keys of other types as missing, and writes to them fail.
//!
//! A key's CAS token consists of its version and its slot. So it is derived from replicated state, migrates with the slot, and is unique
//! across keys. Changing the expiry or setting the `W` mark does not change it.

mod classic;
mod flags;
mod item;
mod meta;
#[cfg(test)]
mod tests;

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[classic::COMMANDS, flags::COMMANDS, meta::COMMANDS];
