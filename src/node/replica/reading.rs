//! A replica's read path: it serves, queues or refuses each read according to its read level, and tracks the state's staleness.
//!
//! Invariants:
//! - A follower that cannot answer soon refuses its `strong` reads, along with all later reads of the same clients. Their proxies retry
//!   them at the leader, in order (docs/internals/consistency.md: in order, R1).
//! - A read is served from a state that satisfies its read level, or it is refused and the proxy tries another replica.
//! - Proven freshness, R4: a state is as fresh as the send time of the last ReadIndex request whose index is applied. It is never fresh at
//!   startup.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Replica, Turn};
use crate::keyspace::{Read, ReadAt};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::reads::{Ahead, WaitingRead};
use crate::planted::{self, Bug};
use crate::protocol::internal::coverage;
use crate::protocol::internal::frame::{ReadLevel, RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::ReadKind;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::script::may_have_calls;
use crate::topology::{LogIndex, LogTime, Selection, SlotEpoch};

/// The default staleness bound for `any` reads (read levels, P3).
pub const MAX_STALENESS: Duration = Duration::from_secs(5);
/// A replica counts as orphaned after this long without a leader. An election takes less.
const ORPHANED_AFTER: Duration = Duration::from_secs(2);
/// The most reads that may wait in one shard. More are refused as `Busy`.
const READS_WAITING_MAX: usize = 200_000;
/// How long a `strong` read may wait at a follower, plus two round trips. The follower may be partitioned while the leader could answer.
const FOLLOWER_PATIENCE: Duration = Duration::from_millis(400);
/// The size limit for speculative replies. Further reads wait for the ReadIndex response.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// The read options of a node's replicas.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// The staleness bound for `any` reads.
    pub max_staleness: Duration,
    /// Whether leaders serve `strong` reads under a lease (`node/reads/lease.rs`), provided that all nodes of the shard enable it.
    pub lease: bool,
    /// Whether `any` reads are served regardless of staleness when the shard has no leader.
    pub orphan_reads: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { max_staleness: MAX_STALENESS, lease: false, orphan_reads: false }
    }
}

/// Identifies one ordered stream of requests: a connection, a client and a generation.
pub(super) type Line = (u32, u32, u64, u32);

pub(super) const fn line_of(ticket: &Ticket) -> Line {
    (ticket.connection, ticket.connection_generation, ticket.client, ticket.generation)
}

/// A read to execute.
#[derive(Clone, Copy)]
struct Asked<'a> {
    body: &'a [u8],
    resp3: bool,
    selection: Selection,
    covers: bool,
    at: Option<SlotEpoch>,
    ticket: Ticket,
    deadline: Moment,
}

/// The request's slot, with the epoch that its proxy knows.
fn known(head: &RequestHead) -> Option<SlotEpoch> {
    head.slot
        .filter(|_| head.epoch.0 > 0 && !planted::is(Bug::EpochNotCompared))
        .map(|slot| SlotEpoch { slot, epoch: head.epoch })
}

