//! Parses client input into requests, and applies backpressure.
//!
//! Requests are parsed in place; only an incomplete request is buffered. When a limit is reached, parsing stops between two requests and
//! the client's socket is no longer read. The event that clears the limit resumes the client.

use std::net::SocketAddr;

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::net::Origin;
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, Form, Limits, Parsed, ProtocolError, Span};
use crate::proxy::clients::{
    Acceptance, Action, Answer, Client, ClientProtocol, Codec, KEPT_BYTES_MAX, Outbox, PortRole, RequestKey, Session,
    count_for_user, room_behind,
};
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, Mark, UsersSource, Window};
use crate::proxy::routing::{keep_turn, measure_for, must_read_first};

/// The parser's scratch buffers, shared by all clients.
#[derive(Debug, Default)]
pub struct Parsing {
    /// The positions of the arguments.
    spans: Vec<Span>,
    /// A request that had to be re-encoded.
    scratch: Vec<u8>,
}

impl<B: BackendFeatures> Frontend<B> {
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
        self.router.core.env.stats().connections_taken.add(1);
        self.router.core.env.stats().connections.set(self.client_count() as u64 + 1);
        let core = &mut self.router.core;
        session.set_default_order(core.env.settings().order.unwrap_or_else(|| self.router.backend.default_order()));
        session.set_stranger(address.is_some_and(|address| Origin::of(address.ip()) == Origin::Remote));
        let client = Client::new(session, self.router.backend.new_client(), core.env.now());

