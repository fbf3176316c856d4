//! One replica: a Raft group, its state machine, and the requests that wait for them.
//!
//! Invariants:
//! - Every ticket is answered exactly once, by the replica or by the code that removes the replica.
//! - A write succeeds only when it is applied at its own (index, term). If another entry is committed at its index, it definitely did not
//!   happen. If its outcome cannot be observed, it is refused as `Unknown`, never guessed.
//! - A read from a client that also writes is answered at its own position in the log: after that client's earlier writes and before
//!   its later ones (docs/internals/consistency.md: in order, R1; reads follow writes, R2).
//! - When a write is refused, so is every later write of the same client in the log (in order, R1), because overwriting an index
//!   truncates everything after it.

mod backlog;
mod backpressure;
mod backups;
mod catch_up;
mod counts;
mod divergence;
mod evicting;
mod leader_time;
mod migration;
mod notices;
mod proposals;
mod reading;
mod restart;
mod scripts;
mod sweeping;
mod timing;
mod txn;
pub mod waking;
mod writing;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::answers::{Answers, Ticket};
use super::audit;
use super::blocked::Blocked;
use super::engine::memory::Memory;
use super::engine::pulse::Pulse;
use super::engine::{HandOvers, ShardRoom, TICK};
use super::machine::{EntryOutcome, Machine, Marked};
use super::migration::{Waits, failpoints};
use super::reads::lease::Lease;
use super::reads::{Reads, WaitingRead};
use super::txn::TwoPhaseCommit;
use crate::consensus::{Committed, Group, ProposeError, SnapshotPoint};
use crate::keyspace::{Entry, EntryError, unpack};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::frame::{RefusalReason, ReplicaStatus, RequestHead, Role};
use crate::protocol::internal::request_kind::RequestKind;
use crate::protocol::reports::verification::{MarkId, MarkPlace, Verdict};
use crate::protocol::resp::request::Span;
use crate::topology::{Catalog, CatalogCommand, Level, LogIndex, LogTime, ReplicaId, ShardId, Term};
use backpressure::Throttle;
use leader_time::{HeardTime, LeaderTime};
use proposals::{EntryWaiter, Proposals};

pub use counts::ReplicaCounts;
pub use evicting::{Debt, MemoryShare};
pub use migration::{MoveEnvelope, Moving};
pub use reading::{MAX_STALENESS, ReadOptions};
pub use restart::SinceSnapshot;
pub use sweeping::REMOVALS_MAX;

/// The most writes that may await commit in one shard. More are refused as `Busy`.
const WRITES_WAITING_MAX: usize = 200_000;

/// The context that a replica borrows for one turn of the event loop.
pub struct Turn<'a> {
    /// The monotonic clock.
    pub now: Moment,
    /// The wall clock.
    pub wall: LogTime,
    /// The sink for replies and refusals.
    pub answers: &'a mut dyn Answers,
    /// A reusable buffer for replies.
    pub scratch: &'a mut Vec<u8>,
    /// A reusable buffer for parsed request arguments.
    pub spans: &'a mut Vec<Span>,
    /// Random bits for the next entry.
    pub seed: u64,
}

struct WaitingWrite {
    index: LogIndex,
    term: Term,
    /// Its position in the pack (the batched log entry).
    part: u32,
    /// When it was proposed.
    since: Moment,
    waiting: EntryWaiter,
}

/// What an applied entry implies for a pending write.
enum Fate {
    /// The entry is this write.
    Applied,
    /// The write cannot take effect any more.
    Dropped,
    /// The write is still undecided.
    Open,
}

impl WaitingWrite {
    /// A write can no longer commit once another entry is applied at its index, or an entry of a later term at an earlier index. If a pack
    /// cannot be decoded, all its remaining writes share that outcome.
    fn fate_after(&self, applied: &Part<'_>) -> Fate {
        if (self.index, self.term) == (applied.index, applied.term) {
            return if self.part == applied.number || applied.data.is_err() { Fate::Applied } else { Fate::Open };
        }
        if self.index <= applied.index || self.term < applied.term { Fate::Dropped } else { Fate::Open }
    }
}

