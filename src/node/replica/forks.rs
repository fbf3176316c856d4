//! A replica's part in [forks](crate::node::forks): it parks the requests behind a slow read, takes in the results, and suspends
//! deadlines while forks delay its requests.

use std::time::Duration;

use super::{Context, Incoming, Replica, Turn};
use crate::keyspace::Read;
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job};
use crate::node::answers::Ticket;
use crate::node::forks::{BehindSlowRead, ForkDone, ForkedRead, Outcome, ReadResult};
use crate::node::memory::fork_pool::Tenancy;
use crate::node::parking::{ClientQueue, ParkedRequest};
use crate::protocol::deadlines;
use crate::protocol::errors;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::LogIndex;

/// Even on one CPU, one client's slow read should not have to wait for another's.
pub const THREADS_MIN: usize = 2;
/// A wait for forks that is longer than this counts as a delay.
const DELAY_MIN: Duration = Duration::from_millis(100);
/// A delay lasts this much longer than it was last observed, so that what it held up can be answered.
const DELAY_LINGERS: Duration = Duration::from_millis(500);
/// A larger reply is freed on another thread.
const FREED_BYTES_MAX: usize = 1 << 20;

/// Tracks whether slow commands delay the replica's requests. A deadline limits the wait for a shard that is down, not for one that works.
#[derive(Default)]
pub struct ForkDelay {
    /// While a write is on a fork: a time, and what was committed then and has not been applied since.
    behind: Option<(Moment, LogIndex)>,
    /// Since when reads have been waiting for forks.
    queued: Option<Moment>,
    until: Moment,
}

impl ForkDelay {
    pub fn note(&mut self, now: Moment) {
        self.until = now + DELAY_LINGERS;
    }

    pub fn is_on(&self, now: Moment) -> bool {
        now < self.until
    }

    /// Whether committed entries have been waiting behind forks for long.
    pub fn stalls_apply(&self, now: Moment) -> bool {
        self.behind.is_some_and(|(since, _)| now.since(since) >= DELAY_MIN)
    }

    /// How long requests may wait beyond their deadlines.
    pub fn grace(&self, now: Moment) -> Duration {
        if self.is_on(now) { deadlines::LONGEST } else { Duration::ZERO }
    }
}

impl Replica {
    /// Whether slow commands delay its requests, so that their deadlines are suspended.
    pub fn is_delayed(&self, now: Moment) -> bool {
        self.delay.is_on(now)
    }

    pub(super) fn tick_forks(&mut self, turn: &Turn<'_>) {
        let now = turn.now;
        let is_abandoned = |ticket| turn.answers.is_refused(ticket) && !turn.answers.is_awaited(ticket, now);
        self.reads.slow_mut().review_searches(now, self.admission.shard_memory().offer().is_short(), is_abandoned);
        let (log, delay) = (&self.log, &mut self.delay);
        delay.behind = log.backlog().is_on_fork().then(|| {
            self.share.tick_beside_fork();
            delay.behind.filter(|(_, index)| log.applied() < *index).unwrap_or((now, log.group().applied().index))
        });
        delay.queued = self.reads.waits_for_forks().then(|| delay.queued.unwrap_or(now));
        if delay.stalls_apply(now) || delay.queued.is_some_and(|since| now.since(since) >= DELAY_MIN) {
            delay.note(now);
        }
    }

    /// Appends the forks that may start, and what is to be freed on another thread.
    #[inline]
    pub(in crate::node) fn start_forks(&mut self, actions: &mut Vec<EngineAction>) {
        if self.is_indexing_due() {
            self.start_indexing();
        }
        if self.forks.has_work(self.reads.slow()) {
            let run = |job| actions.push(Job::Fork(job).into());
            let garbage =
                self.forks.start(self.log.shard(), self.reads.slow_mut(), self.admission.memory().fork_pool(), run);
            actions.extend(garbage.map(|garbage| Job::Free(garbage).into()));
        }
    }

    pub(in crate::node) fn fork_done(&mut self, mut done: ForkDone, turn: &mut Turn<'_>) {
        let (outcome, took) = done.outcome_and_time();
        let payers = match outcome {
            Outcome::Read(read) => std::slice::from_ref(&read.ticket),
            Outcome::Write(write) => self
                .writes
                .waiter_at(write.place)
                .map(|waiter| std::slice::from_ref(&waiter.ticket))
                .unwrap_or_default(),
            Outcome::Txn(fork) => fork.payers(),
            Outcome::Retry(_) | Outcome::Build(_) | Outcome::Link(_) => &[],
        };
        payers.iter().for_each(|ticket| turn.answers.charge(*ticket, took / payers.len() as u32));
        let tenancy = done.take_tenancy();
        self.take_outcome(done, tenancy.as_ref().map_or(0, Tenancy::borrowed_bytes), turn);
        // Garbage is freed in order, so the next large fork continues after this one's memory is free.
        if let Some(tenancy) = tenancy {
            self.forks.discard(tenancy);
        }
    }

