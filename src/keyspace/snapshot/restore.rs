//! The keyspace side of a restore: resolves the old shards' locks, and builds new shards from their slots (docs/internals/backup.md).
//!
//! Each slot is carried over as one handle, so all its contents are restored without being listed here. Per-shard state is dropped: blocked
//! clients, cached replies, migrations and locks belong to connections and leaders that no longer exist.

use std::sync::Arc;

use crate::keyspace::Keyspace;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::slot_time::ShardClock;
use crate::protocol::internal::txn::TxnStep;
use crate::protocol::wire::Wire;
use crate::topology::{Database, Epoch, Level, LogTime, ShardId, Slot};

/// Version counters jump by this much, so that no version that the old cluster issued after the restore point is reused.
pub const VERSIONS_SKIPPED: u64 = 1 << 32;

/// A slot of an old shard.
#[derive(Clone, Debug)]
pub struct RestoredSlot {
    pub slot: Slot,
    data: Arc<SlotData>,
    /// How far the wall clock was ahead of its shard's log time.
    distance_ms: i64,
    /// The wall-clock time at the restore point.
    date_ms: u64,
}

impl RestoredSlot {
    /// The epoch under which the old shard owned it.
    pub fn epoch(&self) -> Epoch {
        self.data.epoch
    }

    /// The databases that have keys in it.
    pub fn databases(&self) -> impl Iterator<Item = Database> {
        self.data.tables().map(|(database, _)| database)
    }

    pub fn keys(&self) -> u64 {
        self.data.keys()
    }

    /// How far its time is ahead of the wall clock.
    fn ahead_ms(&self) -> i64 {
        self.data.shift_ms.saturating_sub(self.distance_ms)
    }
}

impl Keyspace {
    /// Whether the shard has given up all its slots and will never accept any again.
    pub fn is_drained(&self) -> bool {
        let is_idle = self.exports().next().is_none() && self.ledger.decisions().is_empty();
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

    /// Applies a write set and releases its lock.
    pub fn end_lock(&mut self, lock: u64, work: &[u8]) {
        let step = TxnStep::Finish { lock, work }.encoded();
        let ended = self.with_context(|apply, _| apply.apply_cross_shard(&step, &mut Vec::new()));
        ended.expect("a step that was just encoded is understood");
    }

    /// The slots that the shard owns or has frozen.
    pub fn into_slots(self) -> Vec<RestoredSlot> {
        let distance_ms = self.wall_distance_ms();
        let date_ms = self.log_time().get().saturating_add_signed(distance_ms);
        let owned = Slot::all().zip(self.slots()).filter_map(|(slot, data)| Some((slot, data.as_ref()?)));
        let frozen = self.exports().flat_map(|export| self.moves.frozen(export)).map(|(slot, data)| {
            let mut data = SlotData::clone(data);
            data.resume_leases(self.log_time());
            (slot, Arc::new(data))
        });
        let slots = owned.map(|(slot, data)| (slot, Arc::clone(data))).chain(frozen);
        slots.map(|(slot, data)| RestoredSlot { slot, data, distance_ms, date_ms }).collect()
    }

    /// Builds a new shard from these slots and epochs at wall-clock time `wall`. Expiries keep their absolute times, and all leases end.
    /// `seed` must be the old cluster's, because keys are stored in hash order.
    pub fn of_slots(seed: u64, slots: Vec<(RestoredSlot, Epoch)>, wall: LogTime) -> Self {
        // The time of a slot never goes back, and is never ahead of log time.
        let date_ms = slots.iter().map(|(slot, _)| slot.date_ms).fold(wall.get(), u64::max);
        let ahead_ms = slots.iter().map(|(slot, _)| slot.ahead_ms()).fold(0, i64::max);
        let mut keyspace = Self::new(seed);
        keyspace.rise(Level::NEWEST);
        keyspace
            .store
            .set_clock(ShardClock { time: LogTime(date_ms.saturating_add_signed(ahead_ms)), distance_ms: -ahead_ms });
        for (restored, epoch) in slots {
            let shift_ms = restored.ahead_ms() - ahead_ms;
            let mut data = Arc::unwrap_or_clone(restored.data);
            // Clear import holds: a resumed import would miss everything between the backup and its own checkpoint.
            (data.epoch, data.shift_ms, data.holds) = (epoch, shift_ms, Default::default());
            data.set_versions(data.version() + VERSIONS_SKIPPED, data.last_removal_version());
            keyspace.store.install(restored.slot, data);
            keyspace.moves.note_bootstrapped(restored.slot, epoch);
        }
        keyspace.store.end_leases();
        keyspace
    }
}
