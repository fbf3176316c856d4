//! Stores a backup in a directory, one file per object. Each is written under a temporary name, synced and renamed.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Place;
use crate::net::descriptors;
use crate::storage::{Disk, DiskLock, StorageError};
use crate::tools::backup::BackupError;

/// Files are read in parts of this size, so that a slow mount is not taken for a silent one.
const READ_BYTES: usize = 1 << 20;

pub struct Directory {
    disk: Disk,
    path: PathBuf,
    /// The lock, and its ID.
    lock: OnceLock<(DiskLock, Option<u64>)>,
    parts_read: AtomicU64,
}

impl Directory {
    pub fn new(disk: Disk, path: &Path) -> Self {
        Self { disk, path: path.to_owned(), lock: OnceLock::new(), parts_read: AtomicU64::new(0) }
    }

    fn read_in_parts<E>(&self, len: u64, read_at: impl Fn(u64, &mut [u8]) -> Result<(), E>) -> Result<Vec<u8>, E> {
        let mut content = vec![0; len as usize];
        for (number, part) in content.chunks_mut(READ_BYTES).enumerate() {
            read_at((number * READ_BYTES) as u64, part)?;
            self.parts_read.fetch_add(1, Relaxed);
        }
        Ok(content)
    }
}

impl Place for Directory {
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        let path = self.path.join(name);
        match self.disk.open(&path) {
            // A `Disk` opens files for writing too, and a backup may be mounted read-only.
            Err(StorageError::Io { source, .. })
                if matches!(source.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) =>
            {
                let unreadable = |error| BackupError::Unavailable(format!("{}: {error}", path.display()));
                #[allow(clippy::disallowed_methods, reason = "a `Disk` cannot open it")]
                let file = std::fs::File::open(&path).map_err(unreadable)?;
                let len = file.metadata().map_err(unreadable)?.len();
                self.read_in_parts(len, |offset, part| file.read_exact_at(part, offset)).map(Some).map_err(unreadable)
            }
            opened => {
                let Some(file) = opened? else { return Ok(None) };
                Ok(Some(self.read_in_parts(file.len()?, |offset, part| file.read_at(offset, part))?))
            }
        }
    }

    fn progress(&self) -> u64 {
        self.parts_read.load(Relaxed)
    }

    fn try_get(&self, name: &str, bytes_max: usize) -> Option<Vec<u8>> {
        let bytes = std::fs::metadata(self.path.join(name)).ok()?.len();
        if bytes > bytes_max as u64 { None } else { self.get(name).ok()? }
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        Ok(self.disk.replace(&self.path.join(name), &bytes)?)
    }

    fn remove(&self, name: &str) -> Result<(), BackupError> {
        Ok(self.disk.remove(&self.path.join(name))?)
    }

    fn list(&self) -> Result<Vec<String>, BackupError> {
        Ok(self.disk.list_dir(&self.path)?.unwrap_or_default())
    }

    fn lock_id(&self) -> Option<u64> {
        self.lock.get()?.1
    }

    fn claim(&self) -> Result<(), BackupError> {
        if self.lock.get().is_none() {
            // A missing parent means a typo or a volume that is not mounted.
            let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
            if let Some(parent) = parent.filter(|parent| matches!(self.disk.list_dir(parent), Ok(None))) {
                return Err(BackupError::Refused(format!(
                    "the parent directory {} does not exist: mount or create it, or correct the path",
                    parent.display()
                )));
            }
            self.disk.create_dir(&self.path)?;
            let path = self.path.join("backup.lock");
            drop(self.lock.set((self.disk.lock(&path)?, descriptors::lock_id(&path))));
        }
        Ok(())
    }
}

impl From<StorageError> for BackupError {
    fn from(error: StorageError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
