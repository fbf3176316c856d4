//! The I/O shell around the engine: one thread with one tokio runtime, which handles all of the node's sockets.
//!
//! Tasks read sockets and feed the engine, without writing anything. Once all readable sockets have been read, a turn runs: the
//! engine does its work, its batch goes to the log thread, and each socket gets one write.

pub(super) mod background;
pub(super) mod cgroup_limit;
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

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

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
use super::engine::long::join_piece;
use super::engine::{DISK_LOOK_TICKS, Engine, NodeAction};
use super::telemetry::metrics::NodeMetrics;
use super::telemetry::vitals::{self, Vitals};
use crate::admin_client::reload::FileTrouble;
use crate::frontend::ServerState;
use crate::net::tls::Stream;
use crate::net::{Clock, Moment, Resolver, descriptors};
use crate::protocol::internal::frame::{
    Assembler, FrameError, Heartbeat, Kind, WholeMessage, put_message, split_frame, split_numbered,
};
use crate::storage::WriteBatch;
use crate::topology::{Catalog, NodeName, ShardId, ShardsConfig};
use connections::{Connections, ReadBudget};
use idle_sleep::{IdleSleep, Ticks};
use log_thread::{LogWriter, Written};
use peer_link::Links;
use resp::sockets::{self, Sockets};
use security::{Admitted, Entrance};

/// Ticks between metrics updates. Doubled while the node sleeps.
const PUBLISH_TICKS: u64 = 10;
/// Maximum bytes per socket read.
const READ_BYTES: usize = 256 * 1024;
/// How long the peer of a closing connection may take to read the remaining output.
const LINGER: std::time::Duration = std::time::Duration::from_secs(1);
/// Idle time before TCP keepalive probes the peer.
const SILENT_MAX: std::time::Duration = std::time::Duration::from_secs(60);
/// How long the peer may read nothing while its output buffer is over the limit.
const UNREAD_MAX: std::time::Duration = std::time::Duration::from_secs(60);
/// Up to this many connections are flushed before the links to other nodes. More would take as long as a follower's log write.
const CLIENTS_FIRST_MAX: usize = 4;
/// The largest accepted message: the largest value, plus space for its command.
const MESSAGE_BYTES_MAX: usize = 600 << 20;

/// The state of a node, shared by its tasks.
pub struct Node {
    pub engine: Engine,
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
    pub log: LogWriter,
    pub metrics: Arc<NodeMetrics>,
    /// State shared by plain RESP clients.
    pub server_state: Arc<ServerState>,
    pub sockets: Sockets,
    /// Triggers a turn.
    pub wake: Rc<Notify>,
    /// State retained for `pontoon verify`.
    pub marks: Marks,
    /// Requests from new data directories to replace old ones.
    pub claims: Claims,
    /// Checks of `shards.toml` changes that are about to be proposed.
    pub preflight: Preflight,
    /// Requests to raise the feature level.
    pub upgrade: Upgrade,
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
    /// Stops the node because it cannot keep its guarantees.
    pub fn fail(&mut self, reason: String) {
        tracing::error!("node stopped: {reason}");
        self.fatal.get_or_insert(reason);
        self.ended.notify_one();
    }

    /// Stops the node because it has no more work.
    pub fn leave(&mut self, farewell: String) {
        tracing::warn!("{farewell}");
        self.farewell.get_or_insert(farewell);
        self.ended.notify_one();
    }

    /// Runs one iteration of the event loop.
    fn turn(&mut self, shared: &SharedNode) {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        if let Some(clients) = &mut self.connections.clients {
            clients.at(now);
        }
        self.engine.spare_messages(self.log.is_crowded());
        self.engine.turn(now, wall, &mut self.connections);
        self.connections.with_hub(|hub, out| hub.turn(now, wall, out));
        self.submit(shared, now);
        let now = self.clock.now();
        self.handle_actions(shared, now);
        marks::work(self, shared);
        super::control::orphans::write(self, shared);
        registration::work(self, shared);
        preflight::work(self, shared);
        upgrade::work(self, shared);
        sockets::work(self);
        self.send(shared);
        self.engine.read_ahead(self.clock.now(), self.clock.wall(), &mut self.connections);
    }

