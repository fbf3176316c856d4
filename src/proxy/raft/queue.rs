//! One client's requests to one shard, in order (docs/internals/consistency.md: in order, R1).
//!
//! The queue is a linked list of unanswered requests: first those that were sent to one node (in flight or refused), then those that
//! wait. These rules preserve the client's order:
//! - While a node has requests from a queue, later ones go to the same node or wait.
//! - A refusal closes the queue. Nothing more is dispatched until every in-flight request has been answered or refused. The remaining
//!   ones are then dispatched again in order, under the next generation.
//! - A read behind unanswered writes goes to the leader and is flagged as such, and so are the reads behind it. Reads behind an
//!   unanswered `strong` read are `strong` too.
//! - A write waits for the replies to reads that follow no write, because they would see it if they were retried. In a pipeline it waits
//!   only once, not for each read: the reads that follow it have a position in the leader's log.
//! - A write also waits for the other reads that touch its keys, unless they are [logged](super::read_order).
//!
//! The rules also hold for a `strong` read on a follower. It never misses its client's writes: unanswered ones keep it on the leader, and
//! answered ones are committed before its ReadIndex request. It never sees a later write of its client, which is not sent until the read
//! is answered. Several `strong` reads on one follower are monotonic: a later ReadIndex request never returns a lower index, and when one
//! read is refused, so are those behind it.
//!
//! The minimum read index (`floor`) outlives the requests, and records how much of the shard's log the client has seen. It does not cover a
//! slot that moved to the shard later: the slot may have arrived, left and returned, and the client may have seen it elsewhere in between.
//! So once the proxy learns that a slot has arrived, the first read of it is `strong`, even at read level `session`. That read raises the
//! index past everything that anyone had seen when it was sent.

use super::delay::Delay;
use super::pacing::QueuePace;
use super::read_order::{SentReads, decide_logging};
use super::straying::Chain;
use super::{Request, Requests};
use crate::cluster_view::routing::{NodeIndex, ShardIndex};
use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::stats::load::slow::WaitedFor;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::ReadLevel;
use crate::topology::{Level, LogIndex};

/// One client's unanswered requests to one shard.
#[derive(Debug)]
pub struct RequestQueue {
    pub shard: ShardIndex,
    /// The minimum read index: the highest log index of the shard whose effects the client has seen.
    pub floor: LogIndex,
    /// The routing table change up to which `floor` covers the shard's slots. A slot that arrived since may have moved on and been written
    /// to, without a lagging replica knowing.
    pub confirmed_at: u64,
    /// Whether the client may have learned of this shard's writes through another shard, so that its next read must be `strong`.
    pub doubts_floor: bool,
    /// Sent in each request frame, and incremented after a refusal.
    pub generation: u32,
    /// The node that has the in-flight requests.
    pub node: NodeIndex,
    /// The number of in-flight requests.
    pub handed: u32,
    /// The number of in-flight writes.
    pub handed_writes: u32,
    /// The number of in-flight reads that follow writes.
    pub handed_after_writes: u32,
    /// The number of in-flight `strong` reads.
    pub handed_strong: u32,
    /// Whether a refusal closed it.
    pub closed: bool,
    /// Whether a slot of its requests has moved. Dispatch then pauses until the in-flight requests are back and can be rerouted.
    pub has_misplaced: bool,
    /// Whether it is on the engine's list of queues to retry.
    pub listed: bool,
    /// The end of the current backoff.
    pub not_before: Moment,
    /// The most recent delay, if there has been one.
    pub delay: Option<Box<Delay>>,
    /// Progress, for deadlines and backoff.
    pub pace: QueuePace,
    pub chain: Chain,
    sent_reads: Option<Box<SentReads>>,
    first: RequestKey,
    last: RequestKey,
    first_waiting: RequestKey,
}

