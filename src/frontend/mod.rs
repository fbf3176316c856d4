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
//! [`Frontend`] coordinates parts that own their state and cannot reach it: the client table, the request pool, backpressure, the
//! transactions' memory, the access guard, the script registry view and its offers, the monitors, and others.
//!
//! Invariants: replies are sent in request order; each request is answered exactly once; an idle client owns no buffers.

pub mod access;
pub mod backend;
pub mod capabilities;
pub mod commands;
pub mod connection;
mod env;
pub mod limits;
mod order;
pub mod protocols;
pub mod routing;
#[cfg(test)]
pub mod scripted;
pub mod scripts;
pub mod search;
pub mod stats;
#[cfg(test)]
mod tests;
pub mod transaction;

use std::sync::Arc;
use std::time::Duration;

pub use backend::{Backend, ShardMap, Taken, TickRate};
pub use commands::{
    Behind, ConnectionAction, Context, MemoryRequest, Parameters, Preset, ProcessInfo, ServerState, SlowRequest,
    answer, needs_views,
};
pub use connection::client::{ClientId, ClientRef};
pub use connection::session::{PortRole, Session};
pub use env::Env;
pub use order::OrderLimit;
pub use order::messages::{lane_of, slot_of};
pub use protocols::codec::ClientProtocol;
pub use stats::server_stats::{ClientView, ConnectionInfo, ServerStats};
pub use transaction::Transaction;

use self::access::guard::Guard;
use self::capabilities::Capability;
use self::commands::peer_views::PeerViews;
use self::connection::backpressure::Backpressure;
use self::connection::client::Client;
use self::connection::intake::Parsing;
use self::connection::monitor::Monitors;
use self::connection::pause::ClientPause;
use self::connection::table::ClientTable;
use self::connection::unblock::{Unblock, Unblocks};
use self::limits::WorkerLimits;
use self::protocols::beanstalk::expire_held_jobs;
use self::protocols::sentinel::SentinelListeners;
use self::routing::request::Requests;
use self::stats::load::holds::Holds;
use self::stats::load::sampling::RequestSampler;
use self::stats::metrics::WorkerStats;
use self::stats::process::Process;
use self::transaction::TransactionMemory;
use crate::cluster::client::operator::Target;
use crate::cluster::health::HealthTimes;
use crate::cluster::routing::NodeIndex;
use crate::net::Moment;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::OutageErrors;
use crate::protocol::resp::request::Limits;
use crate::topology::{Catalog, ClusterId, LogTime, SessionId};

/// The interval between scans for expired requests and for clients that do not read their replies.
const DEADLINE_SCAN: Duration = Duration::from_millis(100);
/// The ID of the pseudo-client that owns the backend's internal requests. It has no socket. It is reserved at startup, because under the
/// reused ID of a closed client it would receive the remaining events of that client's socket.
pub const NOBODY: ClientId = ClientId(0);

#[derive(Clone, Debug)]
pub struct Settings {
    /// Limits on clients, queues and timeouts.
    pub limits: WorkerLimits,
    pub request_limits: Limits,
    /// The order limit that connections start with.
    pub order: OrderLimit,
    pub outage_errors: OutageErrors,
    /// The timeouts that determine a node's health.
    pub health: HealthTimes,
    /// Reads prefer replicas in this zone.
    pub zone: Option<String>,
    /// The name under which nodes log this proxy.
    pub name: String,
    pub workers: usize,
    /// Seeds the choices among replicas and the jitter.
    pub seed: u64,
    /// The session part of this worker's write IDs. Its blocked clients use adjacent session IDs.
    pub session: SessionId,
}

/// The state that a worker shares with the rest of its process.
#[derive(Clone, Debug)]
pub struct Shared {
    pub stats: Arc<WorkerStats>,
    pub process: Arc<Process>,
    /// The state behind `CONFIG` and `SLOWLOG`.
    pub server_state: Arc<ServerState>,
}

