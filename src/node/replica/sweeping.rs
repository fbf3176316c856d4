//! Active expiry: log entries remove expired keys as fast as they expire, without stalling any replica's event loop.
//!
//! A leader logs one batch (a "go"), and the next once it has applied that one, so no replica has more than two to apply at once. The
//! work per 100 ms is bounded, to leave CPU time for requests.

use super::{Replica, Turn};
use crate::keyspace::Entry;
use crate::topology::LogIndex;

/// Roughly how many keys and fields all shards of a node together remove per batch. That takes half a millisecond.
pub const REMOVALS_MAX: usize = 256;
/// The most batches per shard between two periodic expiry checks.
const GOES_MAX: u32 = 64;

/// A leader's progress in removing expired keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sweeping {
    /// Batches left until the next periodic check.
    goes: u32,
    /// Keys and fields per batch.
    removals_max: usize,
    /// Whether the pending proposals include a batch.
    is_proposed: bool,
    /// The last batch is applied once this index is.
    until: LogIndex,
}

impl Sweeping {
    /// Called when the proposals were appended to the log, whose last index is now `last`.
    pub const fn proposed(&mut self, last: LogIndex) {
        if self.is_proposed {
            (self.is_proposed, self.until) = (false, last);
        }
    }
}

impl Replica {
    /// Whether there is expired data that has not been removed.
    pub fn has_expired(&self) -> bool {
        let keyspace = self.machine.keyspace();
        keyspace.is_some_and(|keyspace| keyspace.next_expiry().is_some_and(|at| at <= keyspace.log_time()))
    }

    /// On a leader: refills the batch budget and starts removing expired data.
    pub(super) fn begin_sweeping(&mut self, removals_max: usize, turn: &Turn<'_>) {
        (self.sweeping.goes, self.sweeping.removals_max) = (GOES_MAX, removals_max);
        self.go_on_sweeping(turn);
    }

    /// On a leader: logs the next batch, if the previous one is applied and expired data remains.
    pub fn go_on_sweeping(&mut self, turn: &Turn<'_>) {
        let Sweeping { goes, removals_max, is_proposed, until } = self.sweeping;
        if goes == 0 || is_proposed || self.state_index < until || self.is_full() {
            return;
        }
        let (Some(leading), Some(keyspace)) = (self.leading, self.machine.keyspace()) else { return };
        let (time, level) = (leading.at(turn.now, turn.wall, keyspace.log_time()), self.entry_level());
        let due = keyspace.due_sweeps(time, removals_max);
        (self.sweeping.goes, self.sweeping.is_proposed) = (if due.is_empty() { 0 } else { goes - 1 }, !due.is_empty());
        for (slot, keys_max) in due {
            self.proposals.pack(&Entry::Sweep { time, slot, keys_max }, level, |_| None);
        }
    }
}
