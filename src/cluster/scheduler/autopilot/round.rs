//! Turns a plan into the decisions that can start now, or into a forecast of its end state.

use std::collections::BTreeMap;

use serde::Serialize;

use super::admission::{Admission, Verdict};
use super::facts::{Facts, GroupFacts, GroupIndex};
use super::losses::{Loss, losses};
use super::planner::{Move, Obstacle, Plan, Planner};
use crate::protocol::prose::{count_of, size};
use crate::protocol::reports::autopilot::{RoundReport, RunningMove, Waiting};
use crate::topology::catalog::autopilot::{Decision, Motive, Premise};
use crate::topology::compact::CollectMap;
use crate::topology::placement::{Layout, SiteIndex};
use crate::topology::{Catalog, CatalogCommand, NodeName, ShardId, ShardName, ShardRecord};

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

    fn of(planner: &Planner<'_>, obstacles: Vec<(GroupIndex, Motive, Obstacle)>) -> Self {
        let mut waits = Self::default();
        for (group, motive, obstacle) in obstacles {
            waits.add(planner.shard(group), motive, obstacle);
        }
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

impl Round {
    pub fn of(catalog: &Catalog, facts: &Facts, now_ms: u64) -> Self {
        let mut planner = Planner::new(catalog, facts, Some(now_ms));
        let Plan { moves, obstacles } = planner.plan();
        let mut waits = Waits::of(&planner, obstacles);
        // This layout has only the moves that have started.
        let mut layout = Layout::of(catalog);
        let mut admission = Admission::new(&planner, facts, &layout);
        let mut commands = Vec::new();
        let mut queued = 0;
        for planned in &moves {
            let shard = planner.shard(planned.group);
            match admission.admit(planned, &layout) {
                Verdict::Starts => {
                    let decision = decide(&planner, &mut layout, facts, planned, now_ms);
                    commands.push(CatalogCommand::Place { premise: Premise::of(catalog, shard), decision });
                }
                Verdict::Queued => queued += 1,
                Verdict::Later => {}
                Verdict::Waits(obstacle) => waits.add(shard, planned.motive, obstacle),
            }
        }
        let report = report(catalog, facts, queued + commands.len(), waits);
        Self { commands, report }
    }
}

fn report(catalog: &Catalog, facts: &Facts, queued: usize, waits: Waits) -> RoundReport {
    let down = catalog.nodes.keys().zip(&facts.nodes).filter(|(_, node)| !node.works() || !node.downtime.is_zero());
    RoundReport {
        version: catalog.version,
        silent_ms: down.map(|(name, node)| (name.clone(), node.downtime.as_millis() as u64)).collect_map(),
        running: catalog.shards.iter().zip(&facts.groups).filter_map(|(shard, it)| running(shard, it)).collect(),
        queued,
        waiting: waits.into_list(),
    }
}

/// Words a move, and counts it in `layout`.
fn decide(planner: &Planner<'_>, layout: &mut Layout, facts: &Facts, planned: &Move, at_ms: u64) -> Decision {
    let Move { group, motive, from, to, .. } = *planned;
    let shard = planner.shard(group);
    let has = |site: SiteIndex| {
        format!("{} has {}", planner.name(site), count_of(layout.sites[site].replicas as usize, "replica"))
    };
    let cause = match from {
        Some(from) if motive == Motive::Balance => has(from),
        _ => planned.cause.clone(),
    };
    let reason = planned.copied_to().map_or_else(|| cause.clone(), |to| format!("{cause}; {}", has(to)));
    if shard.id != ShardId::CATALOG && !shard.closing {
        layout.shift(from, to, planner.bulk(group));
    }
    let name = |site| planner.name(site).clone();
    let bytes = planned.copied_to().map_or(0, |_| facts.groups[group].bytes);
    Decision {
        at_ms,
        motive,
        shard: shard.name.clone(),
        from: from.map(name),
        to: to.map(name),
        change: None,
        bytes,
        reason,
    }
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
        let mut catalog = after.clone();
        let mut facts = facts.after_edit(before, after);
        catalog.autopilot.pauses.clear();
        let mut moves = Vec::new();
        let mut waiting = Vec::new();
        for _ in 0..PLANS_MAX {
            let mut planner = Planner::new(&catalog, &facts, None);
            let mut layout = Layout::of(&catalog);
            let plan = planner.plan();
            let decisions = Vec::from_iter(plan.moves.iter().map(|it| decide(&planner, &mut layout, &facts, it, 0)));
            waiting = Waits::of(&planner, plan.obstacles).into_list();
            if decisions.is_empty() {
                break;
            }
            for (planned, decision) in plan.moves.iter().zip(decisions) {
                let premise = Premise::of(&catalog, &catalog.shards[usize::from(planned.group)]);
                catalog.apply(&CatalogCommand::Place { premise, decision: decision.clone() });
                let bytes = facts.groups[planned.group].bytes;
                if let Some(from) = planned.from {
                    facts.nodes[from].data_bytes = facts.nodes[from].data_bytes.saturating_sub(bytes);
                }
                if let Some(to) = planned.to {
                    facts.nodes[to].data_bytes += bytes;
                }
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
