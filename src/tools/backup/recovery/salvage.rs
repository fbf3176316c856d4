//! Chooses what to keep of the surviving copies, and states what may be lost. It uses no network, so the simulation runs it too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::keyspace::{Keyspace, RestoredSlot, VERSIONS_SKIPPED, unpack};
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{OrphanedLock, ShardSummary};
use crate::tools::backup::dependencies::Dependencies;
use crate::tools::backup::skip::NotReplayed;
use crate::tools::backup::{BackupError, RestoredCluster, SkipTarget, Skips};
use crate::tools::workspace::Workspace;
use crate::topology::catalog::recovery::EPOCHS_SKIPPED;
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, Epoch, LogIndex, ShardId, Slot};

/// No slot issues versions faster than this.
const VERSIONS_PER_MS: u64 = 1000;
/// 2026-01-01, before any cluster issued a version.
const BEGINNING_MS: u64 = 1_767_225_600_000;

/// The copies that have been read.
#[derive(Default)]
pub struct Salvage {
    shards: Vec<ShardCopy>,
    backup: Option<RestoredCluster>,
    decisions: Dependencies,
    /// The locks of lost coordinators in shards that keep serving.
    orphaned: Vec<(ShardId, OrphanedLock)>,
    /// The shards that keep serving.
    serving: BTreeSet<ShardId>,
}

struct ShardCopy {
    shard: ShardId,
    keyspace: Keyspace,
    is_healthy: bool,
    complete_ms: u64,
}

struct SlotCopy {
    data: RestoredSlot,
    /// `None` for the backup.
    shard: Option<ShardId>,
    is_served: bool,
    /// It has every write that was acknowledged before this time.
    complete_ms: u64,
}

#[derive(Default)]
pub struct Salvaged {
    /// Each wanted slot once, in order.
    pub slots: Vec<RestoredSlot>,
    pub shards: BTreeMap<ShardId, ShardSalvage>,
    /// What the shards that keep serving must apply before the lost ones are retired (L6).
    pub decisions: Vec<Decision>,
    /// The slots with a lock whose commit decision, if there was one, is lost.
    pub aborted: BTreeSet<Slot>,
}

/// What is left of one shard.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct ShardSalvage {
    pub keys: u64,
    pub slots_from_backup: u32,
    pub slots_without_copy: u32,
    /// Writes after this time may be missing. `None` without any copy.
    pub complete_ms: Option<u64>,
}

/// A lost coordinator's commit decision.
pub struct Decision {
    pub participant: ShardId,
    pub coordinator: ShardId,
    pub lock: u64,
    pub work: Arc<[u8]>,
}

impl Salvage {
    /// Starts with a consistent cut through the healthy shards.
    pub(in crate::tools::backup) fn of_healthy(
        shards: Vec<(ShardId, Keyspace)>,
        decisions: Dependencies,
        complete_ms: u64,
    ) -> Self {
        let copy = |(shard, keyspace)| ShardCopy { shard, keyspace, is_healthy: true, complete_ms };
        Self { shards: shards.into_iter().map(copy).collect(), decisions, ..Self::default() }
    }

    /// Adds the applied state of a lost shard's replica, and the rest of its log. That rest may have been acknowledged, or may have been
    /// overwritten on the lost disks, so it is applied but does not date the copy (L1).
    pub fn add_survivor(
        &mut self,
        shard: ShardId,
        (mut keyspace, applied): (Keyspace, LogIndex),
        tail: &[Vec<u8>],
        workspace: &mut Workspace,
        skips: &mut Skips,
    ) -> Result<(), BackupError> {
        let complete_ms = keyspace.date_ms(keyspace.log_time());
        self.decisions.begin_with(&keyspace);
        let entries = (applied.0 + 1..).map(LogIndex).zip(tail);
        let entries = entries.filter(|(_, entry)| !entry.is_empty() && !planted::is(Bug::SurvivorTailDropped));
        let parts = entries.flat_map(|(index, entry)| (0..).zip(unpack(entry)).map(move |part| (index, part)));
        for (index, (number, part)) in parts {
            let target = SkipTarget::entry(shard, index, number);
            let replay = |part| self.replay(&mut keyspace, target, part, skips);
            if let Err(error) = part.map_err(NotReplayed::from).and_then(replay) {
                return Err(
                    error.or_damaged(|it| BackupError::damaged(&format!("the surviving log of shard {shard}"), it))
                );
            }
            workspace.check_memory()?;
            if workspace.is_full(self.shards.iter().map(|it| &it.keyspace).chain([&keyspace])) {
                workspace.spill(self.shards.iter_mut().map(|it| &mut it.keyspace).chain([&mut keyspace]))?;
            }
        }
        self.shards.push(ShardCopy { shard, keyspace, is_healthy: false, complete_ms });
        Ok(())
    }

