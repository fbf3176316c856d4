//! Parses client input into requests, and applies backpressure.
//!
//! Requests are parsed in place; only an incomplete request is buffered. When a limit is reached, parsing stops between two requests and
//! the client's socket is no longer read. The event that clears the limit resumes the client.

use std::fmt::Debug;
use std::net::SocketAddr;

use bytes::Bytes;

use super::Frontend;
use crate::protocol::resp::request::{Args, Form, Limits, Parsed, Span};
use crate::proxy::clients::{
    Action, Answer, Client, ClientProtocol, Codec, KEPT_BYTES_MAX, Outbox, PortRole, RequestKey, Session,
    count_for_user, room_behind,
};
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, CommandClass, Mark, Window};
use crate::proxy::routing::{Acceptance, Backend, Capability, Subscribers, keep_turn, must_read_first};

/// The parser's scratch buffers, shared by all clients.
#[derive(Debug, Default)]
pub struct Parsing {
    /// The positions of the arguments.
    spans: Vec<Span>,
    /// A request that had to be re-encoded.
    scratch: Vec<u8>,
}

impl<B: Backend> Frontend<B> {
    /// Registers a new RESP client, whose serial number is in `session`.
    pub fn client_opened(
        &mut self,
        session: Session,
        address: Option<SocketAddr>,
        local: Option<SocketAddr>,
    ) -> ClientId {
        self.client_opened_with(ClientProtocol::Redis, session, address, local)
    }

    /// Registers a new client of any protocol.
    pub fn client_opened_with(
        &mut self,
        protocol: ClientProtocol,
        mut session: Session,
        address: Option<SocketAddr>,
        local_address: Option<SocketAddr>,
    ) -> ClientId {
        self.env.stats().connections_taken.add(1);
        self.env.stats().connections.set(self.client_count() as u64 + 1);
        session.start_with_order(self.env.settings().order);
        let client = Client::new(session, self.backend.new_client(), self.env.now());
        let codec = Codec::new(protocol, &self.env.process().beanstalk);
        let window = Window::new(self.env.settings().limits.pipeline_depth_max);
        self.clients.insert(client.connected((address, local_address), codec, window))
    }

    /// Handles input from a client. The shell must not read from it again while [`Self::wants_input`] is false.
    pub fn client_data(&mut self, id: ClientId, bytes: &[u8]) {
        self.receive_input(id, bytes);
        self.note_input_of(id, bytes.len());
    }

    #[inline]
    fn receive_input(&mut self, id: ClientId, bytes: &[u8]) {
        let Some(client) = self.clients.get_mut(id) else { return };
        self.env.stats().bytes_in.add(bytes.len() as u64);
        if client.closing {
            return;
        }
        if client.blocked.is_some() {
            return self.clients.keep_input(id, bytes);
        }
        if client.input.is_empty() {
            // Pipelined requests that wait for a slot's owner all time out from their arrival, not one after another.
            client.stop_waiting();
            let parsed = self.parse_requests(id, bytes, None);
            return self.clients.keep_input(id, &bytes[parsed..]);
        }
        client.input.extend_from_slice(bytes);
        self.parse_input_if_due(id);
    }

    /// The buffer into which the rest of a large request can be read directly.
    #[inline]
    pub fn client_room(&mut self, id: ClientId) -> Option<&mut Vec<u8>> {
        let client = self.clients.get_mut(id).filter(|client| !client.closing && client.blocked.is_none())?;
        room_behind(&mut client.input, client.input_wanted)
    }

    /// Reports that `count` bytes were read into the buffer from `client_room`.
    pub fn client_read_on(&mut self, id: ClientId, count: usize) {
        self.env.stats().bytes_in.add(count as u64);
        self.parse_input_if_due(id);
        self.note_input_of(id, count);
    }

    fn parse_input_if_due(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if client.reads_ahead() {
            // The pipeline may be too long for its wait by now.
            self.clients.revisit(id, self.env.stats());
        } else if client.input.len() >= client.input_wanted {
            self.parse_input(id);
        }
    }

    /// Whether the shell should read a client's socket.
    #[inline]
    pub fn wants_input(&self, id: ClientId) -> bool {
        self.clients.get(id).is_some_and(Client::wants_input)
    }

    /// Whether a client waits in a blocking command, and is not being closed.
    pub fn is_blocked(&self, id: ClientId) -> bool {
        self.clients
            .get(id)
            .is_some_and(|client| (client.blocked.is_some() || client.is_blocked_unrouted) && !client.closing)
    }

    #[inline]
    pub fn client_output(&self, id: ClientId) -> Option<&Outbox> {
        self.clients.get(id).map(|client| &client.output)
    }

