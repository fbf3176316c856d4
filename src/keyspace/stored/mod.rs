//! Keys on disk (docs/internals/disk.md): what a replica with more data than memory stores, fetches and drops.
//!
//! Commands run only on records in memory. [`Keyspace::needs`](super::Keyspace::needs) lists what a request lacks, and the node fetches
//! that first. Residency is local to a replica: no reply, price or replicated state depends on it (D3).
//!
//! `layout` defines the keys and values of the store, and `reader` reads them through a [`View`]. `needs` finds what to fetch, `cache`
//! installs, pins and drops records, and `blocking` runs on a fork what cannot be fetched in advance. `checkpoint` writes the changes and
//! opens a stored state, and `ingest` stores a snapshot as it arrives. `expiry` finds expired keys that are cold, and `scrub` finds damage.
//! `working_set` limits what scripts fetch.
//!
//! Only the methods that are documented to block call [`View::get`] or [`View::range`].

mod blocking;
mod cache;
mod checkpoint;
mod expiry;
mod growth;
pub(super) mod ingest;
pub(super) mod layout;
mod needs;
mod reader;
mod scrub;
mod working_set;

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

pub use blocking::BlockingError;
pub use cache::{Fetch, Fetched, Tiering};
pub use checkpoint::{Change, Checkpoint, Commit, Generations, Opened};
pub use expiry::DueKeys;
pub use layout::{read_keys, read_root};
pub use needs::{Need, Needs};
pub use reader::Reader;
pub use working_set::WorkingSet;

/// A key of the store with its value.
pub type StoredEntry = (Bytes, Bytes);

/// The store after one commit. It never changes.
pub trait View: Any + std::fmt::Debug + Send + Sync {
    /// Blocks.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Like [`View::get`], but fails with [`ReadError::NotCached`] instead of blocking.
    fn get_cached(&self, _key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Err(ReadError::NotCached)
    }

    /// The first `count` entries with keys in `from..to`, in order. Only keys as long as `from` count, so the parts of large values in
    /// between need not be read. Blocks.
    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Vec<StoredEntry>, ReadError>;

    /// Never blocks. `false` means that only [`View::get`] can tell.
    fn is_surely_absent(&self, key: &[u8]) -> bool;

    /// Called when a read has failed, or has returned something malformed.
    fn report(&self, _error: &ReadError) {}
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The view's own error.
    #[error("cannot read stored data: {0}")]
    Store(Arc<str>),
    /// Only from [`View::get_cached`].
    #[error("stored data is not cached")]
    NotCached,
    /// An entry is missing or malformed.
    #[error("damaged stored data: {what} at key {}", key.escape_ascii())]
    Damaged { what: &'static str, key: Vec<u8> },
    #[error("damaged root of the stored data: {0}")]
    Root(#[from] super::SnapshotError),
}

/// How much of a key is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// The record, with a stand-in for a large value.
    Head,
    Value,
}
