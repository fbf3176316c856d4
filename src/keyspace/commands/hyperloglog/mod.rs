//! HyperLogLog: a string that counts distinct elements in 12 KiB at most, with a standard error of 0.81%.
//!
//! The string is a *sketch* in Redis's own bytes, so `GET` and `SET` carry it from one to the other. Any client can write any string, so
//! a sketch is checked whole before it is used.
//!
//! Deliberately absent: `PFCOUNT` is a read, so it does not keep its result in the sketch as Redis's does.
//!
//! From the ground up: `registers` < `dense`, `sparse` < `sketch` < `commands`, `debug`.

mod commands;
mod debug;
mod dense;
mod registers;
mod sketch;
mod sparse;
#[cfg(test)]
mod tests;

pub use debug::test_hyperloglog;
pub use sketch::sparse_bytes;

use crate::keyspace::apply::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] = &[commands::COMMANDS, debug::COMMANDS];
