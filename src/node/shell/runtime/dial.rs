//! Connects to other nodes, at the address that the cluster has accepted, or else at the one in this node's `shards.toml`.
//!
//! So nodes that all restarted at new addresses find each other through their files, and can then accept the new file. An address is never
//! learned from an inbound connection, because any caller could then divert another node's traffic. The responder's cluster, name and
//! incarnation must match the target, or the attempt fails.

use std::io;
use std::sync::Arc;

use super::{Node, SharedNode, handshake};
use crate::cluster::client::dial;
use crate::cluster::client::operator::{Operator, Target, either};
use crate::net::tls::{Keyring, LinkKey, Stream};
use crate::protocol::internal::control::{Hello, PeerRole, Welcome};
use crate::protocol::reports::tls::TlsReport;
use crate::topology::{Catalog, NodeName, Release};

/// A connection to a node whose identity has been checked.
pub struct Reached {
    pub stream: Arc<Stream>,
    pub welcome: Welcome,
    /// What it sent after that.
    pub rest: Vec<u8>,
    /// The address that it answered at.
    pub addr: String,
}

impl Node {
    /// All nodes that this one knows of.
    pub fn targets(&self) -> Vec<Target> {
        let file = self.file();
        self.supervisor.catalog().map_or_else(|| Target::of_config(&file), |catalog| Target::of_both(catalog, &file))
    }

    /// One node of the catalog.
    pub fn target(&self, name: &NodeName) -> Option<Target> {
        Target::of_node(self.supervisor.catalog()?, &self.file(), name)
    }

    /// Logs an error, once, if the accepted address of this node differs from its listen address. The node may have been partitioned when
    /// its address changed. Nothing is logged if its own file is newer, because the cluster is about to accept that.
    pub fn check_address(&mut self, catalog: &Catalog) {
        let accepted = catalog.addr(&self.name).filter(|_| self.file().version <= catalog.version);
        if let (Some(accepted), Some(listens)) = (accepted, &self.listens)
            && accepted != listens
        {
            tracing::error!(
                "the cluster expects this node at {accepted}, but it listens at {listens}: restart it, or fix the file"
            );
            self.listens = Some(accepted.to_owned());
        }
    }

    /// A client for control requests from this node.
    pub fn operator(&self) -> Operator {
        Operator {
            name: self.name.to_string(),
            cluster: self.data.cluster(),
            names: self.names.clone(),
            keyring: self.keyring().clone(),
        }
    }

    /// The node's keys and access policy.
    pub const fn keyring(&self) -> &Keyring {
        &self.links.table.keyring
    }

    /// Connects to the nodes that share a shard with this one, and closes the other links.
    pub fn reconcile_links(&mut self, shared: &SharedNode) {
        let peers = self.supervisor.peer_names().filter_map(|peer| self.target(peer)).collect();
        self.links.fit(peers, shared);
    }

    /// Forgets the links that have ended.
    pub fn sweep_links(&mut self) {
        self.links.table.sweep(self.clock.now());
    }

    /// Its keys, and the secrets that its links have proven.
    pub fn tls_report(&self) -> TlsReport {
        self.links.table.report(self.now())
    }

    /// How this node introduces itself.
    fn hello(&self, role: PeerRole, to: NodeName) -> Hello {
        Hello {
            role,
            cluster: self.data.cluster(),
            name: self.name.to_string(),
            incarnation: Some(self.data.incarnation()),
            to: Some(to),
            release: Release::own(),
        }
    }
}

/// Connects to a node in the given role: as a peer, or only to query it.
///
/// # Errors
/// The node was not reached. [`io::ErrorKind::ConnectionRefused`] means that no process listens at its address.
pub async fn connect(shared: &SharedNode, target: &Target, role: PeerRole) -> io::Result<Reached> {
    let accepted = connect_at(shared, target, &target.addr, role);
    let Some(addr) = &target.elsewhere else { return accepted.await };
    either(accepted, connect_at(shared, target, addr, role)).await.map_err(|(accepted, elsewhere)| {
        let refused = io::ErrorKind::ConnectionRefused;
        let kind = if elsewhere.kind() == refused { accepted.kind() } else { elsewhere.kind() };
        io::Error::new(kind, format!("{accepted}; at {addr}: {elsewhere}"))
    })
}

/// Like `connect`, but tries only this address.
pub async fn connect_at(shared: &SharedNode, target: &Target, addr: &str, role: PeerRole) -> io::Result<Reached> {
    let credentials = shared.borrow().keyring().load();
    dial(&credentials, |key| connect_with(shared, target, addr, role, key), io::Error::other).await
}

/// Like `connect_at`, but tries only this key, or a plain connection if there is none.
pub async fn connect_with(
    shared: &SharedNode,
    target: &Target,
    addr: &str,
    role: PeerRole,
    key: Option<&LinkKey>,
) -> io::Result<Reached> {
    let hello = shared.borrow().hello(role, target.node.clone());
    let (stream, welcome, rest) = handshake::connect(shared, addr, &hello, key).await?;
    let mut recognized = target.recognize(&welcome);
    // Another incarnation may have a newer catalog and may be queried for it, but it must not receive peer messages.
    if let Some(known) = target.incarnation.filter(|known| role == PeerRole::Node && *known != welcome.incarnation) {
        recognized = Err(format!("incarnation {} answers there instead of {known}", welcome.incarnation));
    }
    match recognized {
        Ok(()) => Ok(Reached { stream, welcome, rest, addr: addr.to_owned() }),
        Err(reason) => Err(io::Error::new(io::ErrorKind::InvalidData, reason)),
    }
}
