//! The engine's view of other nodes: their outgoing queues, connection state, feature levels and lease support.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::long::LongMessages;
use super::{Engine, Replica};
use crate::consensus::{
    Message, appends_entries, confirms_leadership, counted_on, decode_message, encode_message, responds_to_append,
    snapshot_point,
};
use crate::node::actions::Extent;
use crate::node::replica::{MoveEnvelope, SpreadGate};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::internal::term_check::TermCheck;
use crate::protocol::wire::Wire;
use crate::topology::{Catalog, NodeName, ReplicaId, ShardId, Term};

/// The most bytes queued for a peer. A peer that lets this much accumulate is effectively unreachable.
const PEER_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Migration and transaction messages are dropped while more than this is queued for a peer, since Raft heartbeats share the link.
const POSTED_BYTES_MAX: usize = PEER_BYTES_MAX / 16;
/// Ticks by which the elections of two replicas are staggered after their leader's node has gone down.
const STAGGER_TICKS: usize = 2;
/// Ticks until an early election is retried, while the leader's node stays down.
const EARLY_ELECTION_RETRY_TICKS: u64 = 6;
/// The capacity that an outgoing queue keeps while it is idle.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The node of each replica. It is consulted for every message.
#[derive(Debug, Default)]
pub struct Homes {
    nodes: Vec<NodeName>,
    /// In order, each with its node's position in `nodes`.
    replicas: Vec<(ReplicaId, usize)>,
}

impl Homes {
    fn of(catalog: &Catalog) -> Self {
        // Departing replicas are members until they have been removed.
        let all = || catalog.shards.iter().flat_map(|shard| shard.all_replicas());
        let names: BTreeSet<&NodeName> = all().map(|replica| &replica.node).collect();
        let nodes: Vec<NodeName> = names.into_iter().cloned().collect();
        let mut replicas: Vec<_> = all().map(|it| (it.id, nodes.partition_point(|node| *node < it.node))).collect();
        replicas.sort_unstable();
        Self { nodes, replicas }
    }

    pub fn get(&self, id: &ReplicaId) -> Option<&NodeName> {
        self.position(*id).map(|position| &self.nodes[position])
    }

    /// The nodes that have replicas.
    pub(super) fn nodes(&self) -> &[NodeName] {
        &self.nodes
    }

    /// The position of a replica's node in [`Self::nodes`].
    pub(super) fn position(&self, id: ReplicaId) -> Option<usize> {
        // IDs are consecutive from 1 until a replica is removed.
        let usual = self.replicas.get((id.0 as usize).wrapping_sub(1)).filter(|(other, _)| *other == id);
        let search = || Some(&self.replicas[self.replicas.binary_search_by_key(&id, |(other, _)| *other).ok()?]);
        usual.or_else(search).map(|(_, position)| *position)
    }
}

/// The outgoing queue for one node.
#[derive(Debug, Default)]
pub struct PeerOutbox {
    /// Encoded frames.
    pub frames: Vec<u8>,
    /// The term checks of this turn, which become one frame at its end.
    term_checks: Vec<u8>,
    /// Whether there is a connection. Without one, messages are dropped, and Raft resends them.
    pub connected: bool,
    /// Large messages, whose chunks are interleaved with `frames`.
    pub long: LongMessages,
    /// Bytes of earlier frames, from all engines, that the link has not sent yet.
    pub link_bytes: usize,
}

impl PeerOutbox {
    /// Whether the link had a backlog when it was last given messages.
    pub const fn is_behind(&self) -> bool {
        self.link_bytes + self.long.bytes() > 0
    }

    /// The bytes of frames that a new one would wait behind.
    pub(super) const fn frame_bytes(&self) -> usize {
        self.link_bytes + self.frames.len()
    }
}

