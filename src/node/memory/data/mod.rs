//! Memory accounting against the node's limit ([`OwnLimits::limit_bytes`]), which all its replicas share.
//!
//! With `disk`, that setting is the limit here, and [`Budget`](crate::node::tier::Budget) decides what stays in memory.
//!
//! An engine sees its own changes at once. It adds them to the node's totals after each turn and each `STEP_BYTES`, so that engines
//! cannot each admit the last free megabyte (C7).
//!
//! Only what the node knows exactly and immediately is counted: the footprints of its keyspaces, and the entries that its leaders
//! have proposed but not applied. The process uses more than that (the log window, buffers, copies held by a snapshot), but that figure is
//! too noisy to base decisions on.
//!
//! A shard's leader checks its own node's memory before proposing. Apply never depends on memory
//! (docs/internals/consistency.md: pure apply, R6), so followers accept every entry, whatever their nodes' limits.
//!
//! A command is accepted while usage is within the limit, however much it adds, so one command may exceed it. To keep many concurrent ones
//! from doing so, each leader logs a ceiling with its share of the [`Headroom`] (docs/internals/memory.md).
//!
//! Under an eviction policy, memory is full only when nothing is left to evict. Eviction is driven by applied writes, not by those in
//! flight, which may only replace data. So a node can briefly exceed its limit, and writers wait if the overshoot gets too large.
//!
//! A node overshoots its limit by about one request and its shards' slack. That is up to 200 KiB per shard on a node
//! that is nearly full, and a quarter of the limit otherwise. The exceptions:
//! - A node can overshoot by one request for each node that leads some of its shards.
//! - In each shard, cross-shard transactions may add one more request and 1 MiB, and up to 16 KiB for each that is in
//!   progress.
//! - In each shard, one `XREADGROUP` or `XCLAIM` may add about 120 bytes for each entry that it delivers.
//! - Replies to writes count until the proxy acknowledges them, unless they are transient. They may stay for two
//!   minutes if they are short, belong to a blocking command, or meet an outage.
//! - If clients' writes use the room that a slot move has reserved, a batch that is about to end still arrives. The
//!   others are undone, and wait.
//! - Through a node's own port, each shard may use the memory that was free when a burst of writes began.
//! - While memory is full, writes that do not count as adding data still run, such as `EXPIRE`, `XREADGROUP` (1,000
//!   entries at a time) and scripts that begin by deleting. None of these may add data while a member is critical.

pub mod lowered_limit;
mod settings;
pub mod weight;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use self::settings::Settings;
use self::weight::Weight;
use super::counter::Counter;
use super::ledger::{Ledger, Mark, Purpose};
use super::pools::fork_pool::ForkPool;
use super::pressure::reclaiming::FrozenCopies;
use super::queues::permits::Permits;
use super::queues::prepare_permits::PreparePermits;
use super::queues::replay_turn::TurnQueue;
use super::queues::reservations::{Reservation, Reservations};
use crate::keyspace::LocalSizing;
use crate::net::lock;
use crate::planted::{self, Bug};
use crate::protocol::excess::{GROWTH_WHILE_FULL_BYTES_MAX, VALUE_BYTES_MAX};
use crate::protocol::reports::memory::{CgroupShare, MachineShare, MemoryPlan, MemoryReport, OwnLimits, lower_limit};
use crate::topology::gates::DIVIDED_MACHINES_FROM;
use crate::topology::{Catalog, EvictionPolicy, Level, MemoryRecord, Revision};

/// How far writes may be ahead of eviction, unless the plan allows less. Those in flight have a limit of their own.
const OVERSHOOT_BYTES_MAX: u64 = 32 << 20;
/// A busy node may exceed its limit by 1/N.
const BUSY_OVERSHOOT_ONE_IN: u64 = 8;
/// Under a volatile policy, 1/N of the limit may be in flight however little is evictable. Otherwise pipelines would crawl.
const IN_FLIGHT_ONE_IN: u64 = 64;

/// All shards of a node together may grow by 1/N of its limit without their leaders having foreseen it.
const SLACK_ONE_IN: u64 = 16;
/// The least that one shard may grow in that way. Less would pause ordinary writes, whose records are a little larger than their requests.
const SLACK_BYTES_MIN: u64 = 64 << 10;

