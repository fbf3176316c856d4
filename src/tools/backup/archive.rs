//! A backup's objects by their content: the [`BackupStore`] below it sees only [framed](super::framing) bytes. All calls block.

use super::objects::{self, MANIFESTS};
use super::store::{ObjectVersion, Place};
use super::{BackupError, BackupKey, BackupStore, framing};
use crate::net::spawn_blocking;

/// The damage of an object that does not exist.
pub const MISSING: &str = "it is missing";

/// The most objects that are tried to find out how a backup without a manifest is encrypted.
const KEY_TRIALS_MAX: usize = 100;

/// A handle to a backup.
#[derive(Clone)]
pub struct Archive {
    pub(super) store: BackupStore,
    key: Option<BackupKey>,
}

impl Archive {
    pub const fn new(store: BackupStore, key: Option<BackupKey>) -> Self {
        Self { store, key }
    }

    /// A handle with this key, or without it if the store already holds an unencrypted backup.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn encrypted_unless_plain(store: BackupStore, key: BackupKey) -> Result<Self, BackupError> {
        let mut archive = Self::new(store, None);
        let mut is_plain = false;
        for name in MANIFESTS {
            match archive.find(name) {
                Ok(found) => is_plain |= found.is_some(),
                Err(BackupError::Damaged { .. }) => {}
                Err(BackupError::Refused(_)) => return Ok(Self { key: Some(key), ..archive }),
                Err(error) => return Err(error),
            }
        }
        if is_plain {
            tracing::warn!(
                "this backup is not encrypted, so the key is not used: an encrypted one needs a new destination"
            );
        } else {
            archive.key = Some(key);
        }
        Ok(archive)
    }

    pub(super) fn store(&self) -> &dyn Place {
        &*self.store.0
    }

    /// Reads and verifies an object. Returns `None` if it does not exist.
    pub(super) fn find(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.store().get(name)?.map(|bytes| self.unseal(name, bytes)).transpose()
    }

    /// Verifies an object as the store has returned it, and returns its content.
    pub(super) fn unseal(&self, name: &str, stored: Vec<u8>) -> Result<Vec<u8>, BackupError> {
        framing::unseal(name, stored, self.key.as_ref())
    }

    /// Like `find`, but a missing object counts as damage.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        self.find(name)?.ok_or_else(|| BackupError::damaged(name, MISSING))
    }

    /// Like `read`, for a backup whose manifest has been read: any fault of this object alone, such as a bad sector or an archive storage
    /// class, counts as damage. Only an outage of the whole store does not.
    pub(super) fn read_or_blame(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        let read = match self.read(name) {
            Err(BackupError::Unavailable(_)) if self.probe().is_ok() => match self.read(name) {
                Err(BackupError::Unavailable(what)) if self.probe().is_ok() => Err(BackupError::damaged(name, what)),
                again => again,
            },
            first => first,
        };
        read.map_err(|error| match error {
            BackupError::Refused(what) => BackupError::damaged(name, what),
            other => other,
        })
    }

    /// Succeeds if the store serves either manifest, and so is neither down nor unmounted.
    pub(super) fn probe(&self) -> Result<(), BackupError> {
        let get = |name: &str| self.store().get(name)?.map(drop).ok_or_else(|| BackupError::damaged(name, MISSING));
        get(MANIFESTS[0]).or_else(|error| get(MANIFESTS[1]).map_err(|_| error))
    }

    /// Fails unless the newest intact one of these objects was written with this handle's key, or like it without one.
    pub(super) fn check_key(&self, mut names: Vec<String>) -> Result<(), BackupError> {
        names.sort_by_cached_key(|name| objects::segment_number(name));
        let mut verdict = Ok(());
        for name in names.iter().rev().take(KEY_TRIALS_MAX) {
            match self.read(name) {
                Err(BackupError::Damaged { .. }) => {}
                Err(unreadable @ BackupError::Unavailable(_)) => verdict = Err(unreadable),
                read => return read.map(drop),
            }
        }
        verdict
    }

    pub(super) fn write(&self, name: &str, content: &[u8]) -> Result<(), BackupError> {
        self.store().put(name, self.seal(name, content))
    }

    /// See [`Place::put_over`].
    pub(super) fn write_over(&self, name: &str, content: &[u8], version: &ObjectVersion) -> Result<bool, BackupError> {
        self.store().put_over(name, self.seal(name, content), version)
    }

    fn seal(&self, name: &str, content: &[u8]) -> Vec<u8> {
        framing::seal(name, content, self.key.as_ref())
    }

    /// Runs an operation on a blocking thread.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let archive = self.clone();
        let done = spawn_blocking(move || work(&archive)).await;
        done.map_err(|error| BackupError::Unavailable(error.to_string()))?
    }
}
