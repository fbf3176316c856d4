//! What a source of keys is to the importer. It reads its keys and hands them to a [`KeySink`], which writes them into the cluster or
//! compares them with it. Filters, databases, the hold on expiry, retries, the rate and resuming are the sink's work.
//!
//! A new kind of source implements [`KeySource`], and gets an arm in `open` (`mod.rs`).

use anyhow::Result;

/// A key with all that it holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceKey {
    pub database: u32,
    pub name: Vec<u8>,
    /// When it expires, in unix milliseconds.
    pub expire_at_ms: Option<u64>,
    /// As `DUMP` returns it and our `RESTORE` takes it, of any size.
    pub payload: Vec<u8>,
    /// Of a string that comes by memcached's protocol. Such a key replaces no other.
    pub flags: Option<u32>,
}

/// What a source says of one key when it is asked again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecondLook {
    /// It cannot be asked: what it has handed over counts.
    Unchanged,
    /// It has no such key now.
    Absent,
    /// The key as it is now.
    Found(SourceKey),
}

/// A file or a server whose keys can be read from the first to the last.
pub trait KeySource: Send {
    /// Hands over all that it has, in order. `mark` is the last one that it gave to [`KeySink::mark`] in an earlier run.
    ///
    /// # Errors
    /// It cannot be read. An error of the sink is passed on as it is: that is also how a run is stopped.
    fn read(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()>;

    /// Of a source that hands over the same things in the same order each time, like a file: a text that changes if its content does. The
    /// sink then skips what an earlier run has written. Other sources go on from their mark, or begin anew.
    fn identity(&self) -> Option<String> {
        None
    }

    /// Of a source that is in use: what a key holds now. `--compare` asks for keys that differ.
    fn look_again(&mut self, _database: u32, _name: &[u8]) -> Result<SecondLook> {
        Ok(SecondLook::Unchanged)
    }
}

/// Who takes what a source has.
pub trait KeySink {
    /// A key. It replaces one of its name, except with `--merge`.
    fn key(&mut self, key: SourceKey) -> Result<()>;

    /// The source of a library of functions.
    fn library(&mut self, code: &[u8]) -> Result<()>;

    /// Something that cannot be taken: a key, or without a name anything else. The account groups by `reason`, so that names no key.
    fn left_out(&mut self, database: u32, name: Option<&[u8]>, reason: &str) -> Result<()>;

    /// How far the source is, in any unit: the time left follows from it. It is cheap.
    fn progress(&mut self, done: u64, total: u64);

    /// A later run may go on from here, once all that was handed over so far has arrived.
    fn mark(&mut self, _mark: &str) {}
}