/// Ordinary grants total at most 1/N of the limit, because other shards may take the free memory before a slow request uses its grant.
const GRANTS_ONE_IN: u64 = 8;
/// On a full node, nothing may grow once the excess is over both 1/N of the limit and the size of one value.
const EXCESS_ONE_IN: u64 = 4;

/// Search indexes leave 1/N of the limit free, so that they alone make no write fail.
const INDEX_MARGIN_ONE_IN: u64 = 16;
/// What the build of an index may copy. In a container, all builds together get one unit of the plan.
const INDEX_COPY_BYTES_MAX: u64 = 32 << 20;
/// The largest change that an engine keeps to itself.
const STEP_BYTES: u64 = 64 << 10;

/// A node's memory accounting, as one engine sees it. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct NodeMemory(Arc<OfEngine>);

#[derive(Debug, Default)]
struct OfEngine {
    node: Arc<OfNode>,
    /// Changes that are not in the node's totals yet, in two's complement.
    data_change: Counter,
    in_flight_change: Counter,
}

#[derive(Debug, Default)]
struct OfNode {
    settings: Mutex<Settings>,
    /// The effective limit and the policy, for reading without the lock.
    limit_bytes: AtomicU64,
    resident_limit_bytes: AtomicU64,
    overshoot_bytes: AtomicU64,
    has_disk: AtomicBool,
    evicts: AtomicBool,
    /// Whether some keys are never evicted, because of a volatile policy or `evict`.
    spares_keys: AtomicBool,
    /// The sum over all engines.
    weight: Mutex<Weight>,
    /// What eviction could free, roughly.
    evictable_bytes: AtomicU64,
    /// The size of the keyspaces when nothing was evictable. Zero while something is.
    pinned_bytes: AtomicU64,
    /// The base for measuring overshoot: the limit, or the lowest usage reached since the limit was lowered, so that writes continue
    /// meanwhile.
    baseline_bytes: AtomicU64,
    evicted_keys: AtomicU64,
    expired_keys: AtomicU64,
    data_bytes: AtomicU64,
    /// The part of that in search indexes.
    index_bytes: AtomicU64,
    in_flight_bytes: AtomicU64,
    replicas: AtomicU64,
    reservations: Arc<Reservations>,
    fork_pool: ForkPool,
    permits: Permits,
    prepare_permits: PreparePermits,
    frozen_copies: FrozenCopies,
    replay_turns: TurnQueue,
}

/// What a node with a memory limit can still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    /// The distance of its data from the limit, which is negative above it. While keys can be evicted, it is how far writes may be ahead.
    pub room_bytes: i64,
    /// How much one shard may grow beyond the size of the writes in its log.
    pub slack_bytes: u64,
    /// Whether keys can be evicted, so that writes must wait instead of being rejected.
    pub is_evicting: bool,
    pub is_full: bool,
    /// What one request may add without a reservation.
    pub grant_bytes: u64,
}

impl Headroom {
    /// That of a shard with a critical member, whatever the limit on data is.
    pub const CRITICAL: Self =
        Self { room_bytes: 0, slack_bytes: SLACK_BYTES_MIN, is_evicting: false, is_full: true, grant_bytes: 0 };
}

/// Counts a replica among those that share a node's headroom, until it is dropped.
#[derive(Debug)]
pub struct Tenant(Arc<OfNode>);

impl Drop for Tenant {
    fn drop(&mut self) {
        self.0.replicas.fetch_sub(1, Relaxed);
    }
}

impl NodeMemory {
    /// Starts with no usage. A `limit_bytes` of zero means no limit.
    pub fn new(limit_bytes: u64) -> Self {
        let memory = Self::default();
        memory.limit(limit_bytes);
        memory
    }

    /// The same node's memory, for another engine.
    pub fn for_engine(&self) -> Self {
        Self(Arc::new(OfEngine { node: Arc::clone(&self.0.node), ..OfEngine::default() }))
    }

    /// Sets the node's own limit. Zero means no limit.
    pub fn limit(&self, limit_bytes: u64) {
        self.change(|settings| std::mem::replace(&mut settings.own_limit_bytes, limit_bytes) != limit_bytes);
    }

