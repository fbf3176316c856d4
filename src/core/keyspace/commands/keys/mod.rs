//! Generic key commands, for values of any type.

mod dump;
mod expire;
mod hold;
mod inspect;
mod rename;
mod scan;
pub mod sort;
mod swap;
mod whole;

pub use expire::{Conditions, ttl_reply};
pub use scan::{scan_number, scan_slot};
pub use whole::{check_flush, keys_of, random_key_of};

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[
    dump::COMMANDS,
    expire::COMMANDS,
    hold::COMMANDS,
    inspect::COMMANDS,
    rename::COMMANDS,
    scan::COMMANDS,
    sort::COMMANDS,
    swap::COMMANDS,
    whole::COMMANDS,
];
