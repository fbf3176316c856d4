//! Sorted set commands, one file per family. Replies and the order of validation match Redis 7.2.

mod add;
mod bounds;
mod combine;
mod member;
pub mod pop;
mod range;
mod remove;
mod sample;
mod scan;
#[cfg(test)]
mod tests;

pub use add::{AddOptions, add_members};
pub use pop::{PopForm, PopFrom, pop, pop_members};
pub use range::{selected_count, store};
pub use remove::of_rebuilding;

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[
    add::COMMANDS,
    combine::COMMANDS,
    member::COMMANDS,
    pop::COMMANDS,
    range::COMMANDS,
    remove::COMMANDS,
    sample::COMMANDS,
    scan::COMMANDS,
];