/// One entry of a pack, which is a Raft log entry that batches several.
struct Part<'a> {
    index: LogIndex,
    term: Term,
    number: u32,
    data: Result<&'a [u8], EntryError>,
}

impl<'a> Part<'a> {
    fn all_of(entry: &'a Committed) -> impl Iterator<Item = Self> {
        let (index, term) = (entry.index, entry.term);
        unpack(&entry.data).zip(0..).map(move |(data, number)| Self { index, term, number, data })
    }
}

/// A replica on this node.
pub struct Replica {
    /// The shard that it replicates.
    pub shard: ShardId,
    /// Its ID in the Raft group.
    pub id: ReplicaId,
    /// The Raft state.
    pub group: Group,
    /// The state machine.
    pub machine: Machine,
    /// Why the replica stopped permanently, if it did.
    pub failed: Option<String>,
    /// A received snapshot and its index, kept until the Raft group has processed its snapshot message.
    pub staged: Option<(LogIndex, Machine)>,
    /// The state machine's index. It trails the group's applied index while entries are being applied.
    pub state_index: LogIndex,
    /// Whether a snapshot is being received from another node.
    pub receiving: bool,
    /// What was applied since the last snapshot on disk.
    pub since_snapshot: SinceSnapshot,
    /// The size of the last snapshot on disk.
    pub snapshot_bytes: u64,
    /// Committed entries that have not been applied yet.
    pub backlog: backlog::Backlog,
    /// Log retention for backups.
    pub backups: backups::Backups,
    divergence: divergence::Divergence,
    /// Counters since startup.
    pub counts: ReplicaCounts,
    /// The node's memory.
    pub memory: Memory,
    /// The write latency that the node's clients see.
    pub waits: Waits,
    /// Which writes the shard's disks have space for.
    pub room: ShardRoom,
    /// Its share of the node's memory.
    pub share: MemoryShare,
    /// The number of comparisons with the other replicas since startup, and the last one's result.
    pub verifications: (u64, Option<Verdict>),
    /// Snapshots taken at marks, which the engine has not collected yet.
    pub marked: Vec<Marked>,
    /// Whether the log has no entries that continue this state, and must be reset to the state's index.
    pub log_starts_afresh: bool,
    /// Whether the replica is in the engine's run queue.
    pub dirty: bool,
    /// The Raft hard state last written to the log.
    pub written: Option<crate::consensus::HardState>,
    /// A newer hard state, to be written with the next entries.
    pub unwritten: Option<crate::consensus::HardState>,
    proposals: Proposals,
    /// Holds the proposals back while a follower catches up.
    pub throttle: Throttle,
    writes: VecDeque<WaitingWrite>,
    /// Writes whose entries were truncated from this replica's log. Another replica may still have and commit them.
    displaced: Vec<WaitingWrite>,
    reads: Reads,
    /// Reads that follow writes, each with the number of not yet proposed log entries before it.
    reads_after_proposals: Vec<(usize, WaitingRead)>,
    pub(super) leading: Option<LeaderTime>,
    /// The estimate of log time from the entries applied.
    heard: HeardTime,
    /// The send time of the latest ReadIndex request whose index is applied. The state is at least that fresh.
    fresh: Option<Moment>,
    fresh_when_applied: VecDeque<(LogIndex, Moment)>,
    /// Clients with a read that waits for a tick entry. Their later reads wait behind it, to keep reads monotonic (in order, R1).
    deferred: BTreeSet<reading::Line>,
    /// The node's read options.
    pub reading: ReadOptions,
    /// The cluster's feature level, as adopted by this node.
    pub level: Level,
    pub(super) lease: Lease,
    /// Since when no leader has been known.
    leaderless: Option<Moment>,
    sweeping: sweeping::Sweeping,
    /// Cross-shard transactions.
    pub txn: Box<TwoPhaseCommit>,
    /// The requests of blocked clients that this replica holds as leader.
    pub(super) blocked: Blocked,
    /// Slot migrations from and to this shard.
    pub moving: migration::Moving,
    /// The write rate, and which followers are caught up.
    pub pulse: Pulse,
    /// Leadership transfers started by this replica, by reason.
    pub handed_over: HandOvers,
}