    /// Sets the node's share of its cgroup. Returns whether it changed.
    pub fn share_cgroup(&self, share: Option<CgroupShare>) -> bool {
        self.change(|settings| std::mem::replace(&mut settings.cgroup, share) != share)
    }

    /// Sets the node's share of its machine's memory. Zero means that it is unknown.
    pub fn share_machine(&self, bytes: u64) {
        self.divide_machine(bytes, bytes);
    }

    /// The same, with a smaller share from the feature level at which the nodes of a host divide their machine.
    pub fn divide_machine(&self, bytes: u64, divided_bytes: u64) {
        self.change(|settings| {
            (settings.machine_bytes, settings.divided_machine_bytes) = (bytes, divided_bytes);
            true
        });
    }

    /// Sets the catalog's limit and policy, unless those of a newer revision are set. Returns whether they or their effect changed.
    pub fn follow(&self, catalog: &Catalog) -> bool {
        let divides = catalog.level >= DIVIDED_MACHINES_FROM;
        self.change(|settings| divides && !std::mem::replace(&mut settings.divides_machine, true));
        self.adopt(catalog.memory, catalog.revision, catalog.pauses_eviction())
    }

    #[cfg(test)]
    pub fn configure(&self, record: MemoryRecord, revision: Revision) -> bool {
        let is_eviction_paused = false;
        self.adopt(record, revision, is_eviction_paused)
    }

    fn adopt(&self, record: MemoryRecord, revision: Revision, is_eviction_paused: bool) -> bool {
        self.change(|settings| {
            if revision < settings.revision {
                return false;
            }
            let before = (settings.cluster.config, settings.evicts());
            *settings = Settings { cluster: record, revision, is_eviction_paused, ..*settings };
            before != (record.config, settings.evicts())
        })
    }

    /// Lowers a cache's limit, or restores it.
    pub fn lower_limit(&self, bytes: Option<u64>) {
        let bytes = bytes.unwrap_or(0);
        self.change(|settings| std::mem::replace(&mut settings.lowered_limit_bytes, bytes) != bytes);
    }

    /// Changes how much of a cache's limit is kept free for arriving replicas.
    pub(super) fn set_aside(&self, change: i64) {
        self.change(|settings| {
            settings.set_aside_bytes = settings.set_aside_bytes.saturating_add_signed(change);
            true
        });
    }

    /// Whether a replica is arriving, or a cache is evicting keys for one.
    pub fn awaits_snapshot(&self) -> bool {
        self.held_bytes(Purpose::Snapshot) > 0 || lock(&self.0.node.settings).set_aside_bytes > 0
    }

    /// What a cache has for its data and for further arriving replicas. Zero without a limit.
    pub(super) fn divisible_bytes(&self) -> u64 {
        let settings = lock(&self.0.node.settings);
        settings.divisible_bytes().saturating_sub(settings.set_aside_bytes)
    }

    /// Adds this much to each key's footprint in the replicas that follow. It is for the simulation.
    pub fn pad_footprints(&self, bytes: u64) {
        lock(&self.0.node.settings).padding_bytes = bytes;
    }

    /// How the node's keyspaces count their data.
    pub fn sizing(&self) -> LocalSizing {
        let settings = lock(&self.0.node.settings);
        let (padding_bytes, spared) = (settings.padding_bytes, settings.cluster.config.spared());
        LocalSizing { level: Level::OLDEST, padding_bytes, frozen_copies: self.frozen_copies().counter(), spared }
    }

    /// `edit` returns whether it changed anything.
    fn change(&self, edit: impl FnOnce(&mut Settings) -> bool) -> bool {
        let (node, mut settings) = (&self.0.node, lock(&self.0.node.settings));
        let changes = edit(&mut settings);
        if changes {
            let config = settings.cluster.config;
            let resident = settings.own_limits().limit_bytes(config.limit_bytes);
            let limit = settings.limit_bytes();
            node.resident_limit_bytes.store(resident, Relaxed);
            let overshoot = settings.plan().map_or(u64::MAX, MemoryPlan::overshoot_bytes);
            node.overshoot_bytes.store(overshoot.min(OVERSHOOT_BYTES_MAX), Relaxed);
            node.fork_pool.follow_limit(resident, settings.plan());
            self.ledger().follow(settings.plan());
            node.has_disk.store(config.disk_bytes > 0, Relaxed);
            node.baseline_bytes.store(limit.max(self.data_bytes()), Relaxed);
            node.limit_bytes.store(limit, Relaxed);
            node.evicts.store(settings.evicts(), Relaxed);
            node.spares_keys.store(!config.evicts_all_keys(), Relaxed);
        }
        changes
    }

