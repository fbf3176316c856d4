//! Finds the large values that the last checkpoint wrote, and that have changed again since. Writing them once more would free no memory
//! for long, however little has changed.

use crate::keyspace::{Address, Commit, Keyspace};

/// Rewriting a smaller value costs about as much as logging its change.
const LARGE_BYTES_MIN: u64 = 16 << 10;
/// The values are visited again when the dirty bytes have changed by this fraction of their size.
const RECOUNT_ONE_IN: u64 = 64;

#[derive(Debug, Default)]
pub struct HotValues {
    written: Vec<Address>,
    written_bytes: u64,
    /// The result of the last count, and all dirty bytes at that time.
    hot_bytes: u64,
    dirty_bytes: u64,
}

impl HotValues {
    pub fn after(commit: &Commit) -> Self {
        let large = || commit.records().filter(|(_, bytes)| *bytes >= LARGE_BYTES_MIN);
        let written_bytes = large().map(|(_, bytes)| bytes).sum();
        Self { written: large().map(|(address, _)| address).collect(), written_bytes, ..Self::default() }
    }

    /// How many of the keyspace's `dirty_bytes` belong to such values.
    pub fn bytes(&mut self, keyspace: &Keyspace, dirty_bytes: u64) -> u64 {
        if dirty_bytes.abs_diff(self.dirty_bytes) > self.written_bytes / RECOUNT_ONE_IN {
            self.dirty_bytes = dirty_bytes;
            self.hot_bytes = self.written.iter().map(|address| keyspace.disk().dirty_bytes_at(*address)).sum();
        }
        self.hot_bytes.min(dirty_bytes)
    }
}
