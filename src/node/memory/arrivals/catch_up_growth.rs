//! Tells when a follower must catch up from a snapshot instead of the log, because of memory (M28).
//!
//! Replaying the log passes through every size that the shard has had, and each shard of a node does so at its own pace. So a node can hold
//! the data of a slot move twice, or far more than its limit if it is smaller than the others. Apply cannot refuse that, but a snapshot
//! reserves its memory first.
//!
//! A replica that does not grow keeps replaying, because that may free memory. One that has grown too much adds nothing while a snapshot
//! may still come (M32), because the entries that it already has can fill the node too.

use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};

/// A replica may grow by 1/N, and always by a fixed size. Without that, the few entries after a snapshot could cause the next one.
const GROWTH_ONE_IN: u64 = 64;
const GROWTH_BYTES_MIN: u64 = 256 << 10;
/// A follower that has had no leader to ask for this long continues regardless, because its group may need it in order to commit.
const UNREQUESTED_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatchUpGrowth(Stage);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unwatched,
    Watched {
        least_bytes: u64,
    },
    /// This lasts until the replica has a snapshot or no longer lags, because a pending request has to be repeated.
    Excessive {
        /// When this began, or when a request was last pending.
        expected_at: Moment,
    },
}

impl CatchUpGrowth {
    /// `is_at_risk` tells whether the replica catches up while its node is short and above its limit. Returns whether it has just become
    /// excessive.
    pub fn observe(&mut self, data_bytes: u64, is_at_risk: bool, now: Moment) -> bool {
        self.0 = match self.0 {
            Stage::Excessive { .. } => return false,
            _ if !is_at_risk || planted::is(Bug::CatchUpOutgrowsNode) => Stage::Unwatched,
            Stage::Unwatched => Stage::Watched { least_bytes: data_bytes },
            Stage::Watched { least_bytes } if data_bytes > least_bytes + growth_bytes_max(least_bytes) => {
                Stage::Excessive { expected_at: now }
            }
            Stage::Watched { least_bytes } => Stage::Watched { least_bytes: least_bytes.min(data_bytes) },
        };
        self.is_excessive()
    }

    pub const fn is_excessive(self) -> bool {
        matches!(self.0, Stage::Excessive { .. })
    }

    /// Called while a leader has the request for a snapshot.
    pub const fn note_requested(&mut self, now: Moment) {
        if let Stage::Excessive { expected_at } = &mut self.0 {
            *expected_at = now;
        }
    }

    /// Whether entries that add data wait for the snapshot that will replace them.
    pub fn awaits_snapshot(self, now: Moment) -> bool {
        matches!(self.0, Stage::Excessive { expected_at } if now.since(expected_at) < UNREQUESTED_MAX)
            && !planted::is(Bug::BacklogOutgrowsNode)
    }
}

fn growth_bytes_max(data_bytes: u64) -> u64 {
    (data_bytes / GROWTH_ONE_IN).max(GROWTH_BYTES_MIN)
}
