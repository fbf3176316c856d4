//! Node-level slot migration: routes migration messages between shards, and opens the links that they need.

use std::time::Duration;

use super::{Engine, Replica, Turn};
use crate::net::Moment;
use crate::node::actions::{EngineAction, NodeAction};
use crate::node::answers::Answers;
use crate::node::limits::disk_room::Room;
use crate::node::memory::{MoveRoom, RoomRequest};
use crate::node::migration::{Bucket, Waits, encoded};
use crate::protocol::internal::frame::{Kind, split_numbered};
use crate::protocol::internal::migration::{MoveBody, MoveMessage, RoomAnswer};
use crate::topology::{LogTime, NodeName, ReplicaId, ShardId};

/// The most messages between two leaders on this node that are delivered in one batch.
const LOCAL_MESSAGES_MAX: usize = 64;
/// Ticks between two checks of migration progress.
pub(super) const LOOK_TICKS: u64 = 10;

/// Adapts the node's migration rate to what an engine observes.
pub(super) struct MovePace {
    /// The rate limiter for outgoing slot migrations.
    bucket: Bucket,
    room: MoveRoom,
    /// Whether a shard here had a migration in progress at the last check.
    slots_move: bool,
}

impl MovePace {
    pub const fn new(bucket: Bucket, room: MoveRoom) -> Self {
        Self { bucket, room, slots_move: false }
    }

    pub const fn slots_move(&self) -> bool {
        self.slots_move
    }

    /// Lowers the rate if this engine's tick is `late`, or its clients see high latency.
    pub fn tick(&self, late: Duration, waits: &Waits, slots_move_on_node: bool, now: Moment) {
        let is_used = self.bucket.is_used(now);
        let clients_wait = waits.tick(slots_move_on_node || self.slots_move || is_used);
        if is_used {
            self.bucket.report(late, clients_wait);
        }
    }
}

impl Engine {
    /// Notes whether slots are leaving this node, which frees room for those that wait to come.
    pub(super) fn look_for_leaving_slots(&self, now: Moment) {
        self.moves.room.expire(now);
        let Some(catalog) = self.catalog.as_ref().filter(|_| self.shared.memory.evicts()) else { return };
        let is_elsewhere = |shard| catalog.shard(shard).is_some_and(|it| it.any_replica_on(self.peers.own()).is_none());
        let mut exports = self.replicas.values().filter_map(Replica::keyspace).flat_map(|keyspace| keyspace.exports());
        if exports.any(|export| is_elsewhere(export.to)) {
            self.moves.room.note_freeing(now);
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
        if let MoveBody::Reserve { held_bytes, more_bytes, kind } = message.body {
            let from = message.from;
            let me = replica.log().id();
            // The source may have finished a batch that this replica is still importing.
            let arrived_bytes = replica.keyspace().map_or(0, |keyspace| {
                keyspace.imports().filter(|it| it.id.source == from).map(|it| it.bytes(keyspace)).sum()
            });
            let held_bytes = held_bytes.max(arrived_bytes);
            let source = catalog.shard(from).zip(self.peers.homes().get(&me));
            let is_local = source.is_some_and(|(source, node)| source.any_replica_on(node).is_some());
            let request = RoomRequest { from, to: shard, held_bytes, more_bytes, is_local, kind, arrived_bytes };
            let answer = self.moves.room.reserve(request, &self.shared.memory, now);
            replica.share_mut().count_imports(answer == RoomAnswer::NoLimit || self.moves.room.evicts_for(shard));
            let answer = MoveBody::Room(answer);
            return self.post_moves(vec![(message.replica, encoded(from, (shard, me), message.id, answer))]);
        }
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
        let messages = replica.receive_move(&message, &catalog, &self.moves.bucket, &mut turn);
        self.post_moves(messages);
        self.mark(shard);
    }

    fn post_moves(&mut self, messages: Vec<(ReplicaId, Vec<u8>)>) {
        for (to, _) in &messages {
            if let Some(node) = self.peers.homes().get(to).filter(|node| self.peers.is_unknown(node)).cloned() {
                self.meet(&node);
            }
        }
        self.peers.post(Kind::Move, messages);
    }

    /// Delivers messages between leaders on this node. Returns whether there were any.
    pub(super) fn deliver_local_messages(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) -> bool {
        let count = self.peers.local_message_count().min(LOCAL_MESSAGES_MAX);
        for _ in 0..count {
            let Some((kind, message)) = self.peers.pop_local_message() else { break };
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
        let messages = replica.drive_moves(catalog, &self.moves.bucket, turn);
        self.post_moves(messages);
    }

    /// Called periodically: updates statistics, and ensures that there are links to all migration peers.
    pub(super) fn look_at_moves(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let Some(catalog) = self.catalog.clone() else { return };
        let (mut messages, mut partners) = (Vec::new(), Vec::new());
        for replica in self.replicas.values_mut() {
            partners.extend(replica.moves_with());
            if replica.log().is_leading() && replica.failure().is_none() {
                let mut turn = self.buffers.turn(now, wall, answers);
                messages.extend(replica.review_moves(&catalog, &self.moves.bucket, &mut turn));
                if replica.has_unproposed() {
                    self.run_queue.push(replica);
                }
            }
        }
        self.post_moves(messages);
        self.moves.slots_move = !partners.is_empty();
        let replicas = partners.iter().filter_map(|shard| catalog.shard(*shard)).flat_map(|it| it.all_replicas());
        replicas.for_each(|replica| self.meet(&replica.node));
    }

    /// Asks for a link to a node, unless it has been asked for. Messages are dropped until the link is up, and resent.
    pub(super) fn meet(&mut self, node: &NodeName) {
        if self.peers.is_unknown(node) {
            self.peers.add(node.clone());
            self.actions.push(NodeAction::Meet(node.clone()).into());
        }
    }
}
