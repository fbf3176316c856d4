//! What the rest of the node sees of a replica: its parts, its status, and the calls that concern only one of them.

use std::sync::Arc;
use std::time::Duration;

use super::blocked::waking;
use super::pulse::{Pulse, Reigning};
use super::reading::ORPHANED_AFTER;
use super::{
    AppliedLog, EvictionTarget, MemoryShare, Migration, ReadPath, Replica, ReplicaCounts, ReplicaSnapshots, migration,
};
use crate::consensus::Group;
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::node::limits::disk_room::ShardRoom;
use crate::node::machine::Machine;
use crate::node::memory::SnapshotRoom;
use crate::node::memory::reclaiming::Reclaiming;
use crate::node::txn::TwoPhaseCommit;
use crate::protocol::internal::backup::BackupProgress;
use crate::protocol::internal::control::MovesReport;
use crate::protocol::internal::frame::{RefusalReason, ReplicaStatus, Role};
use crate::protocol::internal::offer::Offer;
use crate::protocol::internal::orphan::OrphanResult;
use crate::protocol::internal::request_kind::WriteKind;
use crate::protocol::reports::catch_up::CatchUpReport;
use crate::protocol::reports::queues::QueueReport;
use crate::protocol::resp::request::Span;
use crate::random::Random;
use crate::topology::{Catalog, LogIndex, LogTime, ReplicaId, ShardId, ShardRecord, SlotRange};

impl Replica {
    pub const fn shard(&self) -> ShardId {
        self.log.shard()
    }

    pub const fn id(&self) -> ReplicaId {
        self.log.id()
    }

    pub const fn group(&self) -> &Group {
        self.log.group()
    }

    pub const fn group_mut(&mut self) -> &mut Group {
        self.log.group_mut()
    }

    pub const fn machine(&self) -> &Machine {
        self.log.machine()
    }

    /// The keyspace, on a replica of a data shard.
    pub const fn keyspace(&self) -> Option<&Keyspace> {
        self.log.keyspace()
    }

