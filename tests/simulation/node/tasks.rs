//! Runs a node's tasks as `node::shell::server` does: its main thread, its engines, its log and their jobs.

use pontoon::node::actions::{Job, NodeAction};
use pontoon::node::forks::{ForkDone, ForkJob};
use pontoon::node::shell::data_dir::NodeDataError;
use pontoon::node::shell::runtime::{proxy_link, roster};
use pontoon::node::supervisor::{Duty, Readings};
use pontoon::node::workers::Engines;
use pontoon::protocol::internal::frame::{Heartbeat, Kind, split_numbered};
use pontoon::protocol::reports::memory::SettingChange;
use pontoon::topology::CatalogCommand;

use super::scheduler::{Choice, Task};
use super::{Happening, is_power_cut};
use crate::tiering::stores::Caller;
use crate::world::World;

/// Tasks that run this often without time passing would keep a CPU busy forever.
const RUNS_AT_ONCE_MAX: usize = 100_000;
const TASK_DELAY_MAX_US: u64 = 1_000;

/// How often the mechanisms of a node with many tasks were exercised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskCounts {
    /// These include the steps of transactions.
    pub forked_reads: u64,
    pub forked_writes: u64,
    /// Stalls during which the engine had work.
    pub engine_stalls: u64,
    /// Syncs that served several engines.
    pub merged_batches: u64,
}

impl TaskCounts {
    pub fn add(&mut self, other: Self) {
        self.forked_reads += other.forked_reads;
        self.forked_writes += other.forked_writes;
        self.engine_stalls += other.engine_stalls;
        self.merged_batches += other.merged_batches;
    }
}

impl World {
    /// Runs the node's tasks until each is idle, delayed or stalled.
    pub fn run_tasks(&mut self, node: usize) {
        for _ in 0..RUNS_AT_ONCE_MAX {
            let member = &mut self.members[node];
            let Some(running) = member.running.as_mut().filter(|_| !member.paused) else { return };
            match running.scheduler.choose(&mut self.random) {
                Some(Choice::Run(task)) => self.run_task(node, task),
                Some(Choice::Delay(task)) => {
                    let delay = self.random.within(20, TASK_DELAY_MAX_US);
                    self.send_to(node, delay, Happening::DelayOver(task));
                }
                Some(Choice::Hold(task)) => {
                    self.task_counts.engine_stalls += u64::from(matches!(task, Task::Engine(_)))
                }
                // A late fault strikes once the step's output has left the process.
                None if self.trap.as_ref().is_some_and(|trap| trap.is_sprung()) && running.scheduler.hurry() => {}
                None => return self.pass_points(node, true),
            }
        }
        panic!("node {node} at {} us: its tasks wake each other endlessly", self.now_us);
    }

    fn run_task(&mut self, node: usize, task: Task) {
        match task {
            Task::Main => self.run_main(node),
            Task::Log => self.run_log(node),
            Task::Probe => self.running(node).engines().probe().take(|()| ()),
            Task::Engine(index) => self.run_engine(node, index),
            Task::Connection(id) => self.run_connection(node, id),
            Task::Forks => unreachable!("it is never spawned"),
        }
        if let Some(running) = self.members[node].running.as_mut() {
            running.poll(task);
        }
    }

    fn run_engine(&mut self, node: usize, index: usize) {
        let (times, running) = (self.node_now(node), self.running(node));
        let has_mail = running.engines().inbox(index).has_mail();
        let worker = running.worker_mut(index);
        if worker.engine().may_read_ahead() {
            Caller::Engine.runs(|| worker.read_ahead(|| times));
        }
        if has_mail {
            Caller::Engine.runs(|| worker.turn(|| times));
            let jobs = worker.take_jobs().collect();
            self.start_jobs(node, jobs);
            self.observe(node, index);
            self.pass_points(node, false);
        }
    }

    /// Checks the invariants on an engine's replicas.
    fn observe(&mut self, node: usize, index: usize) {
        let (now, _) = self.node_now(node);
        let running = self.members[node].running.as_ref().expect("it had its turn");
        let (engine, mut noted) = (running.worker(index).engine(), 0);
        for replica in engine.replicas().filter(|_| self.tells) {
            let (group, members) = (replica.group(), replica.group().members());
            let now = format!(
                "term {}, leads {}, voters {:?}, outgoing {:?}, learners {:?}",
                group.term(),
                group.leads_surely(),
                members.voters,
                members.voters_outgoing,
                members.learners
            );
            if self.told.get(&(node, replica.shard())) != Some(&now) {
                let (shard, id, at, end) = (replica.shard(), replica.id(), replica.applied(), group.last_index());
                println!("{:>9} node {node} shard {shard} replica {id} at {at} of {end}: {now}", self.now_us);
                self.told.insert((node, shard), now);
            }
        }
        for replica in engine.replicas() {
            // It may have the history from before the revert.
            if self.was_reverted && !replica.group().is_proven() {
                continue;
            }
            noted ^= self.invariants.observe(node, self.now_us, replica);
            self.invariants.spools.observe(node, self.now_us, replica, self.limits);
            self.delayed_us = replica.is_delayed(now).then_some(self.now_us).or(self.delayed_us);
        }
        self.clocks.note_leaders(engine, running.since_us, self.now_us);
        self.note(noted);
    }

