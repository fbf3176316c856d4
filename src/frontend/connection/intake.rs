//! Parses client input into requests, and applies backpressure.
//!
//! Requests are parsed in place; only an incomplete request is buffered. When a limit is reached, parsing stops between two requests and
//! the client's socket is no longer read. The event that clears the limit resumes the client.

use std::net::SocketAddr;

use bytes::Bytes;

use super::client::Client;
use super::inbox::room_behind;
use super::outbox::{COPY_BYTES_MAX, KEPT_BYTES_MAX, Outbox};
use crate::frontend::access::guard::must_read_first;
use crate::frontend::backend::{Backend, Taken};
use crate::frontend::limits::window::Window;
use crate::frontend::protocols::beanstalk::BeanstalkClient;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::stats::metrics::{CommandClass, Counter};
use crate::frontend::{Action, ClientProtocol, Frontend, Session};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::{Args, Form, Limits, Parsed, Span};

/// The most input that is buffered for a blocked client.
const BLOCKED_INPUT_BYTES_MAX: usize = 64 * 1024;

/// The parser's scratch buffers, shared by all clients.
#[derive(Debug, Default)]
pub struct Parsing {
    /// The positions of the arguments.
    spans: Vec<Span>,
    /// A request that had to be re-encoded.
    side: Vec<u8>,
}

impl<B: Backend> Frontend<B> {
    /// Registers a new client, whose ID is in `session`. Returns its key.
    pub fn client_opened(&mut self, session: Session, address: Option<SocketAddr>, local: Option<SocketAddr>) -> u32 {
        self.stats.connections_taken.add(1);
        self.stats.connections.set(self.client_count() as u64 + 1);
        let mut client = Client::new(session, self.backend.new_client(), self.now);
        if client.session.protocol() == ClientProtocol::Beanstalk {
            client.parsers.beanstalk = Some(Box::new(BeanstalkClient::open(&self.process.beanstalk)));
        }
        let window = Window::new(self.settings.limits.pipeline_depth_max);
        self.clients.insert(Client { address, local_address: local, window, ..client }) as u32
    }

    /// Handles input from a client. The shell must not read from it again while [`Self::wants_input`] is false.
    pub fn client_data(&mut self, key: u32, bytes: &[u8]) {
        let Some(client) = self.clients.get_mut(key as usize) else { return };
        self.stats.bytes_in.add(bytes.len() as u64);
        if client.closing {
            return;
        }
        if client.blocked.is_some() {
            return self.keep_input(key, bytes);
        }
        if client.input.is_empty() {
            // Pipelined requests that wait for a slot's owner all time out from their arrival, not one after another.
            client.waits_since = None;
            let taken = self.take_requests(key, bytes, None);
            return self.keep_input(key, &bytes[taken..]);
        }
        client.input.extend_from_slice(bytes);
        self.take_input_if_due(key);
    }

    /// The buffer into which the rest of a large request can be read directly.
    #[inline]
    pub fn client_room(&mut self, key: u32) -> Option<&mut Vec<u8>> {
        let client = self.clients.get_mut(key as usize).filter(|client| !client.closing && client.blocked.is_none())?;
        room_behind(&mut client.input, client.input_wanted)
    }

    /// Reports that `count` bytes were read into the buffer from `client_room`.
    pub fn client_read_on(&mut self, key: u32, count: usize) {
        self.stats.bytes_in.add(count as u64);
        self.take_input_if_due(key);
    }

    fn take_input_if_due(&mut self, key: u32) {
        if self.clients.get(key as usize).is_some_and(|client| client.input.len() >= client.input_wanted) {
            self.take_input(key);
        }
    }

    /// Whether the shell should read a client's socket. A blocked client is still read, to detect a disconnect.
    #[inline]
    pub fn wants_input(&self, key: u32) -> bool {
        self.clients.get(key as usize).is_some_and(|client| {
            let has_room = client.blocked.is_none() || client.input.len() < BLOCKED_INPUT_BYTES_MAX;
            !client.stalled && !client.closing && has_room
        })
    }