    pub fn own_limits(&self) -> OwnLimits {
        lock(&self.0.node.settings).own_limits()
    }

    /// `None` without a container.
    pub fn plan(&self) -> Option<MemoryPlan> {
        lock(&self.0.node.settings).plan()
    }

    pub fn policy(&self) -> EvictionPolicy {
        lock(&self.0.node.settings).cluster.config.policy
    }

    /// Whether the policy evicts keys, and is not paused.
    pub fn evicts(&self) -> bool {
        self.0.node.evicts.load(Relaxed)
    }

    /// Whether the policy evicts any key.
    pub fn is_cache(&self) -> bool {
        self.evicts() && !self.0.node.spares_keys.load(Relaxed)
    }

    /// The memory status that the node reports.
    pub fn report(&self) -> MemoryReport {
        let settings = *lock(&self.0.node.settings);
        let MemoryRecord { config, changed, .. } = settings.cluster;
        let OwnLimits { set_bytes: own_limit_bytes, cgroup, machine } = settings.own_limits();
        let limiting_machine = machine.filter(|_| own_limit_bytes == 0);
        let evicted_keys = self.0.node.evicted_keys.load(Relaxed);
        MemoryReport {
            used_bytes: self.used_bytes(),
            process: None,
            own_limit_bytes,
            cgroup: cgroup.filter(|_| own_limit_bytes == 0),
            cache_limit_bytes: limiting_machine.map_or(0, MachineShare::cache_limit_bytes),
            container_bytes: cgroup.map_or(0, CgroupShare::bytes),
            machine_bytes: 0,
            config,
            changed,
            evicted_keys,
            expired_keys: self.0.node.expired_keys.load(Relaxed),
            store: None,
        }
    }

    /// Counts keys that expired in a shard that this node leads.
    pub fn count_expired(&self, keys: u64) {
        self.0.node.expired_keys.fetch_add(keys, Relaxed);
    }

    /// Counts keys evicted by a leader on this node.
    pub fn count_evicted(&self, keys: u64) {
        self.0.node.evicted_keys.fetch_add(keys, Relaxed);
    }

    /// The sum of the engines' weights.
    pub fn weight(&self) -> Weight {
        *lock(&self.0.node.weight)
    }

    /// Replaces an engine's weight, and returns the new sum. Writers do not wait for excess that cannot be freed for now.
    pub fn reweigh(&self, before: &Weight, after: &Weight) -> Weight {
        let (node, mut total) = (&self.0.node, lock(&self.0.node.weight));
        total.replace(before, after);
        node.evictable_bytes.store(total.evictable_bytes, Relaxed);
        node.pinned_bytes.store(if total.evictable_bytes == 0 { total.data_bytes } else { 0 }, Relaxed);
        let reached = node.baseline_bytes.load(Relaxed).min(self.data_bytes());
        let stuck_bytes = total.starting_bytes + total.stalled_bytes;
        node.baseline_bytes.store(reached.max(self.limit_bytes().saturating_add(stuck_bytes)), Relaxed);
        *total
    }

    /// Whether a write that adds data must wait for eviction, or for in-flight writes to show what remains evictable.
    pub fn is_eviction_behind(&self) -> bool {
        if self.limit_bytes() == 0 || !self.evicts() || self.is_full() {
            return false;
        }
        let node = &self.0.node;
        let above = |bytes: u64| bytes.saturating_sub(node.baseline_bytes.load(Relaxed));
        // Keys written without an expiry, or to a spared database, cannot be evicted later.
        let risked = node.evictable_bytes.load(Relaxed).max(self.limit_bytes() / IN_FLIGHT_ONE_IN);
        above(self.data_bytes()) > node.overshoot_bytes.load(Relaxed)
            || (node.spares_keys.load(Relaxed) && above(self.used_bytes()) > risked)
    }

