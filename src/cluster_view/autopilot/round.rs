//! Turns a plan into the decisions that can start now, or into a forecast of its end state.

use std::collections::BTreeMap;

use serde::Serialize;

use super::facts::{Facts, GroupFacts};
use super::losses::{Loss, losses};
use super::planner::{Move, Obstacle, Plan, Planner};
use crate::protocol::prose::{count_of, size};
use crate::protocol::reports::autopilot::{RoundReport, RunningMove, Waiting};
use crate::topology::catalog::autopilot::{Decision, Motive, Premise};
use crate::topology::placement::Layout;
use crate::topology::{Catalog, CatalogCommand, NodeName, ShardId, ShardName, ShardRecord};

/// The snapshots that a node sends at a time. It receives one (A7).
const SENT_MAX: usize = 2;
/// A forecast plans again until nothing is left, because a plan may miss moves that its own moves made possible.
const PLANS_MAX: usize = 8;

/// One run of the planner.
#[derive(Debug)]
pub struct Round {
    /// The decisions to propose.
    pub commands: Vec<CatalogCommand>,
    pub report: RoundReport,
}

/// The reasons for waiting, each with its shards.
#[derive(Default)]
struct Waits(BTreeMap<(Motive, Obstacle), Vec<ShardName>>);

impl Waits {
    fn add(&mut self, shard: &ShardRecord, motive: Motive, obstacle: Obstacle) {
        let shards = self.0.entry((motive, obstacle)).or_default();
        if !shards.contains(&shard.name) {
            shards.push(shard.name.clone());
        }
    }

    fn of(catalog: &Catalog, obstacles: Vec<(usize, Motive, Obstacle)>) -> Self {
        let mut waits = Self::default();
        obstacles.into_iter().for_each(|(group, motive, obstacle)| waits.add(&catalog.shards[group], motive, obstacle));
        waits
    }

    fn into_list(self) -> Vec<Waiting> {
        let waiting = |((motive, obstacle), shards)| match obstacle {
            Obstacle::Passing(reason) => Waiting { motive, shards, reason, is_blocked: false },
            Obstacle::Blocked(reason) | Obstacle::NoRoom(reason) => {
                Waiting { motive, shards, reason, is_blocked: true }
            }
        };
        self.0.into_iter().map(waiting).collect()
    }
}

/// The snapshots that are on their way, by node.
struct Traffic {
    received: Vec<usize>,
    sent: Vec<usize>,
}

impl Traffic {
    fn of(layout: &Layout, facts: &Facts) -> Self {
        let mut traffic = Self { received: vec![0; facts.nodes.len()], sent: vec![0; facts.nodes.len()] };
        for group in &facts.groups {
            // A copy that cannot advance must not hold up the others.
            for joiner in group.joiners.iter().filter(|joiner| !joiner.is_stalled) {
                let sender = group.leader.as_ref().and_then(|leader| layout.site(leader));
                let receiver = layout.site(&joiner.replica.node).filter(|site| facts.nodes[*site].is_heard);
                sender.zip(receiver).into_iter().for_each(|(sender, receiver)| traffic.count(sender, receiver));
            }
        }
        traffic
    }

    fn count(&mut self, sender: usize, receiver: usize) {
        self.sent[sender] += 1;
        self.received[receiver] += 1;
    }

    fn admit(&mut self, sender: usize, receiver: usize) -> bool {
        let is_free = self.sent[sender] < SENT_MAX && self.received[receiver] == 0;
        if is_free {
            self.count(sender, receiver);
        }
        is_free
    }
}

impl Round {
    pub fn of(catalog: &Catalog, facts: &Facts, now_ms: u64) -> Self {
        let mut planner = Planner::new(catalog, facts, Some(now_ms));
        let Plan { moves, obstacles } = planner.plan();
        // This layout has only the moves that have started.
        let (mut layout, mut waits) = (Layout::of(catalog), Waits::of(catalog, obstacles));
        let (mut traffic, mut commands) = (Traffic::of(&layout, facts), Vec::new());
        let (mut queued, mut is_urgent_queued, mut waiting_groups) = (0, false, vec![false; facts.groups.len()]);
        for planned in &moves {
            let Move { group, motive, from, to, .. } = *planned;
            let (shard, is_optional) = (&catalog.shards[group], motive >= Motive::Relieve);
            let unready =
                to.filter(|to| motive != Motive::Undo && !planner.is_ready(*to)).map(|to| planner.judge(to).1);
            let upgrade = (is_optional && facts.releases_differ).then(|| "the nodes run different releases".to_owned());
            if let Some(reason) = unready.or(upgrade) {
                waits.add(shard, motive, Obstacle::Passing(reason));
                waiting_groups[group] = true;
                continue;
            }
            // One change for each shard at a time, because its leader pairs any learner with any leaving voter.
            let is_idle = shard.leaving.is_empty() && facts.groups[group].joiners.is_empty();
            let is_due = planned.is_first
                && (is_idle || from.is_some_and(|from| !is_optional && planner.is_joiner(group, from)));
            if planned.is_first && !is_due && motive <= Motive::Resize && planner.is_stuck(group) {
                let reason = "an earlier copy has stalled, and no other node can take it. Add one".to_owned();
                waits.add(shard, motive, Obstacle::Blocked(reason));
                continue;
            }
            let is_useful =
                motive != Motive::Balance || from.zip(to).is_some_and(|(from, to)| layout.is_evener(from, to));
            let sender = facts.groups[group].leader.as_ref().and_then(|leader| layout.site(leader));
            let copy = sender.zip(to).filter(|_| motive != Motive::Undo);
            if !is_due
                || !is_useful
                || is_optional && is_urgent_queued
                || copy.is_some_and(|(by, to)| !traffic.admit(by, to))
            {
                queued += usize::from(is_useful && !waiting_groups[group]);
                is_urgent_queued |= is_due && !is_optional;
                continue;
            }
            let decision = decide(&planner, &mut layout, shard, &facts.groups[group], planned, now_ms);
            commands.push(CatalogCommand::Place { premise: Premise::of(catalog, shard), decision });
        }
        let silent =
            catalog.nodes.keys().zip(&facts.nodes).filter(|(_, node)| !node.is_heard || !node.silence.is_zero());
        let report = RoundReport {
            version: catalog.version,
            silent_ms: silent.map(|(name, node)| (name.clone(), node.silence.as_millis() as u64)).collect(),
            running: catalog.shards.iter().zip(&facts.groups).filter_map(|(shard, it)| running(shard, it)).collect(),
            queued: queued + commands.len(),
            waiting: waits.into_list(),
        };
        Self { commands, report }
    }
}

