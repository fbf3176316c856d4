//! Commands on sets, one file per family. Replies and the order of their checks are those of Redis 7.2.

mod algebra;
mod members;
mod random;
mod scan;
#[cfg(test)]
mod tests;

use crate::keyspace::apply::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] = &[algebra::COMMANDS, members::COMMANDS, random::COMMANDS, scan::COMMANDS];
