//! The wrapper around the Raft library (`raft` 0.7, TiKV's raft-rs). No code outside this folder uses the library directly.
//!
//! A [`Group`] is one replica of one Raft group: a pure state machine without clock, disk or sockets.
//! The caller feeds it ticks, messages, proposals and reads, and handles its [`GroupActions`] in this order:
//!
//! 1. [`Group::collect`] fills [`GroupActions`] from a raft-rs `Ready`: messages to send now, entries and hard state to write,
//!    committed entries to apply, and confirmed reads.
//! 2. The caller writes the entries and hard state to its log, and syncs. It may call [`Group::collect`] again in the meantime,
//!    but must write the results in order.
//! 3. The caller passes the number of the newest durable `Ready` to [`Group::persisted`]. Only then may it send the
//!    [`PendingMessages`] up to that number, because they are acknowledgments or votes.
//!
//! Invariants that raft-rs requires (docs/internals/node.md, Raft):
//! - A group starts from a snapshot at [`BIRTH_INDEX`] that lists its members. So an empty new replica is always sent a snapshot. With
//!   plain entries it would have no voters, and panic.
//! - Only the leader proposes. A follower would forward the entry, and the outcome would never be reported.
//! - Reads use `ReadOnlyOption::Safe`. The raft-rs lease has no clock, so a paused leader would return stale data.
//! - A ReadIndex context is never reused, because two requests with the same context get only one response.
//! - ReadIndex requests are retried, because the library drops them until a leader has committed an entry of its term.
//! - Only one membership change is made at a time, because the library turns a second one into an empty entry.
//! - The result of every snapshot transfer is reported, even a failure, or the library sends that follower nothing
//!   more.
//! - All logs are opened before any group ticks, or the group that was opened first wins every election.
//! - Appends whose entries do not follow their index are dropped. `batch_append` produces them when a leader backs up
//!   in a follower's log within one turn, and the follower would acknowledge entries that it lacks.
//! - Each peer has one ordered connection, because reordered rejections confuse the library.
//!
//! Out of scope: clocks, and therefore leases (which build on [`Reign`]), and the meaning of entries.
//!
//! The reference is Diego Ongaro's thesis, *Consensus: Bridging Theory and Practice* (Stanford, 2014): elections and
//! log replication (chapter 3), leadership transfer (§3.10), learners (§4.2.1), joint consensus (§4.3), snapshots and
//! checkpoints (chapter 5), write IDs and the reply cache (§6.3), ReadIndex (§6.4), read leases (§6.4.1) and pre-vote
//! (§9.6).

mod change;
mod codec;
mod group;
mod log_window;
mod membership;
mod spool;

pub use codec::{CodecError, decode_message, encode_in_parts, encode_message};
pub use group::{
    Committed, FollowerLag, Group, GroupActions, GroupOptions, LagStage, PendingMessages, ProposeError, ReadAnswer,
    Reign, RestoreError, Restored, VoterTime,
};
pub use log_window::LogEntry;
pub use membership::{LeaderView, MemberProgress, MembershipStep, Standstill, left_to_do, next_step};
pub use spool::{SpoolBlock, SpoolOutcome, SpoolTask, SpoolUsage};

use raft::eraftpb::Snapshot;

use crate::protocol::wire::Wire;
use crate::topology::{LogIndex, ReplicaId, Revision, Term};

/// A message between replicas of a group. Opaque except for [`snapshot_point`], and encoded by [`encode_message`].
pub type Message = raft::eraftpb::Message;

/// Whether a message only serves to confirm the leadership, so that [`Group::take_heartbeats`] usually has the whole reaction to it.
pub fn confirms_leadership(message: &Message) -> bool {
    use raft::eraftpb::MessageType::{MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndex};
    matches!(message.get_msg_type(), MsgHeartbeat | MsgHeartbeatResponse | MsgReadIndex)
}

/// Whether a message acknowledges or rejects an append. Unless that commits an entry, the group usually has no work afterwards.
pub fn responds_to_append(message: &Message) -> bool {
    message.get_msg_type() == raft::eraftpb::MessageType::MsgAppendResponse
}

