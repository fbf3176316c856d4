//! The client-facing side of a proxy: it parses client input into requests for a [`Backend`], and turns the answers into client output.
//!
//! The code is generic over the backend and monomorphized, so the request path has no dynamic dispatch. It has no I/O, clock or threads:
//! an I/O shell owns the sockets. The shell calls `client_*` and [`Frontend::tick`], then [`Frontend::settle`]. It then writes to the
//! clients that [`Frontend::dirty_clients`] lists, and executes [`Frontend::take_actions`].
//!
//! A request is parsed in place (`intake`), routed to its shard (`route`), and given a record (`request`) and a position in its client's
//! reply order (`client`). The backend sends it and delivers the answer, which the client gets after all earlier replies (`replies`).
//! Commands that need no shard are answered here: `commands` builds the reply, and `local` applies the side effects. Transactions are
//! buffered in the client's session (`multi`, `transaction`). Multi-shard requests are split, and their replies merged (`scatter`).
//!
//! Invariants: replies are sent in request order; each request is answered exactly once; an idle client owns no buffers.

pub mod access;
pub mod backend;
pub mod commands;
pub mod connection;
pub mod limits;
pub mod protocols;
pub mod routing;
#[cfg(test)]
pub mod scripted;
pub mod scripts;
pub mod stats;
#[cfg(test)]
mod tests;
pub mod transaction;

use std::sync::Arc;
use std::time::Duration;

use slab::Slab;

pub use backend::{Backend, Taken};
pub use commands::{
    Behind, ConnectionAction, Context, MemoryRequest, Parameters, ProcessInfo, ServerState, SlowRequest, answer,
    needs_views,
};
pub use connection::session::{ClientProtocol, Session};
pub use stats::server_stats::{ClientView, ConnectionInfo, ServerStats};
pub use transaction::Transaction;

use self::access::guard::Guard;
use self::connection::client::Client;
use self::connection::intake::Parsing;
use self::connection::outbox::KEPT_BYTES_MAX;
use self::connection::pause::ClientPause;
use self::limits::WorkerLimits;
use self::routing::request::Requests;
use self::stats::load::sampling::RequestSampler;
use self::stats::metrics::WorkerStats;
use self::stats::process::Process;
use crate::admin_client::operator::Target;
use crate::cluster_view::health::HealthTimes;
use crate::cluster_view::routing::NodeIndex;
use crate::net::Moment;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Limits;
use crate::topology::{Catalog, ClusterId, LogTime, SessionId};

/// The maximum number of empty buffers kept for reuse.
const POOLED_BUFFERS_MAX: usize = 1024;
/// The interval between scans for expired requests and for clients that do not read their replies.
const DEADLINE_SCAN: Duration = Duration::from_millis(100);
/// The key of the pseudo-client that owns the backend's internal requests. It has no socket. It is reserved at startup, because under the
/// reused key of a closed client it would receive the remaining events of that client's socket.
pub const NOBODY: u32 = 0;

/// The configuration of one worker's frontend.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Limits on clients, queues and timeouts.
    pub limits: WorkerLimits,
    /// Size limits for one request.
    pub request_limits: Limits,
    /// The timeouts that determine a node's health.
    pub health: HealthTimes,
    /// Reads prefer replicas in this zone.
    pub zone: Option<String>,
    /// The name under which nodes log this proxy.
    pub name: String,
    /// How many workers the proxy has.
    pub workers: usize,
    /// Seeds the choices among replicas and the jitter.
    pub seed: u64,
    /// The session part of this worker's write IDs. Its blocked clients use adjacent session IDs.
    pub session: SessionId,
}

/// The state that a worker shares with the rest of its process.
#[derive(Clone, Debug)]
pub struct Shared {
    /// This worker's counters.
    pub stats: Arc<WorkerStats>,
    /// Process-wide statistics.
    pub process: Arc<Process>,
    /// The state behind `CONFIG` and `SLOWLOG`.
    pub server_state: Arc<ServerState>,
}

