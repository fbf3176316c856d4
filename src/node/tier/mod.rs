//! A replica whose data is larger than memory (docs/internals/disk.md): it joins the keyspace's cold keys to a store.
//!
//! ```text
//!   replica --- TierJob ---> shell: TierJob::run, on a blocking thread --- TierDone ---> Engine::tier_done
//! ```
//!
//! [`Tier`] owns the parts and starts their jobs. `budget` divides the node's memory, `fetches` reads cold keys, `pins` keeps them until
//! they have been used, and `parking` holds the requests that wait for them. `search` asks questions that only the disk can answer, and
//! `upkeep` schedules compaction and scrubbing. `store` is a replica's store as jobs use it.
//!
//! Invariant: nothing here blocks, apart from [`TierJob::run`] and the methods of [`ReplicaStore`] (D14).

mod budget;
mod fetch_permits;
mod fetches;
mod hot_values;
mod jobs;
mod parking;
mod pins;
mod search;
mod store;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use super::migration::{ExportPieces, ExportPosition, PIECE_BYTES};
use crate::consensus::SnapshotPoint;
use crate::keyspace::{Address, CacheUsage, Commit, DueKeys, Fetched, Garbage, Keyspace, Needs, Victim, View};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::random::Random;
use crate::storage::StorageError;
use crate::storage::store::Usage;
use crate::topology::{LogIndex, LogTime, ReplicaId, ShardId};
use budget::{Load, Share};
use fetches::Fetches;
use hot_values::HotValues;
use jobs::{Outcome, Task};
use pins::Pins;
use upkeep::Upkeep;

pub use budget::{Budget, SLACK_BYTES, Verdict};
pub use fetches::{ApplyPosition, FetchCounts, Waiter};
pub use jobs::{Pool, TierDone, TierJob};
pub(super) use parking::{ColdKeys, Parking};
pub use search::Search;
pub use store::{ReplicaFiles, ReplicaStore};

/// With this many sorted runs, compaction is too far behind for more writes.
const RUNS_BEHIND: usize = 32;
/// The most addresses that a replica drops in one turn. That takes about a millisecond.
const DROPS_MAX: usize = 1024;
/// How much of a moving slot one job reads.
const EXPORT_BYTES: usize = 1 << 20;
/// If no fetch ends for this long, the disk hangs.
/// Parked requests are then refused, and the replica gives up leadership.
const HANGS_AFTER: Duration = Duration::from_secs(2);
/// A checkpoint is due once the data has shrunk by this much and by a quarter, or by a sixteenth on a nearly full disk, so that
/// compaction can free the space.
const SHRUNK_BYTES_MIN: u64 = 1 << 20;

/// What the engine has to do after a job.
#[derive(Debug)]
pub enum TierEvent {
    /// A checkpoint is durable, and the store's files have this size.
    Checkpointed(SnapshotPoint, u64),
    /// A checkpoint has not become durable. It may be retried later.
    NotCheckpointed,
    /// The checkpoint of a discarded keyspace has ended.
    Abandoned,
    /// The node must stop.
    Failed(StorageError),
}

/// The state of a tiered replica, for `status` and metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct TierStats {
    pub cache: CacheUsage,
    pub store: Usage,
    pub fetches: FetchCounts,
    /// Requests that found all their keys in memory, and requests that waited for the disk.
    pub hits: u64,
    pub misses: u64,
    pub parked: usize,
    /// Whether writes are held back until checkpoints or compaction catch up.
    pub is_behind: bool,
    pub is_damaged: bool,
    pub scrubbed_slots: u64,
}

/// A result that changes the keyspace, and so waits while a write is on a fork (D11).
enum Pending {
    Fetched(Vec<Fetched>, Duration),
    /// `None` if the store is unchanged.
    Checkpoint(Option<(HotValues, Commit, Arc<dyn View>)>),
    Due(DueKeys),
}

/// A replica's part in keeping data on disk.
pub struct Tier {
    replica: (ShardId, ReplicaId),
    /// Identifies the keyspace, among all that this process has had for the shard.
    owner: u64,
    files: Option<Arc<dyn ReplicaFiles>>,
    share: Share,
    random: Random,
    fetches: Fetches,
    pins: Pins,
    hot_values: HotValues,
    upkeep: Upkeep,
    pub(super) parking: Parking,
    /// Takes a number of addresses, and finds that many with expired keys.
    pub(super) expired: Search<usize, Vec<Address>>,
    /// Takes the bytes to free and the most keys to evict.
    pub(super) victims: Search<(u64, u64), Vec<Victim>>,
    exported: Vec<(ExportPosition, ExportPieces)>,
    is_checkpointing: bool,
    /// The size of the data at the last checkpoint.
    stored_bytes: u64,
    pending: Vec<Pending>,
    tasks: Vec<Task>,
    garbage: Garbage,
}

