//! The multi-Raft engine: some of a node's replicas in one loop, without sockets, files or clocks. It takes requests, messages and ticks,
//! and produces messages, log records, replies and [`EngineAction`]s. A [worker](super::workers) drives it.
//!
//! In one turn, every replica with work proposes its new writes as one batch and sends one ReadIndex request for all its `strong` reads.
//! The log records of all groups go into one write batch, so that one fsync serves them all (group commit). Committed entries are applied
//! and answered. Acknowledgements and votes are sent only after their batch is on disk.
//!
//! An idle replica gets no turns: its heartbeats, and the responses to them, are sent where they arise. It still has a turn with each
//! staleness probe, so at least once a second.

mod activity;
mod admission;
mod cpu_share;
mod defragmenter;
mod disk_space;
mod eviction;
mod jobs;
mod leaders;
mod log_buffer;
pub mod long;
mod memory;
mod migration;
mod old_copy;
mod peers;
mod removal;
mod replicas;
mod resources;
mod run_queue;
mod slot_work;
mod snapshots;
mod spools;
mod summary;
mod term_checks;
mod txn;

use std::sync::Arc;
use std::time::Duration;

use self::defragmenter::Defragmenter;
use super::answers::{Answers, Ticket};
use super::members;
use super::migration::Waits;
use super::replica::{REMOVALS_MAX, Replica, Shared, SpreadGate, Tick, Turn, TurnBuffers};
use crate::consensus::{GroupActions, Message, PendingMessages, snapshot_point};
use crate::keyspace::{Keyspace, SlotWork, prefetch_whole};
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job, NodeAction};
use crate::node::limits::disk_room::Room;
use crate::node::limits::script_pace::ScriptPace;
use crate::node::memory::NodeMemory;
use crate::node::options::EngineOptions;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::reports::verification::MarkId;
use crate::random::Random;
use crate::storage::WriteBatch;
use crate::topology::{Catalog, CatalogCommand, Level, LogTime, NodeName, ReplicaId, Revision, ShardId, Slot};
use activity::Timer;
use admission::can_be_logged;
use disk_space::DiskUse;
use eviction::Eviction;
use log_buffer::{AfterSync, LogBuffer};
use migration::MovePace;
use peers::Peers;
use removal::Removals;
use replicas::Replicas;
use run_queue::RunQueue;
use snapshots::Snapshots;

pub use disk_space::{DiskSpace, LogLoad};
pub use eviction::{EvictionSample, divide_excess};
pub use peers::{Homes, PeerOutbox};
pub use resources::{Conditions, Resources};
pub use snapshots::SnapshotPermits;
pub use summary::{ReplicaSummary, Summary};

/// Ticks between two checks for expired keys, and for requests that have waited too long.
const CHECK_TICKS: u64 = 4;
/// Ticks between two steps of a membership change, and between two checks of leader placement.
const MEMBERS_TICKS: u64 = 4;
/// A node has many replicas from this number on.
const MANY_REPLICAS: usize = 12;
/// How long an operator's request may wait for its entry.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// The replicas that run on one CPU at a time.
pub struct Engine {
    /// As they were configured, and as the memory plan has lowered them.
    configured: EngineOptions,
    options: EngineOptions,
    replicas: Replicas,

    // What it has been told about its node and the cluster.
    conditions: Arc<Conditions>,
    catalog: Option<Arc<Catalog>>,
    /// The cluster's feature level, as adopted by this node.
    level: Level,

    // Its parts.
    run_queue: RunQueue,
    log: LogBuffer,
    peers: Peers,
    timer: Timer,
    /// The node-wide limits that its replicas draw on.
    shared: Shared,
    disk: DiskUse,
    eviction: Eviction,
    defragmenter: Defragmenter,
    moves: MovePace,
    removals: Removals,
    /// The snapshot scheduler.
    snapshots: Snapshots,
    slot_work: SlotWork,
    random: Random,

    // What its worker asks for after a turn.
    actions: Vec<EngineAction>,
    is_active: bool,
    stops: bool,
    is_rolled_back: bool,

    // Buffers that every turn reuses.
    group_actions: GroupActions,
    buffers: TurnBuffers,
}

