//! A node's event handling: the I/O shell's role, with simulated threads, sockets, disks and clocks.

pub mod scheduler;
pub mod snapshots;
pub mod sockets;
pub mod tasks;

use std::collections::{BTreeMap, VecDeque};

use pontoon::consensus::SnapshotPoint;
use pontoon::keyspace::{Ceiling, Entry};
use pontoon::net::Moment;
use pontoon::node::TICK;
use pontoon::node::forks::{ForkDone, ForkJob};
use pontoon::node::machine::FrozenMachine;
use pontoon::node::spool::SpoolJob;
use pontoon::node::tier::{TierDone, TierJob};
use pontoon::node::workers::Scope;
use pontoon::topology::Level;
use pontoon::topology::{LogTime, ReplicaId, ShardId, Term};

use self::scheduler::Task;
use self::snapshots::Transfer;
use super::faults::{self, Fault};
use super::member::Running;
use super::streams::{Host, Parcel, StreamId};
use super::world::{Block, Due, World};

/// The maximum time until peers notice that a process has died.
pub const LOSS_HEARD_MAX_US: u64 = 30_000;
/// No lease lasts for so long.
const LEASES_OVER_US: u64 = 2_000_000;

/// An event for a node.
pub enum Happening {
    Tick,
    DelayOver(Task),
    LeasesOver,
    Message { from: usize, epoch: u64, payload: Vec<u8> },
    Stream { stream: StreamId, parcel: Parcel },
    BatchDone,
    ForkRuns(Box<ForkJob>),
    ForkEnds(Box<ForkDone>),
    TierJobRuns { job: Box<TierJob>, then_us: u64 },
    TierJobEnds(Box<TierDone>),
    SpoolWork(SpoolJob),
    SnapshotDone { shard: ShardId, replica: ReplicaId, point: SnapshotPoint, state: FrozenMachine },
    StateComes(Box<Transfer>),
    StateDone { number: u64 },
    StateSent { shard: ShardId, from: ReplicaId, to: ReplicaId, arrived: bool },
    Connected { to: usize },
    Lost { to: usize, refused: bool },
}

impl Happening {
    /// The event's source. Events from one source stay in order.
    fn source(&self) -> (u8, u64) {
        match self {
            Self::Message { from, .. } => (0, *from as u64),
            Self::Connected { to } | Self::Lost { to, .. } => (0, *to as u64),
            Self::Stream { stream, .. } => (1, *stream),
            Self::Tick | Self::LeasesOver => (2, 0),
            Self::BatchDone => (3, 0),
            Self::SnapshotDone { shard, .. } => (4, shard.0),
            Self::StateComes(transfer) => (5, transfer.number),
            Self::StateDone { number } => (5, *number),
            Self::StateSent { to, .. } => (6, to.0),
            Self::SpoolWork(job) => (7, job.shard.0),
            Self::DelayOver(_) => (8, 0),
            Self::ForkRuns(_) | Self::ForkEnds(_) | Self::TierJobRuns { .. } | Self::TierJobEnds(_) => (9, 0),
        }
    }

    /// The task whose stall holds the event back. The others only leave input for a task.
    fn handler(&self, running: &Running) -> Option<Task> {
        match self {
            Self::DelayOver(_) | Self::Message { .. } | Self::BatchDone => None,
            Self::Stream { stream, .. } if running.sockets.has_task(*stream) => None,
            Self::ForkRuns(_) | Self::ForkEnds(_) | Self::TierJobRuns { .. } | Self::TierJobEnds(_) => {
                Some(Task::Forks)
            }
            _ => Some(Task::Main),
        }
    }
}

impl World {
    pub fn node_now(&self, node: usize) -> (Moment, LogTime) {
        let clock = &self.members[node].clock;
        (clock.now(self.now_us), clock.wall(self.now_us))
    }

    /// The process of a node that is known to run.
    pub fn running(&mut self, node: usize) -> &mut Running {
        self.members[node].running.as_mut().expect("the node runs")
    }

