//! One client connection: its unparsed input and its reply order.
//!
//! An idle client owns no buffers. Input and output buffers come from the worker's pool, and return to it when empty.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::backpressure::Backlog;
use super::codec::{ClientProtocol, Codec};
use super::core::BackendState;
use super::outbox::Outbox;
use super::request::{RequestKey, Requests};
use super::session::Session;
use super::transaction::Transaction;
use crate::net::Moment;
use crate::protocol::command::{Route, by_id};
use crate::proxy::process::{ClientId, ClientRef, ClientView, ConnectionInfo, Window, address_text};
use crate::proxy::routing::PipelineOrder;

/// The most input that is buffered for a blocked client.
const BLOCKED_INPUT_BYTES_MAX: usize = 64 * 1024;

/// Whether a client may take more memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoryTurn {
    /// Up to an equal part, or any amount while memory is not tight.
    #[default]
    Ordinary,
    /// Any amount, until the next measurement.
    Granted,
    /// It is not read.
    Waiting,
}

/// A disconnect that takes effect once the buffered requests are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hangup {
    /// The input has ended. The client may still read.
    Ended,
    /// The socket is gone.
    Broken,
}

#[derive(Debug)]
pub struct Client<B: BackendState> {
    /// The number that `CLIENT ID` returns. It is unique for the lifetime of the process.
    pub serial: u64,
    pub session: Session,
    address: Option<SocketAddr>,
    /// The proxy's end of the connection.
    local_address: Option<SocketAddr>,
    /// Its wire protocol, with the parser state of a partially received request.
    pub(crate) codec: Codec,
    /// Bytes that are not parsed yet.
    pub(crate) input: Vec<u8>,
    /// The length that `input` must reach before parsing can make progress.
    pub(crate) input_wanted: usize,
    pub(crate) output: Outbox,
    first: RequestKey,
    last: RequestKey,
    /// The newest unanswered request that [may stray](crate::proxy::clients::request::Request::may_stray), or is a search.
    /// Only certain requests may follow either.
    last_unproven: RequestKey,
    /// How many requests are not answered, and how many may be.
    pub window: Window,
    /// The bytes of those requests.
    in_flight_bytes: usize,
    /// Its requests and request parts that cannot be sent yet.
    pub backlog: Backlog,
    /// Whether its next request must wait until all earlier ones are answered.
    pub(crate) draining: bool,
    pub order: PipelineOrder,
    /// The number of answers that must arrive before more of its requests are accepted.
    awaited: u32,
    /// The number of its answers that are [listed](super::answers), but not delivered yet.
    pub(super) listed_answers: u32,
    /// When its next request started waiting for a slot's owner. Deadlines of the requests that arrived since then count from this time.
    waits_since: Option<Moment>,
    /// The size of its transaction when last measured.
    pub(crate) transaction_bytes: usize,
    /// Whether it is counted among the clients that watch keys.
    pub(crate) is_watching: bool,
    /// Whether it is on the list of clients with replies to send.
    pub(super) dirty: bool,
    /// Whether backpressure has stopped reading from it.
    pub(crate) stalled: bool,
    /// Whether `CLIENT PAUSE` is the reason.
    pub(crate) is_paused: bool,
    pub(crate) blocked: Option<RequestKey>,
    /// Whether its next request is a blocking command that cannot be routed yet.
    pub(crate) is_blocked_unrouted: bool,
    pub(crate) hangup: Option<Hangup>,
    /// Whether it is to be closed when all is answered and sent.
    pub(crate) closing: bool,
    /// Whether it is on the list of clients to close at the end of this turn.
    pub(super) is_dismissed: bool,
    /// Whether a wait that the drain cancels gets no reply.
    pub(crate) omits_timeout: bool,
    /// When it last read a reply, or last had nothing to read.
    pub(crate) progress: Moment,
    pub(crate) memory_turn: MemoryTurn,
    /// While memory is tight: when it last sent input, or was allowed to again.
    pub(crate) heard: Moment,
    /// The number of its unanswered takes that attach tasks to it.
    pub(crate) attaching_takes: u32,
    pub backend: B::Client,
}

