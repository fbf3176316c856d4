//! The multi-Raft engine: all replicas of a node in one loop, without sockets, files or clocks. It takes requests, messages and ticks, and
//! produces messages, log records, replies and [`NodeAction`]s. The I/O shell drives it, and so does the simulation.
//!
//! In one turn, every replica with work proposes its new writes as one batch and sends one ReadIndex request for all its `strong` reads.
//! The log records of all groups go into one write batch, so that one fsync serves them all (group commit). Committed entries are applied
//! and answered. Acknowledgements and votes are sent only after their batch is on disk.
//!
//! Invariant: at most one batch is being written. The next one accumulates meanwhile.

mod activity;
mod admission;
mod backups;
mod clocks;
mod disk_space;
mod eviction;
mod leaders;
pub mod long;
pub mod memory;
mod migration;
mod old_copy;
mod options;
mod peers;
pub(super) mod pulse;
pub mod readiness;
mod removal;
pub(super) mod script_pace;
mod snapshots;
mod spools;
mod txn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use self::snapshots::Snapshots;
use super::answers::{Answers, Ticket};
use super::machine::{FrozenMachine, Machine, Marked};
use super::members;
use super::migration::{Bucket, Waits};
use super::replica::{REMOVALS_MAX, Replica, Shared, Tick, Turn, TurnBuffers};
use super::spool::SpoolJob;
use crate::consensus::{GroupActions, Message, PendingMessages, SnapshotPoint, encode_message, snapshot_point};
use crate::keyspace::{Garbage, Keyspace, Random};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{Kind, RefusalReason, ReplicaStatus, RequestHead, put_message};
use crate::protocol::reports::verification::MarkId;
use crate::storage::WriteBatch;
use crate::topology::{Catalog, CatalogCommand, Level, LogTime, NodeName, ReplicaId, Revision, ShardId};
use admission::can_be_logged;
use memory::Memory;
use script_pace::ScriptPace;

pub use clocks::Clocks;
pub use disk_space::{Disks, LEAST_BYTES, LOOK_TICKS as DISK_LOOK_TICKS, Room, ShardRoom};
pub use leaders::{HandOver, HandOvers};
pub use old_copy::{Extent, OldCopy};
pub use options::{CLOCK_OFF_MAX, EngineOptions};
use peers::Hurry;
pub use peers::PeerOutbox;

/// The timer interval.
pub const TICK: Duration = Duration::from_millis(25);
/// Ticks between two checks for expired keys, and for requests that have waited too long.
const CHECK_TICKS: u64 = 4;
/// Ticks between two steps of a membership change, and between two checks of leader placement.
const MEMBERS_TICKS: u64 = 4;
/// How long an operator's request may wait for its entry.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes queued for a peer. A peer that lets this much accumulate is effectively unreachable.
const PEER_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Work that the engine delegates to the I/O shell.
pub enum NodeAction {
    /// Send a snapshot, and then its Raft message, to a replica that is too far behind.
    SendSnapshot {
        shard: ShardId,
        to: ReplicaId,
        /// The node of the receiver.
        node: NodeName,
        message: Message,
        state: FrozenMachine,
    },
    /// Write a snapshot to disk, then call [`Engine::snapshot_written`].
    WriteSnapshot { shard: ShardId, point: SnapshotPoint, state: FrozenMachine },
    /// Process the snapshot that a replica took at a mark.
    Marked { shard: ShardId, marked: Marked },
    /// Free this on another thread.
    Garbage(Garbage),
    /// Free a discarded state machine on another thread.
    Discard(Machine),
    /// Run this on another thread, then call [`Engine::spool_job_done`].
    Spool(SpoolJob),
    /// The catalog has a new revision.
    CatalogChanged(Arc<Catalog>),
    /// Tell the proxies: a replica's role changed.
    StatusChanged,
    /// There is a new peer to connect to.
    PeersChanged,
    /// The log has durably dropped the entries of a shard whose replica was removed.
    LogForgotten(ShardId),
    /// The node's data directory was rolled back, and the node must exit.
    OldCopy(OldCopy),
}

