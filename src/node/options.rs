//! The engine's configuration.

use std::time::Duration;

use super::TICK;
use crate::keyspace::SLOW_STEPS;
use crate::node::migration::MoveOptions;
use crate::node::tier::SLACK_BYTES;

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
    /// Bytes of older entries that it keeps for them in its spool, or a quarter of its data, if that is more.
    pub spool_bytes: u64,
    /// A snapshot is written after this many bytes of applied entries, or after the size of the last snapshot, if that is larger.
    pub snapshot_bytes: u64,
    /// A snapshot is also written after this many entries.
    pub snapshot_entries: u64,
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
            spool_bytes: 256 << 20,
            snapshot_bytes: 64 << 20,
            gathered_bytes_max: 256 << 20,
            log_piece_bytes: 2 << 20,
            snapshot_entries: u64::MAX,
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