    pub fn client_sent(&mut self, id: ClientId, count: usize) {
        let Some(client) = self.clients.get_mut(id) else { return };
        self.env.stats().bytes_out.add(count as u64);
        client.output.advance(count);
        client.progress = self.env.now();
        if client.output.is_empty() && client.is_answered() {
            let buffer = client.output.take_buffer();
            self.clients.recycle(buffer);
        }
        B::output_sent(self, id);
        self.consider_resuming(id);
        self.close_if_done(id);
    }

    /// Enforces the `timeout` parameter. Subscribers and clients that wait for a reply are not idle.
    pub(crate) fn close_idle_clients(&mut self) {
        let Some(idle_max) = self.env.server_state().parameters.idle_max() else { return };
        for id in self.clients.select(|client| client.is_idle(self.env.now(), idle_max)) {
            let is_subscriber = self.clients[id].session.is_subscriber();
            if !is_subscriber && !B::Subscribers::SUPPORT.is_some_and(|it| it.is_subscriber(self, id)) {
                self.close_client(id);
            }
        }
    }

    pub(super) fn close_if_done(&mut self, id: ClientId) {
        if self.clients.get(id).is_some_and(|client| client.closing && client.is_done()) {
            self.close_client(id);
        }
    }

    /// Frees a client's state, and tells the shell to close its socket.
    pub fn close_client(&mut self, id: ClientId) {
        let client = self.clients.reference(id);
        self.forget_client(id);
        self.actions.push(Action::CloseClient(client));
    }

    /// Closes the clients that other parts of the worker have dismissed.
    pub fn close_dismissed(&mut self) {
        while let Some(id) = self.clients.next_dismissed() {
            self.close_client(id);
        }
    }

    /// Frees all of a client's state.
    pub fn forget_client(&mut self, id: ClientId) {
        self.clients.end_waits(id, self.env.stats());
        self.forget_batch(id);
        self.forget_run(id);
        let client = &mut self.clients[id];
        self.guard.forget(client.reference(id));
        self.holds.forget(id);
        self.sentinel.forget(id);
        self.unblocks.forget(id);
        self.peer_views.forget(client.serial);
        self.transactions.release(client);
        let input = std::mem::take(&mut client.input);
        let mut next = client.oldest();
        while let Some(request) = next {
            next = self.requests[request].next.some();
            self.forget_with_parts(request);
        }
        self.clients.recycle(input);
        self.release_jobs(id);
        self.free_attached_tasks(id);
        B::client_leaves(self, id);
        self.clients.remove(id);
        self.env.stats().connections.set(self.client_count() as u64);
        self.deliver_answers();
    }

    pub(super) fn forget_with_parts(&mut self, key: RequestKey) {
        if let Answer::Scatter(scatter) = std::mem::replace(&mut self.requests[key].answer, Answer::Plain) {
            scatter.parts.iter().for_each(|part| self.forget_request(*part));
        }
        self.forget_request(key);
    }

    /// Cancels and frees a request whose answer is no longer needed.
    pub fn forget_request(&mut self, key: RequestKey) {
        B::withdraw(self, key);
        self.requests.free(key);
    }

    /// Schedules a stalled client to resume, if it is within its limits again.
    #[inline]
    pub fn consider_resuming(&mut self, id: ClientId) {
        let stalled = self.clients.get(id).filter(|client| client.stalled && !client.closing);
        if let Some(client) = stalled.filter(|client| self.backpressure.has_room(client, self.env.now())) {
            self.clients.wake(client.reference(id));
        }
    }

    pub(crate) fn resume_client(&mut self, id: ClientId) {
        let client = &mut self.clients[id];
        client.is_blocked_unrouted = false;
        client.draining &= !client.reads_ahead();
        self.parse_input(id);
        if self.clients.get(id).is_some_and(|client| client.hangup.is_some() || client.order.is_aborted()) {
            self.continue_closing(id);
        } else if self.wants_input(id) || self.is_blocked(id) {
            self.actions.push(Action::ResumeClient(id));
        }
    }

    /// Blocks a client until this request is answered, which may take a long time.
    pub fn block(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        (request.answer, request.class) = (Answer::Block, CommandClass::Blocking);
        self.clients[request.client].blocked = Some(key);
        self.env.stats().clients_blocked.add(1);
    }

    /// Parses a client's buffered input.
    fn parse_input(&mut self, id: ClientId) {
        let mut input = std::mem::take(&mut self.clients[id].input);
        if input.len() <= KEPT_BYTES_MAX {
            let parsed = self.retry_held(id, |it| it.parse_requests(id, &input, None));
            input.drain(..parsed);
            match self.clients.get_mut(id) {
                Some(client) if !input.is_empty() => client.input = input,
                _ => self.clients.recycle(input),
            }
            return;
        }
        // Large requests share the input buffer instead of being copied.
        let input = Bytes::from(input);
        let parsed = self.retry_held(id, |it| it.parse_requests(id, &input, Some(&input)));
        let Some(client) = self.clients.get_mut(id) else { return };
        let rest = input.slice(parsed..);
        drop(input);
        client.input = Vec::from(rest);
    }

