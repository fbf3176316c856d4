//! [`Store`]: the slots of one shard, their totals, and the clock and limits by which they are read.
//!
//! The store knows nothing of the entry being applied, and tells no other part of its changes. Commands therefore write through a
//! `KeyWriter`, which does.
//!
//! Invariant: `totals` always matches `slots`.

pub(super) mod address;
mod big_keys;
pub(super) mod cache_usage;
pub(super) mod ceiling;
mod changes;
pub(super) mod cold;
pub(super) mod defragment;
pub(super) mod fields;
pub(super) mod full_key;
pub(super) mod garbage;
pub(super) mod holdings;
pub(super) mod item_stream;
pub(super) mod key;
pub(super) mod last_access;
pub(super) mod last_transactions;
pub(super) mod limits;
mod mean_ttl;
pub(super) mod recent_removals;
pub(super) mod record;
mod record_body;
pub(super) mod removals;
pub(super) mod sizing;
pub(super) mod slot_data;
pub(super) mod slot_holds;
pub(super) mod slot_set;
pub(super) mod slot_time;
pub(super) mod table;
pub(super) mod totals;

use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::planted::{self, Bug};
use crate::protocol::reports::key_counts::KeyCounts;
use crate::topology::{Database, Epoch, Level, LogTime, SLOT_COUNT, Slot};
use cache_usage::CacheUsage;
use ceiling::{Ceiling, WriteGate};
use changes::Changes;
use cold::{Reader, View};
use full_key::FullKey;
use limits::ValueLimits;
use record::{HashPosition, Record};
use sizing::LocalSizing;
use slot_data::SlotData;
use slot_set::SlotSet;
use slot_time::ShardClock;
use totals::{Totals, Usage};

/// The data of a shard: the slots that it serves.
#[derive(Debug)]
pub struct Store {
    header: StoreHeader,
    slots: Box<[Option<Arc<SlotData>>]>,
    totals: Totals,
    /// Counts the calls of `draw`. Not replicated.
    draws: AtomicU64,
    /// The clock of the search that is running, or zero. Not replicated.
    pub(super) search_clock: AtomicU64,
    /// The sum over all slots, if the shard is tiered.
    cache: CacheUsage,
    /// Holds the cold keys. `None` until the first checkpoint has finished.
    view: Option<Arc<dyn View>>,
    /// May block only while a fork runs a request with blocking reads.
    reader: Reader,
    sizing: LocalSizing,
    /// A `KeyWriter` notes the keys here. Not replicated, and not shared with a fork.
    pub(super) changes: Changes,
}

/// The replicated state that holds for all slots of a store.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoreHeader {
    /// The catalog's seed, which determines the hash order of keys.
    pub seed: u64,
    pub clock: ShardClock,
    pub level: Level,
    pub limits: ValueLimits,
    /// Set if replicas may keep keys on disk: the most that the values of one script may total. Apply depends on this, and never on what
    /// is resident.
    pub working_set_bytes: Option<u64>,
    pub gate: WriteGate,
}

impl Store {
    pub(super) fn new(seed: u64) -> Self {
        let (clock, limits) = Default::default();
        let header =
            StoreHeader { seed, clock, level: Level::FIRST, limits, working_set_bytes: None, gate: WriteGate::OPEN };
        Self {
            header,
            slots: vec![None; SLOT_COUNT].into(),
            totals: Totals::default(),
            draws: AtomicU64::new(0),
            search_clock: AtomicU64::new(0),
            cache: CacheUsage::default(),
            view: None,
            reader: Reader::default(),
            sizing: LocalSizing::default(),
            changes: Changes::default(),
        }
    }

    /// A copy that shares all slots.
    pub(super) fn fork(&self) -> Self {
        let (slots, totals) = (self.slots.clone(), self.totals.clone());
        Self {
            header: self.header,
            slots,
            totals,
            draws: AtomicU64::new(self.draw()),
            search_clock: AtomicU64::new(0),
            cache: self.cache,
            view: self.view.clone(),
            reader: Reader::default(),
            sizing: self.sizing.clone(),
            changes: Changes::default(),
        }
    }

