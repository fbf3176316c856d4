//! Log progress: a replica's Raft log, the state machine that results from it, and how far the one has been applied to the other.
//!
//! Invariant: once an entry cannot be decoded the replica has failed, and applies no further entry.

use std::sync::Arc;

use super::apply::backlog::Backlog;
use super::apply::quarantine::Quarantine;
use super::apply::replay::Replay;
use super::divergence::Divergence;
use super::health::ReplicaHealth;
use super::timing::ShardClock;
use super::{Part, ReplicaCounts, Turn};
use crate::consensus::{Group, HardState, SnapshotPoint};
use crate::keyspace::{Entry, Keyspace, Panic, unpack};
use crate::net::Moment;
use crate::node::machine::{EntryOutcome, Machine, MachineError, summarize};
use crate::node::pubsub::LogProgress;
use crate::planted::{self, Bug};
use crate::protocol::internal::pubsub::FeedPosition;
use crate::protocol::reports::poison::{EntrySummary, PoisonRecord, PoisonStage};
use crate::topology::{Catalog, Level, LogIndex, LogTime, ReplicaId, ShardId, Term};

const UNREADABLE: &str = "its replica has no readable data";

/// A Raft group with its state machine. All other parts of a replica read it.
pub struct AppliedLog {
    shard: ShardId,
    id: ReplicaId,
    group: Group,
    machine: Machine,
    state_index: LogIndex,
    backlog: Backlog,
    level: Level,
    clock: ShardClock,
    divergence: Divergence,
    /// When its store was found to be damaged.
    damaged: Option<Moment>,
    quarantine: Quarantine,
    /// The panic of the part that was just applied, and later the state that it has left behind.
    panic: Option<Panic>,
    discarded: Option<Machine>,
    /// Whether the state was freed to make room for a snapshot.
    is_released: bool,
    failure: Option<String>,
    /// The Raft hard state last written to the log.
    written: Option<HardState>,
    /// A newer hard state, to be written with the next entries.
    unwritten: Option<HardState>,
    needs_reset: bool,
}

impl AppliedLog {
    pub(super) fn new(shard: ShardId, id: ReplicaId, group: Group, machine: Machine) -> Self {
        let mut log = Self {
            shard,
            id,
            state_index: group.applied().index,
            group,
            machine,
            backlog: Backlog::default(),
            level: Level::OLDEST,
            clock: ShardClock::default(),
            divergence: Divergence::default(),
            damaged: None,
            quarantine: Quarantine::default(),
            panic: None,
            discarded: None,
            is_released: false,
            failure: None,
            written: None,
            unwritten: None,
            needs_reset: false,
        };
        if log.health().has_lost_state() {
            log.group.stand_back(true);
            log.group.decline(true);
        }
        log
    }

    pub(in crate::node) const fn shard(&self) -> ShardId {
        self.shard
    }

    pub(in crate::node) const fn id(&self) -> ReplicaId {
        self.id
    }

    pub(in crate::node) const fn group(&self) -> &Group {
        &self.group
    }

    pub(in crate::node) const fn group_mut(&mut self) -> &mut Group {
        &mut self.group
    }

    pub(in crate::node) const fn machine(&self) -> &Machine {
        &self.machine
    }

    #[cfg(test)]
    pub(in crate::node) const fn machine_mut(&mut self) -> &mut Machine {
        &mut self.machine
    }

    #[cfg(test)]
    pub(super) const fn divergence_mut(&mut self) -> &mut Divergence {
        &mut self.divergence
    }

    pub(in crate::node) const fn keyspace(&self) -> Option<&Keyspace> {
        self.machine.keyspace()
    }

    /// Mutable access to the keyspace, only for its non-replicated parts. `None` while a write is on a fork that will replace it (C10).
    #[inline]
    pub(in crate::node) fn keyspace_mut(&mut self) -> Option<&mut Keyspace> {
        let is_open = !self.backlog.is_on_fork() || planted::is(Bug::ChangedBesideFork);
        if let Machine::Data(keyspace) = &mut self.machine { is_open.then_some(keyspace) } else { None }
    }

