//! Takes the snapshots of a full copy at a limited rate. It copies one shard at a time, so that only one replica has to retain a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::link::{BackupLink, RETRY, ReadCluster, UNEXPECTED};
use super::manifest::StoredState;
use super::{Archive, BackupError, objects};
use crate::cluster::client::operator::Target;
use crate::net::Entropy;
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, LogPositions};
use crate::topology::{LogIndex, ShardId};

/// A part of a snapshot is stored once it reaches this size.
pub const PART_BYTES: usize = 8 << 20;
/// The maximum number of passes over a shard's replicas.
const TRIES_MAX: u32 = 50;

/// The task that takes one full copy.
pub struct Copier {
    pub cluster: ReadCluster,
    pub archive: Archive,
    /// The ID of the backup whose logs continue the snapshots. A recovery has none for a lost shard.
    pub backup: Option<u64>,
    pub first_segment: u64,
    pub bytes_per_second: u64,
    pub parts_stored: Arc<AtomicU64>,
}

/// The snapshots that were stored.
#[derive(Debug, Default)]
pub struct CopiedSnapshots {
    pub states: BTreeMap<ShardId, StoredState>,
    /// The highest shard ID that they name as a migration target.
    pub newest_target: ShardId,
}

/// Why a snapshot was not taken.
pub enum NotTaken {
    /// This replica failed, but another may succeed.
    Replica(String),
    Store(BackupError),
}

impl From<String> for NotTaken {
    fn from(trouble: String) -> Self {
        Self::Replica(trouble)
    }
}

impl Copier {
    /// Takes a snapshot of each of these shards, at or after the given log index.
    pub async fn run(self, positions: LogPositions) -> Result<CopiedSnapshots, BackupError> {
        let mut copied = CopiedSnapshots::default();
        for (shard, at_least) in positions {
            if let Some((state, newest_target)) = self.take(shard, at_least).await? {
                copied.states.insert(shard, state);
                copied.newest_target = copied.newest_target.max(newest_target);
            }
        }
        Ok(copied)
    }

    /// Returns `None` if the shard was removed, in which case other shards have its slots.
    async fn take(&self, shard: ShardId, at_least: LogIndex) -> Result<Option<(StoredState, ShardId)>, BackupError> {
        let mut trouble = String::new();
        for _ in 0..TRIES_MAX {
            if self.cluster.has_removed(shard) {
                return Ok(None);
            }
            for target in self.cluster.replicas(shard).await.map_err(|reason| trouble = reason).unwrap_or_default() {
                match self.take_from(&target, shard, at_least).await {
                    Ok(taken) => return Ok(Some(taken)),
                    Err(NotTaken::Replica(reason)) => trouble = reason,
                    Err(NotTaken::Store(error)) => return Err(error),
                }
            }
            sleep(RETRY).await;
        }
        Err(BackupError::Unavailable(format!("a snapshot of {} cannot be read: {trouble}", self.cluster.name(shard))))
    }

    pub async fn take_from(
        &self,
        target: &Target,
        shard: ShardId,
        at_least: LogIndex,
    ) -> Result<(StoredState, ShardId), NotTaken> {
        let mut link = BackupLink::open(&self.cluster.operator, target).await?;
        if let Some(backup) = self.backup {
            // A replica refuses this while its state may be from before a revert.
            link.ask(BackupRequest::Log { backup, shard, after: None, skip: 0 }).await?;
        }
        let BackupAnswer::Frozen { index, newest_target } = link.ask(BackupRequest::State { shard, at_least }).await?
        else {
            return Err(UNEXPECTED.to_owned().into());
        };
        if self.cluster.catalog().memory.config.has_disk() {
            link.wait_for_store();
        }
        let mut state = StoredState { index, parts: 0, bytes: 0, taken: Entropy::system().next() as u32 };
        // One part is compressed and stored while the next is read.
        let (mut part, mut storing) = (Vec::new(), JoinSet::new());
        loop {
            let asked = self.cluster.clock.now();
            let BackupAnswer::Piece { bytes } = link.ask(BackupRequest::Next).await? else {
                return Err(UNEXPECTED.to_owned().into());
            };
            part.extend_from_slice(bytes);
            state.bytes += bytes.len() as u64;
            if part.len() >= PART_BYTES || bytes.is_empty() && !part.is_empty() {
                let name = objects::part_name(self.first_segment, shard, state.parts, state.taken);
                let (archive, part) = (self.archive.clone(), std::mem::take(&mut part));
                stored(&mut storing).await?;
                let parts_stored = Arc::clone(&self.parts_stored);
                storing.spawn(async move {
                    archive.run(move |archive| archive.write(&name, &part)).await?;
                    parts_stored.fetch_add(1, Relaxed);
                    Ok(())
                });
                state.parts += 1;
            }
            if bytes.is_empty() {
                stored(&mut storing).await?;
                tracing::debug!(%shard, node = %target.node, %index, bytes = state.bytes, "snapshot stored");
                return Ok((state, newest_target));
            }
            let due = Duration::from_secs_f64(bytes.len() as f64 / self.bytes_per_second as f64);
            sleep(due.saturating_sub(self.cluster.clock.now().since(asked))).await;
        }
    }
}

/// Waits for the part that is being stored, if there is one.
async fn stored(storing: &mut JoinSet<Result<(), BackupError>>) -> Result<(), NotTaken> {
    let joined = storing.join_next().await.unwrap_or(Ok(Ok(())));
    joined.unwrap_or_else(|error| Err(BackupError::Unavailable(error.to_string()))).map_err(NotTaken::Store)
}
