//! Where nodes are: at the addresses that the cluster has accepted, and else where the proxy's own file has them.
//!
//! Invariants: the two are tried by turns until the right node answers; who it is says its data directory. A connection that works stays
//! until the node has answered at its new address, which somebody else finds out ([`Action::SoundOut`]).

use std::collections::HashMap;
use std::time::Duration;

use super::link::Stage;
use crate::cluster_view::operator::Target;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::{Action, Frontend};
use crate::net::Moment;
use crate::protocol::internal::control::Welcome;
use crate::proxy::raft::{LinkError, RaftShards};
use crate::topology::{Incarnation, NodeName, Revision};

/// Before a node that is connected elsewhere is asked at its accepted address again.
const SOUND_AGAIN: Duration = Duration::from_secs(2);

/// What the proxy's own file says of addresses.
pub type Filed = HashMap<NodeName, String>;

/// Where a connection leads.
#[derive(Debug, Default)]
pub struct LinkAddress {
    /// The address.
    addr: String,
    /// How often it was tried to connect since the node was there last.
    tries: u32,
    /// Since when it is asked whether the node answers at its accepted address, where that is another.
    sounded: Option<Moment>,
    /// The data directory that answered, where the catalog does not have it: there may be a newer catalog.
    doubted: Option<Incarnation>,
}

impl LinkAddress {
    /// The next try is the first one.
    pub const fn reset(&mut self) {
        self.tries = 0;
    }
}

impl Frontend<RaftShards> {
    /// The nodes of the proxy's own file: name, address, zone. Before a catalog is known, those to begin with.
    pub fn seed_nodes(&mut self, nodes: impl IntoIterator<Item = (NodeName, String, Option<String>)>) {
        let nodes: Vec<_> = nodes.into_iter().collect();
        self.backend.filed = nodes.iter().map(|(name, addr, _)| (name.clone(), addr.clone())).collect();
        let changes = self.backend.routing.seed(nodes);
        self.follow(changes);
    }

    /// Where to connect to a node next.
    pub(super) fn next_addr(&mut self, node: NodeIndex) -> String {
        let (route, place) = (self.backend.routing.node(node), &mut self.backend.links[node.at()].place);
        let filed = self.backend.filed.get(&route.name).filter(|_| place.tries % 2 == 1);
        place.tries = place.tries.wrapping_add(1);
        place.sounded = None;
        place.addr.clone_from(filed.unwrap_or(&route.addr));
        place.addr.clone()
    }

    /// Whether the node that has just said who it is is the one that is meant.
    pub(super) fn recognize(&mut self, node: NodeIndex, welcome: &Welcome) -> Result<(), LinkError> {
        let known = self.incarnation(node);
        let is_known = known == Some(welcome.incarnation);
        // One of this cluster may know more than this proxy does.
        if known.is_some() && !is_known && welcome.cluster.is_none() {
            return Err(LinkError::Stranger("a data directory of no cluster answers at its address"));
        }
        let place = &mut self.backend.links[node.at()].place;
        // A proxy that has just started may hear of the nodes' directories later than it finds somebody at their addresses.
        place.doubted = Some(welcome.incarnation).filter(|_| !is_known);
        place.tries = 0;
        Ok(())
    }

    /// The same, once it is known whether it has heard of a newer catalog.
    pub(super) fn recognize_again(&mut self, node: NodeIndex, revision: Revision) -> Result<(), LinkError> {
        let (doubted, known) = (self.backend.links[node.at()].place.doubted, self.incarnation(node));
        if doubted.is_none() || known.is_none() || revision > self.backend.routing.revision() {
            return Ok(());
        }
        if doubted == known {
            self.backend.links[node.at()].place.doubted = None;
            return Ok(());
        }
        // Where the file has another address, that is next.
        self.backend.links[node.at()].place.tries = 1;
        Err(LinkError::Stranger("a data directory answers at its address that is not the node's"))
    }

    fn incarnation(&self, node: NodeIndex) -> Option<Incarnation> {
        let (catalog, _) = self.backend.catalog.as_ref()?;
        catalog.nodes.get(&self.backend.routing.node(node).name)?.incarnation
    }

    /// Has a node asked at its accepted address, if it is connected elsewhere.
    pub(super) fn sound_out(&mut self, node: NodeIndex) {
        let (route, link) = (self.backend.routing.node(node), &mut self.backend.links[node.at()]);
        let is_asked = link.place.sounded.is_some_and(|since| self.now.since(since) < SOUND_AGAIN);
        if link.stage != Stage::Open || link.leaving || is_asked || link.place.addr == route.addr {
            return;
        }
        link.place.sounded = Some(self.now);
        let (name, addr) = (route.name.clone(), route.addr.clone());
        let target = Target { incarnation: self.incarnation(node), ..Target::at(name, addr) };
        self.actions.push(Action::SoundOut(node, Box::new(target), self.backend.routing.cluster()));
    }

    /// Has a connection made anew, once what the node has is answered.
    pub fn renew_link(&mut self, node: NodeIndex) {
        if self.backend.links[node.at()].stage == Stage::Open {
            self.part_with(node);
        }
    }

    /// The node answers at this address: if it is still the accepted one, the connection goes there.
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