    /// Whether the node must stay awake although it is idle, because work is unfinished or a peer is unexpectedly silent.
    fn is_restless(&self, silence_max: std::time::Duration) -> bool {
        let (now, heard) = (self.clock.now(), self.connections.nodes_heard());
        let is_silent = |peer: &NodeName| {
            let last = self.engine.catalog().and_then(|catalog| heard.get(&catalog.nodes.get(peer)?.incarnation?));
            last.is_none_or(|last| now.since(*last) > silence_max)
        };
        self.connections.clients.as_ref().is_some_and(|clients| clients.has_timeouts())
            || self.engine.is_restless()
            || self.engine.heartbeat_peers().into_iter().any(is_silent)
    }

    /// Writes the accumulated batch, unless one is in flight.
    fn submit(&mut self, shared: &SharedNode, now: Moment) {
        let requests = self.engine.requests_since_batch();
        let Some(batch) = self.engine.take_batch() else { return };
        if !self.log.is_quick_for(&batch, requests) {
            return self.hand_over(batch);
        }
        // Send first, so that other nodes work concurrently with this write.
        self.handle_actions(shared, now);
        self.send(shared);
        let written = self.log.write(batch);
        self.batch_written(written);
        self.engine.turn(self.clock.now(), self.clock.wall(), &mut self.connections);
        if let Some(next) = self.engine.take_batch() {
            self.hand_over(next);
        }
    }

    fn hand_over(&mut self, batch: WriteBatch) {
        if !self.log.hand_over(batch) {
            self.fail("the log thread has exited".to_owned());
        }
    }

    /// Handles a completed log write.
    pub fn batch_written(&mut self, written: Written) {
        self.log.note(&written);
        if let Err(error) = written.result {
            return self.fail(format!("{error}{}", error.advice()));
        }
        for group in written.pinned_by {
            self.engine.snapshot(ShardId(group));
        }
        self.engine.batch_written(written.batch);
    }

    fn send(&mut self, shared: &SharedNode) {
        // Sending wakes the receiver, and a follower that learns of a commit could take the CPU before the client does.
        if self.connections.dirty_count() <= CLIENTS_FIRST_MAX {
            self.flush(shared);
        }
        self.links.flush(&mut self.engine, shared);
        self.flush(shared);
    }

    fn flush(&mut self, shared: &SharedNode) {
        for key in self.connections.take_dirty() {
            self.flush_one(key, shared);
        }
        sockets::flush(self, shared);
    }

    fn flush_one(&mut self, key: usize, shared: &SharedNode) {
        let Some(connection) = self.connections.get(key) else { return };
        match connection.outlet.flush() {
            Ok(true) if connection.closing => handshake::shut_down(&connection.outlet.stream),
            Ok(true) | Err(_) => {}
            Ok(false) if connection.outlet.waits => {}
            Ok(false) => {
                connection.outlet.waits = true;
                let (shared, stream) = (Rc::clone(shared), Rc::clone(&connection.outlet.stream));
                spawn_local(async move {
                    let _ = stream.writable().await;
                    let node = &mut *shared.borrow_mut();
                    if let Some(connection) =
                        node.connections.get(key).filter(|c| Rc::ptr_eq(&c.outlet.stream, &stream))
                    {
                        connection.outlet.waits = false;
                        node.flush_one(key, &shared);
                    }
                });
            }
        }
    }

