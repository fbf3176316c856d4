//! Commands on lists. Replies and the order of their checks are those of Redis 7.2.
//!
//! The cores of `pop` and `relocate` take keys, ends and counts, not arguments: what serves a blocked client calls them.

mod element;
mod end;
pub mod pop;
mod position;
mod push;
mod range;
pub mod relocate;
#[cfg(test)]
mod tests;

pub use end::end_of;

use crate::keyspace::apply::call::Commands;

/// The commands of every file here.
pub const COMMANDS: &[Commands] =
    &[element::COMMANDS, pop::COMMANDS, position::COMMANDS, push::COMMANDS, range::COMMANDS, relocate::COMMANDS];
