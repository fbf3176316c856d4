//! Deletes a replica's files after the cluster has removed it (docs/internals/consistency.md: named removal, R16).
//!
//! The order makes a crash at any point harmless. First the copy of the catalog without the replica is on disk, so no restart brings
//! the replica back. Then the engine forgets its log, in a batch. Then its snapshots are deleted, and finally its bootstrap mark. After
//! a crash, [`NodeData::leftovers`] finds the remains at startup, and they are removed in the same way.
//!
//! Invariant: no data is removed for a shard whose local replica is listed in the catalog.

use super::{NodeData, NodeDataError};
use crate::storage::snapshot;
use crate::topology::{Catalog, ShardId};

impl NodeData {
    /// Shards that have data on disk but no replica here according to this catalog. Call this after the replicas are restored.
    /// The caller must forget their logs, and then destroy them in the order that the module describes.
    pub fn leftovers(&self, catalog: &Catalog) -> Result<Vec<ShardId>, NodeDataError> {
        let identity = self.dir.identity();
        let listed = |shard: &ShardId| catalog.replicas_on(&identity.node).any(|(record, _)| record.id == *shard);
        let states = snapshot::groups(self.dir.disk(), &self.dir.snapshot_dir())?;
        let logged = self.unclaimed.keys().copied();
        let marked = identity.bootstrapped.iter().map(|(shard, _)| *shard);
        let mut found: Vec<ShardId> = states.into_iter().chain(logged).map(ShardId).chain(marked).collect();
        found.retain(|shard| !listed(shard));
        found.extend(&self.of_others);
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// Completes the removal of a shard's replica, once its log is durably forgotten and its
    /// [snapshots are gone](super::SnapshotDir::remove_all). Can be retried after a disk error.
    pub fn end_removal(&mut self, shard: ShardId) -> Result<(), NodeDataError> {
        self.poison.remove(shard)?;
        self.dir.unmark_bootstrapped(shard)?;
        self.unclaimed.remove(&shard.0);
        self.of_others.remove(&shard);
        // There may be space for the reserve again.
        Ok(self.reserve.hold()?)
    }
}