    /// The effective limit on data, or zero if there is none.
    pub fn limit_bytes(&self) -> u64 {
        self.0.node.limit_bytes.load(Relaxed)
    }

    /// The limit on what is in memory, or zero if there is none.
    pub fn resident_limit_bytes(&self) -> u64 {
        self.0.node.resident_limit_bytes.load(Relaxed)
    }

    /// Whether data beyond that is kept on disk.
    pub fn has_disk(&self) -> bool {
        self.0.node.has_disk.load(Relaxed)
    }

    fn data_bytes(&self) -> u64 {
        self.0.node.data_bytes.load(Relaxed).wrapping_add(self.0.data_change.get())
    }

    /// The usage that counts against the limit: data and in-flight entries.
    pub fn used_bytes(&self) -> u64 {
        self.data_bytes() + self.in_flight_bytes()
    }

    /// How much the policy could evict.
    pub fn evictable_bytes(&self) -> u64 {
        if self.evicts() { self.0.node.evictable_bytes.load(Relaxed) } else { 0 }
    }

    pub fn in_flight_bytes(&self) -> u64 {
        self.0.node.in_flight_bytes.load(Relaxed).wrapping_add(self.0.in_flight_change.get())
    }

    /// Whether usage exceeds the limit and eviction cannot help.
    pub fn is_full(&self) -> bool {
        let limit = self.limit_bytes();
        limit > 0 && self.kept_bytes() > limit
    }

    /// How much may be added until it is full.
    pub fn room_bytes(&self) -> u64 {
        let room =
            if self.limit_bytes() == 0 { u64::MAX } else { self.limit_bytes().saturating_sub(self.kept_bytes()) };
        if self.has_disk() { room.min(self.resident_limit_bytes()) } else { room }
    }

    pub fn add_tenant(&self) -> Tenant {
        self.0.node.replicas.fetch_add(1, Relaxed);
        Tenant(Arc::clone(&self.0.node))
    }

    /// `None` if there is no limit.
    pub fn headroom(&self) -> Option<Headroom> {
        let limit = self.limit_bytes();
        if limit == 0 {
            return None;
        }
        let is_full = self.is_full();
        let is_evicting = self.evicts() && !is_full;
        let room_bytes = limit.cast_signed().saturating_sub(self.data_bytes().cast_signed());
        let overshoot_bytes = self.0.node.overshoot_bytes.load(Relaxed).cast_signed();
        let room_bytes = if is_evicting { room_bytes.max(0) + overshoot_bytes } else { room_bytes };
        let free_bytes = self.free_bytes(room_bytes);
        let replicas = self.0.node.replicas.load(Relaxed).max(1);
        let share = |bytes: u64| (bytes / replicas).max(SLACK_BYTES_MIN);
        let smaller_limit = lower_limit(limit, self.resident_limit_bytes());
        let slack_bytes = share(free_bytes.min(smaller_limit / SLACK_ONE_IN));
        let grant_bytes = if is_full {
            self.grant_while_full()
        } else {
            share(free_bytes.saturating_sub(self.held_bytes(Purpose::Grant)).min(smaller_limit / GRANTS_ONE_IN))
        };
        Some(Headroom { room_bytes, slack_bytes, is_evicting, is_full, grant_bytes })
    }

    /// The part of the room that can be filled at once. With `disk`, new data is in memory until a checkpoint has stored it.
    fn free_bytes(&self, room_bytes: i64) -> u64 {
        let room_bytes = u64::try_from(room_bytes).unwrap_or(0);
        room_bytes.min(lower_limit(self.limit_bytes(), self.resident_limit_bytes()))
    }

    /// Workers need a little memory to drain a queue, but growth on a full node must end (M8).
    fn grant_while_full(&self) -> u64 {
        let limit = self.limit_bytes();
        let is_far_above =
            self.data_bytes().saturating_sub(limit) > (limit / EXCESS_ONE_IN).max(VALUE_BYTES_MAX.into());
        if is_far_above && !planted::is(Bug::FullGrantKept) { 0 } else { GROWTH_WHILE_FULL_BYTES_MAX }
    }

