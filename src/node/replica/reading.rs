//! The reading half of a replica: which reads are answered at once, which wait and for what, which are refused, and how
//! fresh the state is known to be.
//!
//! Invariants:
//! - A follower that cannot answer soon hands `strong` reads back, and with them all later reads of the same clients: their
//!   proxies ask the leader, in order (docs/internals/consistency.md: in order, R1).
//! - A read is answered from a state that has what its level promises, or it is refused: the proxy asks another replica.
//! - Proven freshness, R4: a state is as fresh as the moment at which that question was asked whose answer is applied; never fresh at start.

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

/// How far `any` reads may be behind (read levels, P3), unless the node is told otherwise.
pub const MAX_STALENESS: Duration = Duration::from_secs(5);
/// How long a replica is without a leader before it counts as orphaned: an election takes less.
const ORPHANED_AFTER: Duration = Duration::from_secs(2);
/// Reads that may wait in one shard; more are refused as `Busy`.
const READS_WAITING_MAX: usize = 200_000;
/// How long a `strong` read may wait at a follower, plus two round trips: one that is cut off does not know it, and the leader could answer.
const FOLLOWER_PATIENCE: Duration = Duration::from_millis(400);
/// Once replies that were made ahead are so long, the others wait for the confirmation.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// How a node's replicas are read.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// How far `any` reads may be behind.
    pub max_staleness: Duration,
    /// Whether leaders answer `strong` reads by a lease (`node/reads/lease.rs`), where all nodes of the shard keep it.
    pub lease: bool,
    /// Whether they go on, however old the state, where no leader is left to ask.
    pub orphan_reads: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { max_staleness: MAX_STALENESS, lease: false, orphan_reads: false }
    }
}

/// The requests of one client that keep their order.
pub(super) type Line = (u32, u32, u64, u32);

pub(super) const fn line_of(ticket: &Ticket) -> Line {
    (ticket.connection, ticket.connection_generation, ticket.client, ticket.generation)
}

/// A read that is to be answered.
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

/// The slot and the epoch that a proxy knows.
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
            // Without a leader there is nobody to ask; the proxy may know of one.
            ReadLevel::Strong if self.group.leader().is_none() => {
                return self.refuse(ticket, RefusalReason::Behind, turn);
            }
            ReadLevel::Strong if self.has_lease(head.floor, turn.now) => {
                self.counts.lease_reads += 1;
                false
            }
            ReadLevel::Strong => !(planted::is(Bug::StrongReadUnasked) && leads),
            ReadLevel::Session if planted::is(Bug::SessionBelowFloor) => false,
            // After a start the state may be as old as its snapshot, and a client without a floor would not notice.
            ReadLevel::Session if self.applied() >= head.floor && (leads || !self.starts()) => false,
            // What an earlier leader acknowledged is in a leader's log, and about to be applied.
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
                // The entry before it is proposed after it came, which proves as much as a question, and a later write has another.
                if level == ReadLevel::Strong && self.proposals.is_empty() {
                    self.propose_tick(self.clock(turn));
                }
                self.reads_after_proposals.push((self.proposals.seal(), read));
            }
            ReadLevel::Strong | ReadLevel::Any => self.reads.ask(read),
            ReadLevel::Session => self.reads.wait_for(floor, read),
        }
    }

    /// Whether a `strong` read may be answered at once: nobody else leads, and nothing is committed that is not applied. Not
    /// while others wait, whom it would overtake: one may be of the same client.
    fn has_lease(&mut self, floor: LogIndex, now: Moment) -> bool {
        if !self.lease.holds(self.group.reign(), now) {
            return false;
        }
        if self.lease.is_half_spent(now) {
            self.reads.probe();
        }
        self.reads.is_empty() && self.applied() >= self.group.committed().max(floor)
    }

    /// `false`: it was refused, or is held.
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
                // The tick goes into the log first; the read then follows it.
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

    /// Appends the reply to a read; none: it makes no sense.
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

    /// Whether a read is a script for which the node has no time now.
    #[inline]
    fn must_wait(&self, request: &[u8]) -> bool {
        !self.backlog.pace.has_room() && may_have_calls(request)
    }

    /// Lets a read follow what is about to be proposed.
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

    /// Answers the reads that what was applied makes possible.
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

    /// `false`: a script is left that has to run before anything more is applied.
    pub(super) fn answer_reads_at(&mut self, applied: LogIndex, turn: &mut Turn<'_>) -> bool {
        // The state of a failed replica lacks an entry, which others may have acknowledged.
        if self.failed.is_some() {
            return true;
        }
        while let Some(read) = self.reads.pop_ready(applied) {
            // Refused, it would come again behind later writes of its client.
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
            // What it follows carried the time; to settle more would take it behind later writes of its client.
            let clock = if read.after_writes { self.machine.log_time() } else { self.clock(turn) };
            if !self.answer_read(asked, clock, turn) {
                self.refuse_behind(&[read.ticket], turn);
            }
        }
        true
    }

    /// Refuses the waiting reads of the clients of whom others were refused. They would be answered at once and those others
    /// later, from a newer state: the client, who gets its answers in its own order, would go back in time (in order, R1).
    pub(super) fn refuse_behind(&mut self, refused: &[Ticket], turn: &mut Turn<'_>) {
        let lines: BTreeSet<Line> = refused.iter().map(line_of).collect();
        for read in self.reads.remove(|r| lines.contains(&line_of(&r.ticket))) {
            self.refuse(read.ticket, RefusalReason::Superseded, turn);
        }
    }

    /// As a follower: lets go of reads that have waited for long.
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

    /// Whether there is something to read while a question is on its way.
    pub fn may_read_ahead(&self) -> bool {
        let is_steady = self.leading.is_some() && self.failed.is_none() && self.deferred.is_empty();
        is_steady && self.backlog.is_empty() && self.reads.newest_asked().is_some_and(|reads| !reads.is_empty())
    }

    /// Makes the replies to what the newest question is about, while that is on its way.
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
            // Its proxy has to be told so.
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

    /// The group confirmed `index` for the question of this context.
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

    /// Where the contexts of its questions begin.
    pub fn begin_questions_at(&mut self, context: u64) {
        self.reads.begin_at(context);
    }

    /// Whether it has a state that may be read.
    pub fn is_readable(&self) -> bool {
        self.failed.is_none() && self.machine.is_readable() && self.is_trusted()
    }

    /// Whether the replica does not know yet how much it missed while it was away.
    pub fn starts(&self) -> bool {
        self.fresh.is_none()
    }

    /// Asks for a confirmed index, so that the replica knows how fresh it is.
    pub fn probe(&mut self) {
        if self.machine.is_readable() && self.group.leader().is_some() {
            self.reads.probe();
        }
    }

    /// Whether the replica can go on answering `any` for as long as what is told of it is believed.
    pub(super) fn is_fresh_for_long(&self, now: Moment) -> bool {
        self.is_fresh_within(self.reading.max_staleness / 2, now)
    }

    fn is_fresh(&self, now: Moment) -> bool {
        self.is_fresh_within(self.reading.max_staleness, now)
    }

    fn is_fresh_within(&self, span: Duration, now: Moment) -> bool {
        self.fresh.is_some_and(|asked| now.since(asked) <= span) || planted::is(Bug::AnyHoweverOld)
    }

    /// Whether `any` is answered here though nobody can say how old the state is.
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

    /// Notes since when there has been no leader.
    pub fn note_leader(&mut self, now: Moment) {
        self.leaderless = match self.group.leader() {
            Some(_) => None,
            None => self.leaderless.or(Some(now)),
        };
    }
}