    /// Whether a client waits in a blocking command, and is not being closed.
    pub fn is_blocked(&self, key: u32) -> bool {
        self.clients.get(key as usize).is_some_and(|client| client.blocked.is_some() && !client.closing)
    }

    /// Handles EOF from a client. Its requests are still answered, but a blocked client is closed immediately, as in Redis.
    pub fn client_ended(&mut self, key: u32) {
        let Some(client) = self.clients.get(key as usize) else { return };
        // A lease or lock that was granted in this turn is released.
        let waits = client.blocked.is_some() || B::has_unsent_grant(self, key);
        if waits && client.session.protocol() != ClientProtocol::Beanstalk {
            return self.close_client(key);
        }
        let client = &mut self.clients[key as usize];
        client.closing = true;
        // beanstalkd replies with a timeout here.
        if client.blocked.is_some() {
            B::end_wait(self, key, CancelHow::Timeout);
        }
        self.close_if_done(key);
    }

    /// Handles a failed client connection.
    pub fn client_broke(&mut self, key: u32) {
        if self.clients.contains(key as usize) {
            self.forget_client(key);
        }
    }

    /// A client's pending output.
    #[inline]
    pub fn client_output(&self, key: u32) -> Option<&Outbox> {
        self.clients.get(key as usize).map(|client| &client.output)
    }

    /// Notes that bytes were sent to a client.
    pub fn client_sent(&mut self, key: u32, count: usize) {
        let Some(client) = self.clients.get_mut(key as usize) else { return };
        self.stats.bytes_out.add(count as u64);
        client.output.advance(count);
        client.progress = self.now;
        if client.output.is_empty() && client.is_answered() {
            let buffer = client.output.take_buffer();
            self.pool_buffer(buffer);
        }
        B::output_sent(self, key);
        self.consider_resuming(key);
        self.close_if_done(key);
    }

    /// Enforces the `timeout` parameter. Subscribers and clients that wait for a reply are not idle.
    pub(in crate::frontend) fn close_idle_clients(&mut self) {
        let Some(idle_max) = self.server_state.parameters.idle_max() else { return };
        let is_idle = |client: &Client<B>| {
            let since = client.session.idle_since().map(|since| since.max(client.progress));
            client.is_done() && client.input.is_empty() && since.is_some_and(|since| self.now.since(since) > idle_max)
        };
        let idle = self.real_clients().filter(|(key, client)| is_idle(client) && !B::is_subscriber(self, *key));
        let idle: Vec<u32> = idle.map(|(key, _)| key).collect();
        idle.into_iter().for_each(|key| self.close_client(key));
    }

    pub(super) fn close_if_done(&mut self, key: u32) {
        if self.clients.get(key as usize).is_some_and(|client| client.closing && client.is_done()) {
            self.close_client(key);
        }
    }

    /// Frees a client's state, and tells the shell to close its socket.
    pub fn close_client(&mut self, key: u32) {
        let id = self.clients[key as usize].id;
        self.forget_client(key);
        self.actions.push(Action::CloseClient(key, id));
    }

    /// Frees all of a client's state.
    pub fn forget_client(&mut self, key: u32) {
        self.end_block(key);
        let client = &mut self.clients[key as usize];
        if std::mem::take(&mut client.stalled) {
            take_one_off(&self.stats.stalled);
        }
        self.guard.forget(key, client.id);
        self.sampler.holds.forget(key);
        self.transaction_bytes -= client.transaction_bytes;
        let input = std::mem::take(&mut client.input);
        let mut next = client.first.some();
        while let Some(request) = next {
            next = self.requests[request].next.some();
            if let Answer::Scatter(scatter) = std::mem::replace(&mut self.requests[request].answer, Answer::Plain) {
                scatter.parts.iter().for_each(|part| self.forget_request(*part));
            }
            self.forget_request(request);
        }
        self.pool_buffer(input);
        self.give_jobs_back(key);
        B::client_leaves(self, key);
        self.clients.remove(key as usize);
        self.stats.connections.set(self.client_count() as u64);
    }

