//! The requests of one client to one shard, in order (docs/internals/consistency.md: in order, R1).
//!
//! The queue is a list of unanswered requests: first those that one node has (handed over or refused by it), then those
//! that wait. These rules keep a client's order:
//! - while a node has requests of a queue, later ones go to the same node or wait;
//! - a refusal closes the queue: nothing more is handed over until every handed request came back, answered or refused;
//!   then what is left is handed over again in order, under the next generation;
//! - a read behind unanswered writes goes to the leader and says so, and so do the reads behind it; reads behind an
//!   unanswered `strong` one are as strong;
//! - a write waits for the answers to reads that follow no write: it would be seen by them, if they had to be asked again. So it waits once, not
//!   for each read of a pipeline: those that follow it have their place in the leader's log;
//! - a write also waits for the other reads that touch its keys, unless they are [logged](super::read_order).
//!
//! They hold for a `strong` read at a follower as they do at the leader. It never misses its client's own writes:
//! unanswered ones keep it at the leader, answered ones are committed before its index is asked for. It never sees a
//! later write of its client: that one is not sent before the read is answered. And of several `strong` reads at one
//! follower none shows less than the one before: a later question has no earlier index, and the refusal of one takes
//! along those behind it.
//!
//! The floor outlives the requests: it is what the client has seen of the shard. Of a slot that came to the shard later it
//! says nothing: the slot may have come, gone and come again, and the client have seen it elsewhere in between. So the
//! first read of a slot after the news that it is here is `strong`, at level `session` too, and raises the floor past
//! whatever was known to anybody when it was sent.

use super::delay::Delay;
use super::pacing::QueuePace;
use super::read_order::{SentReads, decide_logging};
use super::{Request, Requests};
use crate::cluster_view::routing::{NodeIndex, ShardIndex};
use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::stats::load::slow::WaitedFor;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::ReadLevel;
use crate::topology::{Level, LogIndex};

/// The requests of one client to one shard.
#[derive(Debug)]
pub struct RequestQueue {
    /// The shard.
    pub shard: ShardIndex,
    /// What the client has seen of the shard.
    pub floor: LogIndex,
    /// Up to which change of the routing table the floor shows what became of the shard's slots: a slot that came here since may
    /// have gone on, been written to, and a replica that is behind does not know.
    pub confirmed_at: u64,
    /// Whether the client has heard elsewhere of what happened here, so that its next read has to be `strong`.
    pub doubts_floor: bool,
    /// Named by frames; raised after a refusal.
    pub generation: u32,
    /// The node that has the handed requests.
    pub node: NodeIndex,
    /// Requests handed over and not come back.
    pub handed: u32,
    /// Writes among them.
    pub handed_writes: u32,
    /// Reads among them that follow writes.
    pub handed_after_writes: u32,
    /// Reads among them that are `strong`.
    pub handed_strong: u32,
    /// Whether a refusal closed it.
    pub closed: bool,
    /// Whether a slot of its requests has moved: nothing is handed over before the handed ones are back, then they are sorted.
    pub has_misplaced: bool,
    /// Whether it is on the engine's list of queues that wait for a change.
    pub listed: bool,
    /// Nothing is handed over before.
    pub not_before: Moment,
    /// What held it up last, if anything ever has.
    pub delay: Option<Box<Delay>>,
    /// How it progresses.
    pub pace: QueuePace,
    sent_reads: Option<Box<SentReads>>,
    first: RequestKey,
    last: RequestKey,
    first_waiting: RequestKey,
}

impl RequestQueue {
    /// An empty queue.
    pub fn new(shard: ShardIndex, generation: u32, confirmed_at: u64) -> Self {
        Self {
            shard,
            floor: LogIndex(0),
            confirmed_at,
            doubts_floor: false,
            generation,
            node: NodeIndex(0),
            handed: 0,
            handed_writes: 0,
            handed_after_writes: 0,
            handed_strong: 0,
            closed: false,
            has_misplaced: false,
            listed: false,
            not_before: Moment::default(),
            delay: None,
            pace: QueuePace::default(),
            sent_reads: None,
            first: RequestKey::NONE,
            last: RequestKey::NONE,
            first_waiting: RequestKey::NONE,
        }
    }

    /// One of its requests, which came at `born`, is held up.
    #[cold]
    pub fn note_delay(&mut self, waited_for: WaitedFor, born: Moment, now: Moment) {
        self.delay.get_or_insert_default().note(waited_for, born, now);
    }

    /// Adds a waiting request at the end.
    pub fn append(&mut self, requests: &mut Requests, key: RequestKey) {
        let request = &mut requests[key];
        request.state = State::Waiting;
        request.backend.previous_in_queue = self.last;
        request.backend.next_in_queue = RequestKey::NONE;
        match self.last.some() {
            Some(last) => requests[last].backend.next_in_queue = key,
            None => self.first = key,
        }
        self.last = key;
        if self.first_waiting.some().is_none() {
            self.first_waiting = key;
        }
    }

    /// Adds a waiting request: at the end, or before all that wait if all else of its client waits for it.
    pub fn put(&mut self, requests: &mut Requests, key: RequestKey) {
        match self.first_waiting.some() {
            Some(next) if requests[key].backend.holds => self.insert_before(requests, key, next),
            _ => self.append(requests, key),
        }
    }

