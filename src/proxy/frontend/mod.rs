//! The client-facing side of a proxy: it parses client input into requests for a [`Backend`], and turns the answers into client output.
//!
//! The code is generic over the backend and monomorphized, so the request path has no dynamic dispatch. It has no I/O, clock or threads:
//! an I/O shell owns the sockets. The shell calls `client_*` and [`Frontend::tick`], then [`Frontend::run_deferred`]. It then writes to the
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

mod drain;
mod hangup;
mod intake;
mod local;
mod memcached;
mod memory;
mod queues;
mod replies;
#[cfg(test)]
pub mod scripted;
mod sync;
#[cfg(test)]
mod tests;

pub use self::replies::Merged;
pub use self::sync::SyncNews;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use self::intake::Parsing;
use crate::net::Moment;
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::clients::{
    Action, Actions, AnswerList, Backpressure, Client, ClientPause, ClientTable, Guard, Holds, RequestSampler,
    Requests, Session, TransactionMemory,
};
use crate::proxy::features::{Monitors, PeerViews, SentinelListeners, Unblocks, expire_held_jobs};
use crate::proxy::process::{ClientId, Env, Settings, Shared};
use crate::proxy::routing::{Backend, Capability, TickRate};
use crate::topology::LogTime;

/// The interval between scans for expired requests and for clients that do not read their replies.
const DEADLINE_SCAN: Duration = Duration::from_millis(100);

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
    pub(crate) memory: crate::proxy::process::WorkerMemory,
    pub(crate) transactions: TransactionMemory,
    parsing: Parsing,
    pub(crate) monitors: Monitors,
    pub(crate) sentinel: SentinelListeners,
    pub(crate) peer_views: PeerViews,
    pub(crate) unblocks: Unblocks,
    pub(crate) pause: ClientPause,
    pub(crate) guard: Guard,
    pub(crate) registry: crate::proxy::features::RegistryView,
    pub(crate) offers: crate::proxy::features::ShareQueue,
    pub(crate) sampler: RequestSampler,
    pub(crate) holds: Holds,
    pub(crate) answers: AnswerList,
    pub(crate) hot_slots: crate::proxy::routing::HotSlots,
    next_deadline_scan: Moment,
}

impl<B: Backend> Frontend<B> {
    pub fn new(settings: Settings, shared: Shared, now: Moment) -> Self {
        let backend = B::new(&settings, now);
        let internal = Session::new(0, ReadLevel::Session, now);
        let clients = ClientTable::new(Client::new(internal, backend.new_client(), now));
        Self {
            backend,
            sampler: RequestSampler::new(settings.seed),
            backpressure: Backpressure::new(settings.limits),
            memory: crate::proxy::process::WorkerMemory::new(
                Arc::clone(&shared.process.client_memory),
                settings.workers,
            ),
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
            answers: AnswerList::default(),
            hot_slots: crate::proxy::routing::HotSlots::default(),
            offers: crate::proxy::features::ShareQueue::default(),
            pause: ClientPause::default(),
            registry: crate::proxy::features::RegistryView::default(),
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
        self.actions.take()
    }

    pub fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Whether [`Self::run_deferred`] or the shell has more to do.
    #[inline]
    pub fn has_deferred_work(&self) -> bool {
        self.clients.has_due_clients() || self.has_answers() || self.has_actions() || self.backend.has_deferred_work()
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
    pub fn run_deferred(&mut self) {
        if self.unblocks.holds_execs() {
            self.release_execs();
        }
        self.deliver_answers();
        B::run_deferred(self);
        self.deliver_answers();
        if self.memory.is_review_due(self.env.now()) {
            self.review_memory();
        }
        self.close_dismissed();
        while let Some(id) = self.clients.next_resumed(self.env.stats()) {
            self.resume_client(id);
        }
        while let Some(pubsub) = B::PubSub::SUPPORT
            && let Some(id) = self.clients.next_publisher()
        {
            self.send_deferred(pubsub, id);
            self.deliver_answers();
        }
    }

    /// Runs the timers: deadlines, slow readers, and the backend's periodic work.
    pub fn tick(&mut self, now: Moment, wall: LogTime) {
        self.env.tick(now, wall);
        B::tick(self);
        self.deliver_answers();
        self.guard.tick(&mut self.clients, &self.env.process().access, now);
        if now >= self.next_deadline_scan {
            self.next_deadline_scan = now + DEADLINE_SCAN;
            B::expire(self);
            self.deliver_answers();
            self.watch_readers();
            self.review_memory();
            self.close_idle_clients();
            self.monitors.prune(&mut self.clients, self.env.server_state());
            self.flush_if_due();
            expire_held_jobs(&mut self.clients, &self.env);
            self.tick_offers();
            self.report();
            self.tick_sentinel();
            self.deliver_answers();
        }
        self.clients.tick();
    }

    fn report(&self) {
        let stats = self.env.stats();
        stats.connections.set(self.client_count() as u64);
        stats.in_flight.set(self.requests.used() as u64);
        stats.waiting.set(self.backpressure.waiting().0 as u64);
        stats.transaction_bytes.set(self.transaction_bytes() as u64);
        stats.readiness.observe(self.backend.reach(), self.env.now());
        self.backend.report(stats);
    }
}
