//! One replica of one Raft group. The [module](super) docs explain how to drive it.

mod acknowledgment;
mod catch_up;
mod commit_notices;
mod copied;
mod damage;
mod durable_term;
mod elections;
mod history;
mod member_changes;
mod read_index;
mod ready;
mod relay;
mod succession;
mod term_checks;
mod transfer;
mod voter_time;

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{Entry, MessageType};
use raft::{RawNode, StateRole};

use super::log_window::{LogEntry, LogWindow};
use super::{HardState, LeaderView, MemberProgress, Members, Message, SnapshotPoint};
use crate::topology::{LogIndex, ReplicaId, Term};
use acknowledgment::LastAcknowledgment;
use commit_notices::CommitNotices;
use durable_term::DurableTerm;
use elections::Elections;
use read_index::ReadIndexRequests;
use succession::Succession;
use term_checks::TermChecks;
use voter_time::VoterTimes;

pub use catch_up::{FollowerLag, LagStage};
pub use read_index::ReadAnswer;
pub use ready::{Committed, GroupActions, PendingMessages};
pub use voter_time::VoterTime;

/// Configuration of a group. All times are in ticks.
#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    /// The leader's heartbeat interval.
    pub heartbeat_ticks: usize,
    /// How long the leader must be silent before this replica votes for another.
    pub lease_ticks: usize,
    /// The election timeout. Different on each replica of a group, and at least `lease_ticks`.
    pub election_ticks: usize,
    /// Maximum size of one append message.
    pub append_bytes_max: u64,
    /// Maximum number of in-flight append messages per follower.
    pub appends_in_flight_max: usize,
    /// Maximum size of uncommitted entries. Further proposals fail with [`ProposeError::Full`].
    pub uncommitted_bytes_max: u64,
    /// Maximum size of the committed entries that are returned at once.
    pub committed_bytes_max: u64,
    /// How long this replica refuses to vote after startup, because it may have confirmed a leader just before.
    pub quiet_ticks: usize,
    /// Whether leaders may rely on leases. If so, this replica helps to elect no other until its leader has been silent for
    /// `lease_ticks`.
    pub keeps_leases: bool,
    /// Random for each process start. Makes ReadIndex contexts unique over the cluster's lifetime.
    pub boot_nonce: u64,
}

/// The state that a replica recovers from disk at startup.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The position of its snapshot.
    pub start: SnapshotPoint,
    /// Its last hard state.
    pub hard_state: HardState,
    /// The entries after `start`, without a gap.
    pub entries: Vec<LogEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader, or is transferring leadership.
    #[error("not the leader")]
    NotLeader,
    /// The limit on uncommitted bytes is reached.
    #[error("too many uncommitted bytes")]
    Full,
}

/// An uninterrupted period of leadership. If it is equal at a ReadIndex request and at its response, no other replica led in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    pub term: Term,
    /// The index of the last membership change.
    pub members_at: LogIndex,
}

/// One replica of one Raft group.
pub struct Group {
    raw: RawNode<LogWindow>,
    lease_ticks: usize,
    quiet_ticks: usize,
    keeps_leases: bool,
    boot_nonce: u64,
    unpersisted: VecDeque<u64>,
    /// The `Ready` number and index of an accepted snapshot. raft-rs counts it as applied once that `Ready` is on disk.
    installing: Option<(u64, LogIndex)>,
    /// The index of the last membership change since startup.
    members_at: LogIndex,
    /// The end of the log when that change was applied. A follower that has a later entry knows the membership too.
    members_told_after: LogIndex,
    /// Whether that change was the promotion of this replica, or ended the joint consensus that promoted it.
    is_newcomer: bool,
    /// The last term in which this leader began a leadership transfer.
    transferred_in: Option<Term>,
    /// The term of the last election that a leader asked this replica to start.
    invited_to: Option<Term>,
    /// Whether it refrains from starting elections.
    stands_back: bool,
    /// Whether it declines leadership transfers.
    declines: bool,
    elections: Elections,
    history: history::History,
    /// Set while it is from a copied directory, and has not caught up.
    copy: Option<copied::HeardLogs>,
    voter_times: VoterTimes,
    read_requests: ReadIndexRequests,
    term_checks: TermChecks,
    commit_notices: CommitNotices,
    succession: Succession,
    acknowledged: LastAcknowledgment,
    terms: DurableTerm,
    /// The last entry that no member needs, according to the leader's last heartbeat.
    told_unneeded: LogIndex,
    /// Bytes kept of such entries.
    spare_bytes: usize,
    /// The newest term in which an append has arrived, and the highest commit index of that term's appends.
    told_commit: (Term, LogIndex),
    damage: damage::Damage,
    relay: relay::Relay,
    transfers: transfer::Transfers,
    /// A non-member wants the entries after this one.
    kept_after: Option<LogIndex>,
    /// Like `kept_after`, for an active reader, which gets a larger window.
    read_after: Option<LogIndex>,
}

