//! Turns each raft-rs `Ready` into actions, in order, and tracks entries as they are persisted, applied and compacted.

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, MessageType};

use super::super::change::{parsed, revision};
use super::super::log_window::LogEntry;
use super::super::{HardState, Message, SnapshotPoint};
use super::{Group, ReadAnswer};
use crate::topology::{LogIndex, ReplicaId, Revision, Term};

/// Bytes kept of entries that every member already has, in case one still requests them.
pub(super) const SPARE_WINDOW_BYTES: usize = 256 * 1024;
/// With many groups, those of a node share this much, but each keeps at least the minimum.
const SPARE_NODE_BYTES: usize = 4 << 20;
const SPARE_WINDOW_BYTES_MIN: usize = 8 * 1024;
/// The window may grow by this factor for a reader of the log, because the largest value must fit.
const READ_WINDOWS: usize = 4;
/// A block of the spool ends when it has more data than this, or than a quarter of the window.
const BLOCK_BYTES: usize = 1 << 20;

#[derive(Clone, Debug)]
pub struct Committed {
    pub index: LogIndex,
    /// The term it was proposed in.
    pub term: Term,
    /// The payload. Empty for a new leader's first entry, and for membership changes, which the group applies itself.
    pub data: Bytes,
}

impl From<&LogEntry> for Committed {
    fn from(entry: &LogEntry) -> Self {
        let data = if entry.kind == EntryType::EntryNormal as u8 { entry.data.clone() } else { Bytes::new() };
        Self { index: entry.index, term: entry.term, data }
    }
}

/// Messages that must wait until one `Ready` is persisted.
#[derive(Debug, Default)]
pub struct PendingMessages {
    /// The number of that `Ready`. Increases by one each time.
    pub number: u64,
    /// Acknowledgments and votes.
    pub messages: Vec<Message>,
}

/// The actions that a group requests. Reused: [`Group::collect`] appends to the lists.
#[derive(Debug, Default)]
pub struct GroupActions {
    /// Messages that may be sent immediately.
    pub messages: Vec<Message>,
    /// Entries to write; the first may replace an old tail.
    pub entries: Vec<LogEntry>,
    /// The hard state to write, if it changed.
    pub hard_state: Option<HardState>,
    /// An accepted snapshot. It replaces the state, and the log restarts after it.
    pub snapshot: Option<SnapshotPoint>,
    /// Messages to send once their `Ready` is persisted.
    pub held: Vec<PendingMessages>,
    /// Entries to apply, in order.
    pub committed: Vec<Committed>,
    /// Reads to answer.
    pub reads: Vec<ReadAnswer>,
    /// Whether leader or role may have changed.
    pub leadership_changed: bool,
}

/// Whether an append's entries do not directly follow its previous log index.
///
/// raft-rs adds entries to a queued empty append even if the leader has since rewound its position in the follower's log, after a broken
/// link or a rejection. A follower would acknowledge entries that it does not have, or panic. So such a message is treated as lost.
pub(super) fn is_misnumbered(message: &Message) -> bool {
    let follows = |first: &Entry| first.index.checked_sub(1) == Some(message.index);
    message.get_msg_type() == MessageType::MsgAppend && !message.entries.first().is_none_or(follows)
}

