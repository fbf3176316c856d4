//! The keyspace side of a restore: resolves the old shards' locks, and builds new shards from their slots (docs/internals/backup.md).
//!
//! Each slot is carried over as one handle, so all its contents are restored without being listed here. Per-shard state is dropped: blocked
//! clients, cached replies, migrations and locks belong to connections and leaders that no longer exist.
//!
//! Cold keys stay in the stores of the old shards. A new shard reads each slot through the view of the shard that it came from.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::keyspace::store::address::TableId;
use crate::keyspace::store::cold::Reader;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::slot_time::{ShardClock, SlotTime};
use crate::keyspace::{Entry, Keyspace, ReadError, StoredEntry, View};
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{OrphanedLock, ShardSummary};
use crate::protocol::wire::Wire;
use crate::topology::{Database, Epoch, Level, LogTime, ShardId, Slot};

/// Version counters jump by this much, so that no version that the old cluster issued after the restore point is reused.
pub const VERSIONS_SKIPPED: u64 = 1 << 32;

/// A slot of an old shard.
#[derive(Clone, Debug)]
pub struct RestoredSlot {
    pub slot: Slot,
    /// Its shard in the old cluster, if that is known.
    pub shard: Option<ShardId>,
    /// The feature level of that shard.
    pub level: Level,
    data: Arc<SlotData>,
    /// Where its cold keys are.
    view: Option<Arc<dyn View>>,
    /// How far the wall clock was ahead of its shard's log time.
    distance_ms: i64,
    /// The wall-clock time at the restore point.
    date_ms: u64,
}

impl RestoredSlot {
    /// A stand-in for a slot of which no copy is left.
    pub fn empty(slot: Slot) -> Self {
        Self {
            slot,
            shard: None,
            level: Level::FIRST,
            data: Arc::new(SlotData::new(Epoch(0))),
            view: None,
            distance_ms: 0,
            date_ms: 0,
        }
    }

    /// Its version counter, which is also the source of its fencing tokens.
    pub fn version(&self) -> u64 {
        self.data.version()
    }

    pub fn skip_versions(&mut self, count: u64) {
        let data = Arc::make_mut(&mut self.data);
        data.set_versions(data.version() + count, data.last_removal_version());
    }

    /// The epoch under which the old shard owned it.
    pub fn epoch(&self) -> Epoch {
        self.data.epoch
    }

    /// The databases that have keys in it.
    pub fn databases(&self) -> impl Iterator<Item = Database> {
        self.data.tables().map(|(database, _)| database)
    }

    pub fn bytes(&self) -> u64 {
        self.data.bytes()
    }

    pub fn footprint(&self) -> u64 {
        self.data.footprint()
    }

    /// Without the hidden keys that hold scripts, functions and the list of indexes.
    pub fn keys(&self) -> u64 {
        self.data.keys() - self.data.table(Database::HIDDEN).map_or(0, |table| table.sums().keys)
    }

    pub(in crate::keyspace) fn data(&self) -> &SlotData {
        &self.data
    }

    pub(in crate::keyspace) fn reader(&self) -> Reader {
        Reader::new(self.view.as_ref())
    }

    /// Its time at the restore point, with expiry suspended.
    pub(in crate::keyspace) fn held_time(&self) -> SlotTime {
        let held_ms = self.date_ms.saturating_add_signed(self.ahead_ms());
        SlotTime { now_ms: 0, held_ms, distance_ms: -self.ahead_ms() }
    }

    /// How far its time is ahead of the wall clock.
    fn ahead_ms(&self) -> i64 {
        self.data.shift_ms.saturating_sub(self.distance_ms)
    }
}

/// The views of several stores as one. No range spans two tables, so each call goes to one store.
#[derive(Debug)]
struct SlotViews(BTreeMap<Slot, Arc<dyn View>>);

