//! Lagging followers: the leader applies backpressure to writers while they catch up, and reports their progress.

use std::time::Duration;

use super::Replica;
use super::backpressure::{HOLD_MAX, ShardSizes};
use crate::consensus::LagStage;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::reports::catch_up::{CatchUpReport, CatchUpSource, LaggingReplica};
use crate::topology::ShardRecord;

/// The longest hold during a cross-shard transaction, which needs several entries in a row and keeps its locks meanwhile.
const TRANSACTION_HOLD_MAX: Duration = Duration::from_millis(40);

impl Replica {
    /// Adjusts the backpressure on writers; to be called at each tick.
    pub fn pace_writers(&mut self, spool_limit_bytes: u64, now: Moment) {
        if planted::is(Bug::WritersNotSlowed) {
            return;
        }
        let (group, was_slowing) = (&self.group, self.throttle.is_slowing());
        let sizes = ShardSizes {
            data_bytes: self.machine.bytes(),
            window_bytes: group.window_bytes() as u64,
            spool_limit_bytes,
        };
        self.throttle.update(group.lags(), |after, last| group.log_bytes(after, last), sizes, now);
        match (was_slowing, self.throttle.is_slowing()) {
            (false, true) => tracing::info!(shard = %self.shard, "throttling writers until a replica catches up"),
            (true, false) => tracing::info!(shard = %self.shard, "no longer throttling writers"),
            _ => {}
        }
    }

    /// Whether the proposals must wait, while writers are slowed.
    #[cold]
    pub(super) fn holds_proposals(&mut self, now: Moment) -> bool {
        if self.proposals.is_empty() || !self.group.leads() {
            self.throttle.end_hold();
            return false;
        }
        let longest = if self.txn.is_busy() { TRANSACTION_HOLD_MAX } else { HOLD_MAX };
        let was_holding = self.throttle.is_holding();
        let holds = self.throttle.holds(self.proposals.bytes(), self.proposals.deadlines(), longest, now);
        if was_holding && !holds {
            self.counts.writes_slowed += self.proposals.waiting() as u64;
        }
        holds
    }

    /// The spool of this leader and the followers that depend on it; none if there is nothing to report.
    pub fn catch_up_report(&self, record: &ShardRecord) -> Option<CatchUpReport> {
        let lagging = self.group.lags().filter_map(|lag| {
            let source = match lag.stage {
                LagStage::Snapshot => CatchUpSource::Snapshot,
                LagStage::Spool => CatchUpSource::Spool,
                LagStage::NeedsSnapshot | LagStage::Window | LagStage::CaughtUp => return None,
            };
            let node = record.all_replicas().find(|replica| replica.id == lag.replica)?.node.clone();
            Some(LaggingReplica { node, source, entries_behind: lag.entries })
        });
        let usage = self.group.spool_usage();
        let report = CatchUpReport {
            spool_bytes: usage.bytes,
            spool_limit_bytes: usage.limit_bytes,
            writers_slowed: self.throttle.is_slowing(),
            replicas: lagging.collect(),
        };
        let is_notable = usage.bytes > 0 || report.writers_slowed || !report.replicas.is_empty();
        (self.group.leads_surely() && is_notable).then_some(report)
    }
}
