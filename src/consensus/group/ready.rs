//! What a group wants done, in the order in which the library has it ready, and what becomes of that: written, applied, forgotten.

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, MessageType};

use super::super::change::{parsed, revision};
use super::super::log_window::LogEntry;
use super::super::{HardState, Message, SnapshotPoint};
use super::{Group, ReadAnswer};
use crate::topology::{LogIndex, ReplicaId, Revision, Term};

/// What is kept of entries that every member has: a little, for whoever still asks by mistake.
const SPARE_WINDOW_BYTES: usize = 256 * 1024;
/// So many times more is kept for who is reading the log: the longest value must fit.
const READ_WINDOWS: usize = 4;
/// A block of the spool ends when it has more data than this, or than a quarter of the window.
const BLOCK_BYTES: usize = 1 << 20;

/// One committed entry.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its position.
    pub index: LogIndex,
    /// The term it was proposed in.
    pub term: Term,
    /// What it says; empty for a new leader's first entry and for changes of members, which the group applied itself.
    pub data: Bytes,
}

impl From<&LogEntry> for Committed {
    fn from(entry: &LogEntry) -> Self {
        let data = if entry.kind == EntryType::EntryNormal as u8 { entry.data.clone() } else { Bytes::new() };
        Self { index: entry.index, term: entry.term, data }
    }
}

/// What is on its way to the disk, and the messages that wait for it.
#[derive(Debug, Default)]
pub struct PendingMessages {
    /// Counts up by one with each part.
    pub number: u64,
    /// Messages that acknowledge or vote.
    pub messages: Vec<Message>,
}

/// What a group wants done. Reused: [`Group::collect`] appends to the lists.
#[derive(Debug, Default)]
pub struct GroupActions {
    /// Messages that may be sent at once.
    pub messages: Vec<Message>,
    /// Entries to write; the first may replace an old tail.
    pub entries: Vec<LogEntry>,
    /// The hard state to write, if it changed.
    pub hard_state: Option<HardState>,
    /// A snapshot was accepted: the state becomes the received one, the log starts after it.
    pub snapshot: Option<SnapshotPoint>,
    /// What must be persisted before its messages are sent.
    pub held: Vec<PendingMessages>,
    /// Entries to apply, in order.
    pub committed: Vec<Committed>,
    /// Reads to answer.
    pub reads: Vec<ReadAnswer>,
    /// Whether leader or role may have changed.
    pub leadership_changed: bool,
}

/// Whether an append's entries do not follow the position that it names.
///
/// The library adds entries to an empty append that still waits, even if the leader has gone back in the follower's log since: after a
/// broken link, or a rejection. A follower would acknowledge entries that it does not have, or panic. So such a message counts as lost.
pub(super) fn is_misnumbered(message: &Message) -> bool {
    let follows = |first: &Entry| first.index.checked_sub(1) == Some(message.index);
    message.get_msg_type() == MessageType::MsgAppend && !message.entries.first().is_none_or(follows)
}

impl Group {
    /// Moves what is new into `group_actions`. `false`: nothing was.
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
        // Where the log was cut, or a snapshot took its place, what comes after its new end is as good as what came after the old one.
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

    fn apply(&mut self, committed: Vec<Entry>, group_actions: &mut GroupActions) {
        let Some(last) = committed.last().map(|e| (e.index, e.term)) else { return };
        for entry in committed {
            let data = match entry.get_entry_type() {
                EntryType::EntryNormal => entry.data,
                EntryType::EntryConfChange => {
                    let applied = self.raw.apply_conf_change(&parsed::<ConfChange>(&entry.data));
                    self.set_members(entry.index, applied, Revision(0));
                    Bytes::new()
                }
                EntryType::EntryConfChangeV2 => {
                    let change = parsed::<ConfChangeV2>(&entry.data);
                    let applied = self.raw.apply_conf_change(&change);
                    self.set_members(entry.index, applied, revision(&change.context));
                    Bytes::new()
                }
            };
            group_actions.committed.push(Committed { index: LogIndex(entry.index), term: Term(entry.term), data });
        }
        self.raw.mut_store().set_applied(LogIndex(last.0), Term(last.1));
        self.raw.advance_apply_to(last.0);
    }

