//! A leader's reservation for a request that has exceeded its grant (docs/internals/memory.md).
//!
//! ```text
//!   Queued --- the node grants it ---> Open --- no retry has used it in time ---> Closing
//! ```
//!
//! Invariant: the memory stays reserved while a write that was logged under the raised grant is unapplied, unless that takes so long that
//! other shards must not wait for it.

use std::time::Duration;

use crate::net::Moment;
use crate::node::memory::NodeMemory;
use crate::node::memory::queues::reservations::Reservation;
use crate::topology::LogIndex;

/// How long the grant stays raised for a retry that may never come.
const OPEN_TIME: Duration = Duration::from_secs(1);
/// How long all writes of the shard wait for one request, whose client may be gone. If it is not, its retry queues again.
const QUEUED_TIME_MAX: Duration = Duration::from_millis(500);
const CLOSING_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct RaisedGrant {
    reservation: Reservation,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Queued { until: Moment },
    Open { until: Moment },
    Closing { last: LogIndex, until: Moment },
}

impl RaisedGrant {
    /// A retry may add a little more than its first run.
    pub fn request(memory: &NodeMemory, wanted_bytes: u64, now: Moment) -> Self {
        Self {
            reservation: memory.reserve(wanted_bytes + wanted_bytes / 4),
            stage: Stage::Queued { until: now + QUEUED_TIME_MAX },
        }
    }

    pub const fn is_queued(&self) -> bool {
        matches!(self.stage, Stage::Queued { .. })
    }

    /// Whether a retry that adds so much can still use it.
    pub const fn covers(&self, wanted_bytes: u64) -> bool {
        wanted_bytes <= self.reservation.bytes() && !matches!(self.stage, Stage::Closing { .. })
    }

    /// The grant that the leader may log now.
    pub fn open_bytes(&self) -> Option<u64> {
        matches!(self.stage, Stage::Open { .. }).then(|| self.reservation.bytes())
    }

    /// Returns whether the reservation is still needed. `last` is the end of the log, or `None` if proposals are waiting to be appended.
    pub fn advance(&mut self, memory: &NodeMemory, applied: LogIndex, last: Option<LogIndex>, now: Moment) -> bool {
        match (self.stage, last) {
            (Stage::Queued { .. }, _) if memory.grants(&self.reservation) => {
                self.stage = Stage::Open { until: now + OPEN_TIME }
            }
            (Stage::Open { until }, Some(last)) if now >= until => {
                self.stage = Stage::Closing { last, until: until + CLOSING_TIME_MAX };
            }
            _ => {}
        }
        match self.stage {
            Stage::Queued { until } => now < until,
            Stage::Open { until } => now < until + CLOSING_TIME_MAX,
            Stage::Closing { last, until } => applied < last && now < until,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_reservation_ends_when_the_writes_under_it_are_applied() {
        let memory = NodeMemory::new(1000);
        let [mut first, mut second] = [(); 2].map(|()| RaisedGrant::request(&memory, 800, Moment::default()));
        let advance = |grant: &mut RaisedGrant, applied, elapsed| {
            let is_needed = grant.advance(&memory, LogIndex(applied), Some(LogIndex(9)), Moment::default() + elapsed);
            (is_needed, grant.open_bytes())
        };
        assert_eq!(advance(&mut first, 9, Duration::ZERO), (true, Some(1000)));
        assert_eq!(advance(&mut first, 8, OPEN_TIME), (true, None));
        assert_eq!(advance(&mut second, 9, Duration::ZERO), (true, None));
        assert_eq!(advance(&mut second, 9, QUEUED_TIME_MAX), (false, None));
        assert_eq!(advance(&mut first, 9, OPEN_TIME), (false, None));
        assert_eq!(advance(&mut first, 8, OPEN_TIME + CLOSING_TIME_MAX), (false, None));
        drop(first);
        assert_eq!(advance(&mut second, 9, OPEN_TIME), (true, Some(1000)));
    }
}
