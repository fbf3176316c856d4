//! Where replicas may go: their spread over zones and hosts, and each node's share (docs/internals/autopilot.md).
//!
//! Nothing here runs in apply. The log carries the results, so these rules may change between releases.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::config::BalanceConfig;
use super::{Catalog, NodeName, NodeRecord, ReplicaRecord, ShardName, ShardsConfig};

/// The first members of new automatic shards. The first node of each list leads first.
pub type FirstMembers = BTreeMap<ShardName, Vec<NodeName>>;

/// A node, as placement sees it.
#[derive(Clone, Debug)]
pub struct Site {
    pub name: NodeName,
    zone: usize,
    pub host: usize,
    /// Zero unless it is eligible for automatic replicas.
    pub capacity: u32,
    is_in_leader_zone: bool,
    /// Its replicas of open data shards, including those that are placed by hand.
    pub replicas: u32,
}

/// The nodes in the order of their names. Other types refer to them by that index.
#[derive(Clone, Debug)]
pub struct Layout {
    pub sites: Vec<Site>,
}

/// The most voters of one shard in a zone, and on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    zone: usize,
    host: usize,
}

/// The rules that a voter breaks, given its shard's other voters. A lower value is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Breach {
    pub crowds_zone: bool,
    pub crowds_host: bool,
    /// No voter is in a leader zone.
    pub lacks_leader_zone: bool,
}

impl Layout {
    pub fn of(catalog: &Catalog) -> Self {
        let mut layout = Self::of_nodes(&catalog.nodes, &catalog.balance);
        for shard in catalog.data_shards().iter().filter(|shard| !shard.closing) {
            layout.count(&layout.sites_of(&shard.replicas));
        }
        layout
    }

    /// The file's nodes, without replicas.
    pub fn of_file(file: &ShardsConfig) -> Self {
        let nodes = file.nodes.iter().map(|node| (node.name.clone(), NodeRecord::of(node)));
        Self::of_nodes(&nodes.collect(), &file.balance)
    }

    fn of_nodes(nodes: &BTreeMap<NodeName, NodeRecord>, balance: &BalanceConfig) -> Self {
        // On one machine, nodes are all that can fail separately.
        let is_one_machine = nodes.values().map(NodeRecord::host).collect::<BTreeSet<_>>().len() == 1;
        let (mut zones, mut hosts, mut sites) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for (name, node) in nodes {
            let (next_zone, next_host) = (zones.len(), hosts.len());
            let zone = *zones.entry(&node.zone).or_insert(next_zone);
            let host = if is_one_machine { name.to_string() } else { node.host() };
            sites.push(Site {
                name: name.clone(),
                zone,
                host: *hosts.entry((zone, host)).or_insert(next_host),
                capacity: if node.leaving { 0 } else { node.capacity },
                is_in_leader_zone: balance.prefers_leaders_in(node.zone.as_deref()),
                replicas: 0,
            });
        }
        Self { sites }
    }

    pub fn site(&self, name: &NodeName) -> Option<usize> {
        self.sites.binary_search_by(|site| site.name.cmp(name)).ok()
    }

    pub fn sites_of(&self, replicas: &[ReplicaRecord]) -> Vec<usize> {
        replicas.iter().filter_map(|replica| self.site(&replica.node)).collect()
    }

    pub fn names(&self, sites: &[usize]) -> Vec<NodeName> {
        sites.iter().map(|site| self.sites[*site].name.clone()).collect()
    }

    fn count(&mut self, sites: &[usize]) {
        sites.iter().for_each(|site| self.sites[*site].replicas += 1);
    }