    /// Cancels and frees a request whose answer is no longer needed.
    pub fn forget_request(&mut self, key: RequestKey) {
        B::withdraw(self, key);
        self.requests.free(key);
    }

    /// Schedules a stalled client to resume, if it is within its limits again.
    #[inline]
    pub fn consider_resuming(&mut self, key: u32) {
        let Some(client) = self.clients.get(key as usize).filter(|client| client.stalled && !client.closing) else {
            return;
        };
        if self.has_room(client) {
            self.resumable.push((key, client.id));
        }
    }

    pub(in crate::frontend) fn resume_client(&mut self, key: u32, id: u64) {
        let Some(client) = self.clients.get_mut(key as usize).filter(|c| c.id == id && c.stalled) else { return };
        client.stalled = false;
        take_one_off(&self.stats.stalled);
        self.take_input(key);
        if self.wants_input(key) || self.is_blocked(key) {
            self.actions.push(Action::ResumeClient(key));
        }
    }

    /// Whether a client's next request may be accepted.
    #[inline]
    fn has_room(&self, client: &Client<B>) -> bool {
        let limits = &self.settings.limits;
        client.window.has_room()
            && client.awaited == 0
            && (!client.draining || client.is_answered())
            && client.in_flight_bytes < limits.in_flight_bytes_max
            && self.has_output_room(client)
            && (client.waiting == 0
                || self.waiting < limits.waiting_requests_max && self.waiting_bytes < limits.waiting_bytes_max)
    }

    /// Whether a client has read enough of its replies to be given more.
    #[inline]
    pub fn has_output_room(&self, client: &Client<B>) -> bool {
        let unread_for = self.now.since(client.progress);
        self.settings.limits.has_output_room(client.output.waiting_bytes(), unread_for, self.unread_bytes)
    }

    fn stall(&mut self, key: u32) {
        let client = &mut self.clients[key as usize];
        if !std::mem::replace(&mut client.stalled, true) {
            self.stats.stalled.add(1);
        }
        // The limit on waiting requests is shared, so this client's own answers may not clear it. Retry at the next tick.
        if client.waiting > 0 {
            self.postponed.push((key, client.id));
        }
    }

    /// Blocks a client until this request is answered, which may take a long time.
    pub fn block(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        (request.answer, request.class) = (Answer::Block, CommandClass::Blocking);
        self.clients[request.client as usize].blocked = Some(key);
        self.stats.clients_blocked.add(1);
    }

    fn end_block(&mut self, key: u32) {
        if self.clients[key as usize].blocked.take().is_some() {
            take_one_off(&self.stats.clients_blocked);
        }
    }

    /// Resumes a blocked client that has its answer, as after a stall: buffered input is parsed first, then its socket is read again.
    pub(super) fn unblock_client(&mut self, key: u32) {
        self.end_block(key);
        let client = &mut self.clients[key as usize];
        if !std::mem::replace(&mut client.stalled, true) {
            self.stats.stalled.add(1);
        }
        self.resumable.push((key, client.id));
    }

    /// Parses a client's buffered input.
    fn take_input(&mut self, key: u32) {
        let mut input = std::mem::take(&mut self.clients[key as usize].input);
        if input.len() <= KEPT_BYTES_MAX {
            let taken = self.take_held(key, |side| side.take_requests(key, &input, None));
            input.drain(..taken);
            match self.clients.get_mut(key as usize) {
                Some(client) if !input.is_empty() => client.input = input,
                _ => self.pool_buffer(input),
            }
            return;
        }
        // Large requests share the input buffer instead of being copied.
        let input = Bytes::from(input);
        let taken = self.take_held(key, |side| side.take_requests(key, &input, Some(&input)));
        let Some(client) = self.clients.get_mut(key as usize) else { return };
        let rest = input.slice(taken..);
        drop(input);
        client.input = Vec::from(rest);
    }

