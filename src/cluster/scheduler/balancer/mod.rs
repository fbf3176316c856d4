//! The leader balancing policy: when to transfer leadership, and how fast. No I/O: leader reports go in, and transfers come out.
//!
//! - **Health first.** Leaders leave a suspect before anything is balanced (`drain`).
//! - **Stability.** No transfer starts until the leaders and the eligible nodes have been unchanged for [`CALM`]. By then elections,
//!   evictions, node restarts and unrelated transfers are over. Only the balancer's own transfers may change anything in that time. A
//!   flapping node keeps resetting the timer, so leaders do not flap.
//! - **Rate.** At most `UNDER_WAY_MAX` transfers run at a time, and the plan is recomputed for the next ones.
//! - **Backoff.** A node that fails to take a leadership is skipped for a while, twice as long each time.
//! - If leaders are weighted by writes, the imbalance must last for `WISHED`, because write rates fluctuate.
//!
//! No state here needs to survive: the catalog's next leader polls the nodes and waits for stability itself.

mod drain;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::drain::CatalogHandover;
use self::drain::Drain;
use crate::cluster::scheduler::leaders::Leaders;
use crate::net::Moment;
use crate::topology::balance::{Placement, Unfit, Weigh};
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, NodeName, ReplicaId, ShardId, Term};

/// How long the cluster must be stable before a transfer starts.
pub const CALM: Duration = Duration::from_secs(2);
/// The same while a suspect may be keeping a shard from settling. Otherwise healthy leaders would move after each of its elections.
const CALM_WITH_SUSPECT: Duration = Duration::from_secs(30);
/// How long an imbalance of writes must last before a transfer starts.
const WISHED: Duration = Duration::from_secs(10);
/// Maximum number of concurrent transfers.
const UNDER_WAY_MAX: usize = 2;
/// The timeout for one transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial and the maximum backoff for a node that failed to take a leadership.
const SHUNNED: Duration = Duration::from_secs(30);
const SHUNNED_MAX: Duration = Duration::from_secs(600);

/// A planned leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderTransfer {
    pub shard: ShardId,
    /// The node that leads it.
    pub from: NodeName,
    /// The term that it leads in.
    pub term: Term,
    /// The node that should lead it.
    pub to: NodeName,
    /// Its replica.
    pub replica: ReplicaId,
    pub reason: String,
    /// Whether it drains a suspect.
    pub is_urgent: bool,
}

/// The results of past transfers, and the remaining imbalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BalanceStats {
    /// Leaders in excess of their hosts' shares, at the last poll.
    pub imbalance: u64,
    /// The transfers needed to remove the imbalance.
    pub wanted: u64,
    pub done: u64,
    pub failed: u64,
    pub suspects: u64,
    pub drained: u64,
}

#[derive(Debug, Default)]
pub struct Spreader {
    sight: Option<Sight>,
    calm_since: Moment,
    wished_since: Option<Moment>,
    under_way: BTreeMap<ShardId, (LeaderTransfer, Moment)>,
    shunned: BTreeMap<(ShardId, NodeName), Shunned>,
    drain: Drain,
    stats: BalanceStats,
}

/// The part of the cluster's state that must be stable.
#[derive(Debug, PartialEq, Eq)]
struct Sight {
    leaders: BTreeMap<ShardId, Option<NodeName>>,
    nodes: BTreeMap<NodeName, Option<Unfit>>,
}

#[derive(Clone, Copy, Debug)]
struct Shunned {
    until: Moment,
    times: u32,
}

impl Shunned {
    /// The backoff after `times` earlier ones.
    fn after(times: u32, now: Moment) -> Self {
        Self { until: now + (SHUNNED * 2_u32.saturating_pow(times)).min(SHUNNED_MAX), times: (times + 1).min(16) }
    }
}

fn calm_time(leaders: &Leaders) -> Duration {
    let situation = &leaders.situation;
    let is_suspect = |node: usize| situation.candidates[node].unfit == Some(Unfit::Suspect);
    let is_unsettled = situation.shards.iter().any(|shard| shard.leader.is_none_or(is_suspect));
    if is_unsettled && leaders.suspects.iter().next().is_some() { CALM_WITH_SUSPECT } else { CALM }
}

