//! Accepts, reads and closes client sockets.
//!
//! All clients are read into one shared buffer, so an idle client without TLS costs only a file descriptor and a few flags.

use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use super::client_tls::Transport;
use super::inflow::{Inflow, Inflowing};
use super::listener::UNIX_ADDRESS;
use super::{Port, Socket, Worker};
use crate::net::descriptors;
use crate::net::readiness::Ready;
use crate::protocol::errors;
use crate::proxy::clients::{PortRole, Session};
use crate::proxy::process::{ClientId, ClientRef, Scarcity};
use crate::proxy::server::links::BackendLinks;
use crate::topology::config::ClientPolicy;

/// How long no connection is accepted after the process ran out of file descriptors.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);
/// The time between two rounds of closing clients for their memory.
const RELIEF_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of accepts per turn, so that a burst of new connections cannot stall existing ones.
const ACCEPTED_PER_TURN_MAX: u32 = 64;
/// The maximum number of reads per client and turn, so that a fast sender cannot stall the others.
pub(super) const READS_PER_TURN_MAX: u32 = 4;

pub struct ClientSocket {
    pub(super) serial: u64,
    pub(super) stream: TcpStream,
    /// `None` for a Unix socket.
    pub(super) from: Option<IpAddr>,
    pub(super) inflow: Inflow,
    pub(super) transport: Transport,
    /// The strictest policy that it is known to satisfy, once its transport is known.
    pub(super) policy: ClientPolicy,
    /// Whether its send buffer is full.
    pub(super) blocked: bool,
}

