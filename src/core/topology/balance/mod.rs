//! Leader balancing: plans leadership transfers so that no host leads more than its fair share (docs/internals/membership.md). No I/O.
//!
//! Leadership can only move to another member of the same shard, so it stays within an **island**: a connected component of hosts that
//! share shards. A host's **fair share** is its weighted part of the island's leaders, rounded up. The planner finds the fewest transfers
//! that bring every host within its share. This is a min-cost max-flow from overloaded to underloaded hosts, in which each shard carries
//! one leader at a cost of one. A path A -> B -> C lets a host shed load to one with which it shares no shard. If all hosts are within
//! their shares, nothing moves.
//!
//! Some shares are unreachable: C cannot lead a shard that only A and B hold. If a host is still overloaded after the flow, it and all
//! hosts it could transfer to form a group that must lead those shards anyway. The leaders are divided evenly over that group (`shares`),
//! which minimizes the maximum load.
//!
//! A host's share is divided over its nodes in the same way, and the plan uses the fewest transfers that satisfy both kinds of share. If
//! each shard has only one replica per host, that requires swapping leaders with other hosts.
//!
//! An **unfit** host or node receives no leaders; if it was evicted, it gives up all of them. A *held* shard (one whose slots or members
//! are moving) keeps its leader, which still counts toward its host's load.
//!
//! The planner serves both Pontoon's shards and the masters of a Redis Cluster. Leaders may be weighted by their shards' write rates
//! ([`Weigh::Writes`], `weighed`).

mod flow;
mod shares;
#[cfg(test)]
mod tests;
mod weighed;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use shares::IslandLoads;

use crate::topology::compact::CollectMap;

/// A process that may lead: a node, or an instance of a Redis Cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    /// The machine that it runs on. Leaders are balanced across hosts.
    pub host: String,
    pub zone: Option<String>,
    /// The relative weight of its host, which uses the largest weight among its candidates. Zero means that it should lead nothing.
    pub weight: u32,
    /// Why it takes no leaders, if it takes none.
    pub unfit: Option<Unfit>,
}

/// Why a candidate takes no leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unfit {
    /// It does not answer.
    Silent,
    /// Some of its replicas lag. It keeps its leaders but receives no more.
    CatchingUp,
    /// An operator wants leaders to leave it.
    Evicted,
    /// Its clock is wrong.
    WrongClock,
    /// Its disk is nearly full. It gives up the shards that candidates with more free space can lead.
    FullDisk,
    /// It is being removed.
    Leaving,
    OutsideLeaderZones,
    /// It runs, but cannot serve well. Its leaders are drained by other rules than those of balance.
    Suspect,
}

impl Unfit {
    pub const fn text(self) -> &'static str {
        match self {
            Self::Silent => "does not answer",
            Self::CatchingUp => "is catching up",
            Self::Evicted => "leaders are being evicted from it",
            Self::WrongClock => "its clock is wrong",
            Self::FullDisk => "its disk is nearly full",
            Self::Suspect => "is a suspect",
            Self::Leaving => "is being removed",
            Self::OutsideLeaderZones => "is outside the leader zones",
        }
    }
}

impl Candidate {
    /// Whether it may keep its current leaders.
    fn keeps(&self) -> bool {
        self.weight > 0
            && matches!(self.unfit, None | Some(Unfit::Silent | Unfit::CatchingUp | Unfit::FullDisk | Unfit::Suspect))
    }

    /// Whether it may lead more.
    fn takes(&self) -> bool {
        self.weight > 0 && self.unfit.is_none()
    }
}

/// A shard and its possible leaders, as indexes into [`Situation::candidates`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedShard {
    pub name: String,
    /// The current leader. A shard without one is ignored.
    pub leader: Option<usize>,
    /// All candidates with a replica, dead or alive. They determine the islands.
    pub members: Vec<usize>,
    /// The possible successors according to the leader: live, caught-up voters.
    pub successors: Vec<usize>,
    /// The reason why leadership must not move, if any.
    pub held: Option<String>,
    pub writes: u64,
}

/// The planner's input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Situation {
    pub candidates: Vec<Candidate>,
    pub shards: Vec<LedShard>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Weigh {
    #[default]
    Leaders,
    /// The write rate of the leaders.
    Writes,
}

impl Weigh {
    /// The value in `shards.toml`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leaders => "leaders",
            Self::Writes => "writes",
        }
    }
}

/// One leadership transfer. The fields are indexes into the [`Situation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub shard: usize,
    pub from: usize,
    pub to: usize,
}