impl Replica {
    /// Creates a replica. `machine` must be at the group's applied index.
    pub fn new(shard: ShardId, id: ReplicaId, group: Group, machine: Machine, snapshot_bytes: u64) -> Self {
        Self {
            shard,
            id,
            state_index: group.applied().index,
            lease: Lease::new(TICK * group.lease_ticks() as u32),
            group,
            machine,
            failed: None,
            staged: None,
            receiving: false,
            since_snapshot: SinceSnapshot::default(),
            snapshot_bytes,
            backlog: backlog::Backlog::default(),
            backups: backups::Backups::default(),
            divergence: divergence::Divergence::default(),
            counts: ReplicaCounts::default(),
            memory: Memory::default(),
            waits: Waits::default(),
            room: ShardRoom::default(),
            share: MemoryShare::default(),
            verifications: (0, None),
            marked: Vec::new(),
            log_starts_afresh: false,
            dirty: true,
            written: None,
            unwritten: None,
            proposals: Proposals::default(),
            throttle: Throttle::default(),
            writes: VecDeque::new(),
            displaced: Vec::new(),
            reads: Reads::default(),
            reads_after_proposals: Vec::new(),
            leading: None,
            heard: HeardTime::default(),
            fresh: None,
            fresh_when_applied: VecDeque::new(),
            deferred: BTreeSet::new(),
            reading: ReadOptions::default(),
            level: Level::FIRST,
            leaderless: None,
            sweeping: sweeping::Sweeping::default(),
            txn: Box::default(),
            blocked: Blocked::default(),
            moving: migration::Moving::default(),
            pulse: Pulse::default(),
            handed_over: HandOvers::default(),
        }
    }

    /// The highest fully applied index.
    pub fn applied(&self) -> LogIndex {
        self.backlog.first().map_or(self.group.applied().index, |(index, _)| LogIndex(index.0 - 1))
    }

    /// The feature level at which an entry proposed now will be applied. The state's may be higher than that of the node's catalog.
    pub(super) fn entry_level(&self) -> Level {
        self.level.max(self.machine.level())
    }

    /// Whether the limit on pending writes is reached.
    pub(super) fn is_full(&self) -> bool {
        self.writes.len() + self.proposals.waiting() >= WRITES_WAITING_MAX
    }

    /// The numbers of pending writes and reads.
    pub fn waiting(&self) -> (usize, usize) {
        (
            self.writes.len() + self.displaced.len() + self.proposals.waiting(),
            self.reads.len() + self.reads_after_proposals.len(),
        )
    }

    /// Handles a request from a proxy or a client.
    pub fn request(&mut self, head: &RequestHead, body: &[u8], ticket: Ticket, turn: &mut Turn<'_>) {
        if self.failed.is_some() || !self.machine.is_readable() || !self.is_trusted() {
            return self.refuse(ticket, RefusalReason::Loading, turn);
        }
        if head.remaining_ms == 0 {
            return self.refuse(ticket, RefusalReason::DeadlinePassed, turn);
        }
        let deadline = turn.now + Duration::from_millis(u64::from(head.remaining_ms));
        if !self.txn.guards() || self.passes_locks(head, body, (ticket, deadline), turn) {
            self.take(head, body, ticket, deadline, turn);
        }
    }

    #[inline]
    fn take(&mut self, head: &RequestHead, body: &[u8], ticket: Ticket, deadline: Moment, turn: &mut Turn<'_>) {
        match &head.kind {
            RequestKind::CrossShard(kind) => self.coordinate(head, *kind, body, (ticket, deadline), turn),
            RequestKind::Listen => self.listen(head, body, ticket, turn),
            RequestKind::Read(kind) => self.read(head, *kind, body, ticket, deadline, turn),
            RequestKind::Write(kind) => self.write(head, kind, body, ticket, deadline, turn),
        }
    }