impl RequestQueue {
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
            chain: Chain::new(),
            sent_reads: None,
            first: RequestKey::NONE,
            last: RequestKey::NONE,
            first_waiting: RequestKey::NONE,
        }
    }

    /// Appends a request that comes from another queue.
    pub fn put_rerouted(&mut self, requests: &mut Requests, key: RequestKey) {
        if self.first().is_none() {
            // The request did not wait for the replies that this queue got, so they do not extend its deadline.
            self.pace.progress = Moment::default();
        }
        self.put(requests, key);
    }

    /// Records that a request that arrived at `born` is delayed.
    #[cold]
    pub fn note_delay(&mut self, waited_for: WaitedFor, born: Moment, now: Moment) {
        self.delay.get_or_insert_default().note(waited_for, born, now);
    }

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

    /// Adds a waiting request at the end, or ahead of all waiting ones if its client's other requests wait for it.
    pub fn put(&mut self, requests: &mut Requests, key: RequestKey) {
        match self.first_waiting.some() {
            Some(next) if requests[key].backend.holds => self.insert_before(requests, key, next),
            _ => self.append(requests, key),
        }
    }

    /// Moves the requests that hold up their client ahead of all other waiting ones. The requests that they overtake were refused since,
    /// and are for other slots.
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

    /// The next request to dispatch.
    pub const fn waiting(&self) -> Option<RequestKey> {
        self.first_waiting.some()
    }

    /// The first request, in any state.
    pub const fn first(&self) -> Option<RequestKey> {
        self.first.some()
    }

    /// Records that the next request was dispatched to `node`. `level` applies if it is a read.
    pub fn hand(&mut self, requests: &mut Requests, key: RequestKey, node: NodeIndex, level: ReadLevel) {
        debug_assert_eq!(self.first_waiting, key);
        let request = &mut requests[key];
        self.first_waiting = request.backend.next_in_queue;
        request.state = State::Handed;
        request.backend.node = node;
        request.backend.read.after_writes = !request.write && self.follows_writes();
        request.backend.read.strong = !request.write && (level == ReadLevel::Strong || self.handed_strong > 0);
        self.chain.note_handed(request);
        self.node = node;
        self.handed += 1;
        self.handed_writes += u32::from(request.write);
        self.handed_after_writes += u32::from(request.backend.read.after_writes);
        self.handed_strong += u32::from(request.backend.read.strong);
    }

    /// Whether the node has reads that a write must not overtake. `level` is the node's feature level: at the first one, `strong` reads
    /// get no position in the log.
    pub fn delays_writes(&self, level: Level) -> bool {
        self.handed > self.handed_writes + self.handed_after_writes || level == Level::FIRST && self.handed_strong > 0
    }

    /// Whether a plain read that was sent behind a write is unanswered.
    pub const fn has_reads_behind_writes(&self) -> bool {
        self.handed_after_writes > 0
    }

    /// Whether the next request, a write, conflicts with such a read.
    pub fn has_conflicting_read(&mut self, requests: &Requests, is_ordered: bool) -> bool {
        self.sent_reads.get_or_insert_default().block(requests, self.first_waiting, is_ordered)
    }

    /// Whether a read sent now would be ordered behind unanswered writes.
    pub const fn follows_writes(&self) -> bool {
        self.handed_writes + self.handed_after_writes > 0
    }

    /// Decides which of the waiting reads are logged, and returns how many are. `depth` is the depth of the client's window.
    pub fn decide_logging(&self, requests: &mut Requests, depth: u32, is_ordered: bool) -> u64 {
        decide_logging(requests, (self.first_waiting, self.last), depth, is_ordered)
    }

    /// Removes a request, in any state.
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

    /// Records that an in-flight request was refused. It keeps its position, and the queue closes.
    pub fn refuse(&mut self, requests: &mut Requests, key: RequestKey) {
        let request = &mut requests[key];
        debug_assert_eq!(request.state, State::Handed);
        request.state = State::Refused;
        self.came_back(request);
        self.closed = true;
    }

    fn came_back(&mut self, request: &Request) {
        self.chain.note_back(request);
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

    /// Reopens a closed queue that has nothing in flight. The refused requests wait again; returns how many there were.
    pub fn reopen(&mut self, requests: &mut Requests, generation: u32) -> usize {
        debug_assert!(self.closed && self.handed == 0);
        self.closed = false;
        self.chain.note_reopened();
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
