//! The JSON frames of the internal protocol: the handshake (`Hello`, `Welcome`) and the control RPCs that operator commands and nodes send
//! to a node (`Control`, `ControlReply`).
//!
//! Each request gets one reply. All requests share two error forms: `{"error": text}`, and `{"not_leader": {"leader": name}}` if only the
//! group's leader can answer. Unknown fields are ignored for forward compatibility; an unknown request is an error. A reply's binary
//! payload follows its JSON, after a zero byte.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::export::{ExportAnswer, ExportRequest};
use super::frame::Role;
use crate::protocol::internal::node_start::NodeStart;
use crate::protocol::reports::memory::DataSizes;
use crate::protocol::reports::tls::TlsReport;
use crate::protocol::reports::users::UsersReport;
use crate::protocol::reports::verification::{MarkDigests, MarkId, MarkPlace, SlotKeys, Verdict};
use crate::topology::config::{CATALOG_NAME, Secret};
use crate::topology::{
    Catalog, CatalogCommand, CatalogOutcome, ClusterId, Database, Incarnation, Level, LogIndex, NodeName, Release,
    ReplicaId, Revision, ShardId, ShardName, Slot, Term,
};

/// The role of the process that opens a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerRole {
    /// An operator's command, or a node that only wants to fetch the catalog; sends `Control` and heartbeats.
    Operator,
    /// A proxy; sends requests and heartbeats.
    Proxy,
    /// Another node; sends Raft messages, snapshots and `Control`.
    Node,
}

/// The first frame of the connecting end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub role: PeerRole,
    /// The sender's cluster. `None` until it has joined one; every node accepts that.
    pub cluster: Option<ClusterId>,
    /// Its name: a node's name, or a label for logs.
    pub name: String,
    /// The sender's incarnation, if it is a node.
    pub incarnation: Option<Incarnation>,
    /// The intended receiver. `None` accepts any node at the address.
    pub to: Option<NodeName>,
    /// The sender's release.
    #[serde(flatten)]
    pub release: Release,
}

