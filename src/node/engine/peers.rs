//! The engine's view of other nodes: their outgoing queues, connection state, feature levels and lease support.

use std::sync::Arc;

use bytes::Bytes;

use super::long::LongMessages;
use super::{Engine, Extent, NodeAction};
use crate::consensus::{counted_on, decode_message, snapshot_point};
use crate::topology::{Catalog, Level, NodeName, ReplicaId, ShardId, Term};

/// Ticks by which the elections of two replicas are staggered after their leader's node has gone down.
const STAGGER_TICKS: usize = 2;
/// Ticks until an early election is retried, while the leader's node stays down.
const HURRY_AGAIN_TICKS: u64 = 6;

/// The outgoing queue for one node.
#[derive(Debug, Default)]
pub struct PeerOutbox {
    /// Encoded frames.
    pub frames: Vec<u8>,
    /// Whether there is a connection. Without one, messages are dropped, and Raft resends them.
    pub connected: bool,
    /// The node's feature level.
    pub level: Level,
    /// Large messages, whose chunks are interleaved with `frames`.
    pub long: LongMessages,
}

#[derive(Clone, Copy)]
pub(super) struct Hurry {
    next_tick: u64,
}

impl Engine {
    /// Adopts a catalog if it is newer than the current one.
    pub fn adopt_catalog(&mut self, catalog: Arc<Catalog>) {
        if catalog.revision <= self.revision() {
            return;
        }
        // Departing replicas are members until they have been removed.
        let all = catalog.shards.iter().flat_map(|shard| shard.all_replicas());
        self.homes = all.map(|r| (r.id, r.node.clone())).collect();
        let mine = |node: &NodeName| *node == self.node;
        let near = catalog.replicas_on(&self.node).flat_map(|(shard, _)| shard.all_replicas());
        let peers: Vec<_> = near.filter(|r| !mine(&r.node)).collect();
        for replica in peers {
            self.peers.entry(replica.node.clone()).or_default();
        }
        self.catalog = Some(Arc::clone(&catalog));
        self.meet_movers();
        self.configure_memory();
        self.actions.push(NodeAction::CatalogChanged(catalog));
    }

    /// Handles a Raft message from another node.
    pub fn peer_message(&mut self, payload: &[u8]) {
        self.peer_message_whole(Bytes::copy_from_slice(payload));
    }

    /// Like `peer_message`, without copying the payload.
    pub fn peer_message_whole(&mut self, payload: Bytes) {
        let Some((shard, _)) = payload.split_first_chunk::<8>() else { return };
        let (shard, bytes) = (ShardId(u64::from_le_bytes(*shard)), payload.slice(8..));
        self.take_room(bytes.len());
        let (is_slow, is_full) = (self.batch.len() > self.options.gathered_bytes_max, self.has_no_room_for(shard));
        let id = self.replicas.get(&shard).map_or(ReplicaId(0), |replica| replica.id());
        match (decode_message(bytes), self.replicas.get_mut(&shard)) {
            // Snapshots arrive on their own connection, together with their data.
            // A replica must not answer messages addressed to the one that it replaced on this node.
            (Ok(message), Some(_)) if ReplicaId(message.to) != id => {}
            // Drop entries while the disk is too slow or full. The leader will resend them.
            (Ok(message), _) if !message.entries.is_empty() && (is_slow || is_full) => {}
            // Also drop them while the apply backlog is full.
            (Ok(message), Some(replica)) if replica.log().backlog().is_full() && !message.entries.is_empty() => {}
            (Ok(message), Some(replica)) if replica.failure().is_none() && snapshot_point(&message).is_none() => {
                // The Raft library assumes that a leader never counts on an entry that the follower lacks.
                let counted_on = counted_on(&message).filter(|index| *index > replica.group().last_index());
                if let Some(index) = counted_on {
                    return self.is_reminded(id, Extent { term: Term(0), index });
                }
                replica.group_mut().step(message);
                self.mark(shard);
            }
            (Err(error), _) => tracing::warn!(%shard, "message dropped: {error}"),
            _ => {}
        }
    }

    pub fn home(&self, replica: ReplicaId) -> Option<&NodeName> {
        self.homes.get(&replica)
    }

    /// The nodes that this node's replicas talk to.
    pub fn peer_names(&self) -> impl Iterator<Item = &NodeName> {
        self.peers.keys()
    }

    pub fn peer(&mut self, node: &NodeName) -> Option<&mut PeerOutbox> {
        self.peers.get_mut(node)
    }

    pub fn peers_mut(&mut self) -> impl Iterator<Item = (&NodeName, &mut PeerOutbox)> {
        self.peers.iter_mut()
    }

    /// Called when a connection to a node is established.
    pub fn peer_connected(&mut self, node: &NodeName) {
        self.lost_peers.remove(node);
        if let Some(outbox) = self.peers.get_mut(node) {
            outbox.connected = true;
            outbox.frames.clear();
            outbox.long = LongMessages::default();
        }
    }

    /// Records the feature level that a node reported in its handshake.
    pub fn peer_understands(&mut self, node: &NodeName, level: Level) {
        self.peers.entry(node.clone()).and_modify(|outbox| outbox.level = level);
        self.remind(node);
    }

    /// Records whether a node reported in its handshake that it honours leader leases.
    pub fn peer_keeps_leases(&mut self, node: &NodeName, keeps: bool) {
        if keeps {
            self.lease_keepers.insert(node.clone());
        } else {
            self.lease_keepers.remove(node);
        }
    }

    /// Called when the connection to a node breaks. `refused` means that nothing listens there any more, so its leaders are certainly gone
    /// and their followers need not wait for the election timeout.
    pub fn peer_lost(&mut self, node: &NodeName, refused: bool) {
        let Some(outbox) = self.peers.get_mut(node) else { return };
        self.lease_keepers.remove(node);
        let was_connected = std::mem::take(&mut outbox.connected);
        (outbox.frames, outbox.long) = (Vec::new(), LongMessages::default());
        if was_connected {
            let homes = &self.homes;
            for replica in self.replicas.values_mut() {
                let there = replica.group().members().all().find(|id| homes.get(id) == Some(node));
                if let Some(id) = there {
                    replica.group_mut().report_unreachable(id);
                    // Run the replica, so that requests sent only to that node go to the others.
                    replica.schedule(&mut self.dirty);
                }
            }
        }
        if refused && !self.lost_peers.contains_key(node) {
            self.lost_peers.insert(node.clone(), Hurry { next_tick: self.ticks });
            self.hurry_elections();
        }
    }

    /// Starts elections early, staggered by replica, in groups whose leader's node is known to be down.
    pub(super) fn hurry_elections(&mut self) {
        let ticks = self.ticks;
        for (node, hurry) in &mut self.lost_peers {
            if hurry.next_tick > ticks {
                continue;
            }
            hurry.next_tick = ticks + HURRY_AGAIN_TICKS;
            for replica in self.replicas.values_mut() {
                let leader = replica.group().leader();
                if leader.is_some_and(|id| self.homes.get(&id) != Some(node)) {
                    continue;
                }
                let (gone, left): (Vec<ReplicaId>, Vec<ReplicaId>) =
                    replica.group().members().voters.iter().partition(|id| self.homes.get(id) == Some(node));
                if let Some(order) = left.iter().position(|id| *id == replica.id()).filter(|_| !gone.is_empty()) {
                    replica.group_mut().hurry_election(1 + order * STAGGER_TICKS);
                }
            }
        }
    }
}