    /// Buffers input that cannot be processed yet.
    fn keep_input(&mut self, key: u32, rest: &[u8]) {
        let client = self.clients.get_mut(key as usize).filter(|client| !client.closing && !rest.is_empty());
        let Some(client) = client else { return };
        if client.input.is_empty() {
            client.input = self.buffers.pop().unwrap_or_default();
        }
        client.input.extend_from_slice(rest);
    }

    /// Accepts the requests at the start of `buffer`. Returns the number of bytes consumed.
    fn take_requests(&mut self, key: u32, buffer: &[u8], shared: Option<&Bytes>) -> usize {
        let Parsing { mut spans, mut side } = std::mem::take(&mut self.parsing);
        let limits = self.settings.request_limits;
        let needs_login = self.guard.users.needs_login;
        let requests_before = self.stats.requests.get();
        let (mut taken, mut is_late) = (0, false);
        B::begin_intake(&mut self.clients[key as usize].backend);
        while taken < buffer.len() {
            let client = &self.clients[key as usize];
            if client.closing {
                taken = buffer.len();
                break;
            }
            if client.blocked.is_some() {
                break;
            }
            let lacks_login = needs_login && client.session.seat().is_none();
            if !self.has_room(client) || lacks_login && must_read_first(client) {
                self.stall(key);
                break;
            }
            let rest = &buffer[taken..];
            let client = &mut self.clients[key as usize];
            client.draining = false;
            if client.session.protocol() != ClientProtocol::Redis {
                let is_memcached = client.session.protocol() == ClientProtocol::Memcached;
                let take = if is_memcached { Self::take_of_memcached } else { Self::take_of_beanstalk };
                match take(self, key, rest, &mut side, &mut spans) {
                    Some(0) => break,
                    Some(length) => taken += length,
                    None => is_late = true,
                }
                if is_late {
                    break;
                }
                continue;
            }
            let bounds = if lacks_login { &Limits::BEFORE_LOGIN } else { &limits };
            match client.parsers.resp.parse(rest, bounds, &mut spans, &mut side) {
                Ok(Parsed::Request { consumed, form }) => {
                    let bytes = if form == Form::InPlace { &rest[..consumed] } else { &side };
                    let large = shared.filter(|_| form == Form::InPlace && consumed > COPY_BYTES_MAX);
                    let large = large.map(|shared| shared.slice(taken..taken + consumed));
                    is_late = self.take_request(key, Args::new(bytes, &spans), large) == Taken::Later;
                    if is_late {
                        break;
                    }
                    taken += consumed;
                }
                Ok(Parsed::Empty { consumed }) => taken += consumed,
                Ok(Parsed::Incomplete { bytes_min }) => {
                    client.input_wanted = bytes_min;
                    break;
                }
                Err(error) => {
                    let error = if lacks_login { error.before_login(rest, &limits) } else { error };
                    self.reply_here(key, |out| error.write(out));
                    self.clients[key as usize].closing = true;
                    self.mark_client(key);
                }
            }
        }
        self.parsing = Parsing { spans, side };
        if self.has_users() {
            self.count_for_user(key, self.stats.requests.get() - requests_before);
        }
        if is_late {
            self.note_hold(key);
            self.keep_turn(key);
            self.stall(key);
        } else if B::HEARS_OF_OWNERS {
            self.clients[key as usize].waits_since = None;
        }
        B::end_intake(self, key);
        taken
    }
}

/// Decrements a gauge of clients.
fn take_one_off(clients: &Counter) {
    clients.set(clients.get() - 1);
}