    /// Has the changes of keys recorded from now on, for checked reads.
    #[inline]
    pub(super) fn record_changes(&mut self) {
        if let Machine::Data(keyspace) = &mut self.machine {
            crate::keyspace::record_changes(keyspace, self.state_index);
        }
    }

    /// Like [`Self::keyspace_mut`], only for its search indexes. They stay when a fork's state is adopted.
    pub(super) fn indexed_keyspace(&mut self) -> Option<&mut Keyspace> {
        if let Machine::Data(keyspace) = &mut self.machine { Some(keyspace) } else { None }
    }

    /// The keyspace, if this replica acts as leader.
    pub(in crate::node) fn led_keyspace(&self) -> Option<&Keyspace> {
        self.keyspace().filter(|_| self.is_leading())
    }

    /// The keyspace, if it is safe to read.
    pub(in crate::node) fn trusted_state(&self) -> Result<&Keyspace, &'static str> {
        self.keyspace().filter(|_| self.health().is_readable()).ok_or(UNREADABLE)
    }

    /// The keyspace, if it is safe to copy.
    pub(in crate::node) fn intact_state(&self) -> Result<&Keyspace, &'static str> {
        self.keyspace().filter(|_| self.health().may_be_copied()).ok_or(UNREADABLE)
    }

    pub(super) fn catalog(&self) -> Option<&Arc<Catalog>> {
        if let Machine::Catalog(catalog) = &self.machine { Some(catalog) } else { None }
    }

    /// Committed entries that have not been applied yet.
    pub const fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    pub(in crate::node) const fn backlog_mut(&mut self) -> &mut Backlog {
        &mut self.backlog
    }

    /// Declares that the state is not at the group's start, but before the entries of `replay`, which lead there.
    pub(in crate::node) fn begin_replay(&mut self, replay: Replay) {
        assert!(self.machine.is_readable(), "a replica without state loads its whole log");
        self.state_index = LogIndex(replay.next_index() - 1);
        self.backlog.begin_replay(replay);
        self.continue_replay();
    }

    /// Must follow each run of the apply loop.
    #[inline]
    pub(super) fn continue_replay(&mut self) {
        if let Err(error) = self.backlog.continue_replay() {
            self.fail(format!("the log cannot be replayed: {error}; restart the node"));
        }
    }

    /// The highest fully applied index.
    pub(super) fn applied(&self) -> LogIndex {
        self.backlog.first().map_or(self.group.applied().index, |(index, _)| LogIndex(index.0 - 1))
    }

    /// The state machine's index. It trails the group's applied index while entries are being applied.
    pub(in crate::node) const fn state_index(&self) -> LogIndex {
        self.state_index
    }

    /// The log position of the current state. `None` in the middle of a pack, or while a membership change is in the backlog.
    pub(in crate::node) fn state_point(&self) -> Option<SnapshotPoint> {
        if self.backlog.is_empty() {
            return Some(self.group.applied().clone());
        }
        let index = self.applied();
        // A replica that stops at its first entry after a restart has applied none.
        let stopped_term = || self.group.term_at(index).filter(|_| self.quarantine.is_stopped());
        let term = self.backlog.applied_term().or_else(stopped_term)?;
        let is_known = !self.backlog.is_within_entry() && self.group.members_changed_at() <= index;
        is_known.then(|| SnapshotPoint { index, term, members: self.group.members().clone() })
    }

    /// The cluster's feature level, as adopted by this node.
    pub const fn level(&self) -> Level {
        self.level
    }

    pub(in crate::node) fn adopt_level(&mut self, level: Level) {
        self.level = level;
        // A replica that starts without its state must not pass for intact until the first periodic check.
        self.announce_damage();
    }

    /// The feature level at which an entry proposed now will be applied. The state's may be higher than that of the node's catalog.
    pub(in crate::node) fn entry_level(&self) -> Level {
        self.level.max(self.machine.level())
    }

    /// Whether the state is below the oldest feature level that is served. A leader's first entry raises it.
    #[inline]
    pub(in crate::node) fn is_unraised(&self) -> bool {
        self.machine.level() < Level::OLDEST
    }

    /// Whether this replica acts as leader: it was elected, and has applied the entries of earlier terms.
    pub(in crate::node) const fn is_leading(&self) -> bool {
        self.clock.leader().is_some()
    }

    /// Whether it acts as leader and is not transferring its leadership.
    pub(super) fn accepts_proposals(&self) -> bool {
        self.is_leading() && self.group.leads()
    }

    /// Starts or stops acting as leader. Returns whether it did either.
    pub(super) fn follow_leadership(&mut self, turn: &Turn<'_>) -> bool {
        self.clock.follow_election(&mut self.group, &self.machine, turn.now);
        let leads = self.group.leads_surely()
            && !self.health().must_not_lead()
            && self.backlog.first().is_none_or(|(_, term)| term == self.group.term());
        if leads == self.is_leading() {
            return false;
        }
        if self.group.leads_by_transfer() {
            self.clock.note_recent(&self.machine, turn.now);
        }
        self.clock.set_leading(leads, &self.machine, turn);
        true
    }

    pub(super) const fn clock(&self) -> &ShardClock {
        &self.clock
    }

    /// The current log time: a leader's next timestamp, or a follower's estimate.
    #[inline]
    pub(in crate::node) fn clock_at(&self, now: Moment, wall: LogTime) -> LogTime {
        self.clock.at(&self.machine, now, wall)
    }

    /// See [`ShardClock::advance`].
    pub(super) fn advance_clock(&mut self, is_starting: bool, turn: &Turn<'_>) {
        self.clock.advance(&self.machine, is_starting, turn);
    }

    /// Whether there is expired data that has not been removed.
    pub(in crate::node) fn has_expired(&self) -> bool {
        self.keyspace().is_some_and(|keyspace| keyspace.next_expiry().is_some_and(|at| at <= keyspace.log_time()))
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(in crate::node) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Stops the replica permanently. The node's other replicas keep running.
    pub(in crate::node) fn fail(&mut self, reason: String) {
        tracing::error!(shard = %self.shard, replica = %self.id, "replica stopped: {reason}");
        self.failure = Some(reason);
    }

    #[inline]
    pub const fn health(&self) -> ReplicaHealth {
        ReplicaHealth {
            has_state: self.machine.is_readable(),
            had_state: self.state_index.0 > 0,
            has_diverged: self.divergence.is_found(),
            damaged_since: self.damaged,
            is_released: self.is_released,
            is_stopped: self.quarantine.is_stopped(),
            has_failed: self.has_failed(),
            is_sealed: self.quarantine.is_sealed(),
            is_leading: self.is_leading(),
        }
    }

    pub const fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }

    pub(super) const fn quarantine_mut(&mut self) -> &mut Quarantine {
        &mut self.quarantine
    }

    /// Continues with the record that an earlier process has stored.
    pub(in crate::node) fn restore_quarantine(&mut self, record: PoisonRecord) {
        self.quarantine = Quarantine::restored(record);
        if self.quarantine.is_sealed() {
            self.seal();
        }
    }

    /// From now on the replica exchanges no Raft messages, and applies nothing.
    pub(super) fn seal(&mut self) {
        tracing::warn!(shard = %self.shard, replica = %self.id, "the replica is sealed, and waits to be replaced");
        self.quarantine.seal();
        self.group.step_down();
        self.failure.get_or_insert_with(|| "it is sealed".to_owned());
    }

    /// Describes a part of the first entry of the backlog.
    pub(super) fn summarize_part(&self, part: u32) -> Option<EntrySummary> {
        summarize(self.shard, unpack(&self.backlog.first_entry()?.data).nth(part as usize)?.ok()?)
    }

    #[inline]
    pub(super) const fn take_panic(&mut self) -> Option<Panic> {
        self.panic.take()
    }

    /// Gives up the state after a panic.
    pub(super) fn discard_state(&mut self) {
        self.discarded = Some(std::mem::replace(&mut self.machine, Machine::Empty));
    }

    pub(super) const fn release_state(&mut self) -> Machine {
        self.is_released = true;
        std::mem::replace(&mut self.machine, Machine::Empty)
    }

    pub(super) const fn take_discarded(&mut self) -> Option<Machine> {
        self.discarded.take()
    }

    pub(super) const fn note_damage(&mut self, now: Moment) {
        self.damaged = Some(now);
    }

    /// Only for a planted bug: the position before the backlog, even within a pack.
    pub(super) fn point_before_backlog(&self) -> SnapshotPoint {
        let term = self.group.term_at(self.applied()).unwrap_or_default();
        SnapshotPoint { index: self.applied(), term, members: self.group.members().clone() }
    }

    fn announce_damage(&mut self) {
        self.group.announce_damage(self.health().is_no_copy());
    }

    /// Called periodically. A diverged follower requests a snapshot, and a leader returns the checksum entry that is due, if any.
    pub(super) fn check_divergence(&mut self, turn: &Turn<'_>) -> Option<Entry<'static>> {
        self.announce_damage();
        if self.is_leading() {
            let (index, sum) = self.divergence.sum_to_log(&self.machine, self.group.term(), turn.now)?;
            return Some(Entry::ScriptSum { time: self.clock_at(turn.now, turn.wall), index, sum });
        }
        let is_arriving =
            self.is_released && self.group.is_receiving() && !self.group.has_requested(LogIndex(u64::MAX));
        if self.health().needs_snapshot() && !is_arriving || self.quarantine.stage() == PoisonStage::Failed {
            self.group.request_snapshot();
        }
        None
    }

    /// Prepares for applying a run of entries.
    pub(super) fn begin_applying(&mut self, turn: &mut Turn<'_>) {
        let recording = self.progress().and_then(|progress| turn.answers.resume_feed(progress));
        if let Some((recording, keyspace)) = recording.zip(self.keyspace_mut()) {
            keyspace.set_recording(recording);
        }
    }

    /// Applies one entry, and writes its reply to the turn's buffer.
    #[inline]
    pub(super) fn apply(
        &mut self,
        data: &[u8],
        part: &Part<'_>,
        counts: &mut ReplicaCounts,
        turn: &mut Turn<'_>,
    ) -> EntryOutcome {
        if let Machine::Data(keyspace) = &mut self.machine {
            crate::keyspace::begin_entry(keyspace, part.index);
        }
        match self.machine.apply_unless_slow(data, self.backlog.steps(), turn.scratch) {
            Ok(EntryOutcome::Nothing) => self.compare_sums(data, part, counts, turn.now),
            Ok(EntryOutcome::Moved) => {
                self.follow_time_jump(part.term, turn);
                return EntryOutcome::Moved;
            }
            Ok(outcome) => return outcome,
            Err(MachineError::Panic(_)) if planted::is(Bug::PanicIgnored) => {}
            Err(MachineError::Panic(panic)) => {
                self.panic = Some(panic);
                return EntryOutcome::Panicked;
            }
            Err(error) => self.fail(format!("index {}: {error}", part.index)),
        }
        EntryOutcome::Nothing
    }

    /// Called after a migration step of `term`, which may have made log time jump.
    pub(super) fn follow_time_jump(&mut self, term: Term, turn: &Turn<'_>) {
        self.clock.follow_jump(&mut self.machine, term, turn);
    }

    fn compare_sums(&mut self, data: &[u8], part: &Part<'_>, counts: &mut ReplicaCounts, now: Moment) {
        if let Some(index) = self.divergence.compare(data, (part.index, part.term), &self.machine, now) {
            tracing::error!(
                shard = %self.shard, replica = %self.id, %index,
                "scripts ran differently here than on the leader: restoring this replica from the leader's snapshot; check this machine's memory"
            );
            counts.divergences += 1;
        }
    }

    /// Publishes an entry's notifications. Call it after sending the entry's replies, which an invalidation must not overtake.
    #[inline]
    pub(super) fn publish(&mut self, part: &Part<'_>, turn: &mut Turn<'_>) {
        let (shard, position) = (self.shard, FeedPosition { index: part.index.0, part: part.number });
        if let Some(keyspace) = self.keyspace_mut() {
            keyspace.take_notices(|batch| turn.answers.tell(shard, position, batch, turn.now));
        }
    }

    /// Called when an entry has been applied and answered.
    #[inline]
    pub(super) fn finish_entry(&mut self, index: LogIndex) {
        self.state_index = index;
        self.charge_script_steps();
    }

    /// Reports a run of applied entries to the pub/sub hub and to the clock.
    pub(super) fn end_applying(&mut self, is_starting: bool, turn: &mut Turn<'_>) {
        if let Some((progress, keyspace)) = self.progress().zip(self.keyspace()) {
            turn.answers.advance_feed(progress, keyspace.recording());
        }
        self.clock.observe(&self.machine, self.group.applied().term, is_starting, turn);
    }

    pub(super) fn settle_clock(&mut self, turn: &Turn<'_>) -> bool {
        self.clock.settle(&self.machine, turn)
    }

    /// The progress that the pub/sub hub follows. `None` if the replica has no keyspace or has stopped.
    pub fn progress(&self) -> Option<LogProgress> {
        let keyspace = self.keyspace().filter(|_| !self.has_failed())?;
        let applied = if self.backlog.is_empty() { self.state_index } else { self.applied() };
        let is_unused = keyspace.log_time() == LogTime(0) || !keyspace.has_had_slots();
        Some(LogProgress { shard: self.shard, applied, is_unused, is_drained: keyspace.is_drained() })
    }

    /// Charges the script steps since the last call to the node's budget.
    #[inline]
    pub(super) fn charge_script_steps(&self) {
        self.backlog.charge(self.keyspace().map_or(0, |keyspace| keyspace.script_counts().steps));
    }

    /// Takes the flag for a script that read no key. It is also called before a request, to clear the flag.
    #[inline]
    pub(super) fn take_read_nothing(&self) -> bool {
        self.keyspace().is_some_and(Keyspace::take_read_nothing)
    }

    /// Replaces the state with the snapshot at `index`, and returns the old one. Without a snapshot the replica fails.
    pub(super) fn install(&mut self, index: LogIndex, snapshot: Option<Machine>) -> Option<Machine> {
        match snapshot {
            Some(_) => self.state_index = index,
            None => self.fail(format!("a snapshot at index {index} was accepted without its data")),
        }
        self.is_released = false;
        self.backlog.clear();
        (self.divergence, self.damaged) = (Divergence::default(), None);
        snapshot.map(|machine| std::mem::replace(&mut self.machine, machine))
    }

    /// Notes that the log on disk has no entries that continue the state, and must be reset to the state's index.
    pub(in crate::node) const fn require_reset(&mut self) {
        self.needs_reset = true;
    }

    pub(in crate::node) const fn needs_reset(&self) -> bool {
        self.needs_reset
    }

    /// The hard state that was waiting for the next entries, if any. The caller must write it.
    pub(in crate::node) fn take_unwritten_hard_state(&mut self) -> Option<HardState> {
        let has_entries = true;
        self.hard_state_to_write(None, has_entries)
    }

    /// The hard state to write now, if any. A higher commit index alone is not worth a sync, so it is written with the next entries.
    pub(in crate::node) fn hard_state_to_write(
        &mut self,
        new: Option<HardState>,
        has_entries: bool,
    ) -> Option<HardState> {
        let state = new.or(self.unwritten)?;
        let vote = |state: HardState| (state.term, state.vote);
        let mut has_voted = self.written.map(vote) != Some(vote(state));
        if planted::is(Bug::VoteNotSynced) {
            has_voted = false;
        }
        if !has_entries && !has_voted {
            self.unwritten = Some(state);
            return None;
        }
        (self.written, self.unwritten) = (Some(state), None);
        Some(state)
    }
}
