//! Node-level slot migration: routes migration messages between shards, and opens the links that they need.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Engine, PEER_BYTES_MAX, Replica, Room, Turn};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::node::engine::NodeAction;
use crate::node::migration::MoveOptions;
use crate::node::replica::MoveEnvelope;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::internal::migration::{MoveBody, MoveMessage};
use crate::topology::{LogTime, NodeName, ShardId};

/// Migration and transaction messages are dropped while more than this is queued for a peer, since Raft heartbeats share the link.
const MOVE_BYTES_MAX: usize = PEER_BYTES_MAX / 16;
/// The most messages between two leaders on this node that are delivered in one batch.
const LOCAL_MESSAGES_MAX: usize = 64;
/// Ticks between two checks of migration progress.
pub(super) const LOOK_TICKS: u64 = 10;

impl Engine {
    pub const fn move_options(&self) -> MoveOptions {
        self.options.moves
    }

    /// The current migration rate limit of this node, in bytes per second.
    pub fn moves_rate(&self) -> u64 {
        self.bucket.rate()
    }

    /// Adapts the migration rate at each tick. It drops when the tick is `late` or clients see high latency.
    pub(super) fn pace_moves(&mut self, late: Duration, now: Moment) {
        let clients_wait = self.waits.tick(self.slots_move || self.bucket.is_used(now));
        self.bucket.tick(late, clients_wait, now);
    }

    /// Handles a migration message from another node.
    pub fn peer_move(&mut self, payload: &[u8], now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        self.activity.note();
        let message = match MoveMessage::decode(payload) {
            Ok(message) => message,
            Err(error) => return tracing::warn!("message dropped: {error}"),
        };
        let (shard, Some(catalog)) = (message.to, self.catalog.clone()) else { return };
        let Some(replica) = self.replicas.get_mut(&shard).filter(|r| r.failure().is_none()) else { return };
        // Start no import on a nearly full disk: the source retries. Imports in progress continue.
        if replica.room().room < Room::Enough && matches!(message.body, MoveBody::Start { .. }) {
            return;
        }
        let mut turn = self.buffers.turn(now, wall, answers);
        let messages = replica.receive_move(&message, &catalog, &self.bucket, &mut turn);
        self.post(Kind::Move, messages);
        self.mark(shard);
    }

    /// Delivers messages between leaders on this node. Returns whether there were any.
    pub(super) fn deliver_local_messages(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) -> bool {
        let count = self.local_messages.len().min(LOCAL_MESSAGES_MAX);
        for _ in 0..count {
            match self.local_messages.pop_front() {
                Some((Kind::Move, message)) => self.peer_move(&message, now, wall, answers),
                Some((_, message)) => self.peer_cross_shard(&message, now, wall, answers),
                None => break,
            }
        }
        count > 0
    }

    /// Drives a replica's migrations, if it leads.
    pub(super) fn drive_moves(&mut self, replica: &mut Replica, turn: &mut Turn<'_>) {
        if replica.shard() == ShardId::CATALOG || replica.failure().is_some() {
            return;
        }
        let Some(catalog) = &self.catalog else { return };
        let messages = replica.drive_moves(catalog, &self.bucket, turn);
        self.post(Kind::Move, messages);
    }

    /// Called periodically: updates statistics, and ensures that there are links to all migration peers.
    pub(super) fn look_at_moves(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let Some(catalog) = self.catalog.clone() else { return };
        let shards: Vec<ShardId> = self.replicas.keys().copied().filter(|shard| *shard != ShardId::CATALOG).collect();
        for shard in shards {
            let Some(replica) = self.replicas.get_mut(&shard).filter(|r| r.failure().is_none()) else { continue };
            let mut turn = self.buffers.turn(now, wall, answers);
            let messages = replica.review_moves(&catalog, &self.bucket, &mut turn);
            self.post(Kind::Move, messages);
        }
        self.meet_movers();
    }

    /// Adds as peers the nodes of all shards that this node's shards exchange slots with, in planned or running migrations.
    pub(super) fn meet_movers(&mut self) {
        let Some(catalog) = &self.catalog else { return };
        let is_here =
            |shard: ShardId| catalog.shard(shard).is_some_and(|record| record.replica_on(&self.node).is_some());
        let mut others: BTreeSet<ShardId> = self.replicas().flat_map(Replica::moves_with).collect();
        self.slots_move = !others.is_empty();
        for shard in catalog.data_shards() {
            for wanted in catalog.moves_wanted(shard.id) {
                if is_here(shard.id) || is_here(wanted.shard) {
                    others.extend([shard.id, wanted.shard]);
                }
            }
        }
        let records = others.iter().filter_map(|shard| catalog.shard(*shard));
        let nodes = records.flat_map(|record| record.all_replicas()).map(|replica| &replica.node);
        let strangers: Vec<NodeName> =
            nodes.filter(|node| **node != self.node && !self.peers.contains_key(*node)).cloned().collect();
        if !strangers.is_empty() {
            self.peers.extend(strangers.into_iter().map(|node| (node, super::PeerOutbox::default())));
            self.actions.push(NodeAction::PeersChanged);
        }
    }

    pub(super) fn post(&mut self, kind: Kind, messages: Vec<MoveEnvelope>) {
        for (to, message) in messages {
            let Some(node) = self.homes.get(&to) else { continue };
            if *node == self.node {
                self.local_messages.push_back((kind, message));
                continue;
            }
            let Some(outbox) = self.peers.get_mut(node) else { continue };
            if outbox.connected && outbox.frames.len() <= MOVE_BYTES_MAX {
                put_message(&mut outbox.frames, kind, |out| out.extend_from_slice(&message));
            }
        }
    }
}
