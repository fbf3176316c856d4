//! Whether a node can take replicas (A6), and when its own are given up. Every kind of move asks here, and so do new shards.

use std::time::Duration;

use super::super::history::HEALTHY_FOR;
use super::Planner;
use crate::protocol::prose::duration;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::placement::SiteIndex;

/// A shorter downtime, like that of a restart, does not keep replicas off a node.
const DOWNTIME_TOLERATED: Duration = Duration::from_secs(10);
/// How long a node's share is kept for it while it is absent.
/// The limit keeps a node that never starts from holding up a drain.
const EXPECTED_FOR_MAX: Duration = Duration::from_secs(600);

/// Whether a node can take replicas, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Fit,
    /// It should be fit soon, so its share is kept for it.
    Expected,
    Unfit,
}

impl Planner<'_> {
    /// The node's fitness, and the reason unless it is fit.
    pub(super) fn fitness_of(&self, site: SiteIndex) -> (Fitness, String) {
        if !self.is_eligible(site) {
            return (Fitness::Unfit, format!("{} takes no replicas", self.name(site)));
        }
        self.health_of(site)
    }

    /// The fitness that it would have if the file let it take replicas.
    pub(super) fn health_of(&self, site: SiteIndex) -> (Fitness, String) {
        let record = self.records[site];
        let node = &self.facts.nodes[site];
        let expected_for = self.repair_after().unwrap_or(EXPECTED_FOR_MAX).min(EXPECTED_FOR_MAX);
        // No downtime is counted against a node that only the leaders of its shards hear, so it would be expected for ever.
        let absent = if node.downtime < expected_for && !node.is_heard { Fitness::Expected } else { Fitness::Unfit };
        let (fitness, reason) = match () {
            () if self.is_paused(Some(site)) => (Fitness::Unfit, "is paused".to_owned()),
            () if record.evicted => (Fitness::Unfit, "has its leaders evicted".to_owned()),
            () if record.incarnation.is_none() && !node.responds => (absent, "has not started".to_owned()),
            () if !node.responds => (absent, "does not respond".to_owned()),
            () if node.disk_is_full => (Fitness::Unfit, "has a full disk".to_owned()),
            () if node.downtime > DOWNTIME_TOLERATED => {
                (Fitness::Expected, format!("has been back for less than {} min", HEALTHY_FOR.as_secs() / 60))
            }
            () => return (Fitness::Fit, String::new()),
        };
        (fitness, format!("{} {reason}", self.name(site)))
    }

    /// Why the node cannot take a replica now, if it cannot.
    pub fn why_unfit(&self, site: SiteIndex) -> Option<String> {
        (self.fitness[site] != Fitness::Fit).then(|| self.fitness_of(site).1)
    }

    /// Whether the file lets the node have automatic replicas.
    pub(super) fn is_eligible(&self, site: SiteIndex) -> bool {
        self.layout.sites[site].capacity > 0
    }

    /// Whether the move gives a shard a voter that it lacks.
    pub(super) fn restores_voter(&self, motive: Motive, from: Option<SiteIndex>) -> bool {
        motive.is_urgent() || from.is_some_and(|from| !self.facts.nodes[from].works())
    }

    /// The worst fitness that a move's target may have. A shard that lacks a voter does not wait for a better node.
    pub(super) fn worst_fitness(&self, motive: Motive, from: Option<SiteIndex>) -> Fitness {
        if self.restores_voter(motive, from) { Fitness::Fit } else { Fitness::Expected }
    }

    fn repair_after(&self) -> Option<Duration> {
        self.catalog.autopilot.placement?.repair_after_ms.map(Duration::from_millis)
    }

    /// Whether the node's replicas are to be rebuilt elsewhere.
    pub(super) fn is_dead(&self, site: SiteIndex) -> bool {
        let node = &self.facts.nodes[site];
        !node.works() && self.repair_after().is_some_and(|after| node.downtime >= after)
    }

    pub(super) fn cause_of_death(&self, site: SiteIndex) -> String {
        let node = &self.facts.nodes[site];
        let what = if node.disk_is_full { "has had a full disk" } else { "has been silent" };
        format!("{} {what} for {}", self.name(site), duration(node.downtime.as_millis() as u64))
    }
}