/// The first frame of the accepting end. A mismatch is answered with `Goodbye` and the reason instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The cluster that the node belongs to; none before `pontoon init` reached it.
    pub cluster: Option<ClusterId>,
    pub node: NodeName,
    pub incarnation: Incarnation,
    /// Whether leaders may count this node's replicas toward their leader leases.
    #[serde(default)]
    pub keeps_leases: bool,
    /// Only for a proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<NodeStart>,
    #[serde(flatten)]
    pub release: Release,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum ControlRequest {
    /// Requests the node's identity. Answered with [`ControlReply::Identity`].
    Identify,
    /// Requests the status of the node's replicas. Answered with [`ControlReply::Status`].
    Status,
    /// The same without [`NodeReport::proxies`].
    BriefStatus,
    /// Requests the node's load measurements. Answered with [`ControlReply::Measures`].
    Measures,
    /// Requests the node's copy of the catalog. Answered with [`ControlReply::Catalog`].
    Catalog,
    /// Bootstraps the catalog of a new cluster on this node alone. Answered with [`ControlReply::Initialized`] once it is durable, or
    /// with an error if the node already belongs to a cluster.
    Init { catalog: Box<Catalog> },
    /// Gives the text of a secret file to a node on loopback that has none, from feature level 9 on. Answered with [`ControlReply::Done`].
    OfferSecret { text: Secret },
    /// Propose this `shards.toml` to the catalog. Answered with [`ControlReply::Decided`].
    Propose {
        text: String,
        /// Where it comes from, for logs.
        origin: String,
    },
    /// Dry run of `Propose`: reports what would block this `shards.toml`. The catalog's leader queries the nodes that the change needs.
    /// Answered with [`ControlReply::Foreseen`].
    Foresee { text: String },
    /// Records a node's incarnation in the catalog. It replaces an earlier incarnation only if that one is gone, which the leader checks at
    /// the node's address. Answered with [`ControlReply::Decided`].
    Register {
        name: NodeName,
        /// The incarnation of its data directory.
        incarnation: Incarnation,
        /// The operator declares the earlier incarnation lost, so the cluster does not wait for it even if shards need it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        disk_lost: bool,
    },
    /// Checks whether the data directory with this incarnation is connected to the node. Answered with [`ControlReply::Hears`].
    Hears { incarnation: Incarnation },
    /// Moves all leaders off a node, or allows them back. Answered with [`ControlReply::Decided`].
    EvictLeaders {
        node: NodeName,
        /// `true` moves leaders off the node.
        evicted: bool,
    },
    /// Pauses or resumes automatic placement. Answered with [`ControlReply::Decided`].
    Pause {
        node: Option<NodeName>,
        /// `None` lasts until it is ended, and zero ends it.
        for_ms: Option<u64>,
    },
    /// Permanently raises the feature level, if all nodes and connected proxies support it. The catalog's leader checks that.
    /// Answered with [`ControlReply::Decided`].
    Raise {
        level: Level,
        /// Whether to do so even if a cache then evicts keys.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        allows_eviction: bool,
    },
    /// Requests recent events and how long each problem has lasted. Answered with [`ControlReply::Vitals`].
    Vitals {
        /// The maximum number of events.
        events: usize,
        /// The maximum number of samples.
        #[serde(default)]
        samples: usize,
    },
    /// Lists the node's leaders and their possible successors. Answered with [`ControlReply::Leaders`].
    Leaders,
    /// Transfers a shard's leadership to another voter, unless the shard is busy with another operation. Answered with
    /// [`ControlReply::Done`] once the transfer has started.
    GiveLeadership {
        shard: ShardId,
        /// The voter that should become leader.
        to: ReplicaId,
        /// The expected term of the current leader. The transfer is skipped in any other term.
        term: Term,
        /// The reason, for logging.
        reason: String,
        /// Whether to transfer even during another operation, which then starts over.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_urgent: bool,
    },
    /// Forwards reports from a node's shard leaders to the catalog: slot owners, members and retired shards, or the planner's decisions.
    /// Answered with [`ControlReply::Decided`] for the last command.
    Report { commands: Vec<CatalogCommand> },
    /// Log a mark, at which the replicas of a shard can be compared. Answered by the shard's leader with
    /// [`ControlReply::Marked`], by others with [`ControlReply::NotLeader`].
    Mark {
        shard: ShardId,
        /// A unique ID.
        id: MarkId,
    },
    /// Requests the digests of a replica at this mark. Answered with [`ControlReply::Digests`].
    Digests {
        shard: ShardId,
        id: MarkId,
        /// The mark's log index.
        index: LogIndex,
    },
    /// Lists the keys of a slot as of this mark. Answered with [`ControlReply::SlotKeys`].
    SlotKeys {
        shard: ShardId,
        id: MarkId,
        slot: Slot,
        /// How many keys to skip, in hash order.
        from: u64,
    },
    /// A step of an export. Answered with [`ControlReply::Export`].
    Export {
        /// The id of its marks.
        id: MarkId,
        question: ExportRequest,
    },
    /// Reports a backup's progress. Answered with [`ControlReply::Done`].
    Backup(super::backup::BackupProgress),
    /// Records or retires a backup in the catalog. Answered with [`ControlReply::Decided`].
    ChangeBackups { change: crate::topology::catalog::backups::BackupChange },
    /// Proposes a step of `pontoon recover --in-place` to the catalog. Answered with [`ControlReply::Decided`].
    Recover { step: crate::topology::catalog::recovery::RecoveryStep },
    /// Submits task results that a replica collected while it had no leader. The shard's leader answers with [`ControlReply::Settled`].
    OfferResults {
        /// The shard that owns the tasks' slots.
        shard: ShardId,
        results: Vec<super::orphan::OrphanResult>,
    },
    /// Requests the key count and size of each slot of a shard. Any replica answers with [`ControlReply::SlotUsage`].
    SlotUsage { shard: ShardId },
    /// Requests the node's measurements of all slots. Answered with [`ControlReply::SlotLoad`].
    SlotLoad,
    /// Releases the locks of a lost coordinator without applying their write sets. The leader answers with [`ControlReply::Released`].
    ReleaseLocks {
        /// The participant that holds the locks.
        shard: ShardId,
        /// The lost coordinator.
        coordinator: ShardId,
    },
    /// Frees the state retained for a mark and counts the verdict. Answered with [`ControlReply::Done`].
    EndVerification {
        shard: ShardId,
        id: MarkId,
        /// The result of the comparison.
        verdict: Verdict,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlReply {
    /// The request failed for this reason.
    Error(String),
    /// Only the group's leader (usually the catalog's) can answer. Retry there.
    NotLeader {
        /// The node of that leader, where it is known.
        leader: Option<NodeName>,
    },
    Identity(Welcome),
    Status(Box<NodeReport>),
    Measures(crate::protocol::reports::measures::MeasuresReport),
    Leaders(LeadersReport),
    Vitals(crate::protocol::reports::vitals::VitalsReport),
    Hears(bool),
    /// The node's copy of the catalog; none before it has one.
    Catalog(Option<Box<Catalog>>),
    /// The cluster is bootstrapped.
    Initialized,
    /// What the catalog decided about a proposal.
    Decided(CatalogOutcome),
    /// What would block the file. Empty if nothing would.
    Foreseen(Vec<Hindrance>),
    /// The mark is in the shard's log, and the leader has applied it.
    Marked(MarkPlace),
    /// The replica's digests at the mark.
    Digests(MarkDigests),
    /// The slot's keys at the mark, or `None` if the replica did not own the slot.
    SlotKeys(Option<SlotKeys>),
    Export(ExportAnswer),
    /// For each result, whether it is settled (merged or obsolete). The others must be offered again.
    Settled(Vec<bool>),
    /// The usage of each non-empty slot.
    SlotUsage(Vec<SlotUsage>),
    SlotLoad(crate::protocol::reports::slots::SlotLoadReport),
    /// The locks on these slots are being released.
    Released(Vec<ReleasedSlot>),
    Done,
}

/// A slot whose lock was released without applying its write set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedSlot {
    pub slot: Slot,
    /// A sample of its keys, escaped to printable ASCII.
    pub keys: Vec<String>,
    /// Whether the slot has more keys.
    pub has_more: bool,
}

/// The locks that the transactions of one coordinator have in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockReport {
    pub coordinator: ShardId,
    pub slots: Vec<Slot>,
    /// The age of the oldest lock.
    pub oldest_ms: u64,
}

