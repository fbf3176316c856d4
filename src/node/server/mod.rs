//! The I/O shell around the [supervisor](super::supervisor) and the [workers](super::workers).
//!
//! This file is the main thread: it accepts connections, sends the ticks, and handles whatever is not on the data path. Engines, links and
//! the log are tasks of their own (`threads`, `connection_task`).

pub(super) mod background;
mod calls;
pub(super) mod cgroup_limit;
mod connection_task;
pub mod connections;
mod cpu_pressure;
pub(super) mod dial;
pub(super) mod handshake;
pub(super) mod idle_sleep;
pub(super) mod log_thread;
mod peer_link;
pub mod proxy_link;
mod resp;
mod roster;
pub(super) mod run;
mod security;
pub(super) mod snapshot_transfer;
mod spool;
mod status_deltas;
mod threads;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;

use super::control;
use super::control::marks::{self, Marks};
use super::control::preflight::{self, Preflight};
use super::control::registration::{self, Claims};
use super::control::removal::{self, Removals};
use super::control::upgrade::{self, Upgrade};
use super::data_dir::NodeData;
use super::engine::NodeAction;
use super::supervisor::{DISK_LOOK_TICKS, Duty, Supervisor};
use super::telemetry::metrics::NodeMetrics;
use super::telemetry::vitals::Vitals;
use super::workers::{ConnectionId, Engines};
use crate::admin_client::reload::FileTrouble;
use crate::frontend::ServerState;
use crate::net::tls::Stream;
use crate::net::{Clock, Moment, Resolver, descriptors, scheduling};
use crate::protocol::internal::frame::{FrameError, Heartbeat, Kind, split_numbered};
use crate::topology::{Catalog, NodeName, ShardsConfig};
use connection_task::{ConnectionTask, Transfer};
use connections::Connections;
use cpu_pressure::CpuPressure;
use idle_sleep::{IdleSleep, Ticks};
use peer_link::Links;
use resp::sockets::{self, Sockets};
use security::{Admitted, Entrance};
use threads::{Threads, Yields};

/// Ticks between metrics updates. Doubled while the node sleeps.
const PUBLISH_TICKS: u64 = 10;
/// Idle time before TCP keepalive probes the peer.
const SILENT_MAX: std::time::Duration = std::time::Duration::from_secs(60);

/// The state of a node's main thread, shared by its tasks.
pub struct Node {
    pub supervisor: Supervisor,
    pub threads: Threads,
    /// Accepted connections.
    pub connections: Connections,
    /// Connections to other nodes.
    pub links: Links,
    pub data: NodeData,
    pub clock: Clock,
    /// Health history since startup.
    pub vitals: Vitals,
    pub name: NodeName,
    /// The newest valid content of its local `shards.toml`.
    pub file: watch::Receiver<ShardsConfig>,
    pub names: Resolver,
    /// Whether it sleeps while there is nothing to do.
    pub idle_sleep: IdleSleep,
    /// Whether the operator has declared the previous data directory lost (`--disk-lost`).
    pub disk_lost: bool,
    /// The address from `shards.toml` at which it listens. `None` if the listen address was overridden.
    pub listens: Option<String>,
    pub metrics: Arc<NodeMetrics>,
    /// State shared by plain RESP clients.
    pub server_state: Arc<ServerState>,
    pub sockets: Sockets,
    /// Triggers a turn.
    pub wake: Rc<Notify>,
    /// State retained for `pontoon verify`.
    pub marks: Marks,
    pub upload_lock: super::control::backup::UploadLock,
    /// Requests from new data directories to replace old ones.
    pub claims: Claims,
    /// Checks of `shards.toml` changes that are about to be proposed.
    pub preflight: Preflight,
    /// Requests to raise the feature level.
    pub upgrade: Upgrade,
    pub arrivals: snapshot_transfer::Arrivals,
    /// Replicas that are being destroyed.
    pub removals: Removals,
    /// Why its local `shards.toml` differs from the accepted one.
    pub file_trouble: FileTrouble,
    /// The final message, set when the node exits because it was removed from the cluster.
    pub farewell: Option<String>,
    /// The reason, set when the node must stop.
    pub fatal: Option<String>,
    /// Notified when `fatal` or `farewell` is set.
    pub ended: Rc<Notify>,
    /// Wakes the task that follows the catalog.
    pub catalog_changed: Rc<Notify>,
}