impl SlotViews {
    fn of(&self, key: &[u8]) -> &dyn View {
        let view = TableId::of_key(key).and_then(|table| self.0.get(&table.slot));
        &**view.expect("only stored tables are read, and their slots have views")
    }
}

impl View for SlotViews {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.of(key).get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Vec<StoredEntry>, ReadError> {
        self.of(from).range(from, to, count)
    }

    fn is_surely_absent(&self, key: &[u8]) -> bool {
        self.of(key).is_surely_absent(key)
    }
}

impl Keyspace {
    /// Whether the shard has given up all its slots and will never accept any again.
    pub fn is_drained(&self) -> bool {
        let is_idle = self.exports().next().is_none() && self.ledger.outcomes().next().is_none();
        self.is_closing() && self.owned().is_empty() && is_idle
    }

    /// The highest shard ID that is or was the target of a migration from this shard.
    pub fn newest_target(&self) -> ShardId {
        let gone = self.past().filter_map(|(_, past)| Some(past.gone?.0));
        gone.chain(self.exports().map(|export| export.to)).max().unwrap_or_default()
    }

    /// Whether this export has reached its freeze or has ended.
    pub fn has_frozen(&self, number: u64) -> bool {
        self.moves.last_number() >= number && self.export(number).is_none_or(|export| export.is_frozen())
    }

    /// Releases a lock with its [outcome](crate::keyspace::LockLedger::outcomes). Blocks if keys are cold.
    pub fn end_lock(&mut self, lock: u64, work: &[u8]) -> Result<(), ReadError> {
        let step = &self.ledger.ending(lock, work).encoded();
        let entry = Entry::CrossShard { time: self.log_time(), step };
        self.with_reader(|it| {
            if it.fetch_all(|it| it.disk_mut().needs(&entry)) {
                let ended = it.with_context(|apply, _| apply.apply_cross_shard(step, &mut Vec::new()));
                ended.expect("a step that was just encoded is understood");
            }
        })
    }

    /// The wall-clock time at a log time.
    pub fn date_ms(&self, time: LogTime) -> u64 {
        time.get().saturating_add_signed(self.wall_distance_ms())
    }

    pub fn summary(&self, lost: &[ShardId]) -> ShardSummary {
        let targets = self.exports().filter(|export| export.is_frozen()).map(|export| export.to);
        let given = self.past().filter_map(|(slot, past)| past.gone.map(|(to, epoch)| (slot, to, epoch)));
        let locks = self.ledger.open_locks(self.wall_distance_ms()).into_iter().filter_map(|lock| {
            let coordinator = lock.deciders.into_iter().find(|shard| lost.contains(shard))?;
            Some(OrphanedLock { number: lock.number, coordinator, slots: lock.slots })
        });
        let decisions = self.ledger.outcomes().filter(|((shard, _), _)| lost.contains(shard));
        ShardSummary {
            moves: self
                .imports()
                .map(|import| import.id.source)
                .chain(targets)
                .filter(|it| lost.contains(it))
                .collect(),
            taken: self.past().map(|(slot, past)| (slot, past.taken)).collect(),
            given: given.filter(|(_, to, _)| lost.contains(to)).collect(),
            locks: locks.collect(),
            decisions: decisions.map(|((shard, lock), work)| (shard, lock, work.to_vec())).collect(),
        }
    }

    /// The slots that the shard owns or has frozen.
    pub fn restored_slots(&self) -> Vec<RestoredSlot> {
        let distance_ms = self.wall_distance_ms();
        let date_ms = self.date_ms(self.log_time());
        let owned = Slot::all().zip(self.slots()).filter_map(|(slot, data)| Some((slot, data.as_ref()?)));
        let frozen = self.exports().flat_map(|export| self.moves.frozen(export)).map(|(slot, data)| {
            let mut data = SlotData::clone(data);
            data.resume_leases(self.log_time());
            (slot, Arc::new(data))
        });
        let slots = owned.map(|(slot, data)| (slot, Arc::clone(data))).chain(frozen);
        slots
            .map(|(slot, data)| RestoredSlot {
                slot,
                shard: None,
                level: self.level(),
                data,
                view: self.view().cloned(),
                distance_ms,
                date_ms,
            })
            .collect()
    }

