//! String commands, one file per family. Replies and the order of validation match Redis 7.2.

mod basic;
mod counter;
mod lcs;
mod options;
mod range;

pub use options::{Condition, ExpiryOption, GivenTime, TimeUnit};

use crate::keyspace::apply::call::Commands;

pub const COMMANDS: &[Commands] = &[basic::COMMANDS, counter::COMMANDS, lcs::COMMANDS, range::COMMANDS];
