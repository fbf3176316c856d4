//! A moment in which a leader begins nothing that spans shards, so that the marks of all shards make one cut (`cluster_view/export/cut.rs`).
//!
//! Invariant: it ends by itself, and with the leadership.

use std::time::Duration;

use super::{Phase, TwoPhaseCommit};
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::protocol::reports::verification::MarkId;

/// On a local network transactions wait so long at most, which is well within their deadline.
const STANDSTILL_MAX: Duration = Duration::from_secs(1);
/// Round trips that are added: a transaction that has begun takes five to end, and the exporter takes four for its steps.
const STANDSTILL_ROUND_TRIPS: u32 = 10;

/// For whom the leader stands still, and until when.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderStandstill {
    id: MarkId,
    until: Moment,
    is_over: bool,
}

impl TwoPhaseCommit {
    /// Stands still. Returns whether all is over that had begun; none: it does not lead, stands still for another, or has done so for too long.
    pub fn stand_still(&mut self, id: MarkId, keyspace: &Keyspace, now: Moment, round_trip: Duration) -> Option<bool> {
        let until = now + STANDSTILL_MAX + round_trip * STANDSTILL_ROUND_TRIPS;
        self.end_standstill_by(now);
        let standstill = match self.standstill {
            _ if self.phase != Phase::Leading => return None,
            Some(it) if it.id == id || !it.is_over => it,
            _ => *self.standstill.insert(LeaderStandstill { id, until, is_over: false }),
        };
        let is_moving = self.participant.is_freezing() || keyspace.exports().any(|export| export.is_frozen());
        (standstill.id == id && !standstill.is_over).then(|| !self.coordinator.has_begun_any() && !is_moving)
    }

    /// Returns whether it has stood still until now.
    pub fn go_on(&mut self, id: MarkId, now: Moment) -> bool {
        self.end_standstill_by(now);
        self.standstill.as_mut().is_some_and(|it| it.id == id && !std::mem::replace(&mut it.is_over, true))
    }

    pub(super) fn stands_still(&self) -> bool {
        self.standstill.is_some_and(|it| !it.is_over)
    }

    pub(super) fn end_standstill_by(&mut self, now: Moment) {
        self.standstill.iter_mut().for_each(|it| it.is_over |= now >= it.until);
    }
}