impl Group {
    /// Moves new actions into `group_actions`. Returns `false` if there were none.
    pub fn collect(&mut self, group_actions: &mut GroupActions) -> bool {
        if !self.raw.store().spool.is_empty() {
            self.replay();
        }
        if !self.raw.has_ready() {
            return false;
        }
        self.raw.raft.msgs.retain(|message| !is_misnumbered(message));
        let mut ready = self.raw.ready();
        group_actions.leadership_changed |= ready.ss().is_some();
        group_actions.messages.extend(ready.take_messages());
        if !ready.snapshot().is_empty() {
            let point = SnapshotPoint::of_snapshot(ready.snapshot());
            self.raw.mut_store().install(point.clone());
            self.installing = Some((ready.number(), point.index));
            group_actions.entries.clear();
            group_actions.snapshot = Some(point);
        }
        if !ready.entries().is_empty() {
            self.raw.mut_store().append(ready.entries());
            group_actions.entries.extend(ready.take_entries().into_iter().map(LogEntry::of));
        }
        // If the log was truncated or replaced by a snapshot, an entry after its new end serves as well as one after the old end.
        self.members_told_after = self.members_told_after.min(self.last_index());
        if let Some(hs) = ready.hs() {
            let hard_state = HardState { term: Term(hs.term), vote: ReplicaId(hs.vote), commit: LogIndex(hs.commit) };
            self.raw.mut_store().set_hard_state(hard_state);
            group_actions.hard_state = Some(hard_state);
        }
        let nonce = self.boot_nonce.to_le_bytes();
        group_actions.reads.extend(ready.take_read_states().into_iter().filter_map(|state| {
            let context = state.request_ctx.strip_prefix(&nonce)?;
            Some(ReadAnswer { context: u64::from_le_bytes(context.try_into().ok()?), index: LogIndex(state.index) })
        }));
        let committed = ready.take_committed_entries();
        let mut held = PendingMessages { number: ready.number(), messages: ready.take_persisted_messages() };
        self.terms.collected(held.number, Term(self.raw.raft.term));
        group_actions.messages.extend(held.messages.extract_if(.., |message| self.terms.may_go(message)));
        held.messages.retain(|message| self.acknowledged.is_worth_sending(message));
        self.unpersisted.push_back(held.number);
        group_actions.held.push(held);
        self.raw.advance_append_async(ready);
        self.apply(committed, group_actions);
        true
    }

    /// Whether there may be anything to collect, to spool, or to [compact](Self::compact) with this limit.
    pub fn has_work(&self, window_bytes_max: usize) -> bool {
        let store = self.raw.store();
        self.raw.has_ready() || !store.spool.is_idle() || store.bytes() > self.spare_bytes.min(window_bytes_max)
    }

    /// A shortcut for [`Self::collect`]: takes the queued messages, if they are the group's only [work](Self::has_work), and all are
    /// heartbeats, ReadIndex messages or responses to them that may be sent at once. Otherwise it changes nothing and returns `None`.
    pub fn take_heartbeats(&mut self, window_bytes_max: usize) -> Option<Vec<Message>> {
        let may_go = |message: &Message| match self.raw.raft.state {
            StateRole::Leader => {
                matches!(message.get_msg_type(), MessageType::MsgHeartbeat | MessageType::MsgReadIndexResp)
            }
            _ => self.terms.may_go(message),
        };
        if !self.raw.raft.msgs.iter().all(may_go) {
            return None;
        }
        let messages = std::mem::take(&mut self.raw.raft.msgs);
        if self.has_work(window_bytes_max) {
            self.raw.raft.msgs = messages;
            return None;
        }
        Some(messages)
    }

