//! The store on disk: an LSM tree of the `lsm-tree` crate, with large values in blob files.
//!
//! The library writes and compacts. A commit ingests one sorted run, so its memtables stay empty. Reads bypass its locks and its snapshots
//! (`view.rs`), so it never has to keep an old version of a key or of the tree. It uses the real file system, not a [`Disk`].
//!
//! All stores of a node share one block cache and one cache of file descriptors. Reads also go through the page cache,
//! which the memory limit does not count. The library has no range delete and no rate limit, so the compaction filter
//! drops retired keys and paces the work.

mod blooms;
mod cached;
mod compaction;
mod factory;
mod files;
mod view;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, RwLock, Weak};
use std::time::Duration;
use std::{io, thread};

use arc_swap::ArcSwap;
use lsm_tree::config::PinningPolicy;
use lsm_tree::file::BLOBS_FOLDER;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, DescriptorTable, KvSeparationOptions, SeqNo, TreeId};

use super::{BLOB_BYTES_MIN, Change, DiskStore, Live, View};
use crate::planted::{self, Bug};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use blooms::BloomBudget;
use compaction::{Compactor, Filters};
use view::LsmView;

pub use factory::LsmFactory;

/// A commit is refused at this many runs. The manifest counts a level's runs in one byte, which the library lets overflow.
pub const RUNS_MAX: usize = 128;
/// Large commits and compactions stop before less than this is free, so that the log can still take deletions.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// A commit checks that whenever it has written this much. So a small one, such as that of a flush, may use the rest.
const UNCHECKED_BYTES: usize = 1 << 20;

/// The settings for all stores of a node.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// Indexes and small values may take half of this, and filters up to three quarters.
    pub cache_bytes: u64,
    /// How many files stay open for reads.
    pub open_files: usize,
    /// The size of blob files, and of the tables that compaction writes.
    pub file_bytes: u64,
    /// How long compaction pauses for each second of work while it keeps up with commits, in seconds.
    pub pause_ratio: f32,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { cache_bytes: 64 << 20, open_files: 512, file_bytes: 16 << 20, pause_ratio: 1.0 }
    }
}

/// Opens the stores of a node, and holds what they share.
pub struct Stores {
    options: StoreOptions,
    cache: Arc<Cache>,
    blooms: BloomBudget,
    descriptors: Arc<DescriptorTable>,
    /// Held during a full compaction, which needs free space for a second copy of its store.
    full_compaction: Mutex<()>,
    in_use: Mutex<HashMap<PathBuf, Weak<Directory>>>,
}

/// What a store shares with its views and its compactions.
struct Directory {
    path: PathBuf,
    stores: Arc<Stores>,
    /// The runs of the latest view.
    runs: AtomicUsize,
    /// Set once it is unknown what a crash would leave. All further writes return it.
    failure: OnceLock<StorageError>,
    /// Set when the store is dropped. Its views may live on.
    is_closed: AtomicBool,
}

/// A [`DiskStore`] in a directory of its own.
///
/// Files are opened and deleted by path. Do not rename the directory, or put another in its place, until the store and all its views have
/// been dropped.
pub struct LsmStore {
    tree: AnyTree,
    latest: ArcSwap<LsmView>,
    /// All views that may still be held. The lock also orders their publication.
    views: Mutex<Vec<Weak<LsmView>>>,
    compactor: Mutex<Compactor>,
    /// Shared by commits and compactions, and exclusive for removing what a failed one has left.
    writing: RwLock<()>,
    has_leftovers: AtomicBool,
    directory: Arc<Directory>,
}

impl Stores {
    pub fn new(options: StoreOptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            cache: Arc::new(Cache::with_capacity_bytes(options.cache_bytes / 2)),
            blooms: BloomBudget::new(options.cache_bytes - options.cache_bytes / 4),
            descriptors: Arc::new(DescriptorTable::new(options.open_files)),
            full_compaction: Mutex::default(),
            in_use: Mutex::default(),
        })
    }

    /// Durably creates an empty store. The directory must be empty or missing.
    pub fn create(self: &Arc<Self>, path: &Path) -> Result<LsmStore, StorageError> {
        let (directory, disk) = (self.claim(path)?, Disk::system());
        if disk.list_dir(path)?.is_some_and(|names| !names.is_empty()) {
            return Err(StorageError::Foreign { path: path.into(), why: "not empty".into() });
        }
        disk.create_dir(&path.join(BLOBS_FOLDER))?;
        LsmStore::open(directory)
    }

    /// Opens an existing store, and removes what a crash has left. Reads no keys or values.
    pub fn open(self: &Arc<Self>, path: &Path) -> Result<LsmStore, StorageError> {
        let directory = self.claim(path)?;
        if !planted::is(Bug::ManifestUnchecked) {
            files::check_manifest(path)?;
        }
        files::require(&path.join(BLOBS_FOLDER))?;
        files::move_foreign_aside(path)?;
        let store = LsmStore::open(directory)?;
        files::remove_temporaries(path)?;
        Ok(store)
    }

    /// Drops the cached descriptor of a file, which would keep its space in use after its removal.
    fn close(&self, tree: TreeId, (folder, id): (&str, u64)) {
        if folder == BLOBS_FOLDER {
            self.descriptors.remove_for_blob_file(&(tree, id).into());
        } else {
            self.descriptors.remove_for_table(&(tree, id).into());
        }
    }

    /// A second tree would remove the files of the first one's views, and reuse their names.
    fn claim(self: &Arc<Self>, path: &Path) -> Result<Arc<Directory>, StorageError> {
        let mut in_use = self.in_use.lock().expect("no panic");
        in_use.retain(|_, directory| directory.strong_count() > 0);
        if in_use.contains_key(path) {
            return Err(StorageError::Foreign { path: path.into(), why: "a store or a view still uses it".into() });
        }
        let (runs, failure, is_closed) = Default::default();
        let directory = Arc::new(Directory { path: path.into(), stores: self.clone(), runs, failure, is_closed });
        in_use.insert(path.into(), Arc::downgrade(&directory));
        Ok(directory)
    }
}

