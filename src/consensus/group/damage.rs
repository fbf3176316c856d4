//! Tells the members of a group whose state is damaged, in a field of heartbeats and their responses that raft-rs leaves unused.
//!
//! A follower that waits for a snapshot confirms no reads and accepts no entries, and a damaged leader can send none. So without this,
//! damage on every replica would stop the group. Safety does not depend on it.

use raft::eraftpb::{Message, MessageType};

use super::Group;
use crate::topology::ReplicaId;

#[derive(Debug, Default)]
pub(super) struct Damage {
    is_own: bool,
    peers: Vec<ReplicaId>,
}

fn is_heartbeat(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse)
}

impl Damage {
    pub fn attach(&self, message: &mut Message) {
        message.reject |= self.is_own && is_heartbeat(message);
    }

    /// Whether a peer was damaged when it was last heard.
    pub fn has(&self, peer: ReplicaId) -> bool {
        self.peers.contains(&peer)
    }
}

impl Group {
    pub(super) fn is_damaged(&self, member: ReplicaId) -> bool {
        if member.0 == self.raw.raft.id { self.damage.is_own } else { self.damage.has(member) }
    }

    pub fn announce_damage(&mut self, is_damaged: bool) {
        self.damage.is_own = is_damaged;
        if is_damaged {
            for (_, progress) in self.raw.raft.mut_prs().iter_mut() {
                progress.pending_request_snapshot = raft::INVALID_INDEX;
            }
        }
    }

    #[inline]
    pub(super) fn note_damage(&mut self, message: &Message) {
        if (message.reject || !self.damage.peers.is_empty()) && is_heartbeat(message) {
            let from = ReplicaId(message.from);
            self.damage.peers.retain(|peer| *peer != from);
            self.damage.peers.extend(message.reject.then_some(from));
        }
    }
}
