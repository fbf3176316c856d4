//! Which node leads which shard, from the reports of all nodes. `topology::balance` plans with it.
//!
//! If several replicas claim to lead a shard, the highest term wins. An unresponsive node leads nothing and is assigned nothing. A node is
//! also assigned no leadership while one of its replicas is not caught up, which means that it has just restarted or is slow.

use std::collections::{BTreeMap, BTreeSet};

use super::suspects::Suspects;
use crate::protocol::internal::control::{LeaderReport, LeadersReport};
use crate::topology::balance::{Candidate, LedShard, Situation, Unfit};
use crate::topology::{Catalog, NodeName, NodeRecord, ReplicaId, ShardId, ShardRecord};

/// A cluster's leaders at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaders {
    /// The input for the leader balancer.
    pub situation: Situation,
    /// The node of each candidate.
    pub nodes: Vec<NodeName>,
    /// What is wrong with each node. Its candidate does not show this while it is evicted or leaving.
    pub faults: Vec<Option<Unfit>>,
    pub shards: Vec<ShardId>,
    /// The report of each shard's leader, if known.
    pub reports: Vec<Option<LeaderReport>>,
    pub suspects: Suspects,
}

impl Leaders {
    /// Builds the view from the nodes' reports. A node without a report did not answer.
    pub fn of(catalog: &Catalog, reports: &BTreeMap<NodeName, LeadersReport>) -> Self {
        let mut leaders = Self { suspects: Suspects::of(reports), ..Self::default() };
        let mut numbers: BTreeMap<&NodeName, usize> = BTreeMap::new();
        for (number, (name, record)) in catalog.nodes.iter().enumerate() {
            numbers.insert(name, number);
            leaders.nodes.push(name.clone());
            let fault = fault_of(name, reports.get(name), &leaders.suspects);
            leaders.faults.push(fault);
            leaders.situation.candidates.push(candidate(name, record, fault));
        }
        prefer_leader_zones(catalog, &mut leaders.situation.candidates);
        let moves = |shard: &ShardRecord| {
            let wanted = catalog.moves_wanted(shard.id);
            let id = shard.id;
            wanted.into_iter().flat_map(move |range| [range.shard, id])
        };
        let moving: BTreeSet<ShardId> = catalog.data_shards().iter().flat_map(moves).collect();
        let mut behind: BTreeSet<usize> = BTreeSet::new();
        for shard in catalog.data_shards() {
            let leader = believed(shard, reports);
            let home = |id: ReplicaId| {
                shard
                    .all_replicas()
                    .find(|replica| replica.id == id)
                    .and_then(|replica| numbers.get(&replica.node).copied())
            };
            let members: Vec<usize> = shard.all_replicas().filter_map(|replica| home(replica.id)).collect();
            let known = leader.and_then(|leader| leader.successors.as_ref());
            let successors: Vec<usize> = known.into_iter().flatten().filter_map(|id| home(*id)).collect();
            let led_by = leader.and_then(|leader| home(leader.replica));
            if led_by.is_some() && known.is_some() {
                let wanted = shard.replicas.iter().filter_map(|replica| home(replica.id));
                behind.extend(wanted.filter(|node| Some(*node) != led_by && !successors.contains(node)));
            }
            leaders.situation.shards.push(LedShard {
                name: shard.name.to_string(),
                leader: led_by,
                members,
                successors,
                held: held(shard, leader, &moving),
                writes: leader.map_or(0, |leader| leader.writes_per_second),
            });
            leaders.shards.push(shard.id);
            leaders.reports.push(leader.cloned());
        }
        for node in behind {
            let unfit = &mut leaders.situation.candidates[node].unfit;
            *unfit = unfit.or(Some(Unfit::CatchingUp));
        }
        leaders
    }

    /// Whether a leader was elected so recently that it does not know yet which replicas could take over.
    pub fn has_new(&self) -> bool {
        self.reports.iter().flatten().any(|leader| leader.successors.is_none())
    }

    /// A shard's replica on a node, and its leader's report with the term. A leadership transfer request needs both.
    pub fn place(&self, catalog: &Catalog, shard: usize, node: usize) -> Option<(ReplicaId, &LeaderReport)> {
        let record = catalog.shard(self.shards[shard])?;
        let replica = record.all_replicas().find(|replica| replica.node == self.nodes[node])?;
        Some((replica.id, self.reports[shard].as_ref()?))
    }
}

