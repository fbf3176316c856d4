//! Finding out that scripts ran differently here than on the leader, and taking the leader's state then.
//!
//! Each replica notes the [sum](crate::keyspace::Keyspace::script_sum) of its state at each [`Entry::ScriptSum`]. The next such entry says
//! what the leader had there. The leader's is the truth, since clients were answered by it.
//!
//! A replica that differs answers no reads, writes no snapshot, leads only if nobody else does, and asks the leader for a snapshot. Its log
//! is as good as any, so it keeps its vote.

use std::time::Duration;

use super::{Replica, Turn};
use crate::keyspace::{Entry, Keyspace};
use crate::net::Moment;
use crate::topology::{LogIndex, Term};

/// Between two comparisons, while scripts run.
const PERIOD: Duration = Duration::from_millis(500);
/// A leader that differs and finds no successor for so long has the only state that is left.
const LEADS_MAX: Duration = Duration::from_secs(5);

/// What a replica knows of the comparisons.
#[derive(Clone, Copy, Debug, Default)]
pub struct Divergence {
    /// The index of the last such entry, and the own sum there.
    own: (LogIndex, u64),
    /// The sum that this entry told, and its term.
    told: Option<(u64, Term)>,
    proposed: Option<Moment>,
    /// Since when it is known that the state differs.
    found: Option<Moment>,
}

impl Replica {
    /// Whether scripts ran differently here than on the leader.
    pub const fn differs(&self) -> bool {
        self.divergence.found.is_some()
    }

    /// Whether its state may be read: that of a leader is, whatever an earlier one had.
    #[inline]
    pub(super) const fn is_trusted(&self) -> bool {
        !self.differs() || self.leading.is_some()
    }

    /// Looks whether the entry at this index and term says which sum the leader had at an earlier one.
    pub(super) fn compare_sums(&mut self, entry: &[u8], (at, term): (LogIndex, Term), now: Moment) {
        let Ok(Entry::ScriptSum { index, sum, .. }) = Entry::decode(entry) else { return };
        let (own_sum, it) = (self.script_sum(), &mut self.divergence);
        if it.own.0 == index && it.own.1 != sum && it.found.is_none() {
            tracing::error!(
                shard = %self.shard, replica = %self.id, %index,
                "scripts ran differently here than on the leader: this replica is given the leader's state; check this machine's memory"
            );
            it.found = Some(now);
            self.counts.divergences += 1;
        }
        (it.own, it.told) = ((at, own_sum), Some((sum, term)));
    }

    /// Now and then: a leader logs its sum, and a follower that differs asks for a state.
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
