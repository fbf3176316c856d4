//! One client connection: what is left of its input, the order of its replies.
//!
//! Idle, it owns no buffers: input and output take theirs from the worker's pool and give them back when empty.

use std::net::SocketAddr;

use super::outbox::Outbox;
use crate::frontend::Session;
use crate::frontend::backend::Backend;
use crate::frontend::limits::window::Window;
use crate::frontend::protocols::beanstalk::BeanstalkClient;
use crate::frontend::routing::request::{RequestKey, Requests};
use crate::net::Moment;
use crate::protocol::memcached::MemcachedParser;
use crate::protocol::resp::request::RequestParser;

/// One for each protocol. A connection uses that of its port.
#[derive(Debug, Default)]
pub struct ClientParsers {
    /// For clients of Redis.
    pub resp: RequestParser,
    /// For clients of memcached.
    pub memcached: MemcachedParser,
    /// Of a client of beanstalkd, with all else that its requests mean by what came before.
    pub beanstalk: Option<Box<BeanstalkClient>>,
}

/// One client connection.
#[derive(Debug)]
pub struct Client<B: Backend> {
    /// Never used again while the process runs.
    pub id: u64,
    /// What the client said about itself.
    pub session: Session,
    /// Its end of the connection.
    pub address: Option<SocketAddr>,
    /// Our end of it.
    pub local_address: Option<SocketAddr>,
    /// Where to go on in a request that is half read.
    pub parsers: ClientParsers,
    /// Bytes that are not parsed yet.
    pub input: Vec<u8>,
    /// Parsing is of no use before `input` is this long.
    pub input_wanted: usize,
    /// Replies to send.
    pub output: Outbox,
    /// The oldest unanswered request.
    pub first: RequestKey,
    /// The newest unanswered request.
    pub last: RequestKey,
    /// How many requests are not answered, and how many may be.
    pub window: Window,
    /// The bytes of those requests.
    pub in_flight_bytes: usize,
    /// Requests, parts included, that wait until they can be sent.
    pub waiting: u32,
    /// Whether its next request is taken only when all before it are answered.
    pub draining: bool,
    /// Answers that must come before more of its requests are taken.
    pub awaited: u32,
    /// Since when its next request waits for the owner of a slot to be known: deadlines of what came meanwhile are counted from then.
    pub waits_since: Option<Moment>,
    /// What its transaction was last seen to take.
    pub transaction_bytes: usize,
    /// Whether it is on the list of clients with replies to send.
    pub dirty: bool,
    /// Whether a limit keeps it from being read.
    pub stalled: bool,
    /// The blocking request for whose answer it waits.
    pub blocked: Option<RequestKey>,
    /// Whether it is to be closed when all is answered and sent.
    pub closing: bool,
    /// When it last read something, or had nothing to read.
    pub progress: Moment,
    /// What the backend keeps of it.
    pub backend: B::Client,
}

impl<B: Backend> Client<B> {
    /// A client that just came.
    pub fn new(session: Session, backend: B::Client, now: Moment) -> Self {
        Self {
            id: session.id(),
            session,
            address: None,
            local_address: None,
            parsers: ClientParsers::default(),
            input: Vec::new(),
            input_wanted: 0,
            output: Outbox::default(),
            first: RequestKey::NONE,
            last: RequestKey::NONE,
            window: Window::new(u32::MAX),
            in_flight_bytes: 0,
            waiting: 0,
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

    /// Puts a request at the end of the order of replies.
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

    /// The same, but before the blocking request, which is the last and not the first.
    pub fn enlist_before_blocked(&mut self, requests: &mut Requests<B>, key: RequestKey) {
        let Some(blocked) = self.blocked else { return self.enlist(requests, key) };
        let last = std::mem::replace(&mut self.last, self.first);
        while requests[self.last].next != blocked {
            self.last = requests[self.last].next;
        }
        self.enlist(requests, key);
        (requests[key].next, self.last) = (blocked, last);
    }

    /// Takes the oldest request out of the order of replies.
    #[inline]
    pub fn dismiss_first(&mut self, requests: &Requests<B>) {
        let request = &requests[self.first];
        self.window.in_flight -= 1;
        self.in_flight_bytes -= request.cost_bytes;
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

    /// Whether nothing is left to answer.
    #[inline]
    pub const fn is_answered(&self) -> bool {
        self.first.some().is_none()
    }

    /// Whether nothing is left to answer or to send.
    pub const fn is_done(&self) -> bool {
        self.is_answered() && self.output.is_empty()
    }
}
