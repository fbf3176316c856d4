//! The initial snapshots of the shards of a cluster that is restored from a backup. They arrive before the cluster exists, and have their
//! own directory.
//!
//! Each names its cluster, so no other cluster ever uses the remains of a failed restore. A shard whose snapshot is missing is an error,
//! never an empty shard.
//!
//! The keys of a tiered shard go straight into a store, which its initial snapshot names. Its replica takes that store over, so
//! bootstrapping takes no longer than a restart.

use std::path::PathBuf;

use super::{NodeData, NodeDataError, ReceiveError, Receiver, SnapshotDir};
use crate::consensus::SnapshotPoint;
use crate::node::machine::Machine;
use crate::node::tier::ReplicaFiles;
use crate::storage::{SnapshotWriter, StorageError, snapshot};
use crate::topology::{ClusterId, ReplicaId, ShardId};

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

    pub(super) fn birth_state(&self, cluster: ClusterId, shard: ShardId) -> Result<Machine, NodeDataError> {
        let loaded = self.births(cluster).read(shard)?;
        loaded.map(|(_, machine, _)| machine).ok_or_else(|| NodeDataError::Lost { shard, dir: self.births_dir() })
    }

    pub(super) fn births_dir(&self) -> PathBuf {
        self.dir.path().join("births")
    }
}
