//! What a node found on its disk when its process started. By this, a proxy notices that the disk was reverted.

use serde::{Deserialize, Serialize};

use crate::topology::{LogIndex, ReplicaId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStart {
    /// Random for each process.
    pub nonce: u64,
    /// At most [`Self::LOGS_MAX`], and none of a damaged or stopped replica.
    pub logs: Vec<RecoveredLog>,
}

impl NodeStart {
    pub const LOGS_MAX: usize = 1000;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredLog {
    pub id: ReplicaId,
    pub last: LogIndex,
    /// The number of voters in the replica's group, or zero if it was not one of them.
    pub voters: usize,
}