impl Engine {
    /// Creates an engine without replicas. `seed` seeds the random bits of entries.
    pub fn new(node: NodeName, options: EngineOptions, resources: &Resources, seed: u64) -> Self {
        let mut log = LogBuffer::default();
        log.split_above(options.log_piece_bytes);
        Self {
            configured: options,
            options,
            replicas: Replicas::default(),
            conditions: Arc::default(),
            catalog: None,
            level: Level::OLDEST,
            run_queue: RunQueue::default(),
            log,
            peers: Peers::new(node),
            timer: Timer::default(),
            shared: Shared {
                memory: resources.memory.for_engine(),
                budget: resources.budget.clone(),
                waits: Waits::default(),
                script_pace: ScriptPace::new(resources.scripts.clone()),
                watch: resources.watches.for_engine(),
            },
            disk: DiskUse::new(resources.log.clone()),
            eviction: Eviction::default(),
            defragmenter: Defragmenter::default(),
            moves: MovePace::new(resources.moves.clone(), resources.move_room.clone()),
            removals: Removals::default(),
            snapshots: Snapshots::new(resources.snapshots.clone()),
            slot_work: resources.slot_work.clone(),
            random: Random::new(seed),
            actions: Vec::new(),
            is_active: false,
            stops: false,
            is_rolled_back: false,
            group_actions: GroupActions::default(),
            buffers: TurnBuffers::default(),
        }
    }

    /// Adds a replica. Its state machine and its Raft group must be at the same index.
    pub fn add_replica(&mut self, mut replica: Replica) {
        let shard = replica.shard();
        debug_assert!(!self.log.is_forgetting(shard), "no write of the shard's previous replica is in flight");
        replica.log_mut().adopt_level(self.level);
        replica.attach(self.shared.clone(), &self.options, self.random.next());
        replica.set_round_trip(self.conditions.round_trip);
        replica.spread_gate = self.catalog.as_deref().map(SpreadGate::of).unwrap_or_default();
        spools::limit_spool(&mut replica, &self.options, &self.conditions.disk);
        if replica.log().needs_reset() {
            let start = replica.group().applied();
            self.log.records_of(shard).reset(shard.0, start.index.0, start.term.0);
        }
        self.run_queue.push(&mut replica);
        self.catalog_applied(&replica);
        self.replicas.insert(Box::new(replica));
        self.run_queue.note_new_state(shard);
        self.actions.push(EngineAction::StatusChanged);
    }

    pub fn replica(&self, shard: ShardId) -> Option<&Replica> {
        self.replicas.get(&shard)
    }