impl Replica {
    pub(super) fn read(
        &mut self,
        head: &RequestHead,
        kind: ReadKind,
        body: &[u8],
        ticket: Ticket,
        deadline: Moment,
        turn: &mut Turn<'_>,
    ) {
        let (ReadKind { after_writes, covers }, selection) = (kind, head.selection);
        let leads = self.group.leads_surely();
        if after_writes && !leads {
            return self.refuse(ticket, RefusalReason::NotLeader, turn);
        }
        let wait = match head.level {
            _ if after_writes => true,
            // ReadIndex needs a leader. The proxy may know one.
            ReadLevel::Strong if self.group.leader().is_none() => {
                return self.refuse(ticket, RefusalReason::Behind, turn);
            }
            ReadLevel::Strong if self.has_lease(head.floor, turn.now) => {
                self.counts.lease_reads += 1;
                false
            }
            ReadLevel::Strong => !(planted::is(Bug::StrongReadUnasked) && leads),
            ReadLevel::Session if planted::is(Bug::SessionBelowFloor) => false,
            // After a restart the state may be as old as its snapshot, which a client without a minimum read index would not notice.
            ReadLevel::Session if self.applied() >= head.floor && (leads || !self.starts()) => false,
            // Everything that an earlier leader acknowledged is in this leader's log, and about to be applied.
            ReadLevel::Session if leads => true,
            ReadLevel::Any if self.is_fresh(turn.now) => false,
            // The proof of freshness would expire on its way, so the leader treats the read as a `strong` one.
            ReadLevel::Any if leads && self.round_trip() * 2 > self.reading.max_staleness => true,
            ReadLevel::Any if self.is_orphan(turn.now) => {
                self.counts.orphan_reads += 1;
                false
            }
            ReadLevel::Session | ReadLevel::Any => return self.refuse(ticket, RefusalReason::Behind, turn),
        };
        if !wait {
            let asked = Asked { body, resp3: head.resp3, selection, covers, at: known(head), ticket, deadline };
            if self.deferred.contains(&line_of(&ticket)) {
                return self.defer_read(asked, turn);
            }
            let clock = self.clock(turn);
            self.answer_read(asked, clock, turn);
            return;
        }
        if self.reads.len() + self.reads_after_proposals.len() >= READS_WAITING_MAX {
            return self.refuse(ticket, RefusalReason::Busy, turn);
        }
        let (request, resp3, at) = (body.to_vec(), head.resp3, known(head));
        let floor = if head.level == ReadLevel::Any { LogIndex(0) } else { head.floor };
        let came = turn.now;
        let selection = if planted::is(Bug::WaitingReadLosesDatabase) { Selection::DEFAULT } else { selection };
        let read = WaitingRead { ticket, request, resp3, selection, covers, at, after_writes, floor, came, deadline };
        match head.level {
            level if after_writes => {
                // The entry before this read is proposed after the read arrived, so its commit confirms leadership as ReadIndex would.
                // Later writes go into a separate entry.
                if level == ReadLevel::Strong && self.proposals.is_empty() {
                    self.propose_tick(self.clock(turn));
                }
                self.reads_after_proposals.push((self.proposals.seal(), read));
            }
            ReadLevel::Strong | ReadLevel::Any => self.reads.ask(read),
            ReadLevel::Session => self.reads.wait_for(floor, read),
        }
    }

    /// Whether a `strong` read may be served immediately: the lease holds and everything committed is applied. It may not overtake waiting
    /// reads, since one of them could be from the same client.
    fn has_lease(&mut self, floor: LogIndex, now: Moment) -> bool {
        if !self.lease.holds(self.group.reign(), now) {
            return false;
        }
        if self.lease.is_half_spent(now) {
            self.reads.probe();
        }
        self.reads.is_empty() && self.applied() >= self.group.committed().max(floor)
    }

    /// Executes a read. Returns `false` if it was refused, redirected or held.
    fn answer_read(&mut self, asked: Asked<'_>, clock: LogTime, turn: &mut Turn<'_>) -> bool {
        let Asked { body, resp3, selection, covers, ticket, deadline, .. } = asked;
        if asked.at.is_some_and(|at| self.is_behind(at)) {
            return self.refuse_read(ticket, RefusalReason::Behind, turn);
        }
        if self.must_wait(body) || !self.is_trusted() {
            return self.refuse_read(ticket, RefusalReason::Busy, turn);
        }
        if !turn.answers.takes_read(ticket) {
            return self.refuse_read(ticket, RefusalReason::Backpressure, turn);
        }
        turn.scratch.clear();
        match self.execute(body, covers, ReadAt { clock, resp3, selection }, turn.spans, turn.scratch) {
            Some(Read::Answered) => {
                self.counts.reads += 1;
                self.reply(ticket, self.state_index, turn);
            }
            Some(Read::NotOwner(slot)) => {
                self.answer_elsewhere(ticket, slot, deadline, turn);
                return false;
            }
            Some(Read::Unsettled) if self.leading.is_some() && self.group.leads_surely() => {
                // Log a tick to settle expiries, and run the read after it.
                self.propose_tick(clock);
                self.deferred.insert(line_of(&ticket));
                self.defer_read(asked, turn);
            }
            Some(Read::Unsettled) => return self.refuse_read(ticket, RefusalReason::ExpiryUnsettled, turn),
            Some(Read::NoSource) => return self.refuse_read(ticket, RefusalReason::NoSource, turn),
            None => return self.refuse_read(ticket, RefusalReason::NoReplica, turn),
        }
        true
    }

    /// Executes a read and appends its reply. `None` if it is malformed or there is no keyspace.
    fn execute(&self, body: &[u8], covers: bool, at: ReadAt, spans: &mut Vec<Span>, out: &mut Vec<u8>) -> Option<Read> {
        spans.clear();
        let (wanted, body) = if covers {
            let (wanted, body) = coverage::split(body).ok()?;
            (Some(wanted), body)
        } else {
            (None, body)
        };
        parse_array(body, spans).ok()?;
        self.take_read_nothing();
        let read = self.machine.read(wanted.as_ref(), Args::new(body, spans), at, out);
        self.tell_steps();
        read
    }

