//! The supervisor makes the decisions that concern a whole node, without sockets, files or clocks: which peers it needs, whether its clock
//! and its disk are fit for leading, how many snapshots it writes at once, and which shards evict keys. It also runs the catalog's engine,
//! so that the control plane can use that directly.
//!
//! It never waits for a data engine. It reads their [reports](Views), and posts its decisions as events.

mod backups;
mod clocks;
mod disks;
mod eviction;
mod health;
mod indexes;
mod load;
mod peers;
mod syncs;
mod usage;
mod views;

use std::collections::VecDeque;
use std::sync::Arc;

pub use self::clocks::Clocks;
pub use self::disks::Disks;
pub use self::health::{Health, Readings};
pub use self::load::{CpuReading, Load, ShardLoad};

pub use self::views::{EngineView, Views};
use super::engine::{Conditions, Engine, Resources};
use super::replica::Replica;
use super::workers::{ConnectionId, Engines, Event, LinkState, NOTE_BYTES, Note, Scope, Worker};
use crate::net::Moment;
use crate::node::actions::{Job, NodeAction};
use crate::node::limits::disk_room::Room;
use crate::node::memory::process::MemoryReading;
use crate::node::memory::{NodeMemory, Offers};
use crate::node::options::EngineOptions;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::Kind;
use crate::random::Random;
use crate::topology::{Catalog, Level, LogTime, NodeName, ReplicaId, Revision, ShardId};

/// Ticks between two checks of the free disk space.
pub const DISK_LOOK_TICKS: u64 = 4;
/// Ticks between two reports of the free space to peers, and between two snapshots that are written to reclaim space.
const DISK_TELL_TICKS: u64 = 40;
/// A snapshot is written to reclaim space only if it frees this much.
const WORTH_BYTES: u64 = 4 << 20;
/// One snapshot is written at a time for each this many threads.
const THREADS_PER_SNAPSHOT: usize = 4;

/// What the supervisor leaves to the shell.
pub enum Duty {
    /// Handle a frame from this connection.
    Frame(ConnectionId, Kind, Vec<u8>),
    /// Forget this connection.
    Closed(ConnectionId),
    Action(Box<NodeAction>),
}

pub struct Supervisor {
    node: NodeName,
    options: EngineOptions,
    engines: Engines,
    resources: Resources,
    catalog: CatalogEngine,
    views: Views,
    load: Load,
    notes: VecDeque<Note>,
    has_new_status: bool,
    stops: bool,
    ticks: u64,
    peers: peers::Peers,
    clocks: Clocks,
    disks: Disks,
    offers: Offers,
    health: Health,
    eviction: eviction::EvictionRounds,
    backups: backups::BackupReports,
    indexes: indexes::WantedIndexes,
}

struct CatalogEngine {
    worker: Worker,
    /// The revisions that the data engines have been sent, and that the shell has taken.
    shared: Revision,
    taken: Revision,
}

impl Supervisor {
    /// Returns it with the workers of the data engines, for the caller to run. `seed` seeds the random bits of entries.
    pub fn new(node: NodeName, options: EngineOptions, data_engines: usize, seed: u64) -> (Self, Vec<Worker>) {
        let (engines, resources, mut random) =
            (Engines::new(data_engines), Resources::new(&options), Random::new(seed));
        let mut worker =
            |index| Worker::new(index, Engine::new(node.clone(), options, &resources, random.next()), engines.clone());
        let catalog = CatalogEngine { worker: worker(Engines::CATALOG), shared: Revision(0), taken: Revision(0) };
        let workers = (1..=data_engines).map(worker).collect();
        let supervisor = Self {
            node,
            options,
            views: Views::new(engines.count()),
            load: Load::new(options.threads, engines.count()),
            engines,
            resources,
            catalog,
            notes: VecDeque::new(),
            has_new_status: false,
            stops: false,
            indexes: indexes::WantedIndexes::default(),
            ticks: 0,
            peers: peers::Peers::default(),
            clocks: Clocks::default(),
            disks: Disks::default(),
            offers: Offers::default(),
            health: Health::default(),
            eviction: eviction::EvictionRounds::default(),
            backups: backups::BackupReports::default(),
        };
        (supervisor, workers)
    }

    pub const fn node(&self) -> &NodeName {
        &self.node
    }

    pub const fn options(&self) -> &EngineOptions {
        &self.options
    }

