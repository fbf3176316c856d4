//! A replica's slow reads, and the requests that are parked behind them.
//!
//! A client with a read on a fork has a [queue](crate::node::parking). Its later requests wait there until the read is answered, and are
//! refused if the read is. Otherwise a retry of the read could show a write that was sent after it (C9).

use std::collections::VecDeque;
use std::time::Duration;

use super::search_threads;
use crate::keyspace::{Garbage, Keyspace, Read, ReadAt, ReadError, ScriptCounts, SearchStop, contained, slots_to_read};
use crate::memory_hook;
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::memory::permits::{Claim, Lane, Permit, Permits};
use crate::node::parking::{ClientKey, ClientQueue, ParkedRequest, ParkedRequests, Reason, renewed_deadline};
use crate::node::reads::WaitingRead;
use crate::planted::{self, Bug};
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::{deadlines, errors, search};
use crate::topology::LogIndex;

/// The most reads that wait for a thread.
const WAITING_MAX: usize = 64;
/// A fork keeps replaced data alive. So while the container is nearly full, a search may last only this long.
const SHORT_SEARCH_MAX: Duration = Duration::from_secs(1);
/// A further search may start once all running ones have taken this long, so that a quick one does not wait for a report.
const OVERTAKEN_AFTER: Duration = Duration::from_millis(20);

/// What a read over all keys may hold before the pool of forks makes it wait: its fork, and its first steps.
const SCAN_BYTES: u64 = 2 * memory_hook::STEP_BYTES as u64;

/// Parses the body of a read. If it `covers` all keys, it starts with the slots to cover.
#[inline(always)]
pub fn parse_read<'a>(body: &'a [u8], covers: bool, spans: &'a mut Vec<Span>) -> Option<(Option<SlotRuns>, Args<'a>)> {
    spans.clear();
    let (wanted, body) = if covers {
        let (wanted, body) = coverage::split(body).ok()?;
        (Some(wanted), body)
    } else {
        (None, body)
    };
    parse_array(body, spans).ok()?;
    Some((wanted, Args::new(body, spans)))
}

/// The engine's hold on a search that has a fork.
#[derive(Clone, Debug)]
pub struct ForkedSearch {
    ticket: Ticket,
    since: Moment,
    /// When it got its thread.
    started: Moment,
    deadline: Moment,
    stop: SearchStop,
}

impl ForkedSearch {
    pub fn new(ticket: Ticket, since: Moment, deadline: Moment) -> Self {
        Self { ticket, since, started: since, deadline, stop: SearchStop::default() }
    }
}

/// A read, and a fork of the state at which it would have run.
pub struct ForkedRead {
    pub ticket: Ticket,
    /// It must start by then. Once it has started, it is answered however long it takes, unless it is a search.
    pub deadline: Moment,
    pub body: Vec<u8>,
    pub covers: bool,
    pub is_checked: bool,
    pub search: Option<ForkedSearch>,
    pub after_writes: bool,
    pub at: ReadAt,
    pub state: Box<Keyspace>,
    /// The log index of that state, with the mark of a checked read.
    pub index: LogIndex,
    /// Those of its request and of its scan.
    pub _permits: [Permit; 2],
}

pub struct ReadResult {
    pub ticket: Ticket,
    pub index: LogIndex,
    pub after_writes: bool,
    pub outcome: Result<Read, ReadError>,
    pub reply: Vec<u8>,
    /// Whether it was a script that read no key.
    pub has_read_nothing: bool,
    /// The keys that it has used, for eviction.
    pub accesses: Option<Vec<u8>>,
    pub script_counts: ScriptCounts,
}

impl ForkedRead {
    pub(super) fn run(mut self) -> ReadResult {
        let Self { ticket, index, after_writes, at, .. } = self;
        let (mut spans, mut reply, mut outcome) = (Vec::new(), Vec::new(), Ok(Read::Answered));
        if let Some((wanted, args)) = parse_read(&self.body, self.covers, &mut spans) {
            SearchStop::watch(self.search.take().map(|search| search.stop));
            let read = contained(|| match wanted {
                None => self.state.read_blocking(args, at, &mut reply),
                Some(wanted) => {
                    let covered = slots_to_read(&self.state, &wanted, self.is_checked);
                    self.state.read_covering_blocking(&covered, args, at, &mut reply)
                }
            });
            SearchStop::watch(None);
            // The engine copies the reply to its connection.
            let read = read.and_then(|read| contained(|| memory_hook::before_copy(&reply)).map(|()| read));
            match read {
                Ok(read) => outcome = read,
                Err(panic) => {
                    // The cause may be a shortage of memory.
                    reply = Vec::new();
                    self.state.fail_read(&panic, args, &mut reply, 0);
                }
            }
            self.state.count_reply(at.selection.database, args, reply.len());
        }
        let (accesses, has_read_nothing) = (self.state.take_reads(), self.state.take_read_nothing());
        let script_counts = self.state.script_counts();
        ReadResult { ticket, index, after_writes, outcome, reply, has_read_nothing, accesses, script_counts }
    }
}

