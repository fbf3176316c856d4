//! The planner of automatic placement drives the membership changes, on a clock so fast that ordinary faults look like dead nodes.
//! Its proposals may arrive late, and it sometimes restarts, as after an election of the catalog.

use std::time::Duration;

use pontoon::cluster::scheduler::autopilot::{Facts, History, Round};
use pontoon::net::Moment;
use pontoon::node::replica::Replica;
use pontoon::protocol::internal::control::NodeReport;
use pontoon::topology::assignment::TargetRange;
use pontoon::topology::catalog::autopilot::{Decision, Motive};
use pontoon::topology::catalog::slots::SlotChange;
use pontoon::topology::{CatalogCommand, CatalogOutcome, SLOT_COUNT};
use serde_json::json;

use super::world::{Due, World};

/// A minute of silence takes half a second.
const SPEED: u32 = 120;
const ROUND_US: u64 = 150_000;

#[derive(Default)]
pub struct Autopilot {
    history: History,
    /// Proposals that are still on their way.
    late: Vec<CatalogCommand>,
}

impl World {
    /// The operator adds `[placement]` to the file.
    pub fn start_autopilot(&mut self) {
        let capacities = vec![1; self.members.len()];
        self.draft.is_measured = true;
        self.propose(|draft| draft.capacities = Some(capacities));
        self.schedule(ROUND_US, Due::Plan);
    }

    /// Stands in for the planner of slots, which would need minutes of load. Called before and after an edit, so that its proposal
    /// arrives either too late, or while the edit's slots move.
    pub fn propose_slot_moves(&mut self) {
        let takers =
            Vec::from_iter(self.catalog.data_shards().iter().filter(|it| !it.closing && it.settings.weight > 0));
        if takers.is_empty() {
            return;
        }
        let taker = takers[self.random.below(takers.len())];
        let [one, other] = [(); 2].map(|()| self.random.below(SLOT_COUNT) as u16);
        let moves = vec![TargetRange { first: one.min(other), last: one.max(other), shard: taker.id }];
        let decision = Decision {
            at_ms: self.now_us / 1000,
            motive: Motive::Even,
            shard: taker.name.clone(),
            from: None,
            to: None,
            change: None,
            bytes: 0,
            reason: String::new(),
        };
        self.autopilot.late.push(self.catalog.rebalancing(SlotChange::Retarget(moves), vec![decision]));
    }

    pub fn plan_replicas(&mut self) {
        self.schedule(ROUND_US, Due::Plan);
        if self.random.per_mille(10) {
            self.autopilot.history = History::default();
        }
        let reports: Vec<NodeReport> = (0..self.members.len()).filter_map(|node| self.node_report(node)).collect();
        let mut facts = Facts::of(&self.catalog, &reports);
        self.autopilot.history.observe(
            &self.catalog,
            &mut facts,
            Moment::at(Duration::from_micros(self.now_us) * SPEED),
        );
        self.autopilot.late.extend(Round::of(&self.catalog, &facts, self.now_us / 1000).commands);
        for command in std::mem::take(&mut self.autopilot.late) {
            if self.random.per_mille(400) {
                self.autopilot.late.push(command);
            } else if matches!(self.decide(&command), CatalogOutcome::Accepted { .. }) {
                self.count(if matches!(command, CatalogCommand::Place { .. }) {
                    "replica placed"
                } else {
                    "slots retargeted"
                });
            }
        }
    }

    fn node_report(&self, node: usize) -> Option<NodeReport> {
        let member = Some(&self.members[node]).filter(|member| member.is_responsive())?;
        let (running, (now, wall)) = (member.running.as_ref()?, self.node_now(node));
        let replica = |replica: &Replica| {
            let status = replica.status(now, wall);
            json!({
                "shard": status.shard, "name": "s", "replica": status.replica, "role": status.role, "term": status.term,
                "applied": status.applied, "committed": status.committed, "keys": 0, "bytes": 0, "slots": 0, "readable": true,
                "voters": Vec::from_iter(replica.group().members().all_voters()),
            })
        };
        let report = json!({
            "node": member.name, "incarnation": self.catalog.nodes[&member.name].incarnation, "revision": 1, "version": 1,
            "replicas": Vec::from_iter(running.replicas().map(replica)), "leaders": running.leaders_report(member.clock.now(self.now_us)),
        });
        Some(serde_json::from_str(&report.to_string()).expect("a report"))
    }
}
