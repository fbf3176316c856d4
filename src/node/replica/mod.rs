//! One replica: a Raft group, its state machine, and the requests that wait for them.
//!
//! [`Replica`] only coordinates its parts, here and in `apply`, `forks`, `tier` and `txn`; `access` is what the rest of the node sees of them. Each part
//! owns its state. Its methods take a `Context`, to read the log, propose entries and answer requests, and name any other part that they
//! need.
//!
//! Invariants:
//! - Every ticket is answered exactly once, by the replica or by the code that removes the replica.
//! - A write succeeds only when it is applied at its own (index, term). If another entry is committed at its index, it definitely did not
//!   happen. If its outcome cannot be observed, it is refused as `Unknown`, never guessed.
//! - A read from a client that also writes is answered at its own position in the log: after that client's earlier writes and before
//!   its later ones (docs/internals/consistency.md: in order, R1; reads follow writes, R2).
//! - When a write is refused, so is every later write of the same client in the log (in order, R1), because overwriting an index
//!   truncates everything after it.

/// Borrows a replica's [`Context`]. Unlike a method, this leaves its other parts free to be borrowed too.
macro_rules! context {
    ($replica:ident, $turn:ident) => {
        &mut Context {
            log: &$replica.log,
            proposals: &mut $replica.proposals,
            counts: &mut $replica.counts,
            turn: &mut *$turn,
        }
    };
}

mod access;
mod apply;
mod backups;
mod blocked;
mod context;
mod divergence;
mod evicting;
mod forks;
mod health;
mod indexing;
mod leader_time;
mod log;
mod migration;
mod proposals;
pub(super) mod pulse;
mod reading;
mod snapshots;
mod spread_gate;
mod sweeping;
mod tier;
mod timing;
mod txn;
mod writing;

use std::time::Duration;

use bytes::Bytes;

use super::answers::Ticket;
use super::forks::{ForkQueue, SlowReads};
use super::machine::Machine;
use super::migration::{Bucket, Waits};
use super::tier::{Budget, Tier};
use super::txn::TwoPhaseCommit;
use crate::consensus::Group;
use crate::keyspace::{Entry, prefetch_whole};
use crate::net::Moment;
use crate::node::limits::apply_watch::ApplyWatch;
use crate::node::limits::disk_room::Room;
use crate::node::limits::script_pace::ScriptPace;
use crate::node::memory::NodeMemory;
use crate::node::memory::permits::Permit;
use crate::node::options::EngineOptions;
use crate::protocol::internal::frame::{LONG_REQUEST_BYTES, RefusalReason, RequestHead};
use crate::protocol::internal::migration::MoveMessage;
use crate::protocol::internal::request_kind::{RequestKind, WriteKind};
use crate::protocol::reports::verification::MarkId;
use crate::topology::{Catalog, CatalogCommand, LogIndex, ReplicaId, ShardId, Term};
use apply::Part;
use apply::stops::Stops;
use backups::Backups;
use blocked::Blocked;
use blocked::waking::Alarms;
use forks::ForkDelay;
use proposals::EntryWaiter;
use pulse::Pulse;
use sweeping::Sweeping;
use writing::Admission;
use writing::pending::PendingWrites;

pub(super) use apply::catching_up::catches_up;
pub(super) use apply::replay::{Replay, log_entry};
pub(super) use context::{Context, Incoming, Tick, TurnBuffers};
pub use context::{ReplicaCounts, TransferCounts, TransferReason, Turn};
pub use evicting::{EvictionTarget, MemoryShare};
pub use health::ReplicaHealth;
pub use log::AppliedLog;
pub use migration::{Migration, MoveEnvelope};
pub(super) use proposals::Proposals;
pub use reading::ReadPath;
pub use snapshots::ReplicaSnapshots;
pub use spread_gate::{SpreadGate, drain_report};
pub use sweeping::REMOVALS_MAX;

/// On a full disk, a leader appends nothing while this many entries are uncommitted. Its ticks would use up the last space.
const UNCOMMITTED_ON_FULL_DISK_MAX: u64 = 256;

