//! Opens a node's stores. A node that never opens one allocates nothing for them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use rustix::process::{Resource, getrlimit};

use super::{StoreOptions, Stores, failed};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::store::{DiskStore, StoreFactory};

/// A smaller cache would not even hold the filters of a few files.
const CACHE_BYTES_MIN: u64 = 8 << 20;

/// How many files stay open, given the process's limit. Clients may not use as many descriptors (`net/descriptors.rs`).
fn open_files(limit: u64) -> u64 {
    (limit / 64).min(512)
}

#[derive(Default)]
pub struct LsmFactory {
    cache_bytes: AtomicU64,
    stores: OnceLock<Arc<Stores>>,
}

impl LsmFactory {
    fn stores(&self) -> &Arc<Stores> {
        let cache_bytes = self.cache_bytes.load(Relaxed).max(CACHE_BYTES_MIN);
        self.stores.get_or_init(|| {
            let open_files = open_files(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)) as usize;
            Stores::new(StoreOptions { cache_bytes, open_files: open_files.max(16), ..StoreOptions::default() })
        })
    }
}

impl StoreFactory for LsmFactory {
    fn create(&self, path: &Path) -> Result<Arc<dyn DiskStore>, StorageError> {
        Ok(Arc::new(self.stores().create(path)?))
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn DiskStore>, StorageError> {
        Ok(Arc::new(self.stores().open(path)?))
    }

    fn remove(&self, path: &Path) -> Result<(), StorageError> {
        match std::fs::remove_dir_all(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove the store", path)(error.into())),
            _ => Ok(()),
        }
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, StorageError> {
        Ok(Disk::system().list_dir(dir)?.unwrap_or_default())
    }

    fn missing_file(&self, path: &Path) -> Option<PathBuf> {
        Some(path.join(lsm_tree::file::CURRENT_VERSION_FILE)).filter(|file| Disk::system().lacks(file))
    }

    fn size_cache(&self, bytes: u64) {
        self.cache_bytes.store(bytes, Relaxed);
    }
}