    fn start_jobs(&mut self, node: usize, jobs: Vec<Job>) {
        for job in jobs {
            match job {
                Job::Fork(fork) => {
                    let delay = self.fork_delay();
                    self.send_to(node, delay, Happening::ForkRuns(Box::new(fork)));
                }
                Job::Tier(job) => self.start_tier_job(node, *job),
                Job::Free(_) | Job::Discard(_) => drop(job),
            }
        }
    }

    /// How long a fork waits for its thread, or takes to deliver its result.
    pub fn fork_delay(&mut self) -> u64 {
        match self.limits.delays_tasks {
            true if self.random.per_mille(10) => self.random.within(1_000, 30_000),
            true => self.random.within(0, 500),
            false => 0,
        }
    }

    pub(super) fn run_fork(&mut self, node: usize, fork: ForkJob) {
        let counts = &mut self.task_counts;
        *(if fork.is_write() { &mut counts.forked_writes } else { &mut counts.forked_reads }) += 1;
        let delay = self.fork_delay();
        self.send_to(node, delay, Happening::ForkEnds(Box::new(Caller::Job.runs(|| fork.run()))));
    }

    pub(super) fn end_fork(&mut self, node: usize, done: ForkDone) {
        let engines = self.running(node).engines();
        engines.post(done.shard(), move |it| it.engine.fork_done(done, it.now, it.wall, it.answers));
    }

    fn run_log(&mut self, node: usize) {
        let running = self.running(node);
        let Some(merged) = running.commit.next_batch() else { return };
        running.batch = Some(merged.batch);
        let is_merged = running.commit.batch_count() > 1;
        self.task_counts.merged_batches += u64::from(is_merged);
        let extra = self.members[node].sync_extra_us;
        let took = self.random.within(100, 2_000) + if extra > 0 { self.random.within(1_000, extra) } else { 0 };
        let took = took + self.members[node].sync_min_us;
        self.running(node).batch_began_us = self.now_us;
        self.send_to(node, took, Happening::BatchDone);
    }

    pub(super) fn readings(&self, node: usize) -> Readings {
        let running = self.members[node].running.as_ref().expect("the node runs");
        let under_way_us = if running.batch.is_some() { self.now_us - running.batch_began_us } else { 0 };
        Readings {
            syncs: running.syncs,
            sync_under_way: std::time::Duration::from_micros(under_way_us),
            proxy_heard: running.connections.any_proxy_heard(),
            ..Readings::default()
        }
    }

    pub(super) fn write_batch(&mut self, node: usize) {
        let readings = self.readings(node);
        let running = self.running(node);
        running.syncs = (readings.syncs.0 + 1, readings.syncs.1 + readings.sync_under_way);
        let mut batch = running.batch.take().expect("one is being written");
        if let Err(error) = running.log.write(&mut batch).and_then(|()| running.log.sync()) {
            return self.died(node, &error.to_string());
        }
        running.commit.written(batch, running.log.pinned_by(1));
        running.poll(Task::Log);
    }