impl Tier {
    pub fn new(replica: (ShardId, ReplicaId)) -> Self {
        Self {
            replica,
            owner: 0,
            files: None,
            share: Share::default(),
            random: Random::new(0),
            fetches: Fetches::default(),
            pins: Pins::default(),
            hot_values: HotValues::default(),
            upkeep: Upkeep::default(),
            parking: Parking::default(),
            expired: Search::Idle,
            victims: Search::Idle,
            exported: Vec::new(),
            is_checkpointing: false,
            stored_bytes: 0,
            pending: Vec::new(),
            tasks: Vec::new(),
            garbage: Garbage::default(),
        }
    }

    /// Sets where checkpoints go. Without that, all data stays in memory.
    pub fn set_files(&mut self, files: Arc<dyn ReplicaFiles>) {
        self.files = Some(files);
    }

    /// Connects it to its node. `owner` should be random.
    pub(super) fn attach(&mut self, budget: Budget, owner: u64) {
        self.fetches = Fetches::new(budget.fetch_permits(self.replica.0));
        (self.share, self.owner, self.random) = (Share::of(budget), owner, Random::new(owner));
    }

    /// Forgets all about a keyspace that has been replaced. No request may be parked.
    pub(super) fn reset(&mut self) {
        let mut old = std::mem::replace(self, Self::new(self.replica));
        self.owner = if planted::is(Bug::FetchOfReplacedState) { old.owner } else { old.owner.wrapping_add(1) };
        (self.files, self.random) = (old.files.take(), Random::new(self.owner));
        std::mem::swap(&mut self.share, &mut old.share);
        std::mem::swap(&mut self.parking, &mut old.parking);
        self.fetches = Fetches::new(old.fetches.permits_mut().renewed());
        self.fetches.continue_counts_of(&old.fetches);
        self.garbage.add(old);
    }

    /// What the node's memory allowed at the last turn.
    #[inline]
    pub const fn verdict(&self) -> &Verdict {
        self.share.verdict()
    }

    /// Whether checkpoints or compaction have to catch up before more is written.
    #[inline]
    pub const fn is_behind(&self) -> bool {
        self.verdict().is_behind || self.upkeep.usage().runs >= RUNS_BEHIND
    }

    pub const fn is_checkpointing(&self) -> bool {
        self.is_checkpointing
    }

    /// Whether apply waits for fetches, or for a pause after one that failed.
    #[inline]
    pub(super) const fn holds_apply(&self) -> bool {
        self.fetches.holds_apply()
    }

    pub fn hangs(&self, now: Moment) -> bool {
        self.fetches.is_silent_for(HANGS_AFTER, now)
    }

    pub(super) fn is_idle(&self) -> bool {
        let has_search = self.expired.is_wanted() || self.victims.is_wanted();
        let has_jobs = has_search || !self.tasks.is_empty() || !self.garbage.is_empty() || self.upkeep.has_work();
        !has_jobs
            && self.parking.is_empty()
            && self.pins.is_empty()
            && self.fetches.is_idle()
            && self.share.owed_bytes() == 0
    }

    pub(super) fn stats(&self, keyspace: &Keyspace) -> TierStats {
        let (hits, misses) = self.parking.counts();
        TierStats {
            cache: keyspace.disk().cache_usage(),
            store: self.upkeep.usage(),
            fetches: self.fetches.counts(),
            hits,
            misses,
            parked: self.parking.len(),
            is_behind: self.is_behind(),
            is_damaged: ReplicaStore::of(keyspace).is_some_and(|store| store.damage().is_some()),
            scrubbed_slots: self.upkeep.scrubbed_slots(),
        }
    }

    /// Updates the node's totals. `log_bytes` is what a restart would replay. A replica that cannot take a checkpoint is not `fit`.
    pub(super) fn report_load(&mut self, keyspace: &Keyspace, log_bytes: u64, is_fit: bool, now: Moment) {
        self.stored_bytes = self.stored_bytes.max(keyspace.disk().cache_usage().disk_only_bytes);
        self.share.update(Load::of(keyspace, &mut self.hot_values, log_bytes, is_fit), now);
    }

    /// Withdraws the replica from the node's totals.
    pub(super) fn leave(&mut self, now: Moment) {
        self.share.update(Load::default(), now);
    }

    /// Whether a checkpoint would relieve the node's memory, its log or its disk, or is the first.
    pub(super) fn is_checkpoint_due(&self, keyspace: &Keyspace) -> bool {
        let shrunk_bytes = self.stored_bytes.saturating_sub(keyspace.usage().bytes + keyspace.aside_bytes());
        let one_in = if self.upkeep.is_space_scarce() { 16 } else { 4 };
        let has_shrunk = shrunk_bytes > SHRUNK_BYTES_MIN.max(self.stored_bytes / one_in);
        let is_wanted = self.verdict().wants_checkpoint || self.fetches.permits().wants_checkpoint();
        self.files.is_some() && (is_wanted || has_shrunk || keyspace.view().is_none())
    }

