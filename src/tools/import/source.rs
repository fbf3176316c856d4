//! The importer's interface to a source. A source reads its keys and passes them to a [`KeySink`], which writes them to the cluster or
//! compares them with it. The sink handles filters, databases, the expiry hold, retries, rate limiting and resuming.
//!
//! To add a kind of source, implement [`KeySource`] and add an arm to `open` (`mod.rs`).

use anyhow::Result;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceKey {
    pub database: u32,
    pub name: Vec<u8>,
    /// When it expires, in unix milliseconds.
    pub expire_at_ms: Option<u64>,
    /// The value in `DUMP` format, as our `RESTORE` accepts it, of any size.
    pub payload: Vec<u8>,
    /// The flags of a string read through memcached's protocol. Such a key never replaces an existing one.
    pub flags: Option<u32>,
}

/// The result of rereading one key from a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reread {
    /// The source cannot reread keys, so the value that it delivered stands.
    Unchanged,
    /// The key no longer exists.
    Absent,
    Found(SourceKey),
}

/// A file or a server whose keys can be read from the first to the last.
pub trait KeySource: Send {
    /// Delivers all items in order. `mark` is the last one that an earlier run passed to [`KeySink::mark`].
    ///
    /// # Errors
    /// The source cannot be read. The sink's errors are propagated unchanged, which is also how a run is stopped.
    fn read(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()>;

    /// For a source that always delivers the same items in the same order, like a file: a fingerprint of its content. The sink then skips
    /// what an earlier run has written. Other sources resume from their mark, or start over.
    fn identity(&self) -> Option<String> {
        None
    }

    /// For a live source: rereads a key. `--compare` calls this for keys that differ.
    fn reread(&mut self, _database: u32, _name: &[u8]) -> Result<Reread> {
        Ok(Reread::Unchanged)
    }
}

/// The consumer of a source's items.
pub trait KeySink {
    /// Accepts a key. It replaces an existing key of that name, except with `--merge`.
    fn key(&mut self, key: SourceKey) -> Result<()>;

    /// Accepts the source code of a function library.
    fn library(&mut self, code: &[u8]) -> Result<()>;
    /// Notes that the source has refused to list its libraries.
    fn libraries_unknown(&mut self, reason: &str) -> Result<()> {
        self.left_out(0, None, reason)
    }

    /// Records a key that cannot be imported or, without a name, any other item. Items are grouped by `reason`, so it must not name the
    /// key.
    fn left_out(&mut self, database: u32, name: Option<&[u8]>, reason: &str) -> Result<()>;

    /// Reports progress in any unit, for estimating the remaining time. This call is cheap.
    fn progress(&mut self, done: u64, total: u64);

    /// Sets the position from which a later run may resume, once everything delivered so far has been written.
    fn mark(&mut self, _mark: &str) {}
}