impl Group {
    /// Resumes from the state on disk. For a new group that is [`SnapshotPoint::birth`], and for a joining replica it is empty.
    /// Fails if the state on disk is inconsistent.
    pub fn restore(id: ReplicaId, options: GroupOptions, restored: Restored) -> Result<Self, RestoreError> {
        let Restored { start, mut hard_state, entries } = restored;
        let applied = start.index;
        let contiguous = entries.iter().zip(applied.0 + 1..).all(|(entry, index)| entry.index.0 == index);
        if !contiguous {
            return Err(RestoreError::Gap);
        }
        let last = entries.last().map_or(applied, |e| e.index);
        hard_state.commit = hard_state.commit.max(applied);
        if hard_state.commit > last {
            return Err(RestoreError::CommitBeyondLog { commit: hard_state.commit, last });
        }
        if hard_state.term < start.term {
            hard_state = HardState { term: start.term, vote: ReplicaId(0), ..hard_state };
        }
        let mut window = LogWindow::new(start, hard_state);
        window.append(&entries.into_iter().map(to_entry).collect::<Result<Vec<_>, _>>()?);
        let config = raft::Config {
            id: id.0,
            election_tick: options.lease_ticks,
            heartbeat_tick: options.heartbeat_ticks,
            applied: applied.0,
            max_size_per_msg: options.append_bytes_max,
            max_inflight_msgs: options.appends_in_flight_max,
            check_quorum: true,
            pre_vote: true,
            min_election_tick: options.election_ticks,
            max_election_tick: options.election_ticks + 1,
            read_only_option: raft::ReadOnlyOption::Safe,
            batch_append: true,
            max_uncommitted_size: options.uncommitted_bytes_max,
            max_committed_size_per_ready: options.committed_bytes_max,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, window, &logger).map_err(|e| RestoreError::Rejected(e.to_string()))?;
        let GroupOptions { lease_ticks, quiet_ticks, keeps_leases, boot_nonce, .. } = options;
        Ok(Self {
            raw,
            lease_ticks,
            quiet_ticks,
            keeps_leases,
            boot_nonce,
            unpersisted: VecDeque::new(),
            installing: None,
            members_at: LogIndex(0),
            members_told_after: LogIndex(0),
            is_newcomer: false,
            transferred_in: None,
            invited_to: None,
            stands_back: false,
            declines: false,
            elections: Elections::default(),
            history: history::History::default(),
            copy: None,
            voter_times: VoterTimes::default(),
            read_requests: ReadIndexRequests::default(),
            term_checks: TermChecks::default(),
            commit_notices: CommitNotices::default(),
            succession: Succession::default(),
            acknowledged: LastAcknowledgment::default(),
            terms: DurableTerm::of(hard_state.term),
            told_unneeded: LogIndex(0),
            spare_bytes: ready::SPARE_WINDOW_BYTES,
            told_commit: (Term(0), LogIndex(0)),
            damage: damage::Damage::default(),
            relay: relay::Relay::default(),
            transfers: transfer::Transfers::default(),
            kept_after: None,
            read_after: None,
        })
    }

