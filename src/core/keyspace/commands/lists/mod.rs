//! List commands. Replies and the order of validation match Redis 7.2.
//!
//! The core functions of `pop` and `relocate` take keys, ends and counts instead of raw arguments, so that blocking commands can call them.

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

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] =
    &[element::COMMANDS, pop::COMMANDS, position::COMMANDS, push::COMMANDS, range::COMMANDS, relocate::COMMANDS];
