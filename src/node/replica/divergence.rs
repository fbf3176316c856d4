//! Detects that scripts ran differently on this replica than on the leader, and repairs the replica with a snapshot.
//!
//! Each replica records the [sum](crate::keyspace::Keyspace::script_sum), a checksum, at each [`Entry::ScriptSum`]. The next such entry
//! carries the leader's checksum for that index. The leader's state is authoritative, because clients got their replies from it.
//!
//! A diverged replica serves no reads, writes no snapshot, leads only if no other replica does, and requests a snapshot from the leader.
//! Its log is intact, so it keeps its vote.

use std::time::Duration;

use super::{Replica, Turn};
use crate::keyspace::{Entry, Keyspace};
use crate::net::Moment;
use crate::topology::{LogIndex, Term};

/// The interval between comparisons while scripts are running.
const PERIOD: Duration = Duration::from_millis(500);
/// If a diverged leader finds no successor in this time, its state is the only one left and becomes authoritative.
const LEADS_MAX: Duration = Duration::from_secs(5);

/// A replica's state for checksum comparisons.
#[derive(Clone, Copy, Debug, Default)]
pub struct Divergence {
    /// The index of the last `ScriptSum` entry, and this replica's checksum at that index.
    own: (LogIndex, u64),
    /// The checksum in that entry, and the entry's term.
    told: Option<(u64, Term)>,
    proposed: Option<Moment>,
    /// When the divergence was detected.
    found: Option<Moment>,
}

impl Replica {
    /// Whether scripts ran differently here than on the leader.
    pub const fn differs(&self) -> bool {
        self.divergence.found.is_some()
    }

    /// Whether the state may be read. A leader's always may, even if it differs from an earlier leader's.
    #[inline]
    pub(super) const fn is_trusted(&self) -> bool {
        !self.differs() || self.leading.is_some()
    }

    /// If `entry` is a `ScriptSum`, compares the leader's checksum in it with this replica's at the same earlier index.
    pub(super) fn compare_sums(&mut self, entry: &[u8], (at, term): (LogIndex, Term), now: Moment) {
        let Ok(Entry::ScriptSum { index, sum, .. }) = Entry::decode(entry) else { return };
        let (own_sum, it) = (self.script_sum(), &mut self.divergence);
        if it.own.0 == index && it.own.1 != sum && it.found.is_none() {
            tracing::error!(
                shard = %self.shard, replica = %self.id, %index,
                "scripts ran differently here than on the leader: restoring this replica from the leader's snapshot; check this machine's memory"
            );
            it.found = Some(now);
            self.counts.divergences += 1;
        }
        (it.own, it.told) = ((at, own_sum), Some((sum, term)));
    }

    /// Called periodically. A leader logs its checksum, and a diverged follower requests a snapshot.
    pub fn follow_sums(&mut self, turn: &Turn<'_>) {
        match (self.leading, self.divergence.found) {
            (None, None) => {}
            (None, Some(_)) => self.group.request_snapshot(),
            (Some(_), Some(found)) if turn.now.since(found) < LEADS_MAX => {}
            (Some(_), _) => {
                self.divergence.found = None;
                self.log_sum(turn);
            }
        }
    }

    fn log_sum(&mut self, turn: &Turn<'_>) {
        let (now, it) = (self.script_sum(), &mut self.divergence);
        let is_told = now == 0 || it.told == Some((now, self.group.term()));
        if is_told || it.proposed.is_some_and(|proposed| turn.now.since(proposed) < PERIOD) {
            return;
        }
        it.proposed = Some(turn.now);
        let (index, sum) = it.own;
        self.propose_own(&Entry::ScriptSum { time: self.clock(turn), index, sum });
    }

    fn script_sum(&self) -> u64 {
        self.machine.keyspace().map_or(0, Keyspace::script_sum)
    }
}