    /// Proposes commands to the catalog (shard 0 only). All tickets get the outcome of the last command.
    pub fn catalog_commands(
        &mut self,
        commands: &[CatalogCommand],
        tickets: &[Ticket],
        deadline: Moment,
        turn: &mut Turn<'_>,
    ) {
        if !self.group.leads_surely() {
            return tickets.iter().for_each(|ticket| self.refuse(*ticket, RefusalReason::NotLeader, turn));
        }
        let last = commands.len().saturating_sub(1);
        for (number, command) in commands.iter().enumerate() {
            let data = Bytes::from(serde_json::to_vec(command).expect("a command is plain data"));
            let waiting = tickets.iter().filter(|_| number == last);
            self.proposals
                .push(data, waiting.map(|ticket| EntryWaiter { ticket: *ticket, deadline, _in_flight: None }));
        }
    }

    /// Proposes a mark, at which an operator wants to compare the replicas.
    pub fn mark(&mut self, id: MarkId, ticket: Ticket, deadline: Moment, turn: &mut Turn<'_>) {
        if self.failed.is_some() || !matches!(self.machine, Machine::Data(_)) {
            return self.refuse(ticket, RefusalReason::Loading, turn);
        }
        let Some(leading) = self.leading.filter(|_| self.group.leads()) else {
            return self.refuse(ticket, RefusalReason::NotLeader, turn);
        };
        let time = leading.at(turn.now, turn.wall, self.machine.log_time());
        let mut data = Vec::with_capacity(32);
        Entry::Mark { time, id }.encode(self.entry_level(), &mut data);
        self.proposals.push(data, Some(EntryWaiter { ticket, deadline, _in_flight: None }));
    }

    /// Updates the node's memory accounting with the state's current size.
    pub fn account(&mut self) {
        let bytes = self.machine.bytes() + self.moving.aside_bytes(&self.machine);
        self.memory.account(std::mem::replace(&mut self.share.accounted_bytes, bytes), bytes);
    }

    /// Whether there are writes or reads ready for the next `propose`.
    pub fn has_unproposed(&self) -> bool {
        (!self.proposals.is_empty() || !self.reads_after_proposals.is_empty()) && !self.throttle.is_holding()
    }

    /// Submits what arrived since the last turn to the Raft group: the writes as one batch, then the ReadIndex request for `strong` reads,
    /// which may go to [fewer followers](crate::consensus::Group::read_index).
    pub fn propose(&mut self, spares: bool, turn: &mut Turn<'_>) {
        if self.leading.is_some() {
            self.follow_proxies(turn);
        }
        let before_first = self.group.last_index();
        let is_held = self.throttle.is_slowing() && self.holds_proposals(turn.now);
        if !is_held && (self.proposals.is_empty() || self.propose_writes(turn)) {
            for (behind, mut read) in std::mem::take(&mut self.reads_after_proposals) {
                read.floor = read.floor.max(LogIndex(before_first.0 + behind as u64));
                self.reads.wait_for(read.floor, read);
            }
        }
        if let Some(context) = self.reads.next_question(turn.now, self.group.reign()) {
            self.group.read_index(context, spares);
        }
    }

    pub(super) fn propose_own(&mut self, entry: &Entry<'_>) {
        let mut data = Vec::with_capacity(32);
        entry.encode(self.entry_level(), &mut data);
        self.proposals.push(data, None);
    }

    /// Returns `false` if the group rejected the batch. Its writes, and the reads that follow them, are then refused.
    fn propose_writes(&mut self, turn: &mut Turn<'_>) -> bool {
        let (entries, waiting) = self.proposals.take();
        let (first, term) = match self.group.propose(entries) {
            Ok(proposed) => proposed,
            Err(error) => {
                let reason = match error {
                    ProposeError::NotLeader => RefusalReason::NotLeader,
                    ProposeError::Full => RefusalReason::Busy,
                };
                let refused: Vec<Ticket> = waiting.map(|(_, waiting)| waiting.ticket).collect();
                self.proposals.sources = scripts::LoggedSources::default();
                refused.into_iter().for_each(|ticket| self.refuse(ticket, reason, turn));
                // Reads that follow those writes must not be answered without them (in order, R1).
                for (_, read) in std::mem::take(&mut self.reads_after_proposals) {
                    self.refuse(read.ticket, reason, turn);
                }
                self.txn.proposed(self.group.last_index(), false);
                self.carry_out_cross_shard(None, turn);
                return false;
            }
        };
        self.sweeping.proposed(self.group.last_index());
        self.txn.proposed(self.group.last_index(), true);
        self.writes.extend(waiting.map(|(position, waiting)| {
            let index = LogIndex(first.0 + position.entry as u64);
            WaitingWrite { index, term, part: position.part, since: turn.now, waiting }
        }));
        true
    }