    /// Freezes the state at `point`, and queues the job that writes its changes. Returns whether it did.
    pub(super) fn begin_checkpoint(&mut self, keyspace: &mut Keyspace, point: SnapshotPoint) -> bool {
        let Some(files) = self.files.clone() else { return false };
        debug_assert!(!self.is_checkpointing, "one checkpoint is written at a time");
        let Some(checkpoint) = keyspace.disk_mut().begin_checkpoint() else { return false };
        (self.is_checkpointing, self.stored_bytes) = (true, keyspace.usage().bytes + keyspace.aside_bytes());
        self.fetches.permits_mut().checkpoint_begins(keyspace);
        let store = ReplicaStore::of(keyspace).cloned();
        self.tasks.push(Task::Checkpoint { checkpoint: Box::new(checkpoint), point, store, files });
        true
    }

    /// Fetches what is missing without a job. If that leaves nothing missing, pins all that is used and returns the pins.
    pub(super) fn fetch_inline(&mut self, keyspace: &mut Keyspace, mut needs: Needs) -> Option<Vec<Address>> {
        self.fetches.run_inline(keyspace, &mut needs.missing, self.share.verdict());
        needs.missing.is_empty().then(|| self.fetch(keyspace, needs, Waiter::Nobody))
    }

    /// Fetches what is missing, and pins all that is used. Returns the pins.
    pub(super) fn fetch(&mut self, keyspace: &mut Keyspace, mut needs: Needs, waiter: Waiter) -> Vec<Address> {
        // Only the end of a job wakes a waiter.
        if waiter == Waiter::Nobody {
            self.fetches.run_inline(keyspace, &mut needs.missing, self.share.verdict());
        }
        self.fetches.want(&needs.missing, waiter);
        needs.used.iter().for_each(|address| keyspace.disk_mut().pin(*address));
        needs.used
    }

    /// Fetches for the log entry at `index`, and keeps its keys until it is applied.
    pub(super) fn fetch_for_entry(&mut self, keyspace: &mut Keyspace, needs: Needs, index: LogIndex, waiter: Waiter) {
        if !needs.missing.is_empty() && (waiter != Waiter::Nobody || !self.fetches.is_crowded()) {
            let pinned = self.fetch(keyspace, needs, waiter);
            self.pins.keep_until_applied(index, pinned);
        }
    }

    /// Whether a fetch of one of these addresses has just failed.
    pub(super) fn has_failed(&self, needs: &Needs) -> bool {
        needs.missing.iter().any(|need| self.fetches.has_failed(need.address))
    }

    /// Keeps apply from retrying an entry at once, after a read on its fork has failed.
    pub(super) const fn pause_apply(&mut self) {
        self.fetches.pause_apply();
    }

    pub(super) const fn pins(&mut self) -> &mut Pins {
        &mut self.pins
    }

    /// Reads the next pieces of a slot move from disk.
    pub(super) fn read_export(&mut self, keyspace: &Keyspace, position: ExportPosition) {
        self.tasks.push(Task::Export {
            state: Box::new(keyspace.fork()),
            position,
            sizes: (PIECE_BYTES, EXPORT_BYTES),
        });
    }

    pub(super) fn take_exported(&mut self) -> Vec<(ExportPosition, ExportPieces)> {
        std::mem::take(&mut self.exported)
    }

    /// Runs the timers. Call it every 100 ms.
    pub(super) fn tick(&mut self, keyspace: &Keyspace, is_space_scarce: bool, now: Moment) {
        self.fetches.tick(now);
        if keyspace.view().is_some() {
            self.upkeep.tick(keyspace.owned().len(), is_space_scarce, now);
        }
    }

