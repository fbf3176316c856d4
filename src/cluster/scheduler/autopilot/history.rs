//! What the planner remembers between rounds: how long nodes have not worked, and whether copies advance.
//!
//! It starts empty with each leader of the catalog, and uses that leader's monotonic clock. So after a power cut no node looks dead (A5).
//!
//! Downtime accumulates. A timer that restarted at each response would never replace a node that is down most of the
//! time, and counting from the first failure would replace one that has only restarted twice.

use std::collections::BTreeMap;
use std::time::Duration;

use super::facts::Facts;
use crate::net::Moment;
use crate::topology::{Catalog, Incarnation, NodeName, ReplicaId};

/// Only so long without a fault clears a node's record, so one that flaps is replaced in the end.
pub(super) const HEALTHY_FOR: Duration = Duration::from_secs(300);
/// A copy that gets no further for so long has stalled.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(600);
/// How long the target of a stalled copy is avoided.
const FAILED_TARGET_RESTS: Duration = Duration::from_secs(3600);
/// A longer gap between two rounds is the planner's own pause, and counts against nobody.
const GAP_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub struct History {
    last_round: Option<Moment>,
    nodes: BTreeMap<NodeName, NodeHistory>,
    copies: BTreeMap<ReplicaId, CopyHistory>,
}

#[derive(Debug, Default)]
struct NodeHistory {
    incarnation: Option<Incarnation>,
    downtime: Duration,
    was_down: bool,
    healthy_for: Duration,
    failed_at: Option<Moment>,
}

/// The furthest that a copy has got. One that restarts again and again gets no further.
#[derive(Debug, Default)]
struct CopyHistory {
    received_bytes: u64,
    lag: Option<u64>,
    idle_for: Duration,
}

impl History {
    /// Records a round, and completes its facts.
    pub fn observe(&mut self, catalog: &Catalog, facts: &mut Facts, now: Moment) {
        let passed = self.last_round.replace(now).map(|last| now.since(last)).filter(|gap| *gap <= GAP_MAX);
        let passed = passed.unwrap_or_default();
        self.observe_copies(facts, passed, now);
        self.nodes.retain(|name, _| catalog.nodes.contains_key(name));
        for ((name, record), node) in catalog.nodes.iter().zip(&mut facts.nodes) {
            let history = self.nodes.entry(name.clone()).or_default();
            if history.incarnation != record.incarnation {
                *history = NodeHistory { incarnation: record.incarnation, ..NodeHistory::default() };
            }
            if node.works() {
                history.healthy_for += passed;
            } else {
                history.downtime += if history.was_down { passed } else { Duration::ZERO };
                history.healthy_for = Duration::ZERO;
            }
            if history.healthy_for >= HEALTHY_FOR {
                history.downtime = Duration::ZERO;
            }
            history.was_down = !node.works();
            node.downtime = history.downtime;
            node.has_failed = history.failed_at.is_some_and(|at| now.since(at) < FAILED_TARGET_RESTS);
        }
    }

    fn observe_copies(&mut self, facts: &mut Facts, passed: Duration, now: Moment) {
        let mut before = std::mem::take(&mut self.copies);
        for group in &mut facts.groups {
            for joiner in &mut group.joiners {
                let mut copy = before.remove(&joiner.replica.id).unwrap_or_default();
                let is_nearer = joiner.lag.is_some_and(|lag| copy.lag.is_none_or(|least| lag < least));
                if is_nearer || joiner.received_bytes > copy.received_bytes {
                    copy.received_bytes = copy.received_bytes.max(joiner.received_bytes);
                    copy.lag = if is_nearer { joiner.lag } else { copy.lag };
                    copy.idle_for = Duration::ZERO;
                } else if group.leader.is_some() {
                    copy.idle_for += passed;
                }
                joiner.is_stalled = copy.idle_for >= STALLED_AFTER;
                if joiner.is_stalled
                    && let Some(node) = self.nodes.get_mut(&joiner.replica.node)
                {
                    node.failed_at = Some(now);
                }
                self.copies.insert(joiner.replica.id, copy);
            }
        }
    }
}
