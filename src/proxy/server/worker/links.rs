//! Opens, reads and closes the sockets to nodes, as the frontend requests.

use std::io::{Error, ErrorKind, Result};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, TcpKeepalive, Type};

use super::inflow::{Inflow, Inflowing};
use super::lookups::{self, WantedName};
use super::{Mail, Socket, Worker};
use crate::cluster::client::operator::{Operator, Target};
use crate::net::readiness::Ready;
use crate::net::resolver::Resolved;
use crate::net::tls::TlsSession;
use crate::net::{Moment, connect};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::prose::os_reason;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::NodeIndex;
use crate::proxy::server::links::BackendLinks;
use crate::topology::ClusterId;
use crate::topology::config::TlsTarget;

/// The maximum number of reads per node and turn, so that one node cannot stall the others.
const READS_PER_TURN_MAX: u32 = 16;

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEPALIVE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A connection is closed if its peer acknowledges nothing for this long.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct LinkSocket {
    /// The connection, once established.
    pub(super) stream: Option<TcpStream>,
    /// Its TLS session, from the start of the handshake.
    pub(super) tls: Option<Box<TlsSession>>,
    /// Set for a Redis server that is reached with TLS.
    pub(super) server_tls: Option<Box<TlsTarget>>,
    /// Whether the frontend was told that it is connected.
    pub(super) is_open: bool,
    pub(super) attempt: u64,
    /// Connects in progress. Each address is tried in parallel with earlier ones that have not responded (Happy Eyeballs).
    tries: Vec<TcpStream>,
    /// When the last of them started.
    tried: Moment,
    /// Which of the resolved addresses is tried first.
    turn: usize,
    /// Addresses that were not tried yet, the next one last.
    untried: Vec<SocketAddr>,
    inflow: Inflow,
    /// Whether its send buffer is full.
    pub(super) blocked: bool,
}

impl LinkSocket {
    /// Keeps the first connection that is established. Returns whether there is one.
    ///
    /// # Errors
    /// One of the connects failed.
    fn first_connected(&mut self) -> Result<bool> {
        for at in 0..self.tries.len() {
            match connected(&self.tries[at]) {
                Ok(false) => {}
                Ok(true) => {
                    self.stream = Some(self.tries.swap_remove(at));
                    (self.tries, self.untried) = (Vec::new(), Vec::new());
                    return Ok(true);
                }
                Err(error) => {
                    self.tries.swap_remove(at);
                    return Err(error);
                }
            }
        }
        Ok(self.stream.is_some())
    }
}

impl<B: BackendLinks> Worker<B> {
    /// Starts connecting. An immediate failure is reported later, by [`Self::report_failed_links`].
    pub(super) fn connect(&mut self, node: NodeIndex, addr: String, turn: usize, server_tls: Option<Box<TlsTarget>>) {
        if self.links.len() <= node.at() {
            self.links.resize_with(node.at() + 1, LinkSocket::default);
        }
        let attempt = self.next_attempt;
        self.next_attempt += 1;
        self.links[node.at()] = LinkSocket { attempt, turn, server_tls, ..LinkSocket::default() };
        if let Ok(addr) = addr.parse() {
            return self.resolved(node, attempt, Ok(vec![addr]));
        }
        self.names.want(WantedName { node, attempt, name: addr, since: self.now });
        self.look_up_names();
    }

    /// Starts as many pending DNS lookups as the limits allow.
    pub(super) fn look_up_names(&mut self) {
        while let Some(name) = self.names.next(self.now) {
            if let Err(error) = lookups::look_up(name.clone(), self.peers[self.number].clone()) {
                self.answer_names(&name, Err(error));
            }
        }
    }

    pub(super) fn looked_up(&mut self, name: &str, found: Result<Vec<SocketAddr>>) {
        self.answer_names(name, found);
        self.look_up_names();
        self.report_failed_links();
    }

    fn answer_names(&mut self, name: &str, found: Result<Vec<SocketAddr>>) {
        let (waiting, found) = self.names.ended(name, found);
        for WantedName { node, attempt, .. } in waiting {
            match &found {
                Ok(found) => self.use_addresses(node, attempt, found.clone()),
                Err(error) => self.resolved(node, attempt, Err(Error::new(error.kind(), error.to_string()))),
            }
        }
    }

    fn use_addresses(&mut self, node: NodeIndex, attempt: u64, found: Resolved) {
        if found.is_stale && self.links[node.at()].attempt == attempt {
            B::address_is_stale(&mut self.frontend, node);
        }
        self.resolved(node, attempt, Ok(found.addrs));
    }

    /// Falls back to cached addresses for lookups that are slow.
    pub(super) fn use_last_answers(&mut self) {
        for (WantedName { node, attempt, .. }, found) in self.names.late(self.now) {
            self.use_addresses(node, attempt, found);
        }
    }

    /// Probes whether a node is at an address, on a separate thread. If the probe fails, the frontend requests it again.
    pub(super) fn probe_address(&self, node: NodeIndex, target: Target, cluster: Option<ClusterId>) {
        let home = self.peers[self.number].clone();
        let keyring = self.shared.process.keyring.clone();
        let ask = move || {
            let operator = Operator { cluster, keyring, ..Operator::new("proxy") };
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
            let answer = runtime.block_on(operator.ask(&target, &ControlRequest::Identify));
            if let Ok(ControlReply::Identity(welcome)) = answer
                && target.incarnation.is_none_or(|known| known == welcome.incarnation)
            {
                home.send(Mail::Answers(node, target.addr));
            }
        };
        drop(std::thread::Builder::new().name("pontoon-sounds".to_owned()).spawn(ask));
    }

