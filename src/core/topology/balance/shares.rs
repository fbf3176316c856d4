//! The flow network of one island: each host's load and share, and the possible transfers between hosts.
//!
//! Leaders are placed in *bins*. Each host is a bin. Leaders on its nodes that may lead nothing go in a second bin, with a share of zero.
//! Leaders that cannot move still count toward their bin's load.
//!
//! If hosts have several nodes, host shares are computed first. A second pass finds the fewest transfers that also satisfy node shares.
//! In that pass each node is a bin, and its host is a vertex whose capacity is the host's share ([`Groups`]).

use std::collections::{BTreeMap, BTreeSet};

use super::{Hosts, Situation, Transfer, flow};
use crate::topology::compact::CollectMap;

pub(super) type Bin = usize;

/// The cost of a transfer. It outweighs the sum of all `FULLNESS` costs.
const TRANSFER: i64 = 1 << 40;
/// The cost of adding a leader to a bin of weight 1, per leader already there. Among equally short plans, this favours the emptiest bins.
const FULLNESS: u64 = 1_000;
/// The cost of each leader beyond a node's part of its host's share. It grows with the excess and outweighs all transfers on a path.
/// This is a soft limit because some node shares are unreachable, and the host's share must not depend on them.
const OVER: i64 = 1 << 52;
/// The number of steps in which the `OVER` cost grows.
const OVER_STEPS: i64 = 16;

/// A shard whose leader could go elsewhere.
pub(super) struct Movable {
    /// The shard's index in the situation.
    pub shard: usize,
    /// The bin of its current leader.
    pub from: Bin,
    /// The possible destination bins, without duplicates.
    pub to: Vec<Bin>,
}

/// The bins and leaders of one island.
pub(super) struct IslandLoads {
    /// The host of each bin, and its weight; a bin of weight 0 may lead nothing.
    pub bins: Vec<(usize, u64)>,
    pub loads: Vec<u64>,
    /// The share of each bin.
    caps: Vec<u64>,
    pub movable: Vec<Movable>,
    /// The shard and bin of each leader that cannot move but counts toward the load.
    pub fixed: Vec<(usize, Bin)>,
    /// The hosts of the bins, if the bins are nodes.
    groups: Option<Groups>,
}

/// The hosts of bins that are nodes.
struct Groups {
    of_bin: Vec<usize>,
    /// The share of each host.
    caps: BTreeMap<usize, u64>,
}

impl Groups {
    fn has_several(&self) -> bool {
        let mut seen = BTreeSet::new();
        !self.of_bin.iter().all(|group| seen.insert(group))
    }

    /// The hosts that have reached their share.
    fn crowded(&self, loads: &[i64]) -> BTreeSet<usize> {
        let mut room: BTreeMap<usize, i64> = self.caps.iter().map(|(host, cap)| (*host, *cap as i64)).collect_map();
        self.of_bin.iter().zip(loads).for_each(|(host, load)| *room.entry(*host).or_default() -= load);
        room.into_iter().filter(|(_, room)| *room <= 0).map(|(host, _)| host).collect()
    }
}

impl IslandLoads {
    pub fn new(situation: &Situation, hosts: &Hosts, shards: &[usize]) -> Self {
        let weights = weights(situation, hosts, shards);
        let mut bins: Vec<(usize, u64)> = weights.iter().map(|(host, weight)| (*host, *weight)).collect();
        let real: BTreeMap<usize, Bin> = weights.keys().copied().zip(0..).collect_map();
        let mut homeless: BTreeMap<usize, Bin> = BTreeMap::new();
        let (mut movable, mut fixed) = (Vec::new(), Vec::new());
        for number in shards {
            let shard = &situation.shards[*number];
            let Some(leader) = shard.leader else { continue };
            let (host, keeps) = (hosts.of_candidate[leader], situation.candidates[leader].keeps());
            let takers = shard
                .successors
                .iter()
                .filter(|successor| shard.held.is_none() && situation.candidates[**successor].takes());
            let mut to: Vec<Bin> = takers.map(|successor| real[&hosts.of_candidate[*successor]]).collect();
            to.sort_unstable();
            to.dedup();
            if keeps {
                to.retain(|bin| *bin != real[&host]);
            }
            match (to.is_empty(), keeps, real.get(&host)) {
                (false, true, Some(from)) => movable.push(Movable { shard: *number, from: *from, to }),
                (false, ..) => {
                    let next = bins.len();
                    let from = *homeless.entry(host).or_insert(next);
                    if from == next {
                        bins.push((host, 0));
                    }
                    movable.push(Movable { shard: *number, from, to });
                }
                (true, _, Some(bin)) => fixed.push((*number, *bin)),
                // The bin holds nothing else, so this leader does not affect other hosts.
                (true, _, None) => {}
            }
        }
        let mut loads = vec![0; bins.len()];
        let lies = movable.iter().map(|shard| shard.from).chain(fixed.iter().map(|(_, bin)| *bin));
        lies.for_each(|bin| loads[bin] += 1);
        let all: Vec<Bin> = (0..bins.len()).collect();
        let mut network = Self { caps: vec![0; bins.len()], bins, loads, movable, fixed, groups: None };
        network.raise(&all, network.loads.iter().sum());
        network
    }

