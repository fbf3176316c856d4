//! The manifest: the object that lists a backup's contents. It is replaced atomically, after everything that it names has been stored.
//!
//! Each write is conditional on the version that was read before the writer's ID was checked. Otherwise a delayed
//! upload could overwrite the manifest of the process that took over, whose objects would then be deleted as unlisted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::losses::Losses;
use super::objects::{self, MANIFESTS};
use super::restore_points::RestorePoint;
use super::store::ObjectVersion;
use super::{Archive, BackupError};
use crate::protocol::internal::backup::EntryId;
use crate::topology::catalog::memory::MemoryRecord;
use crate::topology::gates::BACKUP_SETTINGS_FROM;
use crate::topology::{Catalog, ClusterId, LogIndex, ShardId, Spread};

/// How often a write of the manifest is tried again because another one came first.
pub const CONFLICTS_MAX: usize = 10;
pub const CONTENDED: &str = "another process keeps writing the manifest: stop the other `pontoon backup`";

/// The versions of both stored copies. Read them before the manifest, so that a write which depends on it fails if it is outdated.
pub struct ManifestVersions([ObjectVersion; 2]);

impl ManifestVersions {
    pub fn read(archive: &Archive) -> Result<Self, BackupError> {
        Ok(Self([archive.store().version(MANIFESTS[0])?, archive.store().version(MANIFESTS[1])?]))
    }
}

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
    /// Where the logs ended at the last gap. A cluster whose logs lack these entries is not the one that was backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ends_before_gap: Option<LogEnds>,
    /// The accepted `shards.toml`, when this was written. Release 0.2.0 did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// The number of shards at that time, if the cluster may add some that the file lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shards: Option<usize>,
    #[serde(default, skip_serializing_if = "Losses::is_empty")]
    pub(super) lost: Losses,
    /// No object is removed before this time. Those of a lost manifest are kept that long, in case the operator recovers it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) orphans_until_ms: Option<u64>,
    /// The end mark: the writer has stopped cleanly after the last segment. Releases before 0.7.0 ignore it, and drop it when they write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_ended: bool,
    /// Releases before 0.8.0 ignore it, and drop it when they write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) heartbeat: Option<WriterHeartbeat>,
    /// The last `--keep` that a writer was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keep_ms: Option<u64>,
    /// The memory settings, if `CONFIG SET` has made them differ from those in `config`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryRecord>,
}