    /// Called when the entries from `first` on were overwritten by entries of `term`. Their writes stay undecided until an entry is
    /// committed: the new leader may fail first, and in a group of five a replica that still has the old entries may be elected next.
    pub fn overwritten(&mut self, first: LogIndex, term: Term) {
        while self.writes.back().is_some_and(|w| w.index >= first && w.term != term) {
            self.displaced.extend(self.writes.pop_back());
        }
    }

    fn apply_part(&mut self, part: &Part<'_>, turn: &mut Turn<'_>) {
        turn.scratch.clear();
        self.take_read_nothing();
        let outcome = match &part.data {
            Ok(data) => {
                self.since_snapshot.bytes += data.len() as u64 + 32;
                self.since_snapshot.entries += 1;
                self.pulse.count_write();
                self.apply_entry(data, part, turn)
            }
            Err(error) => {
                self.fail(format!("index {}: {error}", part.index));
                EntryOutcome::Nothing
            }
        };
        self.answer_write(part, outcome, turn);
        self.answer_displaced(part, outcome, turn);
        self.answer_blocked(part.index, outcome, turn);
        self.tell_notices(part, turn);
        if outcome == EntryOutcome::Moved {
            self.step_applied(turn);
        }
        self.answer_parted(turn);
        self.state_index = part.index;
    }

    fn apply_entry(&mut self, data: &[u8], part: &Part<'_>, turn: &mut Turn<'_>) -> EntryOutcome {
        if data.is_empty() || self.failed.is_some() {
            return EntryOutcome::Nothing;
        }
        let audited = audit::before(&self.machine, data);
        let mut outcome = EntryOutcome::Nothing;
        match self.machine.apply(data, turn.scratch) {
            Ok(EntryOutcome::Mark(id)) => outcome = self.marked_at(id, part, turn),
            Ok(EntryOutcome::Nothing) => self.compare_sums(data, (part.index, part.term), turn.now),
            Ok(done) => outcome = done,
            Err(error) => self.fail(format!("index {}: {error}", part.index)),
        }
        if let Some(step) = Entry::cross_shard_step(data) {
            self.txn.applied(step);
        }
        failpoints::applied(self, data, outcome);
        if let Some(before) = audited {
            before.tell(&self.machine, (self.shard, self.id), part.index);
        }
        outcome
    }

    /// Takes a snapshot right after a mark. A starting replica skips this, since it replays marks that are no longer of interest.
    fn marked_at(&mut self, id: MarkId, part: &Part<'_>, turn: &mut Turn<'_>) -> EntryOutcome {
        if let Machine::Data(keyspace) = &self.machine
            && !self.starts()
        {
            self.marked.push(Marked { id, index: part.index, state: keyspace.freeze() });
        }
        let place = ControlReply::Marked(MarkPlace { index: part.index, term: part.term });
        serde_json::to_writer(&mut *turn.scratch, &place).expect("numbers are JSON, and memory takes them");
        EntryOutcome::Reply
    }

    fn answer_write(&mut self, part: &Part<'_>, outcome: EntryOutcome, turn: &mut Turn<'_>) {
        while let Some(write) = self.writes.pop_front() {
            match write.fate_after(part) {
                Fate::Applied => self.answer_applied(&write, part.index, outcome, turn),
                Fate::Dropped => self.refuse(write.waiting.ticket, RefusalReason::Dropped, turn),
                Fate::Open => return self.writes.push_front(write),
            }
        }
    }

