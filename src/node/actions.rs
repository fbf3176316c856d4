//! What an engine cannot do itself.

use serde::{Deserialize, Serialize};

use crate::consensus::{Message, SnapshotPoint};
use crate::keyspace::Garbage;
use crate::node::forks::ForkJob;
use crate::node::machine::{FrozenMachine, Machine, Marked};
use crate::node::spool::SpoolJob;
use crate::node::tier::TierJob;
use crate::protocol::internal::frame::Kind;
use crate::protocol::reports::poison::PoisonRecord;
use crate::storage::StorageError;
use crate::topology::{LogIndex, NodeName, ReplicaId, ShardId, Term};

/// Work that the engine delegates to its worker.
pub enum EngineAction {
    /// Pass this to the main thread.
    Node(NodeAction),
    Job(Job),
    /// Tell the supervisor: a replica's role changed.
    StatusChanged,
    /// Tell the supervisor: part of the memory above the node's limit is in no replica's eviction target.
    MemoryExceeded,
    /// Deliver a migration or transaction message to the engine of another shard on this node.
    Forward(ShardId, Kind, Vec<u8>),
    /// The engine of this shard may call [`write_next_snapshot`](super::engine::Engine::write_next_snapshot).
    SnapshotPermitted(ShardId),
}

/// Work for the I/O shell on the main thread.
pub enum NodeAction {
    /// Send a snapshot, and then its Raft message, to a replica that is too far behind.
    SendSnapshot {
        shard: ShardId,
        to: ReplicaId,
        /// The node of the receiver.
        node: NodeName,
        message: Box<Message>,
        state: FrozenMachine,
        /// The memory that the receiver must reserve, if the feature level allows saying so.
        footprint: Option<u64>,
    },
    /// Write a snapshot to disk, then call [`snapshot_written`](super::engine::Engine::snapshot_written).
    WriteSnapshot { shard: ShardId, replica: ReplicaId, point: SnapshotPoint, state: FrozenMachine },
    /// Process the snapshot that a replica took at a mark.
    Marked { shard: ShardId, marked: Box<Marked> },
    /// Run this on another thread, then call [`spool_job_done`](super::engine::Engine::spool_job_done).
    Spool(SpoolJob),
    /// Store a replica's record of a poison entry. An empty one removes it.
    SavePoison { shard: ShardId, record: PoisonRecord },
    /// Connect to this node, which a replica has to send messages to.
    Meet(NodeName),
    /// The log has durably dropped the entries of a shard whose replica was removed.
    LogForgotten(ShardId),
    /// The node's data directory was rolled back, and the node must exit.
    OldCopy(OldCopy),
    /// A replica was sealed because it has another history than its group. Store the record, and then exit.
    OtherHistory { found: OldCopy, record: PoisonRecord },
    /// A write has failed, and the node must exit.
    Failed(StorageError),
}

/// Work for a thread that may block.
pub enum Job {
    /// Run a slow command, then call [`fork_done`](super::engine::Engine::fork_done).
    Fork(ForkJob),
    /// Read or write a store, then call [`tier_done`](super::engine::Engine::tier_done).
    Tier(Box<TierJob>),
    Free(Garbage),
    /// Free a state machine that was replaced or not needed.
    Discard(Machine),
}

impl From<NodeAction> for EngineAction {
    fn from(action: NodeAction) -> Self {
        Self::Node(action)
    }
}

impl From<Job> for EngineAction {
    fn from(job: Job) -> Self {
        Self::Job(job)
    }
}

/// A replica's durable progress, which must never regress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// A term that it has reached.
    pub term: Term,
    /// A committed entry that it has.
    pub index: LogIndex,
}

/// A replica that has lost data that it acknowledged, or whose history is not its group's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCopy {
    pub shard: ShardId,
    pub replica: ReplicaId,
    /// What it had acknowledged, or the leader's entry that contradicts its history.
    pub had: Extent,
    /// What it has now.
    pub has: Extent,
    #[serde(default)]
    pub has_other_history: bool,
}

impl std::fmt::Display for OldCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { shard, replica, had, has, has_other_history } = self;
        let [had, has] = [had, has].map(|it| format!("{} in term {}", it.index, it.term));
        write!(f, "replica {replica} of shard {shard} ")?;
        if *has_other_history {
            write!(f, "has another history: it has committed entry {has}, and its leader entry {had}")
        } else {
            write!(f, "had acknowledged entry {had}, and has {has} now")
        }
    }
}