    /// Accepts a memcached or beanstalkd request. Returns its length, 0 if it is incomplete, or `None` if it must wait.
    #[inline]
    fn handle_translated(
        &mut self,
        id: ClientId,
        input: &[u8],
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Option<usize> {
        if self.clients[id].is_skipping() {
            return Some(self.skip_input(id, input));
        }
        let Codec::Memcached(parser) = &mut self.clients[id].codec else {
            return self.handle_beanstalk(id, input, scratch, spans);
        };
        let mut parser = std::mem::take(parser);
        let length = self.handle_memcached(id, &mut parser, input, scratch, spans);
        self.clients[id].codec = Codec::Memcached(parser);
        length
    }

    /// Accepts the requests at the start of `buffer`. Returns the number of bytes consumed.
    fn parse_requests(&mut self, id: ClientId, buffer: &[u8], shared: Option<&Bytes>) -> usize {
        let Parsing { mut spans, mut scratch } = std::mem::take(&mut self.parsing);
        let limits = self.env.settings().request_limits;
        let needs_login = self.guard.users().needs_login || self.clients[id].session.role() == PortRole::Sentinel;
        let requests_before = self.env.stats().requests.get();
        let (mut parsed, mut is_late) = (0, false);
        let mut is_measured = false;
        B::begin_intake(&mut self.clients[id].backend);
        self.begin_ordering(id);
        while parsed < buffer.len() {
            let client = &self.clients[id];
            if client.closing {
                parsed = buffer.len();
                break;
            }
            if client.blocked.is_some() {
                break;
            }
            let lacks_login = needs_login && self.guard.lacks_login(&client.session);
            if !self.backpressure.has_room(client, self.env.now()) || lacks_login && must_read_first(client) {
                self.clients.stall(id, self.env.stats());
                break;
            }
            let rest = &buffer[parsed..];
            let client = &mut self.clients[id];
            client.draining = false;
            let Codec::Resp(parser) = &mut client.codec else {
                match self.handle_translated(id, rest, &mut scratch, &mut spans) {
                    Some(0) => break,
                    Some(length) => parsed += length,
                    None if self.skips_wait(id, rest, &mut spans, &mut scratch) => {
                        keep_turn(&mut self.clients[id], self.env.now())
                    }
                    None => {
                        is_late = true;
                        break;
                    }
                }
                continue;
            };
            let bounds = match lacks_login {
                false => &limits,
                true if client.session.role() == PortRole::Sentinel => &Limits::SENTINEL,
                true => &Limits::BEFORE_LOGIN,
            };
            match parser.parse(rest, bounds, &mut spans, &mut scratch) {
                Ok(Parsed::Request { consumed, form }) => {
                    let bytes = if form == Form::InPlace { &rest[..consumed] } else { &scratch };
                    let begins_pipeline = parsed == 0 && consumed < rest.len() && !is_measured && !lacks_login;
                    if begins_pipeline && self.may_begin_run(id, Args::new(bytes, &spans)) {
                        self.consider_run(id, rest, &mut spans, &mut scratch);
                        is_measured = true;
                        continue;
                    }
                    let large = shared.filter(|_| form == Form::InPlace && consumed > COPY_BYTES_MAX);
                    let large = large.map(|shared| shared.slice(parsed..parsed + consumed));
                    if self.handle_request(id, Args::new(bytes, &spans), large) == Acceptance::Accepted {
                        parsed += consumed;
                    } else if self.skips_wait(id, &rest[consumed..], &mut spans, &mut scratch) {
                        keep_turn(&mut self.clients[id], self.env.now());
                    } else {
                        is_late = true;
                        break;
                    }
                }
                Ok(Parsed::Empty { consumed }) => parsed += consumed,
                Ok(Parsed::Incomplete { bytes_min }) if bytes_min > self.memory.bytes_at(Mark::Message) => {
                    self.skip_request(id)
                }
                Ok(Parsed::Incomplete { bytes_min }) => {
                    client.input_wanted = bytes_min;
                    break;
                }
                Err(error) => {
                    let error = if lacks_login { error.before_login(rest, &limits) } else { error };
                    self.reply_locally(id, |out| error.write(out));
                    self.clients.close_after_replies(id);
                }
            }
        }
        self.parsing = Parsing { spans, scratch };
        if self.has_users()
            && let Some(client) = self.clients.get_mut(id)
        {
            count_for_user(&mut client.session, self.env.stats(), self.env.stats().requests.get() - requests_before);
        }
        if is_late {
            self.note_hold(id);
            keep_turn(&mut self.clients[id], self.env.now());
            self.clients.stall(id, self.env.stats());
        } else if B::RETRIES {
            self.clients[id].stop_waiting();
        }
        self.end_ordering(id, parsed > 0);
        B::end_intake(self, id);
        self.deliver_answers();
        parsed
    }
}
