//! A node's scalar metrics. To add one, add a row here and the code that counts it.

use super::AutopilotStats;
use crate::cluster::scheduler::balancer::BalanceStats;
use crate::keyspace::{Keyspace, ReplyCacheUsage, ScriptCounts, Usage};
use crate::net::Moment;
use crate::node::engine::ReplicaSummary;
use crate::node::limits::disk_room::Room;
use crate::node::replica::Replica;
use crate::node::shell::telemetry::cpu::ReplicaLoad;
use crate::node::supervisor::Supervisor;
use crate::node::tier::TierStats;
use crate::protocol::internal::control::LockReport;
use crate::protocol::internal::frame::{ReplicaStatus, Role};
use crate::protocol::reports::backups::{BackupState, BackupSummary};
use crate::protocol::reports::indexes::IndexesReport;
use crate::protocol::reports::slots::SlotReport;
use crate::protocol::reports::verification::Verdict;
use crate::topology::{Catalog, Level, LogIndex, LogTime, ReplicaId, ReplicaRecord, ShardRecord};

/// A node metric: its name, its help text, and the function that reads its value.
pub type NodeRow = (&'static str, &'static str, fn(&OfNode<'_>) -> u64);
/// A per-replica metric.
pub type ReplicaRow = (&'static str, &'static str, fn(&OfReplica<'_>) -> u64);

/// A per-replica metric that the supervisor knows, even while the engine is stalled.
pub type LoadRow = (&'static str, &'static str, fn(&ReplicaLoad) -> u64);

/// A metric of the autopilot.
pub type AutopilotRow = (&'static str, &'static str, fn(&AutopilotStats) -> u64);

/// A metric of the balance by size and load.
pub type SlotRow = (&'static str, &'static str, fn(&SlotReport) -> u64);

/// A leader balancing metric. The argument is `None` if another node is the balancer.
pub type BalanceRow = (&'static str, &'static str, fn(Option<&BalanceStats>) -> u64);

/// The inputs of the node metrics.
pub struct OfNode<'a> {
    pub supervisor: &'a Supervisor,
    pub backups: &'a [BackupSummary],
    pub connections: usize,
    /// Whether the node's file differs from the accepted one.
    pub config_refused: bool,
    /// Whether other machines get in without a password, or without the secret.
    pub is_exposed: bool,
}

/// The inputs of a replica's metrics.
pub struct OfReplica<'a> {
    pub replica: &'a Replica,
    pub status: ReplicaStatus,
    pub usage: Usage,
    remembered: ReplyCacheUsage,
    scripts: ScriptCounts,
    indexes: IndexesReport,
    tier: TierStats,
    locks: Vec<LockReport>,
    catalog: Option<&'a Catalog>,
    /// The catalog's record of its shard.
    pub record: Option<&'a ShardRecord>,
    backup_until_ms: Option<u64>,
    now: Moment,
}

impl<'a> OfReplica<'a> {
    pub fn new(replica: &'a Replica, catalog: Option<&'a Catalog>, backup_until_ms: Option<u64>, now: Moment) -> Self {
        let remembered = replica.keyspace().map(Keyspace::reply_cache_usage).unwrap_or_default();
        let (status, usage) = (replica.status(now, LogTime(0)), replica.machine().usage());
        let scripts = replica.keyspace().map(Keyspace::script_counts).unwrap_or_default();
        let locks =
            replica.keyspace().map(|it| replica.txn().lock_reports(it, status.log_time, now)).unwrap_or_default();
        let record = catalog.and_then(|catalog| catalog.shard(replica.shard()));
        let tier = replica.tier_stats().unwrap_or_default();
        let indexes = replica.keyspace().and_then(Keyspace::indexes_report).unwrap_or_default();
        Self {
            replica,
            status,
            usage,
            remembered,
            scripts,
            indexes,
            tier,
            locks,
            catalog,
            record,
            backup_until_ms,
            now,
        }
    }

    /// The group's voters on a leader. Empty on a follower, whose view may be stale.
    fn voters(&self) -> &[ReplicaId] {
        if self.status.role == Role::Leader { &self.replica.group().members().voters } else { &[] }
    }

    fn voters_in_step(&self) -> u64 {
        let in_step: Vec<_> = self.replica.pulse().in_step().collect();
        self.voters().iter().filter(|id| **id == self.replica.id() || in_step.contains(id)).count() as u64
    }

    /// Whether it joined an existing shard, and has not received a snapshot yet.
    fn awaits_state(&self) -> bool {
        let joined = |record: &ShardRecord| {
            let is_this = |other: &ReplicaRecord| other.id == self.replica.id();
            record.all_replicas().any(is_this) && !record.birth.iter().any(is_this)
        };
        self.status.applied == LogIndex(0) && self.record.is_some_and(joined)
    }
}

#[rustfmt::skip]
pub const NODE_GAUGES: &[NodeRow] = &[
    ("catalog_revision", "Revision of the catalog", |of| of.supervisor.revision().0),
    ("cluster_nodes", "Nodes in the cluster", |of| of.supervisor.catalog().map_or(0, |it| it.nodes.len() as u64)),
    ("cluster_level", "Feature level that the cluster uses", |of| of.supervisor.level().0.into()),
    ("recovering", "Whether a recovery in place has begun and not finished",
        |of| of.supervisor.catalog().map_or(0, |it| it.recovery.is_some().into())),
    ("recovered_shards", "Shards that have replaced a lost one",
        |of| of.supervisor.catalog().map_or(0, |it| it.shards.iter().filter_map(|shard| shard.seeded).count() as u64)),
    ("release_level", "Feature level that this release supports", |_| Level::NEWEST.0.into()),
    ("exposed", "Whether remote hosts can connect without a password or without the secret",
        |of| u64::from(of.is_exposed)),
    ("connections", "Open connections from proxies, nodes and clients", |of| of.connections as u64),
    ("threads", "Threads that run the node's shards (--threads)", |of| of.supervisor.options().threads as u64),
    ("longest_turn_microseconds", "Longest time in the last minute that a shard worked without a pause, and so answered nothing",
        |of| of.supervisor.load().longest_turn().as_micros() as u64),
    ("memory_used_bytes", "Bytes that count against the memory limit: data and in-flight log entries, or with disk the resident data",
        |of| of.supervisor.memory_used_bytes()),
    ("memory_limit_bytes", "Memory limit; 0 means no limit", |of| of.supervisor.memory().resident_limit_bytes()),
    ("memory_resident_bytes", "Resident or swapped memory that no file backs, which must fit into the container; dev's nodes report equal parts",
        |_| crate::node::memory::process::measure().anonymous_bytes),
    ("memory_allocated_bytes", "Bytes of all live allocations; the rest of the resident memory is the allocator's waste", |_| crate::node::memory::process::measure().allocated_bytes),
    ("memory_container_bytes", "The node's share of its cgroup's limit or of --total-memory, capped by the machine's memory; 0 means no limit",
        |of| of.supervisor.memory().own_limits().cgroup.map_or(0, |share| share.bytes())),
    ("memory_total_bytes", "The memory that the node plans with: its container, or else its share of the machine's; 0 with --max-memory 0",
        |of| of.supervisor.memory().plan().map_or(0, |plan| plan.container_bytes())),
    ("memory_work_limit_bytes", "Working memory that one request may take now; 0 means no limit",
        |of| of.supervisor.offers().report().map_or(0, |it| it.limit_bytes)),
    ("memory_is_short", "Whether the container is so full that the node's shards take no more data",
        |of| of.supervisor.offers().report().map_or(0, |it| u64::from(it.is_short))),
    ("memory_is_critical", "Whether the container is so full that the node's shards run only what is known to free memory",
        |of| of.supervisor.offers().report().map_or(0, |it| u64::from(it.is_critical))),
    ("memory_lowered_limit_bytes", "The lower limit that a cache has given itself because it stayed short of memory; 0 means none",
        |of| of.supervisor.offers().report().and_then(|it| it.lowered_limit_bytes).unwrap_or(0)),
    ("memory_permit_bytes", "Memory that is set aside for the long requests, prepares and large fetches in progress",
        |of| of.supervisor.memory().permits().held_bytes()),
    ("memory_kernel_bytes", "Socket buffers, files in a tmpfs and other kernel memory that count against the process's container",
        |_| crate::net::kernel_memory::bytes()),
    ("memory_is_reclaiming", "Whether the node limits its caches and replay buffers because memory is scarce",
        |of| u64::from(of.supervisor.offers().reclaiming().is_active())),
    ("memory_fragmented_bytes", "Free bytes in the allocator's partly used pages, which defragmentation recovers",
        |of| of.supervisor.offers().reading().waste_bytes),
    ("data_used_bytes", "Bytes of data and in-flight log entries, in memory or on disk", |of| of.supervisor.memory().used_bytes()),
    ("data_limit_bytes", "The setting disk, which limits the data; 0 if all data is in memory",
        |of| of.supervisor.store_totals().map_or(0, |it| it.data_limit_bytes)),
    ("running_requests_bytes", "Memory that slow scripts and transactions hold while they run",
        |of| of.supervisor.memory().fork_pool().held_bytes()),
    ("requests_waiting_for_memory", "Slow scripts and transactions that wait for others to free their memory",
        |of| of.supervisor.memory().fork_pool().waiting() as u64),
    ("memory_is_full", "Whether the data exceeds the memory limit, or disk if that is set, and the node cannot evict, so that it refuses writes that add data",
        |of| u64::from(of.supervisor.memory().is_full())),
    ("memory_evicts", "Whether keys are evicted at the limit", |of| u64::from(of.supervisor.memory().evicts())),
    ("disk_hangs", "Whether a log sync has been running for over a second plus 25 ms per MiB", |of| u64::from(of.supervisor.disks().hangs())),
    ("disk_wanted_bytes", "Free disk space that the node needs to accept all writes",
        |of| of.supervisor.disks().wanted_bytes()),
    ("log_budget_bytes", "Size that the log may reach before the shards that pin it take snapshots",
        |of| of.supervisor.resources().log_budget.bytes()),
    ("log_excess_bytes", "Part of the log that the node frees when its disk fills",
        |of| of.supervisor.resources().log_budget.excess_bytes()),
    ("disk_is_full", "Whether disk space is so low that the node refuses writes that add data",
        |of| u64::from(of.supervisor.disks().room() < Room::Enough && of.supervisor.disks().missing_file().is_none())),
    ("files_are_gone", "Whether data files were deleted or replaced while the node ran, so that it refuses writes",
        |of| u64::from(of.supervisor.disks().missing_file().is_some())),
    ("clock_off_milliseconds", "Offset of the node's clock from the median of the clocks that it knows",
        |of| of.supervisor.clocks().off_ms().unsigned_abs()),
    ("clock_is_far_off", "Whether the clock offset is so large that the node leads no shard",
        |of| u64::from(of.supervisor.clocks().is_far())),
    ("peer_round_trip_microseconds", "Round-trip time to the most distant linked node; timeouts adapt to it",
        |of| of.supervisor.clocks().farthest().estimate().as_micros() as u64),
    ("config_refused", "Whether the watched configuration file is invalid, refused or outdated",
        |of| u64::from(of.config_refused)),
    ("backups_continuous", "Continuous backups that the cluster expects to be running",
        |of| of.backups.iter().filter(|it| it.health.state != BackupState::OneOff).count() as u64),
    ("backups_failing", "Continuous backups that have stopped, lag, fail or cannot be restored, as far as this node knows",
        |of| of.backups.iter().filter(|it| it.health.state.is_problem()).count() as u64),
    ("backups_refused", "Backups that this cluster may not take over, because another cluster with its ID was writing them",
        |of| of.supervisor.catalog().map_or(0, |catalog| catalog.refused_backups.len() as u64)),
    ("moves_rate_bytes",
        "Rate limit for slot moves from this node, in bytes per second; lowered while nodes or clients are waiting",
        |of| of.supervisor.resources().moves.rate()),
];

#[rustfmt::skip]
pub const BALANCE_GAUGES: &[BalanceRow] = &[
    ("balance_conducts", "Whether this node runs leader balancing; only one node does",
        |stats| u64::from(stats.is_some())),
    ("balance_imbalance", "Leaders in excess of their hosts' shares", |stats| stats.map_or(0, |it| it.imbalance)),
    ("balance_suspects", "Nodes that run but cannot serve well", |stats| stats.map_or(0, |it| it.suspects)),
    ("balance_leaders_drained", "Leaders moved off suspects since this node started balancing",
        |stats| stats.map_or(0, |it| it.drained)),
    ("balance_transfers_wanted", "Leadership transfers needed to remove the imbalance",
        |stats| stats.map_or(0, |it| it.wanted)),
    ("balance_transfers_done", "Successful leadership transfers since this node started balancing",
        |stats| stats.map_or(0, |it| it.done)),
    ("balance_transfers_failed", "Failed leadership transfers since this node started balancing",
        |stats| stats.map_or(0, |it| it.failed)),
];

/// All are zero on the other nodes.
#[rustfmt::skip]
pub const AUTOPILOT_GAUGES: &[AutopilotRow] = &[
    ("autopilot_plans", "Whether this node plans automatic placement; only one node does", |_| 1),
    ("autopilot_decisions", "Automatic decisions since the cluster was created", |of| of.decided),
    ("autopilot_moves_running", "Replicas that are being added or removed", |of| of.round.running.len() as u64),
    ("autopilot_moves_queued", "Moves that start once their nodes and shards are free", |of| of.round.queued as u64),
    ("autopilot_moves_waiting", "Moves that cannot start for a reason other than busy nodes or shards, which pontoon autopilot shows",
        |of| of.round.waiting.iter().map(|it| it.shards.len() as u64).sum()),
    ("autopilot_repairs_blocked", "Shards whose repair or other required move (drain, resize, spread, retry) needs an operator, or a node that returns",
        |of| of.round.blocked().map(|it| it.shards.len() as u64).sum()),
    ("autopilot_paused_seconds", "Age of the oldest pause; 0 without one", |of| of.paused_ms / 1000),
];

/// All are zero on the other nodes.
#[rustfmt::skip]
pub const SLOT_GAUGES: &[SlotRow] = &[
    ("shards_uneven", "Shards with far more or less than their share of the data or the load", |of| of.uneven().count() as u64),
    ("shards_with_oversized_slot", "Uneven shards in which one slot has over half of the data or the load",
        |of| of.uneven().filter(|it| it.oversized.is_some()).count() as u64),
    ("shard_size_percent_max", "The data of the largest shard, in percent of its share",
        |of| of.shards.iter().map(|it| it.size_percent).max().unwrap_or(0)),
    ("shard_load_percent_max", "The load of the busiest shard, in percent of its share",
        |of| of.shards.iter().map(|it| it.load_percent).max().unwrap_or(0)),
];

#[rustfmt::skip]
pub const LOAD_GAUGES: &[LoadRow] = &[
    ("cpu_limited", "Whether the replica has needed more CPU time for a minute than it can get, while CPUs were idle",
        |of| u64::from(of.is_limited)),
    ("stalled_milliseconds", "Time for which the replica's engine has not responded; most of its other metrics are stale meanwhile", |of| of.stalled_for.as_millis() as u64),
];

pub const LOAD_COUNTERS: &[LoadRow] = &[(
    "busy_microseconds",
    "Time spent on the shard, without slow commands; estimated where shards share an engine. Its rate is at most one CPU",
    |of| of.load.busy.as_micros() as u64,
)];

#[rustfmt::skip]
pub const REPLICA_GAUGES: &[ReplicaRow] = &[
    ("indexes", "Search indexes that the replica keeps; equal definitions count once", |of| of.indexes.kept),
    ("index_bytes", "Memory of the replica's search indexes, which counts toward the node's limit", |of| of.indexes.bytes),
    ("index_documents", "Documents in the replica's search indexes", |of| of.indexes.documents),
    ("index_rejected", "Documents that an index rejects for a value of the wrong type", |of| of.indexes.rejected),
    ("index_stale_keys", "Changed keys that wait to be indexed; searches scan them meanwhile", |of| of.indexes.stale_keys),
    ("index_stale_slots", "Whole slots that wait to be indexed; searches scan them meanwhile", |of| of.indexes.stale_slots),
    ("index_unlinked_vectors", "Vectors that wait to be linked into an HNSW graph or its replacement; searches are slower meanwhile", |of| of.indexes.unlinked_vectors),
    ("index_deferred", "Keys and slots that are not indexed for lack of memory", |of| of.indexes.deferred),
    ("indexes_failed", "Search indexes that were dropped after a panic, until the node restarts", |of| of.indexes.failed),
    ("term", "Raft term. It can jump after a restart, so count elections with changes(), never by subtracting", |of| of.status.term.0),
    ("committed_index", "Highest log index known to be committed", |of| of.status.committed.0),
    ("applied_index", "Highest applied log index", |of| of.status.applied.0),
    ("apply_lag", "Committed entries not yet applied",
        |of| of.status.committed.0.saturating_sub(of.status.applied.0)),
    ("votes", "Whether the replica is a voter; 0 while it is being rebuilt",
        |of| u64::from(of.replica.group().is_full_voter())),
    ("voters", "Voters of the shard; 0 unless the replica leads", |of| of.voters().len() as u64),
    ("voters_in_step", "Voters that are caught up: the leader, and those that respond and have what it committed 300 ms ago", |of| of.voters_in_step()),
    ("replicas_wanted", "Replicas that the shard should have", |of| of.record.map_or(0, |it| it.replicas.len() as u64)),
    ("replicas", "Wanted replicas, plus those yet to leave",
        |of| of.record.map_or(0, |it| it.all_replicas().count() as u64)),
    ("awaits_state", "Whether the replica has joined but has no data yet. If that holds for all replicas, the shard is lost", |of| u64::from(of.awaits_state())),
    ("stopped", "Whether the replica stopped at an unsupported log entry, or its scripts diverged and it waits for the leader's snapshot",
        |of| u64::from(of.replica.log().health().differs())),
    ("sealed", "Whether a recovery or another history has cut the replica off from its group",
        |of| u64::from(of.replica.log().quarantine().is_sealed())),
    ("leaderless_milliseconds", "Time without a known leader; 0 if the replica knows one",
        |of| of.replica.reads().leaderless_since().map_or(0, |since| (of.now.since(since).as_millis() as u64).max(1))),
    ("keys", "Keys", |of| of.usage.keys),
    ("data_bytes", "Bytes of keys and values, as the memory limit counts them", |of| of.replica.machine().counted_bytes()),
    ("biggest_key_bytes", "Size of the biggest key, including its value; 0 if no key reaches 1 MiB",
        |of| of.replica.keyspace().map_or(0, |keyspace| keyspace.biggest_key_bytes())),
    ("cold_keys", "Keys that are only on disk", |of| of.tier.cache.cold_keys),
    ("dirty_bytes", "Bytes of changed keys that stay in memory until a checkpoint has written them",
        |of| of.tier.cache.dirty_bytes + of.tier.cache.writing_bytes),
    ("requests_parked", "Requests waiting for keys that are on disk", |of| of.tier.parked as u64),
    ("store_file_bytes", "Size of the store's files, including garbage but not indexes and filters", |of| of.tier.store.bytes),
    ("store_runs", "Sorted runs in the store. At 32, writes wait for compaction", |of| of.tier.store.runs as u64),
    ("store_filter_bytes", "Size of the store's filters, which should fit the block cache", |of| of.tier.store.filter_bytes),
    ("store_cache_bytes", "Size of the block cache, which all stores of the node share", |of| of.tier.store.cache_bytes),
    ("store_is_behind", "Whether writes wait for checkpoints or compaction", |of| u64::from(of.tier.is_behind)),
    ("store_is_damaged", "Whether the store is damaged and has not been replaced yet",
        |of| u64::from(of.replica.log().health().has_damaged_store())),
    ("log_window_bytes", "Bytes of log entries in memory", |of| of.replica.group().window_bytes() as u64),
    ("spool_bytes", "Bytes of older entries that are kept on disk for replicas or backups that are behind",
        |of| of.replica.group().spool_usage().bytes),
    ("spool_limit_bytes", "Current size limit of the spool; it shrinks when the disk is nearly full", |of| of.replica.group().spool_usage().limit_bytes),
    ("writers_slowed", "Whether this leader is throttling writers so that a replica can catch up",
        |of| u64::from(of.replica.is_throttled())),
    ("replay_milliseconds", "Apply time of the entries since the last snapshot, which a restart would repeat",
        |of| of.replica.snapshots().since_last().time.as_millis() as u64),
    ("backup_until_seconds",
        "Latest Unix time that a backup can restore; 0 if there is none",
        |of| of.backup_until_ms.unwrap_or(0) / 1000),
    ("writes_waiting", "Writes waiting for their log entries", |of| of.replica.waiting().0 as u64),
    ("reads_waiting", "Reads waiting for entries to be applied", |of| of.replica.waiting().1 as u64),
    ("last_verification",
        "Result of the last replica comparison: 0 none yet, 1 identical, 2 different, 3 incomplete",
        |of| of.replica.counts().last_verdict.map_or(0, verdict_number)),
    ("clients_blocked", "Clients blocked on a key",
        |of| of.replica.keyspace().map_or(0, Keyspace::attached_count)),
    ("clients_detached", "Blocked clients that keep their place but get nothing, because no live proxy holds their request",
        |of| of.replica.keyspace().map_or(0, Keyspace::detached_count)),
    ("clients_held", "Requests of blocked clients that this leader holds", |of| of.replica.blocked() as u64),
    ("clients_listening", "Keys of this shard that clients wait for together with keys of other shards",
        |of| of.replica.txn().listeners.count() as u64),
    ("locked_slots", "Slots locked by cross-shard transactions",
        |of| of.locks.iter().map(|it| it.slots.len() as u64).sum()),
    ("oldest_lock_milliseconds", "Age of the oldest lock. Above 2000, check pontoon status", |of| of.locks.iter().map(|it| it.oldest_ms).max().unwrap_or(0)),
    ("lock_waiters", "Requests and transactions waiting for a lock", |of| of.replica.txn().waiting() as u64),
    ("open_decisions", "Committed cross-shard transactions that other shards have yet to confirm",
        |of| of.replica.keyspace().map_or(0, |it| it.ledger().decisions().len() as u64)),
    ("moves_copying", "Batches of slots being copied to other shards", |of| of.replica.move_phases()[0]),
    ("moves_frozen", "Batches of slots frozen while their owner changes; their requests wait", |of| of.replica.move_phases()[1]),
    ("moves_coming", "Batches of slots arriving from other shards", |of| of.replica.move_phases()[2]),
    ("requests_held", "Requests waiting for frozen slots", |of| of.replica.move_phases()[3]),
    ("move_slots_left", "Slots that are to move from here", |of| of.replica.slots_left(of.catalog)),
    ("sessions_remembered", "Proxy workers and blocked clients whose writes are tracked for deduplication",
        |of| of.remembered.sessions),
    ("replies_remembered", "Replies cached for writes that may be retried", |of| of.remembered.replies),
    ("replies_remembered_bytes", "Size of the deduplication sessions and cached replies; at most 128 MiB", |of| of.remembered.bytes),
    ("leads", "Whether the replica leads its shard", |of| u64::from(of.status.role == Role::Leader)),
    ("readable", "Whether the replica can serve reads", |of| u64::from(of.status.readable)),
    ("orphan", "Whether the replica has no leader but still serves reads at read level any (--orphan-reads)",
        |of| u64::from(of.status.orphan)),
];

#[rustfmt::skip]
pub const REPLICA_COUNTERS: &[ReplicaRow] = &[
    ("reads", "Reads answered", |of| of.replica.counts().reads),
    ("writes", "Writes answered", |of| of.replica.counts().writes),
    ("slow_reads", "Reads that were slow enough to run on a background thread", |of| of.replica.counts().slow_reads),
    ("slow_writes", "Log entries that were slow enough to be applied on a background thread", |of| of.replica.counts().slow_writes),
    ("poison_entries", "Times that a log entry has caused a panic, or run for over 30 s on a background thread",
        |of| of.replica.counts().poison_entries),
    ("writes_repeated", "Retried writes that got their original reply", |of| of.replica.counts().repeated),
    ("refusals", "Requests refused; proxies redirect or retry them", |of| of.replica.counts().refusals),
    ("lease_reads", "Strong reads served under a lease (--read-lease)", |of| of.replica.counts().lease_reads),
    ("orphan_reads", "Reads at read level any served without a leader, from data of unknown age",
        |of| of.replica.counts().orphan_reads),
    ("orphan_tasks", "Tasks that were handed out without a leader", |of| of.replica.counts().orphan_tasks),
    ("orphan_results", "Results merged by this leader for tasks handed out without a leader",
        |of| of.replica.counts().orphan_results),
    ("writes_out_of_memory", "Writes answered with an error because the node's memory was full",
        |of| of.replica.counts().out_of_memory),
    ("evicted_keys", "Keys evicted while this replica led", |of| of.replica.counts().evicted),
    ("eviction_waits", "Writes that were sent back to wait because eviction was behind",
        |of| of.replica.counts().eviction_waits),
    ("write_pauses", "Times that writes were sent back because earlier ones had added far more than their size, or too many replies were cached; proxies retry them",
        |of| of.replica.counts().write_pauses),
    ("writes_disk_full", "Writes refused because the disks of the shard were nearly full",
        |of| of.replica.counts().disk_full),
    ("moved_slots", "Slots moved to other shards while this replica led",
        |of| of.replica.migration().moved().slots),
    ("moved_keys", "Keys in the slots moved to other shards", |of| of.replica.migration().moved().keys),
    ("moved_bytes", "Bytes sent for slot moves, including changes made during the move",
        |of| of.replica.migration().moved().bytes),
    ("coordinated_requests", "Cross-shard requests that this replica decided as coordinator",
        |of| of.replica.txn().counts().decided),
    ("coordinated_microseconds", "Total duration of the cross-shard requests coordinated here",
        |of| of.replica.txn().counts().took.as_micros() as u64),
    ("coordinated_grouped", "Cross-shard requests coordinated here that shared their decision with others",
        |of| of.replica.txn().counts().grouped),
    ("coordinated_shed", "Cross-shard requests refused early because they could not have met their deadline",
        |of| of.replica.txn().counts().shed),
    ("coordinated_restarts", "Restarts of cross-shard requests coordinated here, because a slot was locked or a shard did not respond",
        |of| of.replica.txn().counts().restarts),
    ("script_runs", "Script and function calls run on this replica, including reads", |of| of.scripts.runs),
    ("script_steps", "Interpreter steps taken by scripts and functions", |of| of.scripts.steps),
    ("script_stops_over_budget", "Script calls stopped at the step or memory limit", |of| of.scripts.over_budget),
    ("script_stops_foreign_keys", "Script calls stopped for accessing keys of other shards",
        |of| of.scripts.foreign_keys),
    ("script_divergences", "Times that scripts ran differently than on the leader, so that the replica fetched a snapshot. Above 0, check the machine", |of| of.replica.counts().divergences),
    ("store_hits", "Requests that found all their keys in memory, in a shard that keeps data on disk", |of| of.tier.hits),
    ("store_misses", "Requests that waited for keys on disk", |of| of.tier.misses),
    ("store_fetches", "Reads of keys from the store, for requests and for log entries", |of| of.tier.fetches.fetches),
    ("store_inline_fetches", "Reads from the store that the page cache served without another thread",
        |of| of.tier.fetches.inline),
    ("store_fetch_microseconds", "Total duration of the reads from the store, without the wait for a thread; estimated for inline reads from the latest others", |of| of.tier.fetches.time.as_micros() as u64),
    ("store_fetch_failures", "Reads from the store that failed", |of| of.tier.fetches.failures),
    ("store_damages", "Times that the store was found to be damaged. Above 0, check the disk", |of| of.replica.counts().damages),
    ("store_scrubbed_slots", "Slots that the weekly background check has read", |of| of.tier.scrubbed_slots),
    ("snapshots_written", "Snapshots written to disk", |of| of.replica.counts().snapshots_written),
    ("snapshots_failed", "Snapshots that failed for lack of disk space", |of| of.replica.counts().snapshots_failed),
    ("snapshots_sent", "Snapshots that other replicas received from this one", |of| of.replica.counts().snapshots_sent),
    ("spool_read_bytes", "Bytes read from the spool for followers", |of| of.replica.group().spool_usage().read_bytes),
    ("spool_dropped_bytes", "Bytes dropped from the spool while still needed, at its limit or after a failure",
        |of| of.replica.group().spool_usage().dropped_bytes),
    ("spool_failures", "Times that the spool was dropped because its disk was full, slow or damaged",
        |of| of.replica.group().spool_usage().failures),
    ("writes_slowed", "Writes that were held back so that a replica could catch up", |of| of.replica.counts().writes_slowed),
    ("verifications", "Comparisons with the other replicas", |of| of.replica.counts().verifications),
];

/// The value of a replica's gauge while its engine does not answer, if its last summary has one.
pub fn of_summary(gauge: &str, summary: &ReplicaSummary) -> Option<u64> {
    Some(match gauge {
        "term" => summary.status.term.0,
        "committed_index" => summary.status.committed.0,
        "applied_index" => summary.status.applied.0,
        "keys" => summary.keys,
        "data_bytes" => summary.bytes,
        "leads" => u64::from(summary.status.role == Role::Leader),
        "readable" | "orphan" => 0,
        _ => return None,
    })
}

const fn verdict_number(verdict: Verdict) -> u64 {
    match verdict {
        Verdict::Identical => 1,
        Verdict::Different => 2,
        Verdict::Incomplete => 3,
    }
}
