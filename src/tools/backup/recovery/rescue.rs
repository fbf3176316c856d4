//! Writes recovered slots as an ordinary backup: one snapshot, one sealed segment, and then the manifest.

use crate::consensus::BIRTH_INDEX;
use crate::keyspace::{Keyspace, RestoredSlot};
use crate::net::Entropy;
use crate::tools::backup::copier::PART_BYTES;
use crate::tools::backup::manifest::{BackupSpan, FullCopy, ManifestVersions, StoredState};
use crate::tools::backup::restore_points::RestorePoint;
use crate::tools::backup::segment::{self, SegmentHead};
use crate::tools::backup::{Archive, BackupError, Manifest, objects};
use crate::tools::workspace::WorkError;
use crate::topology::{Catalog, Epoch, LogTime, ShardId};

/// The shard that has all slots in the backup.
const SHARD: ShardId = ShardId(1);

/// A destination that this process has claimed. Until the data is complete, its manifest lists nothing, so a rerun can claim it again.
pub struct Rescue {
    archive: Archive,
    manifest: Manifest,
    /// What an interrupted run has left.
    found: Vec<String>,
}

impl Rescue {
    pub fn claim(archive: Archive, catalog: &Catalog) -> Result<Self, BackupError> {
        let in_use = || BackupError::Refused("it holds a backup: name a new destination".to_owned());
        archive.store().claim()?;
        let versions = ManifestVersions::read(&archive)?;
        let is_unused =
            |it: Manifest| it.spans.is_empty() && it.orphans_until_ms.is_none() && it.cluster == catalog.cluster;
        if !Manifest::find(&archive)?.is_none_or(is_unused) {
            return Err(in_use());
        }
        let mut manifest = Manifest::new(Entropy::system().next(), catalog.cluster, catalog.seed, catalog.spread);
        manifest.writers.push((0, Entropy::system().next() as u32));
        manifest.describe(catalog);
        let found = archive.store().list()?;
        manifest.write_over(&archive, &versions)?.then_some(Self { archive, manifest, found }).ok_or_else(in_use)
    }

    /// Stores all slots as the data of `now_ms`. `progress` is told the bytes so far.
    pub fn write(
        self,
        catalog: &Catalog,
        slots: Vec<RestoredSlot>,
        now_ms: u64,
        mut progress: impl FnMut(u64),
    ) -> Result<(), BackupError> {
        let Self { archive, mut manifest, found } = self;
        for name in manifest.others(found, now_ms) {
            archive.store().remove(&name)?;
        }
        let slots = slots.into_iter().map(|slot| (slot, Epoch(1))).collect();
        let mut keyspace = Keyspace::of_slots(catalog.seed, slots, LogTime(now_ms));
        if catalog.memory.config.has_disk() || keyspace.view().is_some() {
            keyspace.begin_tiered();
        }
        let mut state = StoredState { index: BIRTH_INDEX, parts: 0, bytes: 0, taken: Entropy::system().next() as u32 };
        let mut pieces = keyspace.freeze().pieces(PART_BYTES);
        for piece in &mut pieces {
            archive.write(&objects::part_name(0, SHARD, state.parts, state.taken), &piece)?;
            state.parts += 1;
            state.bytes += piece.len() as u64;
            progress(state.bytes);
        }
        pieces.check_reads().map_err(WorkError::from)?;
        let (positions, next_shard) = ([(SHARD, BIRTH_INDEX)].into(), SHARD.next());
        let point = RestorePoint { complete_ms: now_ms, noted_ms: now_ms, positions, next_shard };
        let head = SegmentHead { written_ms: now_ms, sealed: Some(point.clone()) };
        archive.write(&manifest.segment_name(0), &segment::encode(&head, &[]))?;
        let states = [(SHARD, state)].into();
        let copy = FullCopy { first_segment: 0, next_shard, states, settled: point.clone(), floor: point };
        manifest.spans.push(BackupSpan { copies: vec![copy], until_ms: now_ms, end_segment: 1 });
        manifest.next_segment = 1;
        manifest.replace(&archive)
    }
}
