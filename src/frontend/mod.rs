//! The side that faces clients: their bytes in, requests for a [`Backend`], its answers, bytes for clients out.
//!
//! It exists once, and is compiled once for each backend, so that the path of a request pays nothing for it. It is free of IO, clock and
//! threads: a shell has the sockets. The shell calls `client_*` and [`Frontend::tick`], then [`Frontend::settle`], then sends what
//! [`Frontend::dirty_clients`] names and carries out [`Frontend::take_actions`].
//!
//! The life of a request: a client's bytes are parsed where they lie (`intake`); its shard is found (`route`); it takes a record (`request`)
//! and its place in the client's order of replies (`client`); the backend sends it, and brings the answer, which goes to the client when all
//! before it have gone (`replies`). What needs no shard is answered here: `commands` says what, `local` what follows from it. Transactions are
//! put together in the client's session (`multi`, `transaction`), and requests over several shards are cut and put together (`scatter`).
//!
//! Invariants: replies leave in the order of the requests; a request is answered exactly once; an idle client owns no buffers.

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
use crate::cluster_view::health::HealthTimes;
use crate::cluster_view::operator::Target;
use crate::cluster_view::routing::NodeIndex;
use crate::net::Moment;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Limits;
use crate::topology::{Catalog, ClusterId, LogTime, SessionId};

/// How many empty buffers are kept for the next client.
const POOLED_BUFFERS_MAX: usize = 1024;
/// How often it is looked for requests that wait too long, and for clients that do not read.
const DEADLINE_SCAN: Duration = Duration::from_millis(100);
/// The place of the client on whose behalf the backend asks by itself. It has no socket, and is there from the start: in the place of a client
/// that has gone it would get what that one's socket still has to tell.
pub const NOBODY: u32 = 0;

/// What a worker's client side is made with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Bounds on clients and waits.
    pub limits: WorkerLimits,
    /// Bounds on one request.
    pub request_limits: Limits,
    /// How nodes are judged.
    pub health: HealthTimes,
    /// Reads prefer replicas in this zone.
    pub zone: Option<String>,
    /// What nodes log this proxy as.
    pub name: String,
    /// How many workers the proxy has.
    pub workers: usize,
    /// Seeds the choices among replicas and the jitter.
    pub seed: u64,
    /// Names this worker's writes, together with a number; its blocked clients have sessions next to it.
    pub session: SessionId,
}

/// What it shares with the rest of its process.
#[derive(Clone, Debug)]
pub struct Shared {
    /// What this worker counts.
    pub stats: Arc<WorkerStats>,
    /// The process's numbers.
    pub process: Arc<Process>,
    /// What `CONFIG` and `SLOWLOG` are about.
    pub server_state: Arc<ServerState>,
}

/// Something that only the shell can do.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open a connection for the backend to this address, and report how that went.
    Connect(NodeIndex, String),
    /// The same; of several addresses that the name has, begin with the one in this place.
    ConnectInTurn(NodeIndex, String, usize),
    /// Ask this node, of this cluster, at this address, beside the connection that there is; if it answers, report that.
    SoundOut(NodeIndex, Box<Target>, Option<ClusterId>),
    /// Close this connection of the backend, or stop opening it. It counts as lost already.
    Disconnect(NodeIndex),
    /// Close this client (place and id). It is forgotten already, and the place may be another's by now.
    CloseClient(u32, u64),
    /// This client may be read again.
    ResumeClient(u32),
    /// A newer catalog was learned.
    CatalogLearned(Arc<Catalog>),
    /// A client (place and id) asks for the connections of all workers; report with [`Frontend::take_views`].
    CollectViews(u32, u64),
    /// All workers are to close the clients with these ids.
    Kill(Vec<u64>),
    /// All workers are to take no requests until then, or only reads.
    Pause(Moment, bool),
    /// The worker of this client is to end its wait.
    Unblock(u64, CancelHow),
    /// The worker of the client that this is for is to take it: [`Backend::take_redirected`].
    Redirect(connection::subscriptions::Redirected),
    /// All workers are to give these lines to their monitors: [`Frontend::show_monitors`].
    ShowMonitors(Vec<u8>),
    /// A client (place and id) is to get an RDB file of all data: [`Frontend::take_sync_news`].
    Export(u32, u64, connection::sync::SyncWish),
}