/// An instruction to the I/O shell.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open a backend connection to this address, and report the result.
    Connect(NodeIndex, String),
    /// Like `Connect`, but if the name resolves to several addresses, start with the one at this index.
    ConnectInTurn(NodeIndex, String, usize),
    /// Probe this node of this cluster at this address, in addition to the existing connection, and report if it responds.
    SoundOut(NodeIndex, Box<Target>, Option<ClusterId>),
    /// Close this backend connection, or cancel the connect. It is already treated as lost.
    Disconnect(NodeIndex),
    /// Close this client (key, ID). Its state is already freed, and the key may have been reused.
    CloseClient(u32, u64),
    /// Resume reading from this client.
    ResumeClient(u32),
    /// A newer catalog was received.
    CatalogLearned(Arc<Catalog>),
    /// Collect the connections of all workers for a client (key, ID), and deliver them with [`Frontend::take_views`].
    CollectViews(u32, u64),
    /// Make all workers close the clients with these IDs.
    Kill(Vec<u64>),
    /// Make all workers pause requests, or only writes, until this time.
    Pause(Moment, bool),
    /// Make this client's worker unblock it.
    Unblock(u64, CancelHow),
    /// Forward an invalidation to the recipient's worker, which calls [`Backend::take_redirected`].
    Redirect(connection::subscriptions::Redirected),
    /// Make all workers send these lines to their monitors, with [`Frontend::show_monitors`].
    ShowMonitors(Vec<u8>),
    /// Export all data as an RDB file for a client (key, ID), and deliver it with [`Frontend::take_sync_news`].
    Export(u32, u64, connection::sync::SyncWish),
}

/// One worker's clients, and the backend that serves them.
#[derive(Debug)]
pub struct Frontend<B: Backend> {
    /// Executes the requests that need a shard.
    pub backend: B,
    /// The worker's configuration.
    pub settings: Settings,
    /// This worker's counters.
    pub stats: Arc<WorkerStats>,
    /// Process-wide statistics.
    pub process: Arc<Process>,
    /// The state behind `CONFIG` and `SLOWLOG`, and what is reported to clients about the backend servers.
    pub server_state: Arc<ServerState>,
    /// The time that the shell last supplied.
    pub now: Moment,
    /// The wall clock and the monotonic time at the last tick.
    wall: (LogTime, Moment),
    /// All clients, by key.
    pub clients: Slab<Client<B>>,
    /// All unanswered requests.
    pub requests: Requests<B>,
    /// The number of requests that cannot be sent yet.
    pub waiting: usize,
    /// The total size of those requests.
    pub waiting_bytes: usize,
    /// The total size of unread replies at the last scan.
    unread_bytes: usize,
    /// The total size of all clients' watched keys and queued commands.
    pub transaction_bytes: usize,
    parsing: Parsing,
    buffers: Vec<Vec<u8>>,
    dirty_clients: Vec<u32>,
    /// Clients (key, ID) whose input can be resumed.
    pub resumable: Vec<(u32, u64)>,
    /// Clients (key, ID) to retry at the next tick.
    pub postponed: Vec<(u32, u64)>,
    /// Subscribers (key, ID) to disconnect at the end of the turn.
    dismissed: Vec<(u32, u64)>,
    /// Clients (key, ID) that have sent `MONITOR`.
    monitors: Vec<(u32, u64)>,
    /// Whether the backend has deferred work for [`Backend::settle`].
    pub recheck: bool,
    /// Other workers' connections, by the ID of the client that requested them.
    views_for: Vec<(u64, Vec<ClientView>)>,
    pause: ClientPause,
    guard: Guard,
    registry: scripts::RegistryView,
    sampler: RequestSampler,
    /// The slow log threshold.
    slow_from: Option<Duration>,
    next_deadline_scan: Moment,
    /// Pending actions for the shell.
    pub actions: Vec<Action>,
}

impl<B: Backend> Frontend<B> {
    /// Creates a frontend with no clients and a new backend.
    pub fn new(settings: Settings, shared: Shared, now: Moment) -> Self {
        let Shared { stats, process, server_state } = shared;
        let mut clients = Slab::new();
        let backend = B::new(&settings, now);
        let nobody = Session::new(0, ReadLevel::Session, now);
        clients.insert(Client::new(nobody, backend.new_client(), now));
        Self {
            backend,
            sampler: RequestSampler::new(settings.seed),
            settings,
            stats,
            guard: Guard::new(process.access.users(), now),
            process,
            slow_from: slow_from(&server_state),
            server_state,
            now,
            wall: (LogTime(0), now),
            clients,
            requests: Requests::default(),
            waiting: 0,
            waiting_bytes: 0,
            unread_bytes: 0,
            transaction_bytes: 0,
            parsing: Parsing::default(),
            buffers: Vec::new(),
            dirty_clients: Vec::new(),
            resumable: Vec::new(),
            postponed: Vec::new(),
            dismissed: Vec::new(),
            monitors: Vec::new(),
            recheck: false,
            views_for: Vec::new(),
            pause: ClientPause::default(),
            registry: scripts::RegistryView::default(),
            next_deadline_scan: now,
            actions: Vec::new(),
        }
    }

