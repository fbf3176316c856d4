//! What a node with `disk` reports about its data and the stores that hold it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreReport {
    /// What counts against `disk`: all data, and in-flight log entries.
    pub data_bytes: u64,
    /// The setting `disk`.
    pub data_limit_bytes: u64,
    /// The part of the data that is in memory.
    pub resident_bytes: u64,
    /// The size of the stores' files, including garbage.
    pub file_bytes: u64,
    /// The most sorted runs in one store.
    pub runs: u64,
    /// The stores' filters, and the block cache that should hold them.
    pub filter_bytes: u64,
    pub cache_bytes: u64,
    #[serde(flatten)]
    pub counts: ReadCounts,
    /// Whether most requests wait for the disk, and keep it busy.
    pub is_thrashing: bool,
    /// Whether writes were held back most of the time, because checkpoints or compaction are behind.
    pub is_behind: bool,
}

/// Counts of the last few seconds in a node's status, and since startup in its memory report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReadCounts {
    /// Requests that found all their keys in memory.
    pub hits: u64,
    /// Requests that waited for the disk.
    pub misses: u64,
    /// Reads from the stores, including those for log entries.
    pub fetches: u64,
    /// The total duration of those reads.
    pub fetch_us: u64,
}

impl StoreReport {
    /// The share of the data that is in memory.
    pub fn resident_percent(&self) -> u64 {
        percent(self.resident_bytes, self.data_bytes).unwrap_or(100)
    }

    /// Whether the filters leave less than a quarter of the block cache to indexes and data.
    pub const fn is_cache_small(&self) -> bool {
        self.filter_bytes > self.cache_bytes - self.cache_bytes / 4
    }

    /// Combines two nodes' reports: the sizes of the one with more data, and the sums of the counts.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let fuller = if other.data_bytes > self.data_bytes { other } else { self };
        let counts = self.counts.combine(other.counts, u64::saturating_add);
        Self { runs: self.runs.max(other.runs), counts, ..fuller }
    }
}

impl ReadCounts {
    /// `None` without requests.
    pub fn hit_percent(&self) -> Option<u64> {
        percent(self.hits, self.hits.saturating_add(self.misses))
    }

    /// `None` without fetches.
    pub const fn mean_fetch_us(&self) -> Option<u64> {
        self.fetch_us.checked_div(self.fetches)
    }

    #[must_use]
    pub fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            hits: operation(self.hits, other.hits),
            misses: operation(self.misses, other.misses),
            fetches: operation(self.fetches, other.fetches),
            fetch_us: operation(self.fetch_us, other.fetch_us),
        }
    }
}

fn percent(part: u64, whole: u64) -> Option<u64> {
    part.min(whole).saturating_mul(100).checked_div(whole)
}
