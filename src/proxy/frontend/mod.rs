//! Parses client input, dispatches requests, and delivers their answers. It may use every folder below it, and only `server` uses it.
//!
//! [`Frontend`] has no I/O, clock or threads, and is monomorphized for its backend. A shell owns the sockets. It calls `client_*`,
//! `node_*` and [`Frontend::tick`], and then [`Frontend::run_deferred`]. It then writes to the clients that [`Frontend::dirty_clients`]
//! lists, and executes [`Frontend::take_actions`].
//!
//! A request is parsed in place (`intake`), and then admitted and dispatched (`request`). Its reply arrives in `raft` or `redis`, and the
//! client gets it after all earlier replies (`replies`). `local` answers the commands that need no shard.
//!
//! Invariants: replies are sent in request order; each request is answered exactly once; an idle client owns no buffers.

mod backend_features;
mod drain;
mod exec;
mod exec_rules;
mod hangup;
mod intake;
mod links;
mod local;
mod memcached;
mod memory;
mod queues;
mod raft;
mod redis;
mod replies;
mod request;
#[cfg(test)]
pub mod scripted;
mod sync;
#[cfg(test)]
mod tests;

pub use self::backend_features::{BackendFeatures, FeatureSet};
pub use self::raft::RaftFrontend;
pub use self::redis::RedisFrontend;
pub use self::sync::SyncNews;

use std::time::Duration;

use self::intake::Parsing;
use crate::net::Moment;
use crate::protocol::internal::roster::SENTINEL_PORT;
use crate::proxy::clients::{Action, Core, RequestSampler};
use crate::proxy::features::{Beanstalk, Monitors, Peers, SWITCH_CHANNEL, Scripts, Sentinel, Tasks};
use crate::proxy::process::{ClientId, Settings, Shared};
use crate::proxy::routing::{Router, TickRate};
use crate::topology::LogTime;

/// The interval between scans for expired requests and for clients that do not read their replies.
const DEADLINE_SCAN: Duration = Duration::from_millis(100);

/// One worker's clients, the backend that serves them, and the features. No other folder can reach its fields.
#[derive(Debug)]
pub struct Frontend<B: BackendFeatures> {
    router: Router<B>,
    features: B::Features,
    scripts: Scripts,
    tasks: Tasks,
    beanstalk: Beanstalk,
    sentinel: Sentinel,
    peers: Peers,
    monitors: Monitors,
    parsing: Parsing,
    sampler: RequestSampler,
    next_deadline_scan: Moment,
}

impl<B: BackendFeatures> Frontend<B> {
    pub fn new(settings: Settings, shared: Shared, now: Moment) -> Self {
        Self {
            sampler: RequestSampler::new(settings.seed),
            router: Router::new(settings, shared, now),
            features: B::Features::new(now),
            scripts: Scripts::default(),
            tasks: Tasks::default(),
            beanstalk: Beanstalk::default(),
            sentinel: Sentinel::default(),
            peers: Peers::default(),
            monitors: Monitors::default(),
            parsing: Parsing::default(),
            next_deadline_scan: now,
        }
    }

    /// Lets the shell read the clients and the environment.
    pub(crate) const fn core(&self) -> &Core<B> {
        &self.router.core
    }

    pub(crate) const fn backend(&self) -> &B {
        &self.router.backend
    }

    /// Passes an event of the shell to the backend, and delivers the answers that it leads to.
    #[inline]
    pub(crate) fn with_backend<T>(&mut self, event: impl FnOnce(&mut B, &mut Core<B>) -> T) -> T {
        let result = event(&mut self.router.backend, &mut self.router.core);
        self.deliver_answers();
        result
    }

    /// Sets the current time. Called once per turn, before any input is passed in.
    pub fn at(&mut self, now: Moment) {
        self.router.core.env.refresh(now);
    }

    pub fn client_count(&self) -> usize {
        self.router.core.clients.count()
    }

    /// Whether all clients are gone and no request to a shard is outstanding.
    pub fn is_drained(&self) -> bool {
        self.client_count() == 0 && self.router.core.requests.used() == 0
    }

    /// The memory of all clients' transactions.
    pub const fn transaction_bytes(&self) -> usize {
        self.router.core.transactions.bytes()
    }