    /// Sets the current time. Called once per turn, before any input is passed in.
    pub fn at(&mut self, now: Moment) {
        self.now = now;
        self.slow_from = slow_from(&self.server_state);
    }

    /// The number of connected clients.
    pub fn client_count(&self) -> usize {
        self.clients.len() - 1
    }

    /// Whether all clients are gone and no request to a shard is outstanding.
    pub fn is_drained(&self) -> bool {
        self.client_count() == 0 && self.requests.used() == 0
    }

    /// The clients that have a socket.
    fn real_clients(&self) -> impl Iterator<Item = (u32, &Client<B>)> {
        self.clients.iter().map(|(key, client)| (key as u32, client)).filter(|(key, _)| *key != NOBODY)
    }

    /// How many clients have replies to send.
    pub const fn dirty_count(&self) -> usize {
        self.dirty_clients.len()
    }

    /// Clients with replies to send, each once.
    pub fn dirty_clients(&mut self) -> Vec<u32> {
        let mut list = std::mem::take(&mut self.dirty_clients);
        list.retain(|key| self.clients.get_mut(*key as usize).is_some_and(|c| std::mem::take(&mut c.dirty)));
        list
    }

    /// Returns the list, so that its allocation is reused.
    pub fn reuse_dirty_clients(&mut self, mut list: Vec<u32>) {
        if self.dirty_clients.is_empty() {
            list.clear();
            self.dirty_clients = list;
        }
    }

    /// Takes the pending actions for the shell.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Whether there is something for the shell to do.
    pub fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Whether [`Self::settle`] or the shell has more to do.
    #[inline]
    pub fn is_unsettled(&self) -> bool {
        !self.resumable.is_empty() || !self.actions.is_empty() || self.recheck
    }

    /// Whether something waits on a timer, so that the next tick should come soon.
    pub fn is_waiting(&self) -> bool {
        !self.postponed.is_empty() || B::is_waiting(self)
    }

    /// Whether no request has arrived for a while, so that ticks can be infrequent.
    pub fn is_at_rest(&self) -> bool {
        !self.guard.holds_clients() && B::is_at_rest(self)
    }

    /// Does the work that this turn has unblocked: sends waiting requests, and resumes stalled clients.
    pub fn settle(&mut self) {
        B::settle(self);
        self.close_dismissed();
        while let Some((key, id)) = self.resumable.pop() {
            self.resume_client(key, id);
        }
    }

    /// Runs the timers: deadlines, slow readers, and the backend's periodic work.
    pub fn tick(&mut self, now: Moment, wall: LogTime) {
        self.at(now);
        self.wall = (wall, now);
        B::tick(self);
        self.tick_guard();
        if now >= self.next_deadline_scan {
            self.next_deadline_scan = now + DEADLINE_SCAN;
            B::expire(self);
            self.watch_readers();
            self.close_idle_clients();
            self.forget_former_monitors();
            self.flush_if_due();
            self.expire_held_jobs();
            self.tick_offers();
            self.report();
        }
        // Deduplicate: a client that stalls again for both reasons would otherwise double its entries at every tick.
        self.postponed.sort_unstable();
        self.postponed.dedup();
        self.resumable.append(&mut self.postponed);
    }

    fn report(&self) {
        let stats = &self.stats;
        stats.connections.set(self.client_count() as u64);
        stats.in_flight.set(self.requests.used() as u64);
        stats.waiting.set(self.waiting as u64);
        stats.transaction_bytes.set(self.transaction_bytes as u64);
        self.backend.report(stats);
    }

    /// Returns a buffer to the pool.
    pub fn pool_buffer(&mut self, mut buffer: Vec<u8>) {
        if (1..=KEPT_BYTES_MAX).contains(&buffer.capacity()) && self.buffers.len() < POOLED_BUFFERS_MAX {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// An empty buffer, from the pool if possible.
    pub fn pooled_buffer(&mut self) -> Vec<u8> {
        self.buffers.pop().unwrap_or_default()
    }
}

/// The slow log threshold, or `None` if `CONFIG SET` has disabled the log.
fn slow_from(server_state: &ServerState) -> Option<Duration> {
    server_state.parameters.slow_from_microseconds().map(Duration::from_micros)
}
