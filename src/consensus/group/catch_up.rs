//! Catch-up of lagging followers: which entries are retained for them, and how entries are sent from the spool.
//!
//! raft-rs asks its storage for entries. For a block that is not in memory it gets `LogTemporarilyUnavailable`, and sends nothing.
//! [`Group::replay`] finds the next blocks from the follower's progress, requests their reads, and then lets raft-rs send again.
//!
//! Followers spool too, so that the next leader can serve the entries. Heartbeats tell them which ones are needed. A
//! restarted node has an empty spool, and can serve only the entries after its last snapshot. A learner is promoted
//! only when the rest of its log is in the window. Transfer, replay and promotion have no limit on their total time.

use raft::{Progress, ProgressState, StateRole};

use super::super::Message;
use super::super::spool::{SpoolBlock, SpoolOutcome, SpoolTask, SpoolUsage};
use super::Group;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId};

/// Maximum number of unacknowledged blocks per follower. This bounds memory use on both sides.
const BLOCKS_IN_FLIGHT_MAX: usize = 16;
/// Blocks that are read ahead for a follower.
const BLOCKS_AHEAD_MAX: usize = 4;

/// Where a follower's next entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LagStage {
    /// Compacted away: the follower is sent a snapshot as soon as it responds.
    NeedsSnapshot,
    /// After the snapshot that it is being sent.
    Snapshot,
    /// In the spool.
    Spool,
    /// In the window.
    Window,
    /// In the window, and so near its end that the follower may vote.
    CaughtUp,
}

/// How far a follower is behind, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerLag {
    pub replica: ReplicaId,
    /// Where its next entry is.
    pub stage: LagStage,
    /// The last entry that it has, is assumed to have, or will have with its snapshot.
    pub position: LogIndex,
    /// Committed entries after that.
    pub entries: u64,
    /// Bytes of the spool after that; zero if the next entry is gone.
    pub spooled_bytes: u64,
    /// Whether it answered recently.
    pub is_active: bool,
    /// Whether it is a non-voting member.
    pub is_learner: bool,
}

/// The index after which the leader resumes sending.
const fn resumes_after(progress: &Progress) -> u64 {
    match progress.state {
        ProgressState::Snapshot => progress.pending_snapshot,
        ProgressState::Probe | ProgressState::Replicate => progress.next_idx.saturating_sub(1),
    }
}

impl Group {
    /// Sets the spool's size limit. Zero, the initial value, disables the spool.
    pub fn limit_spool(&mut self, bytes: u64) {
        if planted::is(Bug::SpoolUnused) {
            return;
        }
        self.raw.mut_store().spool.limit(bytes);
    }

    pub fn spool_usage(&self) -> SpoolUsage {
        self.raw.store().spool.usage()
    }

    /// The spool's next file operation. Report its result to [`Group::spool_task_done`].
    #[inline]
    pub fn next_spool_task(&mut self) -> Option<SpoolTask> {
        self.raw.mut_store().spool.next_task()
    }

    pub fn spool_task_done(&mut self, outcome: SpoolOutcome) {
        self.raw.mut_store().spool.complete(outcome);
    }

    /// The block that has the entry at `index`, if that entry is in the spool and not in memory.
    pub fn block_to_read(&self, index: LogIndex) -> Option<SpoolBlock> {
        self.raw.store().spool.block_to_read(index)
    }

    /// Bytes of the entries after `after`, up to `last`. The spool is counted in whole blocks. Linear in the entries of the window.
    pub fn log_bytes(&self, after: LogIndex, last: LogIndex) -> u64 {
        self.raw.store().bytes_between(after, last)
    }

