//! Moves pieces of uneven shards to other shards, greedily.
//!
//! Every move lowers the weighted sum of size⁴ + load⁴ by a margin, in all measurements. So balancing ends, and noise moves nothing (S3).
//! A hot or huge slot ends up nearly alone, without a rule of its own.

use typed_index_collections::{TiVec, ti_vec};

use super::shares::{Amount, EVEN_UP_TO, Share, UNDERFULL_BY, UNEVEN_ABOVE};
use super::{Inputs, Outcome, Proposal};
use crate::planted::{self, Bug};
use crate::protocol::prose::{count_of, named};
use crate::protocol::reports::slots::Measure;
use crate::topology::assignment::TargetRange;
use crate::topology::catalog::autopilot::{Decision, Motive};
use crate::topology::catalog::slots::SlotChange;
use crate::topology::compact::CompactSort;
use crate::topology::placement::SiteIndex;
use crate::topology::{SLOT_COUNT, ShardId};

/// The size of a piece, and the margin of a move, in multiples of a shard's share.
pub(super) const PIECE: f64 = 0.05;
/// An underfull shard takes until it lacks no more than this.
const FILLED_WITHIN: f64 = 0.1;
/// Slots with less than this part of the mean slot's size and load count as empty, and stay where they are.
const EMPTY_BELOW: f64 = 0.02;
const PIECES_MAX: usize = 256;
/// Keeps a round's decisions in the catalog's log, from which the next leader learns what has been spent.
const GIVERS_MAX: usize = 16;
/// The part of all data that may be moved in a day (S4).
const DAILY_PART: f64 = 0.25;
/// From this many target ranges on, no move may add one (S5).
const RANGES_MAX: usize = 4096;

const NO_BUDGET: &str = "at most a quarter of the data may move in a day";
const NO_ROOM: &str = "the nodes of the other shards are unfit, or have no room";
pub(super) const SLOTS_REST: &str = "slots have moved in the last hour";

struct Piece {
    range: TargetRange,
    amount: Amount,
    bytes: u64,
    /// A slot is copied whole, so a node that has both shards holds this much twice.
    largest_slot_bytes: u64,
}

impl Piece {
    /// The effort of moving it, in bytes. Even an empty slot takes some.
    fn cost(&self) -> f64 {
        (self.bytes + u64::from(self.range.slot_count()) * (16 << 10)) as f64
    }

    fn is_empty(&self) -> bool {
        let mean = f64::from(self.range.slot_count()) / SLOT_COUNT as f64;
        self.amount.size.max(self.amount.mean_load()) < EMPTY_BELOW * mean
    }
}

enum Goal {
    /// Take slots from shards that have too much.
    Relieve,
    /// Give slots to these shards, which have too little.
    Fill(Vec<usize>),
}

/// An uneven shard in this round.
struct Giver {
    /// Its position among the shares.
    at: usize,
    pieces: Vec<Piece>,
    /// Whether none of its pieces can move.
    is_spent: bool,
    given: Vec<TargetRange>,
    given_bytes: u64,
}

/// The cluster after the moves so far.
struct Balancer<'a> {
    inputs: &'a Inputs<'a>,
    shares: Vec<Share<'a>>,
    sites: Vec<Vec<SiteIndex>>,
    targets: Vec<ShardId>,
    ranges: usize,
    budget_bytes: u64,
    spent_bytes: u64,
    /// What each node gains.
    taken_bytes: TiVec<SiteIndex, u64>,
    /// The largest slot that moves between two shards of each node.
    doubled_bytes: TiVec<SiteIndex, u64>,
    /// What has prevented a move that was worth it.
    obstacle: Option<&'static str>,
}

impl Inputs<'_> {
    pub(super) fn move_slots(&self) -> Outcome {
        let shares = self.shares;
        let all = 0..shares.all.len();
        let overfull = Vec::from_iter(all.clone().filter(|at| shares.all[*at].has.excess() > UNEVEN_ABOVE));
        let (underfull, others): (Vec<_>, Vec<_>) = all.partition(|at| shares.lack(&shares.all[*at]) > UNDERFULL_BY);
        if overfull.is_empty() && underfull.is_empty() {
            return Ok(None);
        }
        let mut balancer = Balancer::new(self);
        let mut givers = balancer.run(overfull, &Goal::Relieve);
        if givers.is_empty() && !underfull.is_empty() {
            givers = balancer.run(others, &Goal::Fill(underfull));
        }
        if givers.is_empty() {
            return balancer.obstacle.map_or(Ok(None), Err);
        }
        let decisions = givers.iter().map(|giver| self.decision_of(giver)).collect();
        let change = SlotChange::Retarget(givers.into_iter().flat_map(|giver| giver.given).collect());
        Ok(Some(Proposal { change, decisions }))
    }

    fn decision_of(&self, giver: &Giver) -> Decision {
        let share = &self.shares.all[giver.at];
        let slots: u32 = giver.given.iter().map(TargetRange::slot_count).sum();
        let takers = std::collections::BTreeSet::from_iter(giver.given.iter().map(|range| range.shard));
        let takers = named(takers.into_iter().map(|taker| self.catalog.label_of(taker))).unwrap_or_default();
        let change = format!("{} -> {takers}", count_of(slots as usize, "slot"));
        self.decision(Motive::Even, &share.shard.name, change, giver.given_bytes, self.shares.report(share).text())
    }
}