/// The reason why the current state of the nodes blocks a change to a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hindrance {
    /// The shard, or the name of the catalog's group.
    pub shard: ShardName,
    /// Set if the problem concerns a node and no particular shard. `shard` then names the catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// A human-readable reason.
    pub reason: String,
}

impl std::fmt::Display for Hindrance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { shard, node, reason } = self;
        if node.is_some() {
            f.write_str(reason)
        } else if shard.as_str() == CATALOG_NAME {
            write!(f, "the catalog: {reason}")
        } else {
            write!(f, "shard `{shard}`: {reason}")
        }
    }
}

/// A node's status report on itself and its replicas, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeName,
    pub cluster: Option<ClusterId>,
    #[serde(default)]
    pub incarnation: Option<Incarnation>,
    /// The revision of its copy of the catalog.
    pub revision: Revision,
    /// The version of the `shards.toml` in that copy.
    pub version: u64,
    /// Its replicas, the catalog's included.
    pub replicas: Vec<ReplicaReport>,
    /// Bytes of memory that count against its limit.
    #[serde(default)]
    pub memory_bytes: u64,
    /// The memory limit, or zero for no limit.
    #[serde(default)]
    pub memory_limit_bytes: u64,
    /// What determines that limit besides the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_limits: Option<crate::protocol::reports::memory::OwnLimits>,
    /// What it really takes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process_memory: Option<crate::protocol::reports::memory::ProcessMemory>,
    /// Present in a container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_memory: Option<crate::protocol::reports::memory::WorkingMemory>,
    /// Present with `disk`. The memory above is then only the resident part of its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<crate::protocol::reports::store::StoreReport>,
    /// Keys that its leaders evicted since it started.
    #[serde(default)]
    pub evicted_keys: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_panics: Option<crate::protocol::reports::poison::RequestPanics>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<crate::protocol::reports::cpu::CpuReport>,
    #[serde(flatten)]
    pub disk: DiskReport,
    #[serde(flatten)]
    pub clock: ClockReport,
    /// The rate limit for slot migration, or zero for no limit.
    #[serde(default)]
    pub move_bytes_per_second: u64,
    /// Why its `shards.toml` differs from the accepted one, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_trouble: Option<String>,
    /// Its leaders and their possible successors.
    #[serde(default)]
    pub leaders: LeadersReport,
    #[serde(default)]
    pub placement: crate::protocol::reports::autopilot::PlacementReport,
    /// The proxies that are connected to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxies: Vec<ProxyReport>,
    /// The backups that have reported to it since it started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<crate::protocol::reports::backups::BackupReport>,
    /// The users of the node's own RESP port.
    #[serde(default, skip_serializing_if = "UsersReport::is_empty")]
    pub users: UsersReport,
    #[serde(flatten)]
    pub release: Release,
    #[serde(default)]
    pub up_ms: u64,
    /// Its secrets, its certificate and its links.
    #[serde(default, skip_serializing_if = "TlsReport::is_empty")]
    pub tls: TlsReport,
    /// Whether other machines can reach its port. Releases before 0.10.0 do not report it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exposed: bool,
    /// The checksum of the `shards.toml` that it watches. Releases before 0.10.0 do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_checksum: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    /// The time in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date_ms: Option<u64>,
    /// Clock skew: the offset from the median of the clocks that the node receives, in milliseconds. Positive means ahead.
    #[serde(default, rename = "clock_off_ms")]
    pub off_ms: i64,
    /// Whether the skew is so large that the node leads no shard.
    #[serde(default, rename = "clock_is_far")]
    pub is_far: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// The free space, if known.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "disk_free_bytes")]
    pub free_bytes: Option<u64>,
    /// The free space required to accept all writes.
    #[serde(default, rename = "disk_wanted_bytes")]
    pub wanted_bytes: u64,
    /// Whether the node rejects writes that add data, because free space is below that or a file is missing.
    #[serde(default, rename = "disk_is_full")]
    pub is_full: bool,
    /// A file that the node needs, and that was deleted or replaced while it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_file: Option<String>,
}