    /// Applies the membership changes before the start of a group that was restored with the members of an earlier point.
    pub fn replay_changes(&mut self, changes: Vec<LogEntry>) -> Result<(), RestoreError> {
        for change in changes {
            assert!(change.kind != 0 && change.index <= self.applied().index, "a change before the start");
            self.apply_change(&to_entry(change)?);
        }
        Ok(())
    }

    /// Handles a message from another replica. An invalid message is dropped as if it were lost.
    pub fn step(&mut self, message: Message) {
        let refused = match message.get_msg_type() {
            MessageType::MsgAppend => ready::is_misnumbered(&message),
            MessageType::MsgSnapshot => !self.accepts(&message),
            // A follower whose read is confirmed takes the log's time for recent, but a relay logs no time.
            MessageType::MsgReadIndex => self.relay.is_on() && self.raw.raft.state == StateRole::Leader,
            // This would start an election immediately, so the restriction in `tick` applies.
            MessageType::MsgTimeoutNow => self.installing.is_some() || self.declines,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => self.quiet_ticks > 0,
            MessageType::MsgAppendResponse if self.is_overtaken_by_snapshot(&message) => true,
            MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeatResponse => self.keeps_leases && self.is_shaken_by(&message),
            _ => false,
        };
        if self.copy.is_some() && self.copy_abstains(&message) || refused {
            return;
        }
        self.note_damage(&message);
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            self.told_unneeded = LogIndex(message.index);
        }
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                self.told_commit = self.told_commit.max((Term(message.term), LogIndex(message.commit)));
            }
            MessageType::MsgReadIndex if self.is_confirmed_by_sender(&message) => return self.answer_at_once(message),
            MessageType::MsgSnapshot if message.term < self.raw.raft.term => {
                return self.step_earlier_snapshot(message);
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => self.note_candidate(&message),
            MessageType::MsgRequestVoteResponse => self.voter_times.receive(&message),
            MessageType::MsgHeartbeatResponse => self.drop_snapshot_request(&message, u64::MAX),
            MessageType::MsgAppendResponse if !message.reject => self.drop_snapshot_request(&message, message.index),
            // A relay marks its transfer, because it has served nothing.
            MessageType::MsgTimeoutNow if !message.reject => self.invited_to = Some(Term(message.term + 1)),
            _ => {}
        }
        let from = ReplicaId(message.from);
        let is_mine = message.context.starts_with(&self.boot_nonce.to_le_bytes());
        let unanswered = self.raw.raft.pending_read_count();
        if self.transfers.are_affected_by(&message) {
            self.step_during_transfer(message);
        } else {
            self.step_raw(message);
        }
        if is_mine && self.raw.raft.pending_read_count() < unanswered {
            self.read_requests.quickest.get_or_insert(from);
        }
        self.note_transfer();
    }

    #[inline]
    fn step_raw(&mut self, message: Message) {
        match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => self.step_heartbeat_response(message),
            MessageType::MsgAppend => self.step_append(message),
            MessageType::MsgRequestPreVoteResponse => self.step_pre_vote_response(message),
            MessageType::MsgRequestPreVote => {
                _ = self.raw.step(message);
                self.note_pre_vote();
            }
            _ => _ = self.raw.step(message),
        }
    }

    /// Whether a non-leader's message would make this follower forget a leader that is still active. Such a message is a stale
    /// response, and a real leader of its term would announce itself.
    fn is_shaken_by(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let hears = raft.state == StateRole::Follower && raft.leader_id != 0;
        hears && raft.election_elapsed < self.lease_ticks && message.term > raft.term
    }

    /// Proposes entries as one batch. Returns the first index and their term. On an error, nothing was proposed.
    pub fn propose(&mut self, entries: impl IntoIterator<Item = Bytes>) -> Result<(LogIndex, Term), ProposeError> {
        if !self.leads() {
            return Err(ProposeError::NotLeader);
        }
        self.raw.skip_bcast_commit(self.commit_notices.note_proposal());
        let first = self.last_index().next();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.set_entries(entries.into_iter().map(|data| Entry { data, ..Entry::default() }).collect());
        match self.raw.step(message) {
            Ok(()) => Ok((first, self.term())),
            Err(_) if self.raw.raft.lead_transferee.is_some() => Err(ProposeError::NotLeader),
            Err(_) => Err(ProposeError::Full),
        }
    }

    /// Starts a leadership transfer to `replica`. It may fail silently, so check who leads afterwards.
    pub fn transfer(&mut self, replica: ReplicaId) {
        self.raw.transfer_leader(replica.0);
        self.note_transfer();
    }

    /// Keeps up the transfer that has just started, if its target needs longer than an election timeout to acknowledge the whole log.
    /// Over a slow link, new writes would otherwise defeat every attempt.
    pub const fn insist_on_transfer(&mut self) {
        self.succession.insist();
    }

    /// If this replica leads, transfers leadership to the active, caught-up voter in `among` with the longest log. No proposals are
    /// accepted until the target has the whole log.
    pub fn hand_over(&mut self, among: &[ReplicaId]) -> Option<ReplicaId> {
        if !self.leads() || !self.leads_surely() {
            return None;
        }
        let to = self.leader_view().successor(among)?;
        self.transfer(to);
        Some(to)
    }

    /// Whether it leads, and the other voters that respond are no majority. A successor would then need this replica's vote.
    pub fn is_needed_for_majority(&self) -> bool {
        let raft = &self.raw.raft;
        let voters = &self.members().voters;
        let responds = |id: &&ReplicaId| id.0 != raft.id && raft.prs().get(id.0).is_some_and(|it| it.recent_active);
        self.leads() && 2 * voters.iter().filter(responds).count() <= voters.len()
    }

    /// Whether it leads because the previous leader, which was no relay, transferred the leadership to it.
    pub fn leads_by_transfer(&self) -> bool {
        self.leads() && self.invited_to == Some(self.term())
    }

    /// Records a transfer, because `MsgTimeoutNow` may arrive long after raft-rs has aborted it.
    fn note_transfer(&mut self) {
        if self.raw.raft.lead_transferee.is_some() {
            self.transferred_in = Some(self.term());
        }
    }

    /// Reports that the connection to `replica` was lost.
    pub fn report_unreachable(&mut self, replica: ReplicaId) {
        self.drop_inherited(replica);
        self.raw.report_unreachable(replica.0);
        self.acknowledged = LastAcknowledgment::default();
        if self.read_requests.quickest == Some(replica) {
            self.ask_the_others();
        }
    }

    /// Reports whether the snapshot sent to `replica` arrived.
    pub fn report_snapshot(&mut self, replica: ReplicaId, arrived: bool) {
        // The report is about an earlier attempt.
        if self.transfers.is_inherited(replica) {
            return;
        }
        if self.raw.raft.prs().get(replica.0).is_some_and(|it| it.state == raft::ProgressState::Snapshot) {
            self.note_outcome(replica, arrived);
        }
        match arrived {
            true => self.raw.report_snapshot(replica.0, raft::SnapshotStatus::Finish),
            false => self.probe_after_failure(replica),
        }
    }

    /// Whether this replica leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader && self.raw.raft.lead_transferee.is_none() && !self.relay.is_on()
    }

    /// Whether this replica leads and has committed an entry of its term: only then does it know what is committed.
    #[inline]
    pub fn leads_surely(&self) -> bool {
        let raft = &self.raw.raft;
        // Every read asks this. An applied entry is committed, and its term needs no lookup in the log.
        let has_applied_own_entry = self.raw.store().applied().term.0 == raft.term;
        debug_assert!(raft.state != StateRole::Leader || !has_applied_own_entry || raft.commit_to_current_term());
        raft.state == StateRole::Leader
            && (has_applied_own_entry || raft.commit_to_current_term())
            && !self.relay.is_on()
    }

    /// This replica's period of leadership, provided that no other can be elected before the election timeout: no leadership transfer has
    /// begun in this term, and no membership change is in progress.
    pub fn reign(&self) -> Option<Reign> {
        let steady = self.leads_surely() && self.transferred_in != Some(self.term()) && !self.changes_members();
        steady.then(|| Reign { term: self.term(), members_at: self.members_at })
    }

    /// The leader as this replica knows it.
    pub fn leader(&self) -> Option<ReplicaId> {
        Some(ReplicaId(self.raw.raft.leader_id)).filter(|id| id.0 != 0)
    }

    /// How many ticks the leader must be silent before this replica votes for another.
    pub const fn lease_ticks(&self) -> usize {
        self.lease_ticks
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    pub fn committed(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.committed)
    }

    /// The point up to which committed entries have been returned. A snapshot taken now has this position.
    pub fn applied(&self) -> &SnapshotPoint {
        self.raw.store().applied()
    }

    /// The members at the applied point.
    pub fn members(&self) -> &Members {
        &self.applied().members
    }

    /// The index of the last membership change since startup.
    pub const fn members_changed_at(&self) -> LogIndex {
        self.members_at
    }

    /// Whether this replica is a voter at the applied point. A joining replica without a snapshot is not.
    pub fn votes(&self) -> bool {
        let me = ReplicaId(self.raw.raft.id);
        self.members().voters.contains(&me) || self.members().voters_outgoing.contains(&me)
    }

    /// The entry at `index`, as long as it is in memory.
    pub fn entry(&self, index: LogIndex) -> Option<(Term, Bytes)> {
        self.raw.store().entry(index)
    }

    /// The entries after `index` that are in memory. Those after the applied point always are.
    pub fn entries_after(&self, index: LogIndex) -> impl Iterator<Item = LogEntry> {
        self.raw.store().entries_after(index)
    }

    pub fn window_bytes(&self) -> usize {
        self.raw.store().bytes()
    }

    /// Each member's match index, and whether it is active. Empty unless this replica leads.
    pub fn matched(&self) -> Vec<(ReplicaId, LogIndex, bool)> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        self.raw.raft.prs().iter().map(|(id, p)| (ReplicaId(*id), LogIndex(p.matched), p.recent_active)).collect()
    }

    /// The members that are active and have caught up, which may include this leader. `None` unless it [surely](Self::leads_surely) leads.
    pub fn caught_up(&self) -> Option<Vec<ReplicaId>> {
        self.leads_surely().then(|| self.leader_view().caught_up().collect())
    }

    /// The commit index that a member must have in order to count as caught up. It is old enough for the longest supported round trip.
    fn earlier_commit(&self) -> LogIndex {
        self.succession.earlier_commit().unwrap_or_else(|| self.committed())
    }

    fn leader_view(&self) -> LeaderView<'_> {
        let progress = self.raw.raft.prs().iter().map(|(id, progress)| MemberProgress {
            id: ReplicaId(*id),
            matched: LogIndex(progress.matched),
            active: progress.recent_active,
            integrity: self.integrity(ReplicaId(*id)),
        });
        LeaderView {
            me: ReplicaId(self.raw.raft.id),
            members: self.members(),
            progress: progress.collect(),
            committed: self.committed(),
            earlier_commit: self.earlier_commit(),
        }
    }

    fn votes_alone(&self) -> bool {
        let members = self.members();
        members.voters_outgoing.is_empty() && members.voters == [ReplicaId(self.raw.raft.id)]
    }
}

/// The state on disk is inconsistent.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The log has a gap.
    #[error("the log has a gap after the snapshot")]
    Gap,
    /// The commit index lies beyond the log.
    #[error("index {commit} is known to be committed, but the log ends at {last}")]
    CommitBeyondLog { commit: LogIndex, last: LogIndex },
    /// An entry of a kind that this version does not know.
    #[error("entry {index} is of the unknown kind {kind}")]
    EntryKind { index: LogIndex, kind: u8 },
    #[error("{0}")]
    Rejected(String),
}

fn to_entry(entry: LogEntry) -> Result<Entry, RestoreError> {
    let LogEntry { index, kind, .. } = entry;
    entry.into_raft().ok_or(RestoreError::EntryKind { index, kind })
}

#[cfg(test)]
mod tests;
