//! One simulated node: the real supervisor, workers, data directory, log and snapshots, on a disk of its own that outlives it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;

use pontoon::net::Entropy;
use pontoon::node::engine::Engine;
use pontoon::node::options::{EngineOptions, ReadOptions};
use pontoon::node::replica::Replica;
use pontoon::node::shell::data_dir::{NodeData, NodeDataError};
use pontoon::node::shell::runtime::connections::Connections;
use pontoon::node::supervisor::Supervisor;
use pontoon::node::workers::{Engines, GroupCommit, Mailbox, Worker};
use pontoon::protocol::internal::control::LeadersReport;
use pontoon::storage::{LogOptions, SegmentLog, SimulatedDisk, WriteBatch};
use pontoon::topology::{Catalog, NodeName, ShardId};

use super::clock::MachineClock;
use super::node::Happening;
use super::node::scheduler::{Scheduler, Task};
use super::node::snapshots::Transfer;
use super::node::sockets::Sockets;
use super::random::Random;
use super::setting::{Concurrency, Limits};
use super::tiering::stores::Stores;

const DATA: &str = "/data";

/// A node, alive or not.
pub struct Member {
    pub name: NodeName,
    pub disk: SimulatedDisk,
    pub stores: Stores,
    pub clock: MachineClock,
    /// Incremented each time the process ends. Events for an earlier life are dropped.
    pub life: u64,
    /// Keys that its earlier processes evicted.
    pub evicted_before: u64,
    /// How often their writes paused at a ceiling.
    pub pauses_before: u64,
    pub running: Option<Running>,
    /// Whether the whole machine is down, not just the process.
    pub off: bool,
    pub paused: bool,
    /// Events that arrived while the process was paused.
    pub backlog: VecDeque<Happening>,
    /// Extra latency added to each sync.
    pub sync_extra_us: u64,
    pub sync_min_us: u64,
    /// Extra latency added to each fetch of cold keys.
    pub fetch_extra_us: u64,
    /// Its own memory limit, which it gets once the cluster has `disk`.
    pub memory_bytes: u64,
}

/// What a process has in memory.
pub struct Running {
    pub supervisor: Supervisor,
    /// Those of the data engines.
    workers: Vec<Worker>,
    pub scheduler: Scheduler,
    /// Events that wait for a stalled task.
    pub held: BTreeMap<Task, Vec<Happening>>,
    pub home: NodeData,
    pub log: SegmentLog,
    pub commit: GroupCommit,
    /// The batch that the disk is working on.
    pub batch: Option<WriteBatch>,
    pub batch_began_us: u64,
    /// The number and the total time of its syncs.
    pub syncs: (u64, std::time::Duration),
    /// Incoming snapshots by number, and whether their engines accept them.
    pub incoming: BTreeMap<u64, Transfer>,
    pub verdicts: Arc<Mailbox<Vec<(u64, bool)>>>,
    pub sockets: Sockets,
    /// The main thread's table of the proxies' connections.
    pub connections: Connections,
    /// Shards of which something is being destroyed.
    pub removals: BTreeSet<ShardId>,
    /// When it started.
    pub since_us: u64,
}

impl Running {
    pub const fn engines(&self) -> &Engines {
        self.supervisor.engines()
    }

    /// The worker of a data engine, by its index among all engines.
    pub fn worker(&self, index: usize) -> &Worker {
        &self.workers[index - 1]
    }

    pub fn worker_mut(&mut self, index: usize) -> &mut Worker {
        &mut self.workers[index - 1]
    }

    pub fn data_engines(&self) -> impl Iterator<Item = &Engine> {
        self.workers.iter().map(Worker::engine)
    }

    pub fn replica(&self, shard: ShardId) -> Option<&Replica> {
        self.worker(self.engines().index_of(shard)).engine().replica(shard)
    }

    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.data_engines().flat_map(Engine::replicas)
    }

    pub fn leaders_report(&self, now: pontoon::net::Moment) -> LeadersReport {
        let leading = self.data_engines().flat_map(Engine::leader_reports).collect();
        pontoon::node::shell::leaders_report(&self.supervisor, &self.connections, leading, now)
    }

    /// Destroys what is left of a shard that has no replica here.
    pub fn destroy_leftover(&mut self, shard: ShardId) {
        self.removals.insert(shard);
        self.engines().post(shard, move |it| it.engine.forget_log(shard));
    }
}

impl Member {
    pub fn new(number: usize, seed: u64) -> Self {
        let disk = SimulatedDisk::new(seed);
        Self {
            name: NodeName::new(&format!("n{}", number + 1)),
            stores: Stores::new(disk.disk(), seed),
            disk,
            clock: MachineClock::new(),
            life: 0,
            evicted_before: 0,
            pauses_before: 0,
            running: None,
            off: true,
            paused: false,
            backlog: VecDeque::new(),
            sync_extra_us: 0,
            sync_min_us: 0,
            fetch_extra_us: 0,
            memory_bytes: 0,
        }
    }

