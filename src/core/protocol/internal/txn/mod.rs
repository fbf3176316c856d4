//! Two-phase commit for cross-shard transactions (docs/internals/transactions.md): the messages between leaders, and the log entries.
//!
//! `operation` defines what runs on locked slots, `message` what leaders exchange, and `step` what they log. `by_key` splits commands that
//! take from one of several keys.

pub mod batch;
mod by_key;
mod directive;
mod message;
mod operation;
mod step;

pub use by_key::{HEAD_OF_ONE, for_one_key, is_nothing, merge_streams};
pub use directive::{CollectCursor, Directive, PrepareReport};
pub use message::{LockName, Seniority, SlotList, TxnBody, TxnMessage, UnaddressedMessage};
pub use operation::{Operation, OperationAnswer, ScannedKey};
pub use step::{DecidedWrite, LockDecision, TxnStep};

/// The size limit for a transaction's requests to shards and for their responses. It bounds how long heartbeats queue on node links.
pub const TRAVEL_BYTES_MAX: usize = 16 << 20;
/// The internal reply of a script that had no effect because it needs undeclared keys that are not free at its shard. Clients never see it.
pub const NEEDS_LOCKS: &[u8] = b"@";
/// The internal reply of a write that was skipped. It must be sent again under a new write ID. Clients never see it.
pub const SKIPPED: &[u8] = b"@@";
/// The reply to a `Listen` request that timed out while its key still had nothing.
pub const NOTHING_CAME: &[u8] = b":0\r\n";
/// The reply to a `Listen` request whose sender should check the key again.
pub const LOOK_AGAIN: &[u8] = b":1\r\n";

/// Whether a reply is [`NEEDS_LOCKS`], [`SKIPPED`] or a [redirect](crate::protocol::script::write_elsewhere).
pub fn had_no_effect(reply: &[u8]) -> bool {
    reply.starts_with(NEEDS_LOCKS)
}