impl Spreader {
    /// Processes one poll of the leaders. Returns the transfers to start now.
    pub fn look(&mut self, catalog: &Catalog, leaders: &Leaders, now: Moment) -> Vec<LeaderTransfer> {
        self.conclude(leaders, now);
        let sight = self.sight_of(leaders);
        if self.sight.as_ref() != Some(&sight) {
            (self.calm_since, self.wished_since) = (now, None);
            self.sight = Some(sight);
        }
        self.stats.suspects = leaders.suspects.iter().count() as u64;
        self.stats.drained += self.drain.follow(leaders, now);
        let urgent = self.drain.start(catalog, leaders, now);
        if self.drain.is_busy() {
            return urgent;
        }
        let weigh = catalog.balance.weigh;
        let expected = self.expected(leaders, now);
        let placement = Placement::of(&expected.situation, weigh);
        (self.stats.imbalance, self.stats.wanted) = (placement.excess(), placement.transfers.len() as u64);
        if placement.transfers.is_empty() && self.under_way.is_empty() {
            self.wished_since = None;
            return Vec::new();
        }
        let wished_since = *self.wished_since.get_or_insert(now);
        let needs = if weigh == Weigh::Writes { WISHED } else { Duration::ZERO };
        if now.since(self.calm_since) < calm_time(leaders) || now.since(wished_since) < needs {
            return Vec::new();
        }
        let room = UNDER_WAY_MAX.saturating_sub(self.under_way.len());
        let mut actions = Vec::new();
        for transfer in placement.transfers.iter().take(room) {
            let Some((replica, leader)) = expected.place(catalog, transfer.shard, transfer.to) else { continue };
            let action = LeaderTransfer {
                shard: expected.shards[transfer.shard],
                from: expected.nodes[transfer.from].clone(),
                term: leader.term,
                to: expected.nodes[transfer.to].clone(),
                replica,
                reason: placement.reason(&expected.situation, *transfer),
                is_urgent: false,
            };
            self.under_way.insert(action.shard, (action.clone(), now));
            actions.push(action);
        }
        actions
    }

    /// Records that a leader refused a transfer. That indicates an unobserved change, so the stability timer restarts.
    pub fn refused(&mut self, shard: ShardId, now: Moment) {
        self.drain.refused(shard);
        if let Some((action, _)) = self.under_way.remove(&shard) {
            self.stats.failed += 1;
            self.calm_since = now;
            self.shun(action, now);
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.under_way.is_empty() || self.drain.is_busy()
    }

    pub const fn stats(&self) -> BalanceStats {
        self.stats
    }

    /// Resolves the transfers that have completed or timed out.
    fn conclude(&mut self, leaders: &Leaders, now: Moment) {
        let leader_of = |shard: ShardId| {
            let number = leaders.shards.iter().position(|other| *other == shard)?;
            leaders.situation.shards[number].leader.map(|leader| &leaders.nodes[leader])
        };
        let is_over = |shard: ShardId, action: &LeaderTransfer, began: Moment| {
            leader_of(shard) == Some(&action.to) || now.since(began) > TRANSFER_TIMEOUT
        };
        let (over, goes_on): (BTreeMap<_, _>, _) = std::mem::take(&mut self.under_way)
            .into_iter()
            .partition(|(shard, (action, began))| is_over(*shard, action, *began));
        self.under_way = goes_on;
        for (shard, (action, _)) in over {
            if leader_of(shard) == Some(&action.to) {
                self.stats.done += 1;
                self.shunned.remove(&(shard, action.to.clone()));
                if let Some(sight) = &mut self.sight {
                    sight.leaders.insert(shard, Some(action.to));
                }
                continue;
            }
            self.stats.failed += 1;
            self.shun(action, now);
        }
    }

    fn shun(&mut self, action: LeaderTransfer, now: Moment) {
        let place = (action.shard, action.to);
        let times = self.shunned.get(&place).map_or(0, |shunned| shunned.times);
        let shunned = Shunned::after(times, now);
        let pause = shunned.until.since(now);
        tracing::warn!(
             shard = %place.0, node = %place.1,
            "replica did not take over as leader: no transfers to it for {} s", pause.as_secs()
        );
        self.shunned.insert(place, shunned);
    }

    /// The observed state. Shards in transfer keep their previous leader, because their change is intended.
    fn sight_of(&self, leaders: &Leaders) -> Sight {
        let led = leaders.shards.iter().zip(&leaders.situation.shards).map(|(shard, led)| {
            let known = self.sight.as_ref().and_then(|sight| sight.leaders.get(shard));
            match known.filter(|_| self.under_way.contains_key(shard)) {
                Some(before) => (*shard, before.clone()),
                None => (*shard, led.leader.map(|leader| leaders.nodes[leader].clone())),
            }
        });
        let nodes = leaders.nodes.iter().zip(&leaders.situation.candidates);
        Sight { leaders: led.collect_map(), nodes: nodes.map(|(name, node)| (name.clone(), node.unfit)).collect_map() }
    }

    /// The expected leaders once all running transfers complete. Nodes in backoff are removed from the candidates.
    fn expected(&self, leaders: &Leaders, now: Moment) -> Leaders {
        let mut expected = leaders.clone();
        for (number, shard) in expected.shards.iter().enumerate() {
            let led = &mut expected.situation.shards[number];
            if let Some((action, _)) = self.under_way.get(shard) {
                led.leader = expected.nodes.iter().position(|node| *node == action.to);
                led.held = Some("its leadership is being transferred".to_owned());
            }
            led.successors.retain(|successor| {
                let shunned = self.shunned.get(&(*shard, expected.nodes[*successor].clone()));
                shunned.is_none_or(|shunned| now >= shunned.until)
                    && !self.drain.shuns(&expected.nodes[*successor], now)
            });
        }
        expected
    }
}
