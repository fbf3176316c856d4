//! Commands on streams (docs/guides/streams.md). The value is in `value/stream`; who waits for entries, in `blocking`.
//!
//! The times in ids and deliveries are dates, by what the log says of the wall clock. So they mean the same in every slot and shard.

mod add;
mod arguments;
mod claim;
mod groups;
mod info;
mod lag;
mod pending;
mod range;
mod read;
mod replies;
#[cfg(test)]
mod tests;
mod work;

pub use lag::entries_up_to;
pub use read::with_fixed_ids;
#[cfg(test)]
pub use tests::example;
pub use work::searches;

use crate::keyspace::apply::call::Commands;

/// The commands of all files here.
pub const COMMANDS: &[Commands] = &[
    add::COMMANDS,
    claim::COMMANDS,
    groups::COMMANDS,
    info::COMMANDS,
    pending::COMMANDS,
    range::COMMANDS,
    read::COMMANDS,
];
