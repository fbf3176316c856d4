//! Live slot migration between shards (docs/internals/slot-moves.md): the state machines of the source's and the target's leaders.
//!
//! ```text
//!   source's leader                                   target's leader
//!   logs ExportStart          --- Start --->          logs ImportStart
//!   reads its state           --- Piece --->          logs each as it comes, in order
//!   logs ExportRound while    <-- State ----          reports what it has applied
//!   many keys keep changing
//!   logs Freeze: requests are held from here on
//!   reads the remainder       --- Finish -->          logs ImportFinish: the commit point
//!   redirects held requests   <-- Taken ----
//!   logs ExportEnd: gone
//! ```
//!
//! [`Source`] and [`MoveTarget`] do no I/O: they take the shard's [`Keyspace`](crate::keyspace::Keyspace), messages and the time, and
//! return [`MoveAction`]s. Everything that determines the outcome is in the two shards' logs and is validated at apply
//! (`keyspace/migration/`). The state in this module may be lost at any time, in a crash or a leader change. The next leader asks the
//! target what it has, and resumes there.
//!
//! Invariants:
//! - After the freeze, only the target's applied state determines the outcome. A timeout never does.
//! - A piece that may have been received is resent with identical bytes, for as long as this leader leads.
//! - A target does not propose a step again until it knows the first proposal's outcome, or a long timeout has passed.
//!
//! If the target has accepted a piece that an earlier leader split differently, the cursor reveals this, or failing
//! that the digest. Reads carry the epoch that their proxy knows, and a replica that is behind it refuses them.

pub mod failpoints;
mod pace;
mod pending;
mod plan;
mod progress;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod transit;
mod waits;

use crate::keyspace::Step;
use crate::protocol::internal::migration::{MoveBody, MoveMessage};
use crate::topology::{MoveId, ReplicaId, ShardId};

pub use pace::Bucket;
pub use pending::{PendingRequest, PendingRequests};
pub use progress::TransferStats;
pub use source::{ExportPieces, ExportPosition, Moved, Source, SourceContext};
pub use target::{MoveTarget, TargetContext};
pub use transit::Echoes;
pub use waits::Waits;

/// Bytes of a piece, roughly. Clients' log entries queue behind pieces: with 32 KiB they waited longer at times; with 8 KiB they waited
/// as long, and moves were slower.
pub const PIECE_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug)]
pub struct MoveOptions {
    /// The most bytes per second that a node's leaders together send to other shards.
    pub bytes_per_second: u64,
    /// The most batches of slots that a leader moves concurrently. By default, that depends on the round trip.
    pub parallel: Option<usize>,
}

impl Default for MoveOptions {
    fn default() -> Self {
        Self { bytes_per_second: 8 << 20, parallel: None }
    }
}

/// An action for the replica to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveAction {
    /// Propose this step to the replica's own shard.
    Log(Step<'static>),
    /// Read the next pieces from disk, and pass them to [`Source::take_pieces`].
    Read(Box<ExportPosition>),
    /// Send this to a replica of another shard.
    Send {
        to: ReplicaId,
        /// An encoded [`MoveMessage`].
        message: Vec<u8>,
    },
}

pub(super) fn encoded(to: ShardId, from: (ShardId, ReplicaId), id: MoveId, body: MoveBody<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    MoveMessage { to, from: from.0, replica: from.1, id, body, stamps: None }.encode(&mut out);
    out
}