impl<B: BackendLinks> Worker<B> {
    pub(super) fn accept(&mut self, index: usize) {
        for _ in 0..ACCEPTED_PER_TURN_MAX {
            let Some(listener) = self.listeners.get(index) else { return };
            let port = listener.kind();
            match listener.accept() {
                Ok((stream, address)) => {
                    self.end_exhaustion();
                    self.take_client(stream, address, port);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    // The connections that waited for a descriptor are gone.
                    self.end_exhaustion();
                    return;
                }
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
                    ) =>
                {
                    self.lingering.clear();
                    if self.exhausted_until.replace(self.now + EXHAUSTED_PAUSE).is_none() {
                        tracing::error!(%error, "no more connections can be accepted for now");
                    }
                    return;
                }
                // The client was gone before it was accepted.
                Err(error) => tracing::debug!(%error, "a connection was not accepted"),
            }
        }
        self.again.push(Socket::Listener(index));
    }

    /// Retries all ports, because connections pending on the others will get no new event.
    fn end_exhaustion(&mut self) {
        if self.exhausted_until.take().is_some() {
            self.again.extend((0..self.listeners.len()).map(Socket::Listener));
        }
    }

    /// Retries accepting after descriptors ran out, because no event signals that some are free again.
    pub(super) fn accept_after_exhaustion(&mut self) {
        if self.exhausted_until.is_some_and(|until| self.now >= until) {
            self.accept(0);
        }
    }

    /// The client of a Unix socket has no address.
    fn take_client(&mut self, stream: TcpStream, address: Option<SocketAddr>, (port, role): (Port, PortRole)) {
        let set_up = || {
            stream.set_nonblocking(true)?;
            if address.is_none() {
                return Ok(());
            }
            stream.set_nodelay(true)?;
            descriptors::limit_unsent(&stream);
            descriptors::keep_alive(&stream, self.shared.server_state.parameters.keepalive())
        };
        if let Err(error) = set_up() {
            return tracing::debug!(%error, "a connection failed while being accepted");
        }
        let clients_max =
            self.shared.server_state.parameters.clients_max().min(self.shared.process.constant.clients_max);
        let is_short = self.shared.process.client_memory.gauge().refresh(self.now) > Scarcity::Ample;
        if self.shared.process.clients() >= clients_max || is_short {
            self.stats.connections_rejected.add(1);
            let reply = port.refusal(errors::TOO_MANY_CLIENTS);
            // The send buffer is empty, so this succeeds unless the connection is broken.
            let _ = crate::net::readiness::send(&stream, &reply);
            return self.linger(stream);
        }
        let serial = self.shared.process.next_client_id(self.number);
        let local = if address.is_some() { stream.local_addr().ok() } else { Some(UNIX_ADDRESS) };
        let session = Session::new(serial, port.read_level(self.reads), self.now).on_port(role);
        let id = self.frontend.client_opened_with(port, session, address.or(Some(UNIX_ADDRESS)), local);
        if self.clients.len() <= id.index() {
            self.clients.resize_with(id.index() + 1, || None);
        }
        // The previous client with this ID may not have been closed yet.
        if let Some(before) = self.clients[id.index()].take() {
            self.close_socket(before);
        }
        // Registering also reports any input that has already arrived.
        if let Err(error) = self.readiness.watch(&stream, Socket::Client(id).token()) {
            tracing::error!(%error, "cannot register a connection for polling");
            return self.frontend.client_broke(id);
        }
        // A Unix socket is never encrypted: its file's permissions take the place of the policy.
        let transport = if address.is_some() { Transport::Unknown } else { Transport::Plain };
        let (inflow, policy, from) = (Inflow::default(), ClientPolicy::Any, address.map(|address| address.ip()));
        self.clients[id.index()] =
            Some(ClientSocket { serial, stream, from, inflow, transport, policy, blocked: false });
        self.expect_handshake(ClientRef { id, serial });
    }

    /// Whether no client may be read until some have been closed.
    #[inline]
    pub(super) fn is_memory_critical(&self) -> bool {
        let gauge = self.shared.process.client_memory.gauge();
        gauge.scarcity() == Scarcity::Critical && gauge.refresh(self.now) == Scarcity::Critical
    }

    /// Closes some clients if memory is critical, and if the last ones have had the time to free theirs.
    #[inline]
    pub(super) fn relieve_memory(&mut self) {
        if self.is_memory_critical() && self.now.since(self.relieved_at) >= RELIEF_INTERVAL {
            self.relieved_at = self.now;
            self.frontend.close_for_memory();
        }
    }

    /// Closes the socket of a client that the frontend has dropped, unless its ID has been reused.
    pub(super) fn close_client(&mut self, ClientRef { id, serial }: ClientRef) {
        if let Some(socket) = self.clients[id.index()].take_if(|socket| socket.serial == serial) {
            self.close_socket(socket);
        }
    }

    fn close_socket(&mut self, socket: ClientSocket) {
        if let Some(drain) = &mut self.drain {
            return drain.linger(socket, self.now);
        }
        if socket.blocked && self.shared.process.client_memory.gauge().scarcity() == Scarcity::Critical {
            return descriptors::discard_output_at_close(&socket.stream);
        }
        if !socket.inflow.is_exhausted()
            && let Ok(stream) = socket.stream.try_clone()
        {
            self.readiness.unwatch(&socket.stream);
            // This sends the `close_notify` of TLS.
            drop(socket);
            self.linger(stream);
        }
    }

    /// Closes a client that was sent an error directly, outside the reply order.
    pub(super) fn turn_away(&mut self, id: ClientId) {
        self.frontend.client_broke(id);
        if let Some(socket) = self.clients[id.index()].take() {
            self.close_socket(socket);
        }
    }

    /// Closes a socket once its last reply is safe, unless descriptors are scarce.
    fn linger(&mut self, mut stream: TcpStream) {
        if descriptors::limit().is_some_and(|most| descriptors::is_among_last(&stream, most)) {
            // Without unread input the close is orderly.
            return drop(stream.read(&mut self.scratch));
        }
        let watch = |stream: &TcpStream, number| self.readiness.watch(stream, Socket::Lingering(number).token());
        self.lingering.add(stream, self.now, watch);
    }

    pub(super) fn read_lingering(&mut self, number: u32) {
        if self.lingering.discard_input(number, self.now, &mut self.scratch) {
            self.again.push(Socket::Lingering(number));
        }
    }

    #[inline]
    pub(super) fn client_ready(&mut self, id: ClientId, ready: Ready) {
        // A stale event for a closed socket may reach the next one with the same ID. The read then finds nothing.
        let Some(socket) = self.clients.get_mut(id.index()).and_then(Option::as_mut) else { return };
        if ready.writable && socket.blocked {
            socket.blocked = false;
            self.unblocked.clients.push(id);
        }
        if ready.readable {
            socket.inflow.told(ready);
            self.read_client(id);
        }
    }

    #[inline]
    pub(super) fn read_client(&mut self, id: ClientId) {
        if self.is_memory_critical() {
            return self.again.push(Socket::Client(id));
        }
        for _ in 0..READS_PER_TURN_MAX {
            let Some(socket) = self.clients.get_mut(id.index()).and_then(Option::as_mut) else { return };
            if !socket.inflow.is_readable() {
                return;
            }
            if !self.frontend.wants_input(id) {
                // A blocked client that has closed must not be served, however much input it left behind.
                if socket.inflow.has_ended() && self.frontend.is_blocked(id) {
                    self.frontend.client_ended(id);
                }
                return;
            }
            if !matches!(socket.transport, Transport::Plain) {
                return self.read_tls_client(id);
            }
            match socket.inflow.read_to(&socket.stream, self.frontend.client_room(id), &mut self.scratch) {
                Inflowing::Bytes(count) => {
                    self.client_reads += 1;
                    self.frontend.client_data(id, &self.scratch[..count]);
                }
                Inflowing::More(count) => {
                    self.client_reads += 1;
                    self.frontend.client_read_on(id, count);
                }
                Inflowing::Nothing => return,
                Inflowing::End => return self.frontend.client_ended(id),
                Inflowing::Broken(_) => return self.client_broke(id),
            }
        }
        if self.clients[id.index()].as_ref().is_some_and(|socket| socket.inflow.is_readable()) {
            self.again.push(Socket::Client(id));
        }
    }

    pub(super) fn client_broke(&mut self, id: ClientId) {
        self.frontend.client_broke(id);
        self.clients[id.index()] = None;
    }
}
