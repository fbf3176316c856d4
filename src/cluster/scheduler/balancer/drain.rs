//! Moves leaders off [suspects](crate::cluster::scheduler::suspects), however restless the rest of the cluster is.
//!
//! A drained node is shunned for twice as long each time, so a cause that comes and goes moves leaders ever more rarely. The whole node
//! is shunned, or balancing would give it other shards instead.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CALM, LeaderTransfer, SHUNNED_MAX, Shunned, TRANSFER_TIMEOUT};
use crate::cluster::scheduler::leaders::Leaders;
use crate::cluster::scheduler::suspects::{Cause, Suspect};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::topology::balance::Unfit;
use crate::topology::{Catalog, NodeName, ShardId};

const UNDER_WAY_MAX: usize = 16;
/// When a widespread slowness ends, the strikes of some node clear last. That does not make it worse than the others.
const WIDESPREAD_LINGERS: Duration = Duration::from_secs(30);
/// A drained node stays shunned for this long after any poll at which it may still be sick. No poll takes longer.
const SHUNNED_BEYOND: Duration = Duration::from_secs(4);
/// Nodes that see different reports must not pass the catalog back and forth.
const HANDOVER_PAUSE: Duration = Duration::from_secs(60);
/// A replica that is leaving its shard may pass the leadership straight back, so it gets it at most this often.
const LEAVING_PAUSE: Duration = Duration::from_secs(60);

/// Tells lasting suspects from those that only appear because nodes report at different times.
#[derive(Debug, Default)]
struct Suspicion {
    since: BTreeMap<NodeName, Moment>,
    /// When slowness was last widespread.
    widespread: Option<Moment>,
}

impl Suspicion {
    fn follow(&mut self, leaders: &Leaders, now: Moment) {
        self.since.retain(|node, _| leaders.suspects.get(node).is_some());
        for (node, _) in leaders.suspects.iter() {
            self.since.entry(node.clone()).or_insert(now);
        }
        // With a suspect, one more slow node is already too many. That says nothing about the suspect.
        if self.since.is_empty() && !leaders.suspects.widespread().iter().copied().all(Cause::stops_requests) {
            self.widespread = Some(now);
        }
    }

    fn confirmed<'a>(&self, node: &NodeName, leaders: &'a Leaders, now: Moment) -> Option<&'a Suspect> {
        let suspect = leaders.suspects.get(node)?;
        let was_widespread = self.widespread.is_some_and(|at| now.since(at) < WIDESPREAD_LINGERS);
        let has_lasted = now.since(*self.since.get(node)?) >= CALM;
        (has_lasted && (suspect.cause.stops_requests() || !was_widespread)).then_some(suspect)
    }
}

/// How well a node with this fault and weight is suited to lead in place of a suspect, best first. `None` if it must not.
fn rank(fault: Option<Unfit>, weight: u32) -> Option<u8> {
    match fault {
        None if weight > 0 => Some(0),
        Some(Unfit::OutsideLeaderZones) if planted::is(Bug::DrainObeysZones) => None,
        None | Some(Unfit::OutsideLeaderZones | Unfit::CatchingUp) => Some(1 + u8::from(weight == 0)),
        Some(_) => None,
    }
}

#[derive(Debug, Default)]
pub(super) struct Drain {
    suspicion: Suspicion,
    under_way: BTreeMap<ShardId, (LeaderTransfer, Moment)>,
    drained: BTreeMap<NodeName, Shunned>,
    /// When each shard was last drained to a replica that is leaving.
    to_leaving: BTreeMap<ShardId, Moment>,
}

impl Drain {
    /// Takes in a poll. Returns how many transfers have succeeded since the last.
    pub fn follow(&mut self, leaders: &Leaders, now: Moment) -> u64 {
        self.suspicion.follow(leaders, now);
        self.drained.retain(|_, shunned| now < shunned.until + SHUNNED_MAX);
        self.to_leaving.retain(|_, at| now.since(*at) < LEAVING_PAUSE);
        // A node must not get leaders back merely because the trouble of another has displaced it as the suspect.
        for (node, shunned) in self.drained.iter_mut().filter(|(_, shunned)| now < shunned.until) {
            if leaders.suspects.get(node).is_some() || !leaders.suspects.widespread().is_empty() {
                shunned.until = shunned.until.max(now + SHUNNED_BEYOND);
            }
        }
        let mut done = 0;
        for (shard, led) in leaders.shards.iter().zip(&leaders.situation.shards) {
            let Some((leader, (transfer, _))) = led.leader.zip(self.under_way.get(shard)) else { continue };
            if leaders.nodes[leader] == transfer.from {
                continue;
            }
            if !self.shuns(&transfer.from, now) {
                let times = self.drained.get(&transfer.from).map_or(0, |shunned| shunned.times);
                self.drained.insert(transfer.from.clone(), Shunned::after(times, now));
            }
            self.under_way.remove(shard);
            done += 1;
        }
        self.under_way.retain(|_, (_, began)| now.since(*began) <= TRANSFER_TIMEOUT);
        done
    }

