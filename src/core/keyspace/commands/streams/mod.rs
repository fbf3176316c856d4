//! Stream commands (docs/guides/streams.md). The value is in `value/stream`, and `blocking` handles clients that wait for entries.
//!
//! Times in IDs and deliveries are wall-clock times as recorded in the log. So they mean the same in every slot and shard.

mod add;
mod arguments;
mod claim;
mod groups;
mod idle;
mod info;
mod lag;
mod pending;
mod producers;
mod range;
mod read;
mod references;
mod release;
mod replies;
#[cfg(test)]
mod tests;
mod work;

pub use add::{ImportedAdd, approximation_position, imported_add};
pub use idle::next_claim_in_ms;
pub use lag::entries_up_to;
pub use read::with_fixed_ids;
#[cfg(test)]
pub use tests::example;
pub use work::{certain_searches, listing_steps, read_bytes, searches};

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[
    add::COMMANDS,
    claim::COMMANDS,
    groups::COMMANDS,
    info::COMMANDS,
    pending::COMMANDS,
    producers::COMMANDS,
    range::COMMANDS,
    read::COMMANDS,
    references::COMMANDS,
    release::COMMANDS,
];
