//! A replica's slow reads, and the requests that are parked behind them.
//!
//! A client with a read on a fork has a *line*. Its later requests wait there until the read is answered, and are refused if the read is
//! (docs/internals/consistency.md: in order, R1). Otherwise a retry of the read could show a write that was sent after it (C9).

use std::collections::{BTreeMap, VecDeque};

use crate::keyspace::{Garbage, Keyspace, Read, ReadAt, ReadError, ScriptCounts};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::reads::{Stream, WaitingRead, stream_of};
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::LogIndex;

/// The most reads that wait for a thread.
const WAITING_MAX: usize = 64;
/// Limits on the number and total size of one client's parked requests.
const PARKED_MAX: usize = 200_000;
const PARKED_BYTES_MAX: usize = 256 << 20;

/// Parses the body of a read. If it `covers` all keys, it starts with the slots to cover.
#[inline]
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

/// A read, and a fork of the state at which it would have run.
pub struct ForkedRead {
    pub ticket: Ticket,
    /// It must start by then. Once it has started, it is answered however long it takes.
    pub deadline: Moment,
    pub body: Vec<u8>,
    pub covers: bool,
    pub after_writes: bool,
    pub at: ReadAt,
    pub state: Box<Keyspace>,
    /// The log index of that state.
    pub index: LogIndex,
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
            outcome = match wanted {
                None => self.state.read_blocking(args, at, &mut reply),
                Some(wanted) => self.state.read_covering_blocking(&wanted, args, at, &mut reply),
            };
        }
        let (accesses, has_read_nothing) = (self.state.take_reads(), self.state.take_read_nothing());
        let script_counts = self.state.script_counts();
        ReadResult { ticket, index, after_writes, outcome, reply, has_read_nothing, accesses, script_counts }
    }
}

/// A request that waits for cold keys, or for an earlier request of its client.
pub struct ParkedRequest {
    pub head: RequestHead,
    pub body: Vec<u8>,
    pub ticket: Ticket,
    pub deadline: Moment,
    /// The random bits of the turn in which it arrived.
    pub seed: u64,
}

impl ParkedRequest {
    /// The request as it continues.
    pub fn renewed(self, now: Moment) -> Self {
        Self { deadline: renewed(self.ticket, self.deadline, now), ..self }
    }
}

/// What waits behind one forked read.
#[derive(Default)]
pub struct Line {
    /// Reads that were accepted before the fork was made, and have become ready since.
    ready: Vec<WaitingRead>,
    parked: VecDeque<ParkedRequest>,
    parked_bytes: usize,
}

impl Line {
    /// Takes the reads that are ready, oldest first. They precede the parked requests.
    pub fn take_ready(&mut self, now: Moment) -> Vec<WaitingRead> {
        self.ready.iter_mut().for_each(|read| read.deadline = renewed(read.ticket, read.deadline, now));
        std::mem::take(&mut self.ready)
    }

    pub fn pop_parked(&mut self, now: Moment) -> Option<ParkedRequest> {
        let request = self.parked.pop_front()?;
        self.parked_bytes -= request.body.len();
        Some(request.renewed(now))
    }

    fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.ready.into_iter().map(|read| read.ticket).chain(self.parked.into_iter().map(|request| request.ticket))
    }
}

/// A deadline does not limit the wait behind the same client's requests. A proxy extends it and retries, which the node's own port cannot.
fn renewed(ticket: Ticket, deadline: Moment, now: Moment) -> Moment {
    if ticket.is_of_proxy() { deadline } else { deadline.max(now + deadlines::SHORT) }
}

/// The forked reads of one replica.
#[derive(Default)]
pub struct SlowReads {
    /// Each client's forked read, and what waits behind it.
    lines: BTreeMap<Stream, (Ticket, Line)>,
    waiting: VecDeque<Box<ForkedRead>>,
    running: usize,
    threads: usize,
    /// Forks that will not run. They may hold the last reference to much data.
    dropped: VecDeque<Box<ForkedRead>>,
}

impl SlowReads {
    pub fn new(threads: usize) -> Self {
        Self { threads, ..Self::default() }
    }