/// One worker's clients, and the backend that serves them.
#[derive(Debug)]
pub struct Frontend<B: Backend> {
    /// Who answers what needs a shard.
    pub backend: B,
    /// What it was made with.
    pub settings: Settings,
    /// What it counts.
    pub stats: Arc<WorkerStats>,
    /// The process's numbers.
    pub process: Arc<Process>,
    /// What `CONFIG` and `SLOWLOG` are about, and what clients are told of the servers behind.
    pub server_state: Arc<ServerState>,
    /// The clock, as it was told last.
    pub now: Moment,
    /// The wall clock at the last tick, and when that was.
    wall: (LogTime, Moment),
    /// All clients, by their places.
    pub clients: Slab<Client<B>>,
    /// All requests that are not answered.
    pub requests: Requests<B>,
    /// Requests that wait until they can be sent.
    pub waiting: usize,
    /// Their bytes.
    pub waiting_bytes: usize,
    /// Bytes of replies that clients had not read when they were last looked through.
    unread_bytes: usize,
    /// What all clients watch and queued.
    pub transaction_bytes: usize,
    parsing: Parsing,
    buffers: Vec<Vec<u8>>,
    dirty_clients: Vec<u32>,
    /// Clients that may go on: place and id.
    pub resumable: Vec<(u32, u64)>,
    /// Clients that are looked at again with the next tick: place and id.
    pub postponed: Vec<(u32, u64)>,
    /// Listeners that are closed at the end of the turn: place and id.
    dismissed: Vec<(u32, u64)>,
    /// Clients that have said `MONITOR`: place and id.
    monitors: Vec<(u32, u64)>,
    /// Whether the backend has something to catch up on: [`Backend::settle`].
    pub recheck: bool,
    /// Connections of other workers, by the client that asked for them.
    views_for: Vec<(u64, Vec<ClientView>)>,
    pause: ClientPause,
    guard: Guard,
    registry: scripts::RegistryView,
    sampler: RequestSampler,
    /// From when on a request is slow.
    slow_from: Option<Duration>,
    next_deadline_scan: Moment,
    /// What the shell has to do.
    pub actions: Vec<Action>,
}

impl<B: Backend> Frontend<B> {
    /// Without clients, before a backend that knows nothing yet.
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

    /// Tells the time; called before bytes are, once per turn.
    pub fn at(&mut self, now: Moment) {
        self.now = now;
        self.slow_from = slow_from(&self.server_state);
    }

    /// How many clients there are.
    pub fn client_count(&self) -> usize {
        self.clients.len() - 1
    }

    /// Whether every client is gone, and the shards know of all that they have to know.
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

    /// Gives the list back, for its memory.
    pub fn reuse_dirty_clients(&mut self, mut list: Vec<u32>) {
        if self.dirty_clients.is_empty() {
            list.clear();
            self.dirty_clients = list;
        }
    }

    /// What the shell has to do.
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

    /// Whether something waits for a moment, so that ticks should come soon.
    pub fn is_waiting(&self) -> bool {
        !self.postponed.is_empty() || B::is_waiting(self)
    }

    /// Whether nobody has asked anything for a while, so that ticks may be rare.
    pub fn is_at_rest(&self) -> bool {
        !self.guard.holds_clients() && B::is_at_rest(self)
    }

    /// Catches up on what became possible in this turn: waiting requests, clients that may be read again.
    pub fn settle(&mut self) {
        B::settle(self);
        self.close_dismissed();
        while let Some((key, id)) = self.resumable.pop() {
            self.resume_client(key, id);
        }
    }

    /// Lets time pass: deadlines, slow readers, whatever the backend does by the clock.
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
        // Each once: one that is stalled again by both of its reasons would be there twice as often with each tick.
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

    /// Takes a buffer back that is not needed any more.
    pub fn pool_buffer(&mut self, mut buffer: Vec<u8>) {
        if (1..=KEPT_BYTES_MAX).contains(&buffer.capacity()) && self.buffers.len() < POOLED_BUFFERS_MAX {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// An empty buffer, one that was used before if there is one.
    pub fn pooled_buffer(&mut self) -> Vec<u8> {
        self.buffers.pop().unwrap_or_default()
    }
}

/// From when on a request is slow; none is, if `CONFIG SET` says so.
fn slow_from(server_state: &ServerState) -> Option<Duration> {
    server_state.parameters.slow_from_microseconds().map(Duration::from_micros)
}