    /// The catalog, on a replica of shard 0.
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.log.catalog()
    }

    /// The highest fully applied index.
    pub fn applied(&self) -> LogIndex {
        self.log.applied()
    }

    /// Why the replica stopped permanently, if it did.
    pub fn failure(&self) -> Option<&str> {
        self.log.failure()
    }

    pub const fn log(&self) -> &AppliedLog {
        &self.log
    }

    pub(in crate::node) const fn log_mut(&mut self) -> &mut AppliedLog {
        &mut self.log
    }

    /// The read path, which knows how stale the state is.
    pub const fn reads(&self) -> &ReadPath {
        &self.reads
    }

    pub fn txn(&self) -> &TwoPhaseCommit {
        &self.txn
    }

    /// The transactions, with the state that they work on.
    pub(in crate::node) fn txn_mut(&mut self) -> (&mut TwoPhaseCommit, &AppliedLog) {
        (&mut self.txn, &self.log)
    }

    /// Counters since startup.
    pub const fn counts(&self) -> &ReplicaCounts {
        &self.counts
    }

    pub(in crate::node) const fn counts_mut(&mut self) -> &mut ReplicaCounts {
        &mut self.counts
    }

    pub(in crate::node) const fn migration(&self) -> &Migration {
        &self.migration
    }

    pub(in crate::node) const fn snapshots(&self) -> &ReplicaSnapshots {
        &self.snapshots
    }

    pub(in crate::node) const fn snapshots_mut(&mut self) -> &mut ReplicaSnapshots {
        &mut self.snapshots
    }

    pub(in crate::node) const fn share(&self) -> &MemoryShare {
        &self.share
    }

    pub(in crate::node) const fn share_mut(&mut self) -> &mut MemoryShare {
        &mut self.share
    }

    pub(in crate::node) const fn pulse(&self) -> &Pulse {
        &self.pulse
    }

    /// The numbers of pending writes and reads.
    pub fn waiting(&self) -> (usize, usize) {
        (self.writes.len() + self.proposals.waiting(), self.reads.count() + self.tier.parking.len())
    }

    pub fn blocked(&self) -> usize {
        self.blocked.len()
    }

    /// Whether writers are slowed so that a follower can catch up.
    pub const fn is_throttled(&self) -> bool {
        self.writes.throttle().is_slowing()
    }

    /// Whether the node must stay awake because a client waits for a task that is nearly due.
    pub const fn has_near_alarm(&self) -> bool {
        self.alarms.is_one_near()
    }

    /// Whether it has had no leader for longer than an election takes.
    pub fn is_long_without_leader(&self, now: Moment) -> bool {
        !self.log.has_failed() && self.reads.is_leaderless_for(ORPHANED_AFTER, now)
    }

    /// The replica's status, as sent in heartbeats.
    pub fn status(&self, now: Moment, wall: LogTime) -> ReplicaStatus {
        let role = if self.group().leads_surely() {
            Role::Leader
        } else if self.group().is_full_voter() {
            Role::Follower
        } else {
            Role::Learner
        };
        ReplicaStatus {
            shard: self.shard(),
            replica: self.id(),
            role,
            readable: self.log.health().is_readable(),
            fresh: self.reads.is_fresh_for_long(now),
            orphan: self.reads.is_orphan(now),
            leases: self.reads.lease().is_allowed() && self.group().reign().is_some(),
            delayed: self.is_delayed(now),
            term: self.group().term(),
            leader: self.group().leader(),
            applied: self.applied(),
            committed: self.group().committed(),
            log_time: self.log.clock().reported(self.machine(), now, wall),
        }
    }

    /// The spool of this leader and the followers that depend on it; none if there is nothing to report.
    pub fn catch_up_report(&self, record: &ShardRecord) -> Option<CatchUpReport> {
        self.writes.catch_up_report(record, self.group())
    }

    /// On a leader: reports the current contents of up to `most` queues.
    pub fn queue_reports(&self, now: Moment, wall: LogTime, most: usize) -> Vec<QueueReport> {
        self.log
            .led_keyspace()
            .map_or_else(Vec::new, |keyspace| keyspace.queue_reports(self.log.clock_at(now, wall), most))
    }

    /// On a leader: the number of slots that still have to move away.
    pub fn slots_left(&self, catalog: Option<&Catalog>) -> u64 {
        migration::slots_left(&self.log, catalog.filter(|catalog| !self.migration.keeps_all(catalog)))
    }

    /// The migration progress reports for operators.
    pub fn moves(&self, catalog: &Catalog, now: Moment) -> Vec<MovesReport> {
        self.migration.reports(&self.log, catalog, now)
    }

    /// The numbers of outgoing batches being copied, frozen outgoing batches, incoming batches, and held requests.
    pub fn move_phases(&self) -> [u64; 4] {
        self.migration.phases(&self.log)
    }

    /// The slots owned here under epochs that the catalog does not know yet.
    pub fn unreported_slots(&self, catalog: &Catalog) -> Vec<SlotRange> {
        self.migration.unreported_slots(&self.log, catalog)
    }

    /// The other shards of all migrations in progress.
    pub fn moves_with(&self) -> impl Iterator<Item = ShardId> {
        migration::partners(&self.log)
    }

    /// Whether the shard is drained, and no backup has yet to store the end of its log.
    pub fn may_retire(&self, catalog: &Catalog) -> bool {
        !self.backups.is_awaited() && migration::may_retire(&self.log, catalog)
    }

    /// Sets the round-trip time that timeouts allow for.
    pub const fn set_round_trip(&mut self, round_trip: Duration) {
        self.reads.set_round_trip(round_trip);
        self.migration.set_round_trip(round_trip);
    }

    /// Schedules a ReadIndex request to measure the replica's staleness.
    pub fn probe(&mut self) {
        self.reads.probe(&self.log);
    }

    /// Which writes the shard's disks have space for.
    pub(in crate::node) const fn room(&self) -> ShardRoom {
        self.admission.room()
    }

    pub(in crate::node) const fn set_room(&mut self, room: ShardRoom) {
        self.admission.set_room(room);
    }

    /// Sets the memory that this node offers, which limits reads, and that all members offer, which limits writes as the catalog's quotas do.
    pub(in crate::node) fn set_offers(
        &mut self,
        own: Offer,
        common: Offer,
        reclaiming: Reclaiming,
        catalog: Option<&Catalog>,
    ) {
        if let Some(catalog) = catalog {
            self.admission.shard_memory_mut().follow_quotas(catalog, self.log.shard());
        }
        self.admission.shard_memory_mut().follow(common, reclaiming);
        if let Some(keyspace) = self.log.keyspace_mut() {
            keyspace.limit_reads(own.work);
            keyspace.limit_compiled(own.work.is_set().then_some(own.reply_bytes as usize));
            keyspace.reclaim(reclaiming.kept_bytes_max());
        }
    }

    /// The reason to refuse a write for lack of disk space on the shard, if any.
    pub fn lacks_room_for(&self, kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> Option<RefusalReason> {
        self.admission.lacks_room_for(kind, body, &self.log, spans)
    }

    /// Tells the keyspace the node's eviction policy, and how the node counts its data.
    pub fn follow_policy(&mut self) {
        if let Some(keyspace) = self.log.keyspace_mut() {
            keyspace.set_policy(self.admission.memory().policy());
            keyspace.set_sizing(self.admission.memory().sizing());
        }
    }

    /// On a leader: evicts down to the size that a member's node can receive.
    pub fn adopt_size_max(&mut self, bytes_max: u64) {
        self.share.adopt_size_max(bytes_max, &self.log);
    }

    pub const fn snapshot_room(&self) -> &SnapshotRoom {
        &self.snapshots.room
    }

    pub const fn snapshot_room_mut(&mut self) -> &mut SnapshotRoom {
        &mut self.snapshots.room
    }

    /// The memory that a copy of the replica would take, unless its keys go to disk.
    pub fn announced_bytes(&self) -> Option<u64> {
        let keyspace = self.keyspace().filter(|it| it.counts_footprints())?;
        Some(self.machine().bytes() + keyspace.aside_bytes() + self.index_bytes())
    }

    /// On a leader: adopts a follower's eviction target.
    pub fn adopt_target(&mut self, target: EvictionTarget) {
        self.share.adopt_target(target, &self.log);
    }

    /// On a leader: proposes a round of evictions if one is due. Returns whether it did.
    pub fn evict(&mut self, now: Moment, wall: LogTime, random: &mut Random) -> bool {
        if !self.admission.shard_memory().admits_removals() {
            return false;
        }
        let is_throttled = self.writes.throttle().is_holding();
        self.share.evict(&self.log, &mut self.proposals, is_throttled, (now, wall), (random, &mut self.tier.victims))
    }

    /// On a leader: logs the results of orphaned tasks. Returns, for each, whether it needs no further work.
    pub fn merge_results(&mut self, results: &[OrphanResult], now: Moment, wall: LogTime) -> Option<Vec<bool>> {
        waking::merge_results(results, self.log.clock_at(now, wall), &self.log, &mut self.proposals, &mut self.counts)
    }

    /// Retains a new shard's log from its first entry, for a limited time.
    pub fn hold_whole_log(&mut self, now: Moment) {
        self.backups.hold_whole_log(self.log.group_mut(), now);
    }

    /// Retains the entries after `after` for a backup, unless it already has a hold.
    pub fn hold_for(&mut self, backup: u64, after: LogIndex, now: Moment) {
        self.backups.hold_for(backup, after, self.log.group_mut(), now);
    }

    pub fn record_backup_progress(&mut self, progress: &BackupProgress, now: Moment) {
        self.backups.record_progress(progress, self.log.shard(), self.log.group_mut(), now);
    }

    /// Samples the write rate, and which followers are caught up.
    pub(in crate::node) fn sample_pulse(&mut self, now: Moment) {
        let group = self.log.group();
        let reigning = group.caught_up().map(|caught_up| Reigning { term: group.term(), caught_up });
        self.pulse.look(now, reigning);
    }
}
