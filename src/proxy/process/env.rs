//! What every part of a worker may read, and none may change: its settings, the state of its process, and the time.

use std::sync::Arc;
use std::time::Duration;

use super::limits::WorkerLimits;
use super::limits::health::HealthTimes;
use super::limits::order::OrderLimit;
use super::server_state::ServerState;
use super::stats::metrics::rows::WorkerStats;
use super::stats::process::Process;
use crate::net::Moment;
use crate::protocol::outage::OutageErrors;
use crate::protocol::resp::request::Limits;
use crate::topology::{LogTime, SessionId};

/// A worker's environment. It is one field of the frontend, so that a backend can read it while it changes another part.
#[derive(Debug)]
pub struct Env {
    settings: Settings,
    stats: Arc<WorkerStats>,
    process: Arc<Process>,
    server_state: Arc<ServerState>,
    now: Moment,
    /// The wall clock and the monotonic time at the last tick.
    wall: (LogTime, Moment),
    slow_from: Option<Duration>,
    large_from: usize,
}

impl Env {
    pub(crate) fn new(settings: Settings, Shared { stats, process, server_state }: Shared, now: Moment) -> Self {
        let mut env = Self {
            settings,
            stats,
            process,
            server_state,
            now,
            wall: (LogTime(0), now),
            slow_from: None,
            large_from: usize::MAX,
        };
        env.refresh(now);
        env
    }

    /// Sets the time, and reloads the cached parameters.
    pub(crate) fn refresh(&mut self, now: Moment) {
        self.now = now;
        self.slow_from = self.server_state.parameters.slow_from_microseconds().map(Duration::from_micros);
        let [request, reply] = self.server_state.parameters.large_from_bytes();
        self.large_from = request.min(reply);
    }

    pub(crate) fn tick(&mut self, now: Moment, wall: LogTime) {
        self.refresh(now);
        self.wall = (wall, now);
    }

    /// The time that the shell last supplied.
    pub const fn now(&self) -> Moment {
        self.now
    }

    /// The wall clock, extrapolated from the last tick.
    pub fn wall(&self) -> LogTime {
        let (then, read) = self.wall;
        LogTime(then.0.saturating_add(self.now.since(read).as_millis() as u64))
    }

    /// The slow log threshold, or `None` if `CONFIG SET` has disabled the log.
    pub const fn slow_from(&self) -> Option<Duration> {
        self.slow_from
    }

    /// No smaller request or reply is logged for its size.
    pub const fn large_from(&self) -> usize {
        self.large_from
    }

    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    pub const fn stats(&self) -> &Arc<WorkerStats> {
        &self.stats
    }

    pub const fn process(&self) -> &Arc<Process> {
        &self.process
    }

    /// The state behind `CONFIG` and `SLOWLOG`, and what is reported to clients about the backend servers.
    pub const fn server_state(&self) -> &Arc<ServerState> {
        &self.server_state
    }
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// Limits on clients, queues and timeouts.
    pub limits: WorkerLimits,
    pub request_limits: Limits,
    /// The order limit of connections that choose none. If this is `None`, the backend decides.
    pub order: Option<OrderLimit>,
    pub outage_errors: OutageErrors,
    /// The timeouts that determine a node's health.
    pub health: HealthTimes,
    /// Reads prefer replicas in this zone.
    pub zone: Option<String>,
    /// The name under which nodes log this proxy.
    pub name: String,
    pub workers: usize,
    /// Seeds the choices among replicas and the jitter.
    pub seed: u64,
    /// The session part of this worker's write IDs. Its blocked clients use adjacent session IDs.
    pub session: SessionId,
}

/// The state that a worker shares with the rest of its process.
#[derive(Clone, Debug)]
pub struct Shared {
    pub stats: Arc<WorkerStats>,
    pub process: Arc<Process>,
    /// The state behind `CONFIG` and `SLOWLOG`.
    pub server_state: Arc<ServerState>,
}