/// The handle that tasks hold.
pub type SharedNode = Rc<RefCell<Node>>;

impl Node {
    pub const fn engines(&self) -> &Engines {
        self.supervisor.engines()
    }

    /// The number of connections, including plain RESP clients.
    pub fn connection_count(&self) -> usize {
        self.connections.count() + self.sockets.clients().map_or(0, |clients| clients.client_count())
    }

    /// Stops the node because it cannot keep its guarantees.
    pub fn fail(&mut self, reason: String) {
        tracing::error!("node stopped: {reason}");
        self.engines().halt();
        self.fatal.get_or_insert(reason);
        self.ended.notify_one();
    }

    /// Stops the node because it has no more work.
    pub fn leave(&mut self, farewell: String) {
        tracing::warn!("{farewell}");
        self.farewell.get_or_insert(farewell);
        self.ended.notify_one();
    }

    /// Handles everything that has arrived for the main thread.
    fn turn(&mut self, shared: &SharedNode) {
        self.run_catalog();
        self.supervisor.receive();
        let (now, wall) = (self.clock.now(), self.clock.wall());
        while let Some(duty) = self.supervisor.next_duty(now, wall) {
            match duty {
                Duty::Frame(key, kind, payload) => {
                    if let Err(error) = self.handle(shared, key, kind, &payload) {
                        tracing::warn!("connection closed: {error}");
                        self.connections.peek(key).into_iter().for_each(|it| it.outlet.goodbye(&error.to_string()));
                    }
                }
                Duty::Closed(key) => self.connections.remove(key),
                Duty::Action(action) => self.carry_out(shared, *action, now),
            }
        }
        marks::work(self, shared);
        super::control::orphans::write(self, shared);
        registration::work(self, shared);
        preflight::work(self, shared);
        upgrade::work(self, shared);
        self.run_catalog();
        if self.supervisor.take_status_change() {
            proxy_link::push_status(&self.supervisor, &mut self.connections, now);
        }
        sockets::turn(self, shared);
    }

    fn run_catalog(&mut self) {
        let jobs: Vec<_> = self.supervisor.run_catalog(|| (self.clock.now(), self.clock.wall())).collect();
        jobs.into_iter().for_each(|job| self.threads.run(job, self.engines()));
        self.follow_catalog();
    }

    /// Advances all timers by `passed` ticks, after `before`. Returns whether the node has had work since the last call.
    fn tick(&mut self, shared: &SharedNode, (before, passed): (u64, u64), is_crowded: bool, now: Moment) -> bool {
        let is_due = |every: u64| (before + passed) / every != before / every;
        if is_due(DISK_LOOK_TICKS)
            && let Some(free) = self.data.free_bytes()
        {
            self.supervisor.disk_has(free);
        }
        let was_active = self.supervisor.tick(passed, is_crowded, now, self.clock.wall());
        sockets::tick(self);
        if before == 0 || is_due(if passed > 1 { 2 * PUBLISH_TICKS } else { PUBLISH_TICKS }) {
            self.links.table.sweep();
            self.marks.let_go_of_old(now);
            super::telemetry::tick(self, shared, now);
        }
        was_active
    }

    /// Whether the node must stay awake although it is idle, because work is unfinished or a peer is unexpectedly silent.
    fn is_restless(&self, silence_max: std::time::Duration, now: Moment) -> bool {
        let heard = self.connections.nodes_heard();
        let is_silent = |peer: &NodeName| {
            let last = self.supervisor.catalog().and_then(|catalog| heard.get(&catalog.nodes.get(peer)?.incarnation?));
            last.is_none_or(|last| now.since(*last) > silence_max)
        };
        self.sockets.clients().is_some_and(|clients| clients.has_timeouts())
            || self.supervisor.is_restless()
            || self.supervisor.heartbeat_peers().any(is_silent)
    }