    /// Starts a node. If its disk rejects writes, it retries later.
    pub fn start(&mut self, node: usize) {
        let (catalog, limits) = (std::sync::Arc::clone(&self.catalog), self.limits);
        let started = self.members[node].start(&catalog, limits, &mut self.random).map_err(|e| e.to_string());
        if let Err(error) = started.and_then(|()| self.act(node)) {
            return self.died(node, &error);
        }
        self.invariants.started(node);
        self.running(node).since_us = self.now_us;
        let phase = self.random.within(0, TICK.as_micros() as u64);
        self.send_to(node, phase, Happening::Tick);
        let over = self.members[node].clock.takes_us(LEASES_OVER_US);
        self.send_to(node, over, Happening::LeasesOver);
        for other in self.neighbours(node) {
            if self.members[other].running.is_some() {
                // After any pending notifications of its previous exit.
                let (out, back) = (LOSS_HEARD_MAX_US + self.delay(), LOSS_HEARD_MAX_US + self.delay());
                self.send_to(node, out, Happening::Connected { to: other });
                self.send_to(other, back, Happening::Connected { to: node });
            }
        }
        // Its replicas reach their engines before anything else happens.
        let delays_per_mille = std::mem::take(&mut self.running(node).scheduler.delays_per_mille);
        self.run_tasks(node);
        self.members[node].running.iter_mut().for_each(|it| it.scheduler.delays_per_mille = delays_per_mille);
    }

    /// Ends the process. With `power`, its disk also loses unsynced writes.
    pub fn end(&mut self, node: usize, power: bool) {
        let fate = self.random.below(3);
        let member = &mut self.members[node];
        if let Some(Running { batch: Some(batch), log, .. }) = member.running.as_mut() {
            // Any part of the in-flight batch may have been written.
            let _ = match fate {
                0 => Ok(()),
                1 => log.write(batch),
                _ => log.write(batch).and_then(|()| log.sync()),
            };
        }
        for transfer in member.end() {
            self.answer_transfer(&transfer, false);
        }
        let member = &mut self.members[node];
        member.off = power;
        if power {
            member.disk.crash();
        } else {
            member.disk.kill();
        }
        self.end_streams_of(Host::Node(node));
        for other in self.neighbours(node) {
            self.links[other][node].cut();
            self.links[node][other].cut();
            let delay = self.random.within(500, LOSS_HEARD_MAX_US);
            let refused = !power || self.random.per_mille(500);
            self.send_to(other, delay, Happening::Lost { to: node, refused });
        }
    }

    /// Resumes a paused node. Input that waits on different sockets is delivered in any order.
    pub fn resume(&mut self, node: usize) {
        self.members[node].paused = false;
        let mut queues: BTreeMap<(u8, u64), VecDeque<Happening>> = BTreeMap::new();
        for happening in std::mem::take(&mut self.members[node].backlog) {
            queues.entry(happening.source()).or_default().push_back(happening);
        }
        while !queues.is_empty() {
            let source = *queues.keys().nth(self.random.below(queues.len())).expect("one of them");
            // A socket is read until it is empty, or a while.
            for _ in 0..self.random.within(1, 20) {
                let Some(happening) = queues.get_mut(&source).and_then(VecDeque::pop_front) else { break };
                self.handle(node, happening);
            }
            queues.retain(|_, queue| !queue.is_empty());
        }
        self.run_tasks(node);
    }

    /// Lets a stalled task continue.
    pub fn end_stall(&mut self, node: usize, task: Task) {
        let member = &mut self.members[node];
        let Some(running) = member.running.as_mut() else { return };
        running.scheduler.end_stall(task);
        // They arrived before anything that a pause holds back.
        running.held.remove(&task).into_iter().flatten().rev().for_each(|held| member.backlog.push_front(held));
        if !member.paused {
            self.resume(node);
        }
    }

    /// Delivers the frames that a blocked link held back, in order.
    pub fn let_go(&mut self, from: usize, to: usize) {
        for (epoch, payload) in std::mem::take(&mut self.links[from][to].held) {
            self.arrive(to, Happening::Message { from, epoch, payload });
        }
    }

