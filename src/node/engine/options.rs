//! How an engine behaves.

use std::time::Duration;

use super::TICK;
use crate::node::migration::MoveOptions;
use crate::node::replica::ReadOptions;

/// The most ticks between two questions for freshness.
const PROBE_TICKS_MAX: u64 = 40;

/// How far a leader's clock may be off, unless the node is told otherwise.
pub const CLOCK_OFF_MAX: Duration = Duration::from_secs(5);

/// How the engine behaves.
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// Bytes of entries that a group keeps in memory for slow followers.
    pub window_bytes_max: usize,
    /// Bytes of older entries that it keeps for them in its spool, or a quarter of its data, if that is more.
    pub spool_bytes: u64,
    /// Bytes of applied entries after which a replica's state is written as a snapshot, or the size of the last one, if
    /// that is larger.
    pub snapshot_bytes: u64,
    /// Entries after which it is written in any case.
    pub snapshot_entries: u64,
    /// Bytes above which writes that add are refused; zero: no limit. See [`Memory`](super::memory::Memory).
    pub memory_bytes_max: u64,
    /// Bytes gathered for the log while a batch is written above which no more are taken: a disk may be slower than what comes.
    pub gathered_bytes_max: usize,
    /// How replicas are read.
    pub reads: ReadOptions,
    /// How far the node's clock may be off the median of those that it hears of before it leads no more; zero: any way.
    pub clock_off_max: Duration,
    /// How slots are moved.
    pub moves: MoveOptions,
}

impl EngineOptions {
    /// Ticks between two questions for freshness: several fit the time for which an answer counts.
    pub(super) fn probe_ticks(&self) -> u64 {
        let ticks = self.reads.max_staleness.as_millis() / 5 / TICK.as_millis();
        (ticks as u64).clamp(1, PROBE_TICKS_MAX)
    }
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            window_bytes_max: 32 << 20,
            spool_bytes: 256 << 20,
            snapshot_bytes: 64 << 20,
            gathered_bytes_max: 256 << 20,
            snapshot_entries: u64::MAX,
            memory_bytes_max: 0,
            reads: ReadOptions::default(),
            clock_off_max: CLOCK_OFF_MAX,
            moves: MoveOptions::default(),
        }
    }
}
