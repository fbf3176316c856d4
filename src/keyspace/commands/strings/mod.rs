//! String commands, one file per family. Replies and the order of their checks are those of Redis 7.2.

mod basic;
mod counter;
mod lcs;
mod options;
mod range;

pub use options::{ExpiryOption, GivenTime, TimeUnit};

use crate::keyspace::apply::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] = &[basic::COMMANDS, counter::COMMANDS, lcs::COMMANDS, range::COMMANDS];
