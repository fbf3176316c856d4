//! Splits the input of one connection into one batch per engine.
//!
//! A connection that wakes several engines *marks* their input, and the mark passes to their output. On marked output,
//! a connection or the log yields once before it writes, so that one write or sync serves many engines. Never yielding
//! multiplies the writes by five, and always yielding wakes a second thread for every lone request.

use std::sync::Arc;

use super::inbox::{Event, RequestBatch, Requests};
use super::{Engines, Outlet, Scope};
use crate::net::Moment;
use crate::protocol::internal::frame::Kind;
use crate::topology::ShardId;

/// The bounds of a new batch's capacity, which follows the size of the previous one.
const CAPACITY_MIN: usize = 256;
const CAPACITY_MAX: usize = 256 << 10;

/// What a connection has collected for the engines, until it is [posted](Self::post).
pub struct Batches {
    engines: Engines,
    from: Arc<Outlet>,
    pending: Box<[Pending]>,
    /// The engines that have something pending.
    touched: Vec<usize>,
}

#[derive(Default)]
struct Pending {
    /// The requests before `open`.
    sealed: Vec<Requests>,
    open: Vec<u8>,
    capacity: usize,
    events: Vec<Event>,
    term_checks: Vec<u8>,
    is_touched: bool,
}

impl Pending {
    fn seal(&mut self) {
        if !self.open.is_empty() {
            self.capacity = self.open.len();
            self.sealed.push(Requests::Many(std::mem::take(&mut self.open)));
        }
    }
}

impl Batches {
    pub fn new(engines: Engines, from: Arc<Outlet>) -> Self {
        let pending = (0..engines.count()).map(|_| Pending::default()).collect();
        Self { engines, from, pending, touched: Vec::new() }
    }

    /// Adds the request whose payload `write` appends.
    #[inline]
    pub fn request(&mut self, shard: ShardId, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let Pending { open, capacity, .. } = self.of(shard);
        if open.is_empty() {
            open.reserve((*capacity).clamp(CAPACITY_MIN, CAPACITY_MAX).max(size_of::<u32>() + bytes));
        }
        open.extend_from_slice(&(bytes as u32).to_le_bytes());
        write(open);
    }

    /// Adds work that runs in order with the requests.
    pub fn call(&mut self, shard: ShardId, call: impl FnOnce(Scope<'_>) + Send + 'static) {
        self.add(shard, Requests::Call(Box::new(call)));
    }

    pub(super) fn add(&mut self, shard: ShardId, requests: Requests) {
        let pending = self.of(shard);
        pending.seal();
        pending.sealed.push(requests);
    }

    pub(super) fn event(&mut self, shard: ShardId, event: Event) {
        self.of(shard).events.push(event);
    }

    /// Adds an encoded term check. All that are for one engine become one event.
    pub(super) fn term_check(&mut self, shard: ShardId, check: &[u8]) {
        self.of(shard).term_checks.extend_from_slice(check);
    }

    /// Passes everything to the engines. If it wakes several, it marks their input, so that their output can share writes.
    pub fn post(&mut self, arrived: Moment) {
        let is_marked = self.touched.len() > 1;
        for engine in self.touched.drain(..) {
            let pending = &mut self.pending[engine];
            pending.is_touched = false;
            pending.seal();
            if !pending.term_checks.is_empty() {
                pending.events.push(Event::Message(Kind::TermChecks, std::mem::take(&mut pending.term_checks)));
            }
            if !pending.sealed.is_empty() {
                self.from.enqueued(pending.sealed.iter().map(Requests::bytes).sum());
                // A sleeping node sends no probes, which the other tasks need if this turn is long.
                self.engines.note_activity();
            }
            let batch = |requests| RequestBatch { from: Arc::clone(&self.from), arrived, requests, offset: 0 };
            self.engines.inbox(engine).put(|inbox| {
                inbox.requests.extend(pending.sealed.drain(..).map(batch));
                pending.events.drain(..).for_each(|event| inbox.add(event));
                inbox.is_marked |= is_marked;
            });
        }
    }

    #[inline]
    fn of(&mut self, shard: ShardId) -> &mut Pending {
        let engine = self.engines.index_of(shard);
        let pending = &mut self.pending[engine];
        if !std::mem::replace(&mut pending.is_touched, true) {
            self.touched.push(engine);
        }
        pending
    }
}
