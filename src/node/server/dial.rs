//! How this node reaches others: at the address that the cluster has accepted, and else where this node's own file has them.
//!
//! So nodes that all came back at new addresses find each other by their files, and can accept the file that says so. Nobody's address is
//! taken from who calls: anybody could draw the connections of others to himself. Who answers has to be who is meant, by cluster, name and
//! incarnation; anybody else is as good as nobody.

use std::io;
use std::rc::Rc;

use super::{Node, SharedNode, handshake};
use crate::cluster_view::operator::{Operator, Target, either};
use crate::cluster_view::security::dial;
use crate::net::tls::{Keyring, LinkKey, Stream};
use crate::protocol::internal::control::{Hello, PeerRole, Welcome};
use crate::topology::{Catalog, NodeName, Release};

/// A connection to the right node.
pub struct Reached {
    /// The connection.
    pub stream: Rc<Stream>,
    /// What the node said of itself.
    pub welcome: Welcome,
    /// What it sent after that.
    pub rest: Vec<u8>,
    /// The address that it answered at.
    pub addr: String,
}

impl Node {
    /// All nodes that this one knows of.
    pub fn targets(&self) -> Vec<Target> {
        let file = self.file.borrow();
        self.engine.catalog().map_or_else(|| Target::of_config(&file), |catalog| Target::of_both(catalog, &file))
    }

    /// One node of the catalog.
    pub fn target(&self, name: &NodeName) -> Option<Target> {
        Target::of_node(self.engine.catalog()?, &self.file.borrow(), name)
    }

    /// Says so, once, where the cluster has this node elsewhere than it listens. It may have been cut off while it was to move. Where its own
    /// file is newer the cluster is about to follow.
    pub fn check_address(&mut self, catalog: &Catalog) {
        let accepted = catalog.addr(&self.name).filter(|_| self.file.borrow().version <= catalog.version);
        if let (Some(accepted), Some(listens)) = (accepted, &self.listens)
            && accepted != listens
        {
            tracing::error!(
                "the cluster has this node at {accepted}, and it listens at {listens}: start it anew, or mend the file"
            );
            self.listens = Some(accepted.to_owned());
        }
    }

    /// This node, as one who asks others.
    pub fn operator(&self) -> Operator {
        Operator {
            name: self.name.to_string(),
            cluster: self.data.cluster(),
            names: self.names.clone(),
            keyring: self.keyring().clone(),
        }
    }

    /// Its keys, and what it demands of others.
    pub const fn keyring(&self) -> &Keyring {
        &self.links.table.keyring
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

/// Connects to a node, as another node or as somebody who only wants to know.
///
/// # Errors
/// It was not reached. [`io::ErrorKind::ConnectionRefused`]: nobody listens where it should be.
pub async fn connect(shared: &SharedNode, target: &Target, role: PeerRole) -> io::Result<Reached> {
    let accepted = connect_at(shared, target, &target.addr, role);
    let Some(addr) = &target.elsewhere else { return accepted.await };
    either(accepted, connect_at(shared, target, addr, role)).await.map_err(|(accepted, elsewhere)| {
        let refused = io::ErrorKind::ConnectionRefused;
        let kind = if elsewhere.kind() == refused { accepted.kind() } else { elsewhere.kind() };
        io::Error::new(kind, format!("{accepted}; at {addr}: {elsewhere}"))
    })
}

/// The same, at just this address.
///
/// # Errors
/// As [`connect`].
pub async fn connect_at(shared: &SharedNode, target: &Target, addr: &str, role: PeerRole) -> io::Result<Reached> {
    let credentials = shared.borrow().keyring().load();
    dial(&credentials, |key| connect_with(shared, target, addr, role, key), io::Error::other).await
}

/// The same, with just this key, or plain.
///
/// # Errors
/// As [`connect`].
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
    // Another directory of the cluster may know more than this node does, and tell it so. It is not who messages are for.
    if let Some(known) = target.incarnation.filter(|known| role == PeerRole::Node && *known != welcome.incarnation) {
        recognized = Err(format!("incarnation {} answers there, and not {known}", welcome.incarnation));
    }
    match recognized {
        Ok(()) => Ok(Reached { stream, welcome, rest, addr: addr.to_owned() }),
        Err(reason) => Err(io::Error::new(io::ErrorKind::InvalidData, reason)),
    }
}
