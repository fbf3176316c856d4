//! Size limits for the replicas' spools, and dispatch of their file I/O to the shell.

use super::{DiskSpace, Engine};
use crate::consensus::{SpoolOutcome, SpoolTask};
use crate::net::Moment;
use crate::node::actions::NodeAction;
use crate::node::options::EngineOptions;
use crate::node::replica::Replica;
use crate::node::spool::{SpoolJob, SpoolJobDone};
use crate::protocol::internal::backup::BackupProgress;
use crate::topology::{ReplicaId, ShardId};

/// A spool may hold this fraction of its shard's data: beyond that a snapshot is not much more expensive.
const DATA_SHARE: u64 = 4;
/// While writers are slowed, a spool may be this many times larger: with many requests in flight they cannot be slowed enough.
const SLOWED_FACTOR: u64 = 4;
/// Spools shrink when less than this is free beyond the space needed to accept all writes.
const SPARE_BYTES: u64 = 64 << 20;
/// The margin that a single spool write must leave, since it may happen before the next disk check.
const SPARE_BYTES_MIN: u64 = 16 << 20;

/// Sets the limit of a replica's spool, by its data and the free space. Returns the size that writers are paced by.
pub(super) fn limit_spool(replica: &mut Replica, options: &EngineOptions, disk: &DiskSpace) -> u64 {
    let usage = replica.group().spool_usage();
    let room = disk.free_bytes.map_or(u64::MAX, |free| {
        free.saturating_add(usage.bytes - usage.unwritten_bytes).saturating_sub(disk.wanted_bytes + SPARE_BYTES)
    });
    let wanted = options.spool_bytes.max(replica.machine().price_bytes() / DATA_SHARE);
    let factor = if replica.is_throttled() { SLOWED_FACTOR } else { 1 };
    replica.group_mut().limit_spool(wanted.saturating_mul(factor).min(room));
    wanted.min(room)
}

impl Engine {
    /// Lets the replicas drop the entries that a backup has stored.
    pub fn record_backup_progress(&mut self, progress: &BackupProgress, now: Moment) {
        for replica in self.replicas.values_mut().filter(|replica| replica.shard() != ShardId::CATALOG) {
            replica.record_backup_progress(progress, now);
            self.run_queue.push(replica);
        }
    }

    /// Dispatches the file tasks of a replica's spool.
    #[inline]
    pub(super) fn start_spool_jobs(&mut self, replica: &mut Replica) {
        while let Some(task) = replica.group_mut().next_spool_task() {
            self.start_spool_job(replica.shard(), replica.id(), task);
        }
    }

    #[cold]
    fn start_spool_job(&mut self, shard: ShardId, replica: ReplicaId, task: SpoolTask) {
        let keep_free =
            self.conditions.disk.free_bytes.map_or(0, |_| self.conditions.disk.wanted_bytes + SPARE_BYTES_MIN);
        self.is_active = true;
        self.actions.push(NodeAction::Spool(SpoolJob { shard, replica, task, keep_free }).into());
    }

    /// Handles the result of a [`NodeAction::Spool`].
    pub fn spool_job_done(&mut self, done: SpoolJobDone) {
        let SpoolJobDone { shard, replica: id, outcome, error } = done;
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.id() == id) else {
            // The replica was removed during the write.
            if let SpoolOutcome::Written(block) = outcome {
                self.start_spool_job(shard, id, SpoolTask::Remove(vec![block]));
            }
            return;
        };
        let (is_removal, failures) = (matches!(outcome, SpoolOutcome::Removed), replica.group().spool_usage().failures);
        replica.group_mut().spool_task_done(outcome);
        match error {
            Some(error) if is_removal => {
                tracing::warn!(%shard, "cannot remove a spool file until the next start: {error}")
            }
            Some(error) if replica.group().spool_usage().failures > failures => {
                tracing::warn!(%shard, "spool dropped, so replicas that need it will receive a snapshot: {error}");
            }
            // The block was not needed any more.
            _ => {}
        }
        self.mark(shard);
    }
}