    /// The number of reads that are running or wait for a thread.
    #[inline]
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.running + self.waiting.len() >= self.threads + WAITING_MAX
    }

    /// Whether an earlier read of this request's client is on a fork.
    #[inline]
    pub fn precedes(&self, ticket: &Ticket) -> bool {
        !self.is_empty() && self.lines.contains_key(&stream_of(ticket)) && !planted::is(Bug::ForkedReadOvertaken)
    }

    /// Whether the line of this request's client has reads that are ready.
    pub fn holds_reads(&self, ticket: &Ticket) -> bool {
        self.lines.get(&stream_of(ticket)).is_some_and(|(_, line)| !line.ready.is_empty())
    }

    /// Whether more reads wait than there are free threads.
    #[inline]
    pub fn has_queue(&self) -> bool {
        self.running + self.waiting.len() > self.threads
    }

    /// Whether a read of this request's client is among those that get no thread in this turn.
    pub fn is_queued(&self, ticket: &Ticket) -> bool {
        let mut queued = self.waiting.iter().skip(self.threads - self.running);
        queued.any(|read| stream_of(&read.ticket) == stream_of(ticket))
    }

    pub fn add(&mut self, read: ForkedRead) {
        self.lines.insert(stream_of(&read.ticket), (read.ticket, Line::default()));
        self.waiting.push_back(Box::new(read));
    }

    /// Keeps a read that a forked one [precedes](Self::precedes).
    pub fn hold(&mut self, read: WaitingRead) {
        self.line_of(&read.ticket).ready.push(read);
    }

    /// Keeps a request that a forked read [precedes](Self::precedes). Returns `false` if its line is full.
    pub fn park(&mut self, request: ParkedRequest) -> bool {
        let line = self.line_of(&request.ticket);
        let has_room = line.parked.len() < PARKED_MAX && line.parked_bytes < PARKED_BYTES_MAX;
        if has_room {
            line.parked_bytes += request.body.len();
            line.parked.push_back(request);
        }
        has_room
    }

    /// Moves the requests that remain in a finished line behind their client's next forked read.
    pub fn park_again(&mut self, ticket: &Ticket, rest: Line) {
        let line = self.line_of(ticket);
        (line.parked, line.parked_bytes) = (rest.parked, rest.parked_bytes);
    }

    fn line_of(&mut self, ticket: &Ticket) -> &mut Line {
        &mut self.lines.get_mut(&stream_of(ticket)).expect("a forked read precedes the request").1
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.waiting.is_empty() || !self.dropped.is_empty()
    }

    /// The next read to run, if a thread is free.
    pub(super) fn start(&mut self, garbage: &mut Garbage) -> Option<Box<ForkedRead>> {
        self.dropped.drain(..).for_each(|read| garbage.add(read));
        if self.running >= self.threads {
            return None;
        }
        let read = self.waiting.pop_front()?;
        self.running += 1;
        Some(read)
    }

    /// Ends a read that has run. Returns its line, unless the read has been refused meanwhile.
    pub fn finish(&mut self, ticket: &Ticket) -> Option<Line> {
        self.running -= 1;
        self.lines.remove(&stream_of(ticket)).map(|(_, line)| line)
    }

    /// Removes the matching reads that have no thread yet. Returns each one's ticket, and those of its line.
    pub fn remove_waiting(&mut self, matches: impl Fn(&ForkedRead) -> bool) -> Vec<(Ticket, Vec<Ticket>)> {
        let (late, waiting): (VecDeque<_>, _) = self.waiting.drain(..).partition(|read| matches(read));
        self.waiting = waiting;
        let lines = late.iter().filter_map(|read| self.lines.remove(&stream_of(&read.ticket)));
        let is_kept = |_: &Ticket| !planted::is(Bug::ParkedOutliveRefusal);
        let refused = lines.map(|(ticket, line)| (ticket, line.into_tickets().filter(is_kept).collect())).collect();
        self.dropped.extend(late);
        refused
    }

    /// Removes all reads with their lines, and returns the tickets in each client's order.
    pub fn abandon(&mut self) -> Vec<Ticket> {
        self.dropped.append(&mut self.waiting);
        let lines = std::mem::take(&mut self.lines).into_values();
        lines.flat_map(|(ticket, line)| std::iter::once(ticket).chain(line.into_tickets())).collect()
    }
}
