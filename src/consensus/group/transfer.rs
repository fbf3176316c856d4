//! Lets a snapshot transfer outlive the term of its sender.
//!
//! A snapshot holds only committed state, so it stays valid in every later term. But raft-rs drops a message of an earlier term, and a new
//! leader would start its own transfer and release the entries that follow the first one. So:
//!
//! - The receiver installs a snapshot of an earlier term.
//! - While pieces of one arrive, its responses carry the snapshot's index, in a field that raft-rs uses only for votes.
//! - A leader that would send a snapshot *inherits* that transfer instead: it waits for it, and retains the entries after its index.
//!
//! Invariant: an inherited transfer never raises a match index. When the mark disappears, the leader probes at the snapshot's index.

use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, INVALID_INDEX, Progress, ProgressState, SnapshotStatus, StateRole};

use super::Group;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, ReplicaId, Term};

#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The index of the snapshot that is arriving.
    incoming: Option<LogIndex>,
    /// Whether its sender has been silent for a while.
    is_idle: bool,
    /// The followers whose transfers this leader has inherited.
    inherited: Vec<ReplicaId>,
    /// The followers to which this leader's own transfer has failed, each with the term.
    failed: Vec<(ReplicaId, Term)>,
}

fn is_response(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
}

impl Transfers {
    pub fn attach(&self, message: &mut Message) {
        if let Some(index) = self.incoming
            && !self.is_idle
            && is_response(message)
        {
            message.commit_term = index.0;
        }
    }

    /// Whether a message starts, continues or may end an inherited transfer.
    #[inline]
    pub fn are_affected_by(&self, message: &Message) -> bool {
        (message.commit_term != 0 || !self.inherited.is_empty()) && is_response(message)
    }

    pub fn is_inherited(&self, follower: ReplicaId) -> bool {
        self.inherited.contains(&follower)
    }
}

impl Group {
    /// Notes that a snapshot at `index` is arriving.
    pub const fn begin_receiving(&mut self, index: LogIndex) {
        (self.transfers.incoming, self.transfers.is_idle) = (Some(index), false);
    }

    /// Notes that the sender may be gone, or that it has resumed. No leader waits for an idle one.
    pub const fn set_sender_idle(&mut self, is_idle: bool) {
        self.transfers.is_idle = is_idle;
    }

    /// Whether a request for a snapshot stays pending under a new leader. Until it ends, this replica accepts no entries.
    pub(super) fn awaits_requested(&self) -> bool {
        self.is_receiving() && !self.transfers.is_idle && self.raw.raft.pending_request_snapshot != INVALID_INDEX
    }

    /// Stops waiting for a follower that may be gone. If it is still receiving, its next response reports that.
    pub(super) fn drop_inherited(&mut self, follower: ReplicaId) {
        if self.transfers.is_inherited(follower) {
            self.transfers.inherited.retain(|other| *other != follower);
            self.probe_after_failure(follower);
        }
    }

    /// Ends a transfer that failed. raft-rs resumes at the match index, which is zero until the follower's first acknowledgment in this
    /// term. It would then offer snapshots for ever to a follower that has the log and only requested one, so probe from the end instead.
    pub(super) fn probe_after_failure(&mut self, follower: ReplicaId) {
        let last = self.last_index().0;
        let was_sending = self.raw.raft.prs().get(follower.0).is_some_and(|it| it.state == ProgressState::Snapshot);
        self.raw.report_snapshot(follower.0, SnapshotStatus::Failure);
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower.0).filter(|it| was_sending && it.matched == 0)
        {
            progress.next_idx = last + 1;
        }
    }

    /// Notes how this leader's own transfer has ended.
    pub(super) fn note_outcome(&mut self, follower: ReplicaId, has_arrived: bool) {
        let term = self.term();
        self.transfers.failed.retain(|(other, failed_in)| *other != follower && *failed_in == term);
        if !has_arrived {
            self.transfers.failed.push((follower, term));
        }
    }

    /// Whether a follower needs another snapshot, although it is probed at the end of the log.
    /// The leader keeps no log for it until the next transfer starts. A new leader does not know of the failure, and
    /// keeps the log again until the spool overflows.
    pub(super) fn awaits_new_snapshot(&self, follower: ReplicaId, progress: &Progress) -> bool {
        progress.matched == 0
            && progress.state == ProgressState::Probe
            && self.transfers.failed.contains(&(follower, self.term()))
    }

    pub const fn stop_receiving(&mut self) {
        self.transfers.incoming = None;
    }

    pub const fn is_receiving(&self) -> bool {
        self.transfers.incoming.is_some()
    }

    /// Handles a snapshot whose sender has been deposed.
    pub(super) fn step_earlier_snapshot(&mut self, mut message: Message) {
        let raft = &mut self.raw.raft;
        if planted::is(Bug::TransferEndsWithTerm) || raft.state == StateRole::Leader {
            return;
        }
        if raft.leader_id == INVALID_ID {
            raft.become_follower(raft.term, INVALID_ID);
            raft.restore(message.take_snapshot());
        } else {
            // The current leader has all committed entries, so it could have sent the same snapshot. It gets the acknowledgment.
            (message.from, message.term) = (raft.leader_id, raft.term);
            let _ = self.raw.step(message);
        }
    }

    /// Steps a response, and inherits or ends the transfer that it reports.
    #[cold]
    pub(super) fn step_during_transfer(&mut self, message: Message) {
        let (from, arriving) = (ReplicaId(message.from), message.commit_term);
        if self.raw.raft.state != StateRole::Leader {
            self.transfers.inherited.clear();
        }
        if arriving == 0 && self.transfers.is_inherited(from) {
            self.transfers.inherited.retain(|other| *other != from);
            self.raw.report_snapshot(from.0, SnapshotStatus::Finish);
            if message.get_msg_type() == MessageType::MsgAppendResponse && self.is_overtaken_by_snapshot(&message) {
                return;
            }
        }
        self.step_raw(message);
        // Without the entries after it, that snapshot is of no use.
        if arriving == 0 || arriving < self.raw.store().log_start().0 || arriving > self.last_index().0 {
            return;
        }
        let is_offer = |queued: &mut Message| queued.get_msg_type() == MessageType::MsgSnapshot && queued.to == from.0;
        if self.raw.raft.msgs.extract_if(.., is_offer).count() > 0
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(from.0)
        {
            progress.pending_snapshot = arriving;
            progress.pending_request_snapshot = INVALID_INDEX;
            if planted::is(Bug::InheritedTransferMatches) {
                progress.matched = arriving;
            }
            self.transfers.inherited.retain(|other| *other != from);
            self.transfers.inherited.push(from);
            self.transfers.failed.retain(|(other, _)| *other != from);
        }
    }
}
