//! Transactions between the shards of this node and others: their messages, and the links that these go over.

use super::{Engine, NodeAction, PeerOutbox, Replica, Turn};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::node::replica::MoveEnvelope;
use crate::protocol::internal::frame::Kind;
use crate::protocol::internal::txn::TxnMessage;
use crate::protocol::reports::verification::MarkId;
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, ShardId, Slot, Term};

impl Engine {
    /// Takes one message about a transaction from another node.
    pub fn peer_cross_shard(&mut self, payload: &[u8], now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        self.activity.note();
        let Some(message) = TxnMessage::decoded(payload) else {
            return tracing::warn!("message dropped: it is none about a transaction");
        };
        let Some((catalog, replica)) = self.catalog.as_ref().zip(self.replicas.get_mut(&message.to)) else { return };
        if replica.failed.is_none() {
            let (scratch, spans) = (&mut self.scratch, &mut self.spans);
            replica.hear_cross_shard(&message, catalog, &mut Turn { now, wall, answers, scratch, spans, seed: 0 });
            // Its turn sends what it has to say.
            self.mark(message.to);
        }
    }

    /// Ends the locks that a lost coordinator has in a shard that is led here. Returns their slots; none: it is not.
    pub fn release_locks(
        &mut self,
        (shard, coordinator): (ShardId, ShardId),
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) -> Option<Vec<Slot>> {
        self.mark(shard);
        let (catalog, replica) = self.catalog.as_ref().zip(self.replicas.get_mut(&shard))?;
        let (scratch, spans) = (&mut self.scratch, &mut self.spans);
        replica.release_locks(coordinator, catalog, &mut Turn { now, wall, answers, scratch, spans, seed: 0 })
    }

    /// Lets a leader begin nothing that spans shards. Returns its term once all is over that had begun; the outer none: it cannot.
    pub fn stand_still(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<Option<Term>> {
        self.activity.note();
        let replica = self.replicas.get_mut(&shard)?;
        let is_still =
            replica.txn.stand_still(id, replica.machine.keyspace()?, now, self.clocks.farthest().allowance())?;
        Some(is_still.then(|| replica.group.term()))
    }

    /// Lets it go on. Returns its term if it has stood still until now.
    pub fn go_on(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<Term> {
        self.mark(shard);
        let replica = self.replicas.get_mut(&shard)?;
        replica.txn.go_on(id, now).then(|| replica.group.term())
    }

    /// Lets a replica do its part, if it leads.
    #[inline]
    pub(super) fn drive_cross_shard(&mut self, replica: &mut Replica, turn: &mut Turn<'_>) {
        if let Some(catalog) = self.catalog.as_ref().filter(|_| replica.failed.is_none()) {
            replica.drive_cross_shard(catalog, turn);
        }
        if !replica.txn.letters.is_empty() {
            let letters = std::mem::take(&mut replica.txn.letters);
            self.meet(&letters);
            self.post(Kind::CrossShard, letters);
        }
    }

    /// Nodes are linked from the first transaction that their shards share. Its messages are lost until then, and sent again.
    fn meet(&mut self, letters: &[MoveEnvelope]) {
        for node in letters.iter().filter_map(|(to, _)| self.homes.get(to)) {
            if *node != self.node && !self.peers.contains_key(node) {
                self.peers.insert(node.clone(), PeerOutbox::default());
                self.actions.push(NodeAction::PeersChanged);
            }
        }
    }
}
