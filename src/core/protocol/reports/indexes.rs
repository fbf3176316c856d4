//! What a replica reports of its search indexes.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::protocol::prose::{count_of, size};

/// Sums over the indexes of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexesReport {
    /// The cluster's indexes, if this shard stores their definitions.
    pub defined: u64,
    /// The distinct definitions that it keeps an index for.
    pub kept: u64,
    pub bytes: u64,
    pub documents: u64,
    pub rejected: u64,
    /// The keys and the whole slots that wait for a build.
    pub stale_keys: u64,
    pub stale_slots: u64,
    /// The vectors that wait to be linked into a graph.
    pub unlinked_vectors: u64,
    /// The keys and slots that wait for memory.
    pub deferred: u64,
    /// The indexes that were dropped after a panic.
    pub failed: u64,
    /// Whether it has just started, and is still building them.
    pub is_cold: bool,
}

impl fmt::Display for IndexesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, with {} in {}", self.kept, count_of(self.documents as usize, "document"), size(self.bytes))?;
        let others = [
            (self.rejected, "rejected documents"),
            (self.stale_slots, "slots still to index"),
            (self.unlinked_vectors, "vectors still to link"),
            (self.deferred, "keys and slots that wait for memory"),
            (self.failed, "failed indexes"),
        ];
        others.iter().filter(|(count, _)| *count > 0).try_for_each(|(count, what)| write!(f, "; {what}: {count}"))
    }
}