/// Whether a message brings entries for the log. ReadIndex messages also have an entry, which only holds their context.
pub fn appends_entries(message: &Message) -> bool {
    message.get_msg_type() == raft::eraftpb::MessageType::MsgAppend && !message.entries.is_empty()
}

/// The index of the snapshot that every group starts from.
pub const BIRTH_INDEX: LogIndex = LogIndex(5);
/// The term of that snapshot.
pub const BIRTH_TERM: Term = Term(5);

/// The members of a group at some index.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Members {
    pub voters: Vec<ReplicaId>,
    /// Members that receive the log but do not vote.
    pub learners: Vec<ReplicaId>,
    /// During joint consensus: the old voters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters_outgoing: Vec<ReplicaId>,
    /// During joint consensus: voters that will become learners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learners_next: Vec<ReplicaId>,
    /// Whether the group leaves joint consensus automatically.
    #[serde(default)]
    pub auto_leave: bool,
    /// The catalog revision of the last change. It acts as a fencing token: a leader that knows only an older revision must not change the
    /// members, because it could bring back a replica that the cluster has since removed.
    #[serde(default)]
    pub revision: Revision,
}

impl Members {
    pub fn of_voters(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// Whether `replica` is a member of any kind.
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.all().any(|member| member == replica)
    }

    /// Every voter, once. During joint consensus this includes both the old and the new voters.
    pub fn all_voters(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let before = self.voters_outgoing.iter().filter(|id| !self.voters.contains(id));
        self.voters.iter().chain(before).copied()
    }

    /// The number of followers that are guaranteed to hold an acknowledged entry: a majority minus the leader.
    pub fn acknowledging(&self) -> usize {
        let before = if self.voters_outgoing.is_empty() { &self.voters } else { &self.voters_outgoing };
        self.voters.len().min(before.len()) / 2
    }

    /// All members. During joint consensus a member may appear twice.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next].into_iter().flatten().copied()
    }

    fn to_conf_state(&self) -> raft::eraftpb::ConfState {
        let ids = |replicas: &[ReplicaId]| replicas.iter().map(|r| r.0).collect::<Vec<_>>();
        let mut conf = raft::eraftpb::ConfState::default();
        conf.set_voters(ids(&self.voters));
        conf.set_learners(ids(&self.learners));
        conf.set_voters_outgoing(ids(&self.voters_outgoing));
        conf.set_learners_next(ids(&self.learners_next));
        conf.set_auto_leave(self.auto_leave);
        conf
    }

    /// Sorts by ID so that all replicas see the same order, because raft-rs uses a hash set.
    fn of_conf_state(conf: &raft::eraftpb::ConfState, revision: Revision) -> Self {
        let ids = |numbers: &[u64]| {
            let mut ids: Vec<_> = numbers.iter().copied().map(ReplicaId).collect();
            ids.sort_unstable();
            ids
        };
        Self {
            voters: ids(conf.get_voters()),
            learners: ids(conf.get_learners()),
            voters_outgoing: ids(conf.get_voters_outgoing()),
            learners_next: ids(conf.get_learners_next()),
            auto_leave: conf.get_auto_leave(),
            revision,
        }
    }
}

/// A snapshot's position in the log, and the members at that position.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SnapshotPoint {
    /// The last index that the snapshot includes.
    pub index: LogIndex,
    /// The term of that index.
    pub term: Term,
    /// The members at that index.
    pub members: Members,
}

impl SnapshotPoint {
    /// The point that a new group of these voters starts from.
    pub fn birth(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        Self { index: BIRTH_INDEX, term: BIRTH_TERM, members: Members::of_voters(voters) }
    }

    /// Converts raft-rs metadata. The catalog revision, which raft-rs does not know, travels in the snapshot's data.
    fn of_snapshot(snapshot: &Snapshot) -> Self {
        let meta = snapshot.get_metadata();
        let members = Members::of_conf_state(meta.get_conf_state(), change::revision(snapshot.get_data()));
        Self { index: LogIndex(meta.index), term: Term(meta.term), members }
    }