/// A proxy's report on itself, sent to nodes on connecting and after every change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyReport {
    /// Its label.
    pub name: String,
    /// The unique ID of the proxy process, shared by its workers.
    pub run_id: String,
    /// Where its connection comes from, as the node sees it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The port that clients connect to.
    pub port: u16,
    /// The ports for other protocols, by protocol name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other_ports: BTreeMap<String, u16>,
    /// The address that other proxies advertise for it. Like the next two fields, it is for its entry in the roster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<super::roster::ProxyEndpoint>,
    #[serde(default, skip_serializing_if = "super::roster::is_zero")]
    pub ready_since_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hides_from_map: bool,
    /// The address of its `--replica-listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<std::net::SocketAddr>,
    /// Its secrets and its certificate.
    #[serde(default, skip_serializing_if = "TlsReport::is_empty")]
    pub tls: TlsReport,
    /// The proxy's users.
    #[serde(default, skip_serializing_if = "UsersReport::is_empty")]
    pub users: UsersReport,
    /// The number of subscribed channels and patterns plus clients that track keys, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listeners: Option<u64>,
    /// Why its `shards.toml` differs from the accepted one, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_trouble: Option<String>,
    /// The checksum of the `shards.toml` that it watches. Releases before 0.10.0 do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_checksum: Option<u32>,
    /// Whether other machines can reach its ports.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exposed: bool,
    /// Whether it is shutting down on request, so its disappearance is expected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_ending: bool,
    /// Whether it fails its readiness check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unready: bool,
    /// The feature level whose commands it offers to clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offered_level: Option<Level>,
    /// The nodes that it has no connection to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Its `--order`, unless that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// Its `--outage-errors`, unless that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_errors: Option<crate::protocol::outage::OutageErrors>,
    #[serde(flatten)]
    pub release: Release,
}

