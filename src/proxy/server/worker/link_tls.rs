//! TLS on a worker's node links, authenticated with the cluster's secret: handshakes, and secret rotation while serving. Links to Redis
//! servers use certificates instead, and never fall back to plaintext.
//!
//! The frontend learns of a link once its handshake is complete. While plaintext links are allowed, the attempt after a failed handshake is
//! plaintext. A link that is plaintext or uses an older secret is kept until a probe shows that its node accepts the current secret. The
//! frontend then drains and replaces it as it does after an address change, which clients do not notice.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::client_tls::Handshakes;
use super::flush::{Sender, is_blocked};
use super::{Mail, Worker};
use crate::net::tls::{LinkKey, TlsSession};
use crate::net::{Moment, Origin};
use crate::protocol::prose::os_reason;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::NodeIndex;
use crate::proxy::server::links::BackendLinks;

/// The interval between reviews of the links. Each review renews at most one.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for each step of a probe.
const PROBE_PATIENCE: Duration = Duration::from_secs(1);

/// A worker's TLS state, apart from that of its sockets.
#[derive(Default)]
pub struct WorkerTls {
    pub(super) handshakes: Handshakes,
    /// Whether the frontend has a catalog, and so knows the cluster's access policy.
    pub(super) knows_catalog: bool,
    /// Nodes whose last handshake did not complete.
    unproven: Vec<NodeIndex>,
    reviewed: Moment,
    pub(super) plain_noted: Moment,
    /// The link that was probed last.
    probed: usize,
}

impl<B: BackendLinks> Worker<B> {
    /// Advances the handshake on a connected socket. Returns whether the link is ready for use.
    pub(super) fn secure_link(&mut self, node: NodeIndex) -> bool {
        match is_blocked(self.link_handshake(node)) {
            Ok(is_blocked) => !is_blocked,
            // The backend logs why a server cannot be used.
            Err(error) if self.links[node.at()].server_tls.is_some() => {
                self.shared.process.keyring.counts().links_failed.fetch_add(1, Ordering::Relaxed);
                self.link_broke(node, &LinkError::Socket(format!("TLS: {}", os_reason(&error))));
                false
            }
            Err(error) => {
                let peer = self.links[node.at()].stream.as_ref().and_then(|stream| stream.peer_addr().ok());
                self.shared.process.keyring.link_handshake_failed(peer, &error);
                self.link_broke(node, &LinkError::Socket(os_reason(&error)));
                false
            }
        }
    }

    fn link_handshake(&mut self, node: NodeIndex) -> io::Result<()> {
        let (link, unproven) = (&mut self.links[node.at()], &mut self.tls.unproven);
        if let (None, Some(target)) = (&link.tls, &link.server_tls) {
            let credentials = self.shared.process.keyring.load();
            let client =
                credentials.servers.get(&target.tls).ok_or_else(|| io::Error::other("its settings have changed"))?;
            link.tls = Some(client.connect(target)?);
        }
        if link.tls.is_none() {
            let (credentials, has_failed) = (self.shared.process.keyring.load(), unproven.contains(&node));
            let origin = link.stream.as_ref().map_or(Origin::Remote, |stream| Origin::of_peer(stream.peer_addr()));
            link.tls = match (credentials.link_key(), credentials.may_open_plain(origin)) {
                (None, false) => return Err(io::Error::other("this proxy has no secret")),
                (Some(key), may_be_plain) if !(may_be_plain && has_failed) => Some(TlsSession::connect(key)?),
                _ => None,
            };
            if !has_failed {
                unproven.push(node);
            }
        }
        if let (Some(session), Some(stream)) = (&mut link.tls, &link.stream) {
            session.handshake(stream)?;
        }
        unproven.retain(|other| *other != node);
        Ok(())
    }

    /// Bytes count as sent once they are encrypted. Until then the frontend may insert a heartbeat ahead of them.
    #[inline(never)]
    pub(super) fn flush_tls_link(&mut self, node: NodeIndex) -> io::Result<()> {
        let link = &mut self.links[node.at()];
        let (Some(session), Some(stream), true) = (&mut link.tls, &link.stream, link.is_open) else { return Ok(()) };
        loop {
            link.blocked = is_blocked(session.send(Sender(stream)))?;
            let output = self.frontend.node_output(node);
            if link.blocked || output.is_empty() {
                return Ok(());
            }
            let was_worn_out = session.is_worn_out();
            let sealed = output.with_slices(|slices| session.seal(slices))?;
            self.frontend.node_sent(node, sealed);
            if session.is_worn_out() && !was_worn_out {
                self.frontend.renew_link(node);
            }
        }
    }

    /// The local file may be less strict than the cluster. Closes the clients that only it admitted, before their requests are forwarded.
    pub(super) fn take_first_catalog(&mut self) {
        if let Some(catalog) = B::catalog(&self.frontend) {
            self.tls.knows_catalog = true;
            self.shared.process.keyring.follow(catalog);
            self.close_clients_below(catalog.access.clients);
        }
    }

    /// Closes the links that the policy no longer admits, and probes one that could use a newer secret.
    pub(super) fn review_links(&mut self) {
        if self.now.since(self.tls.reviewed) < REVIEW_INTERVAL {
            return;
        }
        self.tls.reviewed = self.now;
        let (credentials, count, last) = (self.shared.process.keyring.load(), self.links.len(), self.tls.probed);
        let mut has_probed = false;
        for at in (1..=count).map(|step| (last + step) % count) {
            let (node, link) = (NodeIndex(at as u32), &self.links[at]);
            let Some(stream) = link.stream.as_ref().filter(|_| link.is_open && link.server_tls.is_none()) else {
                continue;
            };
            let proven = link.tls.as_ref().and_then(|session| session.key());
            if !credentials.keeps_own_link(proven) {
                self.link_broke(
                    node,
                    &LinkError::Socket("it did not authenticate with a currently accepted secret".to_owned()),
                );
            } else if let Some(key) = credentials.renewal(proven).filter(|_| !has_probed)
                && let Ok(addr) = stream.peer_addr()
            {
                (has_probed, self.tls.probed) = (true, at);
                self.start_probe(addr, key.clone(), Mail::Renew(node, link.attempt));
            }
        }
    }

    /// If no thread can be spawned, a later review tries again.
    fn start_probe(&self, addr: SocketAddr, key: LinkKey, success: Mail) {
        let (home, keyring) = (self.peers[self.number].clone(), self.shared.process.keyring.clone());
        let ask = move || match probe(addr, &key) {
            Ok(()) => drop(home.send(success)),
            Err(error) => keyring.link_handshake_failed(Some(addr), &error),
        };
        drop(std::thread::Builder::new().name("pontoon-probe".to_owned()).spawn(ask));
    }
}

fn probe(addr: SocketAddr, key: &LinkKey) -> io::Result<()> {
    let socket = TcpStream::connect_timeout(&addr, PROBE_PATIENCE)?;
    socket.set_read_timeout(Some(PROBE_PATIENCE))?;
    let is_late = is_blocked(TlsSession::connect(key)?.handshake(&socket))?;
    if is_late { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
}