    pub(super) fn reserve(&self, bytes: u64) -> Reservation {
        self.0.node.reservations.request(self.ledger(), bytes)
    }

    pub(super) fn grants(&self, reservation: &Reservation) -> bool {
        reservation.is_granted(|| self.headroom().map_or(u64::MAX, |it| self.free_bytes(it.room_bytes)))
    }

    pub fn fork_pool(&self) -> &ForkPool {
        &self.0.node.fork_pool
    }

    pub fn permits(&self) -> &Permits {
        &self.0.node.permits
    }

    pub fn prepare_permits(&self) -> &PreparePermits {
        &self.0.node.prepare_permits
    }

    pub fn frozen_copies(&self) -> &FrozenCopies {
        &self.0.node.frozen_copies
    }

    pub(super) fn ledger(&self) -> &Ledger {
        self.0.node.permits.ledger()
    }

    pub fn held_bytes(&self, purpose: Purpose) -> u64 {
        self.ledger().held_bytes(purpose)
    }

    /// Whether the node is short right now. Its offer reports that only from the next tick.
    pub fn is_short(&self) -> bool {
        self.ledger().is_above(Mark::Short)
    }

    /// Has the gauge show that no memory is free, although the node is not short yet.
    #[cfg(test)]
    pub fn use_up(&self) {
        self.ledger().record(self.plan().expect("it has a container").tight_bytes(), Default::default());
    }

    pub(super) fn replay_turns(&self) -> &TurnQueue {
        &self.0.node.replay_turns
    }

    #[cfg(test)]
    pub fn become_short(&self) {
        self.ledger().record(self.plan().expect("it has a container").tight_bytes() + 1, Default::default());
    }

    /// How far the data is below the most that leaders would admit. `None` without a limit.
    pub fn admissible_bytes(&self) -> Option<u64> {
        let limit = self.limit_bytes();
        (limit > 0).then(|| (limit + limit / BUSY_OVERSHOOT_ONE_IN).saturating_sub(self.used_bytes()))
    }

    /// What cannot be evicted.
    fn kept_bytes(&self) -> u64 {
        if self.evicts() { self.0.node.pinned_bytes.load(Relaxed) } else { self.used_bytes() }
    }

    /// Records that a keyspace's size changed from `before` to `after`.
    pub fn account(&self, before: u64, after: u64) {
        self.count(&self.0.data_change, after.wrapping_sub(before));
    }

    /// Records how much of what was [accounted](Self::account) is in search indexes.
    pub fn account_indexes(&self, before: u64, after: u64) {
        self.0.node.index_bytes.fetch_add(after.wrapping_sub(before), Relaxed);
    }

    /// By how much one build may grow an index. All replicas may build at once, and no build makes the node short.
    pub fn index_room_bytes(&self) -> u64 {
        let free_bytes = self.ledger().free_bytes(Purpose::Index, Mark::Reclaiming).max(0).cast_unsigned();
        self.index_room_below_limit().min(free_bytes) / self.0.node.replicas.load(Relaxed).max(1)
    }

    /// Keys are evicted for indexes until those hold half of the limit.
    fn index_room_below_limit(&self) -> u64 {
        let limit = self.limit_bytes();
        if limit == 0 {
            return u64::MAX;
        }
        let usable_bytes = limit - limit / INDEX_MARGIN_ONE_IN;
        let free_bytes = usable_bytes.saturating_sub(self.used_bytes());
        let freeable_bytes = if self.is_eviction_behind() {
            0
        } else {
            (usable_bytes + self.evictable_bytes()).saturating_sub(self.used_bytes())
        };
        let below_half_bytes = (limit / 2).saturating_sub(self.0.node.index_bytes.load(Relaxed));
        free_bytes.max(freeable_bytes.min(below_half_bytes))
    }

    pub fn index_copy_bytes(&self) -> usize {
        let all_bytes = self.plan().map_or(u64::MAX, MemoryPlan::unit_bytes);
        (all_bytes / self.0.node.replicas.load(Relaxed).max(1)).min(INDEX_COPY_BYTES_MAX) as usize
    }

    #[inline]
    fn count(&self, change: &Counter, bytes: u64) {
        if change.add(bytes).cast_signed() >= STEP_BYTES.cast_signed() && !planted::is(Bug::MemoryCountedLate) {
            self.publish();
        }
    }

