//! The supervisor's view of the engines: which replicas it has given them, their last reports, and whether they answer.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::node::TICK;
use crate::node::engine::{ReplicaSummary, Summary};
use crate::node::workers::{EngineReport, Engines};
use crate::protocol::internal::frame::ReplicaStatus;
use crate::topology::{ReplicaId, ShardId};

/// An engine that leaves a tick unanswered for this many ticks is stalled, and its replicas are reported as not readable.
const STALLED_TICKS: u64 = 12;

#[derive(Debug, Default)]
pub struct EngineView {
    /// The last report.
    pub report: EngineReport,
    /// The replicas that it was given, until their logs are dropped.
    pub replicas: BTreeMap<ShardId, ReplicaId>,
    /// For how many ticks it has left one unanswered.
    tick_age: u64,
}

impl EngineView {
    pub const fn is_stalled(&self) -> bool {
        self.tick_age >= STALLED_TICKS
    }

    /// For how long it has been stalled, or zero.
    pub fn stalled_for(&self) -> Duration {
        if self.is_stalled() { TICK * u32::try_from(self.tick_age).unwrap_or(u32::MAX) } else { Duration::ZERO }
    }
}

/// Indexed by engine.
#[derive(Debug)]
pub struct Views(Vec<EngineView>);

impl Views {
    pub(super) fn new(engines: usize) -> Self {
        Self((0..engines).map(|_| EngineView::default()).collect())
    }

    pub fn all(&self) -> &[EngineView] {
        &self.0
    }

    pub(super) fn of(&mut self, engine: usize) -> &mut EngineView {
        &mut self.0[engine]
    }

    /// The engines that have replicas. The others get no ticks.
    pub fn in_use(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(|engine| !self.0[*engine].replicas.is_empty())
    }

    /// The data engines that have replicas, and took their last tick in time.
    pub(super) fn responsive(&self) -> impl Iterator<Item = usize> {
        self.in_use().filter(|engine| *engine != Engines::CATALOG && self.0[*engine].tick_age == 0)
    }

    /// Records for how many ticks an engine has left one unanswered. Returns whether it has just stalled or resumed.
    pub(super) fn set_tick_age(&mut self, engine: usize, ticks: u64) -> bool {
        let view = self.of(engine);
        let was_stalled = view.is_stalled();
        view.tick_age = ticks;
        view.is_stalled() != was_stalled
    }

    pub fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.in_use().map(|engine| &self.0[engine].report.summary)
    }

    /// All replicas, as last reported.
    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaSummary> {
        self.0.iter().flat_map(|view| &view.report.summary.replicas)
    }

    /// The status of each data replica, which proxies use for routing.
    pub fn statuses(&self) -> impl Iterator<Item = ReplicaStatus> {
        self.0.iter().skip(Engines::CATALOG + 1).flat_map(|view| {
            let statuses = view.report.summary.replicas.iter().map(|replica| replica.status);
            statuses.map(|status| ReplicaStatus { readable: status.readable && !view.is_stalled(), ..status })
        })
    }
}