        let window = Window::new(core.env.settings().limits.pipeline_depth_max);
        let id = core.clients.insert(client.connected((address, local_address), Codec::new(protocol), window));
        if protocol == ClientProtocol::Beanstalk {
            self.beanstalk.open(id, &core.env.process().beanstalk);
        }
        id
    }

    /// Handles input from a client. The shell must not read from it again while [`Self::wants_input`] is false.
    pub fn client_data(&mut self, id: ClientId, bytes: &[u8]) {
        self.receive_input(id, bytes);
        self.note_input_of(id, bytes.len());
    }

    #[inline]
    fn receive_input(&mut self, id: ClientId, bytes: &[u8]) {
        let core = &mut self.router.core;
        let Some(client) = core.clients.get_mut(id) else { return };
        core.env.stats().bytes_in.add(bytes.len() as u64);
        if client.closing {
            return;
        }
        if client.blocked.is_some() {
            return core.clients.keep_input(id, bytes);
        }
        if client.input.is_empty() {
            // Pipelined requests that wait for a slot's owner all time out from their arrival, not one after another.
            client.stop_waiting();
            let parsed = self.parse_requests(id, bytes, None);
            return self.router.core.clients.keep_input(id, &bytes[parsed..]);
        }
        client.input.extend_from_slice(bytes);
        self.parse_input_if_due(id);
    }

    /// The buffer into which the rest of a large request can be read directly.
    #[inline]
    pub fn client_room(&mut self, id: ClientId) -> Option<&mut Vec<u8>> {
        let client =
            self.router.core.clients.get_mut(id).filter(|client| !client.closing && client.blocked.is_none())?;
        room_behind(&mut client.input, client.input_wanted)
    }

    /// Reports that `count` bytes were read into the buffer from `client_room`.
    pub fn client_read_on(&mut self, id: ClientId, count: usize) {
        self.router.core.env.stats().bytes_in.add(count as u64);
        self.parse_input_if_due(id);
        self.note_input_of(id, count);
    }

    fn parse_input_if_due(&mut self, id: ClientId) {
        let Some(client) = self.router.core.clients.get_mut(id) else { return };
        if client.reads_ahead() {
            // The pipeline may be too long for its wait by now.
            self.router.core.clients.revisit(id, self.router.core.env.stats());
        } else if client.input.len() >= client.input_wanted {
            self.parse_input(id);
        }
    }

    /// Whether the shell should read a client's socket.
    #[inline]
    pub fn wants_input(&self, id: ClientId) -> bool {
        self.router.core.clients.get(id).is_some_and(Client::wants_input)
    }

    /// Whether a client waits in a blocking command, and is not being closed.
    pub fn is_blocked(&self, id: ClientId) -> bool {
        self.router
            .core
            .clients
            .get(id)
            .is_some_and(|client| (client.blocked.is_some() || client.is_blocked_unrouted) && !client.closing)
    }

    #[inline]
    pub fn client_output(&self, id: ClientId) -> Option<&Outbox> {
        self.router.core.clients.get(id).map(|client| &client.output)
    }

    pub fn client_sent(&mut self, id: ClientId, count: usize) {
        let core = &mut self.router.core;
        let Some(client) = core.clients.get_mut(id) else { return };
        core.env.stats().bytes_out.add(count as u64);
        client.output.advance(count);
        client.progress = core.env.now();
        if client.output.is_empty() && client.is_answered() {
            let buffer = client.output.take_buffer();
            core.clients.recycle(buffer);
        }
        self.router.backend.output_sent(core, id);
        core.consider_resuming(id);
        self.close_if_done(id);
    }

    /// Enforces the `timeout` parameter. Subscribers and clients that wait for a reply are not idle.
    pub(super) fn close_idle_clients(&mut self) {
        let Some(idle_max) = self.router.core.env.server_state().parameters.idle_max() else { return };
        for id in self.router.core.clients.select(|client| client.is_idle(self.router.core.env.now(), idle_max)) {
            let client = &self.router.core.clients[id];
            if !client.session.is_subscriber() && !B::is_subscriber(&client.backend) {
                self.close_client(id);
            }
        }
    }

    pub(super) fn close_if_done(&mut self, id: ClientId) {
        if self.router.core.clients.get(id).is_some_and(|client| client.closing && client.is_done()) {
            self.close_client(id);
        }
    }

    /// Frees a client's state, and tells the shell to close its socket.
    pub fn close_client(&mut self, id: ClientId) {
        let client = self.router.core.clients.reference(id);
        self.forget_client(id);
        self.router.core.actions.push(Action::CloseClient(client));
    }

    /// Closes the clients that other parts of the worker have dismissed.
    pub(super) fn close_dismissed(&mut self) {
        while let Some(id) = self.router.core.clients.next_dismissed() {
            self.close_client(id);
        }
    }

    /// Frees all of a client's state.
    pub fn forget_client(&mut self, id: ClientId) {
        self.router.core.clients.end_waits(id, self.router.core.env.stats());
        self.router.forget_batch(id);
        let core = &mut self.router.core;
        let client = &mut core.clients[id];
        core.guard.forget(client.reference(id));
        core.holds.forget(id);
        self.sentinel.forget(id);
        self.peers.forget(client.reference(id));
        core.transactions.release(client, core.env.stats());
        let input = std::mem::take(&mut client.input);
        let mut next = client.oldest();
        while let Some(request) = next {
            next = self.router.core.requests[request].next.some();
            self.forget_with_parts(request);
        }
        self.router.core.clients.recycle(input);
        self.beanstalk.close(&mut self.router, id);
        self.tasks.close(&mut self.router, id);
        self.router.backend.client_leaves(&mut self.router.core, id);
        self.features.client_leaves(&mut self.router, id);
        self.router.core.clients.remove(id);
        self.router.core.env.stats().connections.set(self.client_count() as u64);
        self.deliver_answers();
    }

    pub(super) fn forget_with_parts(&mut self, key: RequestKey) {
        let core = &mut self.router.core;
        if let Answer::Scatter(scatter) = std::mem::replace(&mut core.requests[key].answer, Answer::Plain) {
            scatter.parts.iter().for_each(|part| self.router.backend.forget_request(core, *part));
        }
        self.router.backend.forget_request(core, key);
    }

    pub(super) fn resume_client(&mut self, id: ClientId) {
        let client = &mut self.router.core.clients[id];
        client.is_blocked_unrouted = false;
        client.draining &= !client.reads_ahead();
        self.parse_input(id);
        if self.router.core.clients.get(id).is_some_and(|client| client.hangup.is_some() || client.order.is_aborted()) {
            self.continue_closing(id);
        } else if self.wants_input(id) || self.is_blocked(id) {
            self.router.core.actions.push(Action::ResumeClient(id));
        }
    }

    /// Parses a client's buffered input.
    fn parse_input(&mut self, id: ClientId) {
        let mut input = std::mem::take(&mut self.router.core.clients[id].input);
        if input.len() <= KEPT_BYTES_MAX {
            let parsed = self.retry_held(id, |it| it.parse_requests(id, &input, None));
            input.drain(..parsed);
            match self.router.core.clients.get_mut(id) {
                Some(client) if !input.is_empty() => client.input = input,
                _ => self.router.core.clients.recycle(input),
            }
            return;
        }
        // Large requests share the input buffer instead of being copied.
        let input = Bytes::from(input);
        let parsed = self.retry_held(id, |it| it.parse_requests(id, &input, Some(&input)));
        let Some(client) = self.router.core.clients.get_mut(id) else { return };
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
        if self.router.core.clients[id].is_skipping() {
            return Some(self.skip_input(id, input));
        }
        let Codec::Memcached(parser) = &mut self.router.core.clients[id].codec else {
            return self.handle_beanstalk(id, input, scratch, spans);
        };
        let mut parser = std::mem::take(parser);
        let length = self.handle_memcached(id, &mut parser, input, scratch, spans);
        self.router.core.clients[id].codec = Codec::Memcached(parser);
        length
    }

    /// Whether a request that was not accepted has to be offered again now. `behind` is the input after it.
    fn retries_at_once(&mut self, id: ClientId, behind: &[u8], spans: &mut Vec<Span>, scratch: &mut Vec<u8>) -> bool {
        if self.router.skips_wait(id, behind, spans, scratch) {
            return true;
        }
        // A script lookup that cannot succeed must not hold up other requests.
        let is_hopeless =
            !self.router.core.clients[id].waits_for_order() && self.scripts.awaits_registry_in_outage(&self.router, id);
        let fails = is_hopeless && !behind.is_empty();
        self.router.core.clients[id].order.yield_to_next(is_hopeless && !fails);
        if fails {
            self.scripts.fail_lookup(&mut self.router.core, id);
        }
        fails
    }

    /// Accepts the requests at the start of `buffer`. Returns the number of bytes consumed.
    fn parse_requests(&mut self, id: ClientId, buffer: &[u8], shared: Option<&Bytes>) -> usize {
        let Parsing { mut spans, mut scratch } = std::mem::take(&mut self.parsing);
        let core = &mut self.router.core;
        let limits = core.env.settings().request_limits;
        let session = &core.clients[id].session;
        let needs_login =
            core.guard.users().needs_login_of(session.is_stranger()) || session.role() == PortRole::Sentinel;
        let requests_before = core.env.stats().requests.get();
        let (mut parsed, mut is_late) = (0, false);
        let mut is_measured = false;
        B::begin_intake(&mut core.clients[id].backend);
        self.router.begin_ordering(id);
        while parsed < buffer.len() {
            let client = &self.router.core.clients[id];
            if client.closing {
                parsed = buffer.len();
                break;
            }
            if client.blocked.is_some() {
                break;
            }
            let lacks_login = needs_login && self.router.core.guard.lacks_login(&client.session);
            if !self.router.core.backpressure.has_room(client, self.router.core.env.now())
                || lacks_login && must_read_first(client)
            {
                self.router.core.clients.stall(id, self.router.core.env.stats());
                break;
            }
            let rest = &buffer[parsed..];
            let client = &mut self.router.core.clients[id];
            client.draining = false;
            let Codec::Resp(parser) = &mut client.codec else {
                match self.handle_translated(id, rest, &mut scratch, &mut spans) {
                    Some(0) => break,
                    Some(length) => parsed += length,
                    None if self.retries_at_once(id, rest, &mut spans, &mut scratch) => {
                        keep_turn(&mut self.router.core.clients[id], self.router.core.env.now())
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
                    if begins_pipeline && let Some(measure) = measure_for(&self.router, id, Args::new(bytes, &spans)) {
                        measure(&mut self.router, id, rest, &mut spans, &mut scratch);
                        is_measured = true;
                        continue;
                    }
                    let large = shared.filter(|_| form == Form::InPlace && consumed > COPY_BYTES_MAX);
                    let large = large.map(|shared| shared.slice(parsed..parsed + consumed));
                    if self.handle_request(id, Args::new(bytes, &spans), large) == Acceptance::Accepted {
                        parsed += consumed;
                    } else if self.retries_at_once(id, &rest[consumed..], &mut spans, &mut scratch) {
                        keep_turn(&mut self.router.core.clients[id], self.router.core.env.now());
                    } else {
                        is_late = true;
                        break;
                    }
                }
                Ok(Parsed::Empty { consumed }) => parsed += consumed,
                Ok(Parsed::Incomplete { bytes_min }) if bytes_min > self.router.core.memory.bytes_at(Mark::Message) => {
                    self.skip_request(id)
                }
                Ok(Parsed::Incomplete { bytes_min }) => {
                    client.input_wanted = bytes_min;
                    break;
                }
                Err(error) => {
                    let reported = if lacks_login { error.before_login(rest, &limits) } else { error };
                    self.refuse_malformed(id, reported, reported != error);
                }
            }
        }
        self.parsing = Parsing { spans, scratch };
        let core = &mut self.router.core;
        if core.guard.has_users()
            && let Some(client) = core.clients.get_mut(id)
        {
            count_for_user(&mut client.session, core.env.stats(), core.env.stats().requests.get() - requests_before);
        }
        if is_late {
            core.note_hold(id);
            keep_turn(&mut core.clients[id], core.env.now());
            core.clients.stall(id, core.env.stats());
        } else if B::RETRIES {
            core.clients[id].stop_waiting();
        }
        self.router.end_ordering(id, parsed);
        self.router.backend.end_intake(&mut self.router.core, id);
        self.deliver_answers();
        parsed
    }

    /// Reports a protocol error, and closes the connection. `needs_login` says that the request would be valid after a login.
    #[cold]
    fn refuse_malformed(&mut self, id: ClientId, error: ProtocolError, needs_login: bool) {
        let core = &self.router.core;
        if needs_login && core.guard.is_denied(&core.clients[id].session) {
            core.record_stranger(id, b"");
            self.router.fail_locally(id, errors::DENIED);
        } else {
            self.router.reply_locally(id, |out| error.write(out));
        }
        self.router.core.clients.close_after_replies(id);
    }

    /// Resumes a client's input by calling `take`, which returns the bytes consumed. The first request may be one that was held.
    fn retry_held(&mut self, id: ClientId, take: impl FnOnce(&mut Self) -> usize) -> usize {
        let Some(hold) = self.router.core.holds.begin_retry(
            id,
            self.router.core.env.now(),
            self.router.core.env.slow_from(),
            &mut self.sampler,
        ) else {
            return take(self);
        };
        let parsed = take(self);
        self.router.core.holds.end_retry(id, hold, parsed > 0);
        parsed
    }

    /// Called after a client's TLS handshake, before any of its input. `common_name` returns the name in its verified certificate.
    pub fn client_certified(
        &mut self,
        id: ClientId,
        has_certificate: bool,
        common_name: impl FnOnce() -> Option<String>,
    ) {
        let Some(client) = self.router.core.clients.get_mut(id) else { return };
        if has_certificate {
            client.session.set_stranger(false);
        }
        if client.session.role() == PortRole::Sentinel
            || !self.router.core.env.server_state().parameters.logs_in_by_certificate()
        {
            return;
        }
        let Some(name) = common_name() else { return };
        if matches!(self.router.core.guard.users().source, UsersSource::Awaited { .. }) {
            client.session.labels_mut().certified_name = Some(name);
        } else {
            self.router.log_in_by_certificate(id, &name);
        }
    }
}