    /// The replication lag of each follower. Empty unless this replica leads.
    pub fn lags(&self) -> impl Iterator<Item = FollowerLag> + '_ {
        let (raft, store, committed) = (&self.raw.raft, self.raw.store(), self.committed());
        // Iterate in membership order, because raft-rs uses a hash map.
        let members = (raft.state == StateRole::Leader).then(|| self.members()).into_iter();
        let followers = members.flat_map(|members| members.all_voters().chain(members.learners.iter().copied()));
        followers.filter(|id| id.0 != raft.id).filter_map(move |id| {
            let progress = raft.prs().get(id.0)?;
            let (sent, is_active) = (LogIndex(resumes_after(progress)), progress.recent_active);
            let position = if progress.state == ProgressState::Replicate { LogIndex(progress.matched) } else { sent };
            let is_gone = sent < store.log_start() || self.awaits_new_snapshot(id, progress);
            let stage = match progress.state {
                ProgressState::Snapshot => LagStage::Snapshot,
                _ if is_gone => LagStage::NeedsSnapshot,
                _ if position < store.window_start() => LagStage::Spool,
                _ if position >= self.earlier_commit() => LagStage::CaughtUp,
                _ => LagStage::Window,
            };
            Some(FollowerLag {
                replica: id,
                stage,
                position,
                entries: committed.0.saturating_sub(position.0),
                spooled_bytes: if is_gone { 0 } else { store.spool.bytes_after(position) },
                is_active,
                is_learner: self.members().learners.contains(&id),
            })
        })
    }

    /// The last entry that no member will request from this leader. `None` on other replicas. A member whose next entry is already gone
    /// needs a snapshot instead, so a dead member stops costing anything once the spool has overflowed.
    pub(super) fn unneeded_by_members(&self) -> Option<LogIndex> {
        if self.raw.raft.state != StateRole::Leader {
            return None;
        }
        let start = self.raw.store().log_start().0;
        let with_log = self.raw.raft.prs().iter().filter(|(id, it)| !self.awaits_new_snapshot(ReplicaId(**id), it));
        let served = with_log.map(|(_, it)| it).filter(|it| resumes_after(it) >= start);
        // What was sent after `matched` may be lost, and a probe may be rejected.
        let has = served.map(|it| if it.state == ProgressState::Snapshot { it.pending_snapshot } else { it.matched });
        Some(LogIndex(has.fold(self.committed().0, u64::min)))
    }

    /// The last entry that does not belong in the spool.
    pub(super) fn unneeded_in_spool(&self) -> LogIndex {
        let is_alone = self.members().all().nth(1).is_none();
        let members =
            if is_alone { self.committed() } else { self.unneeded_by_members().unwrap_or(self.told_unneeded) };
        members.min(self.read_after.unwrap_or(members))
    }

    /// Drops blocks that are no longer needed. On the leader, also sends fetched blocks and requests the next ones.
    #[cold]
    pub(super) fn replay(&mut self) {
        let unneeded = self.unneeded_in_spool();
        self.raw.mut_store().spool.release(unneeded);
        let replaying: Vec<_> = self.lags().filter(|lag| lag.stage == LagStage::Spool).collect();
        let mut wanted = Vec::new();
        for FollowerLag { replica, position, .. } in replaying {
            let end = self.raw.store().spool.place(position.next()) + BLOCKS_IN_FLIGHT_MAX;
            let mut sent = None;
            while let Some(progress) = self.raw.raft.prs().get(replica.0).filter(|it| !it.is_paused()) {
                let (spool, next) = (&self.raw.store().spool, LogIndex(progress.next_idx));
                let place = spool.place(next);
                if place >= end || sent.replace(next) == Some(next) {
                    break;
                }
                if spool.entries(next).is_none() {
                    let ahead = if progress.state == ProgressState::Probe { 1 } else { BLOCKS_AHEAD_MAX };
                    wanted.extend(place..end.min(place + ahead));
                    break;
                }
                self.raw.raft.send_append(replica.0);
            }
        }
        self.raw.mut_store().spool.fetch(&wanted);
    }

    /// Whether an acknowledgment is of compacted entries, and its sender is being probed after them, as it is after a snapshot. raft-rs
    /// would resume after the acknowledged entry, and so send a second snapshot. The entries are committed, so nothing depends on it.
    #[inline]
    pub(super) fn is_overtaken_by_snapshot(&self, response: &Message) -> bool {
        let (raft, start) = (&self.raw.raft, self.raw.store().log_start().0);
        let is_probed_after = |it: &Progress| it.state == ProgressState::Probe && resumes_after(it) >= start;
        response.index < start
            && !response.reject
            && response.term == raft.term
            && raft.state == StateRole::Leader
            && raft.prs().get(response.from).is_some_and(is_probed_after)
    }

    /// Handles a heartbeat response. A follower whose next block is not in memory is sent an empty append, which it rejects if
    /// earlier ones were lost. Otherwise the leader would wait for their acknowledgment forever.
    pub(super) fn step_heartbeat_response(&mut self, message: Message) {
        self.raw.mut_store().probes = true;
        let _ = self.raw.step(message);
        self.raw.mut_store().probes = false;
    }
}