    /// Whether the read is a script and the node's script budget is exhausted.
    #[inline]
    fn must_wait(&self, request: &[u8]) -> bool {
        !self.backlog.pace.has_room() && may_have_calls(request)
    }

    /// Queues a read behind the entries that are about to be proposed.
    fn defer_read(&mut self, asked: Asked<'_>, turn: &Turn<'_>) {
        let Asked { body, resp3, selection, covers, at, ticket, deadline } = asked;
        let (request, floor, came) = (body.to_vec(), self.applied(), turn.now);
        let read =
            WaitingRead { ticket, request, resp3, selection, covers, at, after_writes: true, floor, came, deadline };
        self.reads_after_proposals.push((self.proposals.seal(), read));
    }

    fn refuse_read(&mut self, ticket: Ticket, reason: RefusalReason, turn: &mut Turn<'_>) -> bool {
        self.refuse(ticket, reason, turn);
        false
    }

    /// Answers the reads whose index has been applied.
    pub fn answer_reads(&mut self, turn: &mut Turn<'_>) {
        let applied = self.applied();
        while self.fresh_when_applied.front().is_some_and(|(index, _)| *index <= applied) {
            self.fresh = self.fresh_when_applied.pop_front().map(|(_, asked)| asked);
        }
        self.answer_reads_at(applied, turn);
        if !self.deferred.is_empty() && self.reads_after_proposals.is_empty() && !self.reads.follow_writes() {
            self.deferred.clear();
        }
    }

    /// Returns `false` if a deferred script must run before any further entry is applied.
    pub(super) fn answer_reads_at(&mut self, applied: LogIndex, turn: &mut Turn<'_>) -> bool {
        // The state of a failed replica lacks an entry, which others may have acknowledged.
        if self.failed.is_some() {
            return true;
        }
        while let Some(read) = self.reads.pop_ready(applied) {
            // If it were refused, its retry would run after later writes of its client.
            if read.after_writes && self.must_wait(&read.request) {
                self.reads.put_back(read);
                return false;
            }
            let asked = Asked {
                body: &read.request,
                resp3: read.resp3,
                selection: read.selection,
                covers: read.covers,
                at: read.at,
                ticket: read.ticket,
                deadline: read.deadline,
            };
            if !read.after_writes && self.deferred.contains(&line_of(&read.ticket)) {
                self.defer_read(asked, turn);
                continue;
            }
            // Use the log time of the preceding writes. Logging a tick to settle more expiries would put it after its client's later
            // writes.
            let clock = if read.after_writes { self.machine.log_time() } else { self.clock(turn) };
            if !self.answer_read(asked, clock, turn) {
                self.refuse_behind(&[read.ticket], turn);
            }
        }
        true
    }

    /// Refuses the other waiting reads of clients that had a read refused. Otherwise the retried read would see a newer state than the
    /// reads after it, which breaks monotonic reads (in order, R1).
    pub(super) fn refuse_behind(&mut self, refused: &[Ticket], turn: &mut Turn<'_>) {
        let lines: BTreeSet<Line> = refused.iter().map(line_of).collect();
        for read in self.reads.remove(|r| lines.contains(&line_of(&r.ticket))) {
            self.refuse(read.ticket, RefusalReason::Superseded, turn);
        }
    }

    /// On a follower: refuses the reads that have waited too long.
    pub fn hand_back_reads(&mut self, turn: &mut Turn<'_>) {
        if self.leading.is_some() || self.reads.is_empty() {
            return;
        }
        let (now, patience) = (turn.now, FOLLOWER_PATIENCE + self.round_trip() * 2);
        let gone = self.reads.remove(|r| now.since(r.came) >= patience);
        let tickets: Vec<Ticket> = gone.iter().map(|r| r.ticket).collect();
        tickets.iter().for_each(|ticket| self.refuse(*ticket, RefusalReason::Behind, turn));
        self.refuse_behind(&tickets, turn);
    }

    /// Whether there are reads to execute speculatively while a ReadIndex request is in flight.
    pub fn may_read_ahead(&self) -> bool {
        let is_steady = self.leading.is_some() && self.failed.is_none() && self.deferred.is_empty();
        is_steady && self.backlog.is_empty() && self.reads.newest_asked().is_some_and(|reads| !reads.is_empty())
    }