    fn take_outcome(&mut self, done: ForkDone, borrowed_bytes: u64, turn: &mut Turn<'_>) {
        match self.forks.finish(done) {
            Some(Outcome::Read(read)) => {
                let Some(queue) = self.reads.slow_mut().finish(&read.ticket) else { return };
                (self.counts.reads, self.counts.slow_reads) = (self.counts.reads + 1, self.counts.slow_reads + 1);
                if let Some(keyspace) = self.log.keyspace() {
                    keyspace.adopt_reads(read.accesses.as_deref().unwrap_or_default());
                    keyspace.adopt_script_counts(read.script_counts);
                }
                // If replies are produced faster than their connection sends them, no more may be started.
                if !turn.answers.takes_read(read.ticket) {
                    let shares_connection = |it: &ForkedRead| it.ticket.connection == read.ticket.connection;
                    self.reads.refuse_unstarted(shares_connection, RefusalReason::Backpressure, context!(self, turn));
                }
                self.answer_forked(&read, turn);
                self.release_queue(&read.ticket, queue, turn);
                if read.reply.len() > FREED_BYTES_MAX {
                    self.forks.discard(read.reply);
                }
            }
            Some(Outcome::Write(mut write)) => {
                self.snapshots.note_borrowed(self.log.machine().bytes(), borrowed_bytes);
                self.finish_forked(&mut write, turn);
                self.forks.discard(write);
                self.catch_up_tier(turn);
                self.alarms.catch_up(&mut self.log, &mut self.proposals, turn);
            }
            Some(Outcome::Build(built)) => self.finish_build(*built),
            Some(Outcome::Link(linked)) => self.finish_links(linked),
            Some(Outcome::Retry(retry)) => self.finish_retry(retry),
            Some(Outcome::Txn(fork)) => {
                self.counts.slow_reads += u64::from(fork.is_prepare());
                self.txn.fork_done(fork).into_iter().for_each(|abandoned| self.forks.discard(abandoned));
            }
            None => {}
        }
    }

    /// Only a read of cold keys can end without a reply.
    fn answer_forked(&mut self, read: &ReadResult, turn: &mut Turn<'_>) {
        match read.outcome {
            Ok(Read::Answered) => {
                if read.has_read_nothing {
                    turn.answers.read_nothing(read.ticket);
                }
                turn.answers.reply(read.ticket, read.index, &read.reply);
            }
            // Its client's later writes may have been applied, so it must not be retried (in order, R1).
            _ if read.after_writes => {
                turn.scratch.clear();
                ReplyWriter::new(turn.scratch, false).error(errors::UNREADABLE);
                turn.answers.reply(read.ticket, read.index, turn.scratch);
            }
            Ok(Read::Unsettled) => context!(self, turn).refuse(read.ticket, RefusalReason::ExpiryUnsettled),
            Ok(Read::NoSource) => context!(self, turn).refuse(read.ticket, RefusalReason::NoSource),
            Ok(Read::NotOwner(_) | Read::Missed) => context!(self, turn).refuse(read.ticket, RefusalReason::Behind),
            Err(_) => {
                self.follow_damage(turn.now);
                self.report_unreadable(read.ticket, true, turn);
            }
        }
    }

    /// Why a request that was parked cannot continue, if so.
    pub(super) fn reason_to_refuse_parked(&self, request: &Incoming<'_>, turn: &Turn<'_>) -> Option<RefusalReason> {
        if turn.answers.is_refused(request.ticket) {
            Some(RefusalReason::Superseded)
        } else if !self.log.health().is_readable() {
            Some(RefusalReason::Loading)
        } else {
            (request.deadline <= turn.now).then_some(RefusalReason::DeadlinePassed)
        }
    }

    /// Keeps a request until its client's forked read is answered (C9).
    #[cold]
    pub(super) fn park(&mut self, request: &Incoming<'_>, turn: &mut Turn<'_>) {
        if !self.reads.slow_mut().park(request.to_parked(turn.seed)) {
            context!(self, turn).refuse(request.ticket, RefusalReason::Busy);
        }
    }

    /// Processes what waited behind the read with this ticket, up to the next slow read.
    fn release_queue(&mut self, answered: &Ticket, mut queue: ClientQueue<BehindSlowRead>, turn: &mut Turn<'_>) {
        self.reads.resume_ready(queue.reason.take_ready(turn.now), &mut self.migration, context!(self, turn));
        while !self.reads.slow().precedes(answered) {
            let Some((request, ())) = queue.pop() else { return };
            let ParkedRequest { head, body, ticket, deadline, seed, permit } = request.renewed(turn.now);
            let request = Incoming { head: &head, body: &body, ticket, deadline, permit: &permit };
            if let Some(reason) = self.reason_to_refuse_parked(&request, turn) {
                context!(self, turn).refuse(ticket, reason);
            } else {
                turn.seed = seed;
                self.admit(&request, turn);
            }
        }
        self.reads.slow_mut().park_again(answered, queue);
    }
}
