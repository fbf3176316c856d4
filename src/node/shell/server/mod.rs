//! The main thread's loop: it accepts connections, sends the ticks, and passes whatever is not on the data path to the part that handles it.

pub mod cgroup_limit;
mod cpu_pressure;
mod other_history;
pub mod run;
mod spool;
mod watchdog;

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

use super::control::ControlPlane;
use super::data_dir::FileWatch;
use super::own_port::OwnPort;
use super::runtime::idle_sleep::Ticks;
use super::runtime::security::{Admitted, Entrance};
use super::runtime::threads::Yields;
use super::runtime::{Node, SharedNode, Transfer, serve_link, snapshot_transfer};
use super::telemetry::Telemetry;
use crate::net::{Moment, descriptors, scheduling, spawn_local};
use crate::node::actions::NodeAction;
use crate::node::memory::process::MemoryGauge;
use crate::node::shell::runtime::snapshot_transfer::SnapshotHeader;
use crate::node::supervisor::{DISK_LOOK_TICKS, Duty};
use crate::node::workers::{ConnectionId, Engines};
use crate::protocol::internal::frame::{FrameError, Kind};
use cpu_pressure::CpuPressure;

/// Ticks between metrics updates. Doubled while the node sleeps.
const PUBLISH_TICKS: u64 = 10;
/// Ticks between checks that the node's files are still on disk.
const FILE_CHECK_TICKS: u64 = 40;
/// Idle time before TCP keepalive probes the peer.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// How long accepting pauses after an error, or when descriptors are scarce.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The parts of a node that run on its main thread.
struct Server {
    node: SharedNode,
    control: ControlPlane,
    telemetry: Rc<Telemetry>,
    own_port: Rc<OwnPort>,
}

fn confirm_copy(node: &mut Node) {
    if node.data().is_copy() {
        let replicas = node.supervisor().views().replicas();
        let current = Vec::from_iter(replicas.filter(|it| !it.is_unconfirmed_copy).map(|it| it.status.shard));
        node.data_mut().confirm_copy(|shard| current.contains(&shard));
    }
}

