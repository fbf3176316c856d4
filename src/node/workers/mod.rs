//! The tasks of a node's data path, without their I/O, and the mailboxes through which they pass batches (docs/internals/threads.md).
//!
//! ```text
//! connection (Router) --requests, messages--> engine (Worker) --replies, messages--> connection (Outlet)
//! main thread (Supervisor) --ticks, calls--> engine (Worker) <--batches, completions--> log (GroupCommit)
//! ```
//!
//! The shell runs each of them as a task on any of its threads. The simulation runs them in an order that its seed picks.
//!
//! These alternatives were rejected:
//! - Engines that are bound to threads. Each request would need two wake-ups, and hot shards could share a thread. Work
//!   stealing evens out unequal shards, and a lone request stays on the thread that read it.
//! - A custom scheduler. It took a quarter less CPU time in a model, but two CPUs cannot verify that.
//! - A connection per thread, or a process per CPU. With 8 nodes on a host, a proxy made 7 times as many sends.
//! - A log per thread. 8 logs took 8 times the fsyncs.
//! - Time slices instead of forks. Every command would have to be resumable.
//! - Quiescence per group. Hashing makes shards busy or idle together, so a node sleeps as a whole. It would change
//!   elections and R4, to save 1% of a CPU per hundred idle replicas.
//!
//! If the log ever limits throughput, its format allows writing the next batch during the sync. If a link does, a node
//! could open several and choose by shard ID. Neither is built.

mod admission;
mod batches;
mod cost_meter;
mod engines;
mod feeds;
mod group_commit;
mod inbox;
mod mailbox;
mod outlet;
mod read_budget;
mod refused;
mod replies;
mod router;
mod unflushed;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use self::batches::Batches;
pub use self::engines::{Engines, Note};
pub use self::group_commit::{GroupCommit, Submission};
pub(super) use self::inbox::Event;
pub use self::inbox::LinkState;
use self::inbox::RequestBatch;
pub use self::mailbox::Mailbox;
pub use self::outlet::{ConnectionId, Dialect, Outlet};
pub use self::replies::Replies;
pub(super) use self::router::NOTE_BYTES;
pub use self::router::{Routed, Router};
use super::engine::{Engine, Summary};
use crate::net::{Clock, Moment};
use crate::node::actions::{EngineAction, Job};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{Kind, split_numbered};
use crate::topology::{LogTime, NodeName, ShardId};

/// Ticks between two reports to the supervisor.
const REPORT_TICKS: u64 = 4;
/// Up to this many connections are flushed before the links to other nodes. More would take as long as a follower's log write.
const CLIENTS_FIRST_MAX: usize = 4;

/// What a call may use, in its engine's turn.
pub struct Scope<'a> {
    pub engine: &'a mut Engine,
    pub answers: &'a mut Replies,
    pub engines: &'a Engines,
    pub now: Moment,
    pub wall: LogTime,
}

impl Scope<'_> {
    const fn reborrow(&mut self) -> Scope<'_> {
        Scope { engine: self.engine, answers: self.answers, ..*self }
    }
}

/// What a worker tells the supervisor periodically, and when a replica's role changes.
#[derive(Debug, Default)]
pub struct EngineReport {
    pub engine: usize,
    pub summary: Summary,
    /// Whether proxies must be told at once.
    pub is_urgent: bool,
    /// The time spent in turns since startup, and the longest turn since the last report.
    pub busy: Duration,
    pub longest_turn: Duration,
}

impl Job {
    /// Does the work, and posts its result, if any, to its engine.
    pub fn run(self, engines: &Engines, now: impl Fn() -> Moment) {
        match self {
            Self::Fork(fork) => {
                let began = now();
                let done = fork.run().timed(now().since(began));
                engines.post(done.shard(), |it| it.engine.fork_done(done, it.now, it.wall, it.answers));
            }
            Self::Tier(job) => {
                let done = job.run(now);
                engines.post(done.shard(), |it| it.engine.tier_done(done, it.now));
            }
            Self::Free(garbage) => drop(garbage),
            Self::Discard(state) => state.discard(),
        }
    }
}

/// Drives one engine: takes its input from its inbox, and passes its output on.
pub struct Worker {
    index: usize,
    engine: Engine,
    engines: Engines,
    replies: Replies,
    links: BTreeMap<NodeName, Arc<Outlet>>,
    /// Whether the engine holds messages back because of what a link has yet to send.
    is_link_behind: bool,
    requests: VecDeque<RequestBatch>,
    /// Empty between turns.
    events: Vec<Event>,
    jobs: Vec<Job>,
    came_meanwhile: usize,
    unreported_ticks: u64,
    busy: Duration,
    longest_turn: Duration,
}

