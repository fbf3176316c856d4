//! HyperLogLog: a string that counts distinct elements in 12 KiB at most, with a standard error of 0.81%.
//!
//! The string is a *sketch* in Redis's own format, so `GET` and `SET` can copy it between Redis and Pontoon. Any client can write any
//! string, so a sketch is fully validated before use.
//!
//! Deliberate difference from Redis: `PFCOUNT` is a read, so it does not cache its result in the sketch, but in `recent`.
//!
//! The layers, from the bottom: `registers`; `dense` and `sparse`; `sketch`; `commands` and `debug`.

mod commands;
mod debug;
mod dense;
mod recent;
mod registers;
mod sketch;
mod sparse;
#[cfg(test)]
mod tests;

pub use debug::test_hyperloglog;
pub use sketch::sparse_bytes;

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[commands::COMMANDS, debug::COMMANDS];
