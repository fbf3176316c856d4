//! Node-level cross-shard transactions: routes their messages between shards, and opens the links that they need.

use super::{Engine, Replica, Turn};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::protocol::internal::frame::Kind;
use crate::protocol::internal::txn::TxnMessage;
use crate::protocol::reports::verification::MarkId;
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, ShardId, Slot, Term};

impl Engine {
    /// Handles a transaction message from another node.
    pub fn peer_cross_shard(&mut self, payload: &[u8], now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        self.is_active = true;
        let Some(message) = TxnMessage::decoded(payload) else {
            return tracing::warn!("message dropped: not a transaction message");
        };
        let Some((catalog, replica)) = self.catalog.as_ref().zip(self.replicas.get_mut(&message.to)) else { return };
        if replica.failure().is_none() {
            replica.receive_cross_shard(&message, catalog, &mut self.buffers.turn(now, wall, answers));
            // The replica's next turn sends its responses.
            self.mark(message.to);
        }
    }

    /// Aborts a lost coordinator's locks in a shard. Returns their slots, or `None` if this node does not lead the shard.
    pub fn release_locks(
        &mut self,
        (shard, coordinator): (ShardId, ShardId),
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) -> Option<Vec<Slot>> {
        self.mark(shard);
        let (catalog, replica) = self.catalog.as_ref().zip(self.replicas.get_mut(&shard))?;
        replica.release_locks(coordinator, catalog, &mut self.buffers.turn(now, wall, answers))
    }

    /// Pauses new cross-shard work on a leader. Returns `Some(None)` while work is draining, then its term. `None` if it cannot pause.
    pub fn begin_pause(&mut self, shard: ShardId, pause: (MarkId, &[ShardId]), now: Moment) -> Option<Option<Term>> {
        self.is_active = true;
        let (txn, log) = self.replicas.get_mut(&shard)?.txn_mut();
        let is_still = txn.begin_pause(pause, log.keyspace()?, now, self.conditions.round_trip)?;
        Some(is_still.then(|| log.group().term()))
    }

    /// Ends the pause. Returns the leader's term if the pause was still in effect.
    pub fn end_pause(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<Term> {
        self.mark(shard);
        let (txn, log) = self.replicas.get_mut(&shard)?.txn_mut();
        txn.end_pause(id, now).then(|| log.group().term())
    }

    /// Drives a replica's transactions, if it leads, and sends their messages.
    #[inline]
    pub(super) fn drive_cross_shard(&mut self, replica: &mut Replica, turn: &mut Turn<'_>) {
        if let Some(catalog) = self.catalog.as_ref().filter(|_| replica.failure().is_none()) {
            replica.drive_cross_shard(catalog, turn);
        }
        let messages = replica.take_txn_messages();
        if !messages.is_empty() {
            // Links are opened on demand, at the first transaction that involves a node's shards.
            for (to, _) in &messages {
                if let Some(node) = self.peers.homes().get(to).filter(|node| self.peers.is_unknown(node)).cloned() {
                    self.meet(&node);
                }
            }
            self.peers.post(Kind::CrossShard, messages);
        }
    }
}