/// An instruction to the I/O shell.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open a backend connection to this address, and report the result.
    Connect(NodeIndex, String),
    /// Like `Connect`, but if the name resolves to several addresses, start with the one at this index. Use TLS if it has a target.
    ConnectInTurn(NodeIndex, String, usize, Option<Box<crate::topology::config::TlsTarget>>),
    /// Probe this node of this cluster at this address, in addition to the existing connection, and report if it responds.
    Probe(NodeIndex, Box<Target>, Option<ClusterId>),
    /// Close this backend connection, or cancel the connect. It is already treated as lost.
    Disconnect(NodeIndex),
    /// Close this client. Its state is already freed, and its ID may have been reused.
    CloseClient(ClientRef),
    /// Resume reading from this client.
    ResumeClient(ClientId),
    /// A newer catalog was received.
    CatalogLearned(Arc<Catalog>),
    /// Collect the connections of all workers for a client, and deliver them with [`Frontend::take_views`].
    CollectViews(ClientRef),
    /// Make all workers close the clients with these serial numbers.
    Kill(Vec<u64>),
    /// Make all workers pause requests, or only writes, until this time.
    Pause(Moment, bool),
    /// Make this client's worker unblock it.
    Unblock(Unblock),
    /// Forward an invalidation to the recipient's worker, which calls [`Frontend::deliver_redirected`].
    Redirect(connection::subscriptions::Redirected),
    /// Pass a step of a fence to its worker, which calls [`Frontend::deliver_fence_mail`].
    Fence(connection::subscriptions::FenceMail),
    /// Make all workers send these lines to their monitors, with [`Frontend::show_monitors`].
    ShowMonitors(Vec<u8>),
    /// Export all data as an RDB file for a client, and deliver it with [`Frontend::take_sync_news`].
    Export(ClientRef, connection::sync::SyncWish),
}

/// The actions that the shell has not taken yet. Only the shell can remove one.
#[derive(Debug, Default)]
pub struct Actions(Vec<Action>);

impl Actions {
    pub fn push(&mut self, action: Action) {
        self.0.push(action);
    }
}

/// One worker's clients, and the backend that serves them. A backend sees only the fields that are `pub(crate)`.
#[derive(Debug)]
pub struct Frontend<B: Backend> {
    /// Executes the requests that need a shard.
    pub(crate) backend: B,
    pub(crate) env: Env,
    pub(crate) clients: ClientTable<B>,
    /// All unanswered requests.
    pub(crate) requests: Requests<B>,
    /// The totals that limit how many requests are accepted.
    pub(crate) backpressure: Backpressure,
    pub(crate) actions: Actions,
    pub(crate) memory: limits::memory::WorkerMemory,
    transactions: TransactionMemory,
    parsing: Parsing,
    monitors: Monitors,
    sentinel: SentinelListeners,
    peer_views: PeerViews,
    unblocks: Unblocks,
    pause: ClientPause,
    guard: Guard,
    registry: scripts::RegistryView,
    offers: scripts::ShareQueue,
    sampler: RequestSampler,
    holds: Holds,
    hot_slots: routing::hot_slots::HotSlots,
    next_deadline_scan: Moment,
}

impl<B: Backend> Frontend<B> {
    pub fn new(settings: Settings, shared: Shared, now: Moment) -> Self {
        let backend = B::new(&settings, now);
        let nobody = Session::new(0, ReadLevel::Session, now);
        let clients = ClientTable::new(Client::new(nobody, backend.new_client(), now));
        Self {
            backend,
            sampler: RequestSampler::new(settings.seed),
            backpressure: Backpressure::new(settings.limits),
            memory: limits::memory::WorkerMemory::new(Arc::clone(&shared.process.client_memory), settings.workers),
            guard: Guard::new(shared.process.access.users(), now),
            env: Env::new(settings, shared, now),
            clients,
            requests: Requests::default(),
            transactions: TransactionMemory::default(),
            parsing: Parsing::default(),
            monitors: Monitors::default(),
            sentinel: SentinelListeners::default(),
            peer_views: PeerViews::default(),
            unblocks: Unblocks::default(),
            holds: Holds::default(),
            hot_slots: routing::hot_slots::HotSlots::default(),
            offers: scripts::ShareQueue::default(),
            pause: ClientPause::default(),
            registry: scripts::RegistryView::default(),
            next_deadline_scan: now,
            actions: Actions::default(),
        }
    }

