//! The initial snapshots of the shards of a cluster that is restored from a backup. They arrive before the cluster exists, and have their
//! own directory.
//!
//! Each names its cluster, so no other cluster ever uses the remains of a failed restore. A shard whose snapshot is missing is an error,
//! never an empty shard.

use std::path::PathBuf;

use super::{NodeData, NodeDataError};
use crate::consensus::{BIRTH_INDEX, BIRTH_TERM};
use crate::node::machine::{Machine, MachineLoader};
use crate::storage::{SnapshotReader, SnapshotWriter, StorageError};
use crate::topology::{ClusterId, ShardId};

impl NodeData {
    /// Starts writing a shard's initial snapshot, replacing any earlier one.
    pub fn birth_writer(&self, cluster: ClusterId, shard: ShardId) -> Result<SnapshotWriter, StorageError> {
        let (disk, dir) = (self.dir.disk(), self.births_dir());
        disk.create_dir(&dir)?;
        SnapshotWriter::create(disk, &dir, shard.0, BIRTH_INDEX.0, BIRTH_TERM.0, &cluster.0.to_le_bytes())
    }

    /// Removes all initial snapshots, once the shards are bootstrapped or the node belongs to another cluster.
    pub fn forget_births(&self) -> Result<(), StorageError> {
        let (disk, dir) = (self.dir.disk(), self.births_dir());
        disk.list_dir(&dir)?.unwrap_or_default().iter().try_for_each(|name| disk.remove(&dir.join(name)))
    }

    pub(super) fn birth_state(&self, cluster: ClusterId, shard: ShardId) -> Result<Machine, NodeDataError> {
        let dir = self.births_dir();
        let reader = SnapshotReader::open_newest(self.dir.disk(), &dir, shard.0)?;
        let reader = reader.filter(|reader| reader.description()[..] == cluster.0.to_le_bytes());
        let mut reader = reader.ok_or(NodeDataError::Lost { shard, dir })?;
        let path = reader.path().to_path_buf();
        let state = |error| NodeDataError::State { path: path.clone(), shard, error };
        let mut loader = MachineLoader::new(shard);
        while let Some(piece) = reader.next_piece()? {
            loader.push(&piece).map_err(state)?;
        }
        loader.finish().map_err(state)
    }

    fn births_dir(&self) -> PathBuf {
        self.dir.path().join("births")
    }
}
