//! The segment format: a few seconds of log entries from all shards. A JSON header in a byte string is followed by [runs](EntryRun).

use serde::{Deserialize, Serialize};

use super::restore_points::RestorePoint;
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{LogIndex, ShardId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentHead {
    /// All its entries were read before this time.
    pub written_ms: u64,
    /// The newest restore point that this and the earlier segments seal.
    pub sealed: Option<RestorePoint>,
}

wire_struct! {
    /// Consecutive entries of one log.
    pub struct EntryRun<'a> {
        pub shard: ShardId,
        /// The index before the first entry.
        pub after: LogIndex,
        /// The entries, each encoded as a byte string.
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
