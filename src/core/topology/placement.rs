//! Where replicas may go: their spread over zones and hosts, and each node's share (docs/internals/autopilot.md).
//!
//! Nothing here runs in apply. The log carries the results, so these rules may change between releases.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use typed_index_collections::{TiVec, ti_vec};

use super::config::BalanceConfig;
use super::{Catalog, NodeName, NodeRecord, ReplicaRecord, ShardName, ShardsConfig};
use crate::topology::compact::{CollectMap, CompactSort};

/// The first members of new automatic shards. The first node of each list leads first.
pub type FirstMembers = BTreeMap<ShardName, Vec<NodeName>>;

/// A node's position in a [`Layout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SiteIndex(usize);

impl From<usize> for SiteIndex {
    fn from(position: usize) -> Self {
        Self(position)
    }
}

impl From<SiteIndex> for usize {
    fn from(site: SiteIndex) -> Self {
        site.0
    }
}

/// Why a node should not get a new shard, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Avoidance {
    None,
    NoHeadroom,
    Unfit,
    NoRoom,
    Silent,
}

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
    /// The same, with each counted by its shard's [bulk](Catalog::bulk).
    load: u32,
}

/// The nodes in the order of their names.
#[derive(Clone, Debug)]
pub struct Layout {
    pub sites: TiVec<SiteIndex, Site>,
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
            layout.count(&layout.sites_of(&shard.replicas), catalog.bulk(shard.id));
        }
        layout
    }

    /// The file's nodes, without replicas.
    pub fn of_file(file: &ShardsConfig) -> Self {
        let nodes = file.nodes.iter().map(|node| (node.name.clone(), NodeRecord::of(node)));
        Self::of_nodes(&nodes.collect_map(), &file.balance)
    }

    fn of_nodes(nodes: &BTreeMap<NodeName, NodeRecord>, balance: &BalanceConfig) -> Self {
        // On one machine, nodes are all that can fail separately.
        let is_one_machine = nodes.values().map(NodeRecord::host).collect::<BTreeSet<_>>().len() == 1;
        let mut zones = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        let mut sites = TiVec::new();
        for (name, node) in nodes {
            let next_zone = zones.len();
            let next_host = hosts.len();
            let zone = *zones.entry(&node.zone).or_insert(next_zone);
            let host = if is_one_machine { name.to_string() } else { node.host() };
            sites.push(Site {
                name: name.clone(),
                zone,
                host: *hosts.entry((zone, host)).or_insert(next_host),
                capacity: if node.leaving { 0 } else { node.capacity },
                is_in_leader_zone: balance.prefers_leaders_in(node.zone.as_deref()),
                replicas: 0,
                load: 0,
            });
        }
        Self { sites }
    }

    pub fn site(&self, name: &NodeName) -> Option<SiteIndex> {
        self.sites.binary_search_by(|site| site.name.cmp(name)).ok()
    }

    pub fn sites_of(&self, replicas: &[ReplicaRecord]) -> Vec<SiteIndex> {
        replicas.iter().filter_map(|replica| self.site(&replica.node)).collect()
    }

    pub fn names(&self, sites: &[SiteIndex]) -> Vec<NodeName> {
        sites.iter().map(|site| self.sites[*site].name.clone()).collect()
    }

    fn count(&mut self, sites: &[SiteIndex], bulk: u32) {
        sites.iter().for_each(|site| self.shift(None, Some(*site), bulk));
    }

    /// Counts the move of a replica of an open data shard.
    pub fn shift(&mut self, from: Option<SiteIndex>, to: Option<SiteIndex>, bulk: u32) {
        if let Some(from) = from {
            let site = &mut self.sites[from];
            site.replicas = site.replicas.saturating_sub(1);
            site.load = site.load.saturating_sub(bulk);
        }
        if let Some(to) = to {
            self.sites[to].replicas += 1;
            self.sites[to].load += bulk;
        }
    }

    pub fn eligible(&self) -> impl Iterator<Item = SiteIndex> + '_ {
        self.sites.keys().filter(|site| self.sites[*site].capacity > 0)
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
    pub fn breach(&self, limits: Limits, voters: &[SiteIndex], replaced: Option<SiteIndex>, site: SiteIndex) -> Breach {
        let own = &self.sites[site];
        let others = || voters.iter().filter(|other| Some(**other) != replaced).map(|other| &self.sites[*other]);
        Breach {
            crowds_zone: others().filter(|other| other.zone == own.zone).count() >= limits.zone,
            crowds_host: others().filter(|other| other.host == own.host).count() >= limits.host,
            lacks_leader_zone: !own.is_in_leader_zone && !others().any(|other| other.is_in_leader_zone),
        }
    }

    /// The breach that remains if `site` takes a voter. `None` if that would exceed a limit, or add to an excess (A3).
    pub fn admits(
        &self,
        limits: Limits,
        voters: &[SiteIndex],
        replaced: Option<SiteIndex>,
        site: SiteIndex,
    ) -> Option<Breach> {
        if voters.contains(&site) {
            return None;
        }
        let breach = self.breach(limits, voters, replaced, site);
        let own = &self.sites[site];
        let old = replaced.map(|old| &self.sites[old]);
        let keeps_zones = !breach.crowds_zone || old.is_some_and(|old| old.zone == own.zone);
        let keeps_hosts = !breach.crowds_host || old.is_some_and(|old| old.host == own.host);
        (keeps_zones && keeps_hosts).then_some(breach)
    }

    /// Whether a replica that moves between these nodes lowers the sum of replicas² / capacity. So balancing ends (A9).
    pub fn is_evener(&self, from: SiteIndex, to: SiteIndex, bulk: u32) -> bool {
        // The whole changes are `bulk` times these.
        let (from, to) = (&self.sites[from], &self.sites[to]);
        to.per_capacity(2 * to.load + bulk) < from.per_capacity((2 * from.load).saturating_sub(bulk))
    }

    /// How much that sum rises with one more replica on an eligible node, in fixed point.
    pub fn cost(&self, site: SiteIndex) -> u64 {
        self.sites[site].per_capacity(2 * self.sites[site].load + 1)
    }

    /// How much it falls with one replica fewer.
    pub fn relief(&self, site: SiteIndex) -> u64 {
        self.sites[site].per_capacity((2 * self.sites[site].load).saturating_sub(1))
    }

    /// The voters of a new group. Avoided nodes are taken only if the spread needs them.
    pub fn choose(&self, voters: usize, seed: u64, avoidance: impl Fn(SiteIndex) -> Avoidance) -> Vec<SiteIndex> {
        let limits = self.limits(voters);
        let mut chosen = Vec::new();
        for _ in 0..voters {
            let rank = |site: SiteIndex| {
                let breach = self.admits(limits, &chosen, None, site)?;
                Some((avoidance(site), breach, self.cost(site), shuffled(seed, site), site))
            };
            let best = self.eligible().filter_map(rank).min();
            chosen.extend(best.map(|(.., site)| site));
        }
        chosen
    }
}