    pub const fn engines(&self) -> &Engines {
        &self.engines
    }

    pub const fn resources(&self) -> &Resources {
        &self.resources
    }

    pub const fn memory(&self) -> &NodeMemory {
        &self.resources.memory
    }

    pub const fn views(&self) -> &Views {
        &self.views
    }

    pub const fn load(&self) -> &Load {
        &self.load
    }

    /// Updates the load from the engines' last reports, if that is due.
    pub fn sample_load(&mut self, reading: CpuReading, now: Moment) {
        let reports = self.views.all().iter().map(|view| &view.report);
        let totals = reports.map(|it| (it.busy, it.summary.replicas.iter().map(|it| (it.status.shard, it.work_us))));
        self.load.sample(totals, reading, now);
    }

    pub const fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    pub const fn disks(&self) -> &Disks {
        &self.disks
    }

    pub const fn offers(&self) -> &Offers {
        &self.offers
    }

    pub const fn health(&self) -> &Health {
        &self.health
    }

    pub const fn health_mut(&mut self) -> &mut Health {
        &mut self.health
    }

    pub const fn catalog_engine(&self) -> &Engine {
        self.catalog.worker.engine()
    }

    /// The catalog's engine and its connections. What this causes takes effect in the next [`Self::run_catalog`].
    pub fn catalog_scope(&mut self, now: Moment, wall: LogTime) -> Scope<'_> {
        self.engines.inbox(Engines::CATALOG).wake();
        self.catalog.worker.scope(now, wall)
    }

    pub fn catalog_replica(&self) -> Option<&Replica> {
        self.catalog_engine().replica(ShardId::CATALOG)
    }

    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog_engine().catalog()
    }

    /// The revision of that catalog, or zero if there is none.
    pub fn revision(&self) -> Revision {
        self.catalog_engine().revision()
    }

    /// The cluster's feature level, as adopted by this node. It limits what the node logs and sends.
    pub const fn level(&self) -> Level {
        self.catalog_engine().level()
    }

    /// Runs a turn of the catalog's engine, if it has work. Returns its jobs.
    pub fn run_catalog(&mut self, clock: impl Fn() -> (Moment, LogTime)) -> impl Iterator<Item = Job> {
        if self.engines.inbox(Engines::CATALOG).has_mail() {
            self.catalog.worker.turn(&clock);
            self.catalog.worker.read_ahead(clock);
            self.share_catalog();
        }
        self.catalog.worker.take_jobs()
    }

    /// Adopts a catalog if it is newer than the current one.
    pub fn adopt_catalog(&mut self, catalog: Arc<Catalog>) {
        self.catalog_engine_mut().adopt_catalog(catalog);
        self.share_catalog();
    }

    /// Takes the catalog if it has a new revision, which the shell must store and announce. All engines have been sent it (C2).
    pub fn take_new_catalog(&mut self) -> Option<Arc<Catalog>> {
        let revision = self.revision();
        (std::mem::replace(&mut self.catalog.taken, revision) < revision).then(|| self.catalog().cloned())?
    }

    fn share_catalog(&mut self) {
        if !planted::is(Bug::CatalogAnnouncedFirst) {
            self.post_catalog();
        }
    }

    fn post_catalog(&mut self) {
        let Some(catalog) = self.catalog().filter(|it| it.revision > self.catalog.shared).cloned() else { return };
        self.catalog.shared = catalog.revision;
        self.peers.follow(&catalog, &self.node);
        let homes = Arc::clone(self.catalog_engine().homes());
        self.post_to_data_engines(move |it| it.engine.share_catalog(catalog, homes));
    }

    /// Raises the feature level for logging and sending. It must be durable, and links to older peers must be closed (C2).
    pub fn adopt_level(&mut self, level: Level) {
        self.catalog_engine_mut().adopt_level(level);
        self.post_to_data_engines(move |it| it.engine.adopt_level(level));
    }

    fn catalog_engine_mut(&mut self) -> &mut Engine {
        self.engines.inbox(Engines::CATALOG).wake();
        self.catalog.worker.engine_mut()
    }

    fn post_to_data_engines(&self, call: impl FnOnce(Scope<'_>) + Clone + Send + 'static) {
        (Engines::CATALOG + 1..self.engines.count()).for_each(|engine| self.engines.post_to(engine, call.clone()));
    }

    /// Adds a replica to its shard's engine. Its state machine and its Raft group must be at the same index.
    pub fn add_replica(&mut self, replica: Replica) {
        let shard = replica.shard();
        self.views.of(self.engines.index_of(shard)).replicas.insert(shard, replica.id());
        if shard == ShardId::CATALOG {
            self.catalog_engine_mut().add_replica(replica);
            self.share_catalog();
        } else {
            self.engines.post(shard, move |it| it.engine.add_replica(replica));
        }
    }

    /// Removes a replica. It stays listed until [`NodeAction::LogForgotten`].
    pub fn remove_replica(&self, shard: ShardId, id: ReplicaId) {
        self.engines.post(shard, move |it| it.engine.remove_replica((shard, id), it.now, it.wall, it.answers));
    }

    /// The ID of a shard's replica on this node.
    pub fn replica_id(&self, shard: ShardId) -> Option<ReplicaId> {
        self.views.all()[self.engines.index_of(shard)].replicas.get(&shard).copied()
    }

    /// All replicas on this node.
    pub fn replica_ids(&self) -> impl Iterator<Item = (ShardId, ReplicaId)> {
        self.views.all().iter().flat_map(|view| view.replicas.iter().map(|(shard, id)| (*shard, *id)))
    }

    /// The nodes that this node's replicas talk to.
    pub fn peer_names(&self) -> impl Iterator<Item = &NodeName> {
        self.peers.names()
    }

    /// Records that a link to a node was established, or broke.
    pub fn link_changed(&mut self, node: &NodeName, state: &LinkState) {
        if let LinkState::Up { outlet, .. } = state {
            self.peers.remind(node, outlet, self.catalog.worker.engine().homes());
            outlet.send(|out| self.offers.put(&self.node, out));
        }
        if self.peers.set(node, state) {
            self.engines.note_activity();
            (0..self.engines.count())
                .for_each(|engine| self.engines.send(engine, Event::Link(node.clone(), state.clone())));
        }
    }

    /// Takes the notes that have arrived. Call [`Self::next_duty`] until it has handled them all.
    pub fn receive(&mut self) {
        self.engines.main().take(|notes| self.notes.extend(notes.drain(..)));
    }

    /// Handles notes until one needs the shell.
    pub fn next_duty(&mut self, now: Moment, wall: LogTime) -> Option<Duty> {
        loop {
            let note = self.notes.pop_front()?;
            if let Some(duty) = self.handle(note, now, wall) {
                return Some(duty);
            }
        }
    }

    fn handle(&mut self, note: Note, now: Moment, wall: LogTime) -> Option<Duty> {
        match note {
            Note::Frame(from, kind, payload) => {
                from.dequeued(NOTE_BYTES + payload.len());
                match kind {
                    _ if from.is_closing() => {}
                    Kind::Clock => return self.receive_clock(&payload, now, wall),
                    // Engines learn of it at the next tick, which must not be a sleep away.
                    Kind::Room if self.disks.receive(&payload, &self.peers) => self.engines.note_activity(),
                    Kind::Room => {}
                    Kind::Indexes => self.indexes.receive(from, &payload, &self.engines),
                    Kind::Offer => self.offers.receive(&payload, now),
                    _ => return Some(Duty::Frame(from.id, kind, payload)),
                }
            }
            Note::Closed(id) => {
                self.indexes.forget(id);
                return Some(Duty::Closed(id));
            }
            Note::Report(report) => {
                self.peers.note_acknowledged(&report.summary.acknowledged);
                self.has_new_status |= report.is_urgent;
                self.load.note_turn(report.longest_turn);
                let view = self.views.of(report.engine);
                view.report = *report;
            }
            Note::Sampled(round, samples) => {
                self.eviction.sampled(round, samples, &self.resources.memory, &self.engines)
            }
            Note::MemoryExceeded => {
                self.eviction.start(&self.resources.memory, &self.engines, self.views.responsive());
            }
            Note::Action(action) => {
                match &*action {
                    NodeAction::Meet(node) if !self.peers.meet(node) => return None,
                    NodeAction::LogForgotten(shard) => {
                        _ = self.views.of(self.engines.index_of(*shard)).replicas.remove(shard)
                    }
                    _ => {}
                }
                return Some(Duty::Action(action));
            }
        }
        None
    }

    /// A node of the cluster that sends clock messages becomes a peer. It expects them too, or its link would look cut.
    fn receive_clock(&mut self, payload: &[u8], now: Moment, wall: LogTime) -> Option<Duty> {
        let (node, round_trip) = self.clocks.receive(payload, &self.peers, now, wall)?;
        self.health.hear(&node, round_trip, now);
        if let Some((_, link)) = self.peers.links().find(|(peer, _)| **peer == node) {
            self.health.note_sent(&node, link.take_sent_bytes(), now);
        }
        let is_new = self.catalog()?.nodes.contains_key(&node) && node != self.node && self.peers.meet(&node);
        is_new.then(|| Duty::Action(Box::new(NodeAction::Meet(node))))
    }

    /// Whether a replica's status has changed in a way that proxies must be told at once.
    pub fn take_status_change(&mut self) -> bool {
        std::mem::take(&mut self.has_new_status)
    }

    /// Whether so much space is free that snapshots in progress affect neither writes nor the log's budget, and need not be measured.
    pub fn is_disk_ample(&self, free_bytes: u64) -> bool {
        let snapshot_bytes: u64 = self.views.replicas().map(|replica| replica.snapshot_bytes).sum();
        free_bytes / 4 > self.disks.wanted_bytes() + snapshot_bytes
    }

    /// Records the free space on the node's disk, and the space that snapshots in progress will give back. Call it every
    /// [`DISK_LOOK_TICKS`], before the tick.
    pub fn disk_has(&mut self, free_bytes: u64, duplicate_bytes: u64) {
        let largest = self.views.replicas().map(|replica| replica.snapshot_bytes).max().unwrap_or_default();
        let tiers = self.views.replicas().filter_map(|replica| replica.tier);
        let unwritten: u64 = tiers.map(|tier| tier.cache.dirty_bytes + tier.cache.writing_bytes).sum();
        // A snapshot in progress uses the space that was kept for it.
        let in_use = duplicate_bytes.min(largest);
        self.disks.measure(free_bytes, largest - in_use + unwritten, self.resources.log.written_bytes());
        let fitting = (free_bytes / (self.disks.wanted_bytes() + in_use)) as usize;
        self.resources.snapshots.set_count(fitting.min(self.options.threads / THREADS_PER_SNAPSHOT));
        let in_memory = self.views.replicas().filter(|replica| replica.tier.is_none());
        let mut snapshot_bytes: u64 = in_memory.map(|replica| replica.snapshot_bytes).sum();
        if let Some(plan) = self.memory().plan() {
            snapshot_bytes = snapshot_bytes.min(plan.log_bytes_max(self.memory().used_bytes()));
        }
        self.resources.log_budget.set(snapshot_bytes, free_bytes, self.disks.wanted_bytes());
    }

    pub const fn disks_mut(&mut self) -> &mut Disks {
        &mut self.disks
    }

    /// Records the node's real memory. Call it before each tick.
    pub fn memory_has(&mut self, reading: MemoryReading) {
        self.offers.measure(reading, &self.resources.memory);
    }

    /// Advances all timers, and sends the engines their ticks. `passed` is more than one tick if the node has slept. `is_crowded` means
    /// that CPUs are scarce. Returns whether the node has had work since the last tick.
    pub fn tick(&mut self, passed: u64, is_crowded: bool, now: Moment, wall: LogTime) -> bool {
        let (before, ticks) = (self.ticks, self.ticks + passed);
        let due = |every: u64| ticks / every != before / every;
        self.ticks = ticks;
        self.post_catalog();
        if due(clocks::TELL_TICKS) || self.clocks.is_overdue(now) {
            if let Some(catalog) = self.catalog.worker.engine().catalog() {
                self.health.expect(self.peers.names().filter(|peer| catalog.nodes.contains_key(peer)), now);
            }
            self.clocks.send(&self.node, &self.peers, now, wall);
            self.clocks.judge(self.options.clock_off_max, now);
        }
        self.tick_disks(due(DISK_TELL_TICKS));
        self.engines.log().set_crowded(is_crowded);
        self.resources.moves.tick(now);
        self.eviction.tick(&self.resources.memory, &self.engines);
        self.tick_offers(now);
        self.engines.hub().turn(now, wall);
        if self.options.threads > 1 {
            self.resources.scripts.tick(self.engines.probe().has_mail());
            if passed == 1 {
                self.engines.probe().wake();
            }
        }
        let was_active = self.engines.take_activity();
        self.tick_engines(passed, is_crowded);
        was_active
    }

    fn replica_count(&self) -> usize {
        self.views.all().iter().map(|view| view.replicas.len()).sum()
    }

    fn tick_offers(&mut self, now: Moment) {
        let reclaiming = self.offers.reclaiming();
        if self.offers.judge(&self.resources.memory, self.memory_used_bytes(), self.replica_count(), now) {
            self.engines.traffic().follow(self.offers.own(), self.options.threads);
            self.engines.hub().follow(self.offers.own().work);
            for (_, link) in self.peers.links() {
                link.send(|out| self.offers.put(&self.node, out));
            }
        }
        if self.offers.reclaiming() != reclaiming {
            self.engines.hub().reclaim(self.offers.reclaiming());
        }
    }

    fn tick_disks(&mut self, is_due: bool) {
        self.disks.watch_log(self.engines.log().writing(), self.ticks);
        if self.disks.judge(self.resources.log.taken_bytes()) || is_due && self.disks.free_bytes().is_some() {
            self.disks.send(&self.node, &self.peers);
        }
        let mut shards: Vec<ShardId> = self.engines.log().take_pinned().into_iter().map(ShardId).collect();
        if is_due && self.disks.room() < Room::Enough {
            let gains = self.views.replicas().map(|replica| (replica.reclaimable_bytes, replica.status.shard));
            shards.extend(gains.filter(|(gain, _)| *gain >= WORTH_BYTES).max().map(|(_, shard)| shard));
        }
        shards.into_iter().for_each(|shard| self.engines.post(shard, move |it| it.engine.snapshot(shard)));
    }

    fn tick_engines(&mut self, passed: u64, is_crowded: bool) {
        let conditions = Arc::new(Conditions {
            disk: self.disks.space(),
            full_peers: self.disks.full_peers().clone(),
            disk_hangs: self.disks.hangs(),
            disk_is_stuck: self.disks.is_stuck(),
            better_clocks: self.clocks.better(self.options.clock_off_max),
            round_trip: self.clocks.farthest().allowance(),
            sync_time: self.health.expected_sync(),
            is_crowded,
            replicas: self.replica_count(),
            memory: self.offers.reading(),
            reclaiming: self.offers.reclaiming(),
            offer: self.offers.own(),
            peer_offers: self.offers.of_peers(),
            indexes: self.indexes.definitions(),
            slots_move: self.views.summaries().any(|summary| summary.slots_move),
        });
        let mut in_use: Vec<usize> = self.views.in_use().collect();
        let is_marked = in_use.iter().filter(|engine| **engine != Engines::CATALOG).count() > 1;
        // When the script budget is short, those that are woken first get it.
        let first = self.ticks as usize % in_use.len().max(1);
        in_use.rotate_left(first);
        for engine in in_use {
            let age = self.engines.tick(engine, passed, &conditions, is_marked);
            self.has_new_status |= self.views.set_tick_age(engine, age);
        }
    }

    /// Whether the node must stay awake although it is idle, because it has no replicas or lacks a link.
    pub fn is_restless(&self) -> bool {
        let is_member = |node: &NodeName| self.catalog().is_none_or(|catalog| catalog.nodes.contains_key(node));
        self.views.in_use().next().is_none() || self.peers.away().any(is_member)
    }

    /// The nodes that send this one heartbeats, or answer its own. A node may be listed several times.
    pub fn heartbeat_peers(&self) -> impl Iterator<Item = &NodeName> {
        self.views.summaries().flat_map(|summary| &summary.heartbeat_peers)
    }

    /// Transfers all leaderships because the node is shutting down.
    pub fn stop_leading(&mut self) {
        self.stops = true;
        (0..self.engines.count()).for_each(|engine| self.engines.post_to(engine, |it| it.engine.stop_leading(it.now)));
    }

    pub const fn stops(&self) -> bool {
        self.stops
    }

    /// Whether all engines have reported, after [`Self::stop_leading`], that they have no leadership left to transfer.
    /// A shutdown waits for this, but not for forks.
    pub fn may_stop(&self) -> bool {
        self.views.summaries().all(|summary| summary.may_stop)
    }
}

#[cfg(test)]
mod tests;
