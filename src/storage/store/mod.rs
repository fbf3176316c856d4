//! An ordered map of byte keys and values that may be larger than memory. It changes only by whole commits, and is read through
//! immutable views. [`lsm`] keeps it in files, and [`model`] in memory. `docs/internals/store.md` has the design.
//!
//! A store has no log and no threads. Its owner batches changes into commits, and calls [`DiskStore::maintain`] in the background.

pub mod encrypted;
pub mod lsm;
pub mod model;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::error::StorageError;

/// Values of this size or more go to blob files, where compaction of the keys neither reads nor rewrites them.
const BLOB_BYTES_MIN: usize = 2 << 10;
/// The largest value that a caller should store under one key.
const PART_BYTES_MAX: usize = 1 << 20;

/// A key of 1 to 65,535 bytes and its new value. `None` deletes the key.
pub type Change = (Bytes, Option<Bytes>);
/// The bounds of a range of keys.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
/// Keys and their values in ascending order. An error is the last item.
pub type Entries<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), StorageError>> + 'a>;
/// A condition on keys.
pub type KeyFilter = dyn Fn(&[u8]) -> bool + Send + Sync;

/// Makes and removes stores, each of which has a directory. All methods but the last block.
pub trait StoreFactory: Send + Sync {
    /// Durably creates an empty store.
    fn create(&self, path: &Path) -> Result<Arc<dyn DiskStore>, StorageError>;

    fn open(&self, path: &Path) -> Result<Arc<dyn DiskStore>, StorageError>;

    /// Succeeds if there is no such store.
    fn remove(&self, path: &Path) -> Result<(), StorageError>;

    /// The names of the stores in a directory.
    fn list(&self, dir: &Path) -> Result<Vec<String>, StorageError>;

    /// A file without which the store would not open, if it is certainly missing. Reads and scrubs find the loss of its other files.
    fn missing_file(&self, _path: &Path) -> Option<PathBuf> {
        None
    }

    /// Sets the size of the cache that all stores share. It has no effect once the first has been opened.
    fn size_cache(&self, _bytes: u64) {}
}

/// One commit, one step of maintenance and any number of reads may run concurrently.
pub trait DiskStore: Send + Sync {
    /// Applies changes atomically and durably. Blocks. Their keys must be strictly ascending, and an error among them cancels the commit.
    ///
    /// A commit that fails changes no view, and may be retried. If it failed too late to be undone, all further writes fail too, and the
    /// store contains either all of it or none of it when it is next opened.
    fn commit(&self, changes: &mut dyn Iterator<Item = Result<Change, StorageError>>) -> Result<(), StorageError>;

    /// The state after the last commit. Never blocks.
    fn view(&self) -> Arc<dyn View>;

    /// Runs one step of compaction, and returns whether there may be more to do. Blocks. Call it until it returns `false`: after opening,
    /// after each commit, and periodically, because a step may have to wait for another store. The first call
    /// also loads the filters that [`View::is_surely_absent`] needs.
    fn maintain(&self, live: &Live) -> Result<bool, StorageError>;

    /// How much longer a value is in the files.
    fn overhead_bytes(&self) -> usize {
        0
    }
}

/// A state that never changes. It keeps its own files on disk, and no later ones, so it may be held for as long as a backup takes.
/// Dropping it may delete files, and therefore blocks.
pub trait View: Send + Sync {
    /// Blocks. A small value shares the memory of its whole block, so copy what is kept.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Like [`View::get`], but never blocks.
    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, NotCached>;

    /// The entries within the bounds whose keys are `wanted`. The blobs of other keys are not read. Blocks.
    fn range<'a>(&'a self, bounds: Bounds<'a>, wanted: &'a KeyFilter) -> Entries<'a>;

    /// Never blocks. `false` means that only [`View::get`] can tell.
    fn is_surely_absent(&self, key: &[u8]) -> bool;

    /// Never blocks.
    fn usage(&self) -> Usage;
}

/// Only a blocking read can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotCached;

/// Which data is still needed.
///
/// Derive it from a state whose commit has returned. Otherwise, a crash can undo a flush whose keys compaction has already dropped.
#[derive(Clone)]
pub struct Live {
    /// The approximate size of the keys and values that are not retired.
    pub bytes: u64,
    /// The keys that will never be read or written again. Compaction drops them piecemeal, so in later views they may be absent or have any
    /// earlier value. It must be `false` for keys that it does not know, because a later commit may have added them.
    pub is_retired: Arc<KeyFilter>,
    /// Whether the disk is nearly full, so that even a little garbage is worth a full compaction.
    pub is_space_scarce: bool,
}

/// The cost of a view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The data in its files, including garbage, but without indexes and filters.
    pub bytes: u64,
    /// The sorted runs that a read may have to search. Each commit adds one, and compaction merges them.
    pub runs: usize,
    /// Its filters, and the cache that they share with those of the node's other stores.
    pub filter_bytes: u64,
    pub cache_bytes: u64,
}

/// The size of the parts into which to cut a commit's large values, given their total size and the store's overhead for each value.
///
/// Any blob costs its commit a file. If there is too little to be worth one, the parts are small enough to stay with the keys.
pub const fn part_bytes(large_bytes: usize, overhead_bytes: usize) -> usize {
    let stored_bytes = if large_bytes < PART_BYTES_MAX { BLOB_BYTES_MIN - 1 } else { PART_BYTES_MAX };
    stored_bytes - overhead_bytes
}
