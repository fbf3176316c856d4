//! Detects that scripts ran differently on this replica than on the leader, and repairs the replica with a snapshot.
//!
//! Each replica records the [sum](crate::keyspace::Keyspace::script_sum), a checksum, at each [`Entry::ScriptSum`]. The next such entry
//! carries the leader's checksum for that index. The leader's state is authoritative, because clients got their replies from it.
//!
//! A diverged replica serves no reads, writes no snapshot, leads only if no other replica does, and requests a snapshot from the leader.
//! Its log is intact, so it keeps its vote.

use std::time::Duration;

use crate::keyspace::{Entry, Keyspace};
use crate::net::Moment;
use crate::node::machine::Machine;
use crate::topology::{LogIndex, Term};

/// The interval between comparisons while scripts are running.
const PERIOD: Duration = Duration::from_millis(500);
/// If a diverged leader finds no successor in this time, its state is the only one left and becomes authoritative.
pub const LEADS_MAX: Duration = Duration::from_secs(5);

/// A replica's state for checksum comparisons.
#[derive(Clone, Copy, Debug, Default)]
pub struct Divergence {
    /// The index of the last `ScriptSum` entry, and this replica's checksum at that index.
    own: (LogIndex, u64),
    /// The checksum in that entry, and the entry's term.
    logged: Option<(u64, Term)>,
    proposed: Option<Moment>,
    /// When the divergence was detected.
    found: Option<Moment>,
}

impl Divergence {
    pub const fn is_found(&self) -> bool {
        self.found.is_some()
    }

    #[cfg(test)]
    pub const fn assume_found(&mut self, now: Moment) {
        self.found = Some(now);
    }

    /// If `entry` is a `ScriptSum`, compares the leader's checksum in it with this replica's at the same earlier index. Returns that index
    /// if this reveals a divergence.
    pub fn compare(
        &mut self,
        entry: &[u8],
        (at, term): (LogIndex, Term),
        machine: &Machine,
        now: Moment,
    ) -> Option<LogIndex> {
        let Ok(Entry::ScriptSum { index, sum, .. }) = Entry::decode(entry) else { return None };
        let is_new = self.own.0 == index && self.own.1 != sum && !self.is_found();
        if is_new {
            self.found = Some(now);
        }
        (self.own, self.logged) = ((at, script_sum(machine)), Some((sum, term)));
        is_new.then_some(index)
    }

    /// On a leader: the index and checksum to log now, if any.
    pub fn sum_to_log(&mut self, machine: &Machine, term: Term, now: Moment) -> Option<(LogIndex, u64)> {
        if self.found.is_some_and(|found| now.since(found) < LEADS_MAX) {
            return None;
        }
        self.found = None;
        let sum = script_sum(machine);
        let is_logged = sum == 0 || self.logged == Some((sum, term));
        if is_logged || self.proposed.is_some_and(|proposed| now.since(proposed) < PERIOD) {
            return None;
        }
        self.proposed = Some(now);
        Some(self.own)
    }
}

fn script_sum(machine: &Machine) -> u64 {
    machine.keyspace().map_or(0, Keyspace::script_sum)
}