/// Why a client's requests are parked: one of its reads is on a fork.
pub struct BehindSlowRead {
    ticket: Ticket,
    /// Reads that were accepted before the fork was made, and have become ready since.
    ready: Vec<WaitingRead>,
}

impl Reason for BehindSlowRead {
    type Attachment = ();
}

impl BehindSlowRead {
    /// Takes the reads that are ready, oldest first. They precede the parked requests.
    pub fn take_ready(&mut self, now: Moment) -> Vec<WaitingRead> {
        self.ready.iter_mut().for_each(|read| read.deadline = renewed_deadline(read.ticket, read.deadline, now));
        std::mem::take(&mut self.ready)
    }
}

/// The tickets of all that waits behind a forked read, in order.
fn tickets_behind(queue: &ClientQueue<BehindSlowRead>) -> impl Iterator<Item = Ticket> {
    queue.reason.ready.iter().map(|read| read.ticket).chain(queue.tickets())
}

const PRECEDED: &str = "a forked read precedes the request";

/// The forked reads of one replica.
#[derive(Default)]
pub struct SlowReads {
    /// Each client's forked read, and what waits behind it.
    parked: ParkedRequests<BehindSlowRead>,
    waiting: VecDeque<Box<ForkedRead>>,
    running: usize,
    /// The searches among those. They get at most half of the threads. Those beyond that have overtaken slow ones, and count against no
    /// other read.
    running_searches: Vec<ForkedSearch>,
    /// The latest time that it has been told.
    now: Moment,
    threads: usize,
    permits: Permits,
    /// Forks that will not run. They may hold the last reference to much data.
    dropped: VecDeque<Box<ForkedRead>>,
}

impl SlowReads {
    pub fn new(threads: usize, permits: Permits) -> Self {
        Self { threads, permits, ..Self::default() }
    }

    /// A read over all keys forks every shard of the node, so the limits of one replica do not bound its memory.
    pub fn claim_scan(&self, ticket: &Ticket, now: Moment) -> Option<Permit> {
        let owner = ClientKey::of(ticket).permit_owner();
        self.permits.claim(Claim { lane: Lane::Scans, owner, bytes: SCAN_BYTES }, now)
    }

    /// The number of reads that are running or wait for a thread.
    #[inline]
    pub fn len(&self) -> usize {
        self.parked.client_count()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.waiting.len() >= self.free_threads() + WAITING_MAX
    }

    /// Whether an earlier read of this request's client is on a fork.
    #[inline]
    pub fn precedes(&self, ticket: &Ticket) -> bool {
        self.parked.has_queue(ticket) && !planted::is(Bug::ForkedReadOvertaken)
    }

    /// Whether reads that are ready wait behind the forked read of this request's client.
    pub fn holds_reads(&self, ticket: &Ticket) -> bool {
        self.parked.get(ClientKey::of(ticket)).is_some_and(|queue| !queue.reason.ready.is_empty())
    }

    /// Whether more reads wait than there are free threads.
    #[inline]
    pub fn has_queue(&self) -> bool {
        self.waiting.len() > self.free_threads() || self.waiting.iter().any(|read| !self.may_start(read))
    }

    fn may_start(&self, read: &ForkedRead) -> bool {
        let searches = &self.running_searches;
        if read.search.is_none() || searches.len() < self.threads / 2 {
            return self.free_threads() > 0;
        }
        // One replica takes at most half of the node's threads for searches.
        searches.len() < search_threads(self.threads) / 2
            && searches.iter().all(|it| self.now.since(it.started) >= OVERTAKEN_AFTER)
    }

    fn free_threads(&self) -> usize {
        let overtaking = self.running_searches.len().saturating_sub(self.threads / 2);
        self.threads - (self.running - overtaking)
    }

