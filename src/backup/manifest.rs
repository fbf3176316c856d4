//! The manifest: the object that lists a backup's contents. It is replaced atomically, after everything that it names has been stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checkpoints::Checkpoint;
use super::objects::{self, MANIFESTS};
use super::{BackupError, Store};
use crate::protocol::internal::backup::EntryId;
use crate::topology::{ClusterId, LogIndex, ShardId, Spread};

/// The contents of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The ID by which nodes know this backup.
    pub(super) backup: u64,
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The seed of its key hashes.
    pub seed: u64,
    /// Which of its databases were spread, when this was written.
    pub spread: Spread,
    /// The first segment number and the random ID of each process that wrote segments. Only the last may write, so its ID is a fencing
    /// token.
    pub(super) writers: Vec<(u64, u32)>,
    pub(super) next_segment: u64,
    /// In chronological order.
    pub(super) spans: Vec<BackupSpan>,
    /// Where the last span continues, or `None` if it has ended.
    pub(super) ends: Option<LogEnds>,
}

/// A time range in which no log entry is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSpan {
    /// In chronological order.
    pub copies: Vec<FullCopy>,
    /// The latest restorable point in time.
    pub until_ms: u64,
    /// The segment after its last one.
    pub end_segment: u64,
}

/// A snapshot of each shard. The snapshots are from different times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullCopy {
    /// All entries after the snapshots are in this segment and later ones.
    pub first_segment: u64,
    /// Shards with this ID or a higher one were created later, and started empty. Other shards without a snapshot were drained.
    pub next_shard: ShardId,
    pub states: BTreeMap<ShardId, StoredState>,
    /// Includes everything that any of the snapshots depends on.
    pub settled: Checkpoint,
    /// Includes everything that `settled` depends on. Every restore replays at least this far.
    pub floor: Checkpoint,
}

/// A shard's snapshot, stored in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredState {
    /// The last log index that it includes.
    pub index: LogIndex,
    pub parts: u32,
    pub bytes: u64,
    /// A random number in the names of its parts.
    pub taken: u32,
}

/// How far the logs have been read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnds {
    /// The last entry of each shard that is not drained.
    pub last: BTreeMap<ShardId, EntryId>,
    /// Shards with this ID or a higher one are not known yet.
    pub next_shard: ShardId,
    /// The highest shard ID that a log or a snapshot names as a migration target.
    pub newest_target: ShardId,
}

/// A restorable time range, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct TimeSpan {
    pub from_ms: u64,
    pub until_ms: u64,
}

impl FullCopy {
    /// The earliest point in time that can be restored from this copy.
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
    /// Reads the manifest of an existing backup.
    pub fn read(store: &Store) -> Result<Self, BackupError> {
        Self::find(store)?.ok_or_else(|| BackupError::Refused("there is no backup".to_owned()))
    }

    /// Returns `None` if the store holds no backup objects at all.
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
                Err(BackupError::damaged(MANIFESTS[0], "it is missing, although other backup objects exist"))
            }
            (None, None) => Ok(None),
        }
    }

    fn named(store: &Store, name: &str) -> Result<Option<Self>, BackupError> {
        let parse = |json: Vec<u8>| serde_json::from_slice(&json).map_err(|error| BackupError::damaged(name, error));
        store.find(name)?.map(parse).transpose()
    }

    /// Writes both copies. The one that is read first is written last, so a crash in between leaves the backup unchanged.
    pub(super) fn write(&self, store: &Store) -> Result<(), BackupError> {
        let json = serde_json::to_vec(self).expect("numbers are JSON");
        MANIFESTS.iter().rev().try_for_each(|name| store.write(name, &json))
    }

    /// The restorable time ranges, assuming that no object is damaged.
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

    /// Drops everything that is not needed to restore `from_ms` or later. The newest full copy is always kept.
    pub(super) fn keep_from(&mut self, from_ms: u64) {
        let over = self.spans.iter().take_while(|span| span.until_ms < from_ms).count();
        self.spans.drain(..over.min(self.spans.len().saturating_sub(1)));
        let Some(BackupSpan { copies, .. }) = self.spans.first_mut() else { return };
        copies.drain(..copies.iter().rposition(|copy| copy.first_ms() <= from_ms).unwrap_or(0));
        let first = copies.first().map_or(0, |copy| copy.first_segment);
        self.writers.drain(..self.writers.iter().rposition(|(from, _)| *from <= first).unwrap_or(0));
    }

    /// Deletes the objects that the manifest does not name: expired ones, and those left by a crash.
    pub(super) fn remove_others(&self, store: &Store, found: &[String]) -> Result<(), BackupError> {
        let named = self.objects();
        found
            .iter()
            .filter(|name| objects::is_data(name) && !named.contains(*name))
            .try_for_each(|name| store.remove(name))
    }
}