    fn answer_displaced(&mut self, part: &Part<'_>, outcome: EntryOutcome, turn: &mut Turn<'_>) {
        if self.displaced.is_empty() {
            return;
        }
        for write in std::mem::take(&mut self.displaced) {
            match write.fate_after(part) {
                Fate::Applied => self.answer_applied(&write, part.index, outcome, turn),
                Fate::Dropped => self.refuse(write.waiting.ticket, RefusalReason::Dropped, turn),
                Fate::Open => self.displaced.push(write),
            }
        }
    }

    fn answer_applied(&mut self, write: &WaitingWrite, index: LogIndex, outcome: EntryOutcome, turn: &mut Turn<'_>) {
        let (ticket, deadline) = (write.waiting.ticket, write.waiting.deadline);
        if self.failed.is_some() {
            return self.refuse(ticket, RefusalReason::Unknown, turn);
        }
        self.counts.writes += 1;
        self.waits.note(turn.now.since(write.since));
        self.counts.repeated += u64::from(outcome == EntryOutcome::Repeated);
        match outcome {
            EntryOutcome::Reply | EntryOutcome::Repeated => self.reply(ticket, index, turn),
            EntryOutcome::Waits(id) => self.hold_blocked(id, ticket, turn),
            EntryOutcome::Refused(reason) => self.refuse(ticket, reason, turn),
            EntryOutcome::NotOwner(slot) => self.answer_elsewhere(ticket, slot, deadline, turn),
            EntryOutcome::Nothing | EntryOutcome::Moved | EntryOutcome::Mark(_) => {
                turn.answers.reply(ticket, index, b"")
            }
        }
    }

    /// Installs the staged snapshot at `point`. The outcome of pending writes up to there becomes unknown (whole states, R12).
    /// Returns the old state.
    pub fn installed(&mut self, point: &SnapshotPoint, turn: &mut Turn<'_>) -> Option<Machine> {
        let mut staged = self.staged.take_if(|(index, _)| *index == point.index);
        match &mut staged {
            Some((index, machine)) => {
                self.state_index = *index;
                std::mem::swap(&mut self.machine, machine);
            }
            None => self.fail(format!("a snapshot at index {} was accepted without its state", point.index)),
        }
        self.backlog.clear();
        self.divergence = divergence::Divergence::default();
        self.since_snapshot = SinceSnapshot::default();
        self.follow_policy();
        let displaced = std::mem::take(&mut self.displaced);
        for write in std::mem::take(&mut self.writes).into_iter().chain(displaced) {
            let surely_not = write.index > point.index && write.term < point.term;
            let reason = if surely_not || planted::is(Bug::DroppedBySnapshot) {
                RefusalReason::Dropped
            } else {
                RefusalReason::Unknown
            };
            self.refuse(write.waiting.ticket, reason, turn);
        }
        // The snapshot includes whatever happened to blocked clients, so they must retry (whole states, R12).
        self.release_blocked(turn);
        self.step_applied(turn);
        staged.map(|(_, old)| old)
    }

    /// Handles gaining or losing leadership. Returns whether either happened.
    pub fn follow_leadership(&mut self, turn: &mut Turn<'_>) -> bool {
        let leads = self.group.leads_surely() && self.backlog.first().is_none_or(|(_, term)| term == self.group.term());
        if leads == self.leading.is_some() {
            return false;
        }
        self.leading = leads.then(|| self.begin_time(turn));
        self.sweeping = sweeping::Sweeping::default();
        self.moving.leadership_changed();
        self.reset_cross_shard(leads, turn);
        if leads {
            self.await_blocked(turn.now);
            self.log_first_clock(turn);
        } else {
            self.release_blocked(turn);
            self.release_held(turn);
            self.refuse_proposals(turn);
            for (_, read) in std::mem::take(&mut self.reads_after_proposals) {
                self.refuse(read.ticket, RefusalReason::NotLeader, turn);
            }
            let refused: Vec<Ticket> = self.reads.remove(|r| r.after_writes).into_iter().map(|r| r.ticket).collect();
            refused.iter().for_each(|ticket| self.refuse(*ticket, RefusalReason::NotLeader, turn));
            self.refuse_behind(&refused, turn);
            self.deferred.clear();
        }
        true
    }