    /// The same island with nodes as bins, after [`Self::assign`] has computed the host shares. `None` if each host has one node.
    pub fn of_nodes(&self, situation: &Situation, hosts: &Hosts, nodes: &Hosts, shards: &[usize]) -> Option<Self> {
        let mut network = Self::new(situation, nodes, shards);
        let of_bin: Vec<usize> = network.bins.iter().map(|(node, _)| hosts.of_candidate[*node]).collect();
        let caps = of_bin.iter().map(|host| (*host, self.share(*host))).collect_map();
        let groups = Groups { of_bin, caps };
        if !groups.has_several() {
            return None;
        }
        network.caps.fill(0);
        for (host, cap) in &groups.caps {
            let bins: Vec<Bin> = (0..groups.of_bin.len()).filter(|bin| groups.of_bin[*bin] == *host).collect();
            network.raise(&bins, *cap);
        }
        network.groups = Some(groups);
        Some(network)
    }

    pub fn share(&self, host: usize) -> u64 {
        self.bins.iter().zip(&self.caps).filter(|((of, _), _)| *of == host).map(|(_, cap)| cap).sum()
    }

    /// Computes the bin of each movable leader, using the fewest transfers.
    pub fn assign(&mut self) -> Vec<Bin> {
        loop {
            let (assigned, stuck) = self.flow();
            let lies = assigned.iter().copied().chain(self.fixed.iter().map(|(_, bin)| *bin));
            let total = lies.filter(|bin| stuck.contains(bin)).count() as u64;
            if stuck.is_empty() || self.groups.is_some() || !self.raise(&stuck, total) {
                return assigned;
            }
        }
    }

    /// Runs the flow for the current shares. Returns the resulting bin of each movable leader, and the bins that are still overloaded
    /// together with all bins that they could transfer to.
    fn flow(&self) -> (Vec<Bin>, Vec<Bin>) {
        let (source, sink, count) = (0, 1, self.bins.len());
        let (bin_at, shard_at) = (|bin: Bin| 2 + bin, |shard: usize| 2 + count + shard);
        let first_group = 2 + count + self.movable.len();
        let hosts: Vec<(usize, u64)> =
            self.groups.iter().flat_map(|groups| &groups.caps).map(|(host, cap)| (*host, *cap)).collect();
        let mut network = flow::Network::new(first_group + hosts.len());
        let mut surplus = 0;
        let mut kept = vec![0; hosts.len()];
        for bin in 0..count {
            let (load, cap) = (self.loads[bin], self.caps[bin]);
            surplus += load.saturating_sub(cap);
            network.add(source, bin_at(bin), load.saturating_sub(cap), 0);
            let group = self
                .groups
                .as_ref()
                .and_then(|groups| hosts.binary_search_by_key(&groups.of_bin[bin], |(host, _)| *host).ok());
            let out = group.map_or(sink, |group| first_group + group);
            let fullness = |lies: u64| (lies * FULLNESS / self.bins[bin].1.max(1)) as i64;
            for lies in load..cap {
                network.add(bin_at(bin), out, 1, fullness(lies));
            }
            if let Some(group) = group {
                for over in (1..=OVER_STEPS).filter(|_| self.bins[bin].1 > 0) {
                    network.add(bin_at(bin), out, if over < OVER_STEPS { 1 } else { u64::MAX }, over * OVER);
                }
                // A leader that one node gives up frees capacity for another node of the same host.
                network.add(out, bin_at(bin), load.min(cap), 0);
                kept[group] += load.min(cap);
            }
        }
        for ((group, (_, cap)), kept) in hosts.iter().enumerate().zip(kept) {
            surplus += kept.saturating_sub(*cap);
            network.add(source, first_group + group, kept.saturating_sub(*cap), 0);
            network.add(first_group + group, sink, cap.saturating_sub(kept), 0);
        }
        let mut ways = Vec::new();
        for (number, shard) in self.movable.iter().enumerate() {
            network.add(bin_at(shard.from), shard_at(number), 1, 0);
            let out = shard.to.iter().map(|bin| (*bin, network.add(shard_at(number), bin_at(*bin), 1, TRANSFER)));
            ways.push(out.collect::<Vec<_>>());
        }
        let sent = network.fill(source, sink);
        let went = |ways: &[(Bin, flow::Way)]| ways.iter().find(|(_, way)| network.flow(*way) > 0).map(|(bin, _)| *bin);
        let assigned = self.movable.iter().zip(&ways).map(|(shard, ways)| went(ways).unwrap_or(shard.from)).collect();
        let reached = if sent < surplus { network.reached(source) } else { vec![false; first_group] };
        (assigned, (0..count).filter(|bin| reached[bin_at(*bin)]).collect())
    }

