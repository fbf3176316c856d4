//! Balances slots by size and load, and adds shards (docs/internals/balance.md, whose rules are S1 to S8). No I/O and no clock.
//!
//! `history` keeps the measurements, and `shares` sums them by shard. `moves` and `growth` each propose a change, of which a
//! [`SlotRound`] picks at most one.

mod growth;
mod history;
mod moves;
mod shares;

pub use history::{SlotHistory, WORK_FLOOR};

use self::history::MEASUREMENTS;
use self::shares::Shares;
use super::facts::Facts;
use super::planner::Planner;
use crate::protocol::reports::slots::SlotReport;
use crate::topology::catalog::autopilot::{Decision, Motive};
use crate::topology::catalog::slots::SlotChange;
use crate::topology::{Catalog, CatalogCommand, ShardId, ShardName};

/// The result of one measurement.
#[derive(Debug, Default)]
pub struct SlotRound {
    pub command: Option<CatalogCommand>,
    pub report: SlotReport,
}

/// What a round decides from.
struct Inputs<'a> {
    catalog: &'a Catalog,
    planner: &'a Planner<'a>,
    history: &'a SlotHistory,
    shares: &'a Shares<'a>,
    now_ms: u64,
}

struct Proposal {
    change: SlotChange,
    decisions: Vec<Decision>,
}

/// A change, or that none is needed, or why a needed one is not possible.
type Outcome = Result<Option<Proposal>, &'static str>;

impl SlotRound {
    /// Call this after [`SlotHistory::observe`].
    pub fn of(catalog: &Catalog, facts: &Facts, history: &mut SlotHistory, now_ms: u64) -> Self {
        // A preview shows what would happen without pauses.
        let planner = Planner::new(catalog, facts, None);
        let measurements = history.measurements();
        let Some(shares) = Shares::of(catalog, history, planner.is_cache()) else {
            return Self {
                command: None,
                report: SlotReport { measurements: measurements.len(), ..SlotReport::default() },
            };
        };
        let shards = Vec::from_iter(shares.all.iter().map(|share| shares.report(share)));
        let mut report = SlotReport { measurements: measurements.len(), shards, ..SlotReport::default() };
        let bulks = Vec::from_iter(shares.all.iter().zip(&report.shards).map(|(share, shown)| {
            (share.shard.id, if shown.oversized.is_some() { share.highest().max(1.0) } else { 1.0 })
        }));
        if history::slots_move(catalog)
            && let Some(present) = Shares::at_present(catalog, history, planner.is_cache())
        {
            report.shards = present.all.iter().map(|share| present.report(share)).collect();
        }
        let inputs = Inputs { catalog, planner: &planner, history, shares: &shares, now_ms };
        let outcome = if catalog.autopilot.placement.is_some() { inputs.decide(&bulks) } else { Ok(None) };
        let delay = delay(catalog, facts, history, now_ms);
        history.observe_bulks(catalog, &bulks);
        let is_measured = catalog.measured_placement().is_some();
        match outcome {
            Ok(Some(Proposal { change, decisions })) if is_measured && delay.is_none() => {
                return Self { command: Some(catalog.rebalancing(change, decisions)), report };
            }
            Ok(Some(proposal)) => {
                report.planned = proposal.decisions;
                report.waiting = delay;
            }
            Ok(None) => {}
            Err(obstacle) => report.waiting = Some(obstacle.to_owned()),
        }
        report.waiting = report.waiting.filter(|_| is_measured);
        Self { command: None, report }
    }
}

impl Inputs<'_> {
    /// A new shard takes slots from all others, so growth by size comes before any moves.
    fn decide(&self, bulks: &[(ShardId, f64)]) -> Outcome {
        let by_size = self.grow_by_size();
        if let Ok(Some(_)) = by_size {
            return by_size;
        }
        let by_moves = self.move_slots();
        let by_load = match by_moves {
            Ok(Some(_)) => return by_moves,
            // Moves may soon be enough, and a new shard would stay.
            Err(moves::SLOTS_REST) => Ok(None),
            _ => self.grow_by_load(),
        };
        if let Ok(Some(_)) = by_load {
            return by_load;
        }
        match self.weigh(bulks) {
            Some(proposal) => Ok(Some(proposal)),
            // The first obstacle, if any.
            None => by_size.and(by_moves).and(by_load),
        }
    }

    fn decision(&self, motive: Motive, shard: &ShardName, change: String, bytes: u64, reason: String) -> Decision {
        let (shard, change) = (shard.clone(), Some(change));
        Decision { at_ms: self.now_ms, motive, shard, from: None, to: None, change, bytes, reason }
    }
}

/// Why nothing may be decided now (S6).
fn delay(catalog: &Catalog, facts: &Facts, history: &SlotHistory, now_ms: u64) -> Option<String> {
    let mut groups = catalog.shards.iter().zip(&facts.groups);
    let mut nodes = catalog.nodes.keys().zip(&facts.nodes);
    let measured = history.measurements().len();
    let reason = match () {
        () if !catalog.balance.auto => "[balance] has `auto = false`",
        () if catalog.autopilot.pauses_at(now_ms).next().is_some() => "the autopilot is paused",
        () if facts.releases_differ => "the nodes run different releases",
        () if nodes.any(|(name, node)| !node.works() && catalog.replicas_on(name).next().is_some()) => {
            "a node does not work"
        }
        () if groups.any(|(shard, it)| !shard.leaving.is_empty() || !it.joiners.is_empty()) => "replicas are moving",
        () if history::slots_move(catalog) => "slots are moving",
        () if measured < MEASUREMENTS => return Some(format!("{measured} of {MEASUREMENTS} minutes are measured")),
        () if !history.is_current() => "the last minute could not be measured",
        () => return None,
    };
    Some(reason.to_owned())
}