    /// Speculatively executes the reads of the newest ReadIndex request while it is in flight.
    pub fn read_ahead(&mut self, turn: &mut Turn<'_>) {
        let Some(reads) = self.reads.newest_asked().filter(|_| self.may_read_ahead()) else { return };
        let (clock, mut ends) = (self.clock(turn), Vec::with_capacity(reads.len()));
        let mut replies = Vec::new();
        for read in reads {
            let is_here = !read.after_writes
                && !self.must_wait(&read.request)
                && !read.at.is_some_and(|at| self.is_behind(at))
                && turn.answers.takes_read(read.ticket);
            let (spans, at) = (&mut *turn.spans, ReadAt { clock, resp3: read.resp3, selection: read.selection });
            if !is_here || self.execute(&read.request, read.covers, at, spans, &mut replies) != Some(Read::Answered) {
                break;
            }
            // A script that read no key must be flagged to its proxy, which a speculative reply cannot do.
            if self.take_read_nothing() {
                break;
            }
            ends.push(replies.len());
            if replies.len() > AHEAD_BYTES_MAX {
                break;
            }
        }
        self.reads.keep_ahead(Ahead { index: self.state_index, replies, ends });
    }

    /// Handles the ReadIndex response for `context`.
    pub fn confirmed(&mut self, context: u64, index: LogIndex, turn: &mut Turn<'_>) {
        if !self.deferred.is_empty() || self.failed.is_some() {
            self.reads.forget_ahead();
        }
        let answered = &mut self.counts.reads;
        let answer = |read: &WaitingRead, index, reply: &[u8]| {
            *answered += 1;
            turn.answers.reply(read.ticket, index, reply);
        };
        if let Some(confirmed) = self.reads.confirmed(context, index, answer) {
            self.fresh_when_applied.push_back((index, confirmed.asked));
            self.lease.confirmed(confirmed);
        }
    }

    /// Sets what timeouts allow for one round trip to another node.
    pub const fn set_round_trip(&mut self, round_trip: Duration) {
        self.reads.round_trip = round_trip;
        self.moving.set_round_trip(round_trip);
    }

    pub(super) const fn round_trip(&self) -> Duration {
        self.reads.round_trip
    }

    /// Sets the first context of its ReadIndex requests.
    pub fn begin_questions_at(&mut self, context: u64) {
        self.reads.begin_at(context);
    }

    /// Whether it has a state that may be read.
    pub fn is_readable(&self) -> bool {
        self.failed.is_none() && self.machine.is_readable() && self.is_trusted()
    }

    /// Whether the replica is still starting: it has not yet applied an index that ReadIndex confirmed, so its staleness is unknown.
    pub fn starts(&self) -> bool {
        self.fresh.is_none()
    }

    /// Schedules a ReadIndex request to measure the replica's staleness.
    pub fn probe(&mut self) {
        if self.machine.is_readable() && self.group.leader().is_some() {
            self.reads.probe();
        }
    }

    /// Whether the replica is fresh enough to serve `any` reads for as long as proxies rely on its reported status.
    pub(super) fn is_fresh_for_long(&self, now: Moment) -> bool {
        self.is_fresh_within(self.reading.max_staleness / 2, now)
    }

    fn is_fresh(&self, now: Moment) -> bool {
        self.is_fresh_within(self.reading.max_staleness, now)
    }

    fn is_fresh_within(&self, span: Duration, now: Moment) -> bool {
        self.fresh.is_some_and(|asked| now.since(asked) <= span) || planted::is(Bug::AnyHoweverOld)
    }

    /// Whether `any` reads are served here although the staleness is unknown.
    pub fn is_orphan(&self, now: Moment) -> bool {
        self.reading.orphan_reads
            && !self.is_fresh(now)
            && self.leaderless.is_some_and(|since| now.since(since) >= ORPHANED_AFTER)
    }

    /// Whether it has had no leader for longer than an election takes.
    pub fn is_long_without_leader(&self, now: Moment) -> bool {
        self.failed.is_none() && self.leaderless.is_some_and(|since| now.since(since) >= ORPHANED_AFTER)
    }

    /// Since when no leader has been known, if none is.
    pub const fn leaderless_since(&self) -> Option<Moment> {
        self.leaderless
    }

    /// Records when the replica lost its leader.
    pub fn note_leader(&mut self, now: Moment) {
        self.leaderless = match self.group.leader() {
            Some(_) => None,
            None => self.leaderless.or(Some(now)),
        };
    }
}
