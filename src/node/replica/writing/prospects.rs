//! Judges whether slowing the writers is a fair price for a lagging voter. Had it died, they would not be slowed at all.
//!
//! Writers get half of what a follower replays. So one that replays under half of what they write would cost over three quarters of it.

use std::time::Duration;

use crate::consensus::{FollowerLag, LagStage};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::topology::LogIndex;

/// The least time over which a rate is measured.
const PERIOD: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Prospects {
    /// Present while it replays entries.
    period: Option<Period>,
    /// The highest rate of commits since it began to lag. The present rate may already be slowed.
    busiest_bytes_per_second: u64,
    is_hopeless: bool,
}

#[derive(Debug)]
struct Period {
    began: Moment,
    /// The follower's position and lag at the start. The entries that it replays may be gone before they can be measured.
    position: LogIndex,
    lag_bytes: u64,
    committed: LogIndex,
    committed_bytes: u64,
}

impl Prospects {
    /// The last verdict, which also holds while it needs or receives a snapshot.
    pub fn is_hopeless(&self) -> bool {
        self.is_hopeless && !planted::is(Bug::HopelessVoterThrottles)
    }

    pub fn follow(
        &mut self,
        lag: &FollowerLag,
        committed: LogIndex,
        log_bytes: impl Fn(LogIndex, LogIndex) -> u64,
        now: Moment,
    ) {
        if lag.is_learner || matches!(lag.stage, LagStage::NeedsSnapshot | LagStage::Snapshot) {
            self.period = None;
            return;
        }
        let begin = || Period {
            began: now,
            position: lag.position,
            lag_bytes: log_bytes(lag.position, committed),
            committed,
            committed_bytes: 0,
        };
        let period = self.period.get_or_insert_with(begin);
        period.committed_bytes += log_bytes(std::mem::replace(&mut period.committed, committed), committed);
        let elapsed = now.since(period.began);
        if elapsed < PERIOD {
            return;
        }
        let ended = std::mem::replace(period, begin());
        let per_second = |bytes: u64| bytes * 1000 / elapsed.as_millis() as u64;
        self.busiest_bytes_per_second = self.busiest_bytes_per_second.max(per_second(ended.committed_bytes));
        if lag.position > ended.position {
            let replayed_bytes = (ended.lag_bytes + ended.committed_bytes).saturating_sub(period.lag_bytes);
            self.is_hopeless = 2 * per_second(replayed_bytes) < self.busiest_bytes_per_second;
        }
    }
}
