//! Positions in all logs that can be restored, found without trusting any node's clock: pure.
//!
//! The backup notes how far it has read each log. What those entries depend on in other shards was committed before that moment. So once every
//! log is known to be complete up to that moment, the backup has all of it, and the checkpoint is *sealed*.

use serde::{Deserialize, Serialize};

use super::manifest::LogEnds;
use crate::net::Moment;
use crate::protocol::internal::backup::LogPositions;
use crate::topology::{LogIndex, LogTime, ShardId};

/// A position in each log. Its times are milliseconds since 1970, by the clock of the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// It has all that was acknowledged before.
    pub complete_ms: u64,
    /// It has nothing that was asked for later.
    pub noted_ms: u64,
    pub positions: LogPositions,
    /// Shards from this id on had no slots yet. Others without a position were drained.
    pub next_shard: ShardId,
}

impl Checkpoint {
    /// The last entry of a shard that belongs to it.
    pub fn position(&self, shard: ShardId) -> LogIndex {
        let otherwise = LogIndex(if shard < self.next_shard { u64::MAX } else { 0 });
        self.positions.get(&shard).copied().unwrap_or(otherwise)
    }
}

/// A checkpoint, and up to which moment it is complete.
#[derive(Clone, Debug)]
pub struct SealedCheckpoint {
    pub checkpoint: Checkpoint,
    pub complete: Moment,
}

/// Makes one checkpoint after the other. Each has all that the one before depends on.
#[derive(Debug)]
pub struct Checkpoints {
    /// With the moment at which it was noted.
    unsealed: Option<(SealedCheckpoint, Moment)>,
    last_ms: u64,
}

impl Checkpoints {
    /// All will be later than this.
    pub const fn after(last_ms: u64) -> Self {
        Self { unsealed: None, last_ms }
    }

    /// The wall clock, kept from standing still or going back.
    pub fn date_ms(&mut self, wall: LogTime) -> u64 {
        self.last_ms = wall.get().max(self.last_ms + 1);
        self.last_ms
    }

    /// The logs are read so far, and all are complete up to a moment. Returns the checkpoint that is sealed by that.
    pub fn advance(
        &mut self,
        ends: &LogEnds,
        complete: Moment,
        now: Moment,
        wall: LogTime,
    ) -> Option<SealedCheckpoint> {
        // A shard that the backup does not know yet may have slots.
        if ends.newest_target >= ends.next_shard || self.unsealed.as_ref().is_some_and(|(_, noted)| complete < *noted) {
            return None;
        }
        let least_ms = self.unsealed.as_ref().map_or(self.last_ms, |(before, _)| before.checkpoint.noted_ms);
        let noted_ms = self.date_ms(wall);
        let complete_ms = noted_ms.saturating_sub(now.since(complete).as_millis() as u64 + 1).max(least_ms);
        let positions = ends.last.iter().map(|(shard, last)| (*shard, last.index)).collect();
        let checkpoint = Checkpoint { complete_ms, noted_ms, positions, next_shard: ends.next_shard };
        self.unsealed.replace((SealedCheckpoint { checkpoint, complete }, now)).map(|(sealed, _)| sealed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_checkpoint_is_sealed_when_all_logs_are_complete_up_to_its_noting() {
        let at = |ms| Moment::at(Duration::from_millis(ms));
        let mut ends = LogEnds { next_shard: ShardId(2), ..LogEnds::default() };
        let mut checkpoints = Checkpoints::after(0);
        let mut advance = |ends: &LogEnds, complete, now, wall| {
            let sealed = checkpoints.advance(ends, at(complete), at(now), LogTime(wall));
            sealed.map(|it| (it.checkpoint.complete_ms, it.checkpoint.noted_ms))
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
