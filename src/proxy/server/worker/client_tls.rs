//! TLS for clients: detection from the first byte, handshakes, and encrypted reads and writes.
//!
//! Handshakes are queued, and each turn runs only a few, so that a burst of new connections cannot stall existing ones.
//! Invariant: the frontend gets no bytes from a client until the client has satisfied `[access]`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::Duration;

use super::clients::{ClientSocket, READS_PER_TURN_MAX};
use super::flush::{Sender, is_blocked};
use super::inflow::Inflowing;
use super::{Socket, Worker};
use crate::net::Moment;
use crate::net::readiness::send;
use crate::net::tls::{FIRST_BYTE, FIRST_READ_BYTES, HANDSHAKE_MAX, REFUSAL, TlsSession};
use crate::protocol::errors;
use crate::proxy::process::{ClientId, ClientRef};
use crate::proxy::server::links::BackendLinks;
use crate::topology::config::ClientPolicy;

/// How often the connected plaintext clients are recorded.
const NOTE_INTERVAL: Duration = Duration::from_secs(50);
const HANDSHAKES_PER_TURN_MAX: usize = 8;

pub enum Transport {
    Plain,
    /// Unknown until the first byte arrives.
    Unknown,
    /// A TLS handshake in progress, and whether it is queued.
    Handshake(Box<TlsSession>, bool),
    Tls(Box<TlsSession>),
}

/// The pending handshakes of a worker's clients.
#[derive(Default)]
pub struct Handshakes {
    /// The handshakes that can make progress.
    queue: VecDeque<ClientRef>,
    /// Their deadlines, in order.
    deadlines: VecDeque<(Moment, ClientRef)>,
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        if let Transport::Tls(session) = &mut self.transport {
            session.close(Sender(&self.stream));
        }
    }
}

impl<B: BackendLinks> Worker<B> {
    /// Sets a new client's handshake deadline, unless plaintext is allowed. A plaintext client may stay silent indefinitely.
    pub(super) fn expect_handshake(&mut self, client: ClientRef) {
        if self.shared.process.keyring.load().access.clients != ClientPolicy::Any {
            self.tls.handshakes.deadlines.push_back((self.now + HANDSHAKE_MAX, client));
        }
    }

    #[inline(never)]
    pub(super) fn read_tls_client(&mut self, id: ClientId) {
        for _ in 0..READS_PER_TURN_MAX {
            let Some(socket) = &mut self.clients[id.index()] else { return };
            if !socket.inflow.is_readable() || !self.frontend.wants_input(id) {
                return self.read_client(id);
            }
            let found = match &mut socket.transport {
                Transport::Plain => return self.read_client(id),
                Transport::Unknown => {
                    socket.inflow.read_to(&socket.stream, None, &mut self.scratch[..FIRST_READ_BYTES])
                }
                Transport::Handshake(..) => return self.queue_handshake(id),
                Transport::Tls(session) => socket.inflow.read_tls(&socket.stream, session, &mut self.scratch),
            };
            match found {
                Inflowing::Bytes(count) | Inflowing::More(count) => {
                    if matches!(socket.transport, Transport::Unknown) && !self.admit_plain(id, count) {
                        return;
                    }
                    self.client_reads += 1;
                    self.frontend.client_data(id, &self.scratch[..count]);
                }
                Inflowing::Nothing => {}
                Inflowing::End => return self.frontend.client_ended(id),
                Inflowing::Broken(_) => return self.client_broke(id),
            }
        }
        self.again.push(Socket::Client(id));
    }

    /// Inspects a client's first bytes. Returns whether they are plaintext requests. If not, starts a handshake or rejects the client.
    fn admit_plain(&mut self, id: ClientId, count: usize) -> bool {
        let Some(socket) = &mut self.clients[id.index()] else { return false };
        let credentials = self.shared.process.keyring.load();
        socket.policy = credentials.access.clients;
        if self.scratch[0] == FIRST_BYTE {
            match TlsSession::accept(&credentials, &self.scratch[..count]) {
                Ok(session) => {
                    (socket.transport, socket.policy) =
                        (Transport::Handshake(session, false), socket.policy.max(ClientPolicy::Tls));
                    self.tls
                        .handshakes
                        .deadlines
                        .push_back((self.now + HANDSHAKE_MAX, ClientRef { id, serial: socket.serial }));
                    self.queue_handshake(id);
                }
                Err(error) => {
                    let _ = send(&socket.stream, &REFUSAL);
                    self.fail_handshake(id, &error);
                }
            }
        } else if socket.policy == ClientPolicy::Any {
            socket.transport = Transport::Plain;
            if credentials.certificate.is_some() {
                self.shared.process.without_tls.note(socket.from, self.now);
            }
            return true;
        } else {
            let reply = self.frontend.core().clients[id].protocol().refusal(errors::TLS_REQUIRED);
            self.shared.process.keyring.plain_refused(socket.stream.peer_addr().ok());
            // The send buffer is empty, so this succeeds unless the connection is broken.
            let _ = send(&socket.stream, &reply);
            self.turn_away(id);
        }
        false
    }