    pub fn eligible(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.sites.len()).filter(|site| self.sites[*site].capacity > 0)
    }

    /// The lowest limits that the eligible nodes allow, whether they respond or not (A3).
    pub fn limits(&self, voters: usize) -> Limits {
        let mut zones: BTreeMap<usize, BTreeMap<usize, usize>> = BTreeMap::new();
        for site in self.eligible().map(|site| &self.sites[site]) {
            *zones.entry(site.zone).or_default().entry(site.host).or_default() += 1;
        }
        let fits = |zone: usize, host: usize| {
            let in_zone = |hosts: &BTreeMap<usize, usize>| hosts.values().map(|nodes| host.min(*nodes)).sum::<usize>();
            zones.values().map(|hosts| zone.min(in_zone(hosts))).sum::<usize>() >= voters
        };
        let zone = (1..voters).find(|zone| fits(*zone, voters)).unwrap_or(voters);
        Limits { zone, host: (1..voters).find(|host| fits(zone, *host)).unwrap_or(voters) }
    }

    /// What a voter on `site` would break, beside the `voters` other than `replaced`.
    pub fn breach(&self, limits: Limits, voters: &[usize], replaced: Option<usize>, site: usize) -> Breach {
        let own = &self.sites[site];
        let others = || voters.iter().filter(|other| Some(**other) != replaced).map(|other| &self.sites[*other]);
        Breach {
            crowds_zone: others().filter(|other| other.zone == own.zone).count() >= limits.zone,
            crowds_host: others().filter(|other| other.host == own.host).count() >= limits.host,
            lacks_leader_zone: !own.is_in_leader_zone && !others().any(|other| other.is_in_leader_zone),
        }
    }

    /// The breach that remains if `site` takes a voter. `None` if that would exceed a limit, or add to an excess (A3).
    pub fn admits(&self, limits: Limits, voters: &[usize], replaced: Option<usize>, site: usize) -> Option<Breach> {
        if voters.contains(&site) {
            return None;
        }
        let (breach, own) = (self.breach(limits, voters, replaced, site), &self.sites[site]);
        let old = replaced.map(|old| &self.sites[old]);
        let keeps_zones = !breach.crowds_zone || old.is_some_and(|old| old.zone == own.zone);
        let keeps_hosts = !breach.crowds_host || old.is_some_and(|old| old.host == own.host);
        (keeps_zones && keeps_hosts).then_some(breach)
    }

    /// Whether a replica that moves between these nodes lowers the sum of replicas² / capacity. So balancing ends (A9).
    pub fn is_evener(&self, from: usize, to: usize) -> bool {
        self.cost(to) < self.relief(from)
    }

    /// How much that sum rises with one more replica on an eligible node, in fixed point.
    pub fn cost(&self, site: usize) -> u64 {
        self.sites[site].step(self.sites[site].replicas + 1)
    }

    /// How much it falls with one replica fewer.
    pub fn relief(&self, site: usize) -> u64 {
        self.sites[site].step(self.sites[site].replicas)
    }

    /// The voters of a new group. Nodes that are `avoided` are taken only if the spread needs them.
    pub fn choose(&self, voters: usize, seed: u64, is_avoided: impl Fn(usize) -> bool) -> Vec<usize> {
        let (limits, mut chosen) = (self.limits(voters), Vec::new());
        for _ in 0..voters {
            let rank = |site: usize| {
                let breach = self.admits(limits, &chosen, None, site)?;
                Some((is_avoided(site), breach, self.cost(site), shuffled(seed, site), site))
            };
            let best = self.eligible().filter_map(rank).min();
            chosen.extend(best.map(|(.., site)| site));
        }
        chosen
    }
}

impl Site {
    /// What its `nth` replica adds to the sum.
    fn step(&self, nth: u32) -> u64 {
        ((2 * u64::from(nth)).saturating_sub(1) << 32).checked_div(u64::from(self.capacity)).unwrap_or(u64::MAX)
    }
}

/// Breaks ties differently for each shard. Otherwise the same nodes would share all their shards, and few could take part in a repair.
pub fn shuffled(seed: u64, site: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, site).hash(&mut hasher);
    hasher.finish()
}

impl Catalog {
    /// Places the automatic shards that a file adds, if possible not on the `silent` nodes.
    pub fn first_members(&self, file: &ShardsConfig, silent: &BTreeSet<NodeName>) -> FirstMembers {
        let (mut layout, mut new) = (Layout::of_file(file), Vec::new());
        for shard in self.wanted_shards(file) {
            let nodes = match (shard.settings.automatic_voters, self.shard_named(&shard.name)) {
                (None, _) => shard.nodes,
                (Some(_), Some(known)) => known.replicas.iter().map(|replica| replica.node.clone()).collect(),
                (Some(voters), None) => {
                    new.push((shard.name, voters));
                    continue;
                }
            };
            layout.count(&Vec::from_iter(nodes.iter().filter_map(|node| layout.site(node))));
        }
        let (mut members, mut led) = (FirstMembers::new(), vec![0; layout.sites.len()]);
        for (seed, (name, voters)) in (self.next_shard.0..).zip(new) {
            let mut sites = layout.choose(voters, seed, |site| silent.contains(&layout.sites[site].name));
            sites.sort_by_key(|site| (!layout.sites[*site].is_in_leader_zone, led[*site]));
            sites.first().into_iter().for_each(|leader| led[*leader] += 1);
            layout.count(&sites);
            members.insert(name, layout.names(&sites));
        }
        members
    }
}
