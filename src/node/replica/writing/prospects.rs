//! Judges whether slowing the writers is a fair price for a lagging voter. Had it died, they would not be slowed at all.
//!
//! Writers get half of what a follower replays. So one that replays under half of what they write would cost over three quarters of it.

use std::time::Duration;

use super::replay_meter::ReplayMeter;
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
    /// The follower's position at the start.
    position: LogIndex,
    meter: ReplayMeter,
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
        let period = self.period.get_or_insert_with(|| {
            let meter = ReplayMeter::start(lag.position, committed, &log_bytes);
            Period { began: now, position: lag.position, meter }
        });
        let elapsed = now.since(period.began);
        if elapsed < PERIOD {
            return period.meter.count_commits(committed, &log_bytes);
        }
        let ended = period.meter.lap(lag.position, committed, &log_bytes);
        let has_progressed = lag.position > period.position;
        period.began = now;
        period.position = lag.position;
        let per_second = |bytes: u64| bytes * 1000 / elapsed.as_millis() as u64;
        self.busiest_bytes_per_second = self.busiest_bytes_per_second.max(per_second(ended.committed_bytes));
        if has_progressed {
            self.is_hopeless = 2 * per_second(ended.replayed_bytes) < self.busiest_bytes_per_second;
        }
    }
}