    /// Returns the transfers to start now.
    pub fn start(&mut self, catalog: &Catalog, leaders: &Leaders, now: Moment) -> Vec<LeaderTransfer> {
        let mut started = Vec::new();
        for (number, shard) in leaders.shards.iter().enumerate() {
            if self.under_way.len() < UNDER_WAY_MAX
                && !self.under_way.contains_key(shard)
                && let Some(transfer) = self.plan(number, catalog, leaders, now)
            {
                if catalog.shard(*shard).is_some_and(|record| record.replica_on(&transfer.to).is_none()) {
                    self.to_leaving.insert(*shard, now);
                }
                self.under_way.insert(*shard, (transfer.clone(), now));
                started.push(transfer);
            }
        }
        started
    }

    fn plan(&self, number: usize, catalog: &Catalog, leaders: &Leaders, now: Moment) -> Option<LeaderTransfer> {
        let led = &leaders.situation.shards[number];
        let from = &leaders.nodes[led.leader?];
        let suspect = self.suspicion.confirmed(from, leaders, now)?;
        if led.held.is_some() && planted::is(Bug::DrainObeysHeld) {
            return None;
        }
        if !suspect.cause.is_worth_a_transfer(leaders.reports[number].as_ref()?.is_needed_for_majority) {
            return None;
        }
        let record = catalog.shard(leaders.shards[number])?;
        let rate = |&node: &usize| {
            let name = &leaders.nodes[node];
            let is_shunned = self.shuns(name, now);
            // A leaving replica is the last resort: its replacement may never catch up over the suspect's link.
            let is_leaving = record.replica_on(name).is_none();
            let skips_leaving = self.to_leaving.contains_key(&record.id) || planted::is(Bug::DrainSkipsLeaving);
            if is_shunned && !suspect.cause.stops_requests() || is_leaving && skips_leaving {
                return None;
            }
            let leading = leaders.situation.shards.iter().filter(|it| it.leader == Some(node)).count();
            let coming = self.under_way.values().filter(|(transfer, _)| transfer.to == *name).count();
            let candidate = &leaders.situation.candidates[node];
            // That the whole node is leaving is no fault in a last resort, but it may hide one.
            let is_node_leaving = is_leaving && candidate.unfit == Some(Unfit::Leaving);
            let fault = if is_node_leaving { leaders.faults[node] } else { candidate.unfit };
            Some((is_leaving, is_shunned, is_node_leaving, rank(fault, candidate.weight)?, leading + coming, node))
        };
        let (.., to) = led.successors.iter().filter_map(rate).min()?;
        let (replica, leader) = leaders.place(catalog, number, to)?;
        Some(LeaderTransfer {
            shard: record.id,
            from: from.clone(),
            term: leader.term,
            to: leaders.nodes[to].clone(),
            replica,
            reason: format!("node {from} {}", suspect.evidence),
            is_urgent: true,
        })
    }

    pub fn refused(&mut self, shard: ShardId) {
        if let Some((_, began)) = self.under_way.remove(&shard)
            && self.to_leaving.get(&shard) == Some(&began)
        {
            self.to_leaving.remove(&shard);
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.under_way.is_empty()
    }

    pub fn shuns(&self, node: &NodeName, now: Moment) -> bool {
        self.drained.get(node).is_some_and(|shunned| now < shunned.until) && !planted::is(Bug::DrainedLeaderReturns)
    }
}

/// Decides when the balancer's own node gives up the catalog, because a suspect may not reach the nodes that it would have to judge.
#[derive(Debug, Default)]
pub struct CatalogHandover {
    suspicion: Suspicion,
    last: Option<Moment>,
}

impl CatalogHandover {
    /// Whether a node that gives up the catalog starts its drain too, which saves the next balancer the time to confirm it. An end of a
    /// cut lacks the other's report, so the next balancer may blame that one.
    pub fn drains_too(own: &NodeName, leaders: &Leaders) -> bool {
        !leaders.suspects.is_cut(own)
    }

    /// Takes in a poll by the node `own`. Returns the one of the catalog's `successors` that should lead it now, if any.
    pub fn look<'a>(
        &mut self,
        own: &NodeName,
        successors: &[&NodeName],
        leaders: &'a Leaders,
        now: Moment,
    ) -> Option<&'a NodeName> {
        self.suspicion.follow(leaders, now);
        self.suspicion.confirmed(own, leaders, now)?;
        if self.last.is_some_and(|last| now.since(last) < HANDOVER_PAUSE) || planted::is(Bug::SuspectKeepsCatalog) {
            return None;
        }
        let able =
            leaders.nodes.iter().zip(&leaders.situation.candidates).filter(|(node, _)| successors.contains(node));
        let (_, to) =
            able.filter_map(|(node, candidate)| Some((rank(candidate.unfit, candidate.weight)?, node))).min()?;
        self.last = Some(now);
        self.suspicion.since.clear();
        Some(to)
    }
}