impl<'a> Balancer<'a> {
    fn new(inputs: &'a Inputs<'a>) -> Self {
        let Inputs { catalog, planner, history, shares, .. } = *inputs;
        let spent_bytes = if planted::is(Bug::SlotBudgetIgnored) { 0 } else { history.spent_bytes() };
        Self {
            inputs,
            shares: shares.all.clone(),
            sites: shares.all.iter().map(|share| planner.layout().sites_of(&share.shard.replicas)).collect(),
            targets: catalog.targets_by_slot(),
            ranges: catalog.targets.len(),
            budget_bytes: (shares.total_bytes * DAILY_PART) as u64,
            spent_bytes,
            taken_bytes: ti_vec![0; planner.layout().sites.len()],
            doubled_bytes: ti_vec![0; planner.layout().sites.len()],
            obstacle: None,
        }
    }

    /// Cuts a shard's ranges into pieces. A larger slot is a piece alone, and slots that rest are in none.
    fn giver(&mut self, at: usize) -> Giver {
        let Inputs { shares, history, .. } = *self.inputs;
        let share = &shares.all[at];
        let mut cut: Vec<TargetRange> = Vec::new();
        let mut held = [0.0; 2];
        for slot in share.ranges.iter().flat_map(|range| range.first..=range.last) {
            if history.rests(slot) {
                self.obstacle = Some(SLOTS_REST);
                continue;
            }
            let adds = [Measure::Size, Measure::Load].map(|measure| shares.of_slot(slot, measure) / share.part);
            let grown = [held[0] + adds[0], held[1] + adds[1]];
            let is_short = |piece: &TargetRange| f64::from(piece.slot_count()) < PIECE * share.part * SLOT_COUNT as f64;
            match cut.last_mut().filter(|it| it.last + 1 == slot && grown[0].max(grown[1]) <= PIECE && is_short(it)) {
                Some(piece) => {
                    piece.last = slot;
                    held = grown;
                }
                None => {
                    cut.push(TargetRange { first: slot, last: slot, shard: share.shard.id });
                    held = adds;
                }
            }
        }
        let piece = |range| Piece {
            range,
            amount: shares.amount(&range),
            bytes: shares.bytes.sum(&range) as u64,
            largest_slot_bytes: shares.largest_slot_bytes(&range),
        };
        Giver {
            at,
            pieces: cut.into_iter().map(piece).filter(|piece| !piece.is_empty()).collect(),
            is_spent: false,
            given: Vec::new(),
            given_bytes: 0,
        }
    }

    /// The fullest of these shards gives next. Returns those that have given.
    fn run(&mut self, mut shards: Vec<usize>, goal: &Goal) -> Vec<Giver> {
        shards.compact_sort_by(|a, b| self.shares[*b].has.excess().total_cmp(&self.shares[*a].has.excess()));
        let mut givers = Vec::from_iter(shards.into_iter().map(|at| self.giver(at)));
        let mut moved = 0;
        while moved < PIECES_MAX {
            let lacks = |at: &usize| self.inputs.shares.lack(&self.shares[*at]) > FILLED_WITHIN;
            let (gives_above, takers) = match goal {
                Goal::Relieve => (EVEN_UP_TO, Vec::from_iter(0..self.shares.len())),
                Goal::Fill(underfull) => (0.0, underfull.iter().copied().filter(lacks).collect()),
            };
            let may_start = givers.iter().filter(|giver| !giver.given.is_empty()).count() < GIVERS_MAX;
            let has = |giver: &Giver| &self.shares[giver.at].has;
            let rank = |giver: &Giver| match goal {
                Goal::Relieve => has(giver).excess(),
                Goal::Fill(_) => has(giver).size + has(giver).mean_load(),
            };
            let open = givers.iter_mut().filter(|it| !it.is_spent && (may_start || !it.given.is_empty()));
            let next = open.filter(|it| rank(it) > gives_above).max_by(|a, b| rank(a).total_cmp(&rank(b)));
            let Some(giver) = next else { break };
            match self.best_move(giver, &takers) {
                Some((piece, taker)) => {
                    self.make_move(giver, piece, taker);
                    moved += 1;
                }
                None => giver.is_spent = true,
            }
        }
        givers.retain(|giver| !giver.given.is_empty());
        givers
    }

