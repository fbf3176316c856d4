//! One client connection: its unparsed input and its reply order.
//!
//! An idle client owns no buffers. Input and output buffers come from the worker's pool, and return to it when empty.

use std::net::SocketAddr;

use super::backpressure::Backlog;
use super::outbox::Outbox;
use crate::frontend::limits::window::Window;
use crate::frontend::protocols::codec::Codec;
use crate::frontend::routing::request::{RequestKey, Requests};
use crate::frontend::{Backend, Session};
use crate::net::Moment;

/// Identifies a connected client within its worker. The ID of a closed client is reused, so keep a [`ClientRef`] to refer to it later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u32);

impl ClientId {
    /// Its position in a table of clients.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// Refers to a client that may have disconnected, even if its ID has been reused since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientRef {
    pub id: ClientId,
    /// Its [serial number](Client::serial).
    pub serial: u64,
}

#[derive(Debug)]
pub struct Client<B: Backend> {
    /// The number that `CLIENT ID` returns. It is unique for the lifetime of the process.
    pub serial: u64,
    pub session: Session,
    pub address: Option<SocketAddr>,
    /// The proxy's end of the connection.
    pub local_address: Option<SocketAddr>,
    /// Its wire protocol, with the parser state of a partially received request.
    pub codec: Codec,
    /// Bytes that are not parsed yet.
    pub input: Vec<u8>,
    /// The length that `input` must reach before parsing can make progress.
    pub input_wanted: usize,
    pub output: Outbox,
    /// The oldest unanswered request.
    pub first: RequestKey,
    /// The newest unanswered request.
    pub last: RequestKey,
    /// The newest unanswered request that [may stray](crate::frontend::routing::request::Request::may_stray).
    pub last_unproven: RequestKey,
    /// How many requests are not answered, and how many may be.
    pub window: Window,
    /// The bytes of those requests.
    pub in_flight_bytes: usize,
    /// Its requests and request parts that cannot be sent yet.
    pub backlog: Backlog,
    /// Whether its next request must wait until all earlier ones are answered.
    pub draining: bool,
    /// The number of answers that must arrive before more of its requests are accepted.
    pub awaited: u32,
    /// When its next request started waiting for a slot's owner. Deadlines of the requests that arrived since then count from this time.
    pub waits_since: Option<Moment>,
    /// The size of its transaction when last measured.
    pub transaction_bytes: usize,
    /// Whether it is on the list of clients with replies to send.
    pub(super) dirty: bool,
    /// Whether backpressure has stopped reading from it.
    pub(super) stalled: bool,
    /// The blocking request that it is waiting on.
    pub blocked: Option<RequestKey>,
    /// Whether it is to be closed when all is answered and sent.
    pub closing: bool,
    /// When it last read a reply, or last had nothing to read.
    pub progress: Moment,
    pub backend: B::Client,
}

impl<B: Backend> Client<B> {
    pub fn new(session: Session, backend: B::Client, now: Moment) -> Self {
        Self {
            serial: session.id(),
            session,
            address: None,
            local_address: None,
            codec: Codec::default(),
            input: Vec::new(),
            input_wanted: 0,
            output: Outbox::default(),
            first: RequestKey::NONE,
            last: RequestKey::NONE,
            last_unproven: RequestKey::NONE,
            window: Window::new(u32::MAX),
            in_flight_bytes: 0,
            backlog: Backlog::default(),
            draining: false,
            awaited: 0,
            waits_since: None,
            transaction_bytes: 0,
            dirty: false,
            stalled: false,
            blocked: None,
            closing: false,
            progress: now,
            backend,
        }
    }

    /// A lasting reference to this client, whose ID is `id`.
    #[inline]
    pub const fn reference(&self, id: ClientId) -> ClientRef {
        ClientRef { id, serial: self.serial }
    }

    /// Appends a request to the reply order.
    #[inline]
    pub fn enlist(&mut self, requests: &mut Requests<B>, key: RequestKey) {
        match self.last.some() {
            Some(last) => requests[last].next = key,
            None => self.first = key,
        }
        self.last = key;
        self.window.in_flight += 1;
        self.in_flight_bytes += requests[key].cost_bytes;
    }

    /// Inserts a request just before the blocking request, which must be last in the reply order and not first.
    pub fn enlist_before_blocked(&mut self, requests: &mut Requests<B>, key: RequestKey) {
        let Some(blocked) = self.blocked else { return self.enlist(requests, key) };
        let last = std::mem::replace(&mut self.last, self.first);
        while requests[self.last].next != blocked {
            self.last = requests[self.last].next;
        }
        self.enlist(requests, key);
        (requests[key].next, self.last) = (blocked, last);
    }

    /// Removes the oldest request from the reply order.
    #[inline]
    pub fn remove_first(&mut self, requests: &Requests<B>) {
        let request = &requests[self.first];
        self.window.in_flight -= 1;
        self.in_flight_bytes -= request.cost_bytes;
        if self.first == self.last_unproven {
            self.last_unproven = RequestKey::NONE;
        }
        self.first = request.next;
        if self.first.some().is_none() {
            self.last = RequestKey::NONE;
        }
    }

    /// The output, ready for a reply: it takes a buffer from the pool if it has none.
    #[inline]
    pub fn ready_output(&mut self, now: Moment, pool: &mut Vec<Vec<u8>>) -> &mut Outbox {
        if self.output.is_empty() {
            self.progress = now;
            if !self.output.has_buffer() {
                self.output.reuse(pool.pop().unwrap_or_default());
            }
        }
        &mut self.output
    }

    #[inline]
    pub const fn is_answered(&self) -> bool {
        self.first.some().is_none()
    }

    /// Whether nothing is left to answer or to send.
    pub const fn is_done(&self) -> bool {
        self.is_answered() && self.output.is_empty()
    }
}