impl<B: BackendState> Client<B> {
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
            order: PipelineOrder::default(),
            awaited: 0,
            listed_answers: 0,
            waits_since: None,
            transaction_bytes: 0,
            is_watching: false,
            dirty: false,
            stalled: false,
            is_paused: false,
            blocked: None,
            is_blocked_unrouted: false,
            hangup: None,
            closing: false,
            is_dismissed: false,
            omits_timeout: false,
            progress: now,
            memory_turn: MemoryTurn::Ordinary,
            heard: now,
            attaching_takes: 0,
            backend,
        }
    }

    /// Completes a client that has a socket.
    pub(crate) fn connected(
        self,
        (address, local_address): (Option<SocketAddr>, Option<SocketAddr>),
        codec: Codec,
        window: Window,
    ) -> Self {
        // A listener on `[::]` sees an IPv4 client as `::ffff:a.b.c.d`, which Redis never shows.
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        Self { address: address.map(canonical), local_address: local_address.map(canonical), codec, window, ..self }
    }

    /// A lasting reference to this client, whose ID is `id`.
    #[inline]
    pub const fn reference(&self, id: ClientId) -> ClientRef {
        ClientRef { id, serial: self.serial }
    }

    pub fn protocol(&self) -> ClientProtocol {
        self.codec.protocol()
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip())
    }

    /// The address at which it has reached this process.
    pub fn local_ip(&self) -> IpAddr {
        self.local_address.map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip().to_canonical())
    }

    /// Its address as `CLIENT LIST` and the logs show it.
    pub fn address(&self) -> String {
        address_text(self.address)
    }

    pub const fn socket_address(&self) -> Option<SocketAddr> {
        self.address
    }

    pub fn connection_info(&self) -> ConnectionInfo {
        ConnectionInfo {
            address: self.address(),
            local_address: address_text(self.local_address),
            descriptor: 0,
            input_bytes: self.input.len(),
            output_bytes: self.output.waiting_bytes(),
            is_blocked: self.blocked.is_some(),
        }
    }

    /// Its entry in `CLIENT LIST`.
    pub fn view(&self, now: Moment) -> ClientView {
        self.session.view(&self.connection_info(), now)
    }

    pub const fn output(&self) -> &Outbox {
        &self.output
    }

    /// The blocking request that it is waiting on.
    pub const fn blocked(&self) -> Option<RequestKey> {
        self.blocked
    }

    /// Whether the requests that it has sent already must wait for their replies to drain.
    #[inline]
    pub fn is_paced(&self) -> bool {
        self.window.is_overfull() || self.memory_turn == MemoryTurn::Waiting
    }

    pub(crate) const fn is_skipping(&self) -> bool {
        matches!(self.codec, Codec::Skipping(_))
    }

    pub const fn is_closing(&self) -> bool {
        self.closing
    }

    /// Whether a reply may still bring it attached tasks, so that a broken connection must wait for it.
    pub const fn expects_tasks(&self) -> bool {
        self.attaching_takes > 0
    }

    /// Whether its socket should be read. A blocked client is still read, to detect a disconnect.
    #[inline]
    pub(crate) fn wants_input(&self) -> bool {
        (!self.stalled || self.reads_ahead() && self.hangup.is_none())
            && !self.closing
            && (self.blocked.is_none() || self.input.len() < BLOCKED_INPUT_BYTES_MAX)
    }

    /// Whether it has been without a request or unread replies for longer than `limit`.
    pub(crate) fn is_idle(&self, now: Moment, limit: Duration) -> bool {
        let since = self.session.idle_since().map(|since| since.max(self.progress));
        self.is_done() && self.input.is_empty() && since.is_some_and(|since| now.since(since) > limit)
    }

    /// Whether it has been outside any request or transaction for at least `quiet`.
    pub(crate) fn is_between_requests(&self, now: Moment, quiet: Duration) -> bool {
        let session = &self.session;
        let is_in_transaction = session.in_multi() || session.transaction().is_some_and(Transaction::is_watching);
        let since = if self.output.is_empty() { self.progress } else { session.created() };
        self.is_answered() && self.input.is_empty() && !is_in_transaction && now.since(since) >= quiet
    }

    /// Marks its next request as postponed. Returns when that first happened, which is when the request's deadline starts.
    pub fn wait_start(&mut self, now: Moment) -> Moment {
        *self.waits_since.get_or_insert(now)
    }

    pub const fn waits_since(&self) -> Option<Moment> {
        self.waits_since
    }

    pub const fn stop_waiting(&mut self) {
        self.waits_since = None;
    }

    /// Stops accepting its requests until the matching [`Self::end_await`].
    pub const fn begin_await(&mut self) {
        self.awaited += 1;
    }

    pub const fn end_await(&mut self) {
        self.awaited -= 1;
    }

    /// Whether it has disconnected, or is closed after its replies.
    pub const fn is_leaving(&self) -> bool {
        self.closing || self.hangup.is_some()
    }

    pub const fn awaits_answer(&self) -> bool {
        self.awaited > 0
    }

    /// Whether nothing may be sent for it until the frontend has delivered its listed answers.
    #[inline]
    pub const fn has_listed_answers(&self) -> bool {
        self.listed_answers > 0
    }

    /// The oldest unanswered request.
    pub const fn oldest(&self) -> Option<RequestKey> {
        self.first.some()
    }

    /// The newest unanswered request.
    pub const fn newest(&self) -> Option<RequestKey> {
        self.last.some()
    }

    /// Whether this request's reply is the next to be sent.
    #[inline]
    pub(super) fn is_next(&self, key: RequestKey) -> bool {
        self.first == key
    }

    pub const fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Whether an unanswered request may stray, or is a search.
    pub const fn has_unproven(&self) -> bool {
        self.last_unproven.some().is_some()
    }

    pub fn is_searching(&self, requests: &Requests<B>) -> bool {
        self.last_unproven
            .some()
            .and_then(|key| by_id(requests[key].command.id()))
            .is_some_and(|spec| spec.route == Route::Search)
    }

    /// Records that its newest request may stray or is a search, until that request leaves the reply order.
    pub const fn mark_unproven(&mut self, key: RequestKey) {
        self.last_unproven = key;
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

    /// Removes any request from the reply order.
    #[cold]
    pub(crate) fn unlist(&mut self, requests: &mut Requests<B>, key: RequestKey) {
        if self.first == key {
            return self.remove_first(requests);
        }
        let mut previous = self.first;
        while requests[previous].next != key {
            previous = requests[previous].next;
        }
        requests[previous].next = requests[key].next;
        self.window.in_flight -= 1;
        self.in_flight_bytes -= requests[key].cost_bytes;
        if self.last == key {
            self.last = previous;
        }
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

    pub fn input(&self) -> &[u8] {
        &self.input
    }

    #[cfg(test)]
    pub const fn progress(&self) -> Moment {
        self.progress
    }
}
