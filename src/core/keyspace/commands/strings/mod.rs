//! String commands, one file per family. Replies and the order of validation match Redis 7.2, or 8.8 for what is newer.

mod basic;
mod bounded;
mod comparison;
mod counter;
mod lcs;
mod options;
mod range;

pub use options::{Condition, ExpiryOption, GivenTime, TimeUnit};

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] =
    &[basic::COMMANDS, bounded::COMMANDS, comparison::COMMANDS, counter::COMMANDS, lcs::COMMANDS, range::COMMANDS];