impl Server {
    /// Runs turns and ticks until the node ends.
    async fn run_turns(self: Rc<Self>) {
        let (signals, engines, mut ticks) = {
            let node = self.node.borrow();
            (node.signals(), node.engines().clone(), Ticks::new(node.idle_sleep(), node.now()))
        };
        let poll_mail = |cx: &mut Context<'_>| {
            let polled =
                [engines.main().poll(cx), engines.inbox(Engines::CATALOG).poll(cx), engines.own_port().poll(cx)];
            if polled.iter().any(Poll::is_ready) { Poll::Ready(()) } else { Poll::Pending }
        };
        let yields = Yields::default();
        let mut gauge = MemoryGauge::default();
        let mut files = FileWatch::default();
        // Sleep decisions use the time of the last tick, so that turns need not read the clock for them.
        let (mut ticked, mut ticked_at, mut pressure) = (0_u64, Moment::default(), CpuPressure::default());
        loop {
            let is_tick = tokio::select! {
                biased;
                () = ticks.next() => true,
                () = signals.turn.notified() => false,
                _ = yields.wait_or_yield(poll_mail) => false,
            };
            let (node, mut is_stirred) = (&mut *self.node.borrow_mut(), false);
            if is_tick {
                ticked_at = node.now();
                let passed = ticks.passed(ticked_at);
                if passed == 1 {
                    pressure.look(ticked_at, scheduling::waited_for_processor());
                }
                let readings = self.telemetry.readings(&mut ticks, node.connections().any_proxy_heard(), ticked_at);
                node.supervisor_mut().health_mut().tick(readings, ticked_at);
                let reading =
                    gauge.read(node.supervisor().memory().plan(), node.supervisor().memory_used_bytes(), ticked_at);
                node.supervisor_mut().memory_has(reading);
                if let Some(missing) = files.take_result() {
                    node.supervisor_mut().disks_mut().set_missing_file(missing);
                }
                if (ticked + passed) / FILE_CHECK_TICKS != ticked / FILE_CHECK_TICKS {
                    files.begin(node.data(), node.supervisor().views().replicas());
                    confirm_copy(node);
                }
                is_stirred = self.tick(node, (ticked, passed), pressure.is_short(), ticked_at)
                    || ticks.is_drowsy(ticked_at) && self.is_restless(node, ticks.silence_max(), ticked_at);
                ticked += passed;
            }
            self.turn(node);
            ticks.rest(is_stirred || engines.is_active(), ticked_at);
        }
    }

    /// Handles everything that has arrived for the main thread.
    fn turn(&self, node: &mut Node) {
        node.run_catalog();
        node.supervisor_mut().receive();
        let (now, wall) = (node.now(), node.wall());
        while let Some(duty) = node.supervisor_mut().next_duty(now, wall) {
            match duty {
                Duty::Frame(key, kind, payload) => {
                    if let Err(error) = self.handle_frame(node, key, kind, &payload) {
                        tracing::warn!("connection closed: {error}");
                        node.connections().peek(key).into_iter().for_each(|it| it.outlet.goodbye(&error.to_string()));
                    }
                }
                Duty::Closed(key) => node.connection_closed(key),
                Duty::Action(action) => self.perform(node, *action, now),
            }
        }
        self.control.start_jobs(node);
        node.run_catalog();
        node.announce_status(now);
        self.own_port.turn(node);
    }

    /// Advances all timers by `passed` ticks, after `before`. Returns whether the node has had work since the last call.
    fn tick(&self, node: &mut Node, (before, passed): (u64, u64), is_crowded: bool, now: Moment) -> bool {
        let is_due = |every: u64| (before + passed) / every != before / every;
        // Without a check at the first tick, a node that catches up could exhaust a nearly full disk.
        if (before == 0 || is_due(DISK_LOOK_TICKS))
            && let Some(free) = node.data().free_bytes()
        {
            let duplicate = if node.supervisor().is_disk_ample(free) { 0 } else { node.data().duplicate_bytes() };
            node.supervisor_mut().disk_has(free, duplicate);
        }
        let wall = node.wall();
        let was_active = node.supervisor_mut().tick(passed, is_crowded, now, wall);
        self.own_port.tick(node);
        if before == 0 || is_due(if passed > 1 { 2 * PUBLISH_TICKS } else { PUBLISH_TICKS }) {
            node.sweep_links();
            self.control.tick(node, now);
            self.telemetry.tick(node, now);
        }
        was_active
    }

    /// Whether the node must stay awake although it is idle, because work is unfinished or a peer is unexpectedly silent.
    fn is_restless(&self, node: &Node, silence_max: Duration, now: Moment) -> bool {
        self.own_port.has_timeouts() || node.supervisor().is_restless() || node.has_silent_peer(silence_max, now)
    }

    fn perform(&self, node: &mut Node, action: NodeAction, now: Moment) {
        match action {
            NodeAction::SendSnapshot { shard, to, node: name, message, state, footprint } => {
                let header = SnapshotHeader { shard, footprint, message: *message };
                snapshot_transfer::send(node, &self.node, to, &name, header, state);
            }
            NodeAction::WriteSnapshot { shard, replica, point, state } => {
                snapshot_transfer::write(node, &self.node, (shard, replica), point, state);
            }
            NodeAction::Spool(job) => spool::start(node, &self.node, job),
            NodeAction::Marked { shard, marked } => self.control.keep_mark(shard, *marked, now),
            NodeAction::SavePoison { shard, record } => {
                // Without the record, the next start only meets the entry unprepared.
                if let Err(error) = node.data().poison_files().save(shard, &record) {
                    tracing::warn!(%shard, "the record of a poison entry cannot be updated: {error}");
                }
            }
            NodeAction::Meet(_) => node.request_reconciliation(),
            NodeAction::LogForgotten(shard) => self.control.finish_removal(node, shard),
            NodeAction::Failed(error) => node.fail(format!("{error}{}", error.advice())),
            NodeAction::OtherHistory { found, record } => {
                other_history::seal_and_exit(node, &self.node, found, &record)
            }
            NodeAction::OldCopy(found) => {
                let error = node.data_mut().give_up_old_copy(found);
                node.fail(error.to_string());
            }
        }
    }

    fn handle_frame(&self, node: &mut Node, key: ConnectionId, kind: Kind, payload: &[u8]) -> Result<(), FrameError> {
        match kind {
            Kind::Control => self.control.handle_request(node, key, payload),
            Kind::Orphan => self.control.handle_orphan_request(node, key, payload),
            Kind::Proxy => node.handle_frame(key, kind, payload).map(|()| self.telemetry.note_proxy(node, key)),
            Kind::Load => node.handle_frame(key, kind, payload).map(|()| self.telemetry.note_load(payload)),
            _ => node.handle_frame(key, kind, payload),
        }
    }

    /// Accepts connections forever. If the process runs out of file descriptors, it pauses and continues.
    async fn accept(self: Rc<Self>, listener: TcpListener) {
        let entrance = Rc::new(Entrance::new(self.node.borrow().keyring().clone()));
        let most = descriptors::limit().unwrap_or(u64::MAX);
        loop {
            match listener.accept().await {
                // Keep the last descriptors for files, without which the node would stop.
                Ok((stream, _)) if descriptors::is_among_last(&stream, most) => {
                    tracing::warn!(
                        "closing a new connection: the remaining file descriptors are reserved for the node"
                    );
                    drop(stream);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
                Ok((stream, _)) => {
                    let _ = stream.set_nodelay(true);
                    let _ = descriptors::notice_death(&stream, SILENT_MAX);
                    spawn_local(Rc::clone(&self).serve(Rc::clone(&entrance), stream));
                }
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Rc<Self>, entrance: Rc<Entrance>, socket: TcpStream) {
        match entrance.admit(socket).await {
            Some(Admitted::Link(stream)) => match serve_link(&self.node, stream).await {
                Ok(Some((stream, Transfer { kind: Kind::Backup, first, unread }))) => {
                    self.control.serve_backup(&stream, first, unread).await;
                }
                Ok(Some((stream, Transfer { first, unread, .. }))) => {
                    snapshot_transfer::receive(&self.node, &stream, &first, unread).await;
                }
                Ok(None) => {}
                Err(error) => tracing::debug!("handshake: {error}"),
            },
            Some(Admitted::Client(stream)) => self.own_port.serve(Rc::new(stream)).await,
            None => {}
        }
    }
}
