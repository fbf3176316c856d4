//! The one object that says what a backup has. It is replaced whole, after all that it names is stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checkpoints::Checkpoint;
use super::objects::{self, MANIFESTS};
use super::{BackupError, Store};
use crate::protocol::internal::backup::EntryId;
use crate::topology::{ClusterId, LogIndex, ShardId, Spread};

/// What a backup has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// What nodes know the backup by.
    pub(super) backup: u64,
    /// The cluster that it is of.
    pub cluster: ClusterId,
    /// The seed of its key hashes.
    pub seed: u64,
    /// Which of its databases were spread, when this was written.
    pub spread: Spread,
    /// The processes that wrote segments, each with the number of its first one. The last may write.
    pub(super) writers: Vec<(u64, u32)>,
    pub(super) next_segment: u64,
    /// In the order of time.
    pub(super) spans: Vec<BackupSpan>,
    /// Where the last span goes on; none: it has ended.
    pub(super) ends: Option<LogEnds>,
}

/// A time for which no entry is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSpan {
    /// In the order of time.
    pub copies: Vec<FullCopy>,
    /// The last moment that can be restored.
    pub until_ms: u64,
    /// The segment after its last one.
    pub end_segment: u64,
}

/// A state of each shard. They are of different moments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullCopy {
    /// All entries after the states are in this segment and later ones.
    pub first_segment: u64,
    /// Shards from this id on came later, and were born empty. Others without a state were drained.
    pub next_shard: ShardId,
    pub states: BTreeMap<ShardId, StoredState>,
    /// It has all that any of the states depends on.
    pub settled: Checkpoint,
    /// It has all that `settled` depends on. No restore goes less far.
    pub floor: Checkpoint,
}

/// The state of a shard, in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredState {
    /// Its last entry.
    pub index: LogIndex,
    pub parts: u32,
    pub bytes: u64,
    /// A random number in the names of its parts.
    pub taken: u32,
}

/// How far the logs are read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnds {
    /// The last entry of each shard that is not drained.
    pub last: BTreeMap<ShardId, EntryId>,
    /// Shards from this id on are not known yet.
    pub next_shard: ShardId,
    /// The highest id that a log or a state names as the target of a move.
    pub newest_target: ShardId,
}

/// Moments that can be restored, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct TimeSpan {
    /// The first.
    pub from_ms: u64,
    /// The last.
    pub until_ms: u64,
}

impl FullCopy {
    /// The first moment that can be restored from it.
    pub const fn first_ms(&self) -> u64 {
        self.floor.noted_ms
    }

    pub fn parts(&self, shard: ShardId) -> impl Iterator<Item = String> {
        let parts =
            self.states.get(&shard).into_iter().flat_map(|state| (0..state.parts).map(|part| (part, state.taken)));
        parts.map(move |(part, taken)| objects::part_name(self.first_segment, shard, part, taken))
    }

    pub fn bytes(&self) -> u64 {
        self.states.values().map(|state| state.bytes).sum()
    }
}

impl Manifest {
    /// The manifest of a backup that must be there.
    ///
    /// # Errors
    /// There is none, or none that can be read.
    pub fn read(store: &Store) -> Result<Self, BackupError> {
        Self::find(store)?.ok_or_else(|| BackupError::Refused("there is no backup".to_owned()))
    }

    /// None: the store has nothing of a backup.
    pub(super) fn find(store: &Store) -> Result<Option<Self>, BackupError> {
        let damage = match Self::named(store, MANIFESTS[0]) {
            Ok(Some(manifest)) => return Ok(Some(manifest)),
            Ok(None) => None,
            Err(damage @ BackupError::Damaged { .. }) => Some(damage),
            Err(other) => return Err(other),
        };
        match (Self::named(store, MANIFESTS[1])?, damage) {
            (Some(manifest), _) => Ok(Some(manifest)),
            (None, Some(damage)) => Err(damage),
            (None, None) if store.list()?.iter().any(|name| objects::is_data(name)) => {
                Err(BackupError::damaged(MANIFESTS[0], "it is missing, and other objects of a backup are there"))
            }
            (None, None) => Ok(None),
        }
    }

    fn named(store: &Store, name: &str) -> Result<Option<Self>, BackupError> {
        let parse = |json: Vec<u8>| serde_json::from_slice(&json).map_err(|error| BackupError::damaged(name, error));
        store.find(name)?.map(parse).transpose()
    }

    /// The one that is read first is written last: a crash in between leaves the backup as it was.
    pub(super) fn write(&self, store: &Store) -> Result<(), BackupError> {
        let json = serde_json::to_vec(self).expect("numbers are JSON");
        MANIFESTS.iter().rev().try_for_each(|name| store.write(name, &json))
    }

    /// The moments that it can restore, if no object is damaged.
    pub fn times(&self) -> Vec<TimeSpan> {
        let of =
            |span: &BackupSpan| Some(TimeSpan { from_ms: span.copies.first()?.first_ms(), until_ms: span.until_ms });
        self.spans.iter().filter_map(of).collect()
    }

    pub(super) fn writer(&self) -> Option<u32> {
        self.writers.last().map(|(_, writer)| *writer)
    }

    pub(super) fn segment_name(&self, number: u64) -> String {
        let writer = self.writers.iter().rfind(|(first, _)| *first <= number);
        objects::segment_name(number, writer.map_or(0, |(_, writer)| *writer))
    }

    /// The names of all segments and parts that belong to it.
    pub(super) fn objects(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for span in &self.spans {
            let first = span.copies.first().map_or(span.end_segment, |copy| copy.first_segment);
            names.extend((first..span.end_segment).map(|number| self.segment_name(number)));
            names.extend(span.copies.iter().flat_map(|copy| copy.states.keys().flat_map(|shard| copy.parts(*shard))));
        }
        names
    }

    /// Lets go of what is needed for no moment from this one on. The newest full copy stays, however old it is.
    pub(super) fn keep_from(&mut self, from_ms: u64) {
        let over = self.spans.iter().take_while(|span| span.until_ms < from_ms).count();
        self.spans.drain(..over.min(self.spans.len().saturating_sub(1)));
        let Some(BackupSpan { copies, .. }) = self.spans.first_mut() else { return };
        copies.drain(..copies.iter().rposition(|copy| copy.first_ms() <= from_ms).unwrap_or(0));
        let first = copies.first().map_or(0, |copy| copy.first_segment);
        self.writers.drain(..self.writers.iter().rposition(|(from, _)| *from <= first).unwrap_or(0));
    }

    /// Removes what it does not name: what is old, and what a crash has left.
    pub(super) fn remove_others(&self, store: &Store, found: &[String]) -> Result<(), BackupError> {
        let named = self.objects();
        found
            .iter()
            .filter(|name| objects::is_data(name) && !named.contains(*name))
            .try_for_each(|name| store.remove(name))
    }
}