/// What the replicas of a node share.
#[derive(Clone)]
pub(super) struct Shared {
    pub memory: NodeMemory,
    pub budget: Budget,
    pub waits: Waits,
    pub script_pace: ScriptPace,
    pub watch: ApplyWatch,
}

pub struct Replica {
    log: AppliedLog,
    reads: ReadPath,
    pub(super) spread_gate: SpreadGate,
    admission: Admission,
    proposals: Proposals,
    writes: PendingWrites,
    txn: Box<TwoPhaseCommit>,
    forks: ForkQueue,
    delay: ForkDelay,
    stops: Stops,
    watch: ApplyWatch,
    tier: Box<Tier>,
    migration: Migration,
    blocked: Blocked,
    alarms: Alarms,
    sweeping: Sweeping,
    share: MemoryShare,
    snapshots: ReplicaSnapshots,
    backups: Backups,
    pulse: Pulse,
    counts: ReplicaCounts,
    /// Whether the replica is in the engine's run queue.
    is_scheduled: bool,
}

impl Replica {
    /// Creates a replica. `machine` must be at the group's applied index.
    pub fn new(shard: ShardId, id: ReplicaId, group: Group, machine: Machine, snapshot_bytes: u64) -> Self {
        Self {
            reads: ReadPath::new(&group),
            log: AppliedLog::new(shard, id, group, machine),
            spread_gate: SpreadGate::default(),
            admission: Admission::default(),
            proposals: Proposals::default(),
            writes: PendingWrites::default(),
            txn: Box::default(),
            forks: ForkQueue::default(),
            delay: ForkDelay::default(),
            stops: Stops::default(),
            watch: ApplyWatch::default(),
            tier: Box::new(Tier::new((shard, id))),
            migration: Migration::default(),
            blocked: Blocked::default(),
            alarms: Alarms::default(),
            sweeping: Sweeping::default(),
            share: MemoryShare::default(),
            snapshots: ReplicaSnapshots::new(snapshot_bytes),
            backups: Backups::default(),
            pulse: Pulse::default(),
            counts: ReplicaCounts::default(),
            is_scheduled: false,
        }
    }

    /// Connects a new replica to its node. `first_context` is that of its first ReadIndex request.
    pub(super) fn attach(&mut self, shared: Shared, options: &EngineOptions, first_context: u64) {
        self.admission = Admission::new(shared.memory.clone());
        self.share = MemoryShare::new(shared.memory);
        self.writes = PendingWrites::new(shared.waits);
        self.watch = shared.watch;
        self.log.backlog_mut().configure(shared.script_pace, options.slow_steps);
        let threads = options.threads.max(forks::THREADS_MIN);
        self.forks = ForkQueue::new(first_context, threads);
        let slow_reads = SlowReads::new(threads, self.admission.memory().permits().clone());
        self.reads.configure(options.reads, slow_reads, first_context);
        self.tier.attach(shared.budget, first_context);
        self.migration.configure(options.moves);
        self.migration.refresh(&self.log);
        self.follow_policy();
        self.account();
    }

    /// Adds the replica to the engine's run queue, unless it is there.
    pub(super) fn schedule(&mut self, queue: &mut Vec<ShardId>) {
        if !std::mem::replace(&mut self.is_scheduled, true) {
            queue.push(self.shard());
        }
    }

    /// Called when the engine takes the replica from its run queue.
    pub(super) const fn unschedule(&mut self) {
        self.is_scheduled = false;
    }

    /// Prefetches the parts that have allocations of their own, and that every turn reads.
    #[inline]
    pub(super) fn prefetch_parts(&self) {
        prefetch_whole(&*self.txn);
        self.keyspace().into_iter().for_each(prefetch_whole);
    }

