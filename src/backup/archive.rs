//! A backup's objects by their content: the [`Store`] below it sees only [framed](super::framing) bytes. All calls block.

use super::{BackupError, BackupKey, Store, framing};
use crate::topology::Level;

/// Below this feature level the operator may still roll back to a release that reads only format 1.
const COMPRESSED_FROM: Level = Level(2);

/// The damage of an object that does not exist.
pub const MISSING: &str = "it is missing";

/// A handle to a backup.
#[derive(Clone)]
pub struct Archive {
    store: Store,
    key: Option<BackupKey>,
    level: Level,
}

impl Archive {
    pub const fn new(store: Store, key: Option<BackupKey>) -> Self {
        Self { store, key, level: Level::NEWEST }
    }

    /// A handle that writes the format for a cluster at this feature level.
    pub(super) fn at_level(&self, level: Level) -> Self {
        Self { level, ..self.clone() }
    }

    pub(super) const fn store(&self) -> &Store {
        &self.store
    }

    /// Reads and verifies an object. Returns `None` if it does not exist.
    pub(super) fn find(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.store.get(name)?.map(|bytes| framing::unseal(name, bytes, self.key.as_ref())).transpose()
    }

    /// Like `find`, but a missing object counts as damage.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        self.find(name)?.ok_or_else(|| BackupError::damaged(name, MISSING))
    }

    pub(super) fn write(&self, name: &str, content: &[u8]) -> Result<(), BackupError> {
        let bytes = match &self.key {
            None if self.level < COMPRESSED_FROM => framing::seal_uncompressed(name, content),
            key => framing::seal(name, content, key.as_ref()),
        };
        self.store.put(name, &bytes)
    }

    /// Runs an operation on a blocking thread.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let archive = self.clone();
        self.store.run(move |_| work(&archive)).await
    }
}