    fn queue_handshake(&mut self, id: ClientId) {
        if let Some(ClientSocket { serial, transport: Transport::Handshake(_, is_queued @ false), .. }) =
            &mut self.clients[id.index()]
        {
            *is_queued = true;
            self.tls.handshakes.queue.push_back(ClientRef { id, serial: *serial });
            self.again.push(Socket::Handshakes);
        }
    }

    /// Advances the next queued handshakes.
    pub(super) fn continue_handshakes(&mut self) {
        for _ in 0..HANDSHAKES_PER_TURN_MAX {
            let Some(ClientRef { id, serial }) = self.tls.handshakes.queue.pop_front() else { return };
            let Some(socket) = self.clients[id.index()].as_mut().filter(|socket| socket.serial == serial) else {
                continue;
            };
            let Transport::Handshake(mut session, _) = std::mem::replace(&mut socket.transport, Transport::Unknown)
            else {
                unreachable!("only handshakes are queued, each once");
            };
            match is_blocked(session.handshake(&socket.stream)) {
                Ok(true) => {
                    (socket.blocked, socket.transport) = (session.has_output(), Transport::Handshake(session, false))
                }
                Ok(false) => {
                    self.frontend.client_certified(id, session.has_peer_certificate(), || session.peer_common_name());
                    (socket.blocked, socket.transport) = (false, Transport::Tls(session));
                    self.shared.process.keyring.handshake_done();
                    // Its first requests may have come with the end of the handshake.
                    socket.inflow.look_again();
                    self.read_tls_client(id);
                }
                Err(error) => self.fail_handshake(id, &error),
            }
        }
        self.again.push(Socket::Handshakes);
    }

    pub(super) fn end_late_handshakes(&mut self) {
        while let Some(&(_, ClientRef { id, serial })) =
            self.tls.handshakes.deadlines.front().filter(|(at, ..)| *at <= self.now)
        {
            self.tls.handshakes.deadlines.pop_front();
            let socket = self.clients[id.index()].as_ref().filter(|socket| socket.serial == serial);
            if socket.is_some_and(|socket| matches!(socket.transport, Transport::Unknown | Transport::Handshake(..))) {
                self.fail_handshake(id, &ErrorKind::TimedOut.into());
            }
        }
    }

    /// Records the plaintext clients that are still connected. A pool connects once, and would be locked out only when it reconnects.
    pub(super) fn note_plain_clients(&mut self) {
        if self.now.since(self.tls.plain_noted) < NOTE_INTERVAL {
            return;
        }
        self.tls.plain_noted = self.now;
        if self.shared.process.keyring.load().certificate.is_some() {
            let plain = self.clients.iter().flatten().filter(|socket| matches!(socket.transport, Transport::Plain));
            self.shared.process.without_tls.note(plain.filter_map(|socket| socket.from), self.now);
        }
    }

    fn fail_handshake(&mut self, id: ClientId, error: &io::Error) {
        let peer = self.clients[id.index()].as_ref().and_then(|socket| socket.stream.peer_addr().ok());
        self.shared.process.keyring.handshake_failed(peer, error);
        self.turn_away(id);
    }

    /// Closes the TCP clients that were admitted under a weaker policy than this.
    pub(super) fn close_clients_below(&mut self, policy: ClientPolicy) {
        for index in 0..self.clients.len() {
            let is_below = |socket: &ClientSocket| {
                socket.from.is_some() && !matches!(socket.transport, Transport::Unknown) && socket.policy < policy
            };
            if self.clients[index].as_ref().is_some_and(is_below) {
                // Unlike those of a client that has left, its waiting requests must not run.
                self.frontend.forget_client(ClientId(index as u32));
                self.clients[index] = None;
            }
        }
    }

    #[inline(never)]
    pub(super) fn flush_tls_client(&mut self, id: ClientId) -> io::Result<()> {
        let Some(ClientSocket { transport: Transport::Tls(session), stream, blocked, inflow, .. }) =
            &mut self.clients[id.index()]
        else {
            // A handshake may have been waiting for the socket to become writable.
            self.queue_handshake(id);
            self.frontend.client_sent(id, 0);
            return Ok(());
        };
        let was_worn_out = session.is_worn_out();
        while let Some(output) = self.frontend.client_output(id).filter(|_| !*blocked) {
            let waiting = output.waiting_bytes();
            match output.with_slices(|slices| session.write(Sender(stream), slices)) {
                Ok(sent) => {
                    self.frontend.client_sent(id, sent);
                    if sent == waiting {
                        break;
                    }
                }
                Err(error) => *blocked = is_blocked(Err(error))?,
            }
        }
        // Its next read ends its input, and a subscriber may never send anything.
        if session.is_worn_out() && !was_worn_out {
            inflow.look_again();
            self.again.push(Socket::Client(id));
        }
        Ok(())
    }
}