impl Worker {
    pub fn new(index: usize, engine: Engine, engines: Engines) -> Self {
        Self {
            index,
            engine,
            replies: Replies::new(engines.clone()),
            engines,
            links: BTreeMap::new(),
            is_link_behind: false,
            requests: VecDeque::new(),
            events: Vec::new(),
            jobs: Vec::new(),
            came_meanwhile: 0,
            unreported_ticks: 0,
            busy: Duration::ZERO,
            longest_turn: Duration::ZERO,
        }
    }

    /// Measures how long reads and applied entries take. Without a clock, they count as instant.
    pub fn measure_with(&mut self, clock: &Clock) {
        self.engine.measure_apply_with(clock.clone());
        self.replies.measure_with(clock);
    }

    pub const fn index(&self) -> usize {
        self.index
    }

    pub const fn engine(&self) -> &Engine {
        &self.engine
    }

    pub(super) const fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    /// Direct access, for the worker's owner. What it causes is passed on in the next turn.
    pub const fn scope(&mut self, now: Moment, wall: LogTime) -> Scope<'_> {
        Scope { engine: &mut self.engine, answers: &mut self.replies, engines: &self.engines, now, wall }
    }

    /// Runs one turn. It dequeues its input before it reads the clock, so that no lease is judged at a time before a read arrived. It
    /// handles events first, so that no request overtakes the catalog that its proxy was told of (C1).
    pub fn turn(&mut self, clock: impl Fn() -> (Moment, LogTime)) {
        let mut events = std::mem::take(&mut self.events);
        let is_marked = self.engines.inbox(self.index).take(|inbox| {
            self.requests.append(&mut inbox.requests);
            std::mem::swap(&mut events, &mut inbox.events);
            (inbox.message_bytes, inbox.tick_age) = (0, None);
            std::mem::take(&mut inbox.is_marked)
        });
        if self.engines.is_halted() {
            return;
        }
        let (began, wall) = clock();
        if std::mem::take(&mut self.is_link_behind) {
            self.flush_links(false, true);
        }
        if planted::is(Bug::RequestsBeforeEvents) {
            self.admit(began, wall);
        }
        self.handle_all(&mut events, began, wall);
        self.events = events;
        self.replies.follow_homes(self.engine.homes());
        let (now, wall) = if self.requests.is_empty() {
            (began, wall)
        } else {
            self.admit(began, wall);
            clock()
        };
        self.engine.turn(now, wall, &mut self.replies);
        if self.engine.wants_turn() {
            self.engines.inbox(self.index).wake();
        }
        self.flush(is_marked, now, wall);
        self.count_time(began, clock().0);
    }

    /// Speculatively executes the reads that wait for a ReadIndex response. Call it once the links have had a chance to send the request.
    pub fn read_ahead(&mut self, clock: impl Fn() -> (Moment, LogTime)) {
        let (now, wall) = clock();
        self.engine.read_ahead(now, wall, &mut self.replies);
        self.count_time(now, clock().0);
    }

    pub fn take_jobs(&mut self) -> impl Iterator<Item = Job> {
        self.jobs.drain(..)
    }

    fn count_time(&mut self, began: Moment, ended: Moment) {
        self.busy += ended.since(began);
        self.longest_turn = self.longest_turn.max(ended.since(began));
    }

    fn admit(&mut self, now: Moment, wall: LogTime) {
        let mut scope =
            Scope { engine: &mut self.engine, answers: &mut self.replies, engines: &self.engines, now, wall };
        if admission::admit(&mut self.requests, &mut scope) {
            self.engines.inbox(self.index).wake();
        }
    }

    fn handle_all(&mut self, events: &mut Vec<Event>, now: Moment, wall: LogTime) {
        let mut events = events.drain(..);
        while let Some(event) = events.next() {
            if let Some(Event::Raft(next)) = events.as_slice().first()
                && let Ok((shard, _)) = split_numbered(next)
            {
                self.engine.expect_message(ShardId(shard));
            }
            self.handle(event, now, wall);
        }
    }

    fn handle(&mut self, event: Event, now: Moment, wall: LogTime) {
        let (engine, answers) = (&mut self.engine, &mut self.replies);
        match event {
            Event::Raft(payload) => engine.peer_message(payload),
            Event::Message(Kind::Move, payload) => engine.peer_move(&payload, now, wall, answers),
            Event::Message(Kind::CrossShard, payload) => engine.peer_cross_shard(&payload, now, wall, answers),
            Event::Message(Kind::TermChecks, payload) => engine.peer_term_checks(&payload, now, wall, answers),
            Event::Message(Kind::Reads, payload) => engine.peer_reads(&payload, now, wall),
            Event::Message(_, payload) => engine.peer_eviction_target(&payload),
            Event::Tick(passed, conditions) => {
                self.unreported_ticks += passed;
                engine.set_conditions(conditions);
                engine.tick(passed, now, wall, answers);
            }
            Event::Written(batch, merged_bytes) => {
                engine.note_log_write(merged_bytes);
                self.came_meanwhile = engine.requests_since_batch();
                engine.batch_written(batch);
            }
            Event::Link(node, LinkState::Up { outlet, keeps_leases }) => {
                engine.peer_connected(&node, keeps_leases);
                self.links.insert(node, outlet);
            }
            Event::Link(node, LinkState::Down { refused }) => {
                engine.peer_lost(&node, refused);
                self.links.remove(&node);
            }
            Event::Call(call) => call(self.scope(now, wall)),
        }
    }

    fn flush(&mut self, is_marked: bool, now: Moment, wall: LogTime) {
        if self.engine.is_rolled_back() {
            self.engines.halt();
        }
        self.replies.flush_feeds(now);
        let is_urgent = self.pass_actions();
        if self.engines.is_halted() {
            return;
        }
        // Sending wakes the receiver, and a follower that learns of a commit could take the CPU before the client does.
        if self.replies.dirty_count() <= CLIENTS_FIRST_MAX {
            self.replies.flush(is_marked);
        }
        self.flush_links(is_marked, false);
        self.replies.flush(is_marked);
        // The log comes last, so that other nodes work while it is written.
        let requests = self.engine.requests_since_batch();
        if let Some(batch) = self.engine.take_batch() {
            let came_meanwhile = std::mem::take(&mut self.came_meanwhile);
            self.engines.log().submit(self.index, Submission { batch, requests, came_meanwhile }, is_marked);
        }
        if self.engine.take_activity() {
            self.engines.note_activity();
        }
        if is_urgent || self.unreported_ticks >= REPORT_TICKS {
            self.report(is_urgent, now, wall);
        } else if self.engine.replicas().next().is_none() {
            // It gets no ticks.
            self.replies.tidy(now);
        }
    }

    /// Returns whether a replica's status has changed.
    fn pass_actions(&mut self) -> bool {
        let mut has_changed = false;
        for action in self.engine.take_actions() {
            match action {
                EngineAction::StatusChanged => has_changed = true,
                EngineAction::Job(job) => self.jobs.push(job),
                EngineAction::MemoryExceeded => self.engines.tell(Note::MemoryExceeded),
                EngineAction::Forward(to, kind, message) => {
                    // If the shard belongs to this engine, it has no replica here.
                    if self.engines.index_of(to) != self.index {
                        self.engines.send(self.engines.index_of(to), Event::Message(kind, message));
                    }
                }
                EngineAction::SnapshotPermitted(shard) => {
                    self.engines.post(shard, |it| it.engine.write_next_snapshot())
                }
                EngineAction::Node(action) => self.engines.tell(Note::Action(Box::new(action))),
            }
        }
        has_changed
    }

    /// Passes the messages for other nodes to their links. With `reviews`, also updates what the engine knows of links that are behind.
    fn flush_links(&mut self, is_marked: bool, reviews: bool) {
        for (node, outbox) in self.engine.peers_mut() {
            if (!outbox.frames.is_empty() || !outbox.long.is_empty() || reviews && outbox.is_behind())
                && let Some(link) = self.links.get(node)
            {
                link.append_messages(outbox, is_marked);
            }
            self.is_link_behind |= outbox.is_behind();
        }
    }

    fn report(&mut self, is_urgent: bool, now: Moment, wall: LogTime) {
        self.unreported_ticks = 0;
        self.replies.tidy(now);
        self.engine.free_buffers();
        let (summary, longest_turn) = (self.engine.summary(now, wall), std::mem::take(&mut self.longest_turn));
        let note = Note::Report(Box::new(EngineReport {
            engine: self.index,
            summary,
            is_urgent,
            busy: self.busy,
            longest_turn,
        }));
        if is_urgent {
            self.engines.tell(note);
        } else {
            // The main thread finds it when it next wakes.
            self.engines.main().visit(|notes| notes.push(note));
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
