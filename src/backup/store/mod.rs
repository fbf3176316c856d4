//! The backup destination: a flat namespace of objects, each written atomically. All calls block.

mod aws;
mod bucket;
mod directory;

use std::path::Path;
use std::sync::Arc;

use self::aws::AwsSettings;
use self::bucket::S3Bucket;
use self::directory::Directory;
use super::BackupError;
use crate::storage::Disk;

/// A directory or a prefix in a bucket.
trait Place: Send + Sync {
    /// Reads an object, or returns `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError>;
    /// Creates or replaces an object. It is durable when this returns.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), BackupError>;
    fn remove(&self, name: &str) -> Result<(), BackupError>;
    /// The names of all segments and parts, and perhaps others.
    fn list(&self) -> Result<Vec<String>, BackupError>;
    /// Prepares the destination for writing, and locks out other processes if possible.
    fn claim(&self) -> Result<(), BackupError>;
}

/// A handle to a backup destination.
#[derive(Clone)]
pub struct Store(Arc<dyn Place>);

impl Store {
    /// Opens the destination at a path or URL.
    ///
    /// # Errors
    /// The scheme is unknown, or a setting needed to reach the destination is missing.
    pub fn open(url: &str) -> Result<Self, BackupError> {
        match url.split_once("://").unwrap_or(("file", url)) {
            ("file", path) if !path.is_empty() => Ok(Self::directory(Disk::system(), Path::new(path))),
            ("s3", place) => {
                let bucket = S3Bucket::open(place, AwsSettings::of_process());
                Ok(Self(Arc::new(bucket.map_err(|reason| BackupError::Refused(format!("{url}: {reason}")))?)))
            }
            _ => Err(BackupError::Refused("a backup location is a directory or s3://BUCKET/PREFIX".to_owned())),
        }
    }

    pub fn directory(disk: Disk, path: &Path) -> Self {
        Self(Arc::new(Directory::new(disk, path)))
    }

    /// Reads an object and verifies its checksum. Returns `None` if it does not exist.
    pub(super) fn find(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.0.get(name)?.map(|bytes| super::objects::unseal(name, bytes)).transpose()
    }

    /// Like `find`, but a missing object counts as damage.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        self.find(name)?.ok_or_else(|| BackupError::damaged(name, "it is missing"))
    }

    pub(super) fn write(&self, name: &str, content: &[u8]) -> Result<(), BackupError> {
        self.0.put(name, &super::objects::seal(name, content))
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), BackupError> {
        self.0.remove(name)
    }

    pub(super) fn list(&self) -> Result<Vec<String>, BackupError> {
        self.0.list()
    }

    pub(super) fn claim(&self) -> Result<(), BackupError> {
        self.0.claim()
    }

    /// Runs a store operation on a blocking thread.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let store = self.clone();
        let done = tokio::task::spawn_blocking(move || work(&store)).await;
        done.map_err(|error| BackupError::Unavailable(error.to_string()))?
    }
}
