//! Cold records: `layout` defines the keys and values in which they are stored on disk, and `reader` reads them through a [`View`].
//!
//! Only the methods that are documented to block call [`View::get`] or [`View::range`]. `keyspace/tier/` decides what is cold.

pub mod layout;
pub mod reader;

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

pub use self::reader::Reader;
use crate::keyspace::error::SnapshotError;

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
    Root(#[from] SnapshotError),
}

/// How much of a key is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// The record, with a stand-in for a large value.
    Head,
    Value,
}