    /// Divides `total` leaders over these bins by weight. Returns whether any share increased.
    fn raise(&mut self, bins: &[Bin], total: u64) -> bool {
        let weight: u64 = bins.iter().map(|bin| self.bins[*bin].1).sum();
        let mut is_more = false;
        for bin in bins.iter().filter(|_| weight > 0) {
            let share = (u128::from(total) * u128::from(self.bins[*bin].1)).div_ceil(u128::from(weight)) as u64;
            is_more |= share > self.caps[*bin];
            self.caps[*bin] = self.caps[*bin].max(share);
        }
        is_more
    }

    /// Orders the transfers for this assignment: first those to a host with spare capacity, from the most overloaded host.
    pub fn in_order(&self, wanted: &[Bin], situation: &Situation, hosts: &Hosts) -> Vec<Transfer> {
        let moved = self.movable.iter().zip(wanted).filter(|(shard, to)| shard.from != **to);
        let mut left: Vec<(&Movable, Bin)> = moved.map(|(shard, to)| (shard, *to)).collect();
        let mut loads: Vec<i64> = self.loads.iter().map(|load| *load as i64).collect();
        let mut held: Vec<u64> = vec![0; situation.candidates.len()];
        let led = situation.shards.iter().filter_map(|shard| shard.leader);
        led.for_each(|leader| held[leader] += 1);
        let over = |loads: &[i64], bin: Bin| loads[bin] - self.caps[bin] as i64;
        let mut transfers = Vec::with_capacity(left.len());
        while !left.is_empty() {
            let crowded = self.groups.as_ref().map(|groups| groups.crowded(&loads));
            let crowds = |from: Bin, to: Bin| {
                let Some((groups, crowded)) = self.groups.as_ref().zip(crowded.as_ref()) else { return false };
                groups.of_bin[from] != groups.of_bin[to] && crowded.contains(&groups.of_bin[to])
            };
            let key = |(shard, to): &(&Movable, Bin)| {
                let is_late = over(&loads, *to) >= 0 || crowds(shard.from, *to);
                (is_late, -over(&loads, shard.from), over(&loads, *to), shard.shard)
            };
            let at = (0..left.len()).min_by_key(|at| key(&left[*at])).expect("it is not empty");
            let (movable, bin) = left.swap_remove(at);
            let shard = &situation.shards[movable.shard];
            let from = shard.leader.expect("it moves");
            let there = shard.successors.iter().copied().filter(|successor| {
                situation.candidates[*successor].takes() && hosts.of_candidate[*successor] == self.bins[bin].0
            });
            let to =
                there.min_by_key(|successor| (held[*successor], *successor)).expect("the bin is one of a successor");
            loads[movable.from] -= 1;
            loads[bin] += 1;
            (held[from], held[to]) = (held[from] - 1, held[to] + 1);
            transfers.push(Transfer { shard: movable.shard, from, to });
        }
        transfers
    }
}

/// The weights of the relevant hosts: those that lead a shard and may keep it, or could take one over.
fn weights(situation: &Situation, hosts: &Hosts, shards: &[usize]) -> BTreeMap<usize, u64> {
    let mut weights: BTreeMap<usize, u64> = BTreeMap::new();
    for number in shards {
        let shard = &situation.shards[*number];
        let keeps = shard.leader.filter(|leader| situation.candidates[*leader].keeps());
        let takers = shard.successors.iter().copied();
        let takers = takers.filter(|successor| situation.candidates[*successor].takes() && shard.leader.is_some());
        for able in keeps.into_iter().chain(takers) {
            let weight = weights.entry(hosts.of_candidate[able]).or_default();
            *weight = (*weight).max(u64::from(situation.candidates[able].weight));
        }
    }
    weights
}
