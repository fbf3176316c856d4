//! Growing pauses between attempts, so that a failing server is not made worse. No I/O.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::job::RETRY_PAUSE;

const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The first pause between snapshots is as long as the last one took, within these bounds.
const FIRST_SNAPSHOT_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(15 * 60);
/// A snapshot after this much time is not a repetition.
const SNAPSHOTS_FORGOTTEN: Duration = Duration::from_secs(3600);

/// The pauses between retries of a connection or a request.
#[derive(Default)]
pub struct RetryBackoff(Duration);

impl RetryBackoff {
    pub fn next_pause(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(RETRY_PAUSE, RETRY_PAUSE_MAX);
        self.0
    }
}

/// The pauses between the snapshots of one master, each of which makes it fork. It is persisted, because a supervisor may restart a
/// failing importer. Times are Unix milliseconds.
#[derive(Default, Serialize, Deserialize)]
pub struct SnapshotBackoff {
    /// The number of snapshots in the current series.
    count: u32,
    began_ms: u64,
    ended_ms: u64,
    /// The replication ID of the last snapshot, if it arrived completely.
    completed: Option<String>,
}

impl SnapshotBackoff {
    /// How long to wait before asking for a snapshot of this replication history.
    pub fn remaining(&self, history: &str, now_ms: u64) -> Duration {
        let Some(doublings) = self.repetitions(history, now_ms).checked_sub(1) else { return Duration::ZERO };
        let first = between(self.began_ms, self.ended_ms).clamp(FIRST_SNAPSHOT_PAUSE.0, FIRST_SNAPSHOT_PAUSE.1);
        let pause = first.saturating_mul(2_u32.saturating_pow(doublings)).min(SNAPSHOT_PAUSE_MAX);
        pause.saturating_sub(between(self.ended_ms, now_ms))
    }

    pub fn begin(&mut self, history: &str, now_ms: u64) {
        let count = self.repetitions(history, now_ms) + 1;
        *self = Self { count, began_ms: now_ms, ended_ms: now_ms, completed: None };
    }

    pub fn end(&mut self, completed: Option<&str>, now_ms: u64) {
        (self.completed, self.ended_ms) = (completed.map(str::to_owned), now_ms);
    }

    /// A master with a new history has restarted, which is no failure of the last snapshot.
    fn repetitions(&self, history: &str, now_ms: u64) -> u32 {
        let has_restarted = self.completed.as_ref().is_some_and(|completed| completed != history);
        if has_restarted || between(self.ended_ms, now_ms) > SNAPSHOTS_FORGOTTEN { 0 } else { self.count }
    }
}

const fn between(earlier_ms: u64, later_ms: u64) -> Duration {
    Duration::from_millis(later_ms.saturating_sub(earlier_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses, in seconds, before each of a series of snapshots.
    fn pauses(count: usize, took_ms: u64, completed: Option<&str>) -> Vec<u64> {
        let (mut backoff, mut now_ms) = (SnapshotBackoff::default(), 1 << 40);
        let next = |_| {
            let pause = backoff.remaining("a", now_ms);
            backoff.begin("a", now_ms + pause.as_millis() as u64);
            now_ms += pause.as_millis() as u64 + took_ms;
            backoff.end(completed, now_ms);
            assert_eq!(backoff.remaining("a", now_ms + 3_600_001), Duration::ZERO);
            pause.as_secs()
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn snapshots_that_fail_or_do_not_last_become_rare() {
        assert_eq!(pauses(5, 10, None), [0, 1, 2, 4, 8]);
        assert_eq!(pauses(8, 600_000, Some("a")), [0, 30, 60, 120, 240, 480, 900, 900]);
        assert_eq!(pauses(99, 10, None)[98], 900);
        assert_eq!(pauses(3, 10, Some("before a restart")), [0, 0, 0]);
    }

    #[test]
    fn retries_slow_down_to_a_limit() {
        let mut backoff = RetryBackoff::default();
        assert_eq!([(); 7].map(|()| backoff.next_pause().as_millis()), [200, 400, 800, 1600, 3200, 5000, 5000]);
    }
}
