//! The snapshots of a node's replicas: writing, receiving and loading them.
//!
//! The snapshot file of a tiered replica has no pieces. It names the [store](super::stores) that has the state, and so it is what switches
//! a replica atomically from a snapshot to a store, or from one store to another (R12). The store's root may be ahead of it.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::NodeDataError;
use super::stores::StoreDir;
use crate::consensus::SnapshotPoint;
use crate::keyspace::{Keyspace, Loader};
use crate::net::Allocator;
use crate::node::limits::disk_room::LEAST_BYTES;
use crate::node::machine::{Machine, MachineError, MachineLoader};
use crate::node::tier::{ReplicaFiles, ReplicaStore};
use crate::storage::snapshot::{self, Replaced};
use crate::storage::{Disk, LiveSegments, SnapshotReader, SnapshotWriter, StorageError, parallel};
use crate::topology::compact::CompactSort;
use crate::topology::{ClusterId, ReplicaId, ShardId};

/// Free space that an incoming snapshot leaves for the log, whose segments are short on a nearly full disk. With less, the node's other
/// replicas would fall behind for the duration of the transfer.
const LEFT_BYTES: u64 = LEAST_BYTES + (4 << 20);
/// How much of an incoming state goes into one commit of its store.
const BATCH_BYTES: u64 = 16 << 20;

/// A handle to the snapshots of a node, for other threads.
#[derive(Clone)]
pub struct SnapshotDir {
    pub(super) disk: Disk,
    pub(super) dir: PathBuf,
    pub(super) segment_bytes: u64,
    pub(super) segments: LiveSegments,
    pub(super) stores: Arc<StoreDir>,
    /// The directories whose snapshots may name a store, in the order in which a store passes through them.
    pub(super) naming_dirs: [PathBuf; 2],
    /// Set if these are the [initial snapshots](super::births) of a restored cluster.
    pub(super) birth_of: Option<ClusterId>,
}

#[derive(serde::Serialize, serde::Deserialize)]
pub(super) struct Description {
    pub replica: ReplicaId,
    pub point: SnapshotPoint,
    /// The number of the store that has the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    birth_of: Option<ClusterId>,
}

/// A loaded snapshot, and its length on disk.
pub(super) type Loaded = (Description, Machine, u64);