/// An engine's links to the nodes of the cluster, including its own.
pub(super) struct Peers {
    own: NodeName,
    homes: Arc<Homes>,
    outboxes: BTreeMap<NodeName, PeerOutbox>,
    /// The nodes that are known to be down, each with the tick of the next early election in the groups that it led.
    down: BTreeMap<NodeName, u64>,
    /// The connected nodes that have leader leases enabled.
    lease_keepers: BTreeSet<NodeName>,
    /// Messages between shards whose leaders are both on this node.
    local_messages: VecDeque<(Kind, Vec<u8>)>,
    /// Whether any outbox has term checks.
    has_term_checks: bool,
    /// No entries are queued for a peer that has more than this waiting.
    entries_bytes_max: usize,
}

impl Peers {
    pub fn new(own: NodeName) -> Self {
        Self {
            own,
            homes: Arc::default(),
            outboxes: BTreeMap::new(),
            down: BTreeMap::new(),
            lease_keepers: BTreeSet::new(),
            local_messages: VecDeque::new(),
            has_term_checks: false,
            entries_bytes_max: usize::MAX,
        }
    }

    pub const fn limit_entries(&mut self, bytes_max: usize) {
        self.entries_bytes_max = bytes_max;
    }

    /// The name of this node.
    pub const fn own(&self) -> &NodeName {
        &self.own
    }

    pub const fn homes(&self) -> &Arc<Homes> {
        &self.homes
    }

    pub fn is_connected(&self, node: &NodeName) -> bool {
        self.outboxes.get(node).is_some_and(|outbox| outbox.connected)
    }

    /// Whether a replica is here, or on a connected node that has leader leases enabled.
    pub fn keeps_leases(&self, id: &ReplicaId) -> bool {
        self.homes.get(id).is_some_and(|home| *home == self.own || self.lease_keepers.contains(home))
    }

    /// The queue for the node of a replica.
    pub fn outbox_of(&mut self, id: ReplicaId) -> Option<&mut PeerOutbox> {
        self.homes.get(&id).and_then(|node| self.outboxes.get_mut(node))
    }

    /// Whether no link to this node has been asked for.
    pub fn is_unknown(&self, node: &NodeName) -> bool {
        *node != self.own && !self.outboxes.contains_key(node)
    }

    /// Notes that a link to a node has been asked for.
    pub fn add(&mut self, node: NodeName) {
        self.outboxes.insert(node, PeerOutbox::default());
    }

    /// Queues messages of migrations or transactions.
    pub fn post(&mut self, kind: Kind, messages: Vec<MoveEnvelope>) {
        for (to, message) in messages {
            if self.homes.get(&to) == Some(&self.own) {
                self.local_messages.push_back((kind, message));
            } else if let Some(outbox) =
                self.outbox_of(to).filter(|it| it.connected && it.frame_bytes() <= POSTED_BYTES_MAX)
            {
                put_message(&mut outbox.frames, kind, |out| out.extend_from_slice(&message));
            }
        }
    }

    pub fn local_message_count(&self) -> usize {
        self.local_messages.len()
    }

    pub fn pop_local_message(&mut self) -> Option<(Kind, Vec<u8>)> {
        self.local_messages.pop_front()
    }

    /// Queues any Raft message but a snapshot.
    pub fn send(&mut self, from: &Replica, message: &mut Message) {
        let entries_bytes_max = self.entries_bytes_max;
        let Some(outbox) = self.outbox_of(ReplicaId(message.to)) else { return };
        // Heartbeats, votes and ReadIndex messages still pass.
        let is_behind_long = outbox.long.bytes() > entries_bytes_max && outbox.long.want(from.shard(), message);
        let has_no_room = (outbox.frame_bytes() > entries_bytes_max || is_behind_long) && appends_entries(message);
        if !outbox.connected || has_no_room || outbox.frame_bytes() + outbox.long.bytes() > PEER_BYTES_MAX {
            return;
        }
        from.group().annotate(message);
        if outbox.long.want(from.shard(), message) {
            return outbox.long.put(from.shard(), message);
        }
        put_message(&mut outbox.frames, Kind::Raft, |out| {
            out.extend_from_slice(&from.shard().0.to_le_bytes());
            encode_message(message, out);
        });
    }

    /// Queues a term check. Call [`Self::frame_term_checks`] at the end of the turn.
    pub fn add_term_check(&mut self, check: TermCheck) {
        if let Some(outbox) = self.outbox_of(check.to).filter(|it| it.connected && it.frame_bytes() <= PEER_BYTES_MAX) {
            check.put(&mut outbox.term_checks);
            self.has_term_checks = true;
        }
    }