    fn to_snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.set_data(change::context(self.members.revision));
        let meta = snapshot.mut_metadata();
        (meta.index, meta.term) = (self.index.0, self.term.0);
        *meta.mut_conf_state() = self.members.to_conf_state();
        snapshot
    }
}

/// A replica's persistent Raft state: its term, its vote, and a lower bound of the commit index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term seen.
    pub term: Term,
    /// The replica that it voted for in that term, or zero.
    pub vote: ReplicaId,
    /// The highest index known to be committed.
    pub commit: LogIndex,
}

impl HardState {
    pub const BYTES: usize = 24;

    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[..8].copy_from_slice(&self.term.0.to_le_bytes());
        out[8..16].copy_from_slice(&self.vote.0.to_le_bytes());
        out[16..].copy_from_slice(&self.commit.0.to_le_bytes());
        out
    }

    /// Reads what [`encode`](Self::encode) wrote; `None` when it is damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut Some(bytes).filter(|bytes| bytes.len() == Self::BYTES)?;
        Some(Self { term: Wire::take(rest)?, vote: Wire::take(rest)?, commit: Wire::take(rest)? })
    }
}

/// One step of a membership change. The next step may be proposed only after this one is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    AddLearner(ReplicaId),
    /// Promotes a caught-up learner, or adds a new voter.
    AddVoter(ReplicaId),
    Remove(ReplicaId),
    /// Replaces a voter with a caught-up learner. This enters joint consensus, which ends with
    /// [`MemberChange::LeaveJoint`].
    Exchange {
        add: ReplicaId,
        remove: ReplicaId,
    },
    /// Leaves joint consensus, so that the old voters no longer count.
    LeaveJoint,
    /// Only records a newer revision. It names an existing voter, and the members stay the same.
    Confirm(ReplicaId),
}

impl std::fmt::Display for MemberChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AddLearner(id) => write!(f, "replica {id} joins as a learner"),
            Self::AddVoter(id) => write!(f, "replica {id} votes"),
            Self::Remove(id) => write!(f, "replica {id} leaves"),
            Self::Exchange { add, remove } => write!(f, "replica {add} votes in the place of {remove}"),
            Self::LeaveJoint => write!(f, "the joint change ends"),
            Self::Confirm(_) => write!(f, "the members stay the same"),
        }
    }
}

/// The snapshot point of a snapshot message. The caller must send the snapshot's data with it.
pub fn snapshot_point(message: &Message) -> Option<SnapshotPoint> {
    (message.get_msg_type() == raft::eraftpb::MessageType::MsgSnapshot)
        .then(|| SnapshotPoint::of_snapshot(message.get_snapshot()))
}

/// Whether a message is an append, with or without entries.
pub fn appends(message: &Message) -> bool {
    message.get_msg_type() == raft::eraftpb::MessageType::MsgAppend
}

/// For a heartbeat: the last committed entry that the leader knows this follower to have.
pub fn counted_on(message: &Message) -> Option<LogIndex> {
    // A heartbeat's commit index is capped at the follower's match index.
    (message.get_msg_type() == raft::eraftpb::MessageType::MsgHeartbeat).then_some(LogIndex(message.commit))
}

/// An append message with entries of these lengths.
#[cfg(test)]
pub fn append_message(lengths: &[usize]) -> Message {
    let mut message = Message::default();
    message.set_msg_type(raft::eraftpb::MessageType::MsgAppend);
    let entry = |length: &usize| raft::eraftpb::Entry { data: vec![7; *length].into(), ..Default::default() };
    message.set_entries(lengths.iter().map(entry).collect());
    message
}

#[cfg(test)]
pub fn snapshot_message(from: ReplicaId, to: ReplicaId, point: &SnapshotPoint) -> Message {
    let mut message = Message { from: from.0, to: to.0, term: point.term.0, ..Message::default() };
    message.set_msg_type(raft::eraftpb::MessageType::MsgSnapshot);
    message.set_snapshot(point.to_snapshot());
    message
}