    /// Shuts down a replica that is being removed.
    pub fn dissolve(&mut self, turn: &mut Turn<'_>) {
        self.abandon(RefusalReason::NoReplica, turn);
        self.memory.account(std::mem::take(&mut self.share.accounted_bytes), 0);
    }

    /// Refuses all pending requests, giving reads this `reason`. Writes that were already proposed may still take effect.
    pub fn abandon(&mut self, reason: RefusalReason, turn: &mut Turn<'_>) {
        self.reset_cross_shard(false, turn);
        self.release_blocked(turn);
        self.release_held(turn);
        let writes = std::mem::take(&mut self.writes).into_iter().chain(std::mem::take(&mut self.displaced));
        for write in writes.collect::<Vec<_>>() {
            self.refuse(write.waiting.ticket, RefusalReason::Unknown, turn);
        }
        self.refuse_proposals(turn);
        let behind_writes = std::mem::take(&mut self.reads_after_proposals).into_iter().map(|(_, read)| read);
        for read in behind_writes.chain(self.reads.remove(|_| true)).collect::<Vec<_>>() {
            self.refuse(read.ticket, reason, turn);
        }
    }

    /// Refuses the writes that were not proposed yet, which definitely take no effect.
    fn refuse_proposals(&mut self, turn: &mut Turn<'_>) {
        self.proposals.sources = scripts::LoggedSources::default();
        let refused: Vec<Ticket> = self.proposals.take().1.map(|(_, waiting)| waiting.ticket).collect();
        refused.into_iter().for_each(|ticket| self.refuse(ticket, RefusalReason::NotLeader, turn));
    }

    /// Refuses requests whose deadline has passed. A proposed write may still take effect.
    pub fn expire_waiting(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now;
        self.expire_held(turn);
        for read in self.reads.remove(|r| r.deadline <= now) {
            self.refuse(read.ticket, RefusalReason::DeadlinePassed, turn);
        }
        if self.writes.iter().any(|w| w.waiting.deadline <= now) {
            let (gone, stay): (VecDeque<_>, VecDeque<_>) =
                std::mem::take(&mut self.writes).into_iter().partition(|w| w.waiting.deadline <= now);
            self.writes = stay;
            gone.iter().for_each(|w| self.refuse(w.waiting.ticket, RefusalReason::Unknown, turn));
        }
        for write in self.displaced.extract_if(.., |w| w.waiting.deadline <= now).collect::<Vec<_>>() {
            self.refuse(write.waiting.ticket, RefusalReason::Unknown, turn);
        }
    }

    /// The replica's status, as sent in heartbeats.
    pub fn status(&self, now: Moment, wall: LogTime) -> ReplicaStatus {
        let role = if self.group.leads_surely() {
            Role::Leader
        } else if self.group.votes() {
            Role::Follower
        } else {
            Role::Learner
        };
        ReplicaStatus {
            shard: self.shard,
            replica: self.id,
            role,
            readable: self.is_readable(),
            fresh: self.is_fresh_for_long(now),
            orphan: self.is_orphan(now),
            leases: self.lease.is_allowed() && self.group.reign().is_some(),
            term: self.group.term(),
            leader: self.group.leader(),
            applied: self.applied(),
            committed: self.group.committed(),
            log_time: self.told_time(now, wall),
        }
    }

    /// Stops the replica permanently. The node's other replicas keep running.
    pub fn fail(&mut self, reason: String) {
        tracing::error!(shard = %self.shard, replica = %self.id, "replica stopped: {reason}");
        self.failed = Some(reason);
    }

    /// The catalog, on a replica of shard 0.
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        match &self.machine {
            Machine::Catalog(catalog) => Some(catalog),
            Machine::Empty | Machine::Data(_) => None,
        }
    }

    /// The log position of a snapshot taken now.
    pub fn point(&self) -> SnapshotPoint {
        self.group.applied().clone()
    }

    pub(super) fn refuse(&mut self, ticket: Ticket, reason: RefusalReason, turn: &mut Turn<'_>) {
        self.counts.refusals += 1;
        self.counts.disk_full += u64::from(reason == RefusalReason::DiskFull);
        turn.answers.refuse(ticket, reason, self.group.leader());
    }
}

#[cfg(test)]
mod tests;
