//! What every part of a worker may read, and none may change: its settings, the state of its process, and the time.

use std::sync::Arc;
use std::time::Duration;

use super::stats::metrics::WorkerStats;
use super::stats::process::Process;
use super::{ServerState, Settings, Shared};
use crate::net::Moment;
use crate::topology::LogTime;

/// A worker's environment. It is one field of the frontend, so that a backend can read it while it changes another part.
#[derive(Debug)]
pub struct Env {
    pub(super) settings: Settings,
    pub(super) stats: Arc<WorkerStats>,
    pub(super) process: Arc<Process>,
    pub(super) server_state: Arc<ServerState>,
    pub(super) now: Moment,
    /// The wall clock and the monotonic time at the last tick.
    wall: (LogTime, Moment),
    /// The slow log threshold, or `None` if `CONFIG SET` has disabled the log.
    pub(super) slow_from: Option<Duration>,
    /// No smaller request or reply is logged for its size.
    pub(super) large_from: usize,
}

impl Env {
    pub(super) fn new(settings: Settings, Shared { stats, process, server_state }: Shared, now: Moment) -> Self {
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
    pub(super) fn refresh(&mut self, now: Moment) {
        self.now = now;
        self.slow_from = self.server_state.parameters.slow_from_microseconds().map(Duration::from_micros);
        let [request, reply] = self.server_state.parameters.large_from_bytes();
        self.large_from = request.min(reply);
    }

    pub(super) fn tick(&mut self, now: Moment, wall: LogTime) {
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
