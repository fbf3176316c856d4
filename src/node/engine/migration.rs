//! Node-level slot migration: routes migration messages between shards, and opens the links that they need.

use std::time::Duration;

use super::{Engine, PEER_BYTES_MAX, Replica, Room, Turn};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::node::engine::{EngineAction, NodeAction};
use crate::node::replica::MoveEnvelope;
use crate::protocol::internal::frame::{Kind, put_message, split_numbered};
use crate::protocol::internal::migration::{MoveBody, MoveMessage};
use crate::topology::{LogTime, NodeName, ShardId};

/// Migration and transaction messages are dropped while more than this is queued for a peer, since Raft heartbeats share the link.
const MOVE_BYTES_MAX: usize = PEER_BYTES_MAX / 16;
/// The most messages between two leaders on this node that are delivered in one batch.
const LOCAL_MESSAGES_MAX: usize = 64;
/// Ticks between two checks of migration progress.
pub(super) const LOOK_TICKS: u64 = 10;

impl Engine {
    /// Lowers the node's migration rate if this engine's tick is `late`, or its clients see high latency.
    pub(super) fn pace_moves(&mut self, late: Duration, now: Moment) {
        let is_used = self.bucket.is_used(now);
        let clients_wait = self.waits.tick(self.conditions.slots_move || self.slots_move || is_used);
        if is_used {
            self.bucket.report(late, clients_wait);
        }
    }

    /// Handles a migration message from another node.
    pub fn peer_move(&mut self, payload: &[u8], now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        self.is_active = true;
        let message = match MoveMessage::decode(payload) {
            Ok(message) => message,
            Err(error) => return tracing::warn!("message dropped: {error}"),
        };
        let (shard, Some(catalog)) = (message.to, self.catalog.clone()) else { return };
        let Some(replica) = self.replicas.get_mut(&shard).filter(|r| r.failure().is_none()) else { return };
        // Start no import on a nearly full disk, and pause those in progress on a full one. The source retries.
        let needed = match message.body {
            MoveBody::Start { .. } => Room::Enough,
            MoveBody::Piece { urgent: false, .. } => Room::Little,
            _ => Room::Nothing,
        };
        if replica.room().room < needed {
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
            let Some((kind, message)) = self.local_messages.pop_front() else { break };
            match split_numbered(&message).map(|(to, _)| ShardId(to)) {
                Ok(to) if !self.replicas.contains_key(&to) => {
                    self.actions.push(EngineAction::Forward(to, kind, message))
                }
                _ if kind == Kind::Move => self.peer_move(&message, now, wall, answers),
                _ => self.peer_cross_shard(&message, now, wall, answers),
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
        let (mut messages, mut partners) = (Vec::new(), Vec::new());
        for replica in self.replicas.values_mut() {
            partners.extend(replica.moves_with());
            if replica.log().is_leading() && replica.failure().is_none() {
                let mut turn = self.buffers.turn(now, wall, answers);
                messages.extend(replica.review_moves(&catalog, &self.bucket, &mut turn));
                if replica.has_unproposed() {
                    replica.schedule(&mut self.dirty);
                }
            }
        }
        self.post(Kind::Move, messages);
        self.slots_move = !partners.is_empty();
        let replicas = partners.iter().filter_map(|shard| catalog.shard(*shard)).flat_map(|it| it.all_replicas());
        replicas.for_each(|replica| self.meet(&replica.node));
    }

    pub(super) fn is_stranger(&self, node: &NodeName) -> bool {
        *node != self.node && !self.peers.contains_key(node)
    }

    /// Asks for a link to a node, unless it has been asked for. Messages are dropped until the link is up, and resent.
    pub(super) fn meet(&mut self, node: &NodeName) {
        if self.is_stranger(node) {
            self.peers.insert(node.clone(), super::PeerOutbox::default());
            self.actions.push(NodeAction::Meet(node.clone()).into());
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
            if outbox.connected && outbox.frame_bytes() <= MOVE_BYTES_MAX {
                put_message(&mut outbox.frames, kind, |out| out.extend_from_slice(&message));
            }
        }
    }
}