    fn apply(&mut self, committed: Vec<Entry>, group_actions: &mut GroupActions) {
        let Some(last) = committed.last().map(|e| (e.index, e.term)) else { return };
        for entry in committed {
            let data = match entry.get_entry_type() {
                EntryType::EntryNormal => entry.data,
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.apply_change(&entry);
                    Bytes::new()
                }
            };
            group_actions.committed.push(Committed { index: LogIndex(entry.index), term: Term(entry.term), data });
        }
        self.raw.mut_store().set_applied(LogIndex(last.0), Term(last.1));
        self.raw.advance_apply_to(last.0);
    }

    pub(super) fn apply_change(&mut self, entry: &Entry) {
        if entry.get_entry_type() == EntryType::EntryConfChange {
            let applied = self.raw.apply_conf_change(&parsed::<ConfChange>(&entry.data));
            self.set_members(entry.index, applied, Revision(0));
        } else {
            let change = parsed::<ConfChangeV2>(&entry.data);
            let applied = self.raw.apply_conf_change(&change);
            self.set_members(entry.index, applied, revision(&change.context));
        }
    }

    /// Reports that every `Ready` up to this number is on disk.
    pub fn persisted(&mut self, number: u64) {
        while self.unpersisted.front().is_some_and(|n| *n <= number) {
            self.unpersisted.pop_front();
        }
        self.terms.persisted(number);
        // Entries that others have persisted are applied before they are durable here, including this replica's own removal. raft-rs would
        // then look up the leader's own progress, which no longer exists. A non-member cannot lead, so step down.
        let own = self.raw.raft.id;
        if self.raw.raft.state == StateRole::Leader && self.raw.raft.prs().get(own).is_none() {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
        self.raw.on_persist_ready(number);
        if let Some((_, index)) = self.installing.take_if(|(part, _)| *part <= number) {
            self.raw.advance_apply_to(index.0);
        }
    }

    /// Whether a snapshot up to `index` was accepted and not yet collected.
    pub fn takes_snapshot(&self, index: LogIndex) -> bool {
        self.raw.raft.snap().is_some_and(|snapshot| snapshot.get_metadata().index == index.0)
    }

    /// Whether to pass a snapshot message to raft-rs. One that is not ahead of the applied state must not reach it without its data.
    pub(super) fn accepts(&self, message: &Message) -> bool {
        let index = LogIndex(message.get_snapshot().get_metadata().index);
        // A requested snapshot replaces the whole log, so it must cover everything that was acknowledged.
        if self.raw.raft.pending_request_snapshot == raft::INVALID_INDEX {
            index > self.committed()
        } else {
            self.has_requested(index)
        }
    }

    /// Requests a snapshot from the leader, and accepts no entries until it arrives. Call this repeatedly until then.
    pub fn request_snapshot(&mut self) {
        // The arriving snapshot answers the pending request, even if the leader has changed.
        if self.awaits_requested() {
            return;
        }
        let lacks_committed = self.lacks_committed();
        let raft = &mut self.raw.raft;
        let is_current = raft.raft_log.last_term() == raft.term;
        if !is_current && !lacks_committed || self.damage.has(crate::topology::ReplicaId(raft.leader_id)) {
            // A new leader may need this replica in order to commit up to the requested index, and a damaged one has no snapshot.
            self.withdraw_snapshot_request();
        } else if is_current {
            self.acknowledge_requested();
            // Fails while no leader is known, or if a request is already pending.
            let _ = self.raw.request_snapshot();
        } else if raft.pending_request_snapshot == raft::INVALID_INDEX && raft.snap().is_none() {
            // raft-rs would refuse, because it does not know that the leader has committed this index. It sends the request as the
            // response to the leader's next message.
            raft.pending_request_snapshot = raft.raft_log.last_index();
        }
    }

    /// Whether the current leader has committed entries beyond the end of this replica's log.
    pub fn lacks_committed(&self) -> bool {
        self.known_commit() > self.last_index()
    }

    /// The highest index that is known to be committed, which may be beyond this replica's log.
    #[inline]
    pub fn known_commit(&self) -> LogIndex {
        let (term, commit) = self.told_commit;
        if term == self.term() { commit.max(self.committed()) } else { self.committed() }
    }

    /// Accepts entries again. A snapshot that still arrives is installed only if it is ahead of the log.
    pub fn withdraw_snapshot_request(&mut self) {
        self.raw.raft.pending_request_snapshot = raft::INVALID_INDEX;
    }

    /// Repeats the acknowledgment of the requested index. If that was lost, the leader may be unable to commit up to it.
    fn acknowledge_requested(&mut self) {
        let raft = &mut self.raw.raft;
        let index = raft.pending_request_snapshot;
        let log = &raft.raft_log;
        // An entry of this term came from this leader, so the logs match up to it.
        let is_due = index > log.committed && index <= log.persisted && log.match_term(index, raft.term);
        if is_due && raft.state == StateRole::Follower && raft.leader_id != raft::INVALID_ID {
            let mut message =
                Message { to: raft.leader_id, from: raft.id, term: raft.term, index, ..Message::default() };
            message.set_msg_type(MessageType::MsgAppendResponse);
            raft.msgs.push(message);
        }
    }

    /// Drops a follower's request for a snapshot at an index below `end`. A follower that still wants one sends no heartbeat response, and
    /// acknowledges no later index. raft-rs would keep a request that is withdrawn, and send no entries until it had applied the requested
    /// index. It would also answer one that has crossed a snapshot with a second snapshot.
    pub(super) fn drop_snapshot_request(&mut self, response: &Message, end: u64) {
        if response.term == self.raw.raft.term
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(response.from)
            && progress.pending_request_snapshot < end
        {
            progress.pending_request_snapshot = raft::INVALID_INDEX;
        }
    }

    /// Whether a snapshot up to `index` satisfies the pending request.
    pub fn has_requested(&self, index: LogIndex) -> bool {
        (1..=index.0).contains(&self.raw.raft.pending_request_snapshot)
    }

    /// Compacts the in-memory log to at most `bytes_max`. Applied entries that are still needed move to the spool. Also drops nearly all
    /// entries that no member needs.
    pub fn compact(&mut self, bytes_max: usize) {
        let bytes = self.raw.store().bytes();
        let cut = if bytes > bytes_max {
            let read = self.read_after.filter(|_| bytes <= bytes_max.saturating_mul(READ_WINDOWS));
            self.raw.store().cut_for(bytes_max / 2, read.unwrap_or(LogIndex(u64::MAX)))
        } else if bytes > self.spare_bytes {
            let unneeded = self.unneeded_by_members().unwrap_or(self.told_unneeded);
            self.raw.store().cut_for(self.spare_bytes * 7 / 8, unneeded.min(self.kept_after.unwrap_or(unneeded)))
        } else {
            return;
        };
        if cut > self.raw.store().window_start() {
            let is_spooled = bytes > bytes_max && self.spool_usage().limit_bytes > 0;
            let unneeded = if is_spooled { self.unneeded_in_spool() } else { cut };
            self.raw.mut_store().compact(cut, unneeded, BLOCK_BYTES.min(bytes_max / 4));
        }
    }

    /// Sets how many groups the node has, which share the memory for entries that no member needs.
    pub fn share_window_with(&mut self, groups: usize) {
        self.spare_bytes = (SPARE_NODE_BYTES / groups.max(1)).clamp(SPARE_WINDOW_BYTES_MIN, SPARE_WINDOW_BYTES);
    }

    /// Retains entries after `kept` until the window is full, even if every member has them. Entries after `read` are being read now: they
    /// get a larger window, and overflow into the spool.
    pub const fn keep_after(&mut self, kept: Option<LogIndex>, read: Option<LogIndex>) {
        (self.kept_after, self.read_after) = (kept, read);
    }

    /// The term of an entry, if all that follow it are in memory or in the spool.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        raft::Storage::term(self.raw.store(), index.0).ok().map(Term)
    }

    /// An applied entry in its committed form, if it is still in memory.
    pub fn committed_entry(&self, index: LogIndex) -> Option<Committed> {
        self.logged_entry(index).filter(|_| index <= self.applied().index)
    }

    /// The same for any entry of the log, even one that may never commit.
    pub fn logged_entry(&self, index: LogIndex) -> Option<Committed> {
        if let Some(spooled) = self.raw.store().spool.entries(index) {
            return spooled.first().map(Committed::from);
        }
        let entry = self.raw.store().get(index)?;
        let data = if entry.get_entry_type() == EntryType::EntryNormal { entry.data.clone() } else { Bytes::new() };
        Some(Committed { index, term: Term(entry.term), data })
    }

    /// Fills in fields that raft-rs leaves unused, just before a message is sent. A vote gets the voter's estimate of log time.
    ///
    /// A heartbeat gets the last index that no member needs, so that followers need not keep those entries in case they become leader.
    /// Safety does not depend on this: a member that needs a compacted entry gets a snapshot.
    pub fn annotate(&self, message: &mut Message) {
        self.damage.attach(message);
        self.transfers.attach(message);
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => message.index = self.unneeded_by_members().map_or(0, |index| index.0),
            MessageType::MsgRequestVoteResponse => self.voter_times.attach(message),
            MessageType::MsgTimeoutNow => message.reject = self.relay.is_on(),
            _ => {}
        }
    }
}