    /// Handles a request from a proxy or a client.
    pub fn request(&mut self, head: &RequestHead, body: &[u8], ticket: Ticket, turn: &mut Turn<'_>) {
        if !self.log.health().is_readable() {
            return context!(self, turn).refuse(ticket, RefusalReason::Loading);
        }
        if head.remaining_ms == 0 {
            return context!(self, turn).refuse(ticket, RefusalReason::DeadlinePassed);
        }
        let mut permit = Permit::default();
        if Admission::needs_permit(&head.kind, body.len()) {
            match self.admission.permit_for(&head.kind, body, &ticket, turn.now) {
                Ok(granted) => permit = granted,
                Err(reason) => return context!(self, turn).refuse(ticket, reason),
            }
        }
        let deadline = turn.now + Duration::from_millis(u64::from(head.remaining_ms));
        let request = Incoming { head, body, ticket, deadline, permit: &permit };
        if !self.is_tiered() || self.passes_tier(&request, turn) {
            self.enter(&request, turn);
        }
    }

    /// Continues with a request whose keys are in memory.
    #[inline(always)]
    fn enter(&mut self, request: &Incoming<'_>, turn: &mut Turn<'_>) {
        if self.reads.slow().precedes(&request.ticket) {
            return self.park(request, turn);
        }
        self.admit(request, turn);
    }

    #[inline(always)]
    fn admit(&mut self, request: &Incoming<'_>, turn: &mut Turn<'_>) {
        if !self.txn.guards() || self.passes_locks(request, turn) {
            self.dispatch(request, turn);
        }
    }

    #[inline]
    fn dispatch(&mut self, request: &Incoming<'_>, turn: &mut Turn<'_>) {
        let (reviewed_head, reviewed);
        let request = if self.spread_gate.is_open_for(request.head.selection) {
            request
        } else if let Some(head) = self.spread_gate.review(request, turn.spans) {
            reviewed_head = head;
            reviewed = Incoming { head: &reviewed_head, ..*request };
            &reviewed
        } else {
            return context!(self, turn).refuse(request.ticket, RefusalReason::Busy);
        };
        match &request.head.kind {
            RequestKind::CrossShard(kind)
                if self.keyspace().is_some_and(|it| {
                    it.has_too_many_replies() && !it.repeats_during_pause(kind.named.identity.id)
                }) =>
            {
                context!(self, turn).refuse(request.ticket, RefusalReason::Backpressure);
            }
            RequestKind::CrossShard(kind) => txn::coordinate(&mut self.txn, request, *kind, context!(self, turn)),
            RequestKind::Listen => txn::listen(&mut self.txn.listeners, request, context!(self, turn)),
            RequestKind::Lull => txn::ask_lull(&mut self.txn, request, context!(self, turn)),
            RequestKind::Stage | RequestKind::Round => {
                let is_oversized = self.is_tiered() && self.tier.parking.take_oversized(&request.ticket).is_some();
                txn::take_round_request(
                    &mut self.txn,
                    request,
                    is_oversized,
                    &self.spread_gate,
                    &mut self.migration,
                    context!(self, turn),
                );
            }
            RequestKind::Read(kind) if kind.covers && self.leaves_search_to_leader(request.body, turn) => {
                context!(self, turn).refuse(request.ticket, RefusalReason::Loading);
            }
            RequestKind::Read(kind) => {
                if kind.is_checked && !kind.covers {
                    self.log.record_changes();
                }
                self.reads.read(request, *kind, &mut self.migration, context!(self, turn));
            }
            RequestKind::Write(kind) => self.write(request, kind, turn),
        }
    }

