//! What a leader remembers in order to choose who may vote, and who should lead next.

use std::collections::VecDeque;

use crate::topology::{LogIndex, ReplicaId};

/// Members are measured against the commit index of this many ticks ago. The acknowledgments of a distant member are a round trip old, so
/// it never has the present one while a nearer majority commits writes.
const COMMIT_AGE_TICKS: usize = 12;

/// Recent commit indexes and leadership transfers of one replica.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// One for each tick, the oldest first.
    commits: VecDeque<LogIndex>,
    /// The voters that were offered this leadership, in order. As long as it lasts, none of them has taken it.
    offered: Vec<ReplicaId>,
}

impl Succession {
    /// Takes the state at a tick. `transferee`: the target of a transfer that is under way.
    pub(super) fn tick(&mut self, committed: LogIndex, leads: bool, transferee: Option<ReplicaId>) {
        if self.commits.len() > COMMIT_AGE_TICKS {
            self.commits.pop_front();
        }
        self.commits.push_back(committed);
        if !leads {
            self.offered.clear();
        }
        if let Some(to) = transferee.filter(|to| self.offered.last() != Some(to)) {
            // A second offer means that all candidates have had one, so another round begins.
            if self.offered.contains(&to) {
                self.offered.clear();
            }
            self.offered.push(to);
        }
    }

    /// The commit index that a member must be close to in order to count as caught up. None before the first tick.
    pub(super) fn earlier_commit(&self) -> Option<LogIndex> {
        self.commits.front().copied()
    }

    /// Whether a transfer to this voter has been tried in the present round.
    pub(super) fn was_offered(&self, voter: ReplicaId) -> bool {
        self.offered.contains(&voter)
    }
}