    /// Whether a read of this request's client is among those that get no thread in this turn.
    pub fn is_queued(&self, ticket: &Ticket) -> bool {
        let mut queued = self.waiting.iter().skip(self.free_threads());
        queued.any(|read| ClientKey::of(&read.ticket) == ClientKey::of(ticket))
    }

    pub fn add(&mut self, read: ForkedRead) {
        debug_assert!(!self.precedes(&read.ticket), "a client has one forked read at a time");
        let reason = BehindSlowRead { ticket: read.ticket, ready: Vec::new() };
        self.parked.insert(ClientKey::of(&read.ticket), ClientQueue::new(reason));
        self.now = read.search.as_ref().map_or(self.now, |search| search.since);
        self.waiting.push_back(Box::new(read));
    }

    /// Keeps a read that a forked one [precedes](Self::precedes).
    pub fn hold(&mut self, read: WaitingRead) {
        self.parked.reason_mut(ClientKey::of(&read.ticket)).expect(PRECEDED).ready.push(read);
    }

    /// Keeps a request that a forked read [precedes](Self::precedes). Returns `false` if its client's queue is full.
    pub fn park(&mut self, request: ParkedRequest) -> bool {
        self.parked.park(request, (), || unreachable!("{PRECEDED}")).is_some()
    }

    /// Moves the requests that remain behind an answered read behind their client's next forked read.
    pub fn park_again(&mut self, ticket: &Ticket, mut rest: ClientQueue<BehindSlowRead>) {
        let client = ClientKey::of(ticket);
        std::mem::swap(&mut rest.reason, self.parked.reason_mut(client).expect(PRECEDED));
        self.parked.insert(client, rest);
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.waiting.is_empty() || !self.dropped.is_empty()
    }

    /// The next read to run, if a thread is free.
    pub(super) fn start(&mut self, garbage: &mut Garbage) -> Option<Box<ForkedRead>> {
        self.dropped.drain(..).for_each(|read| garbage.add(read));
        let read = self.waiting.remove(self.waiting.iter().position(|read| self.may_start(read))?)?;
        self.running_searches.extend(read.search.clone().map(|search| ForkedSearch { started: self.now, ..search }));
        self.running += 1;
        Some(read)
    }

    /// Ends a read that has run. Returns what waits behind it, unless the read has been refused meanwhile.
    pub fn finish(&mut self, ticket: &Ticket) -> Option<ClientQueue<BehindSlowRead>> {
        self.running -= 1;
        self.running_searches.retain(|it| it.ticket != *ticket);
        self.parked.remove(ClientKey::of(ticket))
    }

    /// Stops the searches that nobody waits for, and the long ones if memory is short.
    pub fn review_searches(&mut self, now: Moment, is_memory_short: bool, is_abandoned: impl Fn(Ticket) -> bool) {
        self.now = now;
        for it in self.running_searches.iter().chain(self.waiting.iter().flat_map(|read| &read.search)) {
            if now >= it.deadline + deadlines::LONGEST || is_abandoned(it.ticket) {
                it.stop.stop(search::errors::TIMEOUT);
            } else if is_memory_short && now.since(it.since) >= SHORT_SEARCH_MAX {
                it.stop.stop(errors::WORKING_MEMORY);
            }
        }
    }

    /// Removes the matching reads that have no thread yet. Returns each one's ticket, and those that waited behind it.
    pub fn remove_waiting(&mut self, matches: impl Fn(&ForkedRead) -> bool) -> Vec<(Ticket, Vec<Ticket>)> {
        let (late, waiting): (VecDeque<_>, _) = self.waiting.drain(..).partition(|read| matches(read));
        self.waiting = waiting;
        let queues = late.iter().filter_map(|read| self.parked.remove(ClientKey::of(&read.ticket)));
        let is_kept = |_: &Ticket| !planted::is(Bug::ParkedOutliveRefusal);
        let refused =
            queues.map(|queue| (queue.reason.ticket, tickets_behind(&queue).filter(is_kept).collect())).collect();
        self.dropped.extend(late);
        refused
    }

