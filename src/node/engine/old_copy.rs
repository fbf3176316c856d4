//! Rollback detection: finds out that this node has lost data because its machine was rolled back or its directory restored from a backup.
//!
//! Raft assumes that a replica never loses its term or an entry that it acknowledged. A leader knows both for each follower, and every node
//! remembers what it knew as leader. The first message on each connection ([`Kind::Acknowledged`]), before any Raft message, tells the
//! receiver what the sender remembers of it. A node that has less must not take part: a majority that includes it could elect a leader that
//! lacks acknowledged entries, and it could vote twice in a term.
//!
//! None of this is persisted. So a cluster whose nodes were all restored from one backup starts normally, and a rolled-back node that
//! returns after all others have restarted is treated as a slow follower.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Engine, NodeAction};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::wire::Wire;
use crate::topology::{Level, LogIndex, NodeName, ReplicaId, ShardId, Term};

/// A replica's durable progress, which must never regress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// A term that it has reached.
    pub term: Term,
    /// A committed entry that it has.
    pub index: LogIndex,
}

/// A replica that has lost data that it acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCopy {
    pub shard: ShardId,
    pub replica: ReplicaId,
    /// What it had acknowledged.
    pub had: Extent,
    /// What it has now.
    pub has: Extent,
}

/// What this node's leaders knew of their followers.
pub type Acknowledged = BTreeMap<ReplicaId, Extent>;

impl Engine {
    /// Records the progress of the followers of this node's leaders. Call it periodically.
    pub(super) fn note_acknowledged(&mut self) {
        for replica in self.replicas.values().filter(|replica| replica.group().leads_surely()) {
            let (term, committed) = (replica.group().term(), replica.group().committed());
            // Uncommitted entries may be overwritten. A follower that has acknowledged nothing in this term may not know the term.
            let followers = replica.group().matched().into_iter().filter(|(id, ..)| *id != replica.id());
            for (id, matched, _) in followers.filter(|(_, matched, _)| *matched > LogIndex(0)) {
                let extent = self.acknowledged.entry(id).or_default();
                *extent = Extent { term: extent.term.max(term), index: extent.index.max(matched.min(committed)) };
            }
        }
    }

    /// Tells a newly connected node what its replicas have acknowledged.
    pub(super) fn remind(&mut self, node: &NodeName) {
        let Some(outbox) = self.peers.get_mut(node).filter(|outbox| outbox.level > Level::FIRST) else { return };
        self.acknowledged.retain(|id, _| self.homes.contains_key(id));
        let theirs = self.acknowledged.iter().filter(|(id, _)| self.homes.get(id) == Some(node));
        put_message(&mut outbox.frames, Kind::Acknowledged, |out| {
            for (id, extent) in theirs {
                for number in [id.0, extent.term.0, extent.index.0] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
            }
        });
    }

    /// Handles another node's record of what this node acknowledged.
    pub fn peer_reminds(&mut self, payload: &[u8]) {
        let rest = &mut &*payload;
        while let (Some(id), Some(term), Some(index)) = (Wire::take(rest), Wire::take(rest), Wire::take(rest)) {
            self.is_reminded(id, Extent { term, index });
        }
    }

    /// Checks that a local replica still has what a peer says that it acknowledged.
    pub(super) fn is_reminded(&mut self, id: ReplicaId, had: Extent) {
        let Some(replica) = self.replicas.values().find(|replica| replica.id() == id) else { return };
        let has = Extent { term: replica.group().term(), index: replica.group().last_index() };
        if has.term < had.term || has.index < had.index {
            self.actions.push(NodeAction::OldCopy(OldCopy { shard: replica.shard(), replica: id, had, has }));
            // Stop sending to all peers.
            self.peers.clear();
        }
    }
}