    /// Adds this engine's changes to the node's totals.
    pub fn publish(&self) {
        let OfEngine { node, data_change, in_flight_change, .. } = &*self.0;
        for (change, total) in [(data_change, &node.data_bytes), (in_flight_change, &node.in_flight_bytes)] {
            if change.get() != 0 {
                total.fetch_add(change.get(), Relaxed);
                change.set(0);
            }
        }
    }

    /// Counts an entry as used until the returned guard is dropped.
    pub fn carry(&self, bytes: usize) -> InFlight {
        let bytes = bytes as u64;
        self.count(&self.0.in_flight_change, bytes);
        InFlight { memory: self.clone(), bytes }
    }
}

/// A guard that counts a proposed but unapplied entry as used memory.
#[derive(Debug)]
pub struct InFlight {
    memory: NodeMemory,
    bytes: u64,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.memory.0.in_flight_change.add(self.bytes.wrapping_neg());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::memory::request_adds;
    use crate::protocol::internal::request_kind::WriteKind;
    use crate::protocol::internal::transaction;

    #[test]
    fn data_and_what_is_on_its_way_to_become_data_count_until_they_are_gone() {
        let memory = NodeMemory::new(100);
        memory.account(0, 60);
        assert!(!memory.is_full());
        let (one, other) = (memory.carry(30), memory.carry(11));
        assert_eq!((memory.used_bytes(), memory.is_full()), (101, true));
        drop(one);
        memory.account(60, 89);
        assert_eq!((memory.used_bytes(), memory.is_full()), (100, false), "the limit itself may be used");
        drop(other);
        memory.account(89, 0);
        assert_eq!(memory.used_bytes(), 0);
    }

    #[test]
    fn writers_wait_when_they_outrun_eviction_but_not_for_a_lowered_limit_or_a_stalled_shard() {
        let (memory, far) = (NodeMemory::new(0), 10 * OVERSHOOT_BYTES_MAX);
        let mut record = MemoryRecord::default();
        (record.config.limit_bytes, record.config.policy) = (100, EvictionPolicy::AllkeysLru);
        memory.account(0, far);
        memory.configure(record, Revision(1));
        for (held, stuck, waits) in
            [(far, 0, false), (2 * far, 0, true), (50, 0, false), (far, 0, true), (far, far, false)]
        {
            memory.account(memory.used_bytes(), held);
            let weight = Weight { data_bytes: held, evictable_bytes: held, stalled_bytes: stuck, ..Weight::default() };
            memory.reweigh(&memory.weight(), &weight);
            assert_eq!((memory.is_eviction_behind(), memory.is_full()), (waits, false), "{held} {stuck}");
        }
    }

    #[test]
    fn c7_engines_cannot_each_admit_the_last_free_megabyte() {
        let node = NodeMemory::new(1 << 20);
        let mut admitted = Vec::new();
        for engine in (0..16).map(|_| node.for_engine()) {
            while !engine.is_full() {
                admitted.push(engine.carry(1024));
            }
        }
        assert!(admitted.len() as u64 * 1024 <= (1 << 20) + 16 * STEP_BYTES, "{} KiB", admitted.len());
    }

    #[test]
    fn an_engine_with_an_older_catalog_does_not_undo_a_setting() {
        let (memory, mut newer) = (NodeMemory::new(0), MemoryRecord::default());
        newer.config.limit_bytes = 100;
        assert!(memory.configure(newer, Revision(2)));
        assert!(!memory.for_engine().configure(MemoryRecord::default(), Revision(1)));
        assert_eq!(memory.limit_bytes(), 100);
    }

    #[test]
    fn a_cache_on_a_plain_machine_gets_a_limit() {
        let memory = NodeMemory::new(0);
        memory.share_machine(1600 << 20);
        let mut cache = MemoryRecord::default();
        cache.config.policy = EvictionPolicy::AllkeysLru;
        for (revision, (record, limit_bytes)) in (1..).zip([(cache, 1024 << 20), (MemoryRecord::default(), 0)]) {
            assert!(memory.configure(record, Revision(revision)));
            assert_eq!([memory.limit_bytes(), memory.report().limit_bytes()], [limit_bytes; 2]);
            assert_eq!(memory.report().cgroup, None);
        }
    }

