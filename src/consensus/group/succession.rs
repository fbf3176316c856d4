//! The history that a leader uses to decide who has caught up, and to choose the target of a leadership transfer.

use std::collections::VecDeque;

use crate::topology::{LogIndex, ReplicaId};

/// Members are measured against the commit index of this many ticks ago. The acknowledgments of a distant member are a round trip old, so
/// it never has the present one while a nearer majority commits writes.
const COMMIT_AGE_TICKS: usize = 12;

/// Ticks until a voter that did not take the leadership is tried again. The group takes no writes during an attempt.
const OFFER_PAUSE_TICKS: u32 = 120;

const INSISTING_TICKS: u32 = 80;

/// Recent commit indexes and leadership transfers of one replica.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// One per tick of this leadership, oldest first. What it knew as a follower may be far out of date.
    commits: VecDeque<LogIndex>,
    /// The voters that recently failed to take this leadership, each with the ticks until it is tried again.
    offered: Vec<(ReplicaId, u32)>,
    /// For how many more ticks the present transfer is renewed when it times out.
    insisting_ticks: u32,
    /// How long the present transfer has lasted.
    transfer_ticks: usize,
}

impl Succession {
    /// Records the commit index at a tick. Pass `None` unless this replica leads and knows what is committed.
    pub(super) fn record_commit(&mut self, committed: Option<LogIndex>) {
        let Some(committed) = committed else { return self.commits.clear() };
        if self.commits.len() > COMMIT_AGE_TICKS {
            self.commits.pop_front();
        }
        self.commits.push_back(committed);
    }

    /// Advances the timers of transfers. `transferee` is the target of a transfer in progress.
    pub(super) fn tick(&mut self, leads: bool, transferee: Option<ReplicaId>) {
        self.insisting_ticks = if transferee.is_some() { self.insisting_ticks.saturating_sub(1) } else { 0 };
        self.transfer_ticks = if transferee.is_some() { self.transfer_ticks + 1 } else { 0 };
        self.offered.retain_mut(|(voter, ticks)| {
            *ticks -= 1;
            leads && *ticks > 0 && Some(*voter) != transferee
        });
        self.offered.extend(transferee.map(|to| (to, OFFER_PAUSE_TICKS)));
    }

    /// The commit index that a member must have in order to count as caught up. None before a leader's first tick.
    pub(super) fn earlier_commit(&self) -> Option<LogIndex> {
        self.commits.front().copied()
    }

    pub(super) const fn insist(&mut self) {
        self.insisting_ticks = INSISTING_TICKS;
    }

    pub(super) const fn insists(&self) -> bool {
        self.insisting_ticks > 0
    }

    pub(super) const fn transfer_ticks(&self) -> usize {
        self.transfer_ticks
    }

    /// Whether a transfer to this voter has been tried recently.
    pub(super) fn was_offered(&self, voter: ReplicaId) -> bool {
        self.offered.iter().any(|(offered, _)| *offered == voter)
    }
}
