//! Liveness: a proxy's heartbeat, and the replica status with which a node responds.

use super::{FrameError, Kind, PIECE_BYTES_MAX, put_message};
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{LogIndex, LogTime, ReplicaId, Revision, ShardId, Term};

wire_struct! {
    /// A proxy's heartbeat, which also requests the node's status.
    pub struct Heartbeat {
        /// Echoed in the response, so that the proxy can measure the round-trip time.
        pub sequence: u64,
        /// The revision of the catalog that the proxy has.
        pub revision: Revision,
        /// The version of the last status received from this node, or zero if there is none.
        pub known: u64,
    }
}

impl Heartbeat {
    /// Appends a whole frame.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_message(out, Kind::Heartbeat, |out| Wire::put(self, out));
    }

    pub fn decode(payload: &[u8]) -> Result<Self, FrameError> {
        Self::decoded(payload).ok_or(FrameError::Malformed("heartbeat"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Role {
    /// Votes and follows (candidates included).
    Follower = 0,
    /// Leads, and has committed an entry of its term.
    Leader = 1,
    /// Receives the log and does not vote.
    Learner = 2,
}

impl Role {
    /// The name in `status`, logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Leader => "leader",
            Self::Learner => "learner",
        }
    }
}

/// One replica in a node's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub shard: ShardId,
    /// The replica on the answering node.
    pub replica: ReplicaId,
    pub role: Role,
    /// Whether it may be read: neither starting nor installing a snapshot.
    pub readable: bool,
    /// Whether it can serve reads at read level `any` now.
    pub fresh: bool,
    /// Whether it serves those reads despite having no leader, with unbounded staleness.
    pub orphan: bool,
    /// Whether it serves `strong` reads under a lease, without contacting other replicas.
    pub leases: bool,
    /// Whether slow commands delay its requests. It then answers them after their deadlines, and proxies wait for that.
    pub delayed: bool,
    pub term: Term,
    /// The leader as it knows it.
    pub leader: Option<ReplicaId>,
    /// The highest index that it has applied.
    pub applied: LogIndex,
    /// The highest index that it knows to be committed.
    pub committed: LogIndex,
    pub log_time: LogTime,
}

impl ReplicaStatus {}

impl Wire<'_> for ReplicaStatus {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { shard, replica, term, leader, applied, committed, log_time, .. } = *self;
        let numbers =
            [shard.0, replica.0, term.0, leader.map_or(0, ReplicaId::get), applied.0, committed.0, log_time.0];
        numbers.iter().for_each(|number| number.put(out));
        let flags = (0..).zip([self.readable, self.fresh, self.orphan, self.leases, self.delayed]);
        out.extend_from_slice(&[self.role as u8, flags.map(|(bit, set)| u8::from(set) << bit).sum()]);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let (shard, replica, term) = (Wire::take(rest)?, Wire::take(rest)?, Wire::take(rest)?);
        let leader = Some(ReplicaId::take(rest)?).filter(|leader| leader.0 != 0);
        let (applied, committed, log_time) = (Wire::take(rest)?, Wire::take(rest)?, Wire::take(rest)?);
        let (role, flags) =
            (*[Role::Follower, Role::Leader, Role::Learner].get(usize::from(u8::take(rest)?))?, u8::take(rest)?);
        let [readable, fresh, orphan, leases, delayed] = [1, 2, 4, 8, 16].map(|bit| flags & bit != 0);
        Some(Self {
            shard,
            replica,
            role,
            readable,
            fresh,
            orphan,
            leases,
            delayed,
            term,
            leader,
            applied,
            committed,
            log_time,
        })
    }
}

wire_struct! {
    /// The log progress of a replica whose status is otherwise unchanged.
    pub struct Progress {
        pub shard: ShardId,
        /// The highest index that the replica has applied.
        pub applied: LogIndex,
        /// The highest index that it knows to be committed.
        pub committed: LogIndex,
        pub log_time: LogTime,
    }
}