    /// Takes the result of a job. [`Self::apply_results`] must follow.
    pub(super) fn finish(&mut self, done: TierDone) -> Option<TierEvent> {
        if done.owner != self.owner {
            // A panic has discarded its keyspace. The engine accepts no snapshot until it knows that the checkpoint has ended.
            let event = matches!(done.outcome, Outcome::Checkpoint { .. }).then_some(TierEvent::Abandoned);
            self.garbage.add(done);
            return event;
        }
        match done.outcome {
            Outcome::Fetched(fetched, took) => self.pending.push(Pending::Fetched(fetched, took)),
            Outcome::Checkpoint { point, committed, published, usage } => {
                self.pending.push(Pending::Checkpoint(committed));
                usage.into_iter().for_each(|usage| self.upkeep.committed(usage));
                return Some(match published {
                    Ok(replaced) => {
                        self.tasks.push(Task::Remove(replaced));
                        TierEvent::Checkpointed(point, self.upkeep.usage().bytes)
                    }
                    Err(error) => self.classify_failure(error, "a checkpoint").unwrap_or(TierEvent::NotCheckpointed),
                });
            }
            Outcome::Compacted(result, usage) => {
                self.upkeep.compacted(matches!(result, Ok(true)), usage);
                // Compaction also reads, so its I/O errors may be damage.
                return self.classify_failure(result.err().filter(|error| !error.is_damage())?, "compaction");
            }
            Outcome::Scrubbed => self.upkeep.scrubbed(),
            Outcome::Removed(result) => return self.classify_failure(result.err()?, "the removal of a snapshot"),
            Outcome::Due(mut due) => {
                self.expired.found(std::mem::take(&mut due.addresses));
                self.pending.push(Pending::Due(due));
            }
            Outcome::Victims(victims) => self.victims.found(victims),
            Outcome::Exported(position, pieces) => self.exported.push((position, pieces)),
        }
        None
    }

    /// Damage is repaired by a transfer, and a shortage or a missing directory may pass. Any other failed write ends the node.
    fn classify_failure(&self, error: StorageError, work: &str) -> Option<TierEvent> {
        if error.may_pass() {
            tracing::error!(shard = %self.replica.0, "{work} has failed, and will be retried: {error}");
        }
        let is_damage = error.is_damage() && !matches!(error, StorageError::Io { .. });
        (!error.may_pass() && !is_damage).then_some(TierEvent::Failed(error))
    }

    /// Applies the results of jobs to the keyspace.
    pub(super) fn apply_results(&mut self, keyspace: &mut Keyspace, now: Moment) {
        for pending in self.pending.drain(..) {
            match pending {
                Pending::Fetched(fetched, took) => {
                    self.fetches.install(keyspace, (fetched, took), &mut self.parking, now)
                }
                Pending::Checkpoint(Some((hot_values, commit, view))) => {
                    debug_assert!(self.is_checkpointing, "the result is that of this keyspace's checkpoint");
                    self.hot_values = hot_values;
                    keyspace.disk_mut().finish_checkpoint(&commit, view);
                    self.fetches.permits_mut().checkpoint_ended();
                    self.garbage.add(commit);
                    self.is_checkpointing = false;
                }
                Pending::Checkpoint(None) => {
                    keyspace.disk_mut().abort_checkpoint();
                    self.is_checkpointing = false;
                }
                Pending::Due(due) => keyspace.disk_mut().refresh_timers(due),
            }
        }
        if !self.is_checkpointing
            && self.upkeep.take_new_files()
            && let Some(view) = ReplicaStore::of(keyspace).map(ReplicaStore::view)
        {
            keyspace.disk_mut().refresh_view(view);
        }
    }

    /// Ends a turn: drops what the node's memory has no room for, and queues the jobs that may start.
    pub(super) fn work(&mut self, keyspace: &mut Keyspace, apply: ApplyPosition, clock: LogTime, now: Moment) {
        self.fetches.permits_mut().review(keyspace, now);
        keyspace.remember_cold_reads(|| self.share.cold_reads());
        let owed = self.share.owed_bytes();
        if owed > 0 {
            self.share.pay(keyspace.disk_mut().shrink(owed, DROPS_MAX, clock, &mut self.random));
        }
        loop {
            while let Some(batch) = self.fetches.next_batch(keyspace, self.share.verdict(), now) {
                self.tasks.push(Task::Fetch(batch));
            }
            if !self.fetches.claim_permits(keyspace, &mut self.pins, apply, now) {
                break;
            }
        }
        if let Some(most) = self.expired.start() {
            self.tasks.push(Task::FindDue { state: Box::new(keyspace.disk().fork_for_due(clock, most)), clock, most });
        }
        if let Some(wanted) = self.victims.start() {
            let (state, seed) = (Box::new(keyspace.disk().fork_for_victims()), self.random.next());
            self.tasks.push(Task::ChooseVictims { state, wanted, clock, seed });
        }
        if let Some(files) = &self.files {
            self.upkeep.start(keyspace, files, &mut self.random, &mut self.tasks);
        }
        keyspace.take_garbage().into_iter().for_each(|garbage| self.garbage.add(garbage));
    }

    /// Takes the queued jobs.
    pub(super) fn take_jobs(&mut self) -> impl Iterator<Item = TierJob> {
        let (replica, owner) = (self.replica, self.owner);
        self.tasks.drain(..).map(move |task| TierJob { replica, owner, task })
    }

    /// Takes what must be freed on another thread.
    pub(super) fn take_garbage(&mut self) -> Option<Garbage> {
        (!self.garbage.is_empty()).then(|| std::mem::take(&mut self.garbage))
    }
}