    fn carry_out(&mut self, shared: &SharedNode, action: NodeAction, now: Moment) {
        match action {
            NodeAction::SendSnapshot { shard, to, node, message, state } => {
                snapshot_transfer::send(self, shared, shard, to, &node, *message, state);
            }
            NodeAction::WriteSnapshot { shard, replica, point, state } => {
                snapshot_transfer::write(self, shared, (shard, replica), point, state);
            }
            NodeAction::Spool(job) => spool::start(self, shared, job),
            NodeAction::Marked { shard, marked } => self.marks.keep(shard, *marked, now),
            NodeAction::Meet(_) => self.catalog_changed.notify_one(),
            NodeAction::LogForgotten(shard) => removal::finish(self, shared, shard),
            NodeAction::Failed(error) => self.fail(format!("{error}{}", error.advice())),
            NodeAction::OldCopy(found) => {
                let error = self.data.give_up_old_copy(found);
                self.fail(error.to_string());
            }
        }
    }

    /// Stores and announces the catalog, if it has a new revision.
    pub fn follow_catalog(&mut self) {
        let Some(catalog) = self.supervisor.take_new_catalog() else { return };
        self.keyring().follow(&catalog);
        self.keep_catalog(&catalog);
        self.catalog_changed.notify_one();
        proxy_link::push_status(&self.supervisor, &mut self.connections, self.clock.now());
    }

    /// Persists the copy of the catalog if needed. Returns `false` if the disk is full, and the caller must retry.
    pub fn keep_catalog(&mut self, catalog: &Catalog) -> bool {
        let is_kept = self.data.keep_catalog(catalog).unwrap_or_else(|error| {
            self.fail(format!("{error}{}", error.advice()));
            false
        });
        self.take_on_level();
        is_kept
    }

    /// Adopts the feature level stored on disk, and disconnects peers that do not support it.
    fn take_on_level(&mut self) {
        let level = self.data.level();
        if level == self.supervisor.level() {
            return;
        }
        tracing::info!(%level, "the cluster's feature level was raised");
        self.links.leave_older(level, self.engines());
        self.connections.part_with_older(level);
        self.supervisor.take_on(level);
    }

    fn handle(&mut self, shared: &SharedNode, key: ConnectionId, kind: Kind, payload: &[u8]) -> Result<(), FrameError> {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        match kind {
            Kind::Heartbeat => {
                proxy_link::take_heartbeat(
                    &self.supervisor,
                    &mut self.connections,
                    key,
                    Heartbeat::decode(payload)?,
                    now,
                );
            }
            Kind::Proxy => {
                proxy_link::take_report(&mut self.connections, key, payload)?;
                self.vitals.proxies.hear(self.connections.peek(key).and_then(|connection| connection.proxy.as_ref()));
            }
            Kind::Load => super::telemetry::measures::take_load(&mut self.connections, key, payload, now)?,
            Kind::Roster => roster::tell(&self.connections, key, now),
            Kind::Orphan => super::control::orphans::take_question(self, shared, key, payload)?,
            Kind::Memory => proxy_link::take_memory(&mut self.supervisor, &self.connections, key, payload, now, wall)?,
            Kind::Control => control::handle(self, shared, key, payload)?,
            // A proxy may have reached this node by a wrong address. The first catalog must come from a node in the local `shards.toml`.
            Kind::Catalog if self.data.cluster().is_none() => {
                tracing::debug!("ignored an offered initial catalog")
            }
            Kind::Catalog => self.handle_catalog(split_numbered(payload)?.1),
            _ => return Err(FrameError::Malformed("out-of-place")),
        }
        Ok(())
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
            }
            Ok(catalog) => self.supervisor.adopt_catalog(catalog.into()),
            Err(error) => tracing::warn!("cannot decode an offered catalog: {error}"),
        }
        self.follow_catalog();
        self.wake.notify_one();
    }
}