    /// The piece and the taker with the greatest gain per byte.
    fn best_move(&mut self, giver: &Giver, takers: &[usize]) -> Option<(usize, usize)> {
        let mut best = None;
        let mut best_rate = 0.0;
        for (number, piece) in giver.pieces.iter().enumerate() {
            for taker in takers.iter().copied().filter(|taker| *taker != giver.at) {
                let rate = gain(&self.shares[giver.at], &self.shares[taker], &piece.amount) / piece.cost();
                if rate <= best_rate || self.ranges >= RANGES_MAX && self.added_ranges(piece, taker) > 0 {
                    continue;
                }
                match self.hindrance(piece, giver.at, taker) {
                    Some(obstacle) => self.obstacle = Some(obstacle),
                    None => {
                        best = Some((number, taker));
                        best_rate = rate;
                    }
                }
            }
        }
        best
    }

    fn hindrance(&self, piece: &Piece, giver: usize, taker: usize) -> Option<&'static str> {
        let can_take = |site: &SiteIndex| {
            let gained_bytes = if self.sites[giver].contains(site) { 0 } else { piece.bytes };
            let doubled_bytes = if self.sites[giver].contains(site) { piece.largest_slot_bytes } else { 0 };
            let doubled_bytes = doubled_bytes.max(self.doubled_bytes[*site]);
            self.inputs.planner.can_take_slots(*site, self.taken_bytes[*site] + gained_bytes, doubled_bytes)
        };
        // A slot that is larger than the whole budget takes what is left of it.
        let needed_bytes = if piece.bytes > self.budget_bytes { 1 } else { piece.bytes };
        match () {
            () if self.spent_bytes + needed_bytes > self.budget_bytes => Some(NO_BUDGET),
            () if !self.sites[taker].iter().all(can_take) => Some(NO_ROOM),
            () => None,
        }
    }

    fn added_ranges(&self, piece: &Piece, taker: usize) -> isize {
        let TargetRange { first, last, shard: giver } = piece.range;
        let neighbours = usize::from(first).checked_sub(1).into_iter().chain([usize::from(last) + 1]);
        let added = |other: &ShardId| isize::from(*other == giver) - isize::from(*other == self.shares[taker].shard.id);
        neighbours.filter_map(|slot| self.targets.get(slot)).map(added).sum()
    }

    fn make_move(&mut self, giver: &mut Giver, piece: usize, taker: usize) {
        let piece = giver.pieces.swap_remove(piece);
        let range = TargetRange { shard: self.shares[taker].shard.id, ..piece.range };
        self.ranges = self.ranges.saturating_add_signed(self.added_ranges(&piece, taker));
        self.targets[usize::from(range.first)..=usize::from(range.last)].fill(range.shard);
        for (at, sign) in [(giver.at, -1.0), (taker, 1.0)] {
            let share = &mut self.shares[at];
            share.has.add(&piece.amount, sign / share.part);
        }
        for site in &self.sites[taker] {
            if self.sites[giver.at].contains(site) {
                self.doubled_bytes[*site] = self.doubled_bytes[*site].max(piece.largest_slot_bytes);
            } else {
                self.taken_bytes[*site] += piece.bytes;
            }
        }
        self.spent_bytes += piece.bytes;
        giver.given.push(range);
        giver.given_bytes += piece.bytes;
    }
}

/// By how much a move lowers the sum in the least favourable measurement, even if the giver had a piece less and the taker a piece more.
fn gain(giver: &Share<'_>, taker: &Share<'_>, piece: &Amount) -> f64 {
    let cost = |multiple: f64| multiple.max(0.0).powi(4);
    let of = |given: f64, taken: f64, moved: f64| {
        let relief = cost(given - PIECE) - cost(given - PIECE - moved / giver.part);
        let burden = cost(taken + PIECE + moved / taker.part) - cost(taken + PIECE);
        giver.part * relief - taker.part * burden
    };
    let loads = giver.has.loads.iter().zip(&taker.has.loads).zip(&piece.loads);
    let by_load = loads.map(|((given, taken), moved)| of(*given, *taken, *moved)).reduce(f64::min);
    of(giver.has.size, taker.has.size, piece.size) + by_load.unwrap_or(0.0)
}