/// Why an incoming snapshot was not stored.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error(transparent)]
    Malformed(#[from] MachineError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Loads a snapshot and writes it to disk as its pieces arrive. The keys of a tiered shard go to a new store, and not into memory.
pub struct Receiver {
    replica: (ShardId, ReplicaId),
    point: SnapshotPoint,
    loader: MachineLoader,
    sink: Sink,
    /// Last, so that it runs once the store is closed.
    files: Tidy,
}

enum Sink {
    File(Box<SnapshotWriter>),
    Store(Arc<ReplicaStore>),
}

/// Removes the store of a transfer that has failed.
struct Tidy(SnapshotDir, ShardId);

impl Drop for Tidy {
    fn drop(&mut self) {
        self.0.remove_unused_stores(self.1);
    }
}

impl Receiver {
    pub fn push(&mut self, piece: &[u8]) -> Result<(), ReceiveError> {
        self.loader.push(piece)?;
        if matches!((&self.loader, &self.sink), (MachineLoader::Data(loader), Sink::File(_)) if loader.is_storing()) {
            self.sink = Sink::Store(self.files.0.create_store(self.replica.0)?);
        }
        match &mut self.sink {
            Sink::File(writer) => Ok(writer.push(piece)?),
            Sink::Store(_) => Ok(self.store_batch(BATCH_BYTES)?),
        }
    }

    fn store_batch(&mut self, bytes: u64) -> Result<(), StorageError> {
        if let (MachineLoader::Data(loader), Sink::Store(store)) = (&mut self.loader, &self.sink)
            && let Some(batch) = loader.take_batch(bytes)
        {
            let files = &self.files.0;
            files.disk.leave_free(&files.dir, files.segment_bytes.min(LEFT_BYTES) + bytes)?;
            store.commit(&batch)?;
            while store.compact(false)? {}
        }
        Ok(())
    }

    /// Makes the snapshot durable. Returns its state, its length on disk, and the snapshots that it replaces.
    pub fn finish(mut self) -> Result<(Machine, u64, Replaced), ReceiveError> {
        self.store_batch(0)?;
        let mut state = self.loader.finish()?;
        let (bytes, replaced) = match (self.sink, &mut state) {
            (Sink::Store(store), Machine::Data(keyspace)) => {
                (store.usage().bytes, self.files.0.adopt(self.replica, &self.point, keyspace, &store)?)
            }
            (Sink::File(writer), _) => writer.finish()?,
            (Sink::Store(_), _) => unreachable!("only a keyspace is stored"),
        };
        Ok((state, bytes, replaced))
    }
}

impl ReplicaFiles for SnapshotDir {
    fn create_store(&self, shard: ShardId) -> Result<Arc<ReplicaStore>, StorageError> {
        self.segments.check_in_place()?;
        self.stores.create(shard)
    }

    fn publish(
        &self,
        (shard, replica): (ShardId, ReplicaId),
        point: &SnapshotPoint,
        store: &ReplicaStore,
    ) -> Result<Replaced, StorageError> {
        Ok(self.writer(shard, replica, point, Some(store.number()))?.finish()?.1)
    }

    fn remove_unused_stores(&self, shard: ShardId) {
        // In this order: a store that is closed now can be named by a later snapshot only while an initial snapshot names it.
        let removed = self.stores.closed(shard).and_then(|mut unused| {
            for dir in &self.naming_dirs {
                let named = if unused.is_empty() { None } else { self.named_store(dir, shard)? };
                unused.retain(|number| Some(*number) != named);
            }
            unused.into_iter().try_for_each(|number| self.stores.remove(shard, number))
        });
        if let Err(error) = removed {
            tracing::warn!(%shard, "an obsolete store stays on disk for now: {error}");
        }
    }
}

impl SnapshotDir {
    /// Writes a snapshot at `point`. Returns its size, and the snapshots that it replaces.
    pub fn write(
        &self,
        shard: ShardId,
        id: ReplicaId,
        point: &SnapshotPoint,
        pieces: impl Iterator<Item = Vec<u8>>,
    ) -> Result<(u64, Replaced), StorageError> {
        let mut writer = self.writer(shard, id, point, None)?;
        // A tmpfs reports no error before the container's memory ends.
        if self.disk.is_in_memory(&self.dir) {
            writer.leave_free(self.segment_bytes.min(LEFT_BYTES));
        }
        for piece in pieces {
            writer.push(&piece)?;
        }
        writer.finish()
    }

    /// Takes a checkpoint at `point` of a keyspace that has just been loaded into a store or from it, and makes that the snapshot.
    pub(super) fn adopt(
        &self,
        replica: (ShardId, ReplicaId),
        point: &SnapshotPoint,
        keyspace: &mut Keyspace,
        store: &Arc<ReplicaStore>,
    ) -> Result<Replaced, StorageError> {
        let checkpoint = keyspace.disk_mut().begin_checkpoint().expect("it is tiered, and new");
        let commit = ReplicaStore::prepare(checkpoint, point);
        store.commit(&commit)?;
        keyspace.disk_mut().finish_checkpoint(&commit, store.view());
        self.publish(replica, point, store)
    }

    /// Removes the snapshots of a destroyed replica. Large files are removed slowly. Can be retried after a disk error.
    pub fn remove_all(&self, shard: ShardId) -> Result<(), StorageError> {
        snapshot::remove_all(&self.disk, &self.dir, shard.0)?;
        self.stores.remove_all(shard);
        Ok(())
    }

    /// Starts writing a snapshot that another node sends. It leaves space for the log's next segment, so that the node's other
    /// shards keep working.
    pub fn receiver(&self, shard: ShardId, id: ReplicaId, point: &SnapshotPoint) -> Result<Receiver, StorageError> {
        let mut writer = self.writer(shard, id, point, None)?;
        writer.leave_free(self.segment_bytes.min(LEFT_BYTES));
        let loader = match MachineLoader::new(shard) {
            MachineLoader::Data(_) => MachineLoader::Data(Box::new(Loader::storing())),
            catalog => catalog,
        };
        let (sink, files) = (Sink::File(Box::new(writer)), Tidy(self.clone(), shard));
        Ok(Receiver { replica: (shard, id), point: point.clone(), loader, sink, files })
    }

    pub(super) fn writer(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        point: &SnapshotPoint,
        store: Option<u64>,
    ) -> Result<SnapshotWriter, StorageError> {
        self.segments.check_in_place()?;
        let description = Description { replica, point: point.clone(), store, birth_of: self.birth_of };
        let json = serde_json::to_vec(&description).expect("a description is plain data");
        SnapshotWriter::create(&self.disk, &self.dir, shard.0, point.index.0, point.term.0, &json)
    }

    /// The store that a shard's snapshot in this directory names.
    fn named_store(&self, dir: &Path, shard: ShardId) -> Result<Option<u64>, StorageError> {
        let Some(reader) = SnapshotReader::open_newest(&self.disk, dir, shard.0)? else { return Ok(None) };
        let description = serde_json::from_slice::<Description>(reader.description());
        let damaged = |error| StorageError::Damaged {
            path: reader.path().into(),
            offset: 0,
            what: format!("its description: {error}"),
        };
        Ok(description.map_err(damaged)?.store)
    }

    /// Loads snapshots in parallel, and returns them in the order of `shards`. The largest go first, so that no thread starts a long
    /// load when the others are almost done.
    pub(super) fn read_all(&self, shards: &[ShardId], threads: usize) -> Vec<Result<Option<Loaded>, NodeDataError>> {
        let mut order: Vec<_> = shards.iter().enumerate().collect();
        // A file that cannot be examined is reported when it is read.
        if threads > 1
            && let Ok(sizes) = snapshot::sizes(&self.disk, &self.dir)
        {
            order.compact_sort_by_key(|(_, shard)| Reverse(sizes.get(&shard.0).copied()));
        }
        let mut loaded = parallel::map(threads, order.into_iter(), |(at, shard)| (at, self.read(*shard)));
        loaded.sort_unstable_by_key(|(at, _)| *at);
        loaded.into_iter().map(|(_, loaded)| loaded).collect()
    }

    pub(super) fn read(&self, shard: ShardId) -> Result<Option<Loaded>, NodeDataError> {
        let Some(mut reader) = SnapshotReader::open_newest(&self.disk, &self.dir, shard.0)? else { return Ok(None) };
        let path = reader.path().to_path_buf();
        let state = |error| NodeDataError::State { path: path.clone(), shard, error };
        let description: Description = serde_json::from_slice(reader.description())
            .map_err(|e| state(MachineError::Snapshot(format!("its description: {e}"))))?;
        if description.birth_of != self.birth_of {
            return Ok(None);
        }
        if let Some(number) = description.store {
            return match self.stores.open(shard, number).and_then(|store| Ok((store.open()?, store.usage().bytes))) {
                Ok(((keyspace, point), bytes)) => {
                    Ok(Some((Description { point, ..description }, Machine::Data(Box::new(keyspace)), bytes)))
                }
                // The log is intact, and continues from the position in this file.
                Err(error @ (StorageError::Damaged { .. } | StorageError::Missing { .. }))
                    if self.birth_of.is_none() =>
                {
                    tracing::error!(%shard, "stored data is damaged, so this replica will be rebuilt from the leader; check the disk, and restore from a backup if no other replica is intact: {error}");
                    Ok(Some((description, Machine::Empty, 0)))
                }
                Err(error) => Err(error.into()),
            };
        }
        Allocator::use_data_arena(0);
        let mut loader = MachineLoader::new(shard);
        while let Some(piece) = reader.next_piece()? {
            loader.push(&piece).map_err(state)?;
        }
        let machine = loader.finish().map_err(state)?;
        Ok(Some((description, machine, reader.file_bytes())))
    }
}