    fn replay(
        &mut self,
        keyspace: &mut Keyspace,
        target: SkipTarget,
        part: &[u8],
        skips: &mut Skips,
    ) -> Result<(), NotReplayed> {
        self.decisions.note_verdict(keyspace, part);
        if skips.replay(keyspace, target, part)? {
            self.decisions.after(keyspace, part);
        } else {
            self.decisions.after_skip(target, part);
            skips.extend_to_later_parts(target.shard);
        }
        Ok(())
    }

    pub fn add_backup(&mut self, backup: RestoredCluster) {
        self.backup = Some(backup);
    }

    /// Adds what a shard that keeps serving knows of the lost ones' transactions.
    pub fn add_summary(&mut self, shard: ShardId, summary: &ShardSummary) {
        for (participant, lock, work) in &summary.decisions {
            self.decisions.add_decision((*participant, *lock), work);
        }
        self.serving.insert(shard);
        self.orphaned.extend(summary.locks.iter().map(|lock| (shard, lock.clone())));
    }

    /// Ends all locks, and chooses a copy of each slot that the catalog gives to one of the `wanted` shards.
    pub fn finish(
        mut self,
        catalog: &Catalog,
        wanted: &[ShardId],
        now_ms: u64,
        skips: &mut Skips,
    ) -> Result<Salvaged, BackupError> {
        let mut salvaged = Salvaged::default();
        self.decisions.check_skipped(skips, |lock| self.has_ended(lock))?;
        self.end_locks(&mut salvaged, skips)?;
        let dates = Vec::from_iter(self.shards.iter().map(|copy| (copy.shard, copy.complete_ms)));
        let mut best = self.best_copies();
        for slot in Slot::all().filter(|slot| wanted.contains(&catalog.range_of(*slot).owner)) {
            let (range, copy) = (catalog.range_of(slot), best.remove(&slot));
            let shard =
                salvaged.shards.entry(copy.as_ref().and_then(|it| it.shard).unwrap_or(range.owner)).or_default();
            shard.count(copy.as_ref());
            let (mut data, date_ms) =
                copy.map_or_else(|| (RestoredSlot::empty(slot), 0), |it| (it.data, it.complete_ms));
            data.skip_versions(versions_to_skip((&data, date_ms), (range.epoch, now_ms)));
            salvaged.slots.push(data);
        }
        for (shard, complete_ms) in dates {
            salvaged.shards.entry(shard).or_default().complete_ms.get_or_insert(complete_ms);
        }
        Ok(salvaged)
    }

    /// Whether a participant is known to have released a lock of a lost coordinator.
    fn has_ended(&self, (shard, lock): (ShardId, u64)) -> bool {
        let is_held = self.orphaned.iter().any(|(at, held)| (*at, held.number) == (shard, lock));
        self.serving.contains(&shard) && !is_held
            || self.shards.iter().any(|copy| copy.shard == shard && copy.keyspace.ledger().has_ended(lock))
    }

    fn end_locks(&mut self, salvaged: &mut Salvaged, skips: &mut Skips) -> Result<(), BackupError> {
        for copy in &self.shards {
            self.decisions.begin_with(&copy.keyspace);
        }
        if planted::is(Bug::SurvivingDecisionDropped) {
            self.decisions = Dependencies::default();
        }
        for (participant, OrphanedLock { number: lock, coordinator, slots }) in self.orphaned.drain(..) {
            match self.decisions.decision((participant, lock)).map(Arc::from) {
                Some(work) => salvaged.decisions.push(Decision { participant, coordinator, lock, work }),
                None => salvaged.aborted.extend(slots),
            }
        }
        let healthy = BTreeSet::from_iter(self.shards.iter().filter(|copy| copy.is_healthy).map(|copy| copy.shard));
        for copy in &mut self.shards {
            for lock in copy.keyspace.ledger().open_locks(copy.keyspace.wall_distance_ms()) {
                let is_certain = copy.is_healthy && lock.deciders.iter().all(|shard| healthy.contains(shard));
                if is_certain || self.decisions.decision((copy.shard, lock.number)).is_some() {
                    continue;
                }
                salvaged.aborted.extend(&lock.slots);
                if !copy.is_healthy {
                    // A client is answered before the participants log the write set, and the coordinator forgets it afterwards.
                    copy.complete_ms = copy.complete_ms.min(lock.date_ms);
                }
            }
            self.decisions.end_locks(copy.shard, &mut copy.keyspace, skips)?;
        }
        Ok(())
    }