impl Site {
    /// In fixed point.
    fn per_capacity(&self, amount: u32) -> u64 {
        (u64::from(amount) << 32).checked_div(u64::from(self.capacity)).unwrap_or(u64::MAX)
    }
}

/// Breaks ties differently for each shard. Otherwise the same nodes would share all their shards, and few could take part in a repair.
pub fn shuffled(seed: u64, site: SiteIndex) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, site).hash(&mut hasher);
    hasher.finish()
}

impl Catalog {
    /// Like [`first_members`](Self::first_members), on the assumption that all nodes respond and have enough capacity.
    pub fn first_members_by_count(&self, file: &ShardsConfig) -> FirstMembers {
        self.first_members(file, |_, _| Avoidance::None)
    }

    /// Places the automatic shards that a file adds. `avoidance` rates a node for a number of them.
    pub fn first_members(&self, file: &ShardsConfig, avoidance: impl Fn(&NodeName, u32) -> Avoidance) -> FirstMembers {
        let mut layout = Layout::of_file(file);
        let mut new = Vec::new();
        for shard in self.wanted_shards(file) {
            let bulk = self.shard_named(&shard.name).map_or(1, |known| self.bulk(known.id));
            let nodes = match (shard.settings.automatic_voters, self.shard_named(&shard.name)) {
                (None, _) => shard.nodes,
                (Some(_), Some(known)) => known.replicas.iter().map(|replica| replica.node.clone()).collect(),
                (Some(voters), None) => {
                    new.push((shard.name, voters));
                    continue;
                }
            };
            layout.count(&Vec::from_iter(nodes.iter().filter_map(|node| layout.site(node))), bulk);
        }
        let mut members = FirstMembers::new();
        let mut led: TiVec<SiteIndex, u32> = ti_vec![0; layout.sites.len()];
        let mut taken = led.clone();
        for (seed, (name, voters)) in (self.next_shard.0..).zip(new) {
            let mut sites = layout.choose(voters, seed, |site| avoidance(&layout.sites[site].name, taken[site] + 1));
            sites.compact_sort_by_key(|site| (!layout.sites[*site].is_in_leader_zone, led[*site]));
            if let Some(leader) = sites.first() {
                led[*leader] += 1;
            }
            sites.iter().for_each(|site| taken[*site] += 1);
            layout.count(&sites, 1);
            members.insert(name, layout.names(&sites));
        }
        members
    }
}
