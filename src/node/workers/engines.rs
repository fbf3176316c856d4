//! The mailboxes of a node's tasks, and the few flags that they share.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use super::feeds::SharedHub;
use super::group_commit::LogQueue;
use super::inbox::{Event, Inbox};
use super::{ConnectionId, Dialect, EngineReport, Mailbox, Outlet, Scope};
use crate::node::actions::NodeAction;
use crate::node::engine::{Conditions, EvictionSample};
use crate::node::memory::traffic::Traffic;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::Kind;
use crate::topology::{Level, ShardId};

/// The number of data engines on a node with several threads. Shard IDs are consecutive, so most shards get an engine of their own. It is
/// prime, so that a node that has every second or third shard still uses all of them.
const DATA_ENGINES: usize = 61;

/// A message for the main thread.
pub enum Note {
    /// A frame that is for neither an engine nor the pub/sub hub.
    Frame(Arc<Outlet>, Kind, Vec<u8>),
    /// The last note about a connection.
    Closed(ConnectionId),
    Action(Box<NodeAction>),
    Report(Box<EngineReport>),
    MemoryExceeded,
    /// An engine's samples for the eviction round with this number.
    Sampled(u64, Vec<EvictionSample>),
}

/// The handle through which any task reaches the others. Engine 0 has the catalog's replica, and runs on the main thread.
#[derive(Clone)]
pub struct Engines(Arc<Shared>);

struct Shared {
    inboxes: Box<[Mailbox<Inbox>]>,
    log: LogQueue,
    main: Mailbox<Vec<Note>>,
    probe: Mailbox<()>,
    hub: SharedHub,
    traffic: Arc<Traffic>,
    own_port: Arc<Outlet>,
    last_connection: AtomicU32,
    closed_connections: AtomicU64,
    is_active: AtomicBool,
    is_halted: AtomicBool,
}

impl Engines {
    pub const CATALOG: usize = 0;

    /// The number of data engines for this many threads.
    pub const fn count_for(threads: usize) -> usize {
        if threads > 1 { DATA_ENGINES } else { 1 }
    }

    pub fn new(data_engines: usize) -> Self {
        Self(Arc::new(Shared {
            inboxes: (0..=data_engines).map(|_| Mailbox::default()).collect(),
            log: LogQueue::default(),
            main: Mailbox::default(),
            probe: Mailbox::default(),
            hub: SharedHub::default(),
            traffic: Arc::default(),
            own_port: Arc::new(Outlet::new(0, Dialect::OwnPort, Level::NEWEST, None)),
            last_connection: 0.into(),
            closed_connections: 0.into(),
            is_active: false.into(),
            is_halted: false.into(),
        }))
    }

    /// The number of engines, including the catalog's.
    pub fn count(&self) -> usize {
        self.0.inboxes.len()
    }

    /// The engine that a shard belongs to, whether or not it has a replica here.
    #[inline]
    pub fn index_of(&self, shard: ShardId) -> usize {
        if shard == ShardId::CATALOG { Self::CATALOG } else { 1 + (shard.0 % (self.count() as u64 - 1)) as usize }
    }

    pub fn inbox(&self, engine: usize) -> &Mailbox<Inbox> {
        &self.0.inboxes[engine]
    }

    /// Runs `call` in a later turn of a shard's engine. The replica may have changed by then, so `call` must check its conditions (C8).
    pub fn post(&self, shard: ShardId, call: impl FnOnce(Scope<'_>) + Send + 'static) {
        self.post_to(self.index_of(shard), call);
    }

    pub fn post_to(&self, engine: usize, call: impl FnOnce(Scope<'_>) + Send + 'static) {
        self.send(engine, Event::Call(Box::new(call)));
    }

    pub(in crate::node) fn send(&self, engine: usize, event: Event) {
        self.inbox(engine).put(|inbox| inbox.add(event));
    }

    /// Posts a tick, unless one is waiting: after a long turn, a follower must not count an election timeout at once (C3). Returns for
    /// how many ticks the engine has left one unanswered.
    pub(in crate::node) fn tick(
        &self,
        engine: usize,
        passed: u64,
        conditions: &Arc<Conditions>,
        is_marked: bool,
    ) -> u64 {
        self.inbox(engine).put(|inbox| {
            let age = inbox.tick_age.map(|age| age + passed);
            if age.is_none() || planted::is(Bug::TicksPileUp) {
                inbox.events.push(Event::Tick(passed, Arc::clone(conditions)));
            }
            inbox.is_marked |= is_marked;
            *inbox.tick_age.insert(age.unwrap_or(0))
        })
    }

    pub fn traffic(&self) -> &Traffic {
        &self.0.traffic
    }

    pub fn log(&self) -> &LogQueue {
        &self.0.log
    }

    pub fn main(&self) -> &Mailbox<Vec<Note>> {
        &self.0.main
    }

    pub(in crate::node) fn tell(&self, note: Note) {
        self.0.main.put(|notes| notes.push(note));
    }

    /// The mailbox of a task that does nothing. If it still has mail a tick later, all threads are busy.
    pub fn probe(&self) -> &Mailbox<()> {
        &self.0.probe
    }

    pub(in crate::node) fn hub(&self) -> &SharedHub {
        &self.0.hub
    }

    /// The connection of the node's plain RESP clients.
    pub fn own_port(&self) -> &Arc<Outlet> {
        &self.0.own_port
    }

    /// Registers a new connection.
    pub fn open(&self, dialect: Dialect, level: Level) -> Arc<Outlet> {
        let id = self.0.last_connection.fetch_add(1, Relaxed).wrapping_add(1);
        let traffic = (dialect == Dialect::Proxy).then(|| Arc::clone(&self.0.traffic));
        // Zero is the own port's.
        if id == 0 { self.open(dialect, level) } else { Arc::new(Outlet::new(id, dialect, level, traffic)) }
    }

    /// Ends a connection. Requests that it has passed on are still executed.
    pub fn close(&self, outlet: &Outlet) {
        outlet.close();
        self.0.closed_connections.fetch_add(1, AcqRel);
        self.0.hub.leave(outlet.id);
        self.tell(Note::Closed(outlet.id));
    }

    pub(super) fn closed_connections(&self) -> u64 {
        self.0.closed_connections.load(Acquire)
    }

    /// Records that the node has work, and wakes it if it sleeps.
    pub fn note_activity(&self) {
        if !self.is_active() {
            self.0.is_active.store(true, Relaxed);
            self.0.main.wake();
        }
    }

    /// Whether there has been work since the last tick.
    pub fn is_active(&self) -> bool {
        self.0.is_active.load(Relaxed)
    }

    pub(in crate::node) fn take_activity(&self) -> bool {
        self.0.is_active.swap(false, Relaxed)
    }

    /// Stops all engines for good, because the node cannot keep its guarantees.
    pub fn halt(&self) {
        self.0.is_halted.store(true, Release);
    }

    pub(super) fn is_halted(&self) -> bool {
        self.0.is_halted.load(Acquire)
    }
}