    /// Puts the waiting requests before all others for which all else of their client waits. Those before them were refused
    /// since, and are about other slots.
    pub fn bring_forward(&mut self, requests: &mut Requests) {
        let (mut next, mut found) = (self.first_waiting.some(), Vec::new());
        while let Some(key) = next {
            next = requests[key].backend.next_in_queue.some();
            found.extend(Some(key).filter(|key| requests[*key].backend.holds));
        }
        for key in found.into_iter().rev() {
            self.remove(requests, key);
            self.put(requests, key);
        }
    }

    /// Adds a waiting request in front of another one.
    pub fn insert_before(&mut self, requests: &mut Requests, key: RequestKey, next: RequestKey) {
        let previous = requests[next].backend.previous_in_queue;
        requests[next].backend.previous_in_queue = key;
        let request = &mut requests[key];
        (request.state, request.backend.previous_in_queue, request.backend.next_in_queue) =
            (State::Waiting, previous, next);
        match previous.some() {
            Some(previous) => requests[previous].backend.next_in_queue = key,
            None => self.first = key,
        }
        if self.first_waiting == next {
            self.first_waiting = key;
        }
    }

    /// The next request to hand over.
    pub const fn waiting(&self) -> Option<RequestKey> {
        self.first_waiting.some()
    }

    /// The first request, of whatever state.
    pub const fn first(&self) -> Option<RequestKey> {
        self.first.some()
    }

    /// Notes that the next request was handed to `node`, a read at this level.
    pub fn hand(&mut self, requests: &mut Requests, key: RequestKey, node: NodeIndex, level: ReadLevel) {
        debug_assert_eq!(self.first_waiting, key);
        let request = &mut requests[key];
        self.first_waiting = request.backend.next_in_queue;
        request.state = State::Handed;
        request.backend.node = node;
        request.backend.read.after_writes = !request.write && self.follows_writes();
        request.backend.read.strong = !request.write && (level == ReadLevel::Strong || self.handed_strong > 0);
        self.node = node;
        self.handed += 1;
        self.handed_writes += u32::from(request.write);
        self.handed_after_writes += u32::from(request.backend.read.after_writes);
        self.handed_strong += u32::from(request.backend.read.strong);
    }

    /// Whether the node has reads before which a write must not take effect. `level`: the node's; one of the first release gives no
    /// `strong` read a place in its log.
    pub fn delays_writes(&self, level: Level) -> bool {
        self.handed > self.handed_writes + self.handed_after_writes || level == Level::FIRST && self.handed_strong > 0
    }

    /// Whether the next request, a write, touches a key of a plain read that was sent behind an earlier write.
    #[inline]
    pub fn has_conflicting_read(&mut self, requests: &Requests) -> bool {
        self.handed_after_writes > 0 && self.sent_reads.get_or_insert_default().block(requests, self.first_waiting)
    }

    /// Whether a read that is sent now has its place behind unanswered writes.
    pub const fn follows_writes(&self) -> bool {
        self.handed_writes + self.handed_after_writes > 0
    }

    /// Decides which of the waiting reads are logged, and returns how many are. `depth`: that of the client's window.
    pub fn decide_logging(&self, requests: &mut Requests, depth: u32) -> u64 {
        decide_logging(requests, (self.first_waiting, self.last), depth)
    }

    /// Takes a request out, whatever its state.
    pub fn remove(&mut self, requests: &mut Requests, key: RequestKey) {
        let request = &requests[key];
        let (previous, next) = (request.backend.previous_in_queue, request.backend.next_in_queue);
        if request.state == State::Handed {
            self.came_back(request);
        }
        match previous.some() {
            Some(previous) => requests[previous].backend.next_in_queue = next,
            None => self.first = next,
        }
        match next.some() {
            Some(next) => requests[next].backend.previous_in_queue = previous,
            None => self.last = previous,
        }
        if self.first_waiting == key {
            self.first_waiting = next;
        }
    }

    /// Notes that a handed request was refused; it stays in its place and the queue is closed.
    pub fn refuse(&mut self, requests: &mut Requests, key: RequestKey) {
        let request = &mut requests[key];
        debug_assert_eq!(request.state, State::Handed);
        request.state = State::Refused;
        self.came_back(request);
        self.closed = true;
    }

    fn came_back(&mut self, request: &Request) {
        self.handed -= 1;
        self.handed_writes -= u32::from(request.write);
        if request.backend.read.after_writes {
            self.handed_after_writes -= 1;
            if self.handed_after_writes == 0 {
                self.sent_reads = None;
            }
        }
        self.handed_strong -= u32::from(request.backend.read.strong);
    }

    /// Opens a closed queue of which every handed request came back: what is left waits again. Returns how many of
    /// them were not waiting before.
    pub fn reopen(&mut self, requests: &mut Requests, generation: u32) -> usize {
        debug_assert!(self.closed && self.handed == 0);
        self.closed = false;
        self.generation = generation;
        let mut refused = 0;
        let mut at = self.first;
        while at != self.first_waiting {
            requests[at].state = State::Waiting;
            refused += 1;
            at = requests[at].backend.next_in_queue;
        }
        self.first_waiting = self.first;
        if let Some(first) = self.first().filter(|_| refused > 1 && planted::is(Bug::RetriesReordered)) {
            self.remove(requests, first);
            self.append(requests, first);
        }
        refused
    }
}
