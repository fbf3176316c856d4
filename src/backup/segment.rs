//! The entries of all shards that a backup has read in some seconds: its head as JSON in a byte string, then [runs](EntryRun) to the end.

use serde::{Deserialize, Serialize};

use super::checkpoints::Checkpoint;
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{LogIndex, ShardId};

/// What a segment says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentHead {
    /// All its entries were read before.
    pub written_ms: u64,
    /// The newest checkpoint that is sealed by it and the segments before it.
    pub sealed: Option<Checkpoint>,
}

wire_struct! {
    /// Entries that follow each other in one log.
    pub struct EntryRun<'a> {
        /// Whose.
        pub shard: ShardId,
        /// The entry before the first.
        pub after: LogIndex,
        /// Each a byte string.
        pub entries: &'a [u8],
    }
}

pub fn encode(head: &SegmentHead, runs: &[u8]) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(head).expect("numbers are JSON").as_slice().encoded();
    bytes.extend_from_slice(runs);
    bytes
}

pub fn decode(mut bytes: &[u8]) -> Option<(SegmentHead, Vec<EntryRun<'_>>)> {
    let head = serde_json::from_slice(<&[u8]>::take(&mut bytes)?).ok()?;
    let runs: Vec<_> = EntryRun::all_in(bytes).collect();
    (EntryRun::fill(bytes) && runs.iter().all(|run| <&[u8]>::fill(run.entries))).then_some((head, runs))
}
