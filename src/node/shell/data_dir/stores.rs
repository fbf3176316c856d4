//! The stores of a node's tiered replicas, each in a directory `stores/SHARD-NUMBER`.
//!
//! A shard has more than one only during a transfer, and while something still reads the state that a transfer has replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use crate::net::lock;
use crate::node::tier::ReplicaStore;
use crate::storage::StorageError;
use crate::storage::store::{DiskStore, StoreFactory};
use crate::topology::ShardId;

/// The shard and the number of a store.
type StoreName = (ShardId, u64);

pub struct StoreDir {
    factory: Arc<dyn StoreFactory>,
    dir: PathBuf,
    /// Every store that this process has used. `None` while it is being opened.
    used: Mutex<BTreeMap<StoreName, Option<Weak<ReplicaStore>>>>,
}

impl StoreDir {
    pub fn new(factory: Arc<dyn StoreFactory>, dir: PathBuf) -> Arc<Self> {
        Arc::new(Self { factory, dir, used: Mutex::default() })
    }

    pub fn size_cache(&self, bytes: u64) {
        self.factory.size_cache(bytes);
    }

    pub fn create(&self, shard: ShardId) -> Result<Arc<ReplicaStore>, StorageError> {
        let on_disk = self.list()?;
        let mut used = lock(&self.used);
        let number = on_disk.iter().chain(used.keys()).map(|(_, number)| number + 1).max().unwrap_or(1);
        used.insert((shard, number), None);
        drop(used);
        self.register(shard, number, |path| self.factory.create(path))
    }

    pub fn open(&self, shard: ShardId, number: u64) -> Result<Arc<ReplicaStore>, StorageError> {
        lock(&self.used).insert((shard, number), None);
        self.register(shard, number, |path| self.factory.open(path))
    }

    fn register(
        &self,
        shard: ShardId,
        number: u64,
        open: impl FnOnce(&Path) -> Result<Arc<dyn DiskStore>, StorageError>,
    ) -> Result<Arc<ReplicaStore>, StorageError> {
        let path = self.path(shard, number);
        let store = open(&path).map(|store| ReplicaStore::new(number, path, store));
        lock(&self.used).insert((shard, number), Some(store.as_ref().map_or_else(|_| Weak::new(), Arc::downgrade)));
        store
    }

    pub fn list(&self) -> Result<Vec<StoreName>, StorageError> {
        let parse = |name: &String| {
            name.split_once('-').and_then(|(shard, number)| Some((ShardId(shard.parse().ok()?), number.parse().ok()?)))
        };
        Ok(self.factory.list(&self.dir)?.iter().filter_map(parse).collect())
    }

    /// The numbers of a shard's stores that are not in use.
    pub fn closed(&self, shard: ShardId) -> Result<Vec<u64>, StorageError> {
        let (all, used) = (self.list()?, lock(&self.used));
        let is_closed =
            |name: &StoreName| used.get(name).is_none_or(|it| it.as_ref().is_some_and(|it| it.strong_count() == 0));
        Ok(all.into_iter().filter(|name| name.0 == shard && is_closed(name)).map(|(_, number)| number).collect())
    }

    /// A missing file of a store that the shard has open.
    pub fn missing(&self, shard: ShardId) -> Option<PathBuf> {
        let is_open = |store: &Option<Weak<ReplicaStore>>| store.as_ref().is_some_and(|it| it.strong_count() > 0);
        // The lock is not held while the disk answers.
        let open: Vec<u64> = {
            let used = lock(&self.used);
            let open = used.range((shard, 0)..=(shard, u64::MAX)).filter(|(_, store)| is_open(store));
            open.map(|((_, number), _)| *number).collect()
        };
        open.into_iter().find_map(|number| self.factory.missing_file(&self.path(shard, number)))
    }

    pub fn remove(&self, shard: ShardId, number: u64) -> Result<(), StorageError> {
        self.factory.remove(&self.path(shard, number))
    }

    /// Removes the stores of a destroyed replica. Whatever still uses them fails.
    pub fn remove_all(&self, shard: ShardId) {
        let remove = |all: Vec<StoreName>| {
            all.iter().filter(|(of, _)| *of == shard).try_for_each(|(_, number)| self.remove(shard, *number))
        };
        if let Err(error) = self.list().and_then(remove) {
            tracing::warn!(%shard, "the store of a removed replica stays on disk until the next start: {error}");
        }
    }

    fn path(&self, shard: ShardId, number: u64) -> PathBuf {
        self.dir.join(format!("{}-{number}", shard.0))
    }
}