impl ProxyReport {
    /// The maximum JSON size, with the maximum number of users.
    pub const BYTES_MAX: usize = 96 * 1024;
    /// Longer reasons are truncated.
    pub const REASON_BYTES_MAX: usize = 2 * 1024;
}

/// A node's leaders, with the facts needed to plan leadership transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeadersReport {
    /// Whether clock skew bars the node from leading.
    pub clock_is_far: bool,
    /// Whether its disk is nearly full.
    #[serde(default)]
    pub disk_is_full: bool,
    /// Whether a follower on it has just started, and is still building its search indexes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_cold_indexes: bool,
    /// The shards that it leads, excluding the catalog.
    pub leading: Vec<LeaderReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<crate::protocol::reports::health::HealthReport>,
}

/// The state of one shard leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub term: Term,
    /// The live, caught-up voters that could take over. `None` if the leader was just elected and does not know yet.
    #[serde(rename = "heirs")]
    pub successors: Option<Vec<ReplicaId>>,
    /// The reason why leadership must not be transferred now, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<String>,
    /// Whether the other voters that respond are no majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_needed_for_majority: bool,
    /// The recent rate of log entries.
    pub writes_per_second: u64,
}

/// The key count and size of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotUsage {
    pub slot: Slot,
    pub keys: u64,
    /// The size of keys and values, as the keyspace counts it.
    pub bytes: u64,
}

/// Keys of one type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeReport {
    pub keys: u64,
    /// The size of keys and values, as the keyspace counts it.
    pub bytes: u64,
}

/// What a replica holds of one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseReport {
    pub database: Database,
    pub keys: u64,
    /// The size that counts against limits and quotas. Nodes of 0.9.0 report none for a spread database.
    pub bytes: Option<u64>,
    /// Whether key expiry is suspended for an import.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
}

/// What a replica does besides reading and writing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityReport {
    /// Whether its state is still below the oldest feature level that is served, and so may lack data from before the upgrade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unraised: bool,
    /// On a leader, the members that are known to have what it committed a moment ago.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_step: Option<Vec<ReplicaId>>,
    /// Clients that wait for its keys.
    #[serde(default)]
    pub clients_blocked: u64,
    /// Blocked clients whose requests no live proxy holds.
    #[serde(default)]
    pub clients_detached: u64,
    /// Its scripts, if it has had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scripts: Option<crate::protocol::script::ScriptsReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<crate::protocol::reports::indexes::IndexesReport>,
    /// The first names of the cluster's search indexes, if it stores their definitions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub index_names: Vec<String>,
    /// Its locked slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<LockReport>,
    /// The writes to its shard alone that it has answered since its node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_shard_writes: Option<u64>,
    /// The cross-shard requests that it has coordinated, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions: Option<crate::protocol::reports::transactions::TransactionsReport>,
    /// Its queues, if it leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<crate::protocol::reports::queues::QueueReport>,
    /// Its spool, if it leads and a replica or a backup is far behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catch_up: Option<crate::protocol::reports::catch_up::CatchUpReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<crate::protocol::reports::cpu::ReplicaCpu>,
    /// Whether its store is damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// The price and the footprint of its data, of which its size is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sizes: Option<DataSizes>,
    /// The memory that its node lacks for the snapshot that it waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_memory_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poison: Option<crate::protocol::reports::poison::PoisonReport>,
    /// Set while the catalog pauses writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<crate::protocol::reports::drain::DrainReport>,
}