/// Words a move, and counts it in `layout`.
fn decide(
    planner: &Planner<'_>,
    layout: &mut Layout,
    shard: &ShardRecord,
    facts: &GroupFacts,
    planned: &Move,
    at_ms: u64,
) -> Decision {
    let Move { motive, from, to, .. } = *planned;
    let has = |site: usize| {
        format!("{} has {}", planner.name(site), count_of(layout.sites[site].replicas as usize, "replica"))
    };
    let copied_to = to.filter(|_| motive != Motive::Undo);
    let cause = from.filter(|_| motive == Motive::Balance).map_or_else(|| planned.cause.clone(), has);
    let reason = copied_to.map_or_else(|| cause.clone(), |to| format!("{cause}; {}", has(to)));
    if shard.id != ShardId::CATALOG && !shard.closing {
        from.into_iter().for_each(|from| layout.sites[from].replicas = layout.sites[from].replicas.saturating_sub(1));
        to.into_iter().for_each(|to| layout.sites[to].replicas += 1);
    }
    let [from, to] = [from, to].map(|site| site.map(|site| planner.name(site).clone()));
    let bytes = copied_to.map_or(0, |_| facts.bytes);
    Decision { at_ms, motive, shard: shard.name.clone(), from, to, bytes, reason }
}

fn running(shard: &ShardRecord, facts: &GroupFacts) -> Option<RunningMove> {
    shard.settings.automatic_voters?;
    let joiner = facts.joiners.first();
    let progress = match joiner {
        None if shard.leaving.is_empty() => return None,
        _ if facts.leader.is_none() => "waiting for a leader".to_owned(),
        None => "removing the old replica".to_owned(),
        Some(joiner) => match joiner.lag {
            Some(0) => "about to vote".to_owned(),
            Some(lag) => format!("catching up, {} behind", count_of(lag as usize, "entry")),
            None => format!("copied {} of about {}", size(joiner.received_bytes), size(facts.bytes)),
        },
    };
    Some(RunningMove {
        shard: shard.name.clone(),
        from: shard.leaving.iter().map(|replica| replica.node.clone()).collect(),
        to: joiner.map(|joiner| joiner.replica.node.clone()),
        progress,
    })
}

/// A dry run to the end state. It ignores pauses, and assumes that expected nodes arrive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Forecast {
    pub moves: Vec<Decision>,
    /// The size of the data that they copy.
    pub bytes: u64,
    pub waiting: Vec<Waiting>,
    /// Each node's replicas of data shards at the end.
    pub replicas: BTreeMap<NodeName, u32>,
    /// What each loss would stop at the end.
    pub losses: Vec<Loss>,
}

impl Forecast {
    pub fn of(before: &Catalog, after: &Catalog, facts: &Facts) -> Self {
        let (mut catalog, mut facts) = (after.clone(), facts.after_edit(before, after));
        catalog.autopilot.pauses.clear();
        let (mut moves, mut waiting) = (Vec::new(), Vec::new());
        for _ in 0..PLANS_MAX {
            let (mut planner, mut layout) = (Planner::new(&catalog, &facts, None), Layout::of(&catalog));
            let plan = planner.plan();
            let word =
                |it: &Move| decide(&planner, &mut layout, &catalog.shards[it.group], &facts.groups[it.group], it, 0);
            let decisions: Vec<Decision> = plan.moves.iter().map(word).collect();
            waiting = Waits::of(&catalog, plan.obstacles).into_list();
            if decisions.is_empty() {
                break;
            }
            for (planned, decision) in plan.moves.iter().zip(decisions) {
                let (premise, bytes) =
                    (Premise::of(&catalog, &catalog.shards[planned.group]), facts.groups[planned.group].bytes);
                catalog.apply(&CatalogCommand::Place { premise, decision: decision.clone() });
                planned
                    .from
                    .into_iter()
                    .for_each(|from| facts.nodes[from].data_bytes = facts.nodes[from].data_bytes.saturating_sub(bytes));
                planned.to.into_iter().for_each(|to| facts.nodes[to].data_bytes += bytes);
                moves.push(decision);
            }
            catalog.shards.iter_mut().for_each(|shard| shard.leaving.clear());
            facts.settle(&catalog);
        }
        let sites = Layout::of(&catalog).sites.into_iter().zip(catalog.nodes.values());
        let replicas = sites
            .filter(|(site, node)| !node.leaving || site.replicas > 0)
            .map(|(it, _)| (it.name, it.replicas))
            .collect();
        let mut losses = losses(&catalog, &facts);
        losses.iter_mut().for_each(|loss| loss.forget_closing(&catalog));
        Self { bytes: moves.iter().map(|it| it.bytes).sum(), moves, waiting, replicas, losses }
    }
}