    /// Everything up to the part with this number is on disk.
    pub fn persisted(&mut self, number: u64) {
        while self.unpersisted.front().is_some_and(|n| *n <= number) {
            self.unpersisted.pop_front();
        }
        self.terms.persisted(number);
        // What others have made durable is applied before it is durable here, the own removal too. The library looks for a leader's
        // own progress, which there is none of then, and who is no member cannot lead.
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

    /// A snapshot that is not ahead of what is applied must not reach the library with its state unknown.
    pub(super) fn accepts(&self, message: &Message) -> bool {
        let index = LogIndex(message.get_snapshot().get_metadata().index);
        // One that was asked for replaces the whole log, so it must have all that was acknowledged.
        if self.raw.raft.pending_request_snapshot == raft::INVALID_INDEX {
            index > self.committed()
        } else {
            self.has_requested(index)
        }
    }

    /// Asks the leader for a snapshot, and takes no entries until that has come. To be called again until then.
    pub fn request_snapshot(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.raft_log.last_term() == raft.term {
            // Refused while no leader is known, or it is asked for already.
            let _ = self.raw.request_snapshot();
        } else {
            // A new leader may need this replica to commit as far as was asked for.
            raft.pending_request_snapshot = raft::INVALID_INDEX;
        }
    }

    /// Whether a snapshot up to `index` is what was asked for.
    pub fn has_requested(&self, index: LogIndex) -> bool {
        (1..=index.0).contains(&self.raw.raft.pending_request_snapshot)
    }

    /// Removes applied entries from memory so that at most `bytes_max` of them stay; those that are still needed go to the spool. It
    /// also forgets nearly all that no member needs.
    pub fn compact(&mut self, bytes_max: usize) {
        let bytes = self.raw.store().bytes();
        let cut = if bytes > bytes_max {
            let read = self.read_after.filter(|_| bytes <= bytes_max.saturating_mul(READ_WINDOWS));
            self.raw.store().cut_for(bytes_max / 2, read.unwrap_or(LogIndex(u64::MAX)))
        } else if bytes > SPARE_WINDOW_BYTES {
            let unneeded = self.unneeded_by_members().unwrap_or(self.told_unneeded);
            self.raw.store().cut_for(SPARE_WINDOW_BYTES, unneeded.min(self.kept_after.unwrap_or(unneeded)))
        } else {
            return;
        };
        if cut > self.raw.store().window_start() {
            let is_spooled = bytes > bytes_max && self.spool_usage().limit_bytes > 0;
            let unneeded = if is_spooled { self.unneeded_in_spool() } else { cut };
            self.raw.mut_store().compact(cut, unneeded, BLOCK_BYTES.min(bytes_max / 4));
        }
    }

    /// Entries after `kept` are forgotten only when there are too many, though every member has them. Of those after `read`, which are
    /// being read now, there may be more, and the rest goes to the spool.
    pub const fn keep_after(&mut self, kept: Option<LogIndex>, read: Option<LogIndex>) {
        (self.kept_after, self.read_after) = (kept, read);
    }

    /// The term of an entry, if all that follow it are in memory or in the spool.
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        raft::Storage::term(self.raw.store(), index.0).ok().map(Term)
    }

    /// An applied entry as it was handed out, as long as it is in memory.
    pub fn committed_entry(&self, index: LogIndex) -> Option<Committed> {
        if let Some(spooled) = self.raw.store().spool.entries(index) {
            return spooled.first().map(Committed::from);
        }
        let entry = self.raw.store().get(index).filter(|_| index <= self.applied().index)?;
        let data = if entry.get_entry_type() == EntryType::EntryNormal { entry.data.clone() } else { Bytes::new() };
        Some(Committed { index, term: Term(entry.term), data })
    }

    /// Lets a heartbeat say up to where no member needs the log, so that followers need not keep that for the day on which they lead. The
    /// library leaves a heartbeat's `index` unused. Safety does not depend on it: who needs a forgotten entry gets a snapshot.
    pub fn tell_matched(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            message.index = self.unneeded_by_members().map_or(0, |index| index.0);
        }
    }
}
