//! Measures how fast a lagging follower replays the log, compared with how fast the leader commits.
//!
//! The leader drops the entries that all followers have, so those that were just replayed may be gone before they can be measured.
//! Instead, the meter measures entries that remain: the follower has replayed its earlier lag and all new commits, less its present lag.

use crate::topology::LogIndex;

/// One interval of a follower's catch-up. In all methods, `log_bytes` returns the size of the log between two indexes.
#[derive(Debug)]
pub struct ReplayMeter {
    /// What the follower lacked when the interval began.
    lag_bytes: u64,
    /// The commits up to this index are counted.
    committed: LogIndex,
    committed_bytes: u64,
}

/// What happened in one interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayInterval {
    pub committed_bytes: u64,
    pub replayed_bytes: u64,
}

impl ReplayMeter {
    /// Begins an interval, with the follower at `position`.
    pub fn start(position: LogIndex, committed: LogIndex, log_bytes: impl Fn(LogIndex, LogIndex) -> u64) -> Self {
        Self { lag_bytes: log_bytes(position, committed), committed, committed_bytes: 0 }
    }

    /// Counts the new commits. Call it at each tick of a longer interval, while their entries are still there.
    pub fn count_commits(&mut self, committed: LogIndex, log_bytes: impl Fn(LogIndex, LogIndex) -> u64) {
        self.committed_bytes += log_bytes(self.committed, committed);
        self.committed = committed;
    }

    /// Ends the interval, and begins the next one.
    pub fn lap(
        &mut self,
        position: LogIndex,
        committed: LogIndex,
        log_bytes: impl Fn(LogIndex, LogIndex) -> u64,
    ) -> ReplayInterval {
        self.count_commits(committed, &log_bytes);
        let ended = std::mem::replace(self, Self::start(position, committed, &log_bytes));
        let replayed_bytes = (ended.lag_bytes + ended.committed_bytes).saturating_sub(self.lag_bytes);
        ReplayInterval { committed_bytes: ended.committed_bytes, replayed_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log of ten bytes per entry, whose entries up to `dropped` are gone.
    fn log_after(dropped: u64) -> impl Fn(LogIndex, LogIndex) -> u64 {
        move |after, last| 10 * last.0.saturating_sub(after.0.max(dropped))
    }

    #[test]
    fn entries_count_as_replayed_although_the_leader_has_dropped_them() {
        let mut meter = ReplayMeter::start(LogIndex(100), LogIndex(150), log_after(100));
        meter.count_commits(LogIndex(200), log_after(140));
        let first = meter.lap(LogIndex(190), LogIndex(230), log_after(190));
        assert_eq!(first, ReplayInterval { committed_bytes: 800, replayed_bytes: 900 });
        let stalled = meter.lap(LogIndex(190), LogIndex(240), log_after(190));
        assert_eq!(stalled, ReplayInterval { committed_bytes: 100, replayed_bytes: 0 });
    }
}
