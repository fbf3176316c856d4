//! Finds restorable cuts across all shards' logs, without trusting any node's clock. No I/O.
//!
//! The backup notes how far it has read each log. Whatever those entries depend on in other shards was committed before that time. So once
//! every log is known to be complete up to that time, the backup has all the dependencies, and the restore point is *sealed*.

use serde::{Deserialize, Serialize};

use super::manifest::LogEnds;
use crate::net::Moment;
use crate::protocol::internal::backup::LogPositions;
use crate::topology::compact::CollectMap;
use crate::topology::{LogIndex, LogTime, ShardId};

/// A position in each log. Its times are Unix milliseconds on the backup process's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The restore point includes every write acknowledged before this time.
    pub complete_ms: u64,
    /// The restore point includes no write requested after this time.
    pub noted_ms: u64,
    pub positions: LogPositions,
    /// Shards with this ID or a higher one had no slots yet. Other shards without a position were drained.
    pub next_shard: ShardId,
}

impl RestorePoint {
    /// The index of a shard's last entry in the restore point.
    pub fn position(&self, shard: ShardId) -> LogIndex {
        let otherwise = LogIndex(if shard < self.next_shard { u64::MAX } else { 0 });
        self.positions.get(&shard).copied().unwrap_or(otherwise)
    }
}

/// A restore point, and the monotonic time up to which it is complete.
#[derive(Clone, Debug)]
pub struct SealedRestorePoint {
    pub point: RestorePoint,
    pub complete: Moment,
}

/// Produces a sequence of restore points. Each includes everything that the previous one depends on.
#[derive(Debug)]
pub struct RestorePoints {
    /// The pending restore point, with the time at which it was noted.
    unsealed: Option<(SealedRestorePoint, Moment)>,
    last_ms: u64,
}

impl RestorePoints {
    /// Starts a sequence whose timestamps are all later than `last_ms`.
    pub const fn after(last_ms: u64) -> Self {
        Self { unsealed: None, last_ms }
    }

    /// The wall-clock time, made strictly increasing.
    pub fn date_ms(&mut self, wall: LogTime) -> u64 {
        self.last_ms = wall.get().max(self.last_ms + 1);
        self.last_ms
    }

    /// Records that the logs have been read up to `ends` and are complete up to `complete`. Returns the point that this seals, if any.
    pub fn advance(
        &mut self,
        ends: &LogEnds,
        complete: Moment,
        now: Moment,
        wall: LogTime,
    ) -> Option<SealedRestorePoint> {
        // A shard that the backup does not know yet may have slots.
        if ends.newest_target >= ends.next_shard || self.unsealed.as_ref().is_some_and(|(_, noted)| complete < *noted) {
            return None;
        }
        let least_ms = self.unsealed.as_ref().map_or(self.last_ms, |(before, _)| before.point.noted_ms);
        let noted_ms = self.date_ms(wall);
        let complete_ms = noted_ms.saturating_sub(now.since(complete).as_millis() as u64 + 1).max(least_ms);
        let positions = ends.last.iter().map(|(shard, last)| (*shard, last.index)).collect_map();
        let point = RestorePoint { complete_ms, noted_ms, positions, next_shard: ends.next_shard };
        self.unsealed.replace((SealedRestorePoint { point, complete }, now)).map(|(sealed, _)| sealed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_restore_point_is_sealed_when_all_logs_are_complete_up_to_its_noting() {
        let at = |ms| Moment::at(Duration::from_millis(ms));
        let mut ends = LogEnds { next_shard: ShardId(2), ..LogEnds::default() };
        let mut points = RestorePoints::after(0);
        let mut advance = |ends: &LogEnds, complete, now, wall| {
            let sealed = points.advance(ends, at(complete), at(now), LogTime(wall));
            sealed.map(|it| (it.point.complete_ms, it.point.noted_ms))
        };
        assert_eq!(advance(&ends, 50, 100, 5100), None);
        assert_eq!(advance(&ends, 99, 200, 5200), None);
        assert_eq!(advance(&ends, 150, 300, 5300), Some((5049, 5100)));
        ends.newest_target = ShardId(2);
        assert_eq!(advance(&ends, 350, 400, 5400), None, "a shard that is not known may have slots");
        ends.next_shard = ShardId(3);
        // The wall clock is set back.
        assert_eq!(advance(&ends, 450, 500, 1000), Some((5149, 5300)));
        assert_eq!(advance(&ends, 550, 600, 1100), Some((5300, 5301)));
    }
}