    #[inline]
    fn write(&mut self, request: &Incoming<'_>, kind: &WriteKind, turn: &mut Turn<'_>) {
        if !self.log.accepts_proposals() {
            return context!(self, turn).refuse(request.ticket, RefusalReason::NotLeader);
        }
        let is_tiered = self.is_tiered();
        if self.is_full() || is_tiered && self.tier_refuses(kind, request.body, turn.spans) {
            return context!(self, turn).refuse(request.ticket, RefusalReason::Busy);
        }
        if request.body.len() >= LONG_REQUEST_BYTES && self.is_congested_for(request) {
            return context!(self, turn).refuse(request.ticket, RefusalReason::Backpressure);
        }
        match kind {
            WriteKind::Block(named)
                if self.blocked.gather_returning(named.identity.id, request, context!(self, turn)) =>
            {
                return;
            }
            // Log a held-back request before its cancellation. Otherwise a timeout could miss an element that arrived in time.
            WriteKind::Cancel { named, .. } if self.blocked.is_returning(named.identity.id, &self.log) => {
                self.release_returning(turn)
            }
            _ => {}
        }
        if is_tiered
            && let Some(limit) = self.tier.parking.take_oversized(&request.ticket)
            && writing::reject_if_sure(request, kind, limit, context!(self, turn))
        {
            return;
        }
        self.admission.write(request, kind, &mut self.migration, &mut self.blocked, &self.alarms, context!(self, turn));
    }

    /// Whether a long write must wait for those in flight. A shard that has none may take one of moderate size, so that a shard without
    /// a quorum does not stop the others. The node's own port cannot retry, and limits its clients itself.
    #[inline(never)]
    fn is_congested_for(&self, request: &Incoming<'_>) -> bool {
        let bytes_max = self.admission.shard_memory().offer().in_flight_bytes;
        let in_flight_bytes = self.admission.memory().in_flight_bytes();
        let bytes = request.body.len() as u64;
        let is_first = self.writes.len() == 0 && self.proposals.waiting() == 0 && bytes <= bytes_max / 16;
        in_flight_bytes > bytes_max && !is_first && request.ticket.is_of_proxy()
    }

    fn is_full(&self) -> bool {
        self.writes.is_full(&self.proposals) || self.log.backlog().is_full()
    }