    fn handle_actions(&mut self, shared: &SharedNode, now: Moment) {
        for action in self.engine.take_actions() {
            match action {
                NodeAction::SendSnapshot { shard, to, node, message, state } => {
                    snapshot_transfer::send(self, shared, shard, to, &node, message, state);
                }
                NodeAction::WriteSnapshot { shard, point, state } => {
                    snapshot_transfer::write(self, shared, shard, point, state);
                }
                NodeAction::Spool(job) => spool::start(self, shared, job),
                NodeAction::Marked { shard, marked } => self.marks.keep(shard, marked, now),
                NodeAction::Garbage(garbage) => drop(tokio::task::spawn_blocking(move || drop(garbage))),
                NodeAction::Discard(state) => drop(tokio::task::spawn_blocking(move || drop(state))),
                NodeAction::CatalogChanged(catalog) => self.catalog_is(catalog),
                NodeAction::PeersChanged => self.catalog_changed.notify_one(),
                NodeAction::LogForgotten(shard) => removal::finish(self, shared, shard),
                NodeAction::OldCopy(found) => {
                    let error = self.data.give_up_old_copy(found);
                    self.fail(error.to_string());
                }
                NodeAction::StatusChanged => {
                    proxy_link::push_status(&self.engine, &mut self.connections, now, self.clock.wall())
                }
            }
        }
    }

    fn catalog_is(&mut self, catalog: Arc<Catalog>) {
        self.keyring().follow(&catalog);
        self.connections.catalog = Some(Arc::clone(&catalog));
        self.keep_catalog(&catalog);
        self.catalog_changed.notify_one();
        proxy_link::push_status(&self.engine, &mut self.connections, self.clock.now(), self.clock.wall());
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
        if level == self.engine.level() {
            return;
        }
        tracing::info!(%level, "the cluster's feature level was raised");
        self.engine.take_on(level);
        self.links.leave_older(level);
        self.connections.older_than(level).into_iter().for_each(|key| self.part_with_older(key));
    }

    /// Closes the connection of a peer that does not support the cluster's feature level.
    fn part_with_older(&mut self, key: usize) {
        let level = self.engine.level();
        let needed = level.came_with();
        self.goodbye(key, &format!("the cluster is at level {level} now: run release {needed} or newer"));
    }