    pub(super) fn run_main(&mut self, node: usize) {
        let (now, wall) = self.node_now(node);
        self.run_catalog(node);
        self.running(node).supervisor.receive();
        while let Some(duty) = self.members[node].running.as_mut().and_then(|it| it.supervisor.next_duty(now, wall)) {
            let running = self.running(node);
            let (supervisor, connections) = (&running.supervisor, &mut running.connections);
            match duty {
                Duty::Frame(key, Kind::Heartbeat, payload) => {
                    let heartbeat = Heartbeat::decode(&payload).expect("a heartbeat");
                    proxy_link::handle_heartbeat(supervisor, connections, key, heartbeat, now);
                }
                Duty::Frame(key, Kind::Proxy, payload) => {
                    proxy_link::handle_report(connections, key, &payload).expect("a proxy's report");
                }
                Duty::Frame(key, Kind::Reach, _) => roster::tell_reach(connections, key, now),
                Duty::Frame(_, Kind::Memory, payload) => {
                    let (_, json) = split_numbered(&payload).expect("a number");
                    if let Some(SettingChange::Events(change)) = serde_json::from_slice(json).expect("a setting") {
                        self.decide(&CatalogCommand::SetEvents { change });
                    }
                }
                Duty::Frame(key, Kind::Clients, payload) => {
                    roster::forward(connections, key, &payload, now).expect("a request for other proxies");
                }
                // Nodes learn from the catalog itself, and no queue here continues without a majority.
                Duty::Frame(_, Kind::Catalog | Kind::Orphan, _) => {}
                Duty::Frame(_, other, _) => panic!("node {node} receives {other:?}"),
                Duty::Closed(key) => connections.remove(key),
                Duty::Action(action) => self.carry_out(node, *action),
            }
        }
        self.continue_transfers(node);
        let Some(running) = self.members[node].running.as_mut() else { return };
        if running.supervisor.take_status_change() {
            proxy_link::push_status(&running.supervisor, &mut running.connections, now);
        }
        self.pass_points(node, false);
    }

    /// Runs the catalog's engine, which has no replica here, and announces a new catalog.
    fn run_catalog(&mut self, node: usize) {
        let (times, running) = (self.node_now(node), self.running(node));
        let jobs = running.supervisor.run_catalog(|| times).collect();
        if running.supervisor.take_new_catalog().is_some() {
            proxy_link::push_status(&running.supervisor, &mut running.connections, times.0);
        }
        self.start_jobs(node, jobs);
    }

    fn carry_out(&mut self, node: usize, action: NodeAction) {
        match action {
            NodeAction::SendSnapshot { shard, node: name, message, state, footprint, .. } => {
                self.send_snapshot(node, &name, shard, *message, state, footprint);
            }
            NodeAction::WriteSnapshot { shard, replica, point, state } => {
                self.invariants.snapshots += 1;
                let took = self.random.within(500, 40_000);
                self.send_to(node, took, Happening::SnapshotDone { shard, replica, point, state });
            }
            NodeAction::LogForgotten(shard) => {
                let running = self.running(node);
                let removed = running.home.snapshots().remove_all(shard).map_err(NodeDataError::from);
                if let Err(error) = removed.and_then(|()| running.home.end_removal(shard)) {
                    return self.died(node, &error.to_string());
                }
                running.removals.remove(&shard);
            }
            NodeAction::Spool(job) => {
                let took = self.random.within(50, 2_000 + self.members[node].sync_extra_us);
                self.send_to(node, took, Happening::SpoolWork(job));
            }
            NodeAction::SavePoison { shard, record } => {
                let saved = self.running(node).home.poison_files().save(shard, &record);
                if let Some(error) = saved.err().map(|error| error.to_string()).filter(|error| is_power_cut(error)) {
                    self.died(node, &error);
                }
            }
            NodeAction::Meet(_) => self.link_up(node),
            NodeAction::Failed(error) => self.died(node, &error.to_string()),
            NodeAction::Marked { .. } => {}
            NodeAction::OtherHistory { found, record } => {
                assert!(self.was_reverted, "node {node} without a revert: {found}");
                self.running(node).home.poison_files().save(found.shard, &record).expect("its disk works");
                self.count("sealed replicas");
                self.schedule(100_000, crate::world::Due::Undo(crate::faults::Fault::Falls { node }));
            }
            NodeAction::OldCopy(found) => panic!("node {node} lost what it had acknowledged: {found:?}"),
        }
    }
}

impl crate::member::Running {
    /// Makes a task runnable if it has more to do. Otherwise its mailboxes get its waker.
    pub(super) fn poll(&mut self, task: Task) {
        if matches!(task, Task::Connection(id) if !self.sockets.contains(id)) {
            return self.scheduler.remove(task);
        }
        let (engines, cx) = (self.engines(), &self.scheduler.context(task));
        let is_ready = match task {
            Task::Main => {
                let polled =
                    [engines.main().poll(cx), engines.inbox(Engines::CATALOG).poll(cx), self.verdicts.poll(cx)];
                polled.iter().any(|polled| polled.is_ready())
            }
            Task::Log => self.batch.is_none() && engines.log().poll(cx).is_ready(),
            Task::Probe => engines.probe().poll(cx).is_ready(),
            Task::Engine(index) => {
                self.worker(index).engine().may_read_ahead() || engines.inbox(index).poll(cx).is_ready()
            }
            Task::Connection(id) => self.sockets.is_ready(id, cx),
            Task::Forks => false,
        };
        if is_ready {
            self.scheduler.wake(task);
        }
    }
}