impl LsmStore {
    fn open(directory: Arc<Directory>) -> Result<Self, StorageError> {
        let Directory { path, stores, .. } = &*directory;
        let filters = Arc::new(Filters::new(directory.clone()));
        let blobs = KvSeparationOptions::default()
            .separation_threshold(BLOB_BYTES_MIN as u32)
            .file_target_size(stores.options.file_bytes)
            // The library moves no blobs: it would open all stale files at once, and hold a value of each.
            .age_cutoff(0.0);
        let next_seqno = lsm_tree::SequenceNumberCounter::default();
        // Nothing is pinned, so that the cache bounds the memory. Filters are whole, so that one lookup answers for a table.
        let tree = Config::new(path, next_seqno.clone(), Default::default())
            .use_cache(stores.cache.clone())
            .use_descriptor_table(Some(stores.descriptors.clone()))
            .filter_block_pinning_policy(PinningPolicy::all(false))
            .filter_block_partitioning_policy(PinningPolicy::all(false))
            .index_block_pinning_policy(PinningPolicy::all(false))
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .with_kv_separation(Some(blobs))
            .with_compaction_filter_factory(Some(filters.clone()))
            .open()
            .map_err(failed("open the store", path))?;
        next_seqno.set(tree.get_highest_persisted_seqno().map_or(0, |highest| highest + 1));
        let view = Arc::new(LsmView::of(&tree, &directory));
        directory.runs.store(view.usage().runs, Relaxed);
        Ok(Self {
            tree,
            views: Mutex::new(vec![Arc::downgrade(&view)]),
            latest: ArcSwap::new(view),
            compactor: Mutex::new(Compactor::new(filters)),
            writing: RwLock::default(),
            has_leftovers: AtomicBool::new(false),
            directory,
        })
    }

    /// Runs a commit or a compaction, and then publishes its result or removes its files.
    fn write<T>(&self, write: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        let writing = self.writing.read().expect("no panic");
        self.directory.check()?;
        // A write that fails halfway ends all writes, and a directory that was moved may come back.
        Disk::system().identify(&self.directory.path)?;
        let result = write();
        if let Err(error) = &result {
            // After a failed sync, the manifest on disk may be ahead of the tree, and need the files that look like leftovers.
            let on_disk = with_descriptor(|| files::current(&self.directory.path));
            if !on_disk.is_ok_and(|(version, _)| version <= self.tree.current_version().id()) {
                self.directory.fail(error);
            }
            self.has_leftovers.store(true, Relaxed);
        }
        self.directory.check()?;
        self.publish();
        drop(writing);
        // If another write is running, it gets here later.
        if self.has_leftovers.load(Relaxed)
            && let Ok(_alone) = self.writing.try_write()
            && self.directory.check().is_ok()
        {
            let views: Vec<_> = self.views.lock().expect("no panic").iter().filter_map(Weak::upgrade).collect();
            let needed = views.iter().flat_map(|view| view.files()).collect();
            let close = |file| self.directory.stores.close(self.tree.id(), file);
            self.has_leftovers.store(files::remove_all_but(&self.directory.path, &needed, close).is_err(), Relaxed);
        }
        result
    }

    fn publish(&self) {
        let mut views = self.views.lock().expect("no panic");
        let previous = self.latest.load_full();
        if previous.version() == self.tree.current_version().id() {
            return;
        }
        let view = Arc::new(LsmView::of(&self.tree, &self.directory));
        view.load_filters(Some(&previous));
        views.retain(|view| view.strong_count() > 0);
        views.push(Arc::downgrade(&view));
        self.directory.runs.store(view.usage().runs, Relaxed);
        self.latest.store(view);
        // Dropping the previous view deletes files, for which the other writer need not wait.
        drop(views);
    }

