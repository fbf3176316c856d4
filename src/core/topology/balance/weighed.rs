//! Leader balancing weighted by write rate.
//!
//! Unlike balancing by count, partitioning weights evenly is a hard problem, so this is a greedy local search. Each step moves load off an
//! overloaded host by one transfer, by a chain of two, or by a swap, and always picks the greatest improvement. The search ends when no
//! host is more than [`OVER_PERCENT`] above its share, or no step is worth its transfers. The margin also provides hysteresis: small
//! changes in write rates do not make the next plan move leaders again.
//!
//! Leaders without writes have a small weight, so idle ones are spread by number.

use super::shares::{IslandLoads, Movable};
use super::{Situation, shares};

/// The tolerated load above a host's share.
const OVER_PERCENT: i128 = 15;
/// The weight of a leader of average writes.
const AVERAGE: u64 = 1_000;
/// The weight of an idle leader.
const IDLE: u64 = 100;
/// Below this average write rate per shard, weights are not meaningful.
const WRITES_MIN: u64 = 10;
/// A transfer must gain at least 1/`WORTH_PARTS` of a reference gain: the imbalance that one average leader makes between an empty host
/// and a host with only that leader.
const WORTH_PARTS: i128 = 20;
/// Limits the search to this many steps per leader.
const STEPS_PER_LEADER_MAX: usize = 8;

/// Whether the write rate is high enough for weights to be meaningful.
pub(super) fn is_written(situation: &Situation, shards: &[usize]) -> bool {
    let led = || shards.iter().map(|shard| &situation.shards[*shard]).filter(|shard| shard.leader.is_some());
    led().map(|shard| shard.writes).sum::<u64>() >= WRITES_MIN * (led().count() as u64).max(1)
}

/// Computes the bin of each movable leader.
pub(super) fn assign(network: &IslandLoads, situation: &Situation) -> Vec<shares::Bin> {
    let mut state = State::of(network, situation);
    // Each step improves the balance, so the search cannot cycle. A leader that is reassigned twice still needs only one transfer.
    for _ in 0..network.movable.len() * STEPS_PER_LEADER_MAX {
        let Some(step) = state.best_step() else { break };
        for (number, to) in step {
            state.take(number, to);
        }
    }
    state.lies
}

struct State<'a> {
    movable: &'a [Movable],
    weights: Vec<i128>,
    /// The current bin of each leader.
    lies: Vec<shares::Bin>,
    loads: Vec<i128>,
    /// The weight of each bin. A bin with zero should be empty.
    parts: Vec<i128>,
    total: i128,
    /// The leaders in each bin.
    inside: Vec<Vec<usize>>,
}

/// Transfers that are made together, each as a leader and its destination.
type Step = Vec<(usize, shares::Bin)>;

impl<'a> State<'a> {
    fn of(network: &'a IslandLoads, situation: &Situation) -> Self {
        let writes = |shard: usize| situation.shards[shard].writes;
        let all = || network.movable.iter().map(|m| (m.shard, m.from)).chain(network.fixed.iter().copied());
        let (count, sum) = (all().count().max(1) as u64, all().map(|(shard, _)| writes(shard)).sum::<u64>().max(1));
        let weight = |shard: usize| {
            let average = u128::from(writes(shard)) * u128::from(AVERAGE) * u128::from(count) / u128::from(sum);
            i128::from(IDLE).max(average as i128)
        };
        let mut loads = vec![0; network.bins.len()];
        all().for_each(|(shard, bin)| loads[bin] += weight(shard));
        let mut inside = vec![Vec::new(); network.bins.len()];
        network.movable.iter().enumerate().for_each(|(number, movable)| inside[movable.from].push(number));
        Self {
            movable: &network.movable,
            weights: network.movable.iter().map(|movable| weight(movable.shard)).collect(),
            lies: network.movable.iter().map(|movable| movable.from).collect(),
            total: loads.iter().sum(),
            loads,
            parts: network.bins.iter().map(|(_, weight)| i128::from(*weight)).collect(),
            inside,
        }
    }

    fn take(&mut self, number: usize, to: shares::Bin) {
        let from = std::mem::replace(&mut self.lies[number], to);
        self.loads[from] -= self.weights[number];
        self.loads[to] += self.weights[number];
        self.inside[from].retain(|other| *other != number);
        self.inside[to].push(number);
    }

    /// Whether a bin has more than its share and the margin.
    fn is_over(&self, bin: shares::Bin) -> bool {
        let whole: i128 = self.parts.iter().sum();
        self.loads[bin] > 0 && self.loads[bin] * whole * 100 > self.total * self.parts[bin] * (100 + OVER_PERCENT)
    }

    /// The bins that a leader could move to from its current one.
    fn ways(&self, number: usize) -> impl Iterator<Item = shares::Bin> {
        let movable = &self.movable[number];
        let back = (self.parts[movable.from] > 0).then_some(movable.from);
        movable.to.iter().copied().chain(back).filter(move |bin| *bin != self.lies[number])
    }

    /// The improvement from these load changes: the decrease in the sum of squared load divided by host weight.
    fn gain(&self, changes: &[(shares::Bin, i128)]) -> i128 {
        let mut gain = 0;
        for (at, (bin, _)) in changes.iter().enumerate() {
            if changes[..at].iter().any(|(before, _)| before == bin) {
                continue;
            }
            let change: i128 = changes.iter().filter(|(other, _)| other == bin).map(|(_, change)| change).sum();
            let (load, part) = (self.loads[*bin], self.parts[*bin]);
            // Leaving a zero-weight bin is always worthwhile.
            let scale = if part > 0 { SCALE / part } else { SCALE * 1_000 };
            gain += (load * load - (load + change) * (load + change)) * scale;
        }
        gain
    }

    fn best_step(&self) -> Option<Step> {
        let over: Vec<shares::Bin> = (0..self.loads.len()).filter(|bin| self.is_over(*bin)).collect();
        let single = over.iter().flat_map(|bin| &self.inside[*bin]).flat_map(|number| {
            self.ways(*number).map(|to| {
                let weight = self.weights[*number];
                (self.gain(&[(self.lies[*number], -weight), (to, weight)]), vec![(*number, to)])
            })
        });
        let worth = i128::from(AVERAGE * AVERAGE) * SCALE * 2 / WORTH_PARTS;
        let heaviest = self.parts.iter().copied().max().unwrap_or(1).max(1);
        let best = |steps: &mut dyn Iterator<Item = (i128, Step)>| {
            let worthy = steps.filter(|(gain, step)| *gain * heaviest > worth * step.len() as i128);
            worthy.max_by(|a, b| a.0.cmp(&b.0).then_with(|| b.1.cmp(&a.1))).map(|(_, step)| step)
        };
        best(&mut { single }).or_else(|| {
            let mut pairs = over.iter().flat_map(|bin| &self.inside[*bin]).flat_map(|number| self.pairs(*number));
            best(&mut pairs)
        })
    }

    /// Two-transfer steps: this leader moves to a bin, and another leader leaves that bin.
    fn pairs(&self, number: usize) -> impl Iterator<Item = (i128, Step)> {
        let (from, weight) = (self.lies[number], self.weights[number]);
        self.ways(number).flat_map(move |through| {
            self.inside[through].iter().flat_map(move |second| {
                self.ways(*second).map(move |to| {
                    let other = self.weights[*second];
                    let gain = self.gain(&[(from, -weight), (through, weight - other), (to, other)]);
                    (gain, vec![(number, through), (*second, to)])
                })
            })
        })
    }
}

/// A fixed-point scale for dividing by host weights.
const SCALE: i128 = 1_000_000;