    /// Closes a connection, or aborts connecting.
    pub(super) fn disconnect(&mut self, node: NodeIndex) {
        self.names.forget(node);
        if let Some(link) = self.links.get_mut(node.at()) {
            *link = LinkSocket { attempt: u64::MAX, ..LinkSocket::default() };
        }
    }

    /// Continues a connection attempt with the resolved addresses.
    pub(super) fn resolved(&mut self, node: NodeIndex, attempt: u64, found: Result<Vec<SocketAddr>>) {
        let link = &mut self.links[node.at()];
        if link.attempt != attempt {
            return;
        }
        match found {
            Ok(mut addrs) => {
                let first = link.turn % addrs.len().max(1);
                addrs.rotate_left(first);
                addrs.reverse();
                link.untried = addrs;
                self.try_next(node, Error::new(ErrorKind::NotFound, "the name leads nowhere"));
            }
            Err(error) => self.failed_links.push((node, attempt, LinkError::Socket(os_reason(&error)))),
        }
    }

    /// Tries the remaining addresses. `failed` is the error from the previous one.
    fn try_next(&mut self, node: NodeIndex, mut failed: Error) {
        let link = &mut self.links[node.at()];
        link.tried = self.now;
        while let Some(addr) = link.untried.pop() {
            let begun = begin(addr).and_then(|stream| {
                self.readiness.watch(&stream, Socket::Link(node).token())?;
                Ok(stream)
            });
            match begun {
                Ok(stream) => return link.tries.push(stream),
                Err(error) => failed = error,
            }
        }
        if link.tries.is_empty() {
            self.failed_links.push((node, link.attempt, LinkError::Socket(os_reason(&failed))));
        }
    }

    /// Starts on the next address for connects whose latest address has not responded.
    pub(super) fn pass_over_silent(&mut self) {
        for at in 0..self.links.len() {
            let link = &self.links[at];
            if !link.untried.is_empty() && self.now.since(link.tried) >= connect::HEAD_START {
                self.try_next(NodeIndex(at as u32), ErrorKind::TimedOut.into());
            }
        }
        self.report_failed_links();
    }

    /// Reports immediate connection failures to the frontend. This is deferred because they occur within a batch of actions, which the
    /// frontend's reaction must not interleave with. A later action in the batch may have superseded the attempt.
    pub(super) fn report_failed_links(&mut self) {
        for (node, attempt, reason) in std::mem::take(&mut self.failed_links) {
            if self.links[node.at()].attempt == attempt {
                self.link_broke(node, &reason);
            }
        }
    }

    pub(super) fn link_ready(&mut self, node: NodeIndex, ready: Ready) {
        let Some(link) = self.links.get_mut(node.at()) else { return };
        if !link.is_open {
            match link.first_connected() {
                Ok(true) if self.secure_link(node) => {
                    self.links[node.at()].is_open = true;
                    self.frontend.node_connected(node);
                }
                Ok(_) => return,
                Err(error) => {
                    self.try_next(node, error);
                    return self.report_failed_links();
                }
            }
        }
        let link = &mut self.links[node.at()];
        if ready.writable && link.blocked {
            link.blocked = false;
            self.unblocked.nodes.push(node);
        }
        if ready.readable {
            link.inflow.told(ready);
            self.read_link(node);
        }
    }

    pub(super) fn read_link(&mut self, node: NodeIndex) {
        for _ in 0..READS_PER_TURN_MAX {
            let link = &mut self.links[node.at()];
            let Some(stream) = link.stream.as_ref().filter(|_| link.inflow.is_readable()) else { return };
            let found = match &mut link.tls {
                None => link.inflow.read_to(stream, B::room(&mut self.frontend, node), &mut self.scratch),
                Some(session) => link.inflow.read_tls(stream, session, &mut self.scratch),
            };
            match found {
                Inflowing::Bytes(count) => B::received(&mut self.frontend, node, &self.scratch[..count]),
                Inflowing::More(_) => B::received_in_room(&mut self.frontend, node),
                Inflowing::Nothing => {}
                Inflowing::End => return self.link_broke(node, &LinkError::Socket("closed by the node".to_owned())),
                Inflowing::Broken(error) => return self.link_broke(node, &LinkError::Socket(os_reason(&error))),
            }
            if !self.tls.knows_catalog {
                self.take_first_catalog();
            }
        }
        if self.links[node.at()].inflow.is_readable() {
            self.again.push(Socket::Link(node));
        }
    }

    pub(super) fn link_broke(&mut self, node: NodeIndex, reason: &LinkError) {
        self.disconnect(node);
        self.frontend.node_lost(node, reason);
    }
}

/// Starts a non-blocking connect. The socket becomes writable when that succeeds or fails.
fn begin(addr: SocketAddr) -> Result<TcpStream> {
    let socket = socket2::Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    match socket.connect(&addr.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket.into()),
    }
}

/// Enables dead peer detection, which also works on connections that are idle for days.
fn watch_over(stream: &TcpStream) -> Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE_INTERVAL))?;
    crate::net::descriptors::limit_silence(stream, UNACKNOWLEDGED_MAX)
}

/// Whether a connection is established, as opposed to still connecting.
fn connected(stream: &TcpStream) -> Result<bool> {
    if let Some(error) = stream.take_error()? {
        return Err(error);
    }
    match stream.peer_addr() {
        Ok(_) => watch_over(stream).map(|()| true),
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}