    #[inline]
    pub fn frame_term_checks(&mut self) {
        if std::mem::take(&mut self.has_term_checks) {
            for outbox in self.outboxes.values_mut().filter(|outbox| !outbox.term_checks.is_empty()) {
                put_message(&mut outbox.frames, Kind::TermChecks, |out| out.append(&mut outbox.term_checks));
            }
        }
    }

    /// Sends a group's heartbeats or its responses to them, if it has no other work. Returns `false` if it needs a turn.
    pub fn send_heartbeats(&mut self, from: &mut Replica, window_bytes_max: usize) -> bool {
        let Some(mut messages) = from.group_mut().take_heartbeats(window_bytes_max) else { return false };
        messages.iter_mut().for_each(|message| self.send(from, message));
        true
    }
}

impl Engine {
    /// Adopts a catalog if it is newer than the current one.
    pub fn adopt_catalog(&mut self, catalog: Arc<Catalog>) {
        if catalog.revision > self.revision() {
            let homes = Arc::new(Homes::of(&catalog));
            self.share_catalog(catalog, homes);
        }
    }

    /// Adopts the catalog that another engine of the node has adopted, with its [`Self::homes`].
    pub fn share_catalog(&mut self, catalog: Arc<Catalog>, homes: Arc<Homes>) {
        for replica in self.replicas.values_mut() {
            replica.spread_gate = SpreadGate::of(&catalog);
        }
        (self.catalog, self.peers.homes) = (Some(catalog), homes);
        self.configure_memory();
    }

    /// Handles a Raft message from another node.
    pub fn peer_message(&mut self, mut bytes: Bytes) {
        let Some(shard) = bytes.first_chunk().map(|shard| ShardId(u64::from_le_bytes(*shard))) else { return };
        bytes.advance(size_of::<u64>());
        self.use_disk_space(bytes.len());
        let (length, is_slow) = (bytes.len(), self.is_log_behind());
        let message = decode_message(bytes);
        let is_full = message.as_ref().is_ok_and(|message| !self.find_room_for(shard, message, length));
        let is_short = self.shared.memory.is_short();
        let replica = self.replicas.get_mut(&shard);
        let id = replica.as_ref().map_or(ReplicaId(0), |replica| replica.id());
        match (message, replica) {
            // Snapshots arrive on their own connection, together with their data.
            // A replica must not answer messages addressed to the one that it replaced on this node.
            (Ok(message), Some(_)) if ReplicaId(message.to) != id => {}
            // Drop entries while the disk is too slow or full. The leader will resend them.
            (Ok(message), _) if appends_entries(&message) && (is_slow || is_full) => {}
            // Also drop them while the apply backlog is full.
            (Ok(message), Some(replica))
                if !message.entries.is_empty()
                    && replica.log().backlog().refuses_entries(is_short || replica.snapshots().awaits_memory()) => {}
            (Ok(message), Some(replica)) if replica.failure().is_none() && snapshot_point(&message).is_none() => {
                // The Raft library assumes that a leader never counts on an entry that the follower lacks.
                let counted_on = counted_on(&message).filter(|index| *index > replica.group().last_index());
                if let Some(index) = counted_on {
                    return self.is_reminded(id, Extent { term: Term(0), index });
                }
                let is_routine = confirms_leadership(&message) || responds_to_append(&message);
                replica.group_mut().step(message);
                if replica.group().conflict().is_some() {
                    return self.give_up_history(shard);
                }
                if !(is_routine && self.peers.send_heartbeats(replica, self.options.window_bytes_max)) {
                    self.run_queue.push(replica);
                }
            }
            (Err(error), _) => tracing::warn!(%shard, "message dropped: {error}"),
            _ => {}
        }
    }

    /// Frees the large buffers that are empty. Otherwise a burst would leave one for the log and one per peer in every engine.
    pub fn free_buffers(&mut self) {
        self.peers.outboxes.values_mut().for_each(|outbox| outbox.frames.shrink_to(KEPT_BYTES_MAX));
        self.log.free_if_empty();
        self.buffers.shrink();
    }