/// A connected component of hosts that can transfer leaders to each other, directly or indirectly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Island {
    /// Its hosts by name.
    pub hosts: Vec<HostShare>,
    pub shards: usize,
    /// How many leaders hosts have beyond their shares.
    pub excess: u64,
    /// The number of transfers that remove the excess.
    pub transfers: usize,
}

/// A host in its island.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HostShare {
    pub host: String,
    /// The zones of its candidates.
    pub zones: Vec<String>,
    /// Its candidates.
    pub nodes: Vec<String>,
    /// The unfit candidates, with the reason for each.
    pub unfit: BTreeMap<String, Unfit>,
    /// The maximum number of shards that it should lead.
    pub share: u64,
    pub leaders: u64,
    /// The number of leaders after the transfers.
    pub leaders_after: u64,
    /// The total write rate of its leaders, per second.
    pub writes: u64,
    /// The write rate after the transfers.
    pub writes_after: u64,
}

/// The planner's output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The islands, sorted by their first host.
    pub islands: Vec<Island>,
    /// The transfers, ordered so that no host is temporarily loaded more than necessary.
    pub transfers: Vec<Transfer>,
    is_by_writes: bool,
}

impl Placement {
    /// The fewest transfers after which no host leads more than its share, and no node more than its part of that.
    pub fn of(situation: &Situation, weigh: Weigh) -> Self {
        let (hosts, nodes) = (Hosts::of(&situation.candidates), Hosts::each(&situation.candidates));
        let mut placement = Self::default();
        for island in hosts.islands(situation) {
            let mut network = IslandLoads::new(situation, &hosts, &island.shards);
            let transfers = if weigh == Weigh::Writes && weighed::is_written(situation, &island.shards) {
                placement.is_by_writes = true;
                let wanted = weighed::assign(&network, situation);
                let transfers = network.in_order(&wanted, situation, &hosts);
                if transfers.is_empty() { island.by_writes_inside(situation, &hosts, &nodes) } else { transfers }
            } else {
                let wanted = network.assign();
                match network.of_nodes(situation, &hosts, &nodes, &island.shards) {
                    Some(mut network) => {
                        let wanted = network.assign();
                        network.in_order(&wanted, situation, &nodes)
                    }
                    None => network.in_order(&wanted, situation, &hosts),
                }
            };
            placement.islands.push(island.describe(situation, &hosts, &network, &transfers));
            placement.transfers.extend(transfers);
        }
        placement
    }

    /// A human-readable reason for a transfer.
    pub fn reason(&self, situation: &Situation, transfer: Transfer) -> String {
        let giver = &situation.candidates[transfer.from];
        if giver.unfit == Some(Unfit::OutsideLeaderZones) {
            return format!("node {} is outside the leader zones", giver.name);
        }
        let name = |number: usize| situation.candidates[number].host.as_str();
        let (from, to) = (name(transfer.from), name(transfer.to));
        if from == to {
            return format!("the nodes of host {from} should lead equal numbers of shards");
        }
        let hosts = || self.islands.iter().flat_map(|island| &island.hosts);
        let Some(giver) = hosts().find(|host| host.host == from) else { return "leaders are spread evenly".to_owned() };
        if giver.leaders > giver.share {
            let (leaders, share) = (giver.leaders, giver.share);
            return format!(
                "host {from} leads {leaders} shards, and its share is {share}; host {to} is below its share"
            );
        }
        match hosts().find(|host| host.leaders > host.share && host.host != from) {
            Some(crowded) => {
                format!("host {from} makes room for a leader of host {}, which leads too many shards", crowded.host)
            }
            None if !self.is_by_writes => {
                format!("leaders of hosts {from} and {to} are swapped, to spread leaders evenly over the nodes of each")
            }
            None => format!("more is written to the leaders of host {from} than to those of host {to}"),
        }
    }

    /// How many leaders hosts have beyond their shares.
    pub fn excess(&self) -> u64 {
        self.islands.iter().map(|island| island.excess).sum()
    }
}

/// The sorted host names, and the host of each candidate.
struct Hosts {
    names: Vec<String>,
    of_candidate: Vec<usize>,
}

/// The host and shard indexes of an island.
struct IslandParts {
    hosts: Vec<usize>,
    shards: Vec<usize>,
}

impl Hosts {
    fn of(candidates: &[Candidate]) -> Self {
        let mut names: Vec<String> = candidates.iter().map(|candidate| candidate.host.clone()).collect();
        names.sort_unstable();
        names.dedup();
        let number = |candidate: &Candidate| names.binary_search(&candidate.host).expect("just listed");
        Self { of_candidate: candidates.iter().map(number).collect(), names }
    }