    /// Starts the process from its disk, as the I/O shell does. `first` is the catalog to use if the node has never
    /// stored one.
    pub fn start(&mut self, first: &Arc<Catalog>, limits: Limits, random: &mut Random) -> Result<(), NodeDataError> {
        let entropy = Entropy::seeded(random.next());
        let log_options = LogOptions {
            segment_bytes: 32 << 10,
            zero_ahead_bytes: 4 << 10,
            freed_bytes: 1 << 10,
            // In turn, a start loads the whole log, its newest entries, or only those that may be uncommitted.
            loaded_bytes_max: [u64::MAX, 16 << 10, 0][self.life as usize % 3],
            ..LogOptions::default()
        };
        let (mut home, log) =
            NodeData::open_with(&self.disk.disk(), Path::new(DATA), &self.name, &entropy, log_options)?;
        home.keep_stores_in(Arc::new(self.stores.clone()));
        let lease = random.per_mille(limits.leases_per_mille);
        if lease {
            home.keep_leases()?;
        }
        let catalog = match home.catalog()? {
            Some(known) => Arc::new(known),
            None => {
                home.keep_catalog(first)?;
                Arc::clone(first)
            }
        };
        let replicas = home.restore_all(Some(&catalog), 1)?;
        let leftovers = home.leftovers(&catalog)?;
        let concurrency = Concurrency::of(random, limits);
        let options = EngineOptions {
            threads: concurrency.threads,
            slow_steps: concurrency.slow_steps,
            window_bytes_max: limits.window_bytes,
            spool_bytes: limits.spool_bytes,
            snapshot_bytes: 1 << 20,
            snapshot_entries: limits.snapshot_entries,
            memory_bytes_max: if catalog.memory.config.has_disk() { self.memory_bytes } else { 0 },
            slack_bytes: limits.slack_bytes,
            log_piece_bytes: concurrency.log_piece_bytes,
            reads: ReadOptions { lease, ..ReadOptions::default() },
            ..EngineOptions::default()
        };
        let (mut supervisor, workers) =
            Supervisor::new(self.name.clone(), options, concurrency.data_engines, entropy.next());
        supervisor.resources().snapshots.set_count(concurrency.snapshots_at_once);
        // Replicas differ in their footprints, also from one start to the next, and apply must not notice (M25).
        supervisor.memory().pad_footprints(entropy.next() % 32);
        supervisor.adopt_level(home.level());
        supervisor.adopt_catalog(catalog);
        replicas.into_iter().for_each(|replica| supervisor.add_replica(replica));
        let mut scheduler = Scheduler::new(concurrency.delays_per_mille);
        let engines = workers.iter().map(|worker| Task::Engine(worker.index()));
        engines.chain([Task::Main, Task::Log, Task::Probe]).for_each(|task| scheduler.spawn(task));
        let running = self.running.insert(Running {
            commit: GroupCommit::new(supervisor.engines().clone()),
            supervisor,
            workers,
            scheduler,
            held: BTreeMap::new(),
            home,
            log,
            batch: None,
            batch_began_us: 0,
            syncs: Default::default(),
            incoming: BTreeMap::new(),
            verdicts: Arc::default(),
            sockets: Sockets::default(),
            connections: Connections::default(),
            removals: BTreeSet::new(),
            since_us: 0,
        });
        leftovers.into_iter().for_each(|shard| running.destroy_leftover(shard));
        self.off = false;
        Ok(())
    }

    /// Ends the process. What its disk keeps is decided by the caller. Returns the snapshots that it was being sent.
    pub fn end(&mut self) -> Vec<Transfer> {
        let (mut unhandled, mut incoming) = (Vec::from(std::mem::take(&mut self.backlog)), Vec::new());
        if let Some(running) = self.running.take() {
            self.evicted_before += running.supervisor.memory().report().evicted_keys;
            self.pauses_before += running.replicas().map(|replica| replica.counts().write_pauses).sum::<u64>();
            unhandled.extend(running.held.into_values().flatten());
            incoming.extend(running.incoming.into_values());
        }
        self.life += 1;
        self.paused = false;
        incoming.extend(unhandled.into_iter().filter_map(|happening| match happening {
            Happening::StateComes(transfer) => Some(*transfer),
            _ => None,
        }));
        incoming
    }

    /// Whether its main thread can do anything now.
    pub fn is_responsive(&self) -> bool {
        !self.paused && self.running.as_ref().is_some_and(|running| !running.scheduler.is_stalled(Task::Main))
    }
}
