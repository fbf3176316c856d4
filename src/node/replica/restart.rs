//! Bounds recovery time: tracks what a restart would have to replay, and decides when a snapshot is due.
//!
//! Bytes alone do not bound the time: a short script or `SORT ... STORE` can take a thousand times as long as a `SET`.

use std::time::Duration;

use super::Replica;
use crate::node::engine::EngineOptions;

/// The replay time budget for all replicas of a node together, since they replay on one thread.
const NODE_TIME_MAX: Duration = Duration::from_secs(3);
/// The bounds of one replica's share of that.
const REPLICA_TIME_MIN: Duration = Duration::from_millis(100);
const REPLICA_TIME_MAX: Duration = Duration::from_secs(1);
/// A large shard gets one second of replay time per this many bytes of data. That is twice the time that its snapshot takes to write, so
/// slow entries never keep it writing snapshots more than half of the time.
const DATA_BYTES_PER_SECOND: u64 = 32 << 20;

/// What was applied since the last snapshot, including the replay at startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct SinceSnapshot {
    /// Bytes of entries.
    pub bytes: u64,
    /// The number of entries.
    pub entries: u64,
    /// The time spent applying them.
    pub time: Duration,
}

impl Replica {
    /// Whether a snapshot is due. `replicas` is the number of replicas on the node.
    #[inline]
    pub fn is_snapshot_due(&self, options: &EngineOptions, replicas: usize) -> bool {
        let SinceSnapshot { bytes, entries, time } = self.since_snapshot;
        bytes > options.snapshot_bytes.max(self.snapshot_bytes)
            || entries > options.snapshot_entries
            || time > REPLICA_TIME_MIN && time > time_allowed(self.share.accounted_bytes, replicas)
    }
}

fn time_allowed(data_bytes: u64, replicas: usize) -> Duration {
    let share_ms = NODE_TIME_MAX.as_millis() as u64 / replicas.max(1) as u64;
    let share_ms = share_ms.clamp(REPLICA_TIME_MIN.as_millis() as u64, REPLICA_TIME_MAX.as_millis() as u64);
    Duration::from_millis(share_ms.max(data_bytes / (DATA_BYTES_PER_SECOND / 1000)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_shards_share_a_few_seconds_and_large_ones_get_more() {
        let allowed_ms = |data_bytes, replicas| time_allowed(data_bytes, replicas).as_millis();
        assert_eq!([1, 3, 10, 100].map(|replicas| allowed_ms(1 << 20, replicas)), [1000, 1000, 300, 100]);
        assert_eq!(allowed_ms(4 << 30, 10) / 1000, 128);
    }
}
