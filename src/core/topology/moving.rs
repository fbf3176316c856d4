//! Types for slot migration (docs/internals/slot-moves.md), shared by the state machine, node, catalog and proxy.

use serde::{Deserialize, Serialize};

use super::{Epoch, ShardId, Slot};

/// A slot with the epoch of its ownership, or of an attempt to move it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotEpoch {
    pub slot: Slot,
    pub epoch: Epoch,
}

/// Which shard serves a slot, or soon will, as far as the sender knows. Of two locations, the one with the higher epoch is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotLocation {
    pub slot: Slot,
    pub owner: ShardId,
    pub epoch: Epoch,
}

/// Uniquely identifies one attempt to move slots to a shard. The source numbers its attempts in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MoveId {
    /// The shard that gives the slots away.
    pub source: ShardId,
    /// Its number among the moves of that shard.
    pub number: u64,
}

impl std::fmt::Display for MoveId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.source, self.number)
    }
}