    /// Makes a store without slots a copy of these slots of another.
    pub(super) fn share(&mut self, other: &Self, slots: impl Iterator<Item = Slot>) {
        self.set_header(other.header);
        self.draws = AtomicU64::new(other.draw());
        self.view.clone_from(&other.view);
        for slot in slots {
            if let Some(data) = other.slots[slot.index()].as_ref().filter(|_| !self.has(slot)) {
                self.install(slot, Arc::clone(data));
            }
        }
    }

    pub(super) const fn header(&self) -> StoreHeader {
        self.header
    }

    /// Replaces the header of a store that has no slots.
    pub(super) fn set_header(&mut self, header: StoreHeader) {
        debug_assert!(self.owned().is_empty(), "slots are ordered by the seed and timed by the clock");
        self.header = header;
    }

    pub(super) const fn seed(&self) -> u64 {
        self.header.seed
    }

    pub(super) fn rise(&mut self, level: Level) {
        self.header.level = self.header.level.max(level);
    }

    /// Whether an [`Entry::Tier`](super::Entry::Tier) has been applied.
    pub const fn is_tiered(&self) -> bool {
        self.header.working_set_bytes.is_some()
    }

    /// The limit that the last [`Entry::Tier`](super::Entry::Tier) has set.
    pub fn working_set_bytes(&self) -> u64 {
        self.header.working_set_bytes.unwrap_or(u64::MAX)
    }

    pub(super) fn set_tiered(&mut self, working_set_bytes: u64) {
        if self.header.working_set_bytes.replace(working_set_bytes).is_none() {
            self.slots.iter().flatten().for_each(|data| self.cache += data.cache_usage());
        }
    }

    #[inline]
    pub const fn ceiling(&self) -> Ceiling {
        self.header.gate.ceiling()
    }

    #[inline]
    pub const fn are_writes_paused(&self) -> bool {
        self.header.gate.is_paused()
    }

    pub(super) const fn gate_mut(&mut self) -> &mut WriteGate {
        &mut self.header.gate
    }

    /// Whether the shard has grown past what its leader has allowed for the writes in the log.
    #[inline]
    pub(super) fn is_above_ceiling(&self) -> bool {
        if planted::is(Bug::ApplyCountsFootprints) {
            return self.counted_bytes() > self.ceiling().pause_bytes;
        }
        self.totals.usage.bytes > self.ceiling().pause_bytes
    }

    /// Whether the memory of the leader's node is full, according to the log.
    #[inline]
    pub const fn is_memory_full(&self) -> bool {
        self.totals.usage.bytes > self.ceiling().full_bytes || self.ceiling().full_bytes == 0
    }

    /// Whether any key or value of a served slot is only on disk.
    #[inline]
    pub const fn has_cold_keys(&self) -> bool {
        self.cache.disk_only_bytes > 0
    }

    /// Zero unless the shard is tiered.
    pub(super) const fn served_cache_usage(&self) -> CacheUsage {
        self.cache
    }

    /// Where the cold keys are.
    #[inline]
    pub const fn view(&self) -> Option<&Arc<dyn View>> {
        self.view.as_ref()
    }

    pub(super) const fn replace_view(&mut self, view: Option<Arc<dyn View>>) -> Option<Arc<dyn View>> {
        std::mem::replace(&mut self.view, view)
    }

    pub(super) const fn reader(&self) -> &Reader {
        &self.reader
    }

    pub(super) fn set_reader(&mut self, reader: Reader) {
        self.reader = reader;
    }

    /// The epoch under which the slot is owned, if it is.
    pub fn owns(&self, slot: Slot) -> Option<Epoch> {
        self.slot(slot).map(|data| data.epoch)
    }

    /// Whether the slot is owned.
    pub(super) fn has(&self, slot: Slot) -> bool {
        self.totals.owned.contains(slot)
    }

