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

use std::time::Duration;

use super::delay::Delay;
use super::pacing::is_followed_by_own_part;
use super::read_order::{SentReads, decide_logging};
use super::straying::{Chain, Turn, Verdict};
use super::{Request, Requests};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{ReadLevel, RefusalReason};
use crate::proxy::clients::{QueueProgress, RequestKey, State};
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::{NodeIndex, ShardIndex, SlowStart, WaitedFor};
use crate::topology::LogIndex;

/// The initial backoff after a refusal that another replica cannot fix. It doubles with each further refusal.
pub const REFUSAL_PAUSE_MIN: Duration = Duration::from_millis(1);
/// The maximum backoff between two attempts.
const REFUSAL_PAUSE_MAX: Duration = Duration::from_millis(32);

/// One client's unanswered requests to one shard.
#[derive(Debug)]
pub struct RequestQueue {
    shard: ShardIndex,
    /// The minimum read index: the highest log index of the shard whose effects the client has seen.
    floor: LogIndex,
    /// The routing table change up to which `floor` covers the shard's slots. A slot that arrived since may have moved on and been written
    /// to, without a lagging replica knowing.
    confirmed_at: u64,
    /// Whether the client may have learned of this shard's writes through another shard, so that its next read must be `strong`.
    doubts_floor: bool,
    /// Sent in each request frame, and incremented after a refusal.
    generation: u32,
    /// The node that has the in-flight requests.
    node: NodeIndex,
    /// The number of in-flight requests.
    in_flight: u32,
    /// The number of in-flight writes.
    handed_writes: u32,
    /// The number of in-flight reads that follow writes.
    handed_after_writes: u32,
    /// The number of in-flight `strong` reads.
    handed_strong: u32,
    /// Whether a refusal closed it.
    closed: bool,
    /// Whether a slot of its requests has moved. Dispatch then pauses until the in-flight requests are back and can be rerouted.
    has_misplaced: bool,
    /// Whether it is on the backend's list of queues to retry.
    listed: bool,
    /// The end of the current backoff.
    not_before: Moment,
    /// The most recent delay, if there has been one.
    delay: Option<Box<Delay>>,
    /// Refusals since the last reply.
    refusals: u32,
    progress: QueueProgress,
    /// For requests that a node cannot refuse once it knows how large their replies are.
    slow_start: SlowStart,
    /// For long writes, after the node has had no memory for one. Sending a whole pipeline again would only have it discarded again.
    resends: SlowStart,
    chain: Chain,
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
            in_flight: 0,
            handed_writes: 0,
            handed_after_writes: 0,
            handed_strong: 0,
            closed: false,
            has_misplaced: false,
            listed: false,
            not_before: Moment::default(),
            delay: None,
            refusals: 0,
            progress: QueueProgress::default(),
            slow_start: SlowStart::default(),
            resends: SlowStart::FINISHED,
            chain: Chain::new(),
            sent_reads: None,
            first: RequestKey::NONE,
            last: RequestKey::NONE,
            first_waiting: RequestKey::NONE,
        }
    }

    pub const fn shard(&self) -> ShardIndex {
        self.shard
    }

    pub const fn floor(&self) -> LogIndex {
        self.floor
    }

    pub const fn generation(&self) -> u32 {
        self.generation
    }

    pub const fn in_flight(&self) -> u32 {
        self.in_flight
    }

    pub const fn has_writes_in_flight(&self) -> bool {
        self.handed_writes > 0
    }

    /// The node that has the in-flight requests, if there are any.
    #[inline]
    pub fn node(&self) -> Option<NodeIndex> {
        (self.in_flight > 0).then_some(self.node)
    }

    pub const fn is_closed(&self) -> bool {
        self.closed
    }

    /// Whether a refusal has closed it, and all its requests have come back.
    pub const fn may_reopen(&self) -> bool {
        self.closed && self.in_flight == 0
    }

    pub const fn has_misplaced(&self) -> bool {
        self.has_misplaced
    }

    pub const fn set_misplaced(&mut self, has_misplaced: bool) {
        self.has_misplaced = has_misplaced;
    }

    /// Marks it as listed for a retry. Returns whether the caller has to add it to the list.
    pub const fn list(&mut self) -> bool {
        !std::mem::replace(&mut self.listed, true)
    }

    pub const fn unlist(&mut self) {
        self.listed = false;
    }

    pub const fn progress(&mut self) -> &mut QueueProgress {
        &mut self.progress
    }

    pub fn delay(&self) -> Option<&Delay> {
        self.delay.as_deref()
    }

    /// Sets whether the next read must be `strong`, because the client may know of writes that the minimum read index does not cover.
    pub const fn require_strong_read(&mut self, doubts: bool) {
        self.doubts_floor = doubts;
    }

    /// The read level that a read needs. The minimum read index does not cover a slot that moved to the shard later: the client may have
    /// seen the slot on another shard, in an ownership change that this shard's lagging replicas have not applied.
    #[inline]
    pub fn level_for(&self, request: &Request, routing: &RoutingTable) -> ReadLevel {
        let came_since = |slot| routing.changed_at(slot) > self.confirmed_at;
        let is_sure = || {
            self.confirmed_at >= routing.shard(self.shard).gained_at
                || !request.backend.is_multi_slot && !request.slot.is_none_or(came_since)
        };
        let is_raised = request.level == ReadLevel::Session && (self.doubts_floor || !is_sure());
        if is_raised { ReadLevel::Strong } else { request.level }
    }

    #[inline]
    pub fn is_backing_off(&self, now: Moment) -> bool {
        self.not_before > now
    }

    /// When it may send again.
    pub fn resumes_at(&self, now: Moment) -> Moment {
        self.not_before.max(now)
    }

    pub fn pause_until(&mut self, moment: Moment) {
        self.not_before = self.not_before.max(moment);
    }

    /// Starts or extends the backoff after a refusal. There is none if the retry goes to another replica.
    pub fn back_off(&mut self, reason: RefusalReason, is_write: bool, now: Moment) {
        use RefusalReason::{Behind, Dropped, ExpiryUnsettled, NotLeader, NotOwner};
        // A paused shard refuses each write of a pipeline, which is one refusal of the round.
        if reason == RefusalReason::Busy && self.is_backing_off(now) {
            return;
        }
        self.refusals += 1;
        if reason == RefusalReason::Backpressure {
            self.resends = SlowStart::FROM_ONE;
        }
        let is_cured_elsewhere =
            matches!(reason, NotLeader | Behind | ExpiryUnsettled | Dropped) || !is_write && reason != NotOwner;
        if self.refusals > 1 || !is_cured_elsewhere {
            self.pause_until(now + REFUSAL_PAUSE_MIN.saturating_mul(1 << self.refusals.min(8)).min(REFUSAL_PAUSE_MAX));
        }
    }

    /// Whether the next request has to wait for the replies of this round. `is_limited` says whether slow start applies to it.
    #[inline]
    pub fn waits_for_slow_start(&mut self, is_limited: impl FnOnce() -> bool) -> bool {
        self.slow_start.holds(self.in_flight, is_limited)
    }

    /// The same for a write whose request `is_long`, after `Backpressure`. The node would only discard a whole
    /// resent pipeline again.
    #[inline]
    pub fn waits_for_resends(&mut self, is_long: impl FnOnce() -> bool) -> bool {
        self.resends.holds(self.in_flight, is_long)
    }

    /// Starts the next round of slow start, if nothing is in flight.
    pub fn end_round(&mut self) {
        if self.in_flight == 0 {
            self.slow_start.end_round();
            self.resends.end_round();
        }
    }

    /// How the next request may be sent, given the script calls ahead of it. A write must already have been checked against the reads in
    /// flight, which include any plain read that is unproven.
    #[inline]
    pub fn turn_of(&self, requests: &Requests, key: RequestKey) -> Turn {
        self.chain.turn_of(requests, key, self.in_flight)
    }

    /// Checks the reply to a request in a chain. A void one closes the queue.
    pub fn judge_reply(&mut self, requests: &mut Requests, key: RequestKey, reply: &[u8], now: Moment) -> Verdict {
        let verdict = self.chain.judge_reply(requests, key, reply);
        if verdict != Verdict::Valid {
            self.refuse(requests, key);
            self.progress.note_reply(now);
        }
        verdict
    }

    /// Removes a request that was answered at the log index `index`. Returns whether the queue may be able to send again.
    #[inline]
    pub fn note_reply(&mut self, requests: &mut Requests, key: RequestKey, index: LogIndex, now: Moment) -> bool {
        debug_assert_eq!(requests[key].state, State::InFlight);
        self.remove(requests, key);
        self.floor = self.floor.max(index);
        let request = &requests[key];
        if !is_followed_by_own_part(request, self, requests) {
            self.progress.note_reply(now);
        }
        if request.write || request.backend.read.strong {
            self.confirmed_at = self.confirmed_at.max(request.backend.sent_at);
            self.doubts_floor = false;
        }
        if self.closed {
            // The last request in flight may be a wait that has to be recalled.
            return self.in_flight <= 1;
        }
        self.refusals = 0;
        self.in_flight == 0 && self.waiting().is_some()
    }

    /// Appends a request that comes from another queue.
    pub fn put_rerouted(&mut self, requests: &mut Requests, key: RequestKey) {
        if self.first().is_none() {
            // The request did not wait for the replies that this queue got, so they do not extend its deadline.
            self.progress = QueueProgress::default();
        }
        self.put(requests, key);
    }

    /// Records that a request that arrived at `accepted_at` is delayed.
    #[cold]
    pub fn note_delay(&mut self, waited_for: WaitedFor, accepted_at: Moment, now: Moment) {
        self.delay.get_or_insert_default().note(waited_for, accepted_at, now);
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
    pub fn mark_sent(&mut self, requests: &mut Requests, key: RequestKey, node: NodeIndex, level: ReadLevel) {
        debug_assert_eq!(self.first_waiting, key);
        debug_assert!(!self.closed, "a closed queue sends nothing");
        debug_assert!(self.node().is_none_or(|other| other == node), "all requests in flight are at one node");
        let request = &mut requests[key];
        self.first_waiting = request.backend.next_in_queue;
        request.state = State::InFlight;
        request.backend.node = node;
        request.backend.read.after_writes = !request.write && self.follows_writes();
        request.backend.read.strong = !request.write && (level == ReadLevel::Strong || self.handed_strong > 0);
        self.chain.note_sent(request);
        self.node = node;
        self.in_flight += 1;
        self.handed_writes += u32::from(request.write);
        self.handed_after_writes += u32::from(request.backend.read.after_writes);
        self.handed_strong += u32::from(request.backend.read.strong);
    }

    /// Whether the node has reads that a write must not overtake.
    pub const fn delays_writes(&self) -> bool {
        self.in_flight > self.handed_writes + self.handed_after_writes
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
        if request.state == State::InFlight {
            self.end_in_flight(request);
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
        debug_assert_eq!(request.state, State::InFlight);
        request.state = State::Refused;
        self.end_in_flight(request);
        self.closed = true;
    }

    fn end_in_flight(&mut self, request: &Request) {
        self.chain.note_back(request);
        self.in_flight -= 1;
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
        debug_assert!(self.may_reopen());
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