    pub const fn dirty_count(&self) -> usize {
        self.router.core.clients.dirty_count()
    }

    /// Clients with replies to send, each once.
    pub fn dirty_clients(&mut self) -> Vec<ClientId> {
        self.router.core.clients.take_dirty()
    }

    /// Returns the list, so that its allocation is reused.
    pub fn reuse_dirty_clients(&mut self, list: Vec<ClientId>) {
        self.router.core.clients.reuse_dirty(list);
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        self.router.core.actions.take()
    }

    pub fn has_actions(&self) -> bool {
        !self.router.core.actions.is_empty()
    }

    /// Whether [`Self::run_deferred`] or the shell has more to do.
    #[inline]
    pub fn has_deferred_work(&self) -> bool {
        self.router.core.clients.has_due_clients()
            || self.router.core.has_answers()
            || self.has_actions()
            || self.router.backend.has_deferred_work()
    }

    pub fn tick_rate(&self) -> TickRate {
        let core = &self.router.core;
        if core.clients.has_postponed() || self.peers.holds_execs() || core.memory.has_waiters() {
            return TickRate::Fast;
        }
        match self.router.backend.tick_rate(core).min(self.features.tick_rate()) {
            TickRate::Idle if core.guard.throttles_any() => TickRate::Normal,
            rate => rate,
        }
    }

    /// Does the work that this turn has unblocked: sends waiting requests, and resumes stalled clients.
    pub fn run_deferred(&mut self) {
        if self.peers.holds_execs() {
            self.peers.release_execs(&mut self.router.core);
        }
        self.features.run_deferred(&mut self.router);
        self.deliver_answers();
        self.router.backend.run_deferred(&mut self.router.core);
        self.deliver_answers();
        if self.router.core.memory.is_review_due(self.router.core.env.now()) {
            self.review_memory();
        }
        self.close_dismissed();
        while let Some(id) = self.router.core.clients.next_resumed(self.router.core.env.stats()) {
            self.resume_client(id);
        }
        while B::HAS_MESSAGES
            && let Some(id) = self.router.core.clients.next_publisher()
        {
            self.send_deferred(id);
            self.deliver_answers();
        }
    }

    /// Runs the timers: deadlines, slow readers, and the backend's periodic work.
    pub fn tick(&mut self, now: Moment, wall: LogTime) {
        self.router.core.env.tick(now, wall);
        self.router.backend.tick(&mut self.router.core);
        self.deliver_answers();
        self.features.tick(&mut self.router);
        self.deliver_answers();
        let core = &mut self.router.core;
        core.guard.tick(&mut core.clients, &core.env.process().access, now);
        if now >= self.next_deadline_scan {
            self.next_deadline_scan = now + DEADLINE_SCAN;
            self.router.backend.expire(&mut self.router.core);
            self.deliver_answers();
            self.features.expire(&mut self.router);
            self.watch_readers();
            self.review_memory();
            self.close_idle_clients();
            self.monitors.prune(&mut self.router.core.clients, self.router.core.env.server_state());
            self.flush_if_due();
            self.beanstalk.tick(&self.router.core.env);
            self.scripts.tick(&mut self.router);
            self.report();
            self.tick_sentinel();
            self.deliver_answers();
        }
        self.router.core.clients.tick();
    }

    fn tick_sentinel(&mut self) {
        let on_data_port = self.features.messages().map_or_else(Vec::new, |it| it.subscribers_of(SWITCH_CHANNEL));
        let is_wanted =
            !on_data_port.is_empty() || self.router.core.env.process().other_ports.contains_key(SENTINEL_PORT);
        let departures = self.features.departed_proxies(&mut self.router, is_wanted);
        self.sentinel.tick(&mut self.router, on_data_port, departures);
    }

    fn report(&self) {
        let stats = self.router.core.env.stats();
        stats.connections.set(self.client_count() as u64);
        stats.in_flight.set(self.router.core.requests.used() as u64);
        stats.waiting.set(self.router.core.backpressure.waiting().0 as u64);
        stats.transaction_bytes.set(self.transaction_bytes() as u64);
        stats.readiness.observe(self.router.backend.reach(), self.router.core.env.now());
        self.router.backend.report(stats);
    }
}
