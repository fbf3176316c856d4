//! Failure-domain-aware replica placement: nodes that share a host fail together, so a shard's replicas should be on different hosts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{CATALOG_NAME, NodeConfig, REPLICAS_SAFE, ShardsConfig, check_name};
use crate::topology::compact::{CollectMap, CompactSort};
use crate::topology::placement::{Avoidance, Layout};
use crate::topology::{NodeName, ShardName};

/// The maximum number of shards listed in one warning.
const NAMED_MAX: usize = 5;

impl NodeConfig {
    /// The machine that it runs on: the configured host, or else the host of its address.
    pub fn host(&self) -> String {
        self.host.clone().unwrap_or_else(|| self.addr.host())
    }

    /// Whether both run on one machine. Their `host` keys decide if both have one, because a tunnel or NAT can give several machines
    /// one address.
    fn shares_machine_with(&self, other: &Self) -> bool {
        if let (Some(own), Some(theirs)) = (&self.host, &other.host) {
            return own == theirs;
        }
        let (own, theirs) = (self.addr.host(), other.addr.host());
        self.host() == other.host() || own == theirs || is_loopback(&own) && is_loopback(&theirs)
    }

    /// One node for each core of its machine: `n4` at port 7001 becomes `n4-1` at 7001, `n4-2` at 7002, and so on.
    ///
    /// # Errors
    /// There are not enough ports, or the names get too long.
    pub fn for_cores(&self, cores: u16) -> Result<Vec<Self>, String> {
        let node = |core: u16| {
            let name = format!("{}-{}", self.name, core + 1);
            check_name(&name).map_err(|rule| format!("node `{name}`: {rule}"))?;
            let addr =
                self.addr.above(core).ok_or_else(|| format!("there are no {cores} ports from {} on", self.addr))?;
            Ok(Self { name: NodeName::new(&name), addr, ..self.clone() })
        };
        (0..cores).map(node).collect()
    }
}