    fn handle(&mut self, key: usize, message: WholeMessage<'_>) -> Result<(), FrameError> {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        if message.kind != Kind::Request {
            self.connections.hear(key, now);
        }
        match message.kind {
            Kind::Request => {
                proxy_link::take_request(&mut self.engine, &mut self.connections, key, message.payload, now, wall)?;
            }
            Kind::Heartbeat => {
                let heartbeat = Heartbeat::decode(message.payload)?;
                proxy_link::take_heartbeat(&self.engine, &mut self.connections, key, heartbeat, now, wall);
            }
            Kind::Proxy => {
                proxy_link::take_report(&mut self.connections, key, message.payload)?;
                self.vitals.proxies.hear(self.connections.peek(key).and_then(|connection| connection.proxy.as_ref()));
            }
            Kind::Load => super::telemetry::measures::take_load(&mut self.connections, key, message.payload, now)?,
            Kind::Roster => roster::tell(&mut self.connections, key, now),
            Kind::Orphan => super::control::orphans::take_question(self, key, message.payload)?,
            Kind::Raft => self.engine.peer_message(message.payload),
            Kind::LongRaft => {
                let Some(connection) = self.connections.get(key) else { return Ok(()) };
                let whole = join_piece(&mut connection.long, message.payload, MESSAGE_BYTES_MAX)?;
                whole.into_iter().for_each(|whole| self.engine.peer_message_whole(whole));
            }
            Kind::Clock => self.engine.peer_clock(message.payload, now, wall),
            Kind::Room => self.engine.peer_room(message.payload),
            Kind::Memory => {
                proxy_link::take_memory(&mut self.engine, &mut self.connections, key, message.payload, now, wall)?
            }
            Kind::Messages => {
                self.engine.note_activity();
                proxy_link::take_for_hub(&self.engine, &mut self.connections, key, message.payload, now, wall)?;
            }
            Kind::Reads => self.engine.peer_reads(message.payload, now, wall),
            Kind::EvictionTarget => self.engine.peer_eviction_target(message.payload),
            Kind::Acknowledged => self.engine.peer_reminds(message.payload),
            Kind::Move => self.engine.peer_move(message.payload, now, wall, &mut self.connections),
            Kind::CrossShard => self.engine.peer_cross_shard(message.payload, now, wall, &mut self.connections),
            Kind::Control => control::handle(self, key, message.payload)?,
            // A proxy may have reached this node by a wrong address. The first catalog must come from a node in the local `shards.toml`.
            Kind::Catalog if self.data.cluster().is_none() => {
                tracing::debug!("ignored an offered initial catalog")
            }
            Kind::Catalog => self.handle_catalog(split_numbered(message.payload)?.1),
            _ => return Err(FrameError::Malformed("out-of-place")),
        }
        Ok(())
    }

    /// Handles a catalog received from a peer.
    pub fn handle_catalog(&mut self, json: &[u8]) {
        let heard = self.engine.catalog().map(|catalog| catalog.cluster);
        match Catalog::decode(json) {
            Ok(catalog) if self.data.cluster().or(heard).is_some_and(|mine| mine != catalog.cluster) => {
                tracing::error!(other = %catalog.cluster, "refused a catalog from another cluster");
            }
            // A node without a cluster joins only a cluster that lists it, not whichever contacts it first.
            Ok(catalog) if self.data.cluster().is_none() && !catalog.nodes.contains_key(&self.name) => {
                tracing::warn!(cluster = %catalog.cluster, "refused a catalog that does not list this node");
            }
            Ok(catalog) => self.engine.adopt_catalog(catalog.into()),
            Err(error) => tracing::warn!("cannot decode an offered catalog: {error}"),
        }
        self.wake.notify_one();
    }

    /// Sends the reason, and then closes the connection.
    pub fn goodbye(&mut self, key: usize, reason: &str) {
        if let Some(connection) = self.connections.get_dirty(key) {
            put_message(&mut connection.outlet.out, Kind::Goodbye, |out| out.extend_from_slice(reason.as_bytes()));
            connection.closing = true;
        }
        self.wake.notify_one();
    }
}

/// Runs turns and ticks until the node ends.
pub async fn run_turns(shared: SharedNode) {
    let wake = Rc::clone(&shared.borrow().wake);
    let mut ticks = {
        let node = &mut *shared.borrow_mut();
        node.connections.read_budget = ReadBudget::new(node.clock.clone());
        Ticks::new(node.idle_sleep.clone(), node.clock.now())
    };
    // Sleep decisions use the time of the last tick, so that turns need not read the clock for them.
    let (mut ticked, mut ticked_at) = (0_u64, Moment::default());
    loop {
        tokio::select! {
            biased;
            () = wake.notified() => {}
            () = ticks.next() => {
                let node = &mut *shared.borrow_mut();
                let (now, wall) = (node.clock.now(), node.clock.wall());
                let passed = ticks.passed(now);
                node.engine.sleep_through(passed - 1);
                node.engine.tick(now, wall, &mut node.connections);
                sockets::tick(node);
                if passed == 1 {
                    node.log.look_around(now);
                }
                ticked_at = now;
                let before = ticked;
                ticked += passed;
                let is_due = |every: u64| ticked / every != before / every;
                if is_due(DISK_LOOK_TICKS)
                    && let Some(free) = node.data.free_bytes()
                {
                    node.engine.disk_has(free);
                }
                if before == 0 || is_due(if passed > 1 { 2 * PUBLISH_TICKS } else { PUBLISH_TICKS }) {
                    node.links.table.sweep();
                    node.marks.let_go_of_old(now);
                    vitals::look(node, now);
                    let refused = node.file_trouble.reason(node.engine.catalog().map_or(0, |c| c.version)).is_some();
                    node.metrics.publish(&node.engine, node.connections.len(), refused, now, node.clock.wall());
                }
            }
        }
        let node = &mut *shared.borrow_mut();
        node.turn(&shared);
        let is_stirred =
            node.engine.take_activity() || ticks.is_drowsy(ticked_at) && node.is_restless(ticks.silence_max());
        ticks.rest(is_stirred, ticked_at);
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
        Some(Admitted::Link(stream)) => serve_frames(&shared, Rc::new(stream)).await,
        Some(Admitted::Client(stream)) => sockets::serve(&shared, Rc::new(stream)).await,
        None => {}
    }
}

