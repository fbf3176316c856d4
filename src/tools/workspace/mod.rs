//! Disk space for the commands that replay more data than fits in memory: `restore`, `backup --check` and `import`.
//!
//! A [`Workspace`] does for their keyspaces what a node's [tier](crate::node::tier) does for its replicas. No client is waiting, so it is
//! much simpler: fetches block, and when memory is full, every keyspace takes a checkpoint and drops all its records.
//!
//! Invariant: nothing is created on disk until something has to be stored, and nothing there is ever opened again. So the stores
//! are encrypted with keys that exist only in memory.

mod directory;
mod memory_watch;
mod set;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use clap::Args;

use crate::keyspace::{Commit, Keyspace, Loader, ReadError, SnapshotError};
use crate::net::Entropy;
use crate::node::tier::ReplicaStore;
use crate::protocol::prose::size;
use crate::storage::store::encrypted::EncryptedStore;
use crate::storage::store::lsm::{StoreOptions, Stores};
use crate::storage::{StorageError, parallel};
use crate::topology::flag_values::bytes;

pub use directory::WorkDirectory;
use memory_watch::MemoryWatch;
pub use set::SpillingSet;

/// Unlike `/tmp`, this is rarely a file system in memory.
const DEFAULT_PARENT: &str = "/var/tmp";
const DEFAULT_MEMORY_BYTES: u64 = 128 << 20;
/// How much of a snapshot is parsed between two looks at the size of its batch. Small keys take several times as much memory.
const PARSED_BYTES: usize = 1 << 20;
/// The most stores that are written at once.
const THREADS_MAX: usize = 4;
/// Well below the usual limits of a shell.
const OPEN_FILES_MAX: usize = 128;

/// The flags of the commands that use a workspace.
#[derive(Clone, Debug, Args)]
pub struct WorkFlags {
    /// Directory for temporary data that exceeds --work-memory [default: /var/tmp; for an import, --state]
    #[arg(long, env = "PONTOON_WORK_DIR", value_name = "DIR")]
    pub work_dir: Option<PathBuf>,
    /// Memory for replaying or comparing data, like 1gb; more is faster [default: 128mb for a cluster with `disk`]
    #[arg(long, env = "PONTOON_WORK_MEMORY", value_name = "BYTES", value_parser = bytes)]
    pub work_memory: Option<u64>,
}

impl WorkFlags {
    pub fn options(&self) -> WorkOptions {
        let default = || if Path::new(DEFAULT_PARENT).is_dir() { DEFAULT_PARENT.into() } else { std::env::temp_dir() };
        let memory_bytes = self.work_memory.unwrap_or(DEFAULT_MEMORY_BYTES);
        WorkOptions { parent: self.work_dir.clone().unwrap_or_else(default), memory_bytes }
    }
}

#[derive(Clone, Debug)]
pub struct WorkOptions {
    /// An existing directory, which may have other files.
    pub parent: PathBuf,
    pub memory_bytes: u64,
}

/// A failure of the local disk, or a lack of memory. It says nothing about the data that is being replayed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WorkError {
    #[error("the working directory is full: {0}; free up space, or name a larger one with --work-dir")]
    Full(StorageError),
    #[error("the working directory cannot be used: {0}; name another with --work-dir")]
    Unusable(String),
    #[error("the data does not fit this machine, which has only {} of memory left; run this on one with more", size(*.0))]
    NoMemory(u64),
}

impl WorkError {
    fn io(action: &'static str, path: &Path, source: std::io::Error) -> Self {
        StorageError::Io { action, path: path.to_owned(), offset: None, source: Arc::new(source) }.into()
    }
}

impl From<StorageError> for WorkError {
    fn from(error: StorageError) -> Self {
        if error.is_out_of_space() { Self::Full(error) } else { Self::Unusable(error.to_string()) }
    }
}

impl From<ReadError> for WorkError {
    fn from(error: ReadError) -> Self {
        Self::Unusable(error.to_string())
    }
}

/// The stores of some tiered keyspaces. Dropping it removes them, so it must outlive whatever reads those keyspaces.
///
/// Records get half of the memory, because a checkpoint copies the small ones. The stores' cache gets another quarter.
pub struct Workspace {
    directory: Arc<WorkDirectory>,
    memory_bytes: u64,
    stores: Option<Arc<Stores>>,
    created: Vec<(PathBuf, Weak<ReplicaStore>)>,
    last_number: u64,
    /// What the last spill could not drop, such as queues. It does not count, or every entry could cause another spill.
    kept_bytes: u64,
    memory_watch: MemoryWatch,
}

impl Workspace {
    pub fn new(WorkOptions { parent, memory_bytes }: &WorkOptions) -> Self {
        let (directory, memory_bytes) = (Arc::new(WorkDirectory::below(parent)), *memory_bytes);
        Self {
            directory,
            memory_bytes,
            stores: None,
            created: Vec::new(),
            last_number: 0,
            kept_bytes: 0,
            memory_watch: MemoryWatch::new(),
        }
    }

    pub const fn directory(&self) -> &Arc<WorkDirectory> {
        &self.directory
    }

