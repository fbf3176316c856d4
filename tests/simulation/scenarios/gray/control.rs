//! The balancer, which polls over the faulty links, and an operator, who reaches every node that runs.

use std::collections::BTreeMap;

use pontoon::cluster::scheduler::balancer::{CatalogHandover, LeaderTransfer, Spreader};
use pontoon::cluster::scheduler::caught_up::is_caught_up;
use pontoon::cluster::scheduler::leaders::Leaders;
use pontoon::cluster::scheduler::suspects::Suspects;
use pontoon::node::shell::replica_report;
use pontoon::protocol::internal::control::LeadersReport;
use pontoon::topology::NodeName;

use super::SECOND_US;
use crate::streams::Host;
use crate::world::World;

const POLL_US: u64 = 500_000;
const TIMEOUT_US: u64 = 2 * SECOND_US;

type Reports = BTreeMap<NodeName, LeadersReport>;

pub fn number_of(world: &World, name: &NodeName) -> usize {
    world.members.iter().position(|member| member.name == *name).expect("a node")
}

fn report_of(world: &World, node: usize) -> Option<(NodeName, LeadersReport)> {
    let member = Some(&world.members[node]).filter(|member| !member.paused)?;
    Some((member.name.clone(), member.running.as_ref()?.leaders_report(world.node_now(node).0)))
}

fn are_linked(world: &World, one: usize, other: usize) -> bool {
    [(one, other), (other, one)]
        .iter()
        .all(|(from, to)| !world.blocks.contains_key(&(Host::Node(*from), Host::Node(*to))))
}

#[derive(Default)]
pub struct Balancer {
    /// The node that leads the catalog.
    node: usize,
    spreader: Spreader,
    handovers: BTreeMap<usize, CatalogHandover>,
    poll_begins_us: u64,
    reports: Reports,
    pub transfers: Vec<LeaderTransfer>,
}

impl Balancer {
    pub fn on(node: usize) -> Self {
        Self { node, ..Self::default() }
    }

    pub fn turn(&mut self, world: &mut World) {
        if world.now_us < self.poll_begins_us {
            return;
        }
        let nodes = world.members.len();
        let runs = world.members[self.node].is_responsive();
        for node in (0..nodes).filter(|node| runs && are_linked(world, self.node, *node)) {
            if !self.reports.contains_key(&world.members[node].name) {
                self.reports.extend(report_of(world, node));
            }
        }
        let running = world.members.iter().flat_map(|member| &member.running).count();
        if self.reports.len() < running && world.now_us < self.poll_begins_us + TIMEOUT_US {
            return;
        }
        self.poll_begins_us = world.now_us + POLL_US;
        let reports = std::mem::take(&mut self.reports);
        if 2 * reports.len() <= nodes {
            return self.move_to((self.node + 1) % nodes);
        }
        let leaders = Leaders::of(&world.catalog, &reports);
        world.tell(|| format!("node {} finds {:?}", self.node, leaders.suspects));
        let now = world.node_now(self.node).0;
        let own = &world.members[self.node].name;
        let handover = self.handovers.entry(self.node).or_default();
        let successor = handover.look(own, &Vec::from_iter(reports.keys()), &leaders, now);
        if successor.is_none() || CatalogHandover::drains_too(own, &leaders) {
            for it in self.spreader.look(&world.catalog, &leaders, now) {
                world.give_way(number_of(world, &it.from), it.shard, it.replica, it.term, it.is_urgent);
                self.transfers.push(it);
            }
        }
        if let Some(to) = successor {
            self.move_to(number_of(world, to));
        }
    }

    fn move_to(&mut self, node: usize) {
        self.node = node;
        self.spreader = Spreader::default();
    }
}

/// What `status` would say.
pub fn suspects(world: &World) -> Suspects {
    Suspects::of(&Reports::from_iter((0..world.members.len()).filter_map(|node| report_of(world, node))))
}

/// What `may-stop` would say.
pub fn may_stop(world: &World, node: usize) -> bool {
    let suspects = suspects(world);
    world.catalog.data_shards().iter().filter(|shard| world.homes(shard.id).contains(&node)).all(|shard| {
        let report = |node: usize| {
            let running = world.members[node].running.as_ref().filter(|_| !world.members[node].paused)?;
            let (now, wall) = world.node_now(node);
            Some(replica_report(running.replica(shard.id)?, Some(&world.catalog), now, wall))
        };
        let Some(leader) = world.leader(shard.id).and_then(report) else { return false };
        let others = shard.replicas.iter().filter(|replica| replica.node != world.members[node].name);
        let able = others.filter(|it| {
            report(number_of(world, &it.node)).is_some_and(|own| is_caught_up(it, Some(&own), &leader, &suspects))
        });
        2 * able.count() > shard.replicas.len()
    })
}
