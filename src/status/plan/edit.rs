//! The edits of `pontoon reshard`, which the dashboard previews too, and the lines that they change.

use std::path::PathBuf;

use clap::Subcommand;

use crate::topology::config::NODES_MAX;
use crate::topology::config::edit::Edit;
use crate::topology::flag_values::{host_port, node_name, shard_name};
use crate::topology::{Catalog, HostPort, NodeConfig, NodeName, ShardConfig, ShardName, ShardSettings, ShardsConfig};

/// What to change.
#[derive(Clone, Debug, Subcommand)]
pub enum ReshardAction {
    /// Add a shard, which takes its share of the slots
    AddShard {
        /// Its name
        #[arg(value_parser = shard_name)]
        name: ShardName,
        /// The nodes of its replicas, like n1,n2,n3; else those that have the fewest, on different hosts
        #[arg(long, value_delimiter = ',', value_parser = node_name)]
        nodes: Vec<NodeName>,
        /// Its share of the slots
        #[arg(long, default_value_t = 1)]
        weight: u32,
    },
    /// Remove a shard; its slots go to the others
    RemoveShard {
        /// Its name
        #[arg(value_parser = shard_name)]
        name: ShardName,
    },
    /// Change a shard's share of the slots; 0 drains it
    SetWeight {
        /// Its name
        #[arg(value_parser = shard_name)]
        name: ShardName,
        /// Its share
        weight: u32,
    },
    /// Change the nodes of a shard's replicas, or those of the catalog
    SetNodes {
        /// Its name; `catalog` for the catalog
        #[arg(value_parser = shard_name)]
        name: ShardName,
        /// The nodes, like n1,n2,n3
        #[arg(required = true, value_delimiter = ',', value_parser = node_name)]
        nodes: Vec<NodeName>,
    },
    /// Add a node; shards use it when they name it
    AddNode {
        /// Its name
        #[arg(value_parser = node_name)]
        name: NodeName,
        /// Where it is reached: host:port
        #[arg(value_parser = host_port)]
        addr: HostPort,
        /// Add so many nodes on that host, one for each core: NAME-1, NAME-2 and so on, at consecutive ports
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX as i64))]
        cores: Option<u16>,
        /// Where it stands
        #[arg(long)]
        zone: Option<String>,
        /// The machine that it runs on, when that is not what the address says: leaders are spread over machines
        #[arg(long)]
        host: Option<String>,
        /// Its share of the leaders; 0: it is to lead nothing
        #[arg(long, default_value_t = 1)]
        weight: u32,
    },
    /// Remove a node; its replicas go to the nodes that have the fewest
    RemoveNode {
        /// Its name
        #[arg(value_parser = node_name)]
        name: NodeName,
        /// Let shards have one replica less where no other node is free
        #[arg(long)]
        shrink: bool,
    },
    /// Put one node in the place of another; a shard that has both gets a third one
    ReplaceNode {
        /// The node that goes
        #[arg(value_parser = node_name)]
        old: NodeName,
        /// The node that comes
        #[arg(value_parser = node_name)]
        new: NodeName,
        /// Where it is reached, when the file does not have it yet: host:port
        #[arg(long, value_parser = host_port)]
        addr: Option<HostPort>,
        /// Where it stands, when the file does not have it yet and that is another zone than the old one's
        #[arg(long, requires = "addr")]
        zone: Option<String>,
    },
    /// Print the accepted file, with hashes of passwords cut short
    Show {
        /// Write it whole to this file instead
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
}

impl ReshardAction {
    /// The edit that it means, if it means one.
    pub fn edit(&self) -> anyhow::Result<Option<Edit>> {
        Ok(Some(match self.clone() {
            Self::AddShard { name, nodes, weight } => {
                Edit::AddShard(ShardConfig { name, nodes, settings: ShardSettings { weight } })
            }
            Self::RemoveShard { name } => Edit::RemoveShard(name),
            Self::SetWeight { name, weight } => Edit::SetWeight(name, weight),
            Self::SetNodes { name, nodes } => Edit::SetNodes(name, nodes),
            Self::AddNode { name, addr, cores, zone, host, weight } => {
                let node = NodeConfig { name, addr, zone, host, weight };
                Edit::AddNodes(match cores {
                    Some(cores) => node.for_cores(cores).map_err(anyhow::Error::msg)?,
                    None => vec![node],
                })
            }
            Self::RemoveNode { name, shrink } => Edit::RemoveNode { name, shrink },
            Self::ReplaceNode { old, new, addr, zone } => Edit::ReplaceNode { old, new, addr, zone },
            Self::Show { .. } => return Ok(None),
        }))
    }
}

/// The file as if it named the catalog's nodes, where hosts matter. So an edit that takes one of them away chooses the next: the catalog
/// itself would take the first of the file, on whatever host.
pub fn with_catalog(file: &ShardsConfig, catalog: Option<&Catalog>) -> ShardsConfig {
    let present = || catalog.map_or_else(|| file.first_catalog_members(), |it| it.catalog_nodes(file));
    let catalog_nodes = file.catalog_nodes.clone().or_else(|| file.has_hosts_with_cores().then(present));
    ShardsConfig { catalog_nodes, ..file.clone() }
}

/// The lines that differ, as `diff` would show them.
pub fn changed_lines(old: &str, new: &str) -> String {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    // An edit is in few places, so what both have in common is found by going on from one of them to the next.
    let (mut i, mut j, mut out) = (0, 0, String::new());
    let mut push = |sign: char, line: &str| out.extend([String::from(sign).as_str(), " ", line, "\n"]);
    while i < old.len() || j < new.len() {
        if i < old.len() && j < new.len() && old[i] == new[j] {
            (i, j) = (i + 1, j + 1);
            continue;
        }
        let (next_i, next_j) = meeting(&old[i..], &new[j..]);
        old[i..i + next_i].iter().for_each(|line| push('-', line));
        new[j..j + next_j].iter().for_each(|line| push('+', line));
        (i, j) = (i + next_i, j + next_j);
    }
    out
}

/// The nearest place where both have the same line again, or their ends. What all tables have is no sign of that.
fn meeting(old: &[&str], new: &[&str]) -> (usize, usize) {
    let back_from = |i: usize, j: usize| {
        let same = old[..i].iter().rev().zip(new[..j].iter().rev()).take_while(|(a, b)| a == b).count();
        (i - same, j - same)
    };
    for distance in 0..old.len() + new.len() {
        for i in 0..=distance.min(old.len()) {
            if let (Some(a), Some(b)) = (old.get(i), new.get(distance - i))
                && a == b
                && !a.is_empty()
                && !a.starts_with('[')
            {
                return back_from(i, distance - i);
            }
        }
    }
    back_from(old.len(), new.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_lines_are_shown() {
        let old = "version = 1\na\nb\nc\nd\ne\n";
        assert_eq!(changed_lines(old, old), "");
        let new = "version = 2\na\nc\nd\nx\ny\ne\n";
        assert_eq!(changed_lines(old, new), "- version = 1\n+ version = 2\n- b\n+ x\n+ y\n");
        assert_eq!(changed_lines("a\n", "a\nb\n"), "+ b\n");
        assert_eq!(changed_lines("a\nb\n", "a\n"), "- b\n");
        let (shard, nodes) = ("[[shard]]\na\n\n[[shard]]\nb\n", "[[node]]\nx\n\n[[node]]\ny\n\n");
        assert_eq!(changed_lines(shard, &format!("{nodes}{shard}")), "+ [[node]]\n+ x\n+ \n+ [[node]]\n+ y\n+ \n");
    }
}
