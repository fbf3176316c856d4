//! What memcached's clients do to strings.

mod flags;
#[cfg(test)]
mod tests;

use super::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] = &[flags::COMMANDS];