/// Runs turns and ticks until the node ends.
pub async fn run_turns(shared: SharedNode) {
    let (wake, engines, mut ticks) = {
        let node = shared.borrow();
        (Rc::clone(&node.wake), node.engines().clone(), Ticks::new(node.idle_sleep.clone(), node.clock.now()))
    };
    let poll_mail = |cx: &mut Context<'_>| {
        let polled = [engines.main().poll(cx), engines.inbox(Engines::CATALOG).poll(cx), engines.own_port().poll(cx)];
        if polled.iter().any(Poll::is_ready) { Poll::Ready(()) } else { Poll::Pending }
    };
    let yields = Yields::default();
    // Sleep decisions use the time of the last tick, so that turns need not read the clock for them.
    let (mut ticked, mut ticked_at, mut pressure) = (0_u64, Moment::default(), CpuPressure::default());
    loop {
        let is_tick = tokio::select! {
            biased;
            () = ticks.next() => true,
            () = wake.notified() => false,
            _ = yields.wait_or_yield(poll_mail) => false,
        };
        let (node, mut is_stirred) = (&mut *shared.borrow_mut(), false);
        if is_tick {
            ticked_at = node.clock.now();
            let passed = ticks.passed(ticked_at);
            if passed == 1 {
                pressure.look(ticked_at, scheduling::waited_for_processor());
            }
            is_stirred = node.tick(&shared, (ticked, passed), pressure.is_short(), ticked_at)
                || ticks.is_drowsy(ticked_at) && node.is_restless(ticks.silence_max(), ticked_at);
            ticked += passed;
        }
        node.turn(&shared);
        ticks.rest(is_stirred || engines.is_active(), ticked_at);
    }
}

/// Accepts connections forever. If the process runs out of file descriptors, it pauses and continues.
pub async fn accept(shared: SharedNode, listener: TcpListener) {
    let entrance = Rc::new(Entrance::new(shared.borrow().keyring().clone()));
    let most = descriptors::limit().unwrap_or(u64::MAX);
    loop {
        match listener.accept().await {
            // Keep the last descriptors for files, without which the node would stop.
            Ok((stream, _)) if descriptors::is_among_last(&stream, most) => {
                tracing::warn!("closing a new connection: the remaining file descriptors are reserved for the node");
                drop(stream);
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            Ok((stream, _)) => {
                let _ = stream.set_nodelay(true);
                let _ = descriptors::notice_death(&stream, SILENT_MAX);
                spawn_local(serve(Rc::clone(&shared), Rc::clone(&entrance), stream));
            }
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(shared: SharedNode, entrance: Rc<Entrance>, socket: TcpStream) {
    match entrance.admit(socket).await {
        Some(Admitted::Link(stream)) => {
            if let Err(error) = serve_frames(&shared, stream).await {
                tracing::debug!("handshake: {error}");
            }
        }
        Some(Admitted::Client(stream)) => sockets::serve(&shared, Rc::new(stream)).await,
        None => {}
    }
}

/// Runs the handshake, and then gives the connection a task of its own.
async fn serve_frames(shared: &SharedNode, stream: Stream) -> std::io::Result<()> {
    let stream = Arc::new(stream.map_socket(|socket| shared.borrow().threads.adopt(socket))?);
    let handshake::Accepted { dialect, level, incarnation, rest } = handshake::accept(shared, &stream).await?;
    let task = {
        let node = &mut *shared.borrow_mut();
        let (outlet, from) = (node.engines().open(dialect, level), stream.socket().peer_addr().ok());
        let task = ConnectionTask::new(Arc::clone(&stream), node.engines().clone(), Arc::clone(&outlet));
        let task = task.with_input(rest, node.clock.clone());
        node.connections.insert(outlet, from.map(|address| address.ip()), incarnation);
        if level < node.supervisor.level() {
            // The feature level was raised after the handshake.
            node.connections.part_with_older(node.supervisor.level());
        }
        node.threads.spawn(task.run(node.threads.yields()))
    };
    match task.await? {
        Some(Transfer { kind: Kind::Backup, first, unread }) => {
            control::backup::serve(shared, &stream, first, unread).await
        }
        Some(Transfer { first, unread, .. }) => snapshot_transfer::receive(shared, &stream, &first, unread).await,
        None => {}
    }
    Ok(())
}
