//! Transactions over several shards (docs/internals/transactions.md): what their leaders tell each other, and what they log.
//!
//! `operation` is what is asked of locked slots, `message` goes from leader to leader, `step` into a log. `by_key` takes commands apart
//! that take something from one of several keys.

mod by_key;
mod message;
mod operation;
mod step;

pub use by_key::{Taking, for_one_key, is_nothing, taking};
pub use message::{LockName, SlotList, TxnBody, TxnMessage};
pub use operation::{Operation, OperationAnswer};
pub use step::{LockDecision, TxnStep};

use crate::topology::Level;

/// The level from which on a request may be about keys of several shards.
pub const ACROSS_FROM: Level = Level(1);
/// What one transaction may ask of shards, and what they may answer, in bytes. Heartbeats wait behind it on the links between nodes.
pub const TRAVEL_BYTES_MAX: usize = 16 << 20;
/// The reply to a script that has done nothing, since it needs keys that it did not declare and that are not free at its shard. No client
/// gets it.
pub const NEEDS_LOCKS: &[u8] = b"@";
/// The reply to a listener whose time is over, and whose key still has nothing.
pub const NOTHING_CAME: &[u8] = b":0\r\n";
/// The reply to a listener who is to look again.
pub const LOOK_AGAIN: &[u8] = b":1\r\n";