    fn ingest(&self, changes: &mut dyn Iterator<Item = Result<Change, StorageError>>) -> Result<(), StorageError> {
        let path = &self.directory.path;
        let failed = |error| failed("commit to the store", path)(error);
        if self.directory.runs.load(Relaxed) >= RUNS_MAX {
            return Err(failed(io::Error::new(io::ErrorKind::WouldBlock, "compaction is too far behind").into()));
        }
        let (mut run, mut unchecked) = (self.tree.ingestion().map_err(failed)?, 0);
        for change in changes {
            let change = change?;
            unchecked += change.0.len() + change.1.as_ref().map_or(0, |value| value.len());
            if unchecked >= UNCHECKED_BYTES {
                self.directory.leave_free(std::mem::take(&mut unchecked) as u64)?;
            }
            match change {
                (key, Some(value)) => run.write(&key[..], &value[..]),
                (key, None) => run.write_tombstone(&key[..]),
            }
            .map_err(failed)?;
        }
        self.directory.sync_blob_names()?;
        run.finish().map_err(failed)?;
        // Removes the previous manifest. The commit is durable either way, and the next one tries again.
        let _ = self.tree.get_version_history_lock().maintenance(path, SeqNo::MAX);
        Ok(())
    }
}

impl DiskStore for LsmStore {
    fn commit(&self, changes: &mut dyn Iterator<Item = Result<Change, StorageError>>) -> Result<(), StorageError> {
        self.write(|| self.ingest(changes))
    }

    fn view(&self) -> Arc<dyn View> {
        self.latest.load_full()
    }

    fn maintain(&self, live: &Live) -> Result<bool, StorageError> {
        let mut compactor = self.compactor.lock().expect("no panic");
        self.write(|| compactor.step(&self.tree, &self.latest.load_full(), live))
    }
}

impl Drop for LsmStore {
    fn drop(&mut self) {
        self.directory.is_closed.store(true, Relaxed);
    }
}

impl Directory {
    fn check(&self) -> Result<(), StorageError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Only reopening the store helps, so even a shortage must not look as if it could pass.
    fn fail(&self, error: &StorageError) -> StorageError {
        let lasting = || match error.is_shortage() {
            true => failed("write the store", &self.path)(io::Error::other(error.to_string()).into()),
            false => error.clone(),
        };
        self.failure.get_or_init(lasting).clone()
    }

    /// Fails unless `bytes` more leave space for the log.
    fn leave_free(&self, bytes: u64) -> Result<(), StorageError> {
        Disk::system().leave_free(&self.path, FREE_BYTES_MIN.saturating_add(bytes))
    }

    /// The library syncs the content of new blob files, but not their directory. Call this before it writes the manifest.
    fn sync_blob_names(&self) -> Result<(), StorageError> {
        with_descriptor(|| Disk::system().sync_dir(&self.path.join(BLOBS_FOLDER))).map_err(|error| self.fail(&error))
    }
}

/// Waits until a file descriptor is free, for work whose failure would end all writes.
fn with_descriptor<T>(work: impl Fn() -> Result<T, StorageError>) -> Result<T, StorageError> {
    loop {
        match work() {
            Err(error) if error.is_shortage() && !error.is_out_of_space() => thread::sleep(Duration::from_millis(10)),
            result => return result,
        }
    }
}

/// Tells corruption from errors of the operating system. The library reports no offsets.
fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(lsm_tree::Error) -> StorageError + 'a {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    move |error| match error {
        // If the whole directory is gone, the store is not damaged.
        lsm_tree::Error::Io(source)
            if ![InvalidData, InvalidInput, NotFound, UnexpectedEof].contains(&source.kind())
                || source.kind() == NotFound && Disk::system().lacks(path) =>
        {
            StorageError::Io { action, path: path.into(), offset: None, source: Arc::new(source) }
        }
        error => StorageError::damaged(path, 0, format!("cannot {action}: {error:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_commit_closes_the_files_that_it_removes() {
        let (dir, options) = (tempfile::tempdir().unwrap(), StoreOptions { file_bytes: 1, ..StoreOptions::default() });
        let store = Stores::new(options).create(dir.path()).unwrap();
        let changes = (0..5).map(|key| Ok((vec![key].into(), Some(vec![0; BLOB_BYTES_MIN].into()))));
        store.commit(&mut changes.chain([Err(StorageError::damaged(dir.path(), 0, "a test"))])).unwrap_err();
        assert_eq!(store.tree.table_file_cache_size(), 0);
    }

    #[test]
    fn the_last_view_of_a_closed_store_closes_its_files() {
        let (dir, stores) = (tempfile::tempdir().unwrap(), Stores::new(StoreOptions::default()));
        let [store, other] = ["store", "other"].map(|name| stores.create(&dir.path().join(name)).unwrap());
        store.commit(&mut [Ok(("key".into(), Some(vec![0; BLOB_BYTES_MIN].into())))].into_iter()).unwrap();
        let view = store.view();
        drop(store);
        assert!(view.get(b"key").unwrap().is_some());
        assert_eq!(other.tree.table_file_cache_size(), 2);
        drop(view);
        assert_eq!(other.tree.table_file_cache_size(), 0);
    }
}