    /// Builds a new shard from these slots and epochs at wall-clock time `wall`. Expiries keep their absolute times, and all leases end.
    /// `seed` must be the old cluster's, because keys are stored in hash order.
    ///
    /// It is not tiered, whatever the old shards were. If it has cold keys, it is only good for taking a snapshot.
    pub fn of_slots(seed: u64, slots: Vec<(RestoredSlot, Epoch)>, wall: LogTime) -> Self {
        Self::of_slots_at(seed, Level::NEWEST, slots, wall)
    }

    /// Like `of_slots`, at a feature level that is at least that of the slots.
    pub fn of_slots_at(seed: u64, level: Level, slots: Vec<(RestoredSlot, Epoch)>, wall: LogTime) -> Self {
        Self::of_slots_ahead(seed, level, slots, wall, 0)
    }

    /// Like `of_slots`, for a shard that takes over from a lost one. Proxies may still retry writes that the lost shard has executed, so
    /// it refuses all that were first sent before now, by the lost shard's clock (docs/internals/recovery.md, L8). It gets
    /// the feature `level` of its cluster, whose nodes may run the previous release.
    pub fn of_lost_slots(seed: u64, level: Level, slots: Vec<(RestoredSlot, Epoch)>, wall: LogTime) -> Self {
        let ahead_ms = slots.iter().map(|(slot, _)| slot.distance_ms.saturating_neg()).fold(0, i64::max);
        let mut keyspace = Self::of_slots_ahead(seed, level, slots, wall, ahead_ms);
        if !planted::is(Bug::RetryOutlivesRecovery) {
            let now = keyspace.log_time();
            keyspace.reply_cache.merge_forgotten_until(now);
        }
        keyspace
    }

    /// The log time is at least `ahead_ms` ahead of the wall clock.
    fn of_slots_ahead(
        seed: u64,
        level: Level,
        slots: Vec<(RestoredSlot, Epoch)>,
        wall: LogTime,
        ahead_ms: i64,
    ) -> Self {
        // The time of a slot never goes back, and is never ahead of log time.
        let date_ms = slots.iter().map(|(slot, _)| slot.date_ms).fold(wall.get(), u64::max);
        let ahead_ms = slots.iter().map(|(slot, _)| slot.ahead_ms()).fold(ahead_ms, i64::max);
        let mut keyspace = Self::new(seed);
        keyspace.rise(level);
        keyspace
            .store
            .set_clock(ShardClock { time: LogTime(date_ms.saturating_add_signed(ahead_ms)), distance_ms: -ahead_ms });
        let views = BTreeMap::from_iter(slots.iter().filter_map(|(it, _)| Some((it.slot, it.view.clone()?))));
        if !views.is_empty() {
            keyspace.store.replace_view(Some(Arc::new(SlotViews(views))));
        }
        for (restored, epoch) in slots {
            let shift_ms = restored.ahead_ms() - ahead_ms;
            let mut data = Arc::unwrap_or_clone(restored.data);
            // Clear import holds: a resumed import would miss everything between the backup and its own saved position.
            (data.epoch, data.shift_ms, data.holds) = (epoch, shift_ms, Default::default());
            data.set_versions(data.version() + VERSIONS_SKIPPED, data.last_removal_version());
            keyspace.store.install(restored.slot, data);
            keyspace.moves.note_bootstrapped(restored.slot, epoch);
        }
        keyspace.store.end_leases();
        keyspace
    }

    /// Makes a new shard tiered from its first snapshot on.
    pub fn begin_tiered(&mut self) {
        self.store.set_tiered(u64::MAX);
    }
}