    #[test]
    fn the_nodes_of_a_host_divide_its_machine_once_the_feature_level_allows() {
        let text = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let file = crate::topology::ShardsConfig::parse(text, "f").unwrap();
        let mut catalog = Catalog::found(crate::topology::ClusterId(1), 0, &file, &Default::default());
        let memory = NodeMemory::new(0);
        memory.divide_machine(900 << 20, 300 << 20);
        for (level, mib) in [(Level::OLDEST, 900), (Level::NEWEST, 300)] {
            catalog.level = level;
            memory.follow(&catalog);
            assert_eq!(memory.plan().map(MemoryPlan::container_bytes), Some(mib << 20));
        }
    }

    #[test]
    fn an_index_grows_only_into_free_memory_even_without_a_limit() {
        let memory = NodeMemory::new(0);
        memory.share_machine(1000 << 20);
        let rooms = [700, 900].map(|used_mib| {
            memory.ledger().record(used_mib << 20, Default::default());
            memory.index_room_bytes() >> 20
        });
        assert_eq!(rooms, [105, 0]);
    }

    #[test]
    fn a_cache_is_full_instead_of_evicting_until_its_catalog_is_raised() {
        let text = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n\
                    [memory]\nlimit = '1mb'\npolicy = 'allkeys-lru'\n";
        let file = crate::topology::ShardsConfig::parse(text, "f").unwrap();
        let mut catalog = Catalog::found(crate::topology::ClusterId(1), 0, &file, &Default::default());
        let memory = NodeMemory::new(0);
        memory.account(0, 2 << 20);
        for (level, evicts) in [(Level(7), false), (Level::OLDEST, true)] {
            catalog.apply(&crate::topology::CatalogCommand::Raise { level, version: 1 });
            assert!(memory.follow(&catalog));
            assert_eq!([memory.evicts(), memory.is_cache(), !memory.is_full()], [evicts; 3], "level {level}");
            assert_eq!(memory.report().config.policy, EvictionPolicy::AllkeysLru);
        }
    }

    #[test]
    fn without_a_limit_it_is_never_full() {
        let memory = NodeMemory::new(0);
        memory.account(0, u64::MAX / 2);
        assert!(!memory.is_full());
        memory.limit(1);
        assert!(memory.is_full());
    }

    #[test]
    fn commands_that_may_add_are_known_by_their_flag() {
        let mut spans = Vec::new();
        for (request, expected) in [
            (&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n"[..], true),
            (b"*3\r\n$6\r\nappend\r\n$1\r\nk\r\n$1\r\nv\r\n", true),
            (b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n", false),
            (b"*3\r\n$6\r\nEXPIRE\r\n$1\r\nk\r\n$1\r\n1\r\n", false),
            (b"*1\r\n$8\r\nFLUSHALL\r\n", false),
            (b"*1\r\n$7\r\nUNKNOWN\r\n", false),
            (b"*1\r\n$3\r\nSE", false),
        ] {
            let adds = request_adds(&WriteKind::Command(None), request, &mut spans);
            assert_eq!(adds, expected, "{}", request.escape_ascii());
            let queued = [b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", request].concat();
            let mut body = Vec::new();
            transaction::put(&mut body, std::iter::empty(), &queued);
            let adds = request_adds(&WriteKind::Transaction(None), &body, &mut spans);
            assert_eq!(adds, expected, "{}", queued.escape_ascii());
        }
    }

    #[test]
    fn m8_the_grant_is_a_share_of_what_is_free_and_ends_far_above_the_limit() {
        let memory = NodeMemory::new(400 << 20);
        let _tenants = [(); 4].map(|()| memory.add_tenant());
        let _reservation = memory.reserve(100 << 20);
        for (used_mib, grant_bytes) in [(100, 25 << 19), (280, 5 << 20), (350, 64 << 10), (500, 64 << 10), (501, 0)] {
            memory.account(memory.used_bytes(), used_mib << 20);
            assert_eq!(memory.headroom().unwrap().grant_bytes, grant_bytes, "{used_mib}");
        }
    }
}