    /// Loads a snapshot: into a new store if it is of a tiered shard, and otherwise into memory. The inner error is the snapshot's.
    pub fn load<E: From<WorkError>>(
        &mut self,
        parts: impl Iterator<Item = Result<Vec<u8>, E>>,
    ) -> Result<Result<Keyspace, SnapshotError>, E> {
        let (mut loader, mut store) = (Loader::storing(), None);
        for part in parts {
            for bytes in part?.chunks(PARSED_BYTES) {
                self.check_memory()?;
                if let Err(error) = loader.push(bytes) {
                    return Ok(Err(error));
                }
                if store.is_none() && loader.is_storing() {
                    store = Some(self.create_store()?);
                }
                store_batch(&mut loader, store.as_ref(), self.memory_bytes / 4)?;
            }
        }
        store_batch(&mut loader, store.as_ref(), 0)?;
        let mut loaded = loader.finish();
        if let (Ok(keyspace), Some(store)) = (&mut loaded, &store) {
            checkpoint(keyspace, store)?;
        }
        Ok(loaded)
    }

    /// Fails before the machine runs out of memory, and a little before a node on it would refuse writes.
    pub fn check_memory(&mut self) -> Result<(), WorkError> {
        self.memory_watch.check().map_err(WorkError::NoMemory)
    }

    /// Whether it is time to [spill](Self::spill) these keyspaces. Those that are not tiered do not count.
    pub fn is_full<'k>(&mut self, keyspaces: impl Iterator<Item = &'k Keyspace>) -> bool {
        let resident_bytes =
            keyspaces.filter(|it| it.is_tiered()).map(|it| it.disk().cache_usage().resident_bytes).sum();
        self.kept_bytes = self.kept_bytes.min(resident_bytes);
        resident_bytes - self.kept_bytes > self.memory_bytes / 2
    }

    /// Moves the records of the tiered keyspaces to disk. After an error, the keyspaces must be discarded.
    pub fn spill<'k>(&mut self, keyspaces: impl Iterator<Item = &'k mut Keyspace>) -> Result<(), WorkError> {
        let mut stored = Vec::new();
        for keyspace in keyspaces.filter(|it| it.is_tiered()) {
            let store = ReplicaStore::of(keyspace).cloned().map_or_else(|| self.create_store(), Ok)?;
            stored.push((keyspace, store));
        }
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let kept = parallel::map(threads, stored.into_iter(), |(keyspace, store)| {
            if keyspace.view().is_none() || keyspace.disk().cache_usage().dirty_addresses > 0 {
                checkpoint(keyspace, &store)?;
            }
            keyspace.disk_mut().drop_all_records();
            drop(keyspace.take_garbage());
            Ok(keyspace.disk().cache_usage().resident_bytes)
        });
        self.kept_bytes = kept.into_iter().sum::<Result<u64, WorkError>>()?;
        Ok(())
    }

    /// Also removes the stores whose keyspaces are gone.
    fn create_store(&mut self) -> Result<Arc<ReplicaStore>, WorkError> {
        for (path, _) in self.created.extract_if(.., |(_, store)| store.strong_count() == 0) {
            std::fs::remove_dir_all(&path).map_err(|error| WorkError::io("remove the store", &path, error))?;
        }
        self.last_number += 1;
        let path = self.directory.open()?.join(self.last_number.to_string());
        let cache_bytes = self.memory_bytes / 4;
        let options = StoreOptions { cache_bytes, open_files: OPEN_FILES_MAX, pause_ratio: 0.0, ..Default::default() };
        let store = self.stores.get_or_insert_with(|| Stores::new(options)).create(&path)?;
        let entropy = Entropy::system();
        let key = [entropy.next_u128(), entropy.next_u128()].map(u128::to_le_bytes);
        let store =
            EncryptedStore::new(Arc::new(store), &path, key.as_flattened().try_into().expect("it has 32 bytes"));
        let store = ReplicaStore::new(self.last_number, path.clone(), Arc::new(store));
        self.created.push((path, Arc::downgrade(&store)));
        Ok(store)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        self.directory.remove_and(|| ());
    }
}

/// Stores the keys that a loader has read, if they count for more than `bytes`.
fn store_batch(loader: &mut Loader, store: Option<&Arc<ReplicaStore>>, bytes: u64) -> Result<(), WorkError> {
    store.zip(loader.take_batch(bytes)).map_or(Ok(()), |(store, batch)| write(store, &batch))
}

fn checkpoint(keyspace: &mut Keyspace, store: &Arc<ReplicaStore>) -> Result<(), WorkError> {
    let commit =
        keyspace.disk_mut().begin_checkpoint().expect("it is tiered, and no checkpoint is running").prepare(Vec::new());
    write(store, &commit)?;
    keyspace.disk_mut().finish_checkpoint(&commit, store.view());
    Ok(())
}

fn write(store: &ReplicaStore, commit: &Commit) -> Result<(), WorkError> {
    store.commit(commit)?;
    while store.compact(false)? {}
    Ok(())
}