/// The replicas of one node.
pub struct Engine {
    options: EngineOptions,
    node: NodeName,
    /// Boxed, because each turn removes and reinserts a replica, which would otherwise move it and its neighbours in the map.
    replicas: BTreeMap<ShardId, Box<Replica>>,
    dirty: Vec<ShardId>,
    /// Shards whose leaders here can execute reads speculatively.
    asking: Vec<ShardId>,
    spares_messages: bool,
    stops: bool,
    /// The cluster's feature level, as adopted by this node.
    level: Level,
    catalog: Option<Arc<Catalog>>,
    homes: BTreeMap<ReplicaId, NodeName>,
    peers: BTreeMap<NodeName, PeerOutbox>,
    lost_peers: BTreeMap<NodeName, Hurry>,
    /// The connected nodes that have leader leases enabled.
    lease_keepers: BTreeSet<NodeName>,
    clocks: Clocks,
    disks: Disks,
    backups: backups::BackupReports,
    acknowledged: old_copy::Acknowledged,
    /// The rate limiter for outgoing slot migrations.
    bucket: Bucket,
    /// The write latency that clients see.
    waits: Waits,
    /// Whether a shard here had a migration in progress at the last check.
    slots_move: bool,
    /// When the last tick came.
    ticked: Option<Moment>,
    /// Messages between shards whose leaders are both here.
    local_messages: VecDeque<(Kind, Vec<u8>)>,
    memory: Memory,
    batch: WriteBatch,
    /// Requests received since the last batch was taken.
    requests: usize,
    parts: Vec<(ShardId, PendingMessages)>,
    /// The messages that wait for the batch being written, and the tick at which the disk counts as hung.
    in_flight: Option<(Vec<(ShardId, PendingMessages)>, u64)>,
    script_pace: ScriptPace,
    forgetting: removal::Forgetting,
    actions: Vec<NodeAction>,
    group_actions: GroupActions,
    buffers: TurnBuffers,
    ticks: u64,
    activity: activity::Activity,
    /// The snapshot scheduler.
    snapshots: Snapshots,
    random: Random,
}

impl Engine {
    /// Creates an engine without replicas. `seed` seeds the random bits of entries.
    pub fn new(node: NodeName, options: EngineOptions, seed: u64) -> Self {
        Self {
            options,
            node,
            replicas: BTreeMap::new(),
            dirty: Vec::new(),
            asking: Vec::new(),
            spares_messages: false,
            stops: false,
            level: Level::FIRST,
            catalog: None,
            homes: BTreeMap::new(),
            peers: BTreeMap::new(),
            lost_peers: BTreeMap::new(),
            lease_keepers: BTreeSet::new(),
            clocks: Clocks::default(),
            disks: Disks::default(),
            backups: backups::BackupReports::default(),
            acknowledged: old_copy::Acknowledged::default(),
            bucket: Bucket::new(options.moves.bytes_per_second),
            waits: Waits::default(),
            slots_move: false,
            ticked: None,
            local_messages: VecDeque::new(),
            memory: Memory::new(options.memory_bytes_max),
            batch: WriteBatch::default(),
            requests: 0,
            parts: Vec::new(),
            in_flight: None,
            script_pace: ScriptPace::default(),
            forgetting: removal::Forgetting::default(),
            actions: Vec::new(),
            group_actions: GroupActions::default(),
            buffers: TurnBuffers::default(),
            ticks: 0,
            activity: activity::Activity::default(),
            snapshots: Snapshots::default(),
            random: Random::new(seed),
        }
    }

    /// Adds a replica. Its state machine and its Raft group must be at the same index.
    pub fn add_replica(&mut self, mut replica: Replica) {
        let shard = replica.shard();
        let shared =
            Shared { memory: self.memory.clone(), waits: self.waits.clone(), script_pace: self.script_pace.clone() };
        replica.log_mut().adopt_level(self.level);
        replica.attach(shared, &self.options, self.random.next());
        spools::limit_spool(&mut replica, &self.options, &self.disks);
        if replica.log().needs_reset() {
            let start = replica.group().applied();
            self.batch.reset(shard.0, start.index.0, start.term.0);
        }
        replica.schedule(&mut self.dirty);
        self.replicas.insert(shard, Box::new(replica));
        if shard == ShardId::CATALOG {
            self.follow_catalog_machine();
        }
    }

