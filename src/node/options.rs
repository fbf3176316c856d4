//! The engine's configuration.

use std::time::Duration;

use super::TICK;
use crate::keyspace::SLOW_STEPS;
use crate::node::migration::MoveOptions;
use crate::node::tier::SLACK_BYTES;
use crate::protocol::reports::memory::MemoryPlan;

/// The most ticks between two ReadIndex probes for staleness.
const PROBE_TICKS_MAX: u64 = 40;

/// No client waits longer for a request.
pub const APPLY_TIME_MAX: Duration = Duration::from_secs(30);
/// The default limit on a leader's clock offset.
pub const CLOCK_OFF_MAX: Duration = Duration::from_secs(5);
/// The default staleness bound for `any` reads (read levels, P3).
pub const MAX_STALENESS: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// How many threads run the node's engines. A replica runs as many slow reads at a time.
    pub threads: usize,
    /// Bytes of entries that a group keeps in memory for slow followers.
    pub window_bytes_max: usize,
    /// Whether the operator has chosen that size, so that no memory plan lowers it.
    pub is_window_fixed: bool,
    /// Entries are not sent to a peer while more than this waits for it. The leader sends them again.
    pub peer_entries_bytes_max: usize,
    /// Bytes of older entries that it keeps for them in its spool, or a quarter of its data, if that is more.
    pub spool_bytes: u64,
    /// A snapshot is written after this many bytes of applied entries, or after the size of the last snapshot, if that is larger.
    pub snapshot_bytes: u64,
    /// A snapshot is also written after this many entries.
    pub snapshot_entries: u64,
    /// A snapshot is also written once the data is this much smaller than at any time since the last one, because a restart would revive it.
    pub snapshot_shrunk_bytes: u64,
    /// The memory limit, above which writes that add data are rejected. Zero means no limit. See [`Memory`](super::limits::memory::Memory).
    pub memory_bytes_max: u64,
    /// Backpressure for a slow disk: no more entries are accepted while more than this waits for the log.
    pub gathered_bytes_max: usize,
    /// A larger entry is written to the log in pieces of this size, so that other shards wait for no more than one.
    pub log_piece_bytes: usize,
    pub reads: ReadOptions,
    /// The node stops leading when its clock is this far off the median. Zero disables the check.
    pub clock_off_max: Duration,
    pub moves: MoveOptions,
    /// A command that is estimated at this many steps or more runs on a fork. With zero, all do that can.
    pub slow_steps: u64,
    /// With data on disk: the least of the thresholds that derive from the memory limit (`node/tier/budget.rs`).
    pub slack_bytes: u64,
    /// An entry that takes longer to apply counts as a poison entry.
    pub apply_time_max: Duration,
}

impl EngineOptions {
    /// Lowers the sizes of queues to what the plan allows a node with this many replicas, and this much data. It raises none.
    pub(super) fn within(self, plan: MemoryPlan, replicas: usize, used_bytes: u64) -> Self {
        let lower =
            |configured: usize, planned: u64| usize::try_from(planned).map_or(configured, |it| it.min(configured));
        let window_bytes = lower(self.window_bytes_max, plan.window_bytes(replicas, used_bytes));
        Self {
            window_bytes_max: if self.is_window_fixed { self.window_bytes_max } else { window_bytes },
            gathered_bytes_max: lower(self.gathered_bytes_max, plan.queued_entries_bytes()),
            peer_entries_bytes_max: lower(self.peer_entries_bytes_max, plan.queued_entries_bytes()),
            snapshot_shrunk_bytes: self.snapshot_shrunk_bytes.min(plan.revived_bytes(replicas, used_bytes)),
            ..self
        }
    }

    /// Ticks between two ReadIndex probes, chosen so that several fit within the staleness bound.
    pub(super) fn probe_ticks(&self) -> u64 {
        let ticks = self.reads.max_staleness.as_millis() / 5 / TICK.as_millis();
        (ticks as u64).clamp(1, PROBE_TICKS_MAX)
    }
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            threads: 1,
            window_bytes_max: 32 << 20,
            is_window_fixed: false,
            peer_entries_bytes_max: usize::MAX,
            spool_bytes: 256 << 20,
            snapshot_bytes: 64 << 20,
            gathered_bytes_max: 256 << 20,
            log_piece_bytes: 2 << 20,
            snapshot_entries: u64::MAX,
            snapshot_shrunk_bytes: u64::MAX,
            memory_bytes_max: 0,
            reads: ReadOptions::default(),
            clock_off_max: CLOCK_OFF_MAX,
            moves: MoveOptions::default(),
            slow_steps: SLOW_STEPS,
            slack_bytes: SLACK_BYTES,
            apply_time_max: APPLY_TIME_MAX,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// The staleness bound for `any` reads.
    pub max_staleness: Duration,
    /// Whether leaders serve `strong` reads under a lease (`node/reads/lease.rs`), provided that all nodes of the shard enable it.
    pub lease: bool,
    /// Whether `any` reads are served regardless of staleness when the shard has no leader.
    pub orphan_reads: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { max_staleness: MAX_STALENESS, lease: false, orphan_reads: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::memory::{CgroupShare, OwnLimits};

    #[test]
    fn a_plan_lowers_the_default_sizes_and_raises_none() {
        let plan = |mib: u64| {
            let cgroup = Some(CgroupShare::new(mib << 20, 1));
            OwnLimits::new(0, cgroup).plan(0).unwrap()
        };
        let sizes = |options: EngineOptions| [options.window_bytes_max >> 10, options.gathered_bytes_max >> 10];
        let defaults = EngineOptions::default();
        assert_eq!(sizes(defaults.within(plan(256), 10, 96 << 20)), [532, 10_649]);
        assert_eq!(sizes(defaults.within(plan(256), 10, 0)), [3604, 10_649]);
        assert_eq!(sizes(defaults.within(plan(1 << 20), 10, 0)), sizes(defaults));
        let fixed = EngineOptions { is_window_fixed: true, ..defaults };
        assert_eq!(fixed.within(plan(256), 10, 0).window_bytes_max, defaults.window_bytes_max);
    }
}