fn fault_of(name: &NodeName, report: Option<&LeadersReport>, suspects: &Suspects) -> Option<Unfit> {
    match report {
        _ if suspects.get(name).is_some() => Some(Unfit::Suspect),
        None => Some(Unfit::Silent),
        Some(report) if report.clock_is_far => Some(Unfit::WrongClock),
        Some(report) if report.disk_is_full => Some(Unfit::FullDisk),
        Some(report) if report.has_cold_indexes => Some(Unfit::CatchingUp),
        Some(_) => None,
    }
}

fn candidate(name: &NodeName, record: &NodeRecord, fault: Option<Unfit>) -> Candidate {
    let unfit = match record {
        NodeRecord { evicted: true, .. } => Some(Unfit::Evicted),
        NodeRecord { leaving: true, .. } => Some(Unfit::Leaving),
        _ => fault,
    };
    Candidate { name: name.to_string(), host: record.host(), zone: record.zone.clone(), weight: record.weight, unfit }
}

/// While no node in the leader zones can lead, leaders are spread over all the others.
fn prefer_leader_zones(catalog: &Catalog, candidates: &mut [Candidate]) {
    let is_preferred = |candidate: &Candidate| catalog.balance.prefers_leaders_in(candidate.zone.as_deref());
    if candidates.iter().any(|candidate| is_preferred(candidate) && candidate.unfit.is_none()) {
        for candidate in candidates.iter_mut().filter(|candidate| !is_preferred(candidate)) {
            candidate.unfit.get_or_insert(Unfit::OutsideLeaderZones);
        }
    }
}

fn believed<'a>(shard: &ShardRecord, reports: &'a BTreeMap<NodeName, LeadersReport>) -> Option<&'a LeaderReport> {
    let leaders = reports.values().flat_map(|report| &report.leading).filter(|leader| leader.shard == shard.id);
    leaders.max_by_key(|leader| leader.term)
}

