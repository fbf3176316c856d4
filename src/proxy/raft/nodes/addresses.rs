//! Node addresses: the one that the cluster has accepted, with the one in the proxy's local file as a fallback.
//!
//! Invariants: the two are tried alternately until the right node answers, which is identified by its data directory. A working connection
//! is kept until a separate probe ([`Action::Probe`]) has reached the node at its new address.

use std::collections::HashMap;
use std::time::Duration;

use super::link::Stage;
use crate::admin_client::operator::Target;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::{Action, Frontend};
use crate::net::Moment;
use crate::protocol::internal::control::Welcome;
use crate::proxy::raft::{LinkError, RaftShards};
use crate::topology::{Incarnation, NodeName, Revision};

/// The interval between probes of the accepted address, while a node is connected at another one.
const SOUND_AGAIN: Duration = Duration::from_secs(2);

/// The node addresses in the proxy's local file.
pub type Filed = HashMap<NodeName, String>;

#[derive(Debug, Default)]
pub struct LinkAddress {
    addr: String,
    /// Connection attempts since the node was last reached.
    tries: u32,
    /// When the accepted address was last probed, if it differs from `addr`.
    sounded: Option<Moment>,
    /// The incarnation that answered, if the catalog does not list it. A newer catalog might.
    doubted: Option<Incarnation>,
}

impl LinkAddress {
    /// Restarts the attempts from the accepted address.
    pub const fn reset(&mut self) {
        self.tries = 0;
    }
}

impl Frontend<RaftShards> {
    /// Sets the nodes of the proxy's local file, as (name, address, zone). They are the seed nodes until a catalog is known.
    pub fn seed_nodes(&mut self, nodes: impl IntoIterator<Item = (NodeName, String, Option<String>)>) {
        let nodes: Vec<_> = nodes.into_iter().collect();
        self.backend.filed = nodes.iter().map(|(name, addr, _)| (name.clone(), addr.clone())).collect();
        let changes = self.backend.routing.seed(nodes);
        self.follow(changes);
    }

    /// The address for the next connection attempt.
    pub(super) fn next_addr(&mut self, node: NodeIndex) -> String {
        let (route, place) = (self.backend.routing.node(node), &mut self.backend.links[node.at()].place);
        let filed = self.backend.filed.get(&route.name).filter(|_| place.tries % 2 == 1);
        place.tries = place.tries.wrapping_add(1);
        place.sounded = None;
        place.addr.clone_from(filed.unwrap_or(&route.addr));
        place.addr.clone()
    }

    /// Checks that the node in a handshake is the expected incarnation.
    pub(super) fn recognize(&mut self, node: NodeIndex, welcome: &Welcome) -> Result<(), LinkError> {
        let known = self.incarnation(node);
        let is_known = known == Some(welcome.incarnation);
        // A member of this cluster may have a newer catalog than this proxy.
        if known.is_some() && !is_known && welcome.cluster.is_none() {
            return Err(LinkError::Stranger("a data directory of no cluster answers at its address"));
        }
        let place = &mut self.backend.links[node.at()].place;
        // A newly started proxy may connect to a node before it learns the nodes' incarnations.
        place.doubted = Some(welcome.incarnation).filter(|_| !is_known);
        place.tries = 0;
        Ok(())
    }

    /// Repeats that check once the node's status shows whether it has a newer catalog.
    pub(super) fn recognize_again(&mut self, node: NodeIndex, revision: Revision) -> Result<(), LinkError> {
        let (doubted, known) = (self.backend.links[node.at()].place.doubted, self.incarnation(node));
        if doubted.is_none() || known.is_none() || revision > self.backend.routing.revision() {
            return Ok(());
        }
        if doubted == known {
            self.backend.links[node.at()].place.doubted = None;
            return Ok(());
        }
        // Try the local file's address next, if it has one.
        self.backend.links[node.at()].place.tries = 1;
        Err(LinkError::Stranger("a data directory answers at its address that is not the node's"))
    }

    fn incarnation(&self, node: NodeIndex) -> Option<Incarnation> {
        let (catalog, _) = self.backend.catalog.as_ref()?;
        catalog.nodes.get(&self.backend.routing.node(node).name)?.incarnation
    }

    /// Probes a node's accepted address if it is connected at another one.
    pub(super) fn probe_address(&mut self, node: NodeIndex) {
        let (route, link) = (self.backend.routing.node(node), &mut self.backend.links[node.at()]);
        let is_asked = link.place.sounded.is_some_and(|since| self.now.since(since) < SOUND_AGAIN);
        if link.stage != Stage::Open || link.leaving || is_asked || link.place.addr == route.addr {
            return;
        }
        link.place.sounded = Some(self.now);
        let (name, addr) = (route.name.clone(), route.addr.clone());
        let target = Target { incarnation: self.incarnation(node), ..Target::at(name, addr) };
        self.actions.push(Action::Probe(node, Box::new(target), self.backend.routing.cluster()));
    }

    /// Reconnects to a node once its in-flight requests are answered.
    pub fn renew_link(&mut self, node: NodeIndex) {
        if self.backend.links[node.at()].stage == Stage::Open {
            self.part_with(node);
        }
    }

    /// Handles a successful probe: moves the connection to `addr` if that is still the accepted address.
    pub fn node_answers(&mut self, node: NodeIndex, addr: &str) {
        let is_elsewhere = self.backend.links[node.at()].place.addr != addr;
        if is_elsewhere
            && self.backend.links[node.at()].stage == Stage::Open
            && self.backend.routing.node(node).addr == addr
        {
            tracing::info!(node = %self.backend.routing.node(node).name, addr, "the node answers at its new address");
            self.part_with(node);
        }
    }
}
