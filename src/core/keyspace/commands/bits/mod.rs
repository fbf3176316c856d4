//! Bit commands: strings seen as arrays of bits, the highest bit of the first byte first.

mod count;
mod field;
mod offset;
mod operation;
mod single;

pub use field::{bytes_of_bitfield, reach_of_bitfield};
pub use single::reach_of_setbit;

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[count::COMMANDS, field::COMMANDS, operation::COMMANDS, single::COMMANDS];