    /// The connections between two nodes break and are made again.
    pub fn reconnect(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.links[from][to].cut();
            let (lost, again) = (self.random.within(100, 5_000), self.random.within(6_000, 60_000));
            self.send_to(from, lost, Happening::Lost { to, refused: false });
            if self.members[to].running.is_some() {
                self.send_to(from, again, Happening::Connected { to });
            }
        }
    }

    /// Posts a call to a shard's engine, if the node runs.
    fn call(&mut self, node: usize, shard: ShardId, call: impl FnOnce(Scope<'_>) + Send + 'static) {
        if let Some(running) = &self.members[node].running {
            running.engines().post(shard, call);
            self.run_tasks(node);
        }
    }

    /// Forces a node to write a snapshot.
    pub fn snapshot(&mut self, node: usize, shard: ShardId) {
        self.call(node, shard, move |it| it.engine.snapshot(shard));
    }

    /// A node gives its leadership away, if it has it.
    pub fn transfer(&mut self, shard: ShardId, node: usize, target: usize) {
        let Some(record) = self.catalog.shard(shard) else { return };
        let Some(to) = record.replica_on(&self.members[target].name).map(|r| r.id) else { return };
        self.call(node, shard, move |it| {
            if let Some(replica) = it.engine.replica_mut(shard) {
                replica.group_mut().transfer(to);
            }
        });
    }

    /// Makes the shard's next write pause all writes, as if it or an earlier one had added far more than its size. The workloads' values are
    /// too small for that.
    pub fn lower_ceiling(&mut self, shard: ShardId) {
        let Some(node) = self.leader(shard) else { return };
        self.call(node, shard, move |it| {
            let Some(replica) = it.engine.replica_mut(shard) else { return };
            let Some(keyspace) = replica.keyspace().filter(|it| it.level() >= Level::OLDEST) else { return };
            let mut entry = Vec::new();
            let ceiling = if keyspace.log_time().get() % 3 == 0 {
                // Under scarcity, this size would also limit blocked clients, to less than any node offers them.
                Ceiling { pause_bytes: 0, reply_bytes: 0, is_scarce: false, ..keyspace.ceiling() }
            } else if keyspace.log_time().get() % 2 == 0 {
                Ceiling { grant_bytes: 0, ..keyspace.ceiling() }
            } else {
                Ceiling { pause_bytes: 0, ..keyspace.ceiling() }
            };
            Entry::Ceiling { time: keyspace.log_time(), ceiling }.encode(keyspace.level(), &mut entry);
            // It may no longer lead.
            _ = replica.group_mut().propose([entry.into()]);
        });
    }

    /// Asks a leader to transfer leadership to another replica. It may decline.
    pub fn give_way(&mut self, node: usize, shard: ShardId, to: ReplicaId, term: Term, is_urgent: bool) {
        self.tell(|| format!("shard {shard}: node {node} is asked to give way to {to}"));
        self.call(node, shard, move |it| {
            drop(it.engine.give_leadership(shard, to, term, "they are spread", is_urgent))
        });
    }

    /// Delivers an event to a node, unless it predates a restart.
    pub fn deliver(&mut self, node: usize, life: u64, happening: Happening) {
        if self.members[node].life == life && self.members[node].running.is_some() {
            self.arrive(node, happening);
        } else {
            self.discard(happening);
        }
    }

    /// Drops an event for a process that has ended.
    fn discard(&mut self, happening: Happening) {
        if let Happening::StateComes(transfer) = happening {
            self.answer_transfer(&transfer, false);
        }
    }

    /// Handles input on a proxy's connection.
    pub fn node_gets(&mut self, node: usize, stream: StreamId, parcel: Parcel) {
        if self.members[node].running.is_some() {
            self.admit(node, Happening::Stream { stream, parcel });
        }
    }

    fn arrive(&mut self, node: usize, happening: Happening) {
        if self.members[node].running.is_none() {
            return;
        }
        if let Happening::Message { from, epoch, payload } = happening {
            let block = self.blocks.get(&(Host::Node(from), Host::Node(node))).copied();
            let link = &mut self.links[from][node];
            match block {
                _ if epoch != link.epoch => {}
                Some(Block::Lose) if sockets::may_be_lost(&payload) => {}
                Some(_) => link.held.push((epoch, payload)),
                None => self.admit(node, Happening::Message { from, epoch, payload }),
            }
            return;
        }
        self.admit(node, happening);
    }

    fn admit(&mut self, node: usize, happening: Happening) {
        if self.members[node].paused {
            self.members[node].backlog.push_back(happening);
        } else {
            self.handle(node, happening);
        }
    }

    fn handle(&mut self, node: usize, happening: Happening) {
        let Some(running) = self.members[node].running.as_mut() else { return self.discard(happening) };
        if let Some(task) = happening.handler(running).filter(|task| running.scheduler.is_stalled(*task)) {
            return running.held.entry(task).or_default().push(happening);
        }
        match happening {
            Happening::Tick => self.tick(node),
            Happening::DelayOver(task) => running.scheduler.end_delay(task),
            Happening::Message { from, epoch, payload } => self.read_link(node, from, epoch, payload),
            Happening::Stream { stream, parcel } => self.read_stream(node, stream, parcel),
            Happening::BatchDone => self.write_batch(node),
            Happening::ForkRuns(fork) => self.run_fork(node, *fork),
            Happening::ForkEnds(done) => self.end_fork(node, *done),
            Happening::TierJobRuns { job, then_us } => self.run_tier_job(node, *job, then_us),
            Happening::TierJobEnds(done) => self.end_tier_job(node, *done),
            Happening::SpoolWork(job) => {
                if let Some(error) = self.run_spool_job(node, job).filter(|error| is_power_cut(error)) {
                    self.died(node, &error);
                }
            }
            Happening::SnapshotDone { shard, replica, point, state } => {
                self.write_snapshot(node, (shard, replica), point, state);
            }
            Happening::StateComes(transfer) => self.offer_transfer(node, *transfer),
            Happening::StateDone { number } => self.finish_transfer(node, number),
            Happening::StateSent { shard, from, to, arrived } => {
                running.engines().post(shard, move |it| it.engine.snapshot_sent((shard, from), to, arrived));
                self.tell(|| format!("node {node} hears that its state of shard {shard} arrived at {to}: {arrived}"));
            }
            Happening::LeasesOver => {
                // It is tried again with the next start.
                let _ = if running.home.kept_leases_once() { running.home.forget_leases() } else { Ok(()) };
            }
            Happening::Connected { to } => self.open_link(node, to),
            Happening::Lost { to, refused } => self.close_link(node, to, refused),
        }
        self.run_tasks(node);
    }

    fn tick(&mut self, node: usize) {
        let (now, wall) = self.node_now(node);
        // Half of all process starts simulate a shortage of CPUs.
        let is_crowded = self.members[node].life.is_multiple_of(2);
        let readings = self.readings(node);
        self.running(node).supervisor.health_mut().tick(readings, now);
        self.running(node).supervisor.tick(1, is_crowded, now, wall);
        let next = self.members[node].clock.takes_us(TICK.as_micros() as u64);
        self.send_to(node, next, Happening::Tick);
        match self.follow_catalog(node) {
            Ok(()) => self.run_main(node),
            Err(error) => self.died(node, &error),
        }
        self.restart_if_beyond_repair(node);
        self.restart_if_poisoned(node);
    }

    /// The other replicas may be unable to repair one that has panicked. An operator then restarts it, and its retry succeeds.
    fn restart_if_poisoned(&mut self, node: usize) {
        if self.has_stopped_replica(node) && self.random.per_mille(15) {
            faults::down(self, node, false);
        }
    }

    pub fn has_stopped_replica(&self, node: usize) -> bool {
        let is_stopped = |running: &Running| running.replicas().any(|it| it.log().quarantine().is_stopped());
        self.members[node].running.as_ref().is_some_and(is_stopped)
    }

    /// A disk failure kills the process.
    pub fn died(&mut self, node: usize, error: &str) {
        let known = is_power_cut(error) || ["os error 5", "os error 28"].iter().any(|e| error.contains(e));
        assert!(known, "node {node} does not go on with its disk: {error}");
        let power = is_power_cut(error) || self.random.per_mille(300);
        self.end(node, power);
        let delay = self.random.within(50_000, 1_500_000);
        self.schedule(delay, Due::Undo(Fault::Down { node }));
    }
}

/// Whether a disk stopped because its machine did.
fn is_power_cut(error: &str) -> bool {
    error.contains("the machine has stopped")
}

impl super::world::Link {
    fn cut(&mut self) {
        self.epoch += 1;
        self.held.clear();
    }
}
