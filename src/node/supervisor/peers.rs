//! The nodes that this one talks to, the state of the links to them, and what they have acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::actions::Extent;
use crate::node::engine::Homes;
use crate::node::workers::{LinkState, Outlet};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::topology::{Catalog, NodeName, ReplicaId};

#[derive(Debug, Default)]
pub(super) struct Peers {
    links: BTreeMap<NodeName, LinkState>,
    /// What this node's leaders knew of their followers, for rollback detection (`engine::old_copy`).
    acknowledged: BTreeMap<ReplicaId, Extent>,
}

impl Peers {
    pub(super) fn contains(&self, node: &NodeName) -> bool {
        self.links.contains_key(node)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.links.keys()
    }

    /// The links that are up.
    pub(super) fn links(&self) -> impl Iterator<Item = (&NodeName, &Arc<Outlet>)> {
        self.links.iter().filter_map(|(node, state)| match state {
            LinkState::Up { outlet, .. } => Some((node, outlet)),
            LinkState::Down { .. } => None,
        })
    }

    /// The peers that have no link now.
    pub(super) fn away(&self) -> impl Iterator<Item = &NodeName> {
        self.links.iter().filter(|(_, state)| matches!(state, LinkState::Down { .. })).map(|(node, _)| node)
    }

    /// Adds a peer. Returns whether it is new.
    pub(super) fn meet(&mut self, node: &NodeName) -> bool {
        !self.contains(node) && self.links.insert(node.clone(), LinkState::Down { refused: false }).is_none()
    }

    /// Adds the nodes that share a shard with the node `own`, or have a shard that one of its shards is to exchange slots with.
    pub(super) fn follow(&mut self, catalog: &Catalog, own: &NodeName) {
        let is_here = |shard| catalog.shard(shard).is_some_and(|record| record.replica_on(own).is_some());
        let mut shards: Vec<_> = catalog.replicas_on(own).map(|(shard, _)| shard.id).collect();
        for shard in catalog.data_shards() {
            for wanted in catalog.moves_wanted(shard.id) {
                if is_here(shard.id) || is_here(wanted.shard) {
                    shards.extend([shard.id, wanted.shard]);
                }
            }
        }
        let replicas = shards.iter().filter_map(|shard| catalog.shard(*shard)).flat_map(|it| it.all_replicas());
        replicas.filter(|replica| replica.node != *own).for_each(|replica| _ = self.meet(&replica.node));
    }

    /// Records the state of a link. Returns whether it is news to the engines.
    pub(super) fn set(&mut self, node: &NodeName, state: &LinkState) -> bool {
        if let (Some(LinkState::Down { refused: was_refused }), LinkState::Down { refused }) =
            (self.links.get(node), state)
            && (*was_refused || !refused)
        {
            return false;
        }
        self.links.insert(node.clone(), state.clone());
        true
    }

    pub(super) fn note_acknowledged(&mut self, extents: &[(ReplicaId, Extent)]) {
        for (id, new) in extents {
            let known = self.acknowledged.entry(*id).or_default();
            *known = Extent { term: known.term.max(new.term), index: known.index.max(new.index) };
        }
    }

    /// Tells a newly connected node what its replicas have acknowledged. This must be the link's first frame (C6).
    pub(super) fn remind(&mut self, node: &NodeName, link: &Outlet, homes: &Homes) {
        self.acknowledged.retain(|id, _| homes.get(id).is_some());
        let theirs = self.acknowledged.iter().filter(|(id, _)| homes.get(id) == Some(node));
        let numbers = theirs.flat_map(|(id, extent)| [id.0, extent.term.0, extent.index.0]);
        link.send(|out| put_message(out, Kind::Acknowledged, |out| out.extend(numbers.flat_map(u64::to_le_bytes))));
    }
}