    fn release_returning(&mut self, turn: &mut Turn<'_>) {
        for resent in self.blocked.take_returning() {
            self.blocked.mark_returned(resent.id);
            self.request(&resent.head, &resent.body, resent.ticket, turn);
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
        if !self.group().leads_surely() {
            return context!(self, turn).refuse_all(tickets.iter().copied(), RefusalReason::NotLeader);
        }
        let last = commands.len().saturating_sub(1);
        for (number, command) in commands.iter().enumerate() {
            let data = Bytes::from(serde_json::to_vec(command).expect("a command is plain data"));
            let waiting = tickets.iter().filter(|_| number == last);
            self.proposals.push(data, waiting.map(|ticket| EntryWaiter::new(*ticket, deadline)));
        }
    }

    /// Proposes a mark, at which an operator wants to compare the replicas.
    pub fn mark(&mut self, id: MarkId, ticket: Ticket, deadline: Moment, turn: &mut Turn<'_>) {
        let cx = context!(self, turn);
        if cx.log.has_failed() || cx.log.keyspace().is_none() {
            return cx.refuse(ticket, RefusalReason::Loading);
        }
        if !cx.log.accepts_proposals() {
            return cx.refuse(ticket, RefusalReason::NotLeader);
        }
        let entry = Entry::Mark { time: cx.clock(), id };
        cx.proposals.push_entry(&entry, cx.log.entry_level(), Some(EntryWaiter::new(ticket, deadline)));
    }

    /// Whether no part has anything pending, so that the replica needs a turn only if its Raft group has work.
    pub(super) fn is_idle(&self, catalog: Option<&Catalog>) -> bool {
        self.writes.len() == 0 && self.reads.is_idle() && self.only_awaits_peers(catalog)
    }

    /// Whether nothing is pending but commits and ReadIndex responses, so that the replica needs no turn before the next message or tick.
    /// The pattern names every field, so that a new part cannot be forgotten.
    pub(super) fn only_awaits_peers(&self, catalog: Option<&Catalog>) -> bool {
        let Self {
            log,
            reads,
            proposals,
            writes,
            txn,
            forks,
            migration,
            blocked,
            sweeping,
            share,
            stops,
            tier,
            // A turn does nothing for these unless entries are applied.
            spread_gate: _,
            admission: _,
            alarms: _,
            delay: _,
            watch: _,
            snapshots: _,
            backups: _,
            pulse: _,
            counts: _,
            is_scheduled: _,
        } = self;
        !writes.throttle().is_slowing()
            && reads.only_await_responses()
            && proposals.is_empty()
            && log.group().leader().is_some()
            && log.backlog().is_empty()
            && txn.is_idle()
            && !forks.has_work(reads.slow())
            && blocked.is_idle(log)
            && sweeping.is_idle()
            && stops.first().is_none()
            && (!self.is_tiered() || tier.is_idle())
            && catalog.is_some_and(|catalog| migration.is_idle(log, catalog))
            && share.accounted_bytes() == log.machine().bytes() + self.index_bytes()
            && !self.is_indexing_due()
    }

    /// Asserts what holds at the end of every turn, in debug builds.
    #[inline]
    pub(super) fn check_invariants(&self) {
        if !cfg!(debug_assertions) || self.log.has_failed() {
            return;
        }
        let (group, backlog) = (self.group(), self.log.backlog());
        assert!(self.applied() <= group.applied().index, "the backlog is part of what Raft has delivered");
        assert!(group.applied().index <= group.committed(), "only committed entries are applied");
        assert!(group.committed() <= group.last_index(), "committed entries are in the log");
        assert!(!backlog.is_on_fork() || !backlog.is_empty(), "a write on a fork stays in the backlog");
        self.writes.check_invariants(group.last_index());
        self.txn.check_invariants();
        assert!(!self.log.quarantine().is_stopped() || !group.leads(), "a stopped replica does not lead");
    }

    /// Whether there are writes or reads ready for the next `propose`.
    pub fn has_unproposed(&self) -> bool {
        (!self.proposals.is_empty() || self.reads.follows_proposals()) && !self.writes.throttle().is_holding()
    }

    /// Submits what arrived since the last turn to the Raft group: the writes as one batch, then the ReadIndex request for `strong` reads,
    /// which may go to [fewer followers](crate::consensus::Group::read_index).
    pub fn propose(&mut self, spares: bool, turn: &mut Turn<'_>) {
        if !self.tier.parking.is_empty() {
            self.release_parked(turn);
        }
        if self.log.is_leading() {
            self.proposals.retry_rejected(|entry| self.log.group_mut().propose([entry]).is_ok());
            self.follow_proxies(turn);
        }
        let last = self.group().last_index();
        let is_held = self.is_throttled() && self.writes.holds_proposals(self.txn.is_busy(), context!(self, turn));
        if !is_held && (self.proposals.is_empty() || self.append_proposals(turn)) {
            self.reads.place_after(last);
        }
        self.reads.request_index(&mut self.log, spares, turn.now);
    }

    /// Whether a read that has been queued for a ReadIndex request needs only [`Self::request_read_index`].
    #[inline]
    pub fn only_confirms_reads(&self) -> bool {
        self.log.is_leading() && self.proposals.is_empty() && !self.is_tiered()
    }

    /// Sends the next ReadIndex request, if one is due. Returns whether no read waits for a later one.
    pub fn request_read_index(&mut self, spares: bool, now: Moment) -> bool {
        self.reads.request_index(&mut self.log, spares, now);
        self.reads.unsent() == 0
    }

    /// On a leader: updates the log on which blocked clients belong to live proxies.
    fn follow_proxies(&mut self, turn: &mut Turn<'_>) {
        self.blocked.detach_unheld(&mut self.log, &mut self.proposals, turn);
        if self.blocked.may_have_lost_clients(turn) && !self.is_full() {
            self.blocked.cancel_gone(context!(self, turn));
        }
        if self.blocked.have_all_returned(turn.now) {
            self.release_returning(turn);
        }
    }

    /// Returns `false` if the group rejected the batch. Its writes, and the reads that follow them, are then refused.
    fn append_proposals(&mut self, turn: &mut Turn<'_>) -> bool {
        let uncommitted = self.group().last_index().0.saturating_sub(self.group().committed().0);
        let appended = if self.room().room == Room::Nothing && uncommitted >= UNCOMMITTED_ON_FULL_DISK_MAX {
            Err(RefusalReason::Busy)
        } else {
            self.writes.append(&mut self.proposals, self.log.group_mut(), turn.now)
        };
        let last = self.group().last_index();
        self.txn.proposed(last, appended.is_ok());
        match appended {
            Ok(()) => self.sweeping.proposed(last),
            Err(reason) => {
                let tickets = self.proposals.reject();
                context!(self, turn).refuse_all(tickets, reason);
                self.reads.refuse_unplaced(reason, context!(self, turn));
                self.perform_txn_actions(None, turn);
            }
        }
        appended.is_ok()
    }

    fn refuse_proposals(&mut self, reason: RefusalReason, turn: &mut Turn<'_>) {
        let tickets = self.proposals.discard();
        context!(self, turn).refuse_all(tickets, reason);
    }

    /// Called when the entries from `first` on were overwritten by entries of `term`.
    pub fn overwritten(&mut self, first: LogIndex, term: Term) {
        self.writes.overwritten(first, term);
    }

    /// Handles the ReadIndex response for `context`.
    pub fn confirmed(&mut self, context: u64, index: LogIndex, turn: &mut Turn<'_>) {
        self.reads.confirmed(context, index, context!(self, turn));
    }

    /// Speculatively executes the reads of the newest ReadIndex request while it is in flight.
    pub fn read_ahead(&mut self, turn: &mut Turn<'_>) {
        self.reads.read_ahead(&self.migration, context!(self, turn));
    }

    /// Called once per turn, after the committed entries were applied: continues active expiry, and answers the reads that are ready.
    pub fn after_apply(&mut self, turn: &mut Turn<'_>) {
        if !self.is_full() && self.admission.shard_memory().admits_removals() {
            self.sweeping.resume(&mut self.tier.expired, context!(self, turn));
        }
        self.account();
        writing::ceiling::resume_if_paused(self.admission.memory(), context!(self, turn));
        self.log.backlog().steps().renew();
        self.reads.answer_ready(&mut self.migration, context!(self, turn));
    }

    fn account(&mut self) {
        let machine = self.log.machine();
        let aside_bytes = self.migration.aside_bytes(machine);
        let evicts =
            || self.share.counts_imports() && machine.keyspace().is_some_and(|it| it.imports().next().is_some());
        // Otherwise room was reserved for the copies of a move, and they must not make the node look full.
        let is_reserved = aside_bytes > 0 && !evicts();
        let data_bytes = machine.bytes() + if is_reserved { 0 } else { aside_bytes };
        self.snapshots.note_size(data_bytes);
        self.share.account(data_bytes, self.index_bytes());
    }

    /// On a leader: drives this shard's migrations. Returns the messages to send.
    pub fn drive_moves(&mut self, catalog: &Catalog, bucket: &Bucket, turn: &mut Turn<'_>) -> Vec<MoveEnvelope> {
        self.migration.drive(catalog, bucket, &mut self.txn, context!(self, turn))
    }

    /// Handles a migration message from another shard. Returns the messages to send.
    pub fn receive_move(
        &mut self,
        message: &MoveMessage<'_>,
        catalog: &Catalog,
        bucket: &Bucket,
        turn: &mut Turn<'_>,
    ) -> Vec<MoveEnvelope> {
        self.migration.receive(message, catalog, bucket, &mut self.txn, context!(self, turn))
    }

    /// Checks the migrations periodically. Returns the messages to send.
    pub fn review_moves(&mut self, catalog: &Catalog, bucket: &Bucket, turn: &mut Turn<'_>) -> Vec<MoveEnvelope> {
        self.migration.review(catalog, bucket, &mut self.txn, context!(self, turn))
    }

    /// Runs the timers of all parts.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, turn: &mut Turn<'_>) {
        self.reads.tick(self.log.group(), tick.leases, turn.now, turn.wall);
        self.writes.pace_writers(tick.spool_bytes, &self.log, turn.now);
        self.tick_forks(turn);
        if tick.has_disk || self.is_tiered() {
            self.tick_tier(tick, turn);
        }
        if tick.checks {
            self.tick_quarantine(tick.apply_time_max, turn.now);
            self.follow_time(tick.removals_max, turn);
            writing::ceiling::review(&self.admission, context!(self, turn));
            self.admission.reclaim_sources(context!(self, turn));
            if let Some(entry) = self.log.check_divergence(turn) {
                context!(self, turn).propose(&entry);
            }
        }
        self.limit_catch_up(tick.data_room, turn.now);
        if self.proposals.ceiling().has_reservation() {
            self.account();
        }
        writing::ceiling::resume_if_paused(self.admission.memory(), context!(self, turn));
        self.alarms.tick(&mut self.log, &mut self.proposals, turn);
        if tick.checks {
            let (grace, cx) = (self.delay.grace(turn.now), context!(self, turn));
            self.migration.expire_held(cx);
            self.reads.expire(grace, cx);
            self.writes.expire(grace, cx);
            if !self.writes.is_full(cx.proposals) {
                self.blocked.cancel_gone(cx);
            }
            self.backups.expire_holds(self.log.group_mut(), turn.now);
        }
        if let Some(catalog) = tick.catalog {
            self.tick_cross_shard(catalog, turn);
        }
        if tick.checks || self.log.backlog().is_stuck_on_disk(turn.now) {
            self.reads.hand_back(context!(self, turn));
        }
        if tick.probes || self.reads.is_starting() {
            self.probe();
        }
    }

