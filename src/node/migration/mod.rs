//! Moving slots from shard to shard (docs/internals/slot-moves.md): what the leaders of both ends do, step by step.
//!
//! ```text
//!   source's leader                                   target's leader
//!   logs ExportStart          --- Start --->          logs ImportStart
//!   reads its state           --- Piece --->          logs each as it comes, in order
//!   logs ExportRound while    <-- State ----          says what it has applied
//!   much changes meanwhile
//!   logs Freeze: requests are held from here on
//!   reads what is left        --- Finish -->          logs ImportFinish: the decision
//!   redirects what it held    <-- Taken ----
//!   logs ExportEnd: gone
//! ```
//!
//! [`Source`] and [`MoveTarget`] are pure: the shard's [`Keyspace`](crate::keyspace::Keyspace), messages and the time come in, [`MoveAction`]s
//! come out. All that decides is in the logs of the two shards and is judged where it is applied: `keyspace/migration/`. What is in here may be
//! lost with its process or its leadership at any moment: the next leader asks the target what it has, and goes on there.
//!
//! Invariants:
//! - Of a move that was frozen only the target's applied state says how it ends. Silence ends nothing.
//! - A piece that may have been taken is sent again with the same bytes, as long as this leader leads.
//! - What a target has proposed it does not propose again before it knows what became of it, or has waited for long.

pub mod failpoints;
mod pace;
mod pending;
mod plan;
mod progress;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod waits;

use crate::keyspace::Step;
use crate::protocol::internal::migration::{MoveBody, MoveMessage};
use crate::topology::{MoveId, ReplicaId, ShardId};

pub use pace::Bucket;
pub use pending::{PendingRequest, PendingRequests};
pub use progress::TransferStats;
pub use source::{Moved, Source, SourceContext};
pub use target::{MoveTarget, TargetContext};
pub use waits::Waits;

/// Bytes of a piece, roughly. Clients' log entries queue behind pieces: with 32 KiB they waited longer at times; with 8 KiB they waited
/// as long, and moves were slower.
pub const PIECE_BYTES: usize = 16 * 1024;

/// How slots are moved.
#[derive(Clone, Copy, Debug)]
pub struct MoveOptions {
    /// Bytes that a node's leaders send to other shards in a second.
    pub bytes_per_second: u64,
    /// Batches of slots that a leader moves at one time.
    pub parallel: usize,
}

impl Default for MoveOptions {
    fn default() -> Self {
        Self { bytes_per_second: 8 << 20, parallel: 2 }
    }
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveAction {
    /// Put this into the log of the own shard.
    Log(Step<'static>),
    /// Send this to a replica of another shard.
    Send {
        /// The replica.
        to: ReplicaId,
        /// An encoded [`MoveMessage`].
        message: Vec<u8>,
    },
}

/// An encoded message.
pub(super) fn encoded(to: ShardId, from: (ShardId, ReplicaId), id: MoveId, body: MoveBody<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    MoveMessage { to, from: from.0, replica: from.1, id, body }.encode(&mut out);
    out
}