    pub const fn homes(&self) -> &Arc<Homes> {
        &self.peers.homes
    }

    pub fn peer(&mut self, node: &NodeName) -> Option<&mut PeerOutbox> {
        self.peers.outboxes.get_mut(node)
    }

    pub fn peers_mut(&mut self) -> impl Iterator<Item = (&NodeName, &mut PeerOutbox)> {
        self.peers.outboxes.iter_mut()
    }

    /// Called when a connection to a node is established, with the lease support from its handshake.
    pub fn peer_connected(&mut self, node: &NodeName, keeps_leases: bool) {
        self.peers.down.remove(node);
        for keyspace in self.replicas().filter_map(|replica| replica.keyspace()) {
            keyspace.note_absence();
        }
        self.peers.outboxes.insert(node.clone(), PeerOutbox { connected: true, ..PeerOutbox::default() });
        if keeps_leases {
            self.peers.lease_keepers.insert(node.clone());
        } else {
            self.peers.lease_keepers.remove(node);
        }
    }

    /// Called when the connection to a node breaks. `refused` means that nothing listens there any more, so its leaders are certainly gone
    /// and their followers need not wait for the election timeout.
    pub fn peer_lost(&mut self, node: &NodeName, refused: bool) {
        self.peers.lease_keepers.remove(node);
        if self.peers.outboxes.insert(node.clone(), PeerOutbox::default()).is_some_and(|before| before.connected) {
            let homes = &self.peers.homes;
            for replica in self.replicas.values_mut() {
                let there = replica.group().members().all().find(|id| homes.get(id) == Some(node));
                if let Some(id) = there {
                    replica.group_mut().report_unreachable(id);
                    // Run the replica, so that requests sent only to that node go to the others.
                    self.run_queue.push(replica);
                }
            }
        }
        if refused && !self.peers.down.contains_key(node) {
            self.peers.down.insert(node.clone(), self.timer.ticks());
            self.start_early_elections();
        }
    }

    /// Starts elections early, staggered by replica, in groups whose leader's node is known to be down.
    pub(super) fn start_early_elections(&mut self) {
        let ticks = self.timer.ticks();
        for (node, next_tick) in &mut self.peers.down {
            if *next_tick > ticks {
                continue;
            }
            *next_tick = ticks + EARLY_ELECTION_RETRY_TICKS;
            for replica in self.replicas.values_mut() {
                let leader = replica.group().leader();
                if leader.is_some_and(|id| self.peers.homes.get(&id) != Some(node)) {
                    continue;
                }
                let (gone, left): (Vec<ReplicaId>, Vec<ReplicaId>) =
                    replica.group().members().voters.iter().partition(|id| self.peers.homes.get(id) == Some(node));
                if let Some(order) = left.iter().position(|id| *id == replica.id()).filter(|_| !gone.is_empty()) {
                    replica.group_mut().shorten_election_timeout(1 + order * STAGGER_TICKS);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    #[test]
    fn shards_and_homes_are_found_across_gaps_in_their_ids() {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[node]]\nname = 'n2'\naddr = 'h:2'\n";
        let shards = [("a", "n2"), ("b", "n1"), ("c", "n2")]
            .map(|(name, node)| format!("[[shard]]\nname = '{name}'\nnodes = ['{node}']\n"));
        let file = ShardsConfig::parse(&format!("version = 1\n{nodes}{}", shards.concat()), "f").unwrap();
        let mut catalog = Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new());
        let retired = catalog.shards.remove(1);
        let homes = Homes::of(&catalog);
        assert_eq!((catalog.shard(retired.id), homes.get(&retired.replicas[0].id)), (None, None));
        assert_eq!(homes.get(&ReplicaId(0)), None);
        for shard in &catalog.shards {
            assert_eq!(catalog.shard(shard.id), Some(shard));
            shard.all_replicas().for_each(|replica| assert_eq!(homes.get(&replica.id), Some(&replica.node)));
        }
    }
}