impl Progress {
    pub const fn of(status: &ReplicaStatus) -> Self {
        let ReplicaStatus { shard, applied, committed, log_time, .. } = *status;
        Self { shard, applied, committed, log_time }
    }
}

/// Sequence, revision, base, version, and the number of full replica statuses.
const HEAD_BYTES: usize = 4 * 8 + 4;
const REPLICA_STATUS_BYTES: usize = 7 * 8 + 2;

/// The replicas of a node, or what has changed about them since an earlier status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The sequence of the heartbeat that this answers; zero: pushed after a change.
    pub sequence: u64,
    /// The revision of the catalog that the node has.
    pub revision: Revision,
    /// The base of this delta, which brings a receiver with that version or a later one up to `version`. Zero means a full status.
    pub base: u64,
    pub version: u64,
    /// The replicas that have changed, by shard.
    pub replicas: Vec<ReplicaStatus>,
    /// The replicas for which only the log progress has changed.
    pub progress: Vec<Progress>,
}

impl NodeStatus {
    /// The most replicas that fit in a status, which is never fragmented.
    pub const REPLICAS_MAX: usize = (PIECE_BYTES_MAX - HEAD_BYTES) / REPLICA_STATUS_BYTES;

    /// Appends a whole frame. Replicas beyond [`Self::REPLICAS_MAX`] are left out.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_message(out, Kind::Status, |out| {
            let count = self.replicas.len().min(Self::REPLICAS_MAX);
            [self.sequence, self.revision.0, self.base, self.version].iter().for_each(|number| number.put(out));
            (count as u32).put(out);
            self.replicas[..count].iter().for_each(|replica| replica.put(out));
            self.progress.iter().take(Self::REPLICAS_MAX - count).for_each(|progress| progress.put(out));
        });
    }

    pub fn decode(mut payload: &[u8]) -> Result<Self, FrameError> {
        Self::take(&mut payload).ok_or(FrameError::Malformed("status"))
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let (sequence, revision) = (Wire::take(rest)?, Wire::take(rest)?);
        let (base, version) = (Wire::take(rest)?, Wire::take(rest)?);
        let replicas = (0..u32::take(rest)?).map(|_| ReplicaStatus::take(rest)).collect::<Option<_>>()?;
        let progress = Progress::all_in(rest).collect();
        Progress::fill(rest).then_some(Self { sequence, revision, base, version, replicas, progress })
    }
}

#[cfg(test)]
mod tests {
    use super::super::HEADER_BYTES;
    use super::*;

    #[test]
    fn statuses_read_back_what_they_wrote() {
        let status = NodeStatus {
            sequence: 1,
            revision: Revision(2),
            base: 7,
            version: 8,
            progress: vec![Progress {
                shard: ShardId(9),
                applied: LogIndex(10),
                committed: LogIndex(11),
                log_time: LogTime(12),
            }],
            replicas: vec![ReplicaStatus {
                shard: ShardId(1),
                replica: ReplicaId(2),
                role: Role::Learner,
                readable: false,
                fresh: true,
                orphan: true,
                leases: false,
                delayed: false,
                term: Term(3),
                leader: None,
                applied: LogIndex(4),
                committed: LogIndex(5),
                log_time: LogTime(6),
            }],
        };
        let mut out = Vec::new();
        status.put(&mut out);
        assert_eq!(NodeStatus::decode(&out[HEADER_BYTES..]), Ok(status));
        for cut in HEADER_BYTES..out.len() {
            // Without the progress of the others it is a whole status, too.
            let is_whole = cut == out.len() - 4 * size_of::<u64>();
            assert_eq!(NodeStatus::decode(&out[HEADER_BYTES..cut]).is_ok(), is_whole, "cut at {cut}");
        }
        let heartbeat = Heartbeat { sequence: 1, revision: Revision(2), known: 3 };
        out.clear();
        heartbeat.put(&mut out);
        assert_eq!(Heartbeat::decode(&out[HEADER_BYTES..]), Ok(heartbeat));
    }
}
