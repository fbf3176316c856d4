//! Set commands, one file per family. Replies and the order of validation match Redis 7.2.

mod algebra;
mod members;
mod random;
mod scan;
#[cfg(test)]
mod tests;

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[algebra::COMMANDS, members::COMMANDS, random::COMMANDS, scan::COMMANDS];