    /// Removes all reads and what waits behind them, and returns the tickets in each client's order.
    pub fn abandon(&mut self) -> Vec<Ticket> {
        self.dropped.append(&mut self.waiting);
        let parked = std::mem::take(&mut self.parked);
        parked.iter().flat_map(|(_, queue)| std::iter::once(queue.reason.ticket).chain(tickets_behind(queue))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Entry;
    use crate::protocol::resp::request::request_of;
    use crate::topology::{Epoch, LogTime, Selection, ShardId, Slot};

    fn large_read() -> ForkedRead {
        let (time, selection) = (LogTime(1), Selection::DEFAULT);
        let mut state = Box::new(Keyspace::new(1));
        state.own(Slot::of_key(b"k"), Epoch(1));
        let request = &request_of(&[&b"SET"[..], b"k", &vec![0; memory_hook::STEP_BYTES]]);
        let write = Entry::Write { time, seed: 0, resp3: false, identity: None, seen: 0, selection, request };
        state.apply_blocking(&write, &mut Vec::new()).unwrap();
        ForkedRead {
            _permits: Default::default(),
            search: None,
            ticket: Ticket {
                connection: 0,
                connection_generation: 0,
                id: 1,
                client: 0,
                generation: 0,
                shard: ShardId(1),
            },
            deadline: Moment::default(),
            body: request_of(&[&b"GET"[..], b"k"]),
            covers: false,
            is_checked: false,
            after_writes: false,
            at: ReadAt::new(time, selection),
            state,
            index: LogIndex(1),
        }
    }

    #[test]
    fn a_search_is_stopped_if_it_is_abandoned_or_overdue_or_long_in_a_full_container() {
        let reply_after = |seconds, is_memory_short, is_abandoned| {
            let mut read = ForkedRead { covers: true, body: Vec::new(), ..large_read() };
            read.search = Some(ForkedSearch::new(read.ticket, Moment::default(), read.deadline));
            coverage::put(&mut read.body, &SlotRuns::all());
            read.body.extend(request_of(&[&b"FT.INFO"[..], b"i", b""]));
            let mut reads = SlowReads::new(2, Permits::default());
            reads.add(read);
            let read = reads.start(&mut Garbage::default()).unwrap();
            reads.review_searches(Moment::at(Duration::from_secs(seconds)), is_memory_short, |_| is_abandoned);
            String::from_utf8_lossy(&read.run().reply).into_owned()
        };
        // One that is not stopped gets as far as its missing definition.
        for (reply, error) in [
            (reply_after(0, false, true), search::errors::TIMEOUT),
            (reply_after(30, false, false), search::errors::TIMEOUT),
            (reply_after(1, true, false), errors::WORKING_MEMORY),
            (reply_after(0, true, false), search::errors::MALFORMED),
            (reply_after(29, false, false), search::errors::MALFORMED),
        ] {
            assert!(reply.contains(error), "{reply}");
        }
    }

    #[test]
    fn a_read_that_is_stopped_for_memory_frees_its_reply() {
        let read = large_read();
        memory_hook::set(Some(|_| std::panic::panic_any(memory_hook::SHORTAGE)));
        let reply = read.run().reply;
        memory_hook::set(None);
        assert!(reply.starts_with(b"-"));
        assert!(reply.capacity() < memory_hook::STEP_BYTES, "it keeps {} bytes", reply.capacity());
    }

    #[test]
    fn a_search_overtakes_slow_ones_without_taking_the_thread_of_another_read() {
        let at = |ms| Moment::at(Duration::from_millis(ms));
        let mut reads = SlowReads::new(2, Permits::default());
        let mut clients = 0..;
        let mut add = |reads: &mut SlowReads, is_search: bool| {
            let mut read = large_read();
            read.ticket.client = clients.next().unwrap();
            read.search = is_search.then(|| ForkedSearch::new(read.ticket, at(0), at(60_000)));
            reads.add(read);
        };
        let start_at = |reads: &mut SlowReads, ms| {
            reads.review_searches(at(ms), false, |_| false);
            Vec::from_iter(std::iter::from_fn(|| reads.start(&mut Garbage::default())).map(|read| read.ticket))
        };
        let most = search_threads(2) / 2;
        (0..=most).for_each(|_| add(&mut reads, true));
        let first = start_at(&mut reads, 0);
        assert_eq!((first.len(), start_at(&mut reads, 19).len()), (1, 0));
        assert!(most > 1);
        for number in 1..=most {
            assert_eq!(start_at(&mut reads, 20 * number as u64).len(), usize::from(number < most));
        }
        (0..2).for_each(|_| add(&mut reads, false));
        assert_eq!(start_at(&mut reads, 1000).len(), 1);
        reads.finish(&first[0]).unwrap();
        assert_eq!(Vec::from_iter(start_at(&mut reads, 1000).iter().map(|it| it.client as usize)), [most]);
    }
}
