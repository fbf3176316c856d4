//! Tells the members of a group whose state is damaged, in a field of heartbeats and their responses that raft-rs leaves unused.
//!
//! A follower that waits for a snapshot confirms no reads and accepts no entries, and a damaged leader can send none. So without this,
//! damage on every replica would stop the group. Raft's safety does not depend on it.
//!
//! A follower requests no snapshot from a damaged leader, and a leader picks no damaged successor. A request from an
//! earlier term can still reach a new, damaged leader. That leader fails it instead of waiting for its own apply,
//! because it may need the follower for its first commit.
//!
//! A leader must commit the requested index before it can send a snapshot, and its quorum may need the damaged
//! follower. So that follower repeats its last acknowledgment. Under a new leader it withdraws the request until it has
//! an entry of the new term, and its next heartbeat response tells the leader so.
//!
//! A voter that is leaving the group takes over from a damaged leader if no other can, because that leader cannot bring
//! up the voter's replacement.

use raft::eraftpb::{Message, MessageType};

use super::Group;
use crate::consensus::membership::Integrity;
use crate::topology::ReplicaId;

#[derive(Debug, Default)]
pub(super) struct Damage {
    is_own: bool,
    peers: Vec<ReplicaId>,
    /// The peers that have reported in `term`. Followers do not hear each other, so a new leader must wait for their reports.
    heard: Vec<ReplicaId>,
    term: u64,
}

fn is_heartbeat(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse)
}

impl Damage {
    pub fn attach(&self, message: &mut Message) {
        message.reject |= self.is_own && is_heartbeat(message);
    }

    fn note(&mut self, heartbeat: &Message) {
        let from = ReplicaId(heartbeat.from);
        if heartbeat.term < self.term {
            return;
        }
        if heartbeat.term > self.term {
            self.term = heartbeat.term;
            self.heard.clear();
        }
        if !self.heard.contains(&from) {
            self.heard.push(from);
        }
        self.peers.retain(|peer| *peer != from);
        self.peers.extend(heartbeat.reject.then_some(from));
    }

    /// Whether a peer was damaged when it was last heard.
    pub fn has(&self, peer: ReplicaId) -> bool {
        self.peers.contains(&peer)
    }
}

impl Group {
    pub(super) fn integrity(&self, member: ReplicaId) -> Integrity {
        let damage = &self.damage;
        let is_me = member.0 == self.raw.raft.id;
        if is_me && damage.is_own || damage.has(member) {
            Integrity::Damaged
        } else if is_me || damage.term == self.raw.raft.term && damage.heard.contains(&member) {
            Integrity::Intact
        } else {
            Integrity::Unknown
        }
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
        if is_heartbeat(message) {
            self.damage.note(message);
        }
    }
}