    /// Sets the current time. Called once per turn, before any input is passed in.
    pub fn at(&mut self, now: Moment) {
        self.env.refresh(now);
    }

    pub fn client_count(&self) -> usize {
        self.clients.count()
    }

    /// Whether all clients are gone and no request to a shard is outstanding.
    pub fn is_drained(&self) -> bool {
        self.client_count() == 0 && self.requests.used() == 0
    }

    /// The memory of all clients' transactions.
    pub const fn transaction_bytes(&self) -> usize {
        self.transactions.bytes()
    }

    pub const fn dirty_count(&self) -> usize {
        self.clients.dirty_count()
    }

    /// Clients with replies to send, each once.
    pub fn dirty_clients(&mut self) -> Vec<ClientId> {
        self.clients.take_dirty()
    }

    /// Returns the list, so that its allocation is reused.
    pub fn reuse_dirty_clients(&mut self, list: Vec<ClientId>) {
        self.clients.reuse_dirty(list);
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions.0)
    }

    pub fn has_actions(&self) -> bool {
        !self.actions.0.is_empty()
    }

    /// Whether [`Self::settle`] or the shell has more to do.
    #[inline]
    pub fn is_unsettled(&self) -> bool {
        self.clients.has_due_clients() || self.has_actions() || self.backend.has_deferred_work()
    }

    pub fn tick_rate(&self) -> TickRate {
        if self.clients.has_postponed() || self.unblocks.holds_execs() || self.memory.has_waiters() {
            return TickRate::Fast;
        }
        match B::tick_rate(self) {
            TickRate::Idle if self.guard.throttles_any() => TickRate::Normal,
            rate => rate,
        }
    }

    /// Does the work that this turn has unblocked: sends waiting requests, and resumes stalled clients.
    pub fn settle(&mut self) {
        if self.unblocks.holds_execs() {
            self.release_execs();
        }
        B::settle(self);
        if self.memory.is_review_due(self.env.now) {
            self.review_memory();
        }
        while let Some(id) = self.clients.next_dismissed() {
            self.close_client(id);
        }
        while let Some(id) = self.clients.next_resumed(&self.env.stats) {
            self.resume_client(id);
        }
        while let Some(pubsub) = B::PubSub::SUPPORT
            && let Some(id) = self.clients.next_publisher()
        {
            self.send_deferred(pubsub, id);
        }
    }

    /// Runs the timers: deadlines, slow readers, and the backend's periodic work.
    pub fn tick(&mut self, now: Moment, wall: LogTime) {
        self.env.tick(now, wall);
        B::tick(self);
        self.guard.tick(&mut self.clients, &self.env.process.access, now);
        if now >= self.next_deadline_scan {
            self.next_deadline_scan = now + DEADLINE_SCAN;
            B::expire(self);
            self.watch_readers();
            self.review_memory();
            self.close_idle_clients();
            self.monitors.prune(&mut self.clients, &self.env.server_state);
            self.flush_if_due();
            expire_held_jobs(&mut self.clients, &self.env);
            self.tick_offers();
            self.report();
            self.tick_sentinel();
        }
        self.clients.tick();
    }

    fn report(&self) {
        let stats = &self.env.stats;
        stats.connections.set(self.client_count() as u64);
        stats.in_flight.set(self.requests.used() as u64);
        stats.waiting.set(self.backpressure.waiting().0 as u64);
        stats.transaction_bytes.set(self.transaction_bytes() as u64);
        stats.readiness.observe(self.backend.reach(), self.env.now());
        self.backend.report(stats);
    }
}