async fn serve_frames(shared: &SharedNode, stream: Rc<Stream>) {
    let handshake::Accepted { dialect, level, incarnation, rest } = match handshake::accept(shared, &stream).await {
        Ok(accepted) => accepted,
        Err(error) => return tracing::debug!("handshake: {error}"),
    };
    let key = {
        let node = &mut *shared.borrow_mut();
        let (key, now) = (node.connections.insert(Rc::clone(&stream), dialect), node.clock.now());
        if let Some(connection) = node.connections.get(key) {
            (connection.level, connection.directory) = (level, incarnation.map(|incarnation| (incarnation, now)));
        }
        if level < node.engine.level() {
            // The feature level was raised after the handshake.
            node.part_with_older(key);
        }
        key
    };
    let mut assembler = Assembler::new(MESSAGE_BYTES_MAX);
    let mut handed_over = None;
    let mut take = |node: &mut Node, bytes: &[u8]| {
        let mut consumed = 0;
        while handed_over.is_none() {
            // Backpressure: process the rest after the pending output is sent.
            if node.connections.get(key).is_some_and(|c| c.outlet.is_clogged()) {
                break;
            }
            let frame = match split_frame(&bytes[consumed..]) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return Err(error.to_string()),
            };
            consumed += frame.consumed;
            let handled = match assembler.push(frame) {
                Ok(Some(message)) if matches!(message.kind, Kind::Snapshot | Kind::Backup) => {
                    handed_over = Some((message.kind, message.payload.to_vec()));
                    Ok(())
                }
                Ok(Some(message)) => node.handle(key, message),
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            handled.map_err(|e| e.to_string())?;
            assembler.release();
        }
        Ok(if handed_over.is_some() { ControlFlow::Break(consumed) } else { ControlFlow::Continue(consumed) })
    };
    let mut tail = rest;
    let ended = read_until(shared, &stream, key, &mut tail, &mut take).await;
    if let Some((Kind::Backup, first)) = handed_over {
        super::control::backup::serve(shared, &stream, first, tail).await;
    } else if let Some((_, header)) = handed_over {
        snapshot_transfer::receive(shared, &stream, &header, tail).await;
    } else if let Err(error) = ended
        && error.kind() == io::ErrorKind::InvalidData
    {
        tracing::warn!("connection closed: {error}");
        shared.borrow_mut().goodbye(key, &error.to_string());
        let drained = Rc::clone(&stream);
        let _ = tokio::time::timeout(LINGER, handshake::closed(&drained)).await;
    }
    shared.borrow_mut().connections.remove(key);
}

/// The number of bytes consumed, and whether to continue reading.
type Taken = Result<ControlFlow<usize, usize>, String>;

