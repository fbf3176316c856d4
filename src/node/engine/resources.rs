//! What the engines of a node have in common: the [`Resources`] that they compete for, and the supervisor's view of the node's
//! [`Conditions`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::disk_space::{DiskSpace, LogLoad};
use super::snapshots::SnapshotPermits;
use crate::keyspace::SlotWork;
use crate::node::limits::apply_watch::ApplyWatches;
use crate::node::limits::disk_room::Room;
use crate::node::limits::log_budget::LogBudget;
use crate::node::limits::script_pace::NodeScriptPace;
use crate::node::memory::MoveRoom;
use crate::node::memory::NodeMemory;
use crate::node::memory::process::MemoryReading;
use crate::node::memory::reclaiming::Reclaiming;
use crate::node::migration::Bucket;
use crate::node::options::EngineOptions;
use crate::node::tier::Budget;
use crate::protocol::internal::offer::Offer;
use crate::topology::NodeName;

/// The limits that hold for a whole node. Clones share the same state.
#[derive(Clone)]
pub struct Resources {
    pub memory: NodeMemory,
    /// The memory of the replicas that keep data on disk.
    pub budget: Budget,
    /// The rate limiter for outgoing slot migrations.
    pub moves: Bucket,
    pub move_room: MoveRoom,
    pub scripts: NodeScriptPace,
    pub snapshots: SnapshotPermits,
    pub log: LogLoad,
    pub log_budget: LogBudget,
    pub watches: ApplyWatches,
    pub slot_work: SlotWork,
}

impl Resources {
    pub fn new(options: &EngineOptions) -> Self {
        let memory = NodeMemory::new(options.memory_bytes_max);
        Self {
            budget: Budget::new(memory.clone(), options.slack_bytes),
            memory,
            moves: Bucket::new(options.moves.bytes_per_second),
            move_room: MoveRoom::default(),
            scripts: NodeScriptPace::new(options.threads),
            snapshots: SnapshotPermits::default(),
            log: LogLoad::default(),
            log_budget: LogBudget::default(),
            watches: ApplyWatches::default(),
            slot_work: SlotWork::default(),
        }
    }
}

/// The state of the node and its peers, as the supervisor judged it at a tick.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    pub memory: MemoryReading,
    pub reclaiming: Reclaiming,
    /// The memory that this node offers, and that its peers have offered.
    pub offer: Offer,
    pub peer_offers: Arc<BTreeMap<NodeName, Offer>>,
    pub disk: DiskSpace,
    /// The peers that lack disk space.
    pub full_peers: BTreeMap<NodeName, Room>,
    /// Whether the batch that is being written should have been on disk long ago.
    pub disk_hangs: bool,
    /// Whether it has hung for so long that it may never be written.
    pub disk_is_stuck: bool,
    /// If this node's clock is too far off to lead: the peers whose clocks are right.
    pub better_clocks: Option<BTreeSet<NodeName>>,
    /// The round trip that timeouts allow for.
    pub round_trip: Duration,
    /// How long a sync of this node's log takes.
    pub sync_time: Duration,
    /// Whether CPUs are scarce. Leaders then send fewer messages, at the cost of slower replies when another node fails.
    pub is_crowded: bool,
    /// The number of replicas on the node.
    pub replicas: usize,
    /// Whether any of them has a slot migration in progress.
    pub slots_move: bool,
    /// The search indexes to keep, once a proxy has named them.
    pub indexes: Option<crate::keyspace::Definitions>,
}
