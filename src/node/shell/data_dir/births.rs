//! The initial snapshots of shards that are restored or recovered. They arrive before their shards exist, and have their own directory.
//!
//! Each names its cluster or its recovery, so the remains of a failed command are never used. A shard whose snapshot is missing is an error,
//! never an empty shard.
//!
//! The keys of a tiered shard go straight into a store, which its initial snapshot names. Its replica takes that store over, so
//! bootstrapping takes no longer than a restart.

use std::path::PathBuf;

use super::{NodeData, NodeDataError, ReceiveError, Receiver, SnapshotDir};
use crate::consensus::SnapshotPoint;
use crate::node::machine::Machine;
use crate::node::replica::Replica;
use crate::node::tier::{ReplicaFiles, ReplicaStore};
use crate::storage::{RecoveredGroup, SnapshotWriter, StorageError, snapshot};
use crate::topology::{Catalog, ClusterId, ReplicaId, ShardId, ShardRecord};

/// Writes an initial snapshot. All methods block. If it is dropped before it is finished, it leaves nothing on disk.
pub enum BirthWriter {
    File(Box<SnapshotWriter>),
    Store(Box<Receiver>),
}

impl BirthWriter {
    /// Replaces any earlier snapshot of the shard in `births`.
    pub fn new(births: &SnapshotDir, shard: ShardId, is_tiered: bool) -> Result<Self, StorageError> {
        births.disk.create_dir(&births.dir)?;
        // The replica and the members are known only from the catalog.
        let (id, point) = (ReplicaId(0), &SnapshotPoint::birth([]));
        if !is_tiered {
            return Ok(Self::File(Box::new(births.writer(shard, id, point, None)?)));
        }
        // There may be no space for two stores.
        snapshot::remove_all(&births.disk, &births.dir, shard.0)?;
        births.remove_unused_stores(shard);
        Ok(Self::Store(Box::new(births.receiver(shard, id, point)?)))
    }

    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ReceiveError> {
        match self {
            Self::File(writer) => Ok(writer.push(bytes)?),
            Self::Store(receiver) => receiver.push(bytes),
        }
    }

    /// Makes the snapshot durable.
    pub fn finish(self) -> Result<(), ReceiveError> {
        match self {
            Self::File(writer) => Ok(writer.finish().map(drop)?),
            Self::Store(receiver) => receiver.finish().map(drop),
        }
    }
}

/// The first state of a replica, which is on disk as that replica's snapshot.
pub struct Newborn {
    point: SnapshotPoint,
    machine: Machine,
    stored_bytes: u64,
}

impl Newborn {
    pub(super) fn store(
        snapshots: &SnapshotDir,
        (shard, id): (ShardId, ReplicaId),
        point: SnapshotPoint,
        mut machine: Machine,
    ) -> Result<Self, NodeDataError> {
        let mut stored_bytes = 0;
        if let Machine::Data(keyspace) = &mut machine
            && let Some(store) = ReplicaStore::of(keyspace).cloned()
        {
            snapshots.adopt((shard, id), &point, keyspace, &store)?.remove()?;
            stored_bytes = store.usage().bytes;
        } else if let Some(state) = machine.freeze() {
            let (_, replaced) = snapshots.write(shard, id, &point, state.pieces())?;
            replaced.remove()?;
        }
        Ok(Self { point, machine, stored_bytes })
    }
}

impl NodeData {
    /// The initial snapshots of a cluster, for another thread.
    pub fn births(&self, cluster: ClusterId) -> SnapshotDir {
        SnapshotDir { dir: self.births_dir(), birth_of: Some(cluster), ..self.snapshots() }
    }

    /// Removes all initial snapshots, once the shards are bootstrapped or the node belongs to another cluster. Returns their shards, which
    /// may now have [unused stores](ReplicaFiles::remove_unused_stores).
    pub fn forget_births(&self) -> Result<Vec<ShardId>, StorageError> {
        let (disk, dir) = (self.dir.disk(), self.births_dir());
        let shards = snapshot::groups(disk, &dir)?.into_iter().map(ShardId).collect();
        disk.list_dir(&dir)?.unwrap_or_default().iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
        Ok(shards)
    }

    /// The slow part of [`give_birth`](Self::give_birth), for another thread. `None` if there is no initial snapshot to load.
    pub fn seeding(
        &self,
        catalog: &Catalog,
        shard: &ShardRecord,
        id: ReplicaId,
    ) -> Result<Option<impl FnOnce() -> Result<Newborn, NodeDataError> + use<>>, NodeDataError> {
        let is_new = !self.dir.is_bootstrapped(shard.id, id)
            && !self.unclaimed.contains_key(&shard.id.0)
            && !snapshot::groups(self.dir.disk(), &self.dir.snapshot_dir())?.contains(&shard.id.0);
        Ok(catalog.birth_tag(shard).filter(|_| is_new).map(|tag| self.birth_loader(tag, shard, id)))
    }

    pub(super) fn birth_loader(
        &self,
        tag: ClusterId,
        shard: &ShardRecord,
        id: ReplicaId,
    ) -> impl FnOnce() -> Result<Newborn, NodeDataError> + use<> {
        let (births, snapshots) = (self.births(tag), self.snapshots());
        let (point, shard) = (SnapshotPoint::birth(shard.birth.iter().map(|replica| replica.id)), shard.id);
        move || {
            let (_, machine, _) = births.read(shard)?.ok_or(NodeDataError::Lost { shard, dir: births.dir })?;
            Newborn::store(&snapshots, (shard, id), point, machine)
        }
    }

    /// Writes the bootstrap mark. A crash between the snapshot and the mark leaves a replica that recovers normally.
    pub fn bear(
        &mut self,
        replica @ (shard, id, _): (ShardId, ReplicaId, usize),
        newborn: Newborn,
    ) -> Result<Replica, NodeDataError> {
        self.dir.mark_bootstrapped(shard, id)?;
        self.revive(replica, newborn.point, newborn.machine, RecoveredGroup::default(), newborn.stored_bytes)
    }

    pub(super) fn births_dir(&self) -> PathBuf {
        self.dir.path().join("births")
    }
}