/// Reads a socket until end of file, passing all unconsumed bytes to `take`, starting with `tail`. Stops early if `take` breaks,
/// or if the connection is closing. The unconsumed bytes remain in `tail`.
async fn read_until(
    shared: &SharedNode,
    stream: &Stream,
    key: usize,
    tail: &mut Vec<u8>,
    take: &mut impl FnMut(&mut Node, &[u8]) -> Taken,
) -> io::Result<()> {
    thread_local! {
        static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
    }
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let take_tail = |tail: &mut Vec<u8>, take: &mut dyn FnMut(&mut Node, &[u8]) -> Taken| {
        let node = &mut *shared.borrow_mut();
        let taken = take(node, tail).map_err(invalid)?;
        let (ControlFlow::Continue(consumed) | ControlFlow::Break(consumed)) = taken;
        tail.drain(..consumed);
        node.wake.notify_one();
        io::Result::Ok(taken.is_break() || node.connections.get(key).is_none_or(|c| c.closing))
    };
    if !tail.is_empty() && take_tail(tail, take)? {
        return Ok(());
    }
    loop {
        stream.readable().await?;
        let done = SCRATCH.with_borrow_mut(|scratch| {
            let count = match stream.try_read(scratch) {
                Ok(0) => return Ok(true),
                Ok(count) => count,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(e) => return Err(e),
            };
            let node = &mut *shared.borrow_mut();
            let taken = if tail.is_empty() {
                let taken = take(node, &scratch[..count]).map_err(invalid)?;
                let (ControlFlow::Continue(consumed) | ControlFlow::Break(consumed)) = taken;
                tail.extend_from_slice(&scratch[consumed..count]);
                taken
            } else {
                tail.extend_from_slice(&scratch[..count]);
                let taken = take(node, tail).map_err(invalid)?;
                let (ControlFlow::Continue(consumed) | ControlFlow::Break(consumed)) = taken;
                tail.drain(..consumed);
                taken
            };
            if tail.is_empty() && tail.capacity() > READ_BYTES {
                *tail = Vec::new();
            }
            node.wake.notify_one();
            Ok(taken.is_break() || node.connections.get(key).is_none_or(|c| c.closing))
        })?;
        if done {
            return Ok(());
        }
        // Check before yielding: input held back by backpressure must be processed even if the buffer drains meanwhile.
        let mut is_left = is_clogged(shared, key);
        // A ready socket never suspends the task, so yield to keep a fast sender from starving the others.
        tokio::task::yield_now().await;
        while is_left {
            await_room(shared, key).await?;
            if take_tail(tail, take)? {
                return Ok(());
            }
            is_left = is_clogged(shared, key);
        }
    }
}

fn is_clogged(shared: &SharedNode, key: usize) -> bool {
    shared.borrow_mut().connections.get(key).is_some_and(|connection| connection.outlet.is_clogged())
}

/// Waits until the connection's output buffer is within its limit.
///
/// # Errors
/// The connection is broken, or the peer has stopped reading.
async fn await_room(shared: &SharedNode, key: usize) -> io::Result<()> {
    loop {
        let stream = match shared.borrow_mut().connections.get(key) {
            Some(connection) if connection.outlet.is_clogged() => Rc::clone(&connection.outlet.stream),
            _ => return Ok(()),
        };
        await_reader(&stream, UNREAD_MAX).await?;
        let node = &mut *shared.borrow_mut();
        node.flush_one(key, shared);
    }
}

/// Waits until the peer reads some output. The timeout is needed because its buffered output holds memory.
async fn await_reader(stream: &Stream, timeout: std::time::Duration) -> io::Result<()> {
    tokio::time::timeout(timeout, stream.writable()).await.unwrap_or_else(|_| {
        tracing::warn!("connection closed: the peer is not reading its replies");
        // This wakes any task that is waiting to write.
        handshake::shut_down(stream);
        Err(io::ErrorKind::TimedOut.into())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn who_reads_nothing_is_not_waited_for_without_end() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let mut reader = std::net::TcpStream::connect(listener.local_addr().expect("it listens")).expect("it accepts");
        let (stream, _) = listener.accept().await.expect("somebody connected");
        let stream = Stream::from(stream);
        while stream.writable().await.is_ok() && stream.try_write(&[0; 65_536]).is_ok() {}
        let late = await_reader(&stream, Duration::from_millis(20)).await;
        assert_eq!(late.expect_err("nothing was read").kind(), io::ErrorKind::TimedOut);
        let reads = std::thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
        await_reader(&stream, Duration::from_secs(60)).await.expect("it is read again");
        drop(stream);
        reads.join().expect("it does not panic").expect("the stream ends");
    }
}
