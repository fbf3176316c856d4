//! What the tasks of a node's main thread share: the [supervisor](crate::node::supervisor), the data directory, and the connections.
//!
//! Engines, links and the log are tasks of their own (`threads`, `connection_task`).

pub(super) mod background;
mod calls;
mod connection_task;
pub mod connections;
pub(super) mod dial;
pub(super) mod handshake;
pub mod idle_sleep;
mod inbound;
mod link_table;
pub(super) mod load_reports;
pub(super) mod log_thread;
mod peer_link;
pub mod proxy_link;
pub mod roster;
pub(super) mod security;
pub(super) mod snapshot_transfer;
mod status_deltas;
pub(super) mod threads;

use std::cell::RefCell;
use std::rc::Rc;

use tokio::sync::{Notify, watch};

use super::data_dir::NodeData;
use crate::cluster::reload::proposal::FileTrouble;
use crate::net::tls::Keyring;
use crate::net::{Clock, Moment, Resolver};
use crate::node::supervisor::Supervisor;
use crate::node::workers::Engines;
use crate::topology::{Catalog, Level, LogTime, NodeName, ShardsConfig};
use connections::Connections;
use idle_sleep::IdleSleep;
use peer_link::Links;
use threads::Threads;

pub(super) use connection_task::Transfer;
pub(super) use inbound::serve_link;

/// The state of a node's main thread, shared by its tasks.
pub(super) struct Node {
    name: NodeName,
    supervisor: Supervisor,
    threads: Threads,
    data: NodeData,
    clock: Clock,
    /// Accepted connections.
    connections: Connections,
    /// Connections to other nodes.
    links: Links,
    names: Resolver,
    /// The address from `shards.toml` at which it listens. `None` if the listen address was overridden.
    listens: Option<String>,
    arrivals: snapshot_transfer::Arrivals,
    file: LocalFile,
    idle_sleep: IdleSleep,
    signals: Rc<Signals>,
    /// The reason, set when the node must stop.
    failure: Option<String>,
}

/// The handle that tasks hold.
pub(super) type SharedNode = Rc<RefCell<Node>>;

/// What a [`Node`] is made from.
pub(super) struct NodeParts {
    pub name: NodeName,
    pub supervisor: Supervisor,
    pub threads: Threads,
    pub data: NodeData,
    pub clock: Clock,
    pub listens: Option<String>,
    pub config: ShardsConfig,
    pub keyring: Keyring,
    pub idle_sleep: IdleSleep,
}

/// The node's own `shards.toml`.
struct LocalFile {
    /// Its newest valid content.
    config: watch::Receiver<ShardsConfig>,
    trouble: FileTrouble,
}

/// The events that the main thread's tasks wait for.
#[derive(Default)]
pub(super) struct Signals {
    /// The main loop should take a turn.
    pub turn: Notify,
    /// The node should compare itself with the catalog again.
    pub reconcile: Notify,
    /// The node has failed, or was removed from the cluster.
    pub ended: Notify,
}

impl Node {
    pub fn new(parts: NodeParts) -> Self {
        let NodeParts { name, supervisor, threads, data, clock, listens, config, keyring, idle_sleep } = parts;
        let mut links = Links::default();
        links.table.keyring = keyring;
        Self {
            name,
            supervisor,
            threads,
            data,
            clock,
            connections: Connections::default(),
            links,
            names: Resolver::default(),
            listens,
            arrivals: snapshot_transfer::Arrivals::default(),
            file: LocalFile { config: watch::Sender::new(config).subscribe(), trouble: FileTrouble::default() },
            idle_sleep,
            signals: Rc::default(),
            failure: None,
        }
    }

    pub const fn name(&self) -> &NodeName {
        &self.name
    }

    pub const fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    pub const fn supervisor_mut(&mut self) -> &mut Supervisor {
        &mut self.supervisor
    }

    pub const fn engines(&self) -> &Engines {
        self.supervisor.engines()
    }

    pub const fn threads(&self) -> &Threads {
        &self.threads
    }

    pub const fn data(&self) -> &NodeData {
        &self.data
    }

    pub const fn data_mut(&mut self) -> &mut NodeData {
        &mut self.data
    }

    pub const fn connections(&self) -> &Connections {
        &self.connections
    }

    pub const fn clock(&self) -> &Clock {
        &self.clock
    }

    pub fn now(&self) -> Moment {
        self.clock.now()
    }

    pub fn wall(&self) -> LogTime {
        self.clock.wall()
    }

    pub fn idle_sleep(&self) -> IdleSleep {
        self.idle_sleep.clone()
    }

    /// The snapshots that are being received.
    pub const fn arrivals(&self) -> &snapshot_transfer::Arrivals {
        &self.arrivals
    }

