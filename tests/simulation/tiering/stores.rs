//! A node's stores: the model store, made durable by the node's simulated disk, with faults.
//!
//! Each store is one small file that names a version of its content. A commit replaces that file, so the simulated disk decides whether
//! the commit finds room, fails, or survives a power cut.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use pontoon::storage::store::model::ModelStore;
use pontoon::storage::store::{
    Bounds, Change, DiskStore, Entries, KeyFilter, Live, NotCached, StoreFactory, Usage, View,
};
use pontoon::storage::{Disk, StorageError};

use crate::random::Random;

/// The text of the damage that the simulation causes. Any other damage is a bug.
pub const INJECTED_DAMAGE: &str = "injected damage";
/// What a commit takes on the disk.
const FILE_BYTES: usize = 512;

/// On whose behalf the simulation's thread runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// The simulation itself, or a node that starts. Its reads never fail.
    Simulation,
    /// It must not block (D14).
    Engine,
    Job,
}

thread_local! {
    static CALLER: Cell<Caller> = const { Cell::new(Caller::Simulation) };
}

impl Caller {
    pub fn runs<T>(self, work: impl FnOnce() -> T) -> T {
        // The thread runs further seeds after a panic.
        struct Reset;
        impl Drop for Reset {
            fn drop(&mut self) {
                CALLER.set(Caller::Simulation);
            }
        }
        CALLER.set(self);
        let _reset = Reset;
        work()
    }
}

/// All stores of a node, over all its lives. Clones share the same state.
#[derive(Clone)]
pub struct Stores(Arc<Mutex<State>>);

struct State {
    disk: Disk,
    random: Random,
    /// The contents that a file may name.
    versions: BTreeMap<u64, Arc<dyn View>>,
    last_version: u64,
    shortage_per_mille: u64,
    /// The share of reads that the page cache can serve.
    cached_per_mille: u64,
    /// The damage flag of the latest opening of each store.
    damage: BTreeMap<PathBuf, Arc<AtomicBool>>,
}

/// What a store shares with its views.
#[derive(Clone)]
struct Opening {
    stores: Stores,
    path: PathBuf,
    is_damaged: Arc<AtomicBool>,
}

struct SimulatedStore {
    opening: Opening,
    version: AtomicU64,
    latest: Mutex<Arc<SimulatedView>>,
}

struct SimulatedView {
    opening: Opening,
    content: Arc<dyn View>,
}

impl Stores {
    pub fn new(disk: Disk, seed: u64) -> Self {
        let (versions, damage, random) = (BTreeMap::new(), BTreeMap::new(), Random::new(seed));
        Self(Arc::new(Mutex::new(State {
            disk,
            random,
            versions,
            last_version: 0,
            shortage_per_mille: 0,
            cached_per_mille: 0,
            damage,
        })))
    }

    /// The stores as they are now, on a fork of their disk.
    pub fn fork(&self, disk: Disk, seed: u64) -> Self {
        let fork = Self::new(disk, seed);
        fork.state().versions = self.state().versions.clone();
        fork.state().last_version = self.state().last_version;
        fork
    }

    /// Gives the node a page cache that serves none, half or most of the reads.
    pub fn choose_page_cache(&self) {
        let mut state = self.state();
        state.cached_per_mille = [0, 500, 900][state.random.below(3)];
    }

    /// Makes this share of all reads and commits fail, as they do without file descriptors.
    pub fn run_short(&self, per_mille: u64) {
        self.state().shortage_per_mille = per_mille;
    }

    /// Makes some reads of a store report damage, until the store is opened again.
    pub fn damage(&self, name: &str) {
        let state = self.state();
        state.damage.iter().filter(|(path, _)| path.ends_with(name)).for_each(|(_, flag)| flag.store(true, Relaxed));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("there is one thread")
    }

    fn disk(&self) -> Disk {
        assert!(CALLER.get() != Caller::Engine, "an engine makes a blocking call to a store (D14)");
        self.state().disk.clone()
    }

    fn per_mille(&self, chance: u64) -> bool {
        self.state().random.per_mille(chance)
    }

    /// Durably makes a store's file name this content. Returns its version.
    fn write(&self, path: &Path, content: Arc<dyn View>) -> Result<u64, StorageError> {
        let mut state = self.state();
        state.last_version += 1;
        let version = state.last_version;
        state.versions.insert(version, content);
        drop(state);
        self.disk().replace(path, format!("{version:0FILE_BYTES$}").as_bytes()).map(|()| version)
    }

    fn load(&self, path: &Path, version: u64) -> Arc<dyn DiskStore> {
        let opening = Opening { stores: self.clone(), path: path.into(), is_damaged: Arc::default() };
        let mut state = self.state();
        state.damage.insert(path.into(), Arc::clone(&opening.is_damaged));
        let content = Arc::clone(&state.versions[&version]);
        let latest = Mutex::new(Arc::new(SimulatedView { opening: opening.clone(), content }));
        Arc::new(SimulatedStore { opening, version: version.into(), latest })
    }
}

