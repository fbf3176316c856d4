//! A replica's read path: it serves, queues or refuses each read according to its read level, and tracks the state's staleness.
//!
//! Invariants:
//! - A follower that cannot answer soon refuses its `strong` reads, along with all later reads of the same clients. Their proxies retry
//!   them at the leader, in order (docs/internals/consistency.md: in order, R1).
//! - A read is served from a state that satisfies its read level, or it is refused and the proxy tries another replica.
//! - Proven freshness, R4: a state is as fresh as the send time of the last ReadIndex request whose index is applied. It is never fresh at
//!   startup.

mod ahead;
mod all_keys;
mod execution;
mod request;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use self::all_keys::{LockWaits, awaits_locks};
use self::execution::{NotRead, execute, must_wait, reply_index};
use self::request::ReadRequest;
use super::{AppliedLog, Context, Incoming, Migration};
use crate::consensus::Group;
use crate::keyspace::{PREFETCHED_ENTRIES, Read, ReadAt, SourcePin, contained, is_search};
use crate::net::Moment;
use crate::node::TICK;
use crate::node::answers::{Ticket, Timing};
use crate::node::forks::{ForkedRead, ForkedSearch, SlowReads, parse_read};
use crate::node::memory::permits::Permit;
use crate::node::options::ReadOptions;
use crate::node::parking::ClientKey;
use crate::node::reads::lease::Lease;
use crate::node::reads::{Reads, WaitingRead, prefetch};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{ReadLevel, RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::ReadKind;
use crate::protocol::resp::request::Args;
use crate::protocol::script::is_read_call;
use crate::topology::{LogIndex, LogTime, Selection, SlotEpoch};

/// A replica counts as orphaned after this long without a leader. An election takes less.
pub(super) const ORPHANED_AFTER: Duration = Duration::from_secs(2);
/// The most reads that may wait in one shard. More are refused as `Busy`.
const READS_WAITING_MAX: usize = 200_000;
/// How long a `strong` read may wait at a follower, plus two round trips. The follower may be partitioned while the leader could answer.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(400);
/// The most proofs of freshness that wait for their index. A replica on a full disk may not apply anything for days.
const PROOFS_MAX: usize = 1024;

/// The request's slot, with the epoch that its proxy knows.
fn known(head: &RequestHead) -> Option<SlotEpoch> {
    if planted::is(Bug::EpochNotCompared) {
        return None;
    }
    head.slot.filter(|_| head.epoch.0 > 0).map(|slot| SlotEpoch { slot, epoch: head.epoch })
}

/// A replica's waiting reads, and what it knows about the staleness of its state.
pub struct ReadPath {
    options: ReadOptions,
    waiting: Reads,
    slow: SlowReads,
    behind_locks: LockWaits,
    /// Reads that follow writes, each with the number of not yet proposed log entries before it.
    after_proposals: Vec<(usize, WaitingRead)>,
    /// Clients with a read that waits for a tick entry. Their later reads wait behind it, to keep reads monotonic (in order, R1).
    deferred: BTreeSet<ClientKey>,
    /// The send time of the latest ReadIndex request whose index is applied. The state is at least that fresh.
    fresh: Option<Moment>,
    fresh_when_applied: VecDeque<(LogIndex, Moment)>,
    lease: Lease,
    /// Since when no leader has been known.
    leaderless: Option<Moment>,
}

impl ReadPath {
    pub(super) fn new(group: &Group) -> Self {
        Self {
            options: ReadOptions::default(),
            waiting: Reads::default(),
            slow: SlowReads::default(),
            behind_locks: LockWaits::default(),
            after_proposals: Vec::new(),
            deferred: BTreeSet::new(),
            fresh: None,
            fresh_when_applied: VecDeque::new(),
            lease: Lease::new(TICK * group.lease_ticks() as u32),
            leaderless: None,
        }
    }

    /// Sets the node's options, and the context of the first ReadIndex request.
    pub(super) fn configure(&mut self, options: ReadOptions, slow: SlowReads, first_context: u64) {
        (self.options, self.slow) = (options, slow);
        self.waiting.begin_at(first_context);
    }

    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.after_proposals.len() + self.slow.len() + self.behind_locks.len()
    }

    /// Whether no read and no measurement of staleness is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_idle() && self.behind_locks.is_empty() && self.only_await_responses()
    }

    /// Whether all that is in progress waits for the responses to ReadIndex requests that have been sent.
    pub fn only_await_responses(&self) -> bool {
        self.waiting.are_all_sent()
            && self.slow.is_empty()
            && self.after_proposals.is_empty()
            && self.deferred.is_empty()
            && self.fresh_when_applied.is_empty()
    }

    #[inline]
    pub(super) const fn slow(&self) -> &SlowReads {
        &self.slow
    }

    pub(super) const fn slow_mut(&mut self) -> &mut SlowReads {
        &mut self.slow
    }

    /// Whether reads wait for a fork's thread, or hold up apply behind a forked read of their client.
    pub(super) fn waits_for_forks(&self) -> bool {
        let holds_up_apply = |read: &WaitingRead| read.after_writes && self.slow.precedes(&read.ticket);
        !self.slow.is_empty() && (self.slow.has_queue() || self.waiting.any(holds_up_apply))
    }

    /// Serves, queues or refuses a read.
    pub(super) fn read(
        &mut self,
        request: &Incoming<'_>,
        kind: ReadKind,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) {
        let &Incoming { head, body, ticket, deadline, permit } = request;
        let (ReadKind { after_writes, covers, .. }, selection) = (kind, head.selection);
        let is_weak = head.level != ReadLevel::Strong;
        let since = (kind.is_checked && !is_weak).then_some(head.floor);
        let wait = match self.needs_index(head, after_writes, cx) {
            Ok(wait) => wait,
            Err(reason) => return cx.refuse(ticket, reason),
        };
        if !wait {
            let (resp3, at) = (head.resp3, known(head));
            let asked = ReadRequest {
                body,
                resp3,
                selection,
                is_weak,
                covers,
                after_writes,
                since,
                at,
                ticket,
                deadline,
                permit,
            };
            if self.deferred.contains(&ClientKey::of(&ticket)) {
                return self.defer(asked, cx);
            }
            let clock = cx.clock();
            self.answer(asked, clock, migration, cx);
            return;
        }
        if self.count() >= READS_WAITING_MAX {
            return cx.refuse(ticket, RefusalReason::Busy);
        }
        // A refusal at its position in the log would come after later writes have overtaken it (in order, R1).
        let Some(sources) = (if after_writes { pin_source(body, cx) } else { Some(Vec::new()) }) else {
            return cx.refuse(ticket, RefusalReason::NoSource);
        };
        let (request, resp3, at) = (body.to_vec(), head.resp3, known(head));
        let floor = if head.level == ReadLevel::Any { LogIndex(0) } else { head.floor };
        let came = cx.turn.now;
        let held = (sources, permit.transfer());
        let mut read = WaitingRead {
            ticket,
            request,
            resp3,
            selection,
            is_weak,
            covers,
            at,
            after_writes,
            floor,
            since,
            came,
            deadline,
            held,
        };
        if planted::is(Bug::WaitingReadLosesDatabase) {
            read.selection = Selection::DEFAULT;
        }
        match head.level {
            level if after_writes => {
                // The entry before this read is proposed after the read arrived, so its commit confirms leadership as ReadIndex would.
                // Later writes go into a separate entry.
                if level == ReadLevel::Strong && cx.proposals.is_empty() {
                    cx.propose_tick(cx.clock());
                }
                self.after_proposals.push((cx.proposals.seal(), read));
            }
            ReadLevel::Strong | ReadLevel::Any => self.waiting.ask(read),
            ReadLevel::Session => self.waiting.wait_for(floor, read),
        }
    }

    /// Whether a read has to wait for a log index before the state satisfies its read level, or why it is refused.
    #[inline(always)]
    fn needs_index(
        &mut self,
        head: &RequestHead,
        after_writes: bool,
        cx: &mut Context<'_, '_>,
    ) -> Result<bool, RefusalReason> {
        let leads = cx.log.group().leads_surely();
        if after_writes && !leads {
            return Err(RefusalReason::NotLeader);
        }
        Ok(match head.level {
            _ if after_writes => true,
            // ReadIndex needs a leader. The proxy may know one.
            ReadLevel::Strong if cx.log.group().leader().is_none() => {
                return Err(RefusalReason::Behind);
            }
            ReadLevel::Strong
                if !leads && (cx.log.backlog().is_stuck_on_disk(cx.turn.now) || !cx.log.group().is_proven()) =>
            {
                return Err(RefusalReason::Behind);
            }
            ReadLevel::Strong if self.has_lease(head.floor, cx.log, cx.turn.now) => {
                cx.counts.lease_reads += 1;
                false
            }
            ReadLevel::Strong if planted::is(Bug::StrongReadUnasked) && leads => false,
            ReadLevel::Strong => true,
            ReadLevel::Session if planted::is(Bug::SessionBelowFloor) => false,
            // After a restart the state may be as old as its snapshot, which a client without a minimum read index would not notice.
            ReadLevel::Session if cx.log.applied() >= head.floor && (leads || !self.is_starting()) => false,
            // Everything that an earlier leader acknowledged is in this leader's log, and about to be applied.
            ReadLevel::Session if leads => true,
            ReadLevel::Any if self.is_fresh(cx.turn.now) => false,
            // The proof of freshness would expire on its way, so the leader treats the read as a `strong` one.
            ReadLevel::Any if leads && self.round_trip() * 2 > self.options.max_staleness => true,
            ReadLevel::Any if self.is_orphan(cx.turn.now) => {
                cx.counts.orphan_reads += 1;
                false
            }
            ReadLevel::Session | ReadLevel::Any => return Err(RefusalReason::Behind),
        })
    }

    /// Whether a `strong` read may be served immediately: the lease holds and everything committed is applied. It may not overtake waiting
    /// reads, since one of them could be from the same client.
    fn has_lease(&mut self, floor: LogIndex, log: &AppliedLog, now: Moment) -> bool {
        if !self.lease.holds(log.group().reign(), now) {
            return false;
        }
        if self.lease.is_half_spent(now) {
            self.waiting.probe();
        }
        self.waiting.is_empty() && log.applied() >= log.group().committed().max(floor)
    }

    /// Continues with a read whose level the state satisfies. Returns `false` if it was refused, redirected or held.
    #[inline(always)]
    fn answer(
        &mut self,
        asked: ReadRequest<'_>,
        clock: LogTime,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        if awaits_locks(cx.log, &asked) {
            return self.await_locks(asked, migration, cx);
        }
        self.execute_read(asked, clock, migration, cx)
    }

    fn execute_read(
        &mut self,
        asked: ReadRequest<'_>,
        clock: LogTime,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        let ReadRequest { body, ticket, deadline, .. } = asked;
        if asked.at.is_some_and(|at| migration.is_behind(at, cx.log)) {
            return refuse_read(ticket, RefusalReason::Behind, cx);
        }
        if must_wait(cx.log, body) || !cx.log.health().is_trusted() {
            return refuse_read(ticket, RefusalReason::Busy, cx);
        }
        if !cx.turn.answers.takes_read(ticket) {
            return refuse_read(ticket, RefusalReason::Backpressure, cx);
        }
        cx.turn.scratch.clear();
        let at = asked.read_at(clock);
        let timing = (asked.covers || is_read_call(body)).then(|| Timing::begin(ticket, cx.turn.answers));
        let outcome = execute(cx.log, &asked, at, cx.turn.spans, cx.turn.scratch);
        if let Some(timing) = timing {
            timing.end(cx.turn.answers);
        }
        match outcome {
            Ok(Read::Answered) => {
                cx.counts.reads += 1;
                cx.reply(ticket, reply_index(cx.log, &asked, Args::new(body, cx.turn.spans), at));
            }
            Ok(Read::NotOwner(slot)) => {
                migration.redirect_or_hold(ticket, slot, deadline, cx);
                return false;
            }
            Ok(Read::Unsettled) if cx.log.is_leading() && cx.log.group().leads_surely() => {
                // Log a tick to settle expiries, and run the read after it.
                cx.propose_tick(clock);
                self.deferred.insert(ClientKey::of(&ticket));
                self.defer(asked, cx);
            }
            Ok(Read::Unsettled) => return refuse_read(ticket, RefusalReason::ExpiryUnsettled, cx),
            Ok(Read::NoSource) => return refuse_read(ticket, RefusalReason::NoSource, cx),
            Ok(Read::Missed) | Err(NotRead::Slow) => return self.fork(asked, at, cx),
            Err(NotRead::Impossible) => return refuse_read(ticket, RefusalReason::NoReplica, cx),
        }
        true
    }

    /// Queues a slow read with a fork of the current state. Returns `false` if it was refused.
    #[cold]
    fn fork(&mut self, asked: ReadRequest<'_>, at: ReadAt, cx: &mut Context<'_, '_>) -> bool {
        let ReadRequest { body, covers, after_writes, ticket, deadline, .. } = asked;
        if self.slow.is_full() {
            return refuse_read(ticket, RefusalReason::Busy, cx);
        }
        // Its reply would be withheld.
        if cx.turn.answers.is_refused(ticket) {
            return refuse_read(ticket, RefusalReason::Superseded, cx);
        }
        let scan = if covers { self.slow.claim_scan(&ticket, cx.turn.now) } else { Some(Permit::default()) };
        let Some(scan) = scan else { return refuse_read(ticket, RefusalReason::Backpressure, cx) };
        let parsed = cx.log.keyspace().zip(parse_read(body, covers, cx.turn.spans));
        let is_search = parsed.as_ref().is_some_and(|(_, (_, args))| is_search(*args));
        let Some((keyspace, (_, args))) = parsed else { return refuse_read(ticket, RefusalReason::NoReplica, cx) };
        let state = Box::new(keyspace.fork_for_read(args, at.selection));
        let index = reply_index(cx.log, &asked, args, at);
        self.slow.add(ForkedRead {
            ticket,
            deadline,
            body: body.to_vec(),
            covers,
            is_checked: asked.since.is_some(),
            search: is_search.then(|| ForkedSearch::new(ticket, cx.turn.now, deadline)),
            after_writes,
            at,
            state,
            index,
            _permits: [asked.permit.transfer(), scan],
        });
        true
    }

    /// Answers the reads that became ready while an earlier read of their client was on a fork.
    pub(super) fn resume_ready(
        &mut self,
        reads: Vec<WaitingRead>,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) {
        reads.into_iter().rev().for_each(|read| self.waiting.put_back(read));
        self.answer_up_to(cx.log.applied(), migration, cx);
    }

    /// Whether a read that follows writes cannot run yet, because of forks.
    #[cold]
    fn waits_for_fork(&self, read: &WaitingRead, cx: &mut Context<'_, '_>) -> bool {
        let at = ReadRequest::of(read).read_at(cx.log.machine().log_time());
        let slow_steps = cx.log.backlog().steps().slow_steps();
        self.slow.precedes(&read.ticket)
            || self.slow.is_full()
                && cx.log.keyspace().zip(parse_read(&read.request, read.covers, cx.turn.spans)).is_some_and(
                    |(keyspace, (_, args))| {
                        // A script finds out only as it runs.
                        let is_slow = || {
                            keyspace.disk().is_cold_read(args, at.selection)
                                || keyspace.is_slow_read(args, at, slow_steps)
                        };
                        is_read_call(&read.request) || contained(is_slow).unwrap_or(false)
                    },
                )
    }

    /// Queues a read behind the entries that are about to be proposed.
    fn defer(&mut self, asked: ReadRequest<'_>, cx: &mut Context<'_, '_>) {
        let sources = pin_source(asked.body, cx).unwrap_or_default();
        let read = ReadRequest { after_writes: true, ..asked }.to_waiting(sources, cx);
        self.after_proposals.push((cx.proposals.seal(), read));
    }

    /// Whether reads wait for the proposals to be appended to the log.
    pub(super) fn follows_proposals(&self) -> bool {
        !self.after_proposals.is_empty()
    }

    /// Gives those reads their positions in the log. The proposals were appended after `last`.
    pub(super) fn place_after(&mut self, last: LogIndex) {
        for (behind, mut read) in std::mem::take(&mut self.after_proposals) {
            read.floor = read.floor.max(LogIndex(last.0 + behind as u64));
            self.waiting.wait_for(read.floor, read);
        }
    }

    /// Refuses those reads because the proposals were dropped. They must not be answered without their writes (in order, R1).
    pub(super) fn refuse_unplaced(&mut self, reason: RefusalReason, cx: &mut Context<'_, '_>) {
        cx.refuse_all(self.after_proposals.drain(..).map(|(_, read)| read.ticket), reason);
    }

    /// Makes a read that waited for a lock hold up its client's later reads. Returns `false` if it would overtake an earlier read of that
    /// client (in order, R1).
    pub(super) fn resume_after_lock(&mut self, ticket: &Ticket) -> bool {
        let client = ClientKey::of(ticket);
        let overtakes = self.slow.holds_reads(ticket)
            || self.waiting.any(|read| !read.after_writes && ClientKey::of(&read.ticket) == client);
        if !overtakes {
            self.deferred.insert(client);
        }
        !overtakes
    }

    /// Sends the next ReadIndex request, if one is due.
    pub(super) fn request_index(&mut self, log: &mut AppliedLog, spares: bool, now: Moment) {
        if self.waiting.is_idle() {
            return;
        }
        let Some(context) = self.waiting.next_request(now, log.group().reign()) else { return };
        log.group_mut().read_index_by_term_checks(context, spares);
    }

    /// Answers the reads whose index has been applied.
    pub(super) fn answer_ready(&mut self, migration: &mut Migration, cx: &mut Context<'_, '_>) {
        let applied = cx.log.applied();
        while self.fresh_when_applied.front().is_some_and(|(index, _)| *index <= applied) {
            self.fresh = self.fresh_when_applied.pop_front().map(|(_, asked)| asked);
        }
        self.answer_up_to(applied, migration, cx);
        if !self.behind_locks.is_empty() && !cx.log.has_failed() {
            self.answer_unlocked(migration, cx);
        }
        if !self.deferred.is_empty() && self.after_proposals.is_empty() && !self.waiting.follow_writes() {
            self.deferred.clear();
        }
    }

    /// Returns `false` if a read that waits for the script budget or for a fork must run before any further entry is applied.
    pub(super) fn answer_up_to(
        &mut self,
        applied: LogIndex,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        // The state of a failed replica lacks an entry, which others may have acknowledged.
        if cx.log.has_failed() {
            return true;
        }
        let mut count = 0_usize;
        let mut now = None;
        while let Some(read) = self.waiting.pop_ready(applied) {
            if count.is_multiple_of(PREFETCHED_ENTRIES) {
                prefetch(cx.log.keyspace(), self.waiting.ready(applied));
            }
            count += 1;
            // If it were refused, its retry would run after later writes of its client.
            if read.after_writes
                && (must_wait(cx.log, &read.request) || !self.slow.is_empty() && self.waits_for_fork(&read, cx))
            {
                self.waiting.put_back(read);
                return false;
            }
            if self.slow.precedes(&read.ticket) {
                self.slow.hold(read);
                continue;
            }
            let asked = ReadRequest::of(&read);
            if !read.after_writes && self.deferred.contains(&ClientKey::of(&read.ticket)) {
                self.defer(asked, cx);
                continue;
            }
            // Use the log time of the preceding writes. Logging a tick to settle more expiries would put it after its client's later
            // writes.
            let clock =
                if read.after_writes { cx.log.machine().log_time() } else { *now.get_or_insert_with(|| cx.clock()) };
            if !self.answer(asked, clock, migration, cx) {
                self.refuse_behind(&[read.ticket], cx);
            }
        }
        true
    }

    /// Refuses the other waiting reads of clients that had a read refused. Otherwise the retried read would see a newer state than the
    /// reads after it, which breaks monotonic reads (in order, R1).
    fn refuse_behind(&mut self, refused: &[Ticket], cx: &mut Context<'_, '_>) {
        let clients: BTreeSet<ClientKey> = refused.iter().map(ClientKey::of).collect();
        self.refuse_where(|read| clients.contains(&ClientKey::of(&read.ticket)), RefusalReason::Superseded, cx);
    }

    /// Refuses the waiting reads that match, and returns their tickets.
    fn refuse_where(
        &mut self,
        mut matches: impl FnMut(&WaitingRead) -> bool,
        reason: RefusalReason,
        cx: &mut Context<'_, '_>,
    ) -> Vec<Ticket> {
        let removed = [self.behind_locks.remove(&mut matches), self.waiting.remove(matches)];
        let tickets: Vec<Ticket> = removed.iter().flatten().map(|read| read.ticket).collect();
        cx.refuse_all(tickets.iter().copied(), reason);
        tickets
    }

    /// On losing leadership: refuses the reads that follow writes.
    pub(super) fn step_down(&mut self, cx: &mut Context<'_, '_>) {
        self.refuse_unplaced(RefusalReason::NotLeader, cx);
        let refused = self.refuse_where(|read| read.after_writes, RefusalReason::NotLeader, cx);
        self.refuse_behind(&refused, cx);
        self.deferred.clear();
    }

    pub(super) fn abandon(&mut self, reason: RefusalReason, cx: &mut Context<'_, '_>) {
        cx.refuse_all(self.slow.abandon(), reason);
        self.refuse_unplaced(reason, cx);
        self.refuse_where(|_| true, reason, cx);
    }

    /// Refuses the reads whose deadline has passed by `grace`.
    pub(super) fn expire(&mut self, grace: Duration, cx: &mut Context<'_, '_>) {
        let now = cx.turn.now;
        if !self.slow.is_empty() {
            self.refuse_unstarted(|read| read.deadline + grace <= now, RefusalReason::DeadlinePassed, cx);
        }
        let locked = self.behind_locks.remove(|read| read.deadline + grace <= now);
        cx.refuse_all(locked.iter().map(|read| read.ticket), RefusalReason::Locked);
        if !self.waiting.is_empty() {
            self.refuse_where(|read| read.deadline + grace <= now, RefusalReason::DeadlinePassed, cx);
        }
    }

    /// Refuses the matching slow reads that have no thread yet, and what waits behind them (C9).
    pub(super) fn refuse_unstarted(
        &mut self,
        matches: impl Fn(&ForkedRead) -> bool,
        reason: RefusalReason,
        cx: &mut Context<'_, '_>,
    ) {
        for (refused, behind) in self.slow.remove_waiting(matches) {
            cx.refuse(refused, reason);
            self.refuse_behind(&[refused], cx);
            cx.refuse_all(behind, RefusalReason::Superseded);
        }
    }

    /// On a follower: refuses the reads that have waited too long.
    pub(super) fn hand_back(&mut self, cx: &mut Context<'_, '_>) {
        if cx.log.is_leading() || self.waiting.is_empty() && self.behind_locks.is_empty() {
            return;
        }
        let (now, timeout) = (cx.turn.now, FOLLOWER_TIMEOUT + self.round_trip() * 2);
        let timeout = if cx.log.backlog().is_stuck_on_disk(now) { Duration::ZERO } else { timeout };
        let refused = self.refuse_where(|read| now.since(read.came) >= timeout, RefusalReason::Behind, cx);
        self.refuse_behind(&refused, cx);
    }

    /// The number of reads that wait for the next ReadIndex request.
    pub const fn unsent(&self) -> usize {
        self.waiting.unsent()
    }

    /// Handles the ReadIndex response for `context`.
    pub(super) fn confirmed(&mut self, context: u64, index: LogIndex, cx: &mut Context<'_, '_>) {
        if !self.deferred.is_empty() || cx.log.has_failed() {
            self.waiting.forget_ahead();
        }
        let answered = &mut cx.counts.reads;
        let answer = |read: &WaitingRead, index, reply: &[u8]| {
            *answered += 1;
            cx.turn.answers.reply(read.ticket, index, reply);
        };
        if let Some(confirmed) = self.waiting.confirmed(context, index, answer) {
            if self.fresh_when_applied.is_empty() && index <= cx.log.applied() {
                self.fresh = Some(confirmed.asked);
            } else {
                self.fresh_when_applied.truncate(PROOFS_MAX - 1);
                self.fresh_when_applied.push_back((index, confirmed.asked));
            }
            self.lease.confirmed(confirmed);
        }
    }

    /// Sets the round-trip time that timeouts allow for.
    pub(super) const fn set_round_trip(&mut self, round_trip: Duration) {
        self.waiting.round_trip = round_trip;
    }

    pub(super) const fn round_trip(&self) -> Duration {
        self.waiting.round_trip
    }

    /// A time by which all reads had arrived that have been answered by now, or have waited for `longest`.
    pub(super) fn answered_until(&self, longest: Duration, now: Moment) -> Moment {
        if self.waiting.is_empty() && self.after_proposals.is_empty() {
            return now;
        }
        self.fresh.unwrap_or_default().max(Moment::default() + now.since(Moment::default()).saturating_sub(longest))
    }

    /// Whether the replica is still starting: it has not yet applied an index that ReadIndex confirmed, so its staleness is unknown.
    pub fn is_starting(&self) -> bool {
        self.fresh.is_none()
    }

    /// Schedules a ReadIndex request to measure the replica's staleness. An unproven replica sends none, so it stays
    /// [starting](Self::is_starting): an index from another history says nothing about its state.
    pub(super) fn probe(&mut self, log: &AppliedLog) {
        if log.machine().is_readable() && log.group().leader().is_some() && log.group().is_proven() {
            self.waiting.probe();
        }
    }

    /// Whether the replica is fresh enough to serve `any` reads for as long as proxies rely on its reported status.
    pub(super) fn is_fresh_for_long(&self, now: Moment) -> bool {
        self.is_fresh_within(self.options.max_staleness / 2, now)
    }

    fn is_fresh(&self, now: Moment) -> bool {
        self.is_fresh_within(self.options.max_staleness, now)
    }

    fn is_fresh_within(&self, span: Duration, now: Moment) -> bool {
        if planted::is(Bug::AnyHoweverOld) {
            return true;
        }
        self.age(now).is_some_and(|age| age <= span)
    }

    /// The replica's staleness: the time since its applied state was last known to include every acknowledged write.
    pub fn age(&self, now: Moment) -> Option<Duration> {
        self.fresh.map(|asked| now.since(asked))
    }

    /// Whether `any` reads are served here although the staleness is unknown.
    pub fn is_orphan(&self, now: Moment) -> bool {
        self.options.orphan_reads && !self.is_fresh(now) && self.is_leaderless_for(ORPHANED_AFTER, now)
    }

    /// Since when no leader has been known, if none is.
    pub const fn leaderless_since(&self) -> Option<Moment> {
        self.leaderless
    }

    /// Whether no leader has been known for at least `span`.
    pub fn is_leaderless_for(&self, span: Duration, now: Moment) -> bool {
        self.leaderless.is_some_and(|since| now.since(since) >= span)
    }

    pub(super) const fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Tracks the loss of a leader, and the clocks that the lease depends on. `leases` is whether all voters' nodes have them enabled.
    pub(super) fn tick(&mut self, group: &Group, leases: bool, now: Moment, wall: LogTime) {
        self.leaderless = group.leader().is_none().then(|| self.leaderless.unwrap_or(now));
        self.lease.tick(leases, now, wall);
    }
}

/// Pins the source that a read refers to, if it is a script call. Returns `None` if the replica lacks it.
#[inline]
fn pin_source(body: &[u8], cx: &mut Context<'_, '_>) -> Option<Vec<SourcePin>> {
    if is_read_call(body) { cx.log.keyspace()?.pin_sources_of(body, cx.turn.spans) } else { Some(Vec::new()) }
}

fn refuse_read(ticket: Ticket, reason: RefusalReason, cx: &mut Context<'_, '_>) -> bool {
    cx.refuse(ticket, reason);
    false
}
