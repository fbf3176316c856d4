//! Which nodes of a file share a machine, and so fail together: where replicas should go, and where they should not be.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{NodeConfig, ShardsConfig, check_name};
use crate::topology::NodeName;

/// Shards that one warning names.
const NAMED_MAX: usize = 5;

impl NodeConfig {
    /// The machine that it runs on: what the file says, or what its address does.
    pub fn host(&self) -> String {
        self.host.clone().unwrap_or_else(|| self.addr.host())
    }

    /// One node for each core of its machine: `n4` at port 7001 becomes `n4-1` at 7001, `n4-2` at 7002, and so on.
    ///
    /// # Errors
    /// There are not so many ports, or the names get too long.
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
    /// The node that should get a replica beside these: on another host, then in another zone, then the one that has the fewest, then on the host
    /// that has the fewest. `lists` are the nodes of all shards. None: no node is free.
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

    /// The nodes that keep the catalog of a new cluster: [`Self::catalog_members`], but of each host the first before any second.
    pub fn first_catalog_members(&self) -> Vec<NodeName> {
        if let Some(named) = &self.catalog_nodes {
            return named.clone();
        }
        let mut seen = BTreeMap::<String, usize>::new();
        let mut nodes: Vec<(usize, &NodeName)> = Vec::new();
        for node in &self.nodes {
            nodes.push((*seen.entry(node.host()).and_modify(|before| *before += 1).or_default(), &node.name));
        }
        nodes.sort_by_key(|(before, _)| *before);
        nodes.into_iter().take(self.catalog_members().len()).map(|(_, name)| name.clone()).collect()
    }

    /// Whether there are several hosts, and more nodes than hosts.
    pub fn has_hosts_with_cores(&self) -> bool {
        let hosts: std::collections::BTreeSet<String> = self.nodes.iter().map(NodeConfig::host).collect();
        (2..self.nodes.len()).contains(&hosts.len())
    }

    /// A warning for each host with several replicas of one shard, or of the catalog, which is on these nodes. Who runs a cluster on loopback
    /// knows that it is one machine.
    pub fn crowded_hosts(&self, catalog: &[NodeName]) -> Vec<String> {
        let hosts: BTreeMap<&NodeName, String> = self.nodes.iter().map(|node| (&node.name, node.host())).collect();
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

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
