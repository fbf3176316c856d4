//! The limits on what one request may cost, beyond which it is rolled back.

use super::errors;
use super::wire::{Wire, wire_enum};

/// The size limit of a string, or of an item in a collection.
pub const VALUE_BYTES_MAX: u32 = 64 << 20;
/// The most that a script or transaction may add to one shard, not counting its largest command.
pub const GROWTH_BYTES_MAX: u64 = 256 << 20;
/// The most that it may add while memory is full. As in Redis, a script is not refused once it has written, so that it can free memory.
pub const GROWTH_WHILE_FULL_BYTES_MAX: u64 = 64 << 10;
/// The most work of a transaction in one shard, not counting its longest command: ten seconds at worst.
pub const TRANSACTION_STEPS_MAX: u64 = 500_000_000;
/// The same for each shard of a cross-shard transaction, which holds locks and runs everything twice.
pub const CROSS_SHARD_STEPS_MAX: u64 = 50_000_000;

wire_enum! {
    /// The limit that a request has exceeded.
    pub enum Excess {
        Growth = 0,
        GrowthWhileFull = 1,
        Work = 2,
        Reply = 3,
        Memory = 4,
        /// It writes to a database that an import holds. Requires feature level 9.
        ImportHold = 5,
    }
}

impl Excess {
    pub const fn error(self) -> &'static str {
        match self {
            Self::Growth => {
                "ERR the request added more than 256 MiB to a shard and was rolled back; split it into smaller ones"
            }
            Self::GrowthWhileFull => {
                "OOM command not allowed when used memory > 'maxmemory'. The request added more than 64 KiB and was rolled back"
            }
            Self::Work => "ERR the transaction ran for too long and was rolled back; split it into smaller ones",
            Self::Reply => errors::REPLY_TOO_LONG,
            Self::Memory => errors::WORKING_MEMORY,
            Self::ImportHold => errors::HELD_BY_IMPORT,
        }
    }
}
