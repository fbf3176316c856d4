//! The requests that wait for cold keys, before anything else has looked at them.
//!
//! A client with such a request has a *line*, which its later requests to the shard join (D8). They leave it in order.

use std::collections::{BTreeMap, VecDeque};

use crate::keyspace::Address;
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::forks::ParkedRequest;
use crate::node::reads::{Stream, stream_of};
use crate::planted::{self, Bug};
use crate::protocol::errors::SizeLimit;

/// This many requests of a line have their keys fetched at the same time.
const WINDOW: usize = 64;
/// Limits on the number and the total size of a line's requests.
const LINE_MAX: usize = 200_000;
const LINE_BYTES_MAX: usize = 256 << 20;

/// One client's parked requests, each with the addresses that it has pinned.
#[derive(Default)]
pub struct Line {
    requests: VecDeque<(ParkedRequest, Vec<Address>)>,
    bytes: usize,
    /// How many of the requests have had their fetches started.
    prefetched: usize,
    /// The fetches that the first request waits for.
    awaited: usize,
}

impl Line {
    pub fn first(&mut self) -> Option<&mut (ParkedRequest, Vec<Address>)> {
        self.prefetched = self.prefetched.max(1);
        self.requests.front_mut()
    }

    /// The next request whose fetches may start.
    pub fn next_to_prefetch(&mut self) -> Option<&mut (ParkedRequest, Vec<Address>)> {
        let next = self.requests.get_mut(self.prefetched).filter(|_| self.prefetched < WINDOW)?;
        self.prefetched += 1;
        Some(next)
    }

    pub const fn await_fetches(&mut self, count: usize) {
        self.awaited = count;
    }

    pub fn pop(&mut self) -> Option<(ParkedRequest, Vec<Address>)> {
        let (request, pins) = self.requests.pop_front()?;
        (self.bytes, self.prefetched) = (self.bytes - request.body.len(), self.prefetched.saturating_sub(1));
        Some((request, pins))
    }
}

/// The lines of one replica.
#[derive(Default)]
pub struct Parking {
    lines: BTreeMap<Stream, Line>,
    /// The lines that have something to do.
    ready: VecDeque<Stream>,
    /// Admitted writes that must be rejected for the size of their values, with their deadlines.
    oversized: Vec<(Ticket, SizeLimit, Moment)>,
    hits: u64,
    misses: u64,
}

impl Parking {
    #[inline]
    pub fn has_line(&self, ticket: &Ticket) -> bool {
        !self.is_empty() && self.lines.contains_key(&stream_of(ticket)) && !planted::is(Bug::ParkedRequestOvertaken)
    }

    /// Returns `false` if the client's line is full.
    pub fn park(&mut self, request: ParkedRequest) -> bool {
        let stream = stream_of(&request.ticket);
        let line = self.lines.entry(stream).or_default();
        if line.requests.len() >= LINE_MAX || line.bytes >= LINE_BYTES_MAX {
            return false;
        }
        if line.requests.len() < WINDOW && self.ready.back() != Some(&stream) {
            self.ready.push_back(stream);
        }
        line.bytes += request.body.len();
        line.requests.push_back((request, Vec::new()));
        true
    }

    /// Called when a fetch that a client's first request waits for has ended.
    pub fn fetched(&mut self, stream: Stream) {
        let Some(line) = self.lines.get_mut(&stream) else { return };
        line.awaited = line.awaited.saturating_sub(1);
        self.ready.extend((line.awaited == 0).then_some(stream));
    }

    /// Takes out a line that has something to do, and tells whether its first request still waits. [Put it back](Self::put_back).
    pub fn take_ready(&mut self) -> Option<(Stream, Line, bool)> {
        let (stream, line) =
            std::iter::from_fn(|| self.ready.pop_front()).find_map(|it| self.lines.remove_entry(&it))?;
        let waits = line.awaited > 0;
        Some((stream, line, waits))
    }

    pub fn put_back(&mut self, stream: Stream, mut line: Line) {
        // One of its requests may have released others, which were parked meanwhile.
        if let Some(mut later) = self.lines.remove(&stream) {
            line.requests.append(&mut later.requests);
            line.bytes += later.bytes;
        }
        if !line.requests.is_empty() {
            self.lines.insert(stream, line);
        }
    }

    /// Removes the lines whose first request matches.
    pub fn remove(&mut self, matches: impl Fn(&ParkedRequest) -> bool) -> Vec<Line> {
        let lines = self.lines.extract_if(.., |_, line| line.requests.front().is_some_and(|(first, _)| matches(first)));
        lines.map(|(_, line)| line).collect()
    }

    pub fn note_oversized(&mut self, ticket: Ticket, limit: SizeLimit, deadline: Moment) {
        self.oversized.push((ticket, limit, deadline));
    }

    #[inline]
    pub fn take_oversized(&mut self, ticket: &Ticket) -> Option<SizeLimit> {
        self.oversized.extract_if(.., |(other, ..)| other == ticket).last().map(|(_, limit, _)| limit)
    }

    /// Forgets the oversized writes that were refused for another reason.
    pub fn expire_oversized(&mut self, now: Moment) {
        self.oversized.retain(|(.., deadline)| now < *deadline);
    }

    pub const fn count(&mut self, is_hit: bool) {
        if is_hit { self.hits += 1 } else { self.misses += 1 }
    }

    /// The hits and the misses.
    pub const fn counts(&self) -> (u64, u64) {
        (self.hits, self.misses)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub fn len(&self) -> usize {
        self.lines.values().map(|line| line.requests.len()).sum()
    }
}
