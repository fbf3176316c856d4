//! [`Keyspace`]: the parts of a shard's state, and the rules that involve several of them.
//!
//! Code that needs one part is a method of that part. Nothing here describes the entry being applied: that is an `Apply` context.

use std::ops::Deref;

use super::blocking::BlockedClients;
use super::commands::tasks::QueueNews;
use super::eviction::Eviction;
use super::migration::Moves;
use super::scripts::Scripts;
use super::search::Indexes;
use super::store::Store;
use super::store::garbage::Garbage;
use super::store::last_transactions::LastTransactions;
use super::store::sizing::LocalSizing;
use super::store::slot_data::SlotData;
use super::tier::Tiering;
use super::txn::LockLedger;
use super::{DefragmentCursor, Relocation};
use crate::keyspace::call::events::Recorder;
use crate::keyspace::context::ApplyBuffers;
use crate::keyspace::reply_cache::ReplyCache;
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::DatabaseReport;
use crate::protocol::work_limit::WorkLimit;
use crate::topology::{Database, Epoch, Level, LogTime, SLOT_COUNT, Slot};

/// The replicated state machine of a data shard. It dereferences to its [`Store`], for reading only.
#[derive(Debug)]
pub struct Keyspace {
    // Replicated.
    pub(super) store: Store,
    pub(super) blocking: BlockedClients,
    pub(super) reply_cache: ReplyCache,
    pub(super) moves: Moves,
    pub(super) ledger: LockLedger,
    pub(super) scripts: Scripts,
    // Local to this replica.
    pub(super) eviction: Eviction,
    pub(super) tiering: Tiering,
    pub(super) indexes: Indexes,
    pub(super) last_transactions: LastTransactions,
    pub(super) recorder: Recorder,
    pub(super) queue_news: QueueNews,
    pub(super) garbage: Garbage,
    /// See [`take_time_jump_ms`](Self::take_time_jump_ms).
    pub(super) time_jump_ms: u64,
    /// Allocations that the next entry reuses.
    pub(super) buffers: Option<Box<ApplyBuffers>>,
    /// The node's counters, if this is a replica's state.
    pub(super) work: Option<super::SlotWork>,
    /// The working memory of a read that is not logged.
    pub(super) read_limit: WorkLimit,
}

impl Deref for Keyspace {
    type Target = Store;

    #[inline]
    fn deref(&self) -> &Store {
        &self.store
    }
}

impl Keyspace {
    /// A keyspace that owns no slots. `seed` is the catalog's.
    pub fn new(seed: u64) -> Self {
        Self {
            store: Store::new(seed),
            blocking: BlockedClients::default(),
            reply_cache: ReplyCache::default(),
            moves: Moves::default(),
            ledger: LockLedger::default(),
            scripts: Scripts::default(),
            eviction: Eviction::default(),
            tiering: Tiering::default(),
            indexes: Indexes::default(),
            last_transactions: LastTransactions::default(),
            recorder: Recorder::default(),
            queue_news: QueueNews::default(),
            garbage: Garbage::default(),
            time_jump_ms: 0,
            buffers: None,
            work: None,
            read_limit: WorkLimit::NONE,
        }
    }

    /// Takes ownership of an empty slot when the shard is bootstrapped. A slot that is already owned keeps its data.
    pub fn own(&mut self, slot: Slot, epoch: Epoch) {
        if !self.has(slot) {
            self.store.install(slot, SlotData::new(epoch));
            self.moves.note_bootstrapped(slot, epoch);
        }
    }

    /// It must also be called after a state is loaded.
    pub fn set_sizing(&mut self, sizing: LocalSizing) {
        self.store.set_sizing(sizing);
    }

    pub const fn limit_reads(&mut self, limit: WorkLimit) {
        self.read_limit = limit;
    }

    /// Shrinks each of the replica's local caches that is larger than this.
    pub fn reclaim(&mut self, bytes_max: usize) {
        self.scripts.reclaim(bytes_max);
    }

    /// The size of the script sources that are in the replicated state.
    pub fn logged_source_bytes(&self) -> usize {
        self.scripts.logged_bytes()
    }

    /// Sets the replica's share of a container for compiled scripts.
    pub fn limit_compiled(&mut self, share_bytes: Option<usize>) {
        self.scripts.limit_compiled(share_bytes);
    }

    /// Raises the feature level before an entry of that level is applied.
    pub fn rise(&mut self, level: Level) {
        self.store.rise(level);
    }

    /// Whether the slot is owned, unlocked, and was owned when the ownership counter was `seen` (judged at apply, R5). A round may still
    /// have locked some of its keys, which [`Self::foreign_slot`] checks too.
    pub(super) fn admits(&self, slot: Slot, seen: u64) -> bool {
        self.has(slot) && !self.is_locked(slot) && !self.moves.is_gained_after(slot, seen)
    }

    /// Whether `admits` holds for every slot, and no key is locked.
    pub(super) fn admits_all(&self, seen: u64) -> bool {
        seen >= self.ownership() && self.owned().len() == SLOT_COUNT && self.ledger.oldest_lock().is_none()
    }

    #[inline]
    pub(super) fn is_locked(&self, slot: Slot) -> bool {
        if planted::is(Bug::LockedSlotsOpen) {
            return false;
        }
        self.ledger.closes(slot)
    }

    /// Slots with keys or fields expired at `clock`, most overdue first, each with a number of removals. The numbers total at most
    /// `removals_max`. The leader logs a [`Sweep`](super::Entry::Sweep) for each slot. A tiered shard uses [`find_due`](super::DiskView::find_due) instead.
    pub fn due_sweeps(&self, clock: LogTime, removals_max: usize) -> Vec<(Slot, u32)> {
        let (mut left, mut sweeps) = (removals_max, Vec::new());
        for slot in self.due_slots(clock).filter(|slot| !self.is_locked(*slot)) {
            let count = self.slot(slot).map_or(0, |data| data.count_expired(clock, left));
            sweeps.push((slot, count as u32));
            left -= count;
            if left == 0 {
                break;
            }
        }
        sweeps
    }

    /// Takes one step of a walk that moves the data out of sparse pages. Returns whether the walk has ended.
    pub fn defragment(&mut self, at: &mut DefragmentCursor, step: &mut Relocation) -> bool {
        self.store.defragment(at, step)
            && at.walk_indexes(self.indexes.count(), step, |number, step| self.indexes.defragment(number, step))
    }

    /// Takes the removed data that is slow to free, if any has accumulated since the last call.
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        (!self.garbage.is_empty()).then(|| std::mem::take(&mut self.garbage))
    }

    /// Reports the client-visible databases that have keys or an expiry hold in this shard.
    pub fn databases(&self) -> Vec<DatabaseReport> {
        let holds = if self.has_holds() {
            SlotHolds::in_any_of(self.slots().iter().filter_map(Option::as_deref))
        } else {
            SlotHolds::default()
        };
        let report = |database: Database| {
            let bytes = Some(self.counted_bytes_in(database));
            DatabaseReport { database, keys: self.keys_of(database).all, bytes, is_held: holds.has(database) }
        };
        Database::all()
            .filter(|it| *it != Database::HIDDEN)
            .map(report)
            .filter(|it| it.keys > 0 || it.is_held)
            .collect()
    }

    /// How far the wall clock is ahead of log time, according to the log.
    pub const fn wall_distance_ms(&self) -> i64 {
        self.store.clock().distance_ms
    }
}