    /// Mutable access to a shard's replica. Also schedules it to run.
    pub fn replica_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.mark(shard);
        self.replicas.get_mut(&shard)
    }

    /// All replicas, by shard.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    /// The node's memory.
    pub const fn memory(&self) -> &NodeMemory {
        &self.shared.memory
    }

    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog.as_ref()
    }

    /// The revision of that catalog, or zero if there is none.
    pub fn revision(&self) -> Revision {
        self.catalog.as_ref().map_or(Revision(0), |c| c.revision)
    }

    /// The cluster's feature level, as adopted by this node. It limits what the node logs and sends.
    pub const fn level(&self) -> Level {
        self.level
    }

    /// Raises the feature level for logging and sending. The level must already be durable on this node.
    pub fn adopt_level(&mut self, level: Level) {
        self.level = self.level.max(level);
        self.replicas.values_mut().for_each(|replica| replica.log_mut().adopt_level(self.level));
    }

    /// Whether a proxy's request passes the validation in `admission`.
    pub fn can_be_logged(&mut self, head: &RequestHead, body: &[u8]) -> bool {
        can_be_logged(&head.kind, body, &mut self.buffers.spans)
    }

    /// Handles a request from a proxy or a client.
    pub fn request(
        &mut self,
        head: &RequestHead,
        body: &[u8],
        ticket: Ticket,
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) {
        let seed = self.random.next();
        self.log.count_request();
        let is_busy = head.kind.is_write() && {
            self.use_disk_space(body.len());
            self.is_log_behind()
        };
        self.is_active = true;
        let Some(replica) = self.replicas.get_mut(&head.shard) else {
            return answers.refuse(ticket, RefusalReason::NoReplica, None);
        };
        if is_busy {
            return answers.refuse(ticket, RefusalReason::Busy, None);
        }
        slot_work::count(&self.slot_work, head, body, &mut self.buffers.spans);
        let unsent = replica.reads().unsent();
        replica.request(head, body, ticket, &mut Turn { seed, ..self.buffers.turn(now, wall, answers) });
        if !(replica.reads().unsent() > unsent && replica.only_confirms_reads()) {
            self.run_queue.push(replica);
        } else if unsent == 0 || !self.conditions.round_trip.is_zero() {
            // Across zones, earlier reads may only be waiting for time to pass.
            self.run_queue.push_reader(head.shard);
        }
    }

    /// Prefetches what [`Self::request`] needs for a request of this slot.
    #[inline]
    pub fn prefetch(&self, slot: Slot) {
        self.slot_work.prefetch(slot);
    }

    /// Proposes commands to the catalog. All tickets get the outcome of the last command.
    pub fn catalog_commands(
        &mut self,
        commands: &[CatalogCommand],
        tickets: &[Ticket],
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) {
        let Some(replica) = self.replicas.get_mut(&ShardId::CATALOG) else {
            return tickets.iter().for_each(|ticket| answers.refuse(*ticket, RefusalReason::NoReplica, None));
        };
        self.is_active = true;
        let mut turn = self.buffers.turn(now, wall, answers);
        replica.catalog_commands(commands, tickets, now + CONTROL_TIMEOUT, &mut turn);
        self.mark(ShardId::CATALOG);
    }

    /// Proposes a mark, at which an operator wants to compare a shard's replicas.
    pub fn log_mark(
        &mut self,
        (shard, id): (ShardId, MarkId),
        ticket: Ticket,
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return answers.refuse(ticket, RefusalReason::NoReplica, None);
        };
        replica.mark(id, ticket, now + CONTROL_TIMEOUT, &mut self.buffers.turn(now, wall, answers));
        self.mark(shard);
    }

    /// Adopts the supervisor's latest view of the node.
    pub fn set_conditions(&mut self, conditions: Arc<Conditions>) {
        let before = std::mem::replace(&mut self.conditions, conditions);
        let round_trip = self.conditions.round_trip;
        if round_trip != before.round_trip {
            self.replicas.values_mut().for_each(|replica| replica.set_round_trip(round_trip));
        }
        if before.better_clocks.is_none() {
            self.yield_to_better_clocks();
        }
        self.follow_disks(&before);
    }

    /// Advances all timers. `passed` is more than one tick if the node has slept.
    pub fn tick(&mut self, passed: u64, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let before = self.timer.ticks();
        let scripts_wait = !self.shared.script_pace.has_room();
        if let Some(late) = self.timer.advance(passed, now) {
            self.moves.tick(late, &self.shared.waits, self.conditions.slots_move, now);
            self.shared.script_pace.tick(late);
        }
        self.start_early_elections();
        self.retry_removals(now, wall, answers);
        self.tick_eviction(now, wall);
        self.snapshots.cpu_share.tick();
        self.follow_offers(now);
        self.is_active |= self.defragmenter.tick(&mut self.replicas, &self.conditions, now);
        let ticks = self.timer.ticks();
        let due = |every: u64| ticks / every != before / every;
        if due(leaders::CLOCK_TICKS) {
            self.yield_to_better_clocks();
        }
        if due(MEMBERS_TICKS) {
            self.follow_memory_plan();
            self.place_leaders(now);
        }
        let probe_ticks = self.options.probe_ticks();
        let count_sweepers = || self.replicas.values().filter(|replica| replica.log().has_expired()).count();
        let sweepers = if due(CHECK_TICKS) { count_sweepers() } else { 0 };
        self.is_active |= sweepers > 0 || self.moves.slots_move();
        let removals_max = REMOVALS_MAX / sweepers.clamp(1, REMOVALS_MAX);
        let (checks, probes, reconciles) = (due(CHECK_TICKS), due(probe_ticks), due(MEMBERS_TICKS));
        let (catalog, per_thread) = (self.catalog.as_deref(), self.per_thread(self.replicas.len()));
        let has_disk = self.shared.memory.has_disk();
        let data_room = self.data_room_if_short();
        let apply_time_max = self.options.apply_time_max;
        let defers_commits = self.conditions.is_crowded || self.has_many_replicas();
        for replica in self.replicas.values_mut() {
            let mut turn = self.buffers.turn(now, wall, answers);
            self.is_active = self.is_active || activity::is_unsettled(replica);
            if replica.failure().is_some() {
                replica.abandon(RefusalReason::Loading, &mut turn);
                continue;
            }
            replica.group_mut().set_wall_clock(wall);
            (0..passed.min(activity::TICKS_OF_SLEEP)).for_each(|_| replica.group_mut().tick());
            let is_data = replica.shard() != ShardId::CATALOG;
            replica.group_mut().defer_commit_notices(defers_commits && is_data);
            replica.group_mut().share_window_with(self.conditions.replicas);
            let spool_bytes = spools::limit_spool(replica, &self.options, &self.conditions.disk);
            let leases = self.options.reads.lease
                && replica.group().members().voters.iter().all(|id| self.peers.keeps_leases(id));
            let tick = Tick {
                catalog,
                spool_bytes,
                leases,
                checks,
                removals_max,
                probes,
                has_disk,
                data_room,
                apply_time_max,
            };
            replica.tick(&tick, &mut turn);
            replica.tick_indexes(self.conditions.indexes.as_ref());
            // A snapshot may have replaced the keyspace.
            if let Some(keyspace) = replica.log_mut().keyspace_mut() {
                keyspace.count_work_in(&self.slot_work);
            }
            if let Some(catalog) = catalog.filter(|_| reconciles) {
                members::reconcile((replica.shard(), replica.id()), replica.group_mut(), catalog);
            }
            let is_idle = !probes && replica.is_idle(catalog) && !replica.is_snapshot_due(&self.options, per_thread);
            if !(is_idle && self.peers.send_heartbeats(replica, self.options.window_bytes_max)) {
                self.run_queue.push(replica);
            }
        }
        // The node may have more permits now.
        self.write_next_snapshot();
        if scripts_wait {
            self.is_active = true;
            // The replica whose scripts have waited longest runs first.
            self.run_queue.prioritize(|shard| self.replicas.get(&shard).map(|it| it.log().backlog().ran_at()));
        }
        if due(migration::LOOK_TICKS) {
            self.look_at_moves(now, wall, answers);
            self.look_for_leaving_slots(now);
        }
    }

    /// Runs all replicas that have work, until none has.
    pub fn turn(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        while let Some(shard) = self.run_queue.pop_deferred() {
            self.mark(shard);
        }
        let mut may_evict = true;
        self.run_readers(now);
        loop {
            while let Some(shard) = self.run_queue.pop() {
                self.run(shard, now, wall, answers);
            }
            if self.deliver_local_messages(now, wall, answers)
                || (std::mem::take(&mut may_evict) && self.evict(now, wall))
            {
                continue;
            }
            let Some(messages) = self.log.release_unwritten() else { break };
            self.complete(messages);
        }
        while let Some(shard) = self.run_queue.pop_new_state() {
            let progress = self.replicas.get(&shard).and_then(|replica| replica.log().progress());
            progress.into_iter().for_each(|progress| _ = answers.resume_feed(progress));
        }
        self.peers.frame_term_checks();
        self.shared.memory.publish();
    }

    /// Whether the last turn has left work for the next one, which should then follow at once.
    pub const fn wants_turn(&self) -> bool {
        self.run_queue.has_deferred()
    }

    /// Takes the next batch to write and sync, unless it is empty or another is in flight.
    pub fn take_batch(&mut self) -> Option<WriteBatch> {
        if !self.log.can_begin_write() {
            self.disk.gather(self.log.bytes(), self.log.delayed_bytes());
            return None;
        }
        if planted::is(Bug::AcknowledgedBeforeSync) {
            let messages = self.log.release_all();
            self.complete(messages);
        }
        let mut batch = self.log.begin_write();
        self.disk.gather(self.log.bytes(), self.log.delayed_bytes());
        if self.disk.room() < Room::Enough {
            batch.make_room();
        }
        Some(batch)
    }

    /// The number of requests since the last batch was taken, which predicts how many will arrive while this one is written.
    pub const fn requests_since_batch(&self) -> usize {
        self.log.requests()
    }

    /// Records the size of the node's write that included the in-flight batch.
    pub const fn note_log_write(&mut self, bytes: usize) {
        self.log.note_write(bytes);
    }

    /// Called when the in-flight batch is durable.
    pub fn batch_written(&mut self, batch: WriteBatch) {
        let AfterSync { messages, forgotten } = self.log.end_write(batch);
        self.actions.extend(forgotten.into_iter().map(|shard| NodeAction::LogForgotten(shard).into()));
        self.complete(messages);
    }

    pub fn take_actions(&mut self) -> Vec<EngineAction> {
        std::mem::take(&mut self.actions)
    }

    /// Whether so much waits for the node's disk that no more entries are accepted.
    fn is_log_behind(&self) -> bool {
        self.log.bytes() + self.disk.gathered_elsewhere() > self.options.gathered_bytes_max
    }

    /// Whether the node has so many replicas that their batches are small, and their state does not stay in the CPU's cache.
    fn has_many_replicas(&self) -> bool {
        self.conditions.replicas >= MANY_REPLICAS
    }

    /// Prefetches the Raft group that is about to get a message.
    #[inline]
    pub fn expect_message(&self, shard: ShardId) {
        if self.has_many_replicas() {
            self.replicas.get(&shard).into_iter().for_each(|replica| prefetch_whole(replica.group()));
        }
    }

    /// How many replicas replay on one thread at startup, if this engine has `own`.
    fn per_thread(&self, own: usize) -> usize {
        own.max(self.conditions.replicas / self.options.threads)
    }

    fn mark_all(&mut self) {
        self.replicas.values_mut().for_each(|replica| self.run_queue.push(replica));
    }

    fn mark(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            self.run_queue.push(replica);
        }
    }

    fn run(&mut self, shard: ShardId, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let Some(mut replica) = self.replicas.lend(shard) else { return };
        replica.unschedule();
        if self.has_many_replicas() {
            replica.prefetch_parts();
            self.run_queue.next().and_then(|next| self.replicas.get(&next)).into_iter().for_each(prefetch_whole);
        }
        let mut group_actions = std::mem::take(&mut self.group_actions);
        let mut buffers = std::mem::take(&mut self.buffers);
        let mut turn = buffers.turn(now, wall, answers);
        replica.propose(self.conditions.is_crowded, &mut turn);
        self.send_term_checks(&mut replica);
        if !replica.log().backlog().is_empty() {
            // A replica can run several times in one turn.
            if self.run_queue.is_deferred(shard) {
                replica.log().backlog().end_turn();
            }
            self.apply(&mut replica, &mut group_actions, &mut turn);
        }
        while replica.failure().is_none() && replica.group_mut().collect(&mut group_actions) {
            self.carry_out(&mut replica, &mut group_actions, &mut turn);
        }
        if replica.follow_leadership(&mut turn) {
            self.leadership_changed(&replica);
        }
        if replica.log().backlog().awaits_next_turn() {
            self.run_queue.defer(shard);
        }
        replica.after_apply(&mut turn);
        self.drive_moves(&mut replica, &mut turn);
        self.drive_cross_shard(&mut replica, &mut turn);
        replica.follow_quarantine(&mut self.actions, now);
        if !replica.log().quarantine().is_active() {
            replica.group_mut().compact(self.options.window_bytes_max);
        } else if let Some(state) = replica.log_mut().take_unwritten_hard_state() {
            // After a restart, there may be no leader to tell it that its poison entry is committed.
            self.log.records_of(shard).state(shard.0, &state.encode());
        }
        self.start_spool_jobs(&mut replica);
        self.start_forks(&mut replica);
        if replica.is_tiered() {
            replica.drive_tier(&mut self.actions, &turn);
        }
        let per_thread = self.per_thread(self.replicas.len());
        replica.check_invariants();
        let snapshot = replica.is_snapshot_due(&self.options, per_thread);
        let more = replica.has_unproposed();
        if replica.reads().may_read_ahead(replica.log()) {
            self.run_queue.note_read_ahead(shard);
        }
        (self.group_actions, self.buffers) = (group_actions, buffers);
        self.replicas.take_back(replica);
        self.follow_snapshots(shard, snapshot);
        if more {
            self.mark(shard);
        }
    }

    fn carry_out(&mut self, replica: &mut Replica, group_actions: &mut GroupActions, turn: &mut Turn<'_>) {
        let shard = replica.shard();
        for message in group_actions.messages.drain(..) {
            self.send(replica, message);
        }
        self.log.expect(shard, &group_actions.entries);
        if let Some(point) = group_actions.snapshot.take() {
            tracing::info!(%shard, index = %point.index, "snapshot received");
            self.actions.extend(replica.install_snapshot(&point, turn).map(|old| Job::Discard(old).into()));
            self.log.records_of(shard).reset(shard.0, point.index.0, point.term.0);
            replica.follow_quarantine(&mut self.actions, turn.now);
            self.catalog_applied(replica);
            self.run_queue.note_new_state(shard);
        }
        if let Some(first) = group_actions.entries.first() {
            replica.overwritten(first.index, first.term);
        }
        if replica.is_tiered() {
            let commands = group_actions.entries.iter().filter(|entry| entry.kind == 0 && !entry.data.is_empty());
            commands.for_each(|entry| replica.fetch_for_appended(entry.index, &entry.data));
        }
        let has_entries = !group_actions.entries.is_empty();
        for entry in group_actions.entries.drain(..) {
            self.log.add_entry(shard, entry);
        }
        if let Some(state) = replica.log_mut().hard_state_to_write(group_actions.hard_state.take(), has_entries) {
            self.log.records_of(shard).state(shard.0, &state.encode());
        }
        self.log.hold(shard, group_actions.held.drain(..));
        for answer in group_actions.reads.drain(..) {
            replica.confirmed(answer.context, answer.index, turn);
        }
        if replica.follow_leadership(turn) {
            self.leadership_changed(replica);
        }
        if !group_actions.committed.is_empty() {
            self.apply(replica, group_actions, turn);
        }
    }

    fn apply(&mut self, replica: &mut Replica, group_actions: &mut GroupActions, turn: &mut Turn<'_>) {
        let shard = replica.shard();
        let began = self.apply_begins();
        replica.apply(&mut group_actions.committed, turn);
        while replica.log_mut().backlog_mut().take_new_chunk() {
            let data_bytes = replica.machine().bytes();
            replica.snapshots_mut().note_size(data_bytes);
            // A job would free it only after the whole replay.
            drop(replica.log_mut().keyspace_mut().and_then(Keyspace::take_garbage));
            crate::node::memory::process::purge_if_tight(self.shared.memory.plan());
            replica.apply(&mut group_actions.committed, turn);
        }
        self.count_apply_time(replica, began);
        replica.follow_quarantine(&mut self.actions, turn.now);
        // Keeps followers awake while clients write.
        self.is_active |= replica.pulse().is_written();
        self.actions
            .extend(replica.log_mut().keyspace_mut().and_then(Keyspace::take_garbage).map(|it| Job::Free(it).into()));
        self.actions.extend(
            replica
                .snapshots_mut()
                .take_marked()
                .map(Box::new)
                .map(|marked| NodeAction::Marked { shard, marked }.into()),
        );
        self.catalog_applied(replica);
    }

    fn complete(&mut self, parts: Vec<(ShardId, PendingMessages)>) {
        let mut parts = parts.into_iter().peekable();
        while let Some((shard, held)) = parts.next() {
            if let Some((next, _)) = parts.peek() {
                self.expect_message(*next);
            }
            if !held.messages.is_empty()
                && let Some(mut replica) = self.replicas.lend(shard)
            {
                held.messages.into_iter().for_each(|message| self.send(&mut replica, message));
                self.replicas.take_back(replica);
            }
            let Some(replica) = self.replicas.get_mut(&shard) else { continue };
            replica.group_mut().persisted(held.number);
            if replica.group().has_work(self.options.window_bytes_max)
                || !replica.only_awaits_peers(self.catalog.as_deref())
            {
                self.run_queue.push(replica);
            }
        }
    }

    fn send(&mut self, replica: &mut Replica, mut message: Message) {
        if let Some(point) = snapshot_point(&message) {
            let Some(node) = self.peers.homes().get(&ReplicaId(message.to)) else { return };
            return snapshots::send_snapshot(replica, node.clone(), message, point.index);
        }
        self.peers.send(replica, &mut message);
    }

    fn leadership_changed(&mut self, replica: &Replica) {
        let (shard, term) = (replica.shard(), replica.group().term());
        if replica.group().leads_surely() {
            tracing::info!(%shard, replica = %replica.id(), %term, "became the leader");
        } else {
            tracing::info!(%shard, replica = %replica.id(), %term, leader = ?replica.group().leader(), "is no longer the leader");
        }
        self.actions.push(EngineAction::StatusChanged);
    }

    fn catalog_applied(&mut self, replica: &Replica) {
        if let Some(catalog) = replica.catalog().filter(|c| c.revision > self.revision()) {
            self.adopt_catalog(Arc::clone(catalog));
        }
    }
}
