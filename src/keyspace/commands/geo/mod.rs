//! Places on the earth, as members of a sorted set whose scores are geohashes of 52 bits.
//!
//! Every replica computes what a search stores, so all must agree to the last bit: angles go through `libm`, never through the system's
//! library. The order of operations is that of Redis 7.2, so that rounding is, too.
//!
//! From the ground up: `point` < `cell` < `shape` < `query` < `members`, `search` (commands).

mod cell;
mod members;
mod point;
mod query;
mod search;
mod shape;

pub use search::candidates;

use crate::keyspace::apply::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] = &[members::COMMANDS, search::COMMANDS];