    /// Treats each candidate as a separate host.
    fn each(candidates: &[Candidate]) -> Self {
        let names = candidates.iter().map(|candidate| candidate.name.clone()).collect();
        Self { names, of_candidate: (0..candidates.len()).collect() }
    }

    fn islands(&self, situation: &Situation) -> Vec<IslandParts> {
        let mut joined: Vec<usize> = (0..self.names.len()).collect();
        for shard in &situation.shards {
            let Some(first) = shard.members.first().map(|member| root(&mut joined, self.of_candidate[*member])) else {
                continue;
            };
            for member in &shard.members {
                let other = root(&mut joined, self.of_candidate[*member]);
                joined[other] = first;
            }
        }
        let mut islands: BTreeMap<usize, IslandParts> = BTreeMap::new();
        let mut firsts: BTreeMap<usize, usize> = BTreeMap::new();
        for host in 0..self.names.len() {
            let first = *firsts.entry(root(&mut joined, host)).or_insert(host);
            let island = islands.entry(first).or_insert_with(|| IslandParts { hosts: Vec::new(), shards: Vec::new() });
            island.hosts.push(host);
        }
        for (number, shard) in situation.shards.iter().enumerate() {
            let Some(member) = shard.members.first() else { continue };
            let first = firsts[&root(&mut joined, self.of_candidate[*member])];
            islands.get_mut(&first).expect("every host is in one").shards.push(number);
        }
        islands.into_values().collect()
    }
}

fn root(joined: &mut [usize], mut host: usize) -> usize {
    while joined[host] != host {
        joined[host] = joined[joined[host]];
        host = joined[host];
    }
    host
}

impl IslandParts {
    /// The transfers between the nodes of each host that even out their write rates.
    fn by_writes_inside(&self, situation: &Situation, hosts: &Hosts, nodes: &Hosts) -> Vec<Transfer> {
        let mut inside = situation.clone();
        for shard in &mut inside.shards {
            let host = shard.leader.map(|leader| hosts.of_candidate[leader]);
            shard.successors.retain(|successor| Some(hosts.of_candidate[*successor]) == host);
        }
        let mut led: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for shard in &self.shards {
            if let Some(leader) = inside.shards[*shard].leader {
                led.entry(hosts.of_candidate[leader]).or_default().push(*shard);
            }
        }
        let plan = |shards: &Vec<usize>| {
            let network = IslandLoads::new(&inside, nodes, shards);
            network.in_order(&weighed::assign(&network, &inside), &inside, nodes)
        };
        led.values().flat_map(plan).collect()
    }

    fn describe(&self, situation: &Situation, hosts: &Hosts, network: &IslandLoads, transfers: &[Transfer]) -> Island {
        let new_leader = |shard: usize| transfers.iter().find(|t| t.shard == shard).map(|t| t.to);
        let mut shown: BTreeMap<usize, HostShare> = BTreeMap::new();
        for host in &self.hosts {
            let here = |(number, _): &(usize, &Candidate)| hosts.of_candidate[*number] == *host;
            let candidates: Vec<&Candidate> =
                situation.candidates.iter().enumerate().filter(here).map(|(_, candidate)| candidate).collect();
            let mut zones: Vec<String> = candidates.iter().filter_map(|candidate| candidate.zone.clone()).collect();
            zones.sort_unstable();
            zones.dedup();
            let unfit = candidates.iter().filter_map(|candidate| Some((candidate.name.clone(), candidate.unfit?)));
            let share = HostShare {
                host: hosts.names[*host].clone(),
                zones,
                nodes: candidates.iter().map(|candidate| candidate.name.clone()).collect(),
                unfit: unfit.collect_map(),
                share: network.share(*host),
                leaders: 0,
                leaders_after: 0,
                writes: 0,
                writes_after: 0,
            };
            shown.insert(*host, share);
        }
        for number in &self.shards {
            let shard = &situation.shards[*number];
            let Some(leader) = shard.leader else { continue };
            let before = shown.get_mut(&hosts.of_candidate[leader]).expect("a host of the island");
            (before.leaders, before.writes) = (before.leaders + 1, before.writes + shard.writes);
            let leader = new_leader(*number).unwrap_or(leader);
            let after = shown.get_mut(&hosts.of_candidate[leader]).expect("a host of the island");
            (after.leaders_after, after.writes_after) = (after.leaders_after + 1, after.writes_after + shard.writes);
        }
        let hosts: Vec<HostShare> = shown.into_values().collect();
        let excess = hosts.iter().map(|host| host.leaders.saturating_sub(host.share)).sum();
        Island { hosts, shards: self.shards.len(), excess, transfers: transfers.len() }
    }
}