/// A replica, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub shard: ShardId,
    /// The shard's label.
    pub name: ShardName,
    /// The member of the group.
    pub replica: ReplicaId,
    pub role: Role,
    pub term: Term,
    /// The leader that it follows, or itself.
    pub leader: Option<ReplicaId>,
    /// The last position of the log that it applied.
    pub applied: LogIndex,
    /// The last position that it knows to be committed.
    pub committed: LogIndex,
    /// Keys in its slots.
    pub keys: u64,
    /// Bytes of keys and values, as the keyspace counts them.
    pub bytes: u64,
    /// Keys and bytes by type. Types without keys are omitted.
    #[serde(default)]
    pub types: BTreeMap<String, TypeReport>,
    /// Keys and bytes by database. Empty databases are omitted.
    #[serde(default)]
    pub databases: Vec<DatabaseReport>,
    #[serde(flatten)]
    pub activity: ActivityReport,
    pub slots: u32,
    /// Whether it can serve reads now.
    pub readable: bool,
    /// The voters known to this replica. During a replacement, both the old and the new voter are listed.
    #[serde(default)]
    pub voters: Vec<ReplicaId>,
    /// During joint consensus, the new and the old voters. Each set needs a majority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joint_voters: Vec<Vec<ReplicaId>>,
    /// Describes the membership change that the leader is making or waiting for. `None` if no change is needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// Why the replica stopped, either permanently or until it installs a snapshot from its leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// Whether it serves reads at read level `any` despite having no leader.
    #[serde(default)]
    pub orphan: bool,
    /// Slot migrations to and from this shard. Only the leader reports them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<MovesReport>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveDirection {
    Out,
    In,
}

/// The progress of slot migration between two shards since the current rebalancing began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovesReport {
    pub peer: ShardId,
    /// The other shard's label.
    pub name: ShardName,
    pub direction: MoveDirection,
    /// Slots that are still to move.
    pub slots_left: u32,
    /// Slots that have moved.
    pub slots_done: u32,
    /// Keys sent or received. A key that is resent after a change counts again.
    pub keys_moved: u64,
    pub bytes_moved: u64,
    /// The rate over roughly the last second.
    pub keys_per_second: u64,
    pub bytes_per_second: u64,
    /// The estimated time remaining at the current rate, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eta_ms: Option<u64>,
    /// Batches of slots that are being copied, while this shard or the other one serves them.
    pub copying: u32,
    /// Batches whose requests wait for the last piece.
    pub frozen: u32,
    /// Set if the migration is stalled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<StallReport>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StallReport {
    pub reason: String,
    pub for_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_and_answers_have_the_documented_json() {
        let json = |value: serde_json::Value| value.to_string();
        let text = |value: &ControlReply| serde_json::to_string(value).unwrap();
        assert_eq!(serde_json::to_string(&ControlRequest::Identify).unwrap(), r#"{"op":"identify"}"#);
        assert_eq!(text(&ControlReply::Error("no".into())), json(serde_json::json!({"error": "no"})));
        assert_eq!(
            text(&ControlReply::NotLeader { leader: Some(NodeName::new("n1")) }),
            json(serde_json::json!({"not_leader": {"leader": "n1"}}))
        );
        assert_eq!(
            text(&ControlReply::Decided(CatalogOutcome::Stale { version: 3 })),
            json(serde_json::json!({"decided": {"outcome": "stale", "version": 3}}))
        );
        assert!(serde_json::from_str::<ControlRequest>(r#"{"op":"dance"}"#).is_err());
    }

    #[test]
    fn a_hello_may_carry_fields_of_a_later_version() {
        let hello: Hello = serde_json::from_str(r#"{"role":"proxy","name":"p","later":1}"#).unwrap();
        assert_eq!((hello.role, hello.cluster, hello.to), (PeerRole::Proxy, None, None));
    }
}