    /// The newest valid content of its local `shards.toml`.
    pub fn file(&self) -> watch::Ref<'_, ShardsConfig> {
        self.file.config.borrow()
    }

    /// Why its local `shards.toml` differs from the accepted one.
    pub fn file_trouble(&self) -> Option<String> {
        self.file.trouble.reason(self.supervisor.catalog().map_or(0, |catalog| catalog.version))
    }

    pub fn file_checksum(&self) -> Option<u32> {
        self.file.trouble.checksum()
    }

    /// Follows the watcher of its local `shards.toml` from now on.
    pub fn watch_file(&mut self, config: watch::Receiver<ShardsConfig>, trouble: FileTrouble) {
        self.file = LocalFile { config, trouble };
    }

    pub fn signals(&self) -> Rc<Signals> {
        Rc::clone(&self.signals)
    }

    /// Triggers a turn of the main loop.
    pub fn wake(&self) {
        self.signals.turn.notify_one();
    }

    /// Makes the control plane compare the node with the catalog again.
    pub fn request_reconciliation(&self) {
        self.signals.reconcile.notify_one();
    }

    /// Stops the node because it cannot keep its guarantees.
    pub fn fail(&mut self, reason: String) {
        tracing::error!("node stopped: {reason}");
        self.engines().halt();
        self.failure.get_or_insert(reason);
        self.signals.ended.notify_one();
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Stops the node because it has no more work.
    pub fn leave(&self, farewell: &str) {
        tracing::warn!("{farewell}");
        self.signals.ended.notify_one();
    }

    /// Runs the catalog's engine, which lives on the main thread.
    pub fn run_catalog(&mut self) {
        let jobs: Vec<_> = self.supervisor.run_catalog(|| (self.clock.now(), self.clock.wall())).collect();
        jobs.into_iter().for_each(|job| self.threads.run(job, self.engines()));
        self.follow_catalog();
    }

    /// Stores and announces the catalog, if it has a new revision.
    pub fn follow_catalog(&mut self) {
        let Some(catalog) = self.supervisor.take_new_catalog() else { return };
        self.keyring().follow(&catalog);
        self.keep_catalog(&catalog);
        self.request_reconciliation();
        proxy_link::push_status(&self.supervisor, &mut self.connections, self.clock.now());
    }

    /// Persists the copy of the catalog if needed. Returns `false` if the disk is full, and the caller must retry.
    pub fn keep_catalog(&mut self, catalog: &Catalog) -> bool {
        let is_kept = self.data.keep_catalog(catalog).unwrap_or_else(|error| {
            self.fail(format!("{error}{}", error.advice()));
            false
        });
        self.adopt_level();
        is_kept
    }

    /// The feature level that [peers are checked](crate::topology::Release::check) against.
    pub fn cluster_level(&self) -> Level {
        let of_catalog = self.supervisor.catalog().map(|catalog| catalog.level);
        of_catalog.filter(|level| *level < Level::OLDEST).unwrap_or_else(|| self.data.level())
    }

    /// Disconnects the peers that the cluster's feature level does not admit.
    fn part_with_older(&self) {
        let demanded = self.cluster_level().demanded();
        self.links.leave_older(demanded, self.engines());
        self.connections.part_with_older(demanded);
    }

    /// Adopts the feature level stored on disk, once no peer is left that does not support it.
    fn adopt_level(&mut self) {
        let level = self.data.level();
        if self.cluster_level() != self.supervisor.level() {
            self.part_with_older();
        }
        if level != self.supervisor.level() {
            tracing::info!(%level, "the cluster's feature level was raised");
            self.supervisor.adopt_level(level);
        }
    }

    /// Handles a catalog received from a peer.
    pub fn handle_catalog(&mut self, json: &[u8]) {
        let heard = self.supervisor.catalog().map(|catalog| catalog.cluster);
        match Catalog::decode(json) {
            Ok(catalog) if self.data.cluster().or(heard).is_some_and(|mine| mine != catalog.cluster) => {
                tracing::error!(other = %catalog.cluster, "refused a catalog from another cluster");
            }
            // A node without a cluster joins only a cluster that lists it, not whichever contacts it first.
            Ok(catalog) if self.data.cluster().is_none() && !catalog.nodes.contains_key(&self.name) => {
                tracing::warn!(cluster = %catalog.cluster, "refused a catalog that does not list this node");
                // A cluster whose upgrade is not finished may have no secret, and must reach this node before it can add it.
                self.keyring().update(|credentials| credentials.neighbours_level = Some(catalog.level));
            }
            Ok(catalog) => self.supervisor.adopt_catalog(catalog.into()),
            Err(error) => tracing::warn!("cannot decode an offered catalog: {error}"),
        }
        self.follow_catalog();
        self.wake();
    }
}
