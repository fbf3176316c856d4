//! Takes the states of a full copy: one shard after the other, so that one replica at a time has a frozen state, and no faster than asked.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::link::{BackupLink, RETRY, ReadCluster, UNEXPECTED};
use super::manifest::StoredState;
use super::{BackupError, Store, objects};
use crate::cluster_view::operator::Target;
use crate::net::Entropy;
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, LogPositions};
use crate::topology::{LogIndex, ShardId};

/// A part of a state is stored when it has so many bytes.
const PART_BYTES: usize = 8 << 20;
/// How often the replicas of a shard are tried.
const TRIES_MAX: u32 = 50;

/// The taker of one full copy.
pub struct Copier {
    pub cluster: ReadCluster,
    pub store: Store,
    pub first_segment: u64,
    pub bytes_per_second: u64,
}

/// What it took.
#[derive(Debug, Default)]
pub struct CopiedStates {
    pub states: BTreeMap<ShardId, StoredState>,
    /// The highest id that they name as the target of a move.
    pub newest_target: ShardId,
}

/// Why a state was not taken.
enum NotTaken {
    /// Another replica may do.
    Replica(String),
    Store(BackupError),
}

impl From<String> for NotTaken {
    fn from(trouble: String) -> Self {
        Self::Replica(trouble)
    }
}

impl Copier {
    /// Takes the states of these shards, each with this entry at least.
    pub async fn run(self, positions: LogPositions) -> Result<CopiedStates, BackupError> {
        let mut copied = CopiedStates::default();
        for (shard, at_least) in positions {
            if let Some((state, newest_target)) = self.take(shard, at_least).await? {
                copied.states.insert(shard, state);
                copied.newest_target = copied.newest_target.max(newest_target);
            }
        }
        Ok(copied)
    }

    /// None: the shard was removed, so others have its slots.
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
        Err(BackupError::Unavailable(format!("the state of {} cannot be read: {trouble}", self.cluster.name(shard))))
    }

    async fn take_from(
        &self,
        target: &Target,
        shard: ShardId,
        at_least: LogIndex,
    ) -> Result<(StoredState, ShardId), NotTaken> {
        let mut link = BackupLink::open(&self.cluster.operator, target).await?;
        let BackupAnswer::Frozen { index, newest_target } = link.ask(BackupRequest::State { shard, at_least }).await?
        else {
            return Err(UNEXPECTED.to_owned().into());
        };
        let mut state = StoredState { index, parts: 0, bytes: 0, taken: Entropy::system().next() as u32 };
        let mut part = Vec::new();
        loop {
            let asked = self.cluster.clock.now();
            let BackupAnswer::Piece { bytes } = link.ask(BackupRequest::Next).await? else {
                return Err(UNEXPECTED.to_owned().into());
            };
            part.extend_from_slice(bytes);
            state.bytes += bytes.len() as u64;
            if part.len() >= PART_BYTES || bytes.is_empty() && !part.is_empty() {
                let name = objects::part_name(self.first_segment, shard, state.parts, state.taken);
                let part = std::mem::take(&mut part);
                self.store.run(move |store| store.write(&name, &part)).await.map_err(NotTaken::Store)?;
                state.parts += 1;
            }
            if bytes.is_empty() {
                tracing::debug!(%shard, node = %target.node, %index, bytes = state.bytes, "state stored");
                return Ok((state, newest_target));
            }
            let due = Duration::from_secs_f64(bytes.len() as f64 / self.bytes_per_second as f64);
            sleep(due.saturating_sub(self.cluster.clock.now().since(asked))).await;
        }
    }
}