    pub fn replica(&self, shard: ShardId) -> Option<&Replica> {
        self.replicas.get(&shard).map(Box::as_ref)
    }

    /// Mutable access to a shard's replica. Also schedules it to run.
    pub fn replica_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.mark(shard);
        self.replicas.get_mut(&shard).map(Box::as_mut)
    }

    /// All replicas, by shard.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().map(Box::as_ref)
    }

    /// The memory that the replicas share.
    pub const fn memory(&self) -> &Memory {
        &self.memory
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
    pub fn take_on(&mut self, level: Level) {
        self.level = self.level.max(level);
        self.replicas.values_mut().for_each(|replica| replica.log_mut().adopt_level(self.level));
        self.configure_memory();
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
        self.requests += 1;
        if head.kind.is_write() {
            self.take_room(body.len());
        }
        self.activity.note();
        let Some(replica) = self.replicas.get_mut(&head.shard) else {
            return answers.refuse(ticket, RefusalReason::NoReplica, None);
        };
        if head.kind.is_write() && self.batch.len() > self.options.gathered_bytes_max {
            return answers.refuse(ticket, RefusalReason::Busy, None);
        }
        replica.request(head, body, ticket, &mut Turn { seed, ..self.buffers.turn(now, wall, answers) });
        self.mark(head.shard);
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
        self.activity.note();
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

    /// Advances all timers by one tick.
    pub fn tick(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let (before, passed) = (self.ticks, 1 + self.activity.take_slept());
        self.ticks += passed;
        let scripts_wait = !self.script_pace.has_room();
        if let Some(before) = self.ticked.replace(now) {
            let late = now.since(before).saturating_sub(TICK * passed as u32);
            self.pace_moves(late, now);
            self.script_pace.tick(late);
        }
        self.hurry_elections();
        self.tick_eviction();
        let ticks = self.ticks;
        let due = |every: u64| ticks / every != before / every;
        if due(clocks::TELL_TICKS) {
            self.follow_clocks(now, wall);
        }
        if due(MEMBERS_TICKS) {
            self.place_leaders(now);
            self.note_acknowledged();
        }
        let probe_ticks = self.options.probe_ticks();
        let sweepers = self.replicas.values().filter(|replica| due(CHECK_TICKS) && replica.log().has_expired()).count();
        if sweepers > 0 {
            self.activity.note();
        }
        let removals_max = REMOVALS_MAX / sweepers.clamp(1, REMOVALS_MAX);
        for replica in self.replicas.values_mut() {
            let mut turn = self.buffers.turn(now, wall, answers);
            if replica.failure().is_some() {
                replica.abandon(RefusalReason::Loading, &mut turn);
                continue;
            }
            (0..passed.min(activity::TICKS_OF_SLEEP)).for_each(|_| replica.group_mut().tick());
            let spool_bytes = spools::limit_spool(replica, &self.options, &self.disks);
            let keeps = |id| {
                let home = self.homes.get(id);
                home.is_some_and(|home| *home == self.node || self.lease_keepers.contains(home))
            };
            let leases = self.options.reads.lease && replica.group().members().voters.iter().all(keeps);
            let (catalog, checks, probes) = (self.catalog.as_deref(), due(CHECK_TICKS), due(probe_ticks));
            replica.tick(&Tick { catalog, spool_bytes, leases, checks, removals_max, probes }, &mut turn);
            if let Some(catalog) = catalog.filter(|_| due(MEMBERS_TICKS)) {
                members::reconcile((replica.shard(), replica.id()), replica.group_mut(), catalog);
            }
            replica.schedule(&mut self.dirty);
        }
        if scripts_wait {
            self.activity.note();
            // The list is popped from the end, so the replica whose scripts have waited longest runs first.
            self.dirty
                .sort_by_key(|shard| std::cmp::Reverse(self.replicas.get(shard).map(|it| it.log().backlog().ran_at())));
        }
        if due(migration::LOOK_TICKS) {
            self.look_at_moves(now, wall, answers);
        }
    }

    /// Sends fewer messages while CPU is scarce, at the cost of slower replies when another node fails.
    pub const fn spare_messages(&mut self, spares: bool) {
        self.spares_messages = spares;
    }

    /// Runs all replicas that have work, until none has.
    pub fn turn(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let mut may_evict = true;
        loop {
            while let Some(shard) = self.dirty.pop() {
                self.run(shard, now, wall, answers);
            }
            if self.deliver_local_messages(now, wall, answers)
                || (std::mem::take(&mut may_evict) && self.evict(now, wall))
            {
                continue;
            }
            if self.in_flight.is_some() || !self.batch.is_empty() || self.parts.is_empty() {
                return;
            }
            // There is nothing to write, so the pending messages need not wait for a sync.
            let parts = std::mem::take(&mut self.parts);
            self.complete(parts);
        }
    }

    /// Speculatively executes the reads that wait for a ReadIndex response. Call it after the requests have been sent.
    pub fn read_ahead(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let mut turn = self.buffers.turn(now, wall, answers);
        for shard in self.asking.drain(..) {
            self.replicas.get_mut(&shard).into_iter().for_each(|replica| replica.read_ahead(&mut turn));
        }
    }

    /// Takes the next batch to write and sync, unless it is empty or another is in flight.
    pub fn take_batch(&mut self) -> Option<WriteBatch> {
        if self.in_flight.is_some() || self.batch.is_empty() {
            return None;
        }
        let mut parts = std::mem::take(&mut self.parts);
        if planted::is(Bug::AcknowledgedBeforeSync) {
            self.complete(std::mem::take(&mut parts));
        }
        self.in_flight = Some((parts, self.ticks + leaders::hangs_after(self.batch.len())));
        self.requests = 0;
        self.forgetting_taken();
        if self.disks.room() < Room::Enough {
            self.batch.make_room();
        }
        Some(std::mem::take(&mut self.batch))
    }

    /// The number of requests since the last batch was taken, which predicts how many will arrive while this one is written.
    pub const fn requests_since_batch(&self) -> usize {
        self.requests
    }

    /// Called when the in-flight batch is durable.
    pub fn batch_written(&mut self, mut batch: WriteBatch) {
        if self.batch.is_empty() {
            batch.clear();
            self.batch = batch;
        }
        self.forgetting_written();
        if let Some((parts, _)) = self.in_flight.take() {
            self.complete(parts);
        }
    }

    /// Takes the actions for the I/O shell.
    pub fn take_actions(&mut self) -> Vec<NodeAction> {
        std::mem::take(&mut self.actions)
    }

    /// The status of each data replica, which proxies use for routing.
    pub fn statuses(&self, now: Moment, wall: LogTime) -> impl Iterator<Item = ReplicaStatus> + '_ {
        self.replicas.values().filter(|r| r.shard() != ShardId::CATALOG).map(move |r| r.status(now, wall))
    }

    fn mark_all(&mut self) {
        let shards: Vec<ShardId> = self.replicas.keys().copied().collect();
        shards.into_iter().for_each(|shard| self.mark(shard));
    }

    fn mark(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.schedule(&mut self.dirty);
        }
    }

    fn run(&mut self, shard: ShardId, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let Some(mut replica) = self.replicas.remove(&shard) else { return };
        replica.unschedule();
        let mut group_actions = std::mem::take(&mut self.group_actions);
        let mut buffers = std::mem::take(&mut self.buffers);
        let mut turn = buffers.turn(now, wall, answers);
        replica.propose(self.spares_messages, &mut turn);
        if !replica.log().backlog().is_empty() {
            self.apply(&mut replica, &mut group_actions, &mut turn);
        }
        while replica.failure().is_none() && replica.group_mut().collect(&mut group_actions) {
            self.carry_out(&mut replica, &mut group_actions, &mut turn);
        }
        if replica.follow_leadership(&mut turn) {
            self.leadership_changed(&replica);
        }
        replica.after_apply(&mut turn);
        self.drive_moves(&mut replica, &mut turn);
        self.drive_cross_shard(&mut replica, &mut turn);
        replica.group_mut().compact(self.options.window_bytes_max);
        self.start_spool_jobs(&mut replica);
        let snapshot =
            replica.snapshots().is_due(&self.options, replica.share().accounted_bytes(), self.replicas.len() + 1);
        let more = replica.has_unproposed();
        if replica.reads().may_read_ahead(replica.log()) {
            self.asking.push(shard);
        }
        (self.group_actions, self.buffers) = (group_actions, buffers);
        self.replicas.insert(shard, replica);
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
        if let Some(point) = group_actions.snapshot.take() {
            tracing::info!(%shard, index = %point.index, "snapshot received");
            self.actions.extend(replica.install_snapshot(&point, turn).map(NodeAction::Discard));
            self.batch.reset(shard.0, point.index.0, point.term.0);
            self.catalog_applied(replica);
        }
        if let Some(first) = group_actions.entries.first() {
            replica.overwritten(first.index, first.term);
        }
        let has_entries = !group_actions.entries.is_empty();
        for entry in group_actions.entries.drain(..) {
            self.batch.entry(shard.0, entry.index.0, entry.term.0, entry.kind, &entry.data);
        }
        if let Some(state) = replica.log_mut().hard_state_to_write(group_actions.hard_state.take(), has_entries) {
            self.batch.state(shard.0, &state.encode());
        }
        self.parts.extend(group_actions.held.drain(..).map(|held| (shard, held)));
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
        replica.snapshots_mut().count_time(self.apply_time_since(began));
        self.actions.extend(replica.log_mut().keyspace_mut().and_then(Keyspace::take_garbage).map(NodeAction::Garbage));
        self.actions.extend(replica.snapshots_mut().take_marked().map(|marked| NodeAction::Marked { shard, marked }));
        self.catalog_applied(replica);
    }

    fn complete(&mut self, parts: Vec<(ShardId, PendingMessages)>) {
        for (shard, held) in parts {
            let Some(mut replica) = self.replicas.remove(&shard) else { continue };
            for message in held.messages {
                self.send(&mut replica, message);
            }
            replica.group_mut().persisted(held.number);
            self.replicas.insert(shard, replica);
            self.mark(shard);
        }
    }

    fn send(&mut self, replica: &mut Replica, mut message: Message) {
        let to = ReplicaId(message.to);
        let Some(node) = self.homes.get(&to) else { return };
        if let Some(point) = snapshot_point(&message) {
            let (shard, node) = (replica.shard(), node.clone());
            // A message that waited for the disk, or was created during apply, may refer to a different index than the state's.
            let is_current = replica.log().state_index() == point.index && replica.log().backlog().is_empty();
            match replica.machine().freeze().filter(|_| is_current) {
                Some(state) => self.actions.push(NodeAction::SendSnapshot { shard, to, node, message, state }),
                None => replica.group_mut().report_snapshot(to, false),
            }
            return;
        }
        let Some(outbox) = self.peers.get_mut(node) else { return };
        if !outbox.connected || outbox.frames.len() + outbox.long.bytes() > PEER_BYTES_MAX {
            return;
        }
        if self.level > Level::FIRST {
            replica.group().annotate(&mut message);
        }
        if outbox.level > Level::FIRST && outbox.long.want(replica.shard(), &message) {
            return outbox.long.put(replica.shard(), &message);
        }
        put_message(&mut outbox.frames, Kind::Raft, |out| {
            out.extend_from_slice(&replica.shard().0.to_le_bytes());
            encode_message(&message, out);
        });
    }

    fn leadership_changed(&mut self, replica: &Replica) {
        let (shard, term) = (replica.shard(), replica.group().term());
        if replica.group().leads_surely() {
            tracing::info!(%shard, replica = %replica.id(), %term, "became the leader");
        } else {
            tracing::info!(%shard, replica = %replica.id(), %term, leader = ?replica.group().leader(), "is no longer the leader");
        }
        self.actions.push(NodeAction::StatusChanged);
    }

    fn catalog_applied(&mut self, replica: &Replica) {
        if let Some(catalog) = replica.catalog().filter(|c| c.revision > self.revision()) {
            self.adopt_catalog(Arc::clone(catalog));
        }
    }

    fn follow_catalog_machine(&mut self) {
        let found = self.replicas.get(&ShardId::CATALOG).and_then(|r| r.catalog().cloned());
        found.into_iter().for_each(|catalog| self.adopt_catalog(catalog));
    }
}