    /// Advances the replica's clock. A leader also logs the time, and removes expired data, `removals_max` items per batch.
    fn follow_time(&mut self, removals_max: usize, turn: &mut Turn<'_>) {
        self.log.advance_clock(self.reads.is_starting(), turn);
        let cx = context!(self, turn);
        let Some(keyspace) = cx.log.led_keyspace().filter(|_| !self.writes.is_full(cx.proposals)) else { return };
        let time = cx.clock();
        timing::log_offset(time, cx);
        timing::tick_if_idle(keyspace, time, cx);
        // The last space is for the entries that reads need.
        if self.admission.room().room == Room::Nothing {
            return;
        }
        if self.admission.shard_memory().admits_removals() {
            self.sweeping.begin(removals_max, &mut self.tier.expired, cx);
        }
        if keyspace.has_old_answers(time) {
            cx.propose_tick(time);
        }
    }

    /// Handles gaining or losing leadership. Returns whether either happened.
    pub fn follow_leadership(&mut self, turn: &mut Turn<'_>) -> bool {
        if !self.log.follow_leadership(turn) {
            return false;
        }
        self.sweeping = Sweeping::default();
        self.migration.leadership_changed();
        self.reset_cross_shard(self.log.is_leading(), turn);
        if self.log.is_leading() {
            self.blocked.inherit(&self.log, turn.now);
            timing::log_first_time(context!(self, turn));
        } else {
            self.blocked.refuse_all(context!(self, turn));
            self.migration.refuse_held(context!(self, turn));
            self.refuse_proposals(RefusalReason::NotLeader, turn);
            self.reads.step_down(context!(self, turn));
        }
        true
    }

    /// Shuts down a replica that is being removed.
    pub fn dissolve(&mut self, turn: &mut Turn<'_>) {
        self.abandon(RefusalReason::NoReplica, turn);
        self.share.account(0, 0);
        self.tier.leave(turn.now);
    }

    /// Refuses all pending requests, giving reads this `reason`. Writes that were already proposed may still take effect.
    pub fn abandon(&mut self, reason: RefusalReason, turn: &mut Turn<'_>) {
        self.snapshots.turn = Default::default();
        self.reset_cross_shard(false, turn);
        self.blocked.refuse_all(context!(self, turn));
        self.migration.refuse_held(context!(self, turn));
        self.writes.abandon(context!(self, turn));
        self.refuse_proposals(RefusalReason::NotLeader, turn);
        self.reads.abandon(reason, context!(self, turn));
        self.refuse_parked(|_| true, reason, turn);
    }
}

#[cfg(test)]
mod tests;
