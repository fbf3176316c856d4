//! Rollback detection: finds out that this node has lost data because its machine was rolled back or its directory restored from a backup.
//!
//! Raft assumes that a replica never loses its term or an entry that it acknowledged. A leader knows both for each follower, and every node
//! remembers what it knew as leader. The first message on each connection (`Kind::Acknowledged`), before any Raft message, tells the
//! receiver what the sender remembers of it. A node that has less must not take part: a majority that includes it could elect a leader that
//! lacks acknowledged entries, and it could vote twice in a term.
//!
//! None of this is persisted. So a cluster whose nodes were all restored from one backup starts normally, and a rolled-back node that
//! returns after all others have restarted is treated as a slow follower.

use super::Engine;
use crate::node::actions::NodeAction;
use crate::node::actions::{Extent, OldCopy};
use crate::node::replica::Replica;
use crate::protocol::wire::Wire;
use crate::topology::{ReplicaId, ShardId};

/// What a leader knows of its followers.
pub(super) fn acknowledged(leader: &Replica) -> impl Iterator<Item = (ReplicaId, Extent)> {
    let (term, committed, own) = (leader.group().term(), leader.group().committed(), leader.id());
    // Uncommitted entries may be overwritten. A follower that has acknowledged nothing in this term may not know the term.
    let followers = leader.group().matched().into_iter().filter(move |(id, matched, _)| *id != own && matched.0 > 0);
    followers.map(move |(id, matched, _)| (id, Extent { term, index: matched.min(committed) }))
}

impl Engine {
    /// Handles another node's record of what this node acknowledged.
    pub fn peer_reminds(&mut self, payload: &[u8]) {
        let rest = &mut &*payload;
        while let (Some(id), Some(term), Some(index)) = (Wire::take(rest), Wire::take(rest), Wire::take(rest)) {
            self.is_reminded(id, Extent { term, index });
        }
    }

    /// Whether a replica was found to have lost data. The node must then send nothing more.
    pub const fn is_rolled_back(&self) -> bool {
        self.is_rolled_back
    }

    /// Checks that a local replica still has what a peer says that it acknowledged.
    pub(super) fn is_reminded(&mut self, id: ReplicaId, had: Extent) {
        let Some(replica) = self.replicas.values().find(|replica| replica.id() == id) else { return };
        let has = Extent { term: replica.group().term(), index: replica.group().last_index() };
        if has.term < had.term || has.index < had.index {
            self.actions.push(
                NodeAction::OldCopy(OldCopy {
                    shard: replica.shard(),
                    replica: id,
                    had,
                    has,
                    has_other_history: false,
                })
                .into(),
            );
            self.is_rolled_back = true;
        }
    }

    /// Seals a replica whose group has found a [conflict](crate::consensus::Group::conflict). Where that is not possible, the whole data
    /// directory is given up.
    #[cold]
    pub(super) fn give_up_history(&mut self, shard: ShardId) {
        let replica = self.replicas.get_mut(&shard).expect("it has just received a message");
        let group = replica.group();
        let (index, term) = group.conflict().expect("there is a conflict");
        let has = Extent { term: group.term_at(group.committed()).unwrap_or_default(), index: group.committed() };
        let found = OldCopy { shard, replica: replica.id(), had: Extent { term, index }, has, has_other_history: true };
        match replica.seal_other_history() {
            Some(record) => {
                self.run_queue.push(replica);
                self.actions.push(NodeAction::OtherHistory { found, record }.into());
            }
            None => {
                self.actions.push(NodeAction::OldCopy(found).into());
                self.is_rolled_back = true;
            }
        }
    }
}