impl StoreFactory for Stores {
    fn create(&self, path: &Path) -> Result<Arc<dyn DiskStore>, StorageError> {
        self.disk().create_dir(path.parent().expect("it is in the data directory"))?;
        Ok(self.load(path, self.write(path, ModelStore::default().view())?))
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn DiskStore>, StorageError> {
        let missing = || StorageError::Missing { path: path.into(), evidence: "a snapshot names it".to_owned() };
        let text = self.disk().open(path)?.ok_or_else(missing)?.read_all()?;
        self.disk().sync_dir(path.parent().expect("it is in the data directory"))?;
        Ok(self.load(path, String::from_utf8_lossy(&text).parse().expect("a version")))
    }

    fn remove(&self, path: &Path) -> Result<(), StorageError> {
        self.disk().open(path)?.map_or(Ok(()), |_| self.disk().remove(path))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, StorageError> {
        Ok(self.disk().list_dir(dir)?.unwrap_or_default())
    }
}

impl Opening {
    /// Begins a blocking call, which may meet a fault.
    fn block(&self, action: &'static str) -> Result<(), StorageError> {
        assert!(CALLER.get() != Caller::Engine, "an engine blocks to {action} (D14)");
        let shortage_per_mille = self.stores.state().shortage_per_mille;
        if CALLER.get() == Caller::Job && self.stores.per_mille(shortage_per_mille) {
            let source = Arc::new(io::ErrorKind::WouldBlock.into());
            return Err(StorageError::Io { action, path: self.path.clone(), offset: None, source });
        }
        Ok(())
    }

    fn read(&self) -> Result<(), StorageError> {
        self.block("read a store")?;
        if CALLER.get() == Caller::Job && self.is_damaged.load(Relaxed) && self.stores.per_mille(300) {
            return Err(StorageError::Damaged { path: self.path.clone(), offset: 0, what: INJECTED_DAMAGE.to_owned() });
        }
        Ok(())
    }
}

impl SimulatedStore {
    /// A model with the latest content.
    fn model(&self) -> ModelStore {
        let content = Arc::clone(&self.latest.lock().expect("there is one thread").content);
        let (model, entries) = (ModelStore::default(), content.range((Bound::Unbounded, Bound::Unbounded), &|_| true));
        let copied = model.commit(&mut entries.map(|entry| entry.map(|(key, value)| (key, Some(value)))));
        copied.expect("a model never fails");
        model
    }

    fn show(&self, model: &ModelStore) {
        let view = SimulatedView { opening: self.opening.clone(), content: model.view() };
        *self.latest.lock().expect("there is one thread") = Arc::new(view);
    }
}

impl DiskStore for SimulatedStore {
    fn commit(&self, changes: &mut dyn Iterator<Item = Result<Change, StorageError>>) -> Result<(), StorageError> {
        let Opening { stores, path, .. } = &self.opening;
        self.opening.block("write a store")?;
        let model = self.model();
        model.commit(changes)?;
        let replaced = self.version.swap(stores.write(path, model.view())?, Relaxed);
        stores.state().versions.remove(&replaced);
        self.show(&model);
        Ok(())
    }

    fn view(&self) -> Arc<dyn View> {
        self.latest.lock().expect("there is one thread").clone()
    }

    fn maintain(&self, live: &Live) -> Result<bool, StorageError> {
        self.opening.block("compact a store")?;
        let has_work = self.opening.stores.per_mille(300);
        if has_work {
            let model = self.model();
            model.maintain(live)?;
            self.opening.stores.state().versions.insert(self.version.load(Relaxed), model.view());
            self.show(&model);
        }
        Ok(has_work)
    }
}

impl View for SimulatedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.opening.read().and_then(|()| self.content.get(key))
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, NotCached> {
        let chance = self.opening.stores.state().cached_per_mille;
        if chance > 0 && self.opening.stores.per_mille(chance) { self.content.get_cached(key) } else { Err(NotCached) }
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, wanted: &'a KeyFilter) -> Entries<'a> {
        match self.opening.read() {
            Ok(()) => self.content.range(bounds, wanted),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn is_surely_absent(&self, key: &[u8]) -> bool {
        self.content.is_surely_absent(key) && self.opening.stores.per_mille(700)
    }

    fn usage(&self) -> Usage {
        self.content.usage()
    }
}

impl Drop for SimulatedView {
    fn drop(&mut self) {
        let may_block = CALLER.get() != Caller::Engine || std::thread::panicking();
        assert!(may_block, "an engine releases the last reference to a view, which may delete files (D14)");
    }
}
