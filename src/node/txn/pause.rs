//! A short pause in which a leader starts no cross-shard work, so that the marks of all shards form a consistent cut
//! (`cluster/client/export/cut.rs`).
//!
//! Invariant: the pause ends on a timeout, and on a leader change.

use std::time::Duration;

use super::{Openness, Phase, TwoPhaseCommit};
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::protocol::internal::round::Receipt;
use crate::protocol::reports::verification::MarkId;
use crate::topology::ShardId;

/// The longest pause on a local network, which is well within a transaction's deadline.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Round trips added to that limit: a running transaction needs five to finish, and the exporter needs four for its steps.
const PAUSE_ROUND_TRIPS: u32 = 10;

/// The mark that the leader pauses for, and the pause's deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderPause {
    id: MarkId,
    until: Moment,
    is_over: bool,
    /// Whether it has drained except for work that waits for skipped shards.
    ignores_work: bool,
}

impl TwoPhaseCommit {
    /// Starts or continues the pause. Returns whether all work in progress has drained, or `None` if this replica does not lead, is
    /// paused for another mark, or the pause has expired.
    ///
    /// Work that waits for a `skipped` shard would never drain. If any of it commits after all, the pause ends.
    pub fn begin_pause(
        &mut self,
        (id, skipped): (MarkId, &[ShardId]),
        keyspace: &Keyspace,
        now: Moment,
        round_trip: Duration,
    ) -> Option<bool> {
        let until = now + PAUSE_MAX + round_trip * PAUSE_ROUND_TRIPS;
        self.end_pause_by(now);
        let pause = match self.pause {
            _ if self.phase != Phase::Leading => return None,
            Some(it) if it.id == id || !it.is_over => it,
            _ => *self.pause.insert(LeaderPause { id, until, is_over: false, ignores_work: false }),
        };
        if pause.id != id || pause.is_over {
            return None;
        }
        // A part whose end is only logged is applied before the mark.
        let is_drained = self.is_drained(keyspace, skipped) && !self.rounds.has_parts(skipped);
        self.pause = Some(LeaderPause { ignores_work: is_drained && !skipped.is_empty(), ..pause });
        Some(is_drained)
    }

    /// Whether no transaction or freeze that this shard has begun is in progress, except those that wait for `skipped` shards.
    pub(super) fn is_drained(&self, keyspace: &Keyspace, skipped: &[ShardId]) -> bool {
        let is_moving = self.participant.is_freezing()
            || keyspace.exports().any(|export| export.is_frozen() && !skipped.contains(&export.to));
        !self.coordinator.has_begun_any(skipped) && !is_moving
    }

    /// Called when a commit decision has been applied.
    pub(super) fn end_pause_at_commit(&mut self) {
        if let Some(pause) = &mut self.pause {
            pause.is_over |= pause.ignores_work;
        }
    }

    /// Ends the pause. Returns whether it was still in effect.
    pub fn end_pause(&mut self, id: MarkId, now: Moment) -> bool {
        self.end_pause_by(now);
        self.pause.as_mut().is_some_and(|it| it.id == id && !std::mem::replace(&mut it.is_over, true))
    }

    /// Whether a pause or a lull keeps new work from starting.
    pub fn stands_still(&self) -> bool {
        self.pause.is_some_and(|it| !it.is_over) || self.lulls.is_on()
    }

    /// Which items of rounds may be staged.
    pub(super) fn openness(&self) -> Openness {
        match self.pause {
            Some(pause) if !pause.is_over => Openness::Nothing(Receipt::Later),
            _ if self.lulls.is_on() => Openness::NoShares,
            _ => Openness::All,
        }
    }

    pub(super) fn end_pause_by(&mut self, now: Moment) {
        self.pause.iter_mut().for_each(|it| it.is_over |= now >= it.until);
    }
}