impl ShardsConfig {
    /// Picks the node for a replica in addition to `others`. Prefers another host, then another zone, then the node with the fewest
    /// replicas, then the host with the fewest. `lists` holds the nodes of all shards. Returns `None` if no node is available.
    pub(super) fn best_beside<'a>(
        &self,
        others: &[&NodeName],
        barred: &[NodeName],
        lists: impl Iterator<Item = &'a Vec<NodeName>>,
    ) -> Option<&NodeName> {
        let (mut of_node, mut of_host) = (BTreeMap::<&NodeName, usize>::new(), BTreeMap::<String, usize>::new());
        lists.flatten().for_each(|node| *of_node.entry(node).or_default() += 1);
        let held = |node: &NodeConfig| of_node.get(&node.name).copied().unwrap_or(0);
        self.nodes.iter().for_each(|node| *of_host.entry(node.host()).or_default() += held(node));
        let others: Vec<&NodeConfig> = others.iter().filter_map(|name| self.node(name)).collect();
        let cost = |node: &&NodeConfig| {
            let on_host = others.iter().filter(|other| other.host() == node.host()).count();
            let shares_zone = node.zone.is_some() && others.iter().any(|other| other.zone == node.zone);
            (on_host, shares_zone, held(node), of_host[&node.host()])
        };
        self.nodes.iter().filter(|node| !barred.contains(&node.name)).min_by_key(cost).map(|node| &node.name)
    }

    /// The shards that have too few replicas to survive a failure, each with the nodes that it should have. That includes the catalog,
    /// whose nodes are given.
    pub fn topped_up(&self, catalog: &[NodeName]) -> Vec<(ShardName, Vec<NodeName>)> {
        let pinned = self.shards.iter().filter(|shard| !shard.nodes.is_empty());
        let shards = pinned.map(|shard| (shard.name.clone(), shard.nodes.clone()));
        let catalog = self.automatic_catalog().is_none().then(|| (ShardName::new(CATALOG_NAME), catalog.to_vec()));
        let mut lists: Vec<_> = shards.chain(catalog).collect();
        let short: Vec<usize> = (0..lists.len()).filter(|at| lists[*at].1.len() < REPLICAS_SAFE).collect();
        for &at in &short {
            for _ in lists[at].1.len()..REPLICAS_SAFE {
                let (nodes, all) = (&lists[at].1, lists.iter().map(|(_, nodes)| nodes));
                let next = self.best_beside(&nodes.iter().collect::<Vec<_>>(), nodes, all).cloned();
                lists[at].1.extend(next);
            }
        }
        short.into_iter().map(|at| lists[at].clone()).collect()
    }

    /// The catalog's nodes in a new cluster: like [`Self::catalog_members`], but uses every host once before any host twice.
    pub fn first_catalog_members(&self) -> Vec<NodeName> {
        if let Some(named) = &self.catalog_nodes {
            return named.clone();
        }
        if let Some(voters) = self.automatic_catalog() {
            let layout = Layout::of_file(self);
            let mut sites = layout.choose(voters, 0, |_| Avoidance::None);
            sites.sort_unstable();
            return layout.names(&sites);
        }
        let mut seen = BTreeMap::<String, usize>::new();
        let mut nodes: Vec<(usize, &NodeName)> = Vec::new();
        for node in &self.nodes {
            nodes.push((*seen.entry(node.host()).and_modify(|before| *before += 1).or_default(), &node.name));
        }
        nodes.compact_sort_by_key(|(before, _)| *before);
        nodes.into_iter().take(self.catalog_members().len()).map(|(_, name)| name.clone()).collect()
    }

    /// The number of nodes on this node's machine, including itself.
    pub fn nodes_on_host_of(&self, name: &NodeName) -> usize {
        self.node(name).map_or(1, |own| self.nodes.iter().filter(|node| own.shares_machine_with(node)).count())
    }

    /// Whether there are several hosts, and more nodes than hosts.
    pub fn has_hosts_with_cores(&self) -> bool {
        let hosts: std::collections::BTreeSet<String> = self.nodes.iter().map(NodeConfig::host).collect();
        (2..self.nodes.len()).contains(&hosts.len())
    }

    /// Returns a warning for each host with several replicas of one shard or of the catalog, whose nodes are given. Loopback hosts are
    /// exempt, since the operator knows that they are one machine.
    pub fn crowded_hosts(&self, catalog: &[NodeName]) -> Vec<String> {
        let hosts: BTreeMap<&NodeName, String> = self.nodes.iter().map(|node| (&node.name, node.host())).collect_map();
        let shards = self.shards.iter().map(|shard| (format!("shard {}", shard.name), &shard.nodes[..]));
        let mut crowded = BTreeMap::<&str, Vec<String>>::new();
        for (what, nodes) in std::iter::once(("the catalog".to_owned(), catalog)).chain(shards) {
            let mut by_host = BTreeMap::<&str, Vec<&str>>::new();
            for (node, host) in nodes.iter().filter_map(|node| hosts.get_key_value(node)) {
                by_host.entry(host).or_default().push(node.as_str());
            }
            for (host, nodes) in by_host.into_iter().filter(|(host, nodes)| nodes.len() > 1 && !is_loopback(host)) {
                crowded.entry(host).or_default().push(format!("{what} ({})", nodes.join(", ")));
            }
        }
        let warning = |(host, mut shards): (&str, Vec<String>)| {
            let more = shards.split_off(shards.len().min(NAMED_MAX)).len();
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            format!("host {host} has several replicas of {}{more}: they fail together", shards.join(", "))
        };
        crowded.into_iter().map(warning).collect()
    }
}

impl ShardsConfig {
    /// Whether all nodes have loopback addresses, so that the whole cluster is on one machine.
    pub fn is_on_loopback(&self) -> bool {
        self.nodes.iter().all(|node| is_loopback(&node.addr.host()))
    }
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many nodes share the first one's machine. Each is given as the host of its address, and optionally its `host` key.
    fn on_first_host(nodes: &[&str]) -> usize {
        let mut text = "version = 1\n".to_owned();
        for (number, node) in (1..).zip(nodes) {
            let (addr, host) = node.split_once(' ').map_or((*node, None), |(addr, host)| (addr, Some(host)));
            text += &format!("[[node]]\nname = 'n{number}'\naddr = '{addr}:{number}'\n");
            text.extend(host.map(|host| format!("host = '{host}'\n")));
        }
        text += "[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        ShardsConfig::parse(&text, "test").unwrap().nodes_on_host_of(&NodeName::new("n1"))
    }

    #[test]
    fn a_machine_is_known_by_its_address_or_its_host_key() {
        assert_eq!(on_first_host(&["10.0.0.1", "10.0.0.2", "10.0.0.1"]), 2);
        assert_eq!(on_first_host(&["db.example", "DB.example", "other.example"]), 2);
        assert_eq!(on_first_host(&["127.0.0.1", "127.0.0.2", "localhost", "[::1]"]), 4);
        assert_eq!(on_first_host(&["10.0.0.1 big", "10.0.0.2 big", "big", "10.0.0.1", "10.0.0.3"]), 4);
        assert_eq!(on_first_host(&["10.0.0.1 one", "10.0.0.1 two"]), 1);
    }
}
