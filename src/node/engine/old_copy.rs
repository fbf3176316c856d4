//! Whether this node's data is what it was: its machine may have been rolled back, or its directory restored from a backup.
//!
//! What a replica acknowledged is on its disk for ever, and its term too. A leader knows both of its followers, and every node remembers what it
//! knew as a leader. The first that a node hears over each connection is what the other one remembers of it ([`Kind::Acknowledged`]), before
//! any message of a group. Who has less must not take part: a majority that counts on it may elect a leader without what was acknowledged, and it
//! may vote twice in a term.
//!
//! Nothing of this is on disk. So a cluster whose nodes were all restored from one backup starts as it was, and a copy that comes back
//! after all others were started anew is taken for a slow follower.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Engine, NodeAction};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::topology::{Level, LogIndex, NodeName, ReplicaId, ShardId, Term};

const RECORD_BYTES: usize = 24;

/// How far a replica's log goes, durably and for good.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// A term that it has reached.
    pub term: Term,
    /// A committed entry that it has.
    pub index: LogIndex,
}

/// A replica that has less than it had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCopy {
    /// Its shard.
    pub shard: ShardId,
    /// The member of the group.
    pub replica: ReplicaId,
    /// What it had acknowledged.
    pub had: Extent,
    /// What it has.
    pub has: Extent,
}

/// What this node's leaders knew of their followers.
pub type Acknowledged = BTreeMap<ReplicaId, Extent>;

impl Engine {
    /// Notes what the followers of this node's leaders have. To be called now and then.
    pub(super) fn note_acknowledged(&mut self) {
        for replica in self.replicas.values().filter(|replica| replica.group.leads_surely()) {
            let (term, committed) = (replica.group.term(), replica.group.committed());
            // What is not committed may be replaced. Who has confirmed nothing in this term may not have heard of it.
            let followers = replica.group.matched().into_iter().filter(|(id, ..)| *id != replica.id);
            for (id, matched, _) in followers.filter(|(_, matched, _)| *matched > LogIndex(0)) {
                let extent = self.acknowledged.entry(id).or_default();
                *extent = Extent { term: extent.term.max(term), index: extent.index.max(matched.min(committed)) };
            }
        }
    }

    /// Tells a node to which a connection was made what it acknowledged.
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

    /// Another node says what this one acknowledged.
    pub fn peer_reminds(&mut self, payload: &[u8]) {
        for record in payload.chunks_exact(RECORD_BYTES) {
            let number = |at: usize| u64::from_le_bytes(record[at..at + 8].try_into().expect("eight bytes"));
            let had = Extent { term: Term(number(8)), index: LogIndex(number(16)) };
            self.is_reminded(ReplicaId(number(0)), had);
        }
    }

    /// A replica here had acknowledged so much, says who counts on it.
    pub(super) fn is_reminded(&mut self, id: ReplicaId, had: Extent) {
        let Some(replica) = self.replicas.values().find(|replica| replica.id == id) else { return };
        let has = Extent { term: replica.group.term(), index: replica.group.last_index() };
        if has.term < had.term || has.index < had.index {
            self.actions.push(NodeAction::OldCopy(OldCopy { shard: replica.shard, replica: id, had, has }));
            // Nobody hears of this node any more.
            self.peers.clear();
        }
    }
}