/// Shows whether the writer is running, even while it has no span. The times are Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterHeartbeat {
    /// Until when it has read all logs of its cluster, or zero.
    pub read_ms: u64,
    /// When it expects to have stored its next manifest, at the latest.
    pub due_ms: u64,
    /// The time from this manifest to `due_ms`. Unlike that, it does not depend on the writer's clock being right.
    #[serde(default)]
    pub interval_ms: u64,
    /// Identifies the lock that it holds on the destination. Whoever gets the same lock knows that this writer has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<u64>,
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullCopy {
    /// All entries after the snapshots are in this segment and later ones.
    pub first_segment: u64,
    /// Shards with this ID or a higher one were created later, and started empty. Other shards without a snapshot were drained.
    pub next_shard: ShardId,
    pub states: BTreeMap<ShardId, StoredState>,
    /// Includes everything that any of the snapshots depends on.
    pub settled: RestorePoint,
    /// Includes everything that `settled` depends on. Every restore replays at least this far.
    pub floor: RestorePoint,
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

fn memory_of(catalog: &Catalog) -> Option<MemoryRecord> {
    Some(catalog.memory).filter(|memory| catalog.level >= BACKUP_SETTINGS_FROM && memory.config != memory.filed)
}

impl BackupSpan {
    /// The numbers of its segments.
    pub fn segments(&self) -> std::ops::Range<u64> {
        self.copies.first().map_or(self.end_segment, |copy| copy.first_segment)..self.end_segment
    }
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

    pub fn all_parts(&self) -> impl Iterator<Item = String> {
        self.states.keys().flat_map(|shard| self.parts(*shard))
    }

    pub fn bytes(&self) -> u64 {
        self.states.values().map(|state| state.bytes).sum()
    }
}

impl Manifest {
    /// The number of shards of the cluster, or else of its newest full copy.
    pub fn shard_count(&self) -> usize {
        let copied = || self.spans.last().and_then(|span| span.copies.last()).map_or(0, |copy| copy.states.len());
        self.shards.unwrap_or_else(copied)
    }

    /// Records what a restore needs to create a cluster like this one.
    pub(super) fn describe(&mut self, catalog: &Catalog) {
        self.config = Some(catalog.config_text.clone());
        self.shards = catalog.measured_placement().map(|_| catalog.open_shard_count());
        self.memory = memory_of(catalog);
    }

    /// Whether it has the cluster's current file and settings.
    pub(super) fn describes(&self, catalog: &Catalog) -> bool {
        self.config.as_ref() == Some(&catalog.config_text) && self.memory == memory_of(catalog)
    }

    /// The manifest of a backup without objects.
    pub(super) fn new(backup: u64, cluster: ClusterId, seed: u64, spread: Spread) -> Self {
        let (writers, spans, ends, config, shards, lost, orphans_until_ms) = Default::default();
        Self {
            backup,
            cluster,
            seed,
            spread,
            writers,
            next_segment: 0,
            spans,
            ends,
            ends_before_gap: None,
            config,
            shards,
            lost,
            orphans_until_ms,
            has_ended: false,
            heartbeat: None,
            keep_ms: None,
            memory: None,
        }
    }

    /// Reads the manifest of an existing backup.
    pub fn read(archive: &Archive) -> Result<Self, BackupError> {
        Self::find(archive)?.ok_or_else(|| BackupError::Refused("there is no backup".to_owned()))
    }

    /// Returns `None` if the store holds no backup objects at all.
    pub(super) fn find(archive: &Archive) -> Result<Option<Self>, BackupError> {
        let failure = match Self::named(archive, MANIFESTS[0]) {
            Ok(Some(manifest)) => return Ok(Some(manifest)),
            Err(refusal @ BackupError::Refused(_)) => return Err(refusal),
            other => other.err(),
        };
        match (Self::named(archive, MANIFESTS[1]), failure) {
            (Ok(Some(manifest)), _) => Ok(Some(manifest)),
            // An unreadable manifest may be intact, so it must not be reported as lost.
            (_, Some(error @ BackupError::Unavailable(_))) | (Err(error), _) | (Ok(None), Some(error)) => Err(error),
            (Ok(None), None) if archive.store().list()?.iter().any(|name| objects::is_data(name)) => {
                Err(BackupError::damaged(MANIFESTS[0], "it is missing, although other backup objects exist"))
            }
            (Ok(None), None) => Ok(None),
        }
    }

    fn named(archive: &Archive, name: &str) -> Result<Option<Self>, BackupError> {
        let parse = |json: Vec<u8>| serde_json::from_slice(&json).map_err(|error| BackupError::damaged(name, error));
        archive.find(name)?.map(parse).transpose()
    }

    /// Writes both copies. The one that is read first is written last, so a crash in between leaves the backup unchanged.
    /// Returns `false` if another process has written one since `versions` were read.
    pub(super) fn write_over(&self, archive: &Archive, versions: &ManifestVersions) -> Result<bool, BackupError> {
        let json = serde_json::to_vec(self).expect("numbers are JSON");
        let write = |copy: usize| archive.write_over(MANIFESTS[copy], &json, &versions.0[copy]);
        Ok(write(1)? && write(0)?)
    }

    /// Writes it, unless another process has taken over. This also repairs a stored one that is missing or damaged.
    pub(super) fn replace(&self, archive: &Archive) -> Result<(), BackupError> {
        // A conflict may also be with this process's own upload, whose response was lost.
        for _ in 0..CONFLICTS_MAX {
            let versions = ManifestVersions::read(archive)?;
            match Self::find(archive) {
                Err(damage @ BackupError::Damaged { .. }) => tracing::warn!("the manifest is written again: {damage}"),
                found => found?.iter().try_for_each(|found| found.check_writer(self.writer().as_slice()))?,
            }
            if self.write_over(archive, &versions)? {
                return Ok(());
            }
        }
        Err(BackupError::Unavailable(CONTENDED.to_owned()))
    }

    /// The fencing check. An object store has no locks, so a process that finds another writer's manifest yields to that writer.
    pub(super) fn check_writer(&self, own: &[u32]) -> Result<(), BackupError> {
        if self.writer().is_some_and(|writer| own.contains(&writer)) {
            return Ok(());
        }
        Err(BackupError::Refused("another `pontoon backup` has taken this backup over".to_owned()))
    }

    /// The restorable time ranges, assuming that all damage is known.
    pub fn times(&self) -> Vec<TimeSpan> {
        let mut times: Vec<TimeSpan> = Vec::new();
        for span in &self.spans {
            for reach in span.copies.iter().filter_map(|copy| self.lost.reach(span, copy)) {
                match times.last_mut() {
                    Some(last) if reach.from_ms <= last.until_ms => last.until_ms = last.until_ms.max(reach.until_ms),
                    _ => times.push(reach),
                }
            }
        }
        times
    }

    /// The span that new segments are added to, once it has a full copy.
    pub(super) fn open_span(&self) -> Option<&BackupSpan> {
        self.spans.last().filter(|_| self.ends.is_some())
    }

    /// Whether new segments extend what can be restored.
    pub(super) fn is_current(&self) -> bool {
        self.current_copy().is_some()
    }

    /// The newest full copy that new segments extend.
    fn current_copy(&self) -> Option<&FullCopy> {
        self.open_span()?.copies.iter().rfind(|copy| self.lost.spares(copy))
    }

    /// Whether the store has every object that a restore of the latest time needs.
    pub(super) fn is_latest_stored(&self, archive: &Archive) -> Result<bool, BackupError> {
        let Some(copy) = self.current_copy() else { return Ok(false) };
        let listed = BTreeSet::from_iter(archive.store().list_since(copy.first_segment)?);
        let segments = (copy.first_segment..self.next_segment).map(|number| self.segment_name(number));
        for name in copy.all_parts().chain(segments).filter(|name| !listed.contains(name)) {
            // Some stores list an object only after a while.
            if archive.store().get(&name)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn writer(&self) -> Option<u32> {
        self.writers.last().map(|(_, writer)| *writer)
    }

    pub(super) fn writer_of(&self, segment: u64) -> u32 {
        self.writers.iter().rfind(|(first, _)| *first <= segment).map_or(0, |(_, writer)| *writer)
    }

    pub(super) fn segment_name(&self, number: u64) -> String {
        objects::segment_name(number, self.writer_of(number))
    }

    /// The names of all segments and parts that belong to it.
    pub(super) fn objects(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for span in &self.spans {
            names.extend(span.segments().map(|number| self.segment_name(number)));
            names.extend(span.copies.iter().flat_map(FullCopy::all_parts));
        }
        names
    }

    /// Drops everything before the newest intact full copy that was taken by `from_ms`. If that time is in a gap, the restore points
    /// before the gap therefore stay: they may be the only ones that still have the data.
    pub(super) fn keep_from(&mut self, from_ms: u64) {
        let is_enough = |copy: &FullCopy| copy.first_ms() <= from_ms && !self.lost.has(copy);
        let Some(oldest) = self.spans.iter().rposition(|span| span.copies.iter().any(is_enough)) else { return };
        self.spans.drain(..oldest);
        let copies = &mut self.spans[0].copies;
        copies.drain(..copies.iter().rposition(is_enough).unwrap_or(0));
        let first = copies.first().map_or(0, |copy| copy.first_segment);
        self.writers.drain(..self.writers.iter().rposition(|(from, _)| *from <= first).unwrap_or(0));
    }

    /// Whether it has restore points that this retention period would have dropped when the newest full copy was taken.
    pub(super) fn has_kept_more_than(&self, keep_ms: u64) -> bool {
        let Some(newest) = self.spans.last().and_then(|span| span.copies.last()) else { return false };
        let mut kept = self.clone();
        kept.keep_from(newest.first_ms().saturating_sub(keep_ms));
        kept.spans != self.spans
    }

    /// Those of these objects that can be removed: expired ones, and those left by a crash.
    pub(super) fn others(&self, mut found: Vec<String>, now_ms: u64) -> Vec<String> {
        if found.is_empty() || self.orphans_until_ms.is_some_and(|until_ms| now_ms < until_ms) {
            return Vec::new();
        }
        let named = self.objects();
        found.retain(|name| objects::is_data(name) && !named.contains(name));
        found
    }
}