fn held(shard: &ShardRecord, leader: Option<&LeaderReport>, moving: &BTreeSet<ShardId>) -> Option<String> {
    let held = leader.and_then(|leader| leader.held.clone());
    let known = (shard.closing || moving.contains(&shard.id)).then(|| "its slots are moving".to_owned());
    let changes = (!shard.leaving.is_empty()).then(|| "its members are changing".to_owned());
    let is_new = leader.is_some_and(|leader| leader.successors.is_none()).then(|| "its leader is new".to_owned());
    held.or(known).or(changes).or(is_new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::balance::{Placement, Weigh};
    use crate::topology::{ClusterId, ShardsConfig, Term};

    fn file(version: u64, weights: [u32; 2]) -> ShardsConfig {
        let nodes: String = (1..=3).map(|n| format!("[[node]]\nname = \"n{n}\"\naddr = \"h{n}:1\"\n")).collect();
        let shard = |name: &str, weight| {
            format!("[[shard]]\nname = \"{name}\"\nnodes = [\"n1\", \"n2\", \"n3\"]\nweight = {weight}\n")
        };
        let text = format!("version = {version}\n{nodes}{}{}", shard("a", weights[0]), shard("b", weights[1]));
        ShardsConfig::parse(&text, "f").unwrap()
    }

    fn catalog() -> Catalog {
        Catalog::found(ClusterId(1), 2, &file(1, [1, 1]), &BTreeMap::new())
    }

    fn leads(catalog: &Catalog, shard: usize, node: &str, term: u64, successors: &[&str]) -> LeaderReport {
        let record = &catalog.data_shards()[shard];
        let id = |node: &str| record.replica_on(&NodeName::new(node)).unwrap().id;
        LeaderReport {
            shard: record.id,
            replica: id(node),
            term: Term(term),
            successors: Some(successors.iter().map(|node| id(node)).collect()),
            held: None,
            is_needed_for_majority: false,
            writes_per_second: 7,
        }
    }

    fn reports(leading: Vec<(&str, Vec<LeaderReport>)>) -> BTreeMap<NodeName, LeadersReport> {
        let report = |leading| LeadersReport { leading, ..LeadersReport::default() };
        leading.into_iter().map(|(node, leading)| (NodeName::new(node), report(leading))).collect()
    }

    #[test]
    fn the_leader_of_the_highest_term_is_believed_and_moves_are_planned_by_it() {
        let catalog = catalog();
        let all = ["n1", "n2", "n3"];
        let mut leading = vec![
            ("n1", vec![leads(&catalog, 0, "n1", 5, &all[1..]), leads(&catalog, 1, "n1", 7, &all[1..])]),
            ("n2", vec![leads(&catalog, 0, "n2", 4, &[])]),
            ("n3", Vec::new()),
        ];
        let leaders = Leaders::of(&catalog, &reports(leading.clone()));
        assert_eq!(leaders.situation.shards[0].leader, Some(0));
        assert!(leaders.situation.candidates.iter().all(|candidate| candidate.unfit.is_none()));
        let placement = Placement::of(&leaders.situation, Weigh::Leaders);
        let transfer = placement.transfers[0];
        let (to, leader) = leaders.place(&catalog, transfer.shard, transfer.to).unwrap();
        assert_eq!((placement.transfers.len(), to, leader.term), (1, ReplicaId(5), Term(5)));
        // n3 has not caught up with b: it gets nothing, and who is silent neither.
        leading[0].1[1].successors.as_mut().unwrap().pop();
        leading.remove(1);
        let leaders = Leaders::of(&catalog, &reports(leading));
        let unfit: Vec<_> = leaders.situation.candidates.iter().map(|candidate| candidate.unfit).collect();
        assert_eq!(unfit, [None, Some(Unfit::Silent), Some(Unfit::CatchingUp)]);
        assert_eq!(Placement::of(&leaders.situation, Weigh::Leaders).transfers, []);
    }

    #[test]
    fn what_is_in_the_middle_of_something_is_held() {
        let mut catalog = catalog();
        let all = ["n2", "n3"];
        let leading = vec![("n1", vec![leads(&catalog, 0, "n1", 5, &all), leads(&catalog, 1, "n1", 7, &all)])];
        let held = |catalog: &Catalog| {
            let leaders = Leaders::of(catalog, &reports(leading.clone()));
            leaders.situation.shards.iter().map(|shard| shard.held.clone()).collect::<Vec<_>>()
        };
        assert_eq!(held(&catalog), [None, None]);
        let text = file(2, [3, 1]).text.to_string();
        catalog.apply(&catalog.proposal(text, "f"));
        assert_eq!(held(&catalog), [(); 2].map(|()| Some("its slots are moving".to_owned())));
    }

    #[test]
    fn a_node_gets_no_leader_while_it_builds_its_indexes_after_a_start() {
        let catalog = catalog();
        let transfers = |has_cold_indexes| {
            let led = (0..2).map(|shard| leads(&catalog, shard, "n1", 6, &["n2"])).collect();
            let mut reports = reports(vec![("n1", led)]);
            reports.insert(NodeName::new("n2"), LeadersReport { has_cold_indexes, ..LeadersReport::default() });
            Placement::of(&Leaders::of(&catalog, &reports).situation, Weigh::Leaders).transfers.len()
        };
        assert_eq!([transfers(false), transfers(true)], [1, 0]);
    }

    #[test]
    fn leaders_go_to_the_leader_zones_while_a_node_there_can_lead() {
        let mut catalog = catalog();
        catalog.nodes.iter_mut().for_each(|(name, node)| node.zone = Some(name.to_string()));
        catalog.balance.leader_zones = ["n3".to_owned()].into();
        let targets = |alive: &[&str]| {
            let led = (0..2).map(|shard| leads(&catalog, shard, "n1", 6, alive)).collect();
            let all = [("n1", led)].into_iter().chain(alive.iter().map(|node| (*node, Vec::new())));
            let leaders = Leaders::of(&catalog, &reports(all.collect()));
            Vec::from_iter(Placement::of(&leaders.situation, Weigh::Leaders).transfers.iter().map(|it| it.to))
        };
        assert_eq!((targets(&["n2", "n3"]), targets(&["n2"])), (vec![2, 2], vec![1]));
    }
}