    pub const fn owned(&self) -> &SlotSet {
        &self.totals.owned
    }

    /// The shard's clock.
    pub const fn log_time(&self) -> LogTime {
        self.header.clock.time
    }

    /// The highest feature level of any applied entry. It selects apply's behavior where releases differ, so that replaying a log gives the
    /// same result, and replicas agree whichever release they run.
    pub const fn level(&self) -> Level {
        self.header.level
    }

    pub const fn limits(&self) -> ValueLimits {
        self.header.limits
    }

    pub const fn usage(&self) -> Usage {
        self.totals.usage
    }

    pub fn keys_of(&self, database: Database) -> KeyCounts {
        self.totals.keys_of(database)
    }

    /// When the next key expires.
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.totals.timers.first().map(|(at, _)| LogTime(at.get()))
    }

    /// The version of a key's record or, if absent, of the last removal that could have been its own. `None` if the slot is not owned.
    pub fn version_of(&self, database: Database, key: &[u8]) -> Option<u64> {
        let data = self.slot(database.slot(key))?;
        let live = self.live(FullKey::new(database, key), self.log_time());
        Some(live.map_or_else(|| data.absent_version(database, self.position(key)), |record| record.version))
    }

    /// A counter that rises with every change in a slot. `None` if the slot is not owned.
    pub fn slot_version(&self, slot: Slot) -> Option<u64> {
        self.slot(slot).map(SlotData::version)
    }

    /// How many items a key holds, if it is in memory.
    pub fn items_of(&self, database: Database, key: &[u8]) -> Option<u64> {
        self.live_resident(FullKey::new(database, key), self.log_time()).map(|record| record.value.stream_size())
    }

    pub(super) fn slot(&self, slot: Slot) -> Option<&SlotData> {
        self.slots[slot.index()].as_deref()
    }

    pub(super) fn slots(&self) -> &[Option<Arc<SlotData>>] {
        &self.slots
    }

    /// Whether any slot's clock may differ from log time.
    pub(super) const fn has_shifts(&self) -> bool {
        self.totals.has_shifts
    }

    /// Whether expiry is suspended in any slot.
    pub const fn has_holds(&self) -> bool {
        self.totals.held_slots > 0
    }

    /// The owned slots that hold keys.
    pub(super) const fn occupied(&self) -> &SlotSet {
        &self.totals.occupied
    }

    /// Whether any key or field is expired at `clock`.
    #[inline]
    pub(super) fn is_due(&self, clock: LogTime) -> bool {
        self.totals.is_due(clock)
    }

    /// The slots with keys or fields expired at `clock`, most overdue first.
    pub(super) fn due_slots(&self, clock: LogTime) -> impl Iterator<Item = Slot> {
        self.totals.timers.iter().take_while(move |(at, _)| at.get() <= clock.get()).map(|(_, slot)| *slot)
    }

    /// The record of a key if it is in memory, for estimates and for keys that are never dropped.
    pub(super) fn resident(&self, key: FullKey<'_>) -> Option<&Record> {
        self.slot(key.slot())?.table(key.database)?.resident(self.position(key.bytes), key.bytes)
    }

    /// Like [`Self::resident`], unless the key is expired when log time is `clock`.
    pub(super) fn live_resident(&self, key: FullKey<'_>, clock: LogTime) -> Option<&Record> {
        self.resident(key).filter(|record| !record.is_expired(self.time_of(Some(key), clock).now_ms))
    }

    /// The record of a key, expired or not. It must have been fetched.
    pub(super) fn record(&self, key: FullKey<'_>) -> Option<&Record> {
        let slot = key.slot();
        if !self.totals.occupied.contains(slot) {
            return None;
        }
        self.slot(slot)?.find(self.position(key.bytes), key)
    }

    /// The record of a key, unless it is expired when log time is `clock`.
    pub(super) fn live(&self, key: FullKey<'_>, clock: LogTime) -> Option<&Record> {
        let record = self.record(key)?;
        (!record.is_expired(self.time_of(Some(key), clock).now_ms)).then_some(record)
    }

    /// Whether a key, or a field of it, expires after log time and at or before `clock`.
    #[inline(always)]
    pub(super) fn is_unsettled(&self, key: FullKey<'_>, clock: LogTime) -> bool {
        if clock <= self.log_time() || !self.totals.is_due(clock) {
            return false;
        }
        let [from_ms, to_ms] = [self.log_time(), clock].map(|clock| self.time_of(Some(key), clock).now_ms);
        self.record(key).is_some_and(|record| record.expires_between(from_ms, to_ms) && !record.is_expired(from_ms))
    }

    /// Removes an owned slot from service and returns its data.
    pub(super) fn take_out(&mut self, slot: Slot) -> Option<Arc<SlotData>> {
        let data = self.slots[slot.index()].take()?;
        self.totals.take(slot, &data);
        if self.is_tiered() {
            self.cache -= data.cache_usage();
        }
        self.totals.owned.set(slot, false);
        Some(data)
    }

    /// Reinstalls a slot that was taken out, under a new epoch.
    pub(super) fn put_back(&mut self, slot: Slot, data: Arc<SlotData>, epoch: Epoch) {
        let mut data = Arc::unwrap_or_clone(data);
        data.epoch = epoch;
        data.resume_leases(self.log_time());
        self.install(slot, data);
    }

    pub(super) fn set_epoch(&mut self, slot: Slot, epoch: Epoch) {
        if let Some(data) = &mut self.slots[slot.index()] {
            Arc::make_mut(data).epoch = epoch;
        }
    }

    /// Takes ownership of a slot that is not yet owned, with this data.
    pub(super) fn install(&mut self, slot: Slot, data: impl Into<Arc<SlotData>>) {
        let data = data.into();
        debug_assert!(self.slots[slot.index()].is_none(), "a slot's data is taken out before other data comes in");
        self.totals.add(slot, &data);
        self.changes.note_slot(slot);
        if self.is_tiered() {
            self.cache += data.cache_usage();
        }
        self.totals.has_shifts |= data.shift_ms != 0;
        self.totals.owned.set(slot, true);
        self.slots[slot.index()] = Some(data);
    }

    /// Shifts the clocks of all slots by `by_ms` relative to log time.
    pub(super) fn shift_all(&mut self, by_ms: i64) {
        self.totals.has_shifts = true;
        self.slots.iter_mut().flatten().for_each(|data| Arc::make_mut(data).shift_ms += by_ms);
        let due = |slot| Some((self.slot(slot)?.next_expiry()?, slot));
        self.totals.timers = self.totals.owned.iter().filter_map(due).collect();
    }

    /// A pseudorandom number, for choices on which replicas need not agree.
    pub(super) fn draw(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.draws.fetch_add(1, Relaxed).to_le_bytes(), self.seed())
    }

    #[inline(always)]
    pub(super) fn position(&self, key: &[u8]) -> HashPosition {
        HashPosition::of_key(key, self.seed())
    }

    /// Modifies one database of an owned slot, and updates the totals.
    pub(super) fn change<R>(&mut self, slot: Slot, database: Database, change: impl FnOnce(&mut SlotData) -> R) -> R {
        let data = self.slots[slot.index()].as_mut().expect("ownership is checked before anything changes");
        let data = Arc::make_mut(data);
        let (before, was_due) = (data.sums(database), data.next_expiry());
        if self.header.working_set_bytes.is_some() {
            data.count_table(database, &mut self.cache, CacheUsage::sub_assign);
        }
        let result = change(data);
        if self.header.working_set_bytes.is_some() {
            data.count_table(database, &mut self.cache, CacheUsage::add_assign);
        }
        let after = data.sums(database);
        self.totals.exchange(slot, database, &before, &after);
        if (before.keys == 0) != (after.keys == 0) {
            self.totals.occupied.set(slot, after.keys > 0 || data.keys() > 0);
        }
        self.totals.set_timer(slot, was_due, data.next_expiry());
        result
    }
}
