//! Calls that need a replica's state exactly at the end of a log entry, such as sending a snapshot or taking a backup.
//!
//! Under a steady stream of slow writes the [backlog](crate::node::replica::apply::backlog) is never empty, and the state is mostly in the middle of a pack. So
//! such a call does not wait for a quiet moment: apply stops for it.

use crate::node::actions::EngineAction;
use crate::node::replica::Replica;
use crate::planted::{self, Bug};
use crate::topology::LogIndex;

/// The most calls that wait. A further one is made at once.
const STOPS_MAX: usize = 64;

type Call = Box<dyn FnOnce(&mut Replica, &mut Vec<EngineAction>) + Send>;

/// The waiting calls, each with the index at which apply stops for it.
#[derive(Default)]
pub struct Stops(Vec<(LogIndex, Call)>);

impl Stops {
    #[inline]
    pub fn first(&self) -> Option<LogIndex> {
        self.0.iter().map(|(index, _)| *index).min()
    }
}

impl Replica {
    /// Makes a call at the end of a turn, when the entry at `index` has been applied and no later one has begun. It must still check the
    /// state, which may be past that index already, or short of it if the entry is not known to be committed.
    pub(in crate::node) fn stop_at(
        &mut self,
        index: LogIndex,
        call: impl FnOnce(&mut Self, &mut Vec<EngineAction>) + Send + 'static,
    ) {
        let can_wait = self.stops.0.len() < STOPS_MAX && index <= self.group().applied().index;
        let index = if can_wait { index.max(self.log.state_index()) } else { LogIndex(0) };
        self.stops.0.push((index, Box::new(call)));
    }

    /// Makes the calls that are due. Returns whether there were any, so that apply can continue.
    #[inline]
    pub(in crate::node) fn pass_stops(&mut self, actions: &mut Vec<EngineAction>) -> bool {
        let Some(first) = self.stops.first() else { return false };
        // A replica that has stopped or is damaged may never get any further. Meanwhile, a follower that waits for its snapshot would
        // get no entries, and the group may need that follower to commit.
        let is_stopped = self.log.quarantine().is_stopped() || self.log.has_failed();
        let is_damaged = self.log.health().is_damaged() && !planted::is(Bug::DamagedLeaderHoldsSnapshot);
        let applied = if is_stopped || is_damaged { LogIndex(u64::MAX) } else { self.applied() };
        if first > applied {
            return false;
        }
        for (_, call) in Vec::from_iter(self.stops.0.extract_if(.., |(index, _)| *index <= applied)) {
            call(self, actions);
        }
        true
    }
}