    /// A healthy shard keeps the slots that it serves. Otherwise the newest copy wins (L2).
    fn best_copies(self) -> BTreeMap<Slot, SlotCopy> {
        let rank = |it: &SlotCopy| {
            (it.is_served && !planted::is(Bug::UncommittedCopyWins), it.data.epoch(), it.data.version(), it.complete_ms)
        };
        let backed_up = self.backup.into_iter().flat_map(|RestoredCluster { at_ms, slots }| {
            slots.into_iter().map(move |data| SlotCopy { data, shard: None, is_served: false, complete_ms: at_ms })
        });
        let mut best = BTreeMap::new();
        for copy in self.shards.into_iter().flat_map(ShardCopy::into_slots).chain(backed_up) {
            if best.get(&copy.data.slot).is_none_or(|best| rank(best) < rank(&copy)) {
                best.insert(copy.data.slot, copy);
            }
        }
        best
    }
}

impl ShardCopy {
    fn into_slots(self) -> impl Iterator<Item = SlotCopy> {
        let Self { shard, keyspace, is_healthy, complete_ms } = self;
        // The target of a frozen slot may have served it at any time since the move began.
        let frozen = keyspace.exports().filter(|export| export.is_frozen());
        let frozen: BTreeMap<Slot, u64> =
            frozen.flat_map(|it| it.slots.iter().map(|moved| (moved.slot, keyspace.date_ms(it.started)))).collect_map();
        keyspace.restored_slots().into_iter().map(move |data| {
            let moved_ms = frozen.get(&data.slot);
            let complete_ms = moved_ms.map_or(complete_ms, |moved_ms| complete_ms.min(*moved_ms));
            SlotCopy { shard: Some(shard), is_served: is_healthy && moved_ms.is_none(), complete_ms, data }
        })
    }
}

impl ShardSalvage {
    fn count(&mut self, copy: Option<&SlotCopy>) {
        let Some(copy) = copy else { return self.slots_without_copy += 1 };
        self.keys += copy.data.keys();
        self.slots_from_backup += u32::from(copy.shard.is_none());
        self.complete_ms = Some(self.complete_ms.unwrap_or(u64::MAX).min(copy.complete_ms));
    }
}

/// How many versions a slot may have issued since a copy was made, beyond those that every new shard skips (L3).
fn versions_to_skip((copy, copy_ms): (&RestoredSlot, u64), (epoch, now_ms): (Epoch, u64)) -> u64 {
    if planted::is(Bug::FixedVersionSkip) {
        return 0;
    }
    let since = |date_ms: u64| now_ms.saturating_sub(date_ms.max(BEGINNING_MS)) * VERSIONS_PER_MS;
    // Each recovery since then has skipped versions too, perhaps those of an empty slot.
    let recoveries = (epoch.0 / EPOCHS_SKIPPED).saturating_sub(copy.epoch().0 / EPOCHS_SKIPPED);
    let as_empty = if recoveries > 0 { since(BEGINNING_MS).saturating_sub(copy.version()) } else { 0 };
    (since(copy_ms).max(as_empty) / VERSIONS_SKIPPED + 3 * recoveries) * VERSIONS_SKIPPED
}

/// Refuses to replace shards in place while it is open whether they or this healthy shard own a slot (L5).
pub fn check_moves(
    catalog: &Catalog,
    lost: &[ShardId],
    shard: ShardId,
    summary: &ShardSummary,
) -> Result<(), BackupError> {
    let unrecorded = |slot: Slot, epoch: Epoch| Some(catalog.range_of(slot)).filter(|range| range.epoch < epoch);
    let sources = summary.taken.iter().filter_map(|(slot, epoch)| Some(unrecorded(*slot, *epoch)?.owner));
    let targets = summary.given.iter().filter_map(|(slot, to, epoch)| unrecorded(*slot, *epoch).map(|_| *to));
    match summary.moves.iter().copied().chain(sources).chain(targets).find(|other| lost.contains(other)) {
        Some(other) if !planted::is(Bug::RecoveredDuringMove) => Err(BackupError::Refused(format!(
            "shard {} was lost while slots moved between it and shard {}, so it cannot be replaced in place: \
             `pontoon recover DIR` copies the data for a new cluster",
            catalog.label_of(other),
            catalog.label_of(shard)
        ))),
        _ => Ok(()),
    }
}
