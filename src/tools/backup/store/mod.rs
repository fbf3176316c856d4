//! The backup destination: a flat namespace of objects, each written atomically. All calls block.

mod directory;
mod location;
mod s3;
mod watched;

use std::path::Path;
use std::sync::Arc;

use self::directory::Directory;
use self::location::Location;
use self::s3::{Environment, S3Bucket};
use super::BackupError;
use crate::storage::Disk;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ObjectVersion {
    Unknown,
    Absent,
    Tagged(String),
}

/// A directory or a prefix in a bucket.
pub(super) trait Place: Send + Sync {
    /// Reads an object, or returns `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError>;
    /// Makes one attempt to read an object, and gives up on one that is larger than `bytes_max`. The calling thread must
    /// not belong to a runtime.
    fn try_get(&self, name: &str, bytes_max: usize) -> Option<Vec<u8>>;
    /// Creates or replaces an object. It is durable when this returns.
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError>;
    /// The version of an object, for `put_over`. A destination that `claim` locks needs none.
    fn version(&self, _name: &str) -> Result<ObjectVersion, BackupError> {
        Ok(ObjectVersion::Unknown)
    }
    /// Like `put`, but writes nothing and returns `false` if the object is known to have another version by then.
    fn put_over(&self, name: &str, bytes: Vec<u8>, _version: &ObjectVersion) -> Result<bool, BackupError> {
        self.put(name, bytes).map(|()| true)
    }
    fn remove(&self, name: &str) -> Result<(), BackupError>;
    /// The names of all segments and parts, and perhaps others.
    fn list(&self) -> Result<Vec<String>, BackupError>;
    /// Like `list`, but may leave out the segments before this one, and the full copies that began before it.
    fn list_since(&self, _segment: u64) -> Result<Vec<String>, BackupError> {
        self.list()
    }
    /// Prepares the destination for writing, and locks out other processes if possible.
    fn claim(&self) -> Result<(), BackupError>;

    /// Identifies the lock that this process holds, if any. Two processes cannot hold locks with the same ID at once.
    fn lock_id(&self) -> Option<u64> {
        None
    }

    /// A number that changes while responses arrive, even in the middle of a long call.
    fn progress(&self) -> u64 {
        0
    }
}

/// A handle to a backup destination.
#[derive(Clone)]
pub struct BackupStore(pub(super) Arc<dyn Place>);

impl BackupStore {
    /// Opens the destination at a path or URL. Only `cloud_credentials` lets a bucket use a role, such as the machine's.
    ///
    /// # Errors
    /// The URL is mistyped, or a setting needed to reach the destination is missing.
    pub fn open(url: &str, cloud_credentials: bool) -> Result<Self, BackupError> {
        match Location::parse(url).map_err(BackupError::Refused)? {
            Location::Directory(path) => Ok(Self::directory(Disk::system(), path)),
            Location::Bucket { name, prefix } => {
                let bucket = S3Bucket::open(name, prefix, &Environment::of_process(), cloud_credentials);
                Ok(Self(Arc::new(bucket.map_err(|reason| BackupError::Refused(format!("{url}: {reason}")))?)))
            }
        }
    }

    /// A handle whose reads fail once the store has been silent for this long.
    pub fn with_silence_limit(self, limit: std::time::Duration) -> Self {
        Self(Arc::new(watched::WatchedPlace::new(self.0, limit)))
    }

    pub fn directory(disk: Disk, path: &Path) -> Self {
        Self(Arc::new(Directory::new(disk, path)))
    }
}
