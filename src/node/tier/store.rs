//! A replica's store as the keyspace and the jobs use it. Each view refers to its store, so a state carries its store wherever it goes.

use std::any::Any;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;

use crate::consensus::SnapshotPoint;
use crate::keyspace::{Checkpoint, Commit, Generations, Keyspace, ReadError, StoredEntry, View};
use crate::net::lock;
use crate::storage::StorageError;
use crate::storage::snapshot::Replaced;
use crate::storage::store::{self, DiskStore, Live, NotCached, Usage, part_bytes};
use crate::topology::{ReplicaId, ShardId};

/// The part of the data directory that checkpoints need. All methods block.
pub trait ReplicaFiles: Send + Sync {
    fn create_store(&self, shard: ShardId) -> Result<Arc<ReplicaStore>, StorageError>;

    /// Makes a restart open this store, which has reached `point`. Returns the snapshots that it replaces.
    fn publish(
        &self,
        replica: (ShardId, ReplicaId),
        point: &SnapshotPoint,
        store: &ReplicaStore,
    ) -> Result<Replaced, StorageError>;

    /// Removes the shard's stores that neither this process nor a restart would use.
    fn remove_unused_stores(&self, shard: ShardId);
}

pub struct ReplicaStore {
    /// Tells it from the shard's other stores.
    number: u64,
    path: PathBuf,
    store: Arc<dyn DiskStore>,
    /// What the last durable root needs (D10).
    live: Mutex<Live>,
    damage: OnceLock<String>,
}

struct StoreView {
    view: Arc<dyn store::View>,
    store: Arc<ReplicaStore>,
}

impl ReplicaStore {
    pub fn new(number: u64, path: PathBuf, store: Arc<dyn DiskStore>) -> Arc<Self> {
        let live = Live { bytes: u64::MAX / 4, is_retired: Arc::new(|_| false), is_space_scarce: false };
        Arc::new(Self { number, path, store, live: Mutex::new(live), damage: OnceLock::new() })
    }

    /// The store that has a keyspace's cold keys.
    pub fn of(keyspace: &Keyspace) -> Option<&Arc<Self>> {
        let view: &dyn Any = &**keyspace.view()?;
        view.downcast_ref::<StoreView>().map(|view| &view.store)
    }

    pub const fn number(&self) -> u64 {
        self.number
    }

    /// The first damage that any reader or writer has found.
    pub fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Never blocks, but dropping the view may.
    pub fn view(self: &Arc<Self>) -> Arc<dyn View> {
        Arc::new(StoreView { view: self.store.view(), store: Arc::clone(self) })
    }

    pub fn usage(&self) -> Usage {
        self.store.view().usage()
    }

    /// The state of the last checkpoint, and its log position.
    pub fn open(self: &Arc<Self>) -> Result<(Keyspace, SnapshotPoint), StorageError> {
        let opened = Keyspace::open(self.view()).map_err(|error| self.unreadable(&error))?;
        let point = serde_json::from_slice(&opened.of_node);
        let point = point.map_err(|error| self.damaged(format!("the log position in its root: {error}")))?;
        self.set_live(opened.generations);
        Ok((opened.keyspace, point))
    }

    /// Puts the log position into the same commit as the records (D9).
    pub fn prepare(checkpoint: Checkpoint, point: &SnapshotPoint) -> Commit {
        checkpoint.prepare(serde_json::to_vec(point).expect("a position is plain data"))
    }

    pub fn commit(&self, commit: &Commit) -> Result<(), StorageError> {
        let mut changes =
            commit.changes(part_bytes(commit.large_bytes(), self.store.overhead_bytes())).map(|change| match change {
                Ok((key, value)) => Ok((Bytes::from(key), value.map(Bytes::from))),
                Err(error) => Err(self.unreadable(&error)),
            });
        // An I/O error here is a failed write, which a transfer would not repair.
        self.store.commit(&mut changes).inspect_err(|error| {
            if !matches!(error, StorageError::Io { .. }) {
                self.note(error);
            }
        })?;
        commit.generations().into_iter().for_each(|generations| self.set_live(generations));
        Ok(())
    }

    /// Runs one step of compaction, and returns whether there may be more to do.
    pub fn compact(&self, is_space_scarce: bool) -> Result<bool, StorageError> {
        let live = Live { is_space_scarce, ..lock(&self.live).clone() };
        self.store.maintain(&live).inspect_err(|error| self.note(error))
    }

    fn set_live(&self, generations: Generations) {
        let mut live = lock(&self.live);
        (live.bytes, live.is_retired) =
            (generations.data_bytes(), Arc::new(move |key: &[u8]| generations.is_retired(key)));
    }

    fn note(&self, error: &StorageError) {
        if error.is_damage() {
            self.damage.get_or_init(|| error.to_string());
        }
    }

    fn damaged(&self, what: String) -> StorageError {
        StorageError::Damaged { path: self.path.clone(), offset: 0, what }
    }

    /// A read that fails without damage has met a shortage, such as of file descriptors.
    fn unreadable(&self, error: &ReadError) -> StorageError {
        if matches!(error, ReadError::Store(_)) && self.damage().is_none() {
            let source = Arc::new(std::io::Error::new(std::io::ErrorKind::WouldBlock, error.to_string()));
            return StorageError::Io { action: "read the store", path: self.path.clone(), offset: None, source };
        }
        self.damaged(error.to_string())
    }
}

impl StoreView {
    fn failed(&self, error: &StorageError) -> ReadError {
        if !error.may_pass() {
            self.store.damage.get_or_init(|| error.to_string());
        }
        ReadError::Store(error.to_string().into())
    }
}

impl View for StoreView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.view.get(key).map_err(|error| self.failed(&error))
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.view.get_cached(key).map_err(|NotCached| ReadError::NotCached)
    }

    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Vec<StoredEntry>, ReadError> {
        let length = from.len();
        let is_wanted = move |key: &[u8]| key.len() == length;
        let entries = self.view.range((Bound::Included(from), Bound::Excluded(to)), &is_wanted);
        entries.take(count).collect::<Result<_, _>>().map_err(|error| self.failed(&error))
    }

    fn is_surely_absent(&self, key: &[u8]) -> bool {
        self.view.is_surely_absent(key)
    }

    fn report(&self, error: &ReadError) {
        if !matches!(error, ReadError::Store(_)) {
            self.store.damage.get_or_init(|| format!("{}: {error}", self.store.path.display()));
        }
    }
}

impl std::fmt::Debug for StoreView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a view of {}", self.store.path.display())
    }
}
