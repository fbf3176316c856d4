//! The work of a tiered replica that blocks, and its results.

use std::sync::Arc;
use std::time::Duration;

use super::{HotValues, ReplicaFiles, ReplicaStore};
use crate::consensus::SnapshotPoint;
use crate::keyspace::{Checkpoint, Commit, DueKeys, Fetch, Fetched, Keyspace, Victim, View};
use crate::net::Moment;
use crate::node::migration::{ExportPieces, ExportPosition};
use crate::random::Random;
use crate::storage::StorageError;
use crate::storage::snapshot::Replaced;
use crate::storage::store::Usage;
use crate::topology::{LogTime, ReplicaId, ShardId};

/// Work to do on another thread.
pub struct TierJob {
    pub(super) replica: (ShardId, ReplicaId),
    pub(super) owner: u64,
    pub(super) task: Task,
}

/// The result of a [`TierJob`].
pub struct TierDone {
    shard: ShardId,
    pub(super) owner: u64,
    pub(super) outcome: Outcome,
}

/// The threads that a job should run on. No kind may have to wait for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Fetches,
    Checkpoints,
    Compactions,
    Other,
}

pub(super) enum Task {
    Fetch(Vec<Fetch>),
    /// There is no store before the first.
    Checkpoint {
        checkpoint: Box<Checkpoint>,
        point: SnapshotPoint,
        store: Option<Arc<ReplicaStore>>,
        files: Arc<dyn ReplicaFiles>,
    },
    Compact {
        store: Arc<ReplicaStore>,
        files: Arc<dyn ReplicaFiles>,
        is_space_scarce: bool,
    },
    Scrub(Box<Keyspace>),
    Remove(Replaced),
    FindDue {
        state: Box<Keyspace>,
        clock: LogTime,
        most: usize,
    },
    ChooseVictims {
        state: Box<Keyspace>,
        wanted: (u64, u64),
        clock: LogTime,
        seed: u64,
    },
    Export {
        state: Box<Keyspace>,
        position: ExportPosition,
        sizes: (usize, usize),
    },
}

/// A search that fails finds nothing. The store remembers any damage.
pub(super) enum Outcome {
    Fetched(Vec<Fetched>, Duration),
    Checkpoint {
        point: SnapshotPoint,
        /// Set if the store has the changes.
        committed: Option<(HotValues, Commit, Arc<dyn View>)>,
        /// Whether a restart would find them too.
        published: Result<Replaced, StorageError>,
        usage: Option<Usage>,
    },
    /// Whether there is more to do.
    Compacted(Result<bool, StorageError>, Usage),
    Scrubbed,
    Removed(Result<(), StorageError>),
    Due(DueKeys),
    Victims(Vec<Victim>),
    Exported(ExportPosition, ExportPieces),
}

impl TierJob {
    pub const fn shard(&self) -> ShardId {
        self.replica.0
    }

    pub const fn pool(&self) -> Pool {
        match self.task {
            Task::Fetch(_) => Pool::Fetches,
            Task::Checkpoint { .. } => Pool::Checkpoints,
            Task::Compact { .. } => Pool::Compactions,
            _ => Pool::Other,
        }
    }

    /// Does the work. `now` times fetches.
    pub fn run(self, now: impl Fn() -> Moment) -> TierDone {
        let outcome = match self.task {
            Task::Fetch(batch) => {
                let began = now();
                Outcome::Fetched(batch.into_iter().map(Fetch::run).collect(), now().since(began))
            }
            Task::Checkpoint { checkpoint, point, store, files } => {
                write(self.replica, *checkpoint, point, store, &*files)
            }
            Task::Compact { store, files, is_space_scarce } => {
                files.remove_unused_stores(self.replica.0);
                Outcome::Compacted(store.compact(is_space_scarce), store.usage())
            }
            Task::Scrub(state) => {
                drop(state.scrub());
                Outcome::Scrubbed
            }
            Task::Remove(replaced) => Outcome::Removed(replaced.remove()),
            Task::FindDue { state, clock, most } => {
                Outcome::Due(state.disk().find_due(clock, most).unwrap_or_default())
            }
            Task::ChooseVictims { mut state, wanted, clock, seed } => Outcome::Victims(
                state.disk_mut().choose_victims_blocking(wanted, clock, &mut Random::new(seed)).unwrap_or_default(),
            ),
            Task::Export { mut state, position, sizes } => {
                let pieces =
                    state.disk_mut().read_export_blocking(position.export.number, position.reader.clone(), sizes);
                Outcome::Exported(position, pieces.unwrap_or_default())
            }
        };
        TierDone { shard: self.replica.0, owner: self.owner, outcome }
    }
}

impl TierDone {
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// Whether it is of routine work, which need not keep an idle node awake.
    pub const fn is_routine(&self) -> bool {
        matches!(self.outcome, Outcome::Compacted(Ok(false), _) | Outcome::Scrubbed)
    }
}

fn write(
    replica: (ShardId, ReplicaId),
    checkpoint: Checkpoint,
    point: SnapshotPoint,
    store: Option<Arc<ReplicaStore>>,
    files: &dyn ReplicaFiles,
) -> Outcome {
    let commit = ReplicaStore::prepare(checkpoint, &point);
    let store = store.map_or_else(|| files.create_store(replica.0), Ok);
    match store.and_then(|store| store.commit(&commit).map(|()| store)) {
        Ok(store) => Outcome::Checkpoint {
            published: files.publish(replica, &point, &store),
            point,
            usage: Some(store.usage()),
            committed: Some((HotValues::after(&commit), commit, store.view())),
        },
        Err(error) => {
            files.remove_unused_stores(replica.0);
            Outcome::Checkpoint { point, committed: None, published: Err(error), usage: None }
        }
    }
}
