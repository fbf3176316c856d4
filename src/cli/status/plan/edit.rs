//! The edits of `pontoon reshard`, which the dashboard previews too, and the lines that they change.

use std::path::PathBuf;

use clap::Subcommand;

use crate::topology::config::NODES_MAX;
use crate::topology::config::edit::Edit;
use crate::topology::flag_values::{host_port, node_name, shard_name};
use crate::topology::{HostPort, NodeConfig, NodeName, ShardConfig, ShardName, ShardSettings};

/// The subcommands of `pontoon reshard`.
#[derive(Clone, Debug, Subcommand)]
#[allow(rustdoc::broken_intra_doc_links, reason = "the comments are help texts")]
pub enum ReshardAction {
    /// Add a shard, which takes its share of the slots
    AddShard {
        /// Name of the new shard
        #[arg(value_parser = shard_name)]
        name: ShardName,
        /// Nodes for its replicas, like n1,n2,n3 [default: the nodes with the fewest replicas, on different hosts]
        #[arg(long, value_delimiter = ',', value_parser = node_name)]
        nodes: Vec<NodeName>,
        /// Weight that determines its share of the slots
        #[arg(long, default_value_t = 1)]
        weight: u32,
    },
    /// Remove a shard, moving its slots to the others
    RemoveShard {
        /// Shard name
        #[arg(value_parser = shard_name)]
        name: ShardName,
    },
    /// Change a shard's share of the slots; 0 drains it
    SetWeight {
        /// Shard name
        #[arg(value_parser = shard_name)]
        name: ShardName,
        /// New weight
        weight: u32,
    },
    /// Change which nodes hold the replicas of a shard or of the catalog
    SetNodes {
        /// Shard name, or `catalog`
        #[arg(value_parser = shard_name)]
        name: ShardName,
        /// Node names, like n1,n2,n3
        #[arg(required = true, value_delimiter = ',', value_parser = node_name)]
        nodes: Vec<NodeName>,
    },
    /// Change the number of replicas of the shards that the cluster places
    SetReplicas {
        /// New number of replicas
        replicas: usize,
    },
    /// Let the cluster place and repair shards; adds [placement] if the file has none
    Unpin {
        /// Shard names, or `catalog` [default: all]
        #[arg(value_parser = shard_name)]
        names: Vec<ShardName>,
    },
    /// Write the current nodes of shards into the file, so that the cluster no longer moves or repairs them
    Pin {
        /// Shard names, or `catalog` [default: all, which also removes the keys of [placement] that `unpin` would restore]
        #[arg(value_parser = shard_name)]
        names: Vec<ShardName>,
    },
    /// Add a node; with [placement] it takes its share of the replicas, and otherwise those that shards list
    AddNode {
        /// Name of the new node
        #[arg(value_parser = node_name)]
        name: NodeName,
        /// Address of the node, as host:port
        #[arg(value_parser = host_port)]
        addr: HostPort,
        /// Add this many nodes on the host: NAME-1, NAME-2 and so on, on consecutive ports. Rarely needed: one node uses all CPUs
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX as i64))]
        cores: Option<u16>,
        /// Zone of the node
        #[arg(long)]
        zone: Option<String>,
        /// Machine that the node runs on, if not the host in its address; leaders are balanced across machines
        #[arg(long)]
        host: Option<String>,
        /// Weight that determines its share of the leaders (0: none)
        #[arg(long, default_value_t = 1)]
        weight: u32,
        /// With [placement], its share of the replicas (0: only those placed by hand)
        #[arg(long, default_value_t = 1)]
        capacity: u32,
    },
    /// Remove a node once its replicas have moved to other nodes
    RemoveNode {
        /// Node name
        #[arg(value_parser = node_name)]
        name: NodeName,
        /// Let a shard that is placed by hand shrink by one replica if no other node is available
        #[arg(long)]
        shrink: bool,
    },
    /// Replace one node with another; a shard that already uses both gets a third node
    ReplaceNode {
        /// The node to remove
        #[arg(value_parser = node_name)]
        old: NodeName,
        /// The node that replaces it
        #[arg(value_parser = node_name)]
        new: NodeName,
        /// Address of the new node, as host:port, if it is not in the file yet
        #[arg(long, value_parser = host_port)]
        addr: Option<HostPort>,
        /// Zone of the new node, if it is not in the file yet and its zone differs from the old node's
        #[arg(long, requires = "addr")]
        zone: Option<String>,
    },
    /// Print the accepted shards.toml, with password hashes truncated
    Show {
        /// Write it to this file instead, with complete hashes
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
}

impl ReshardAction {
    /// The corresponding edit, or `None` for `show`.
    pub fn edit(&self) -> anyhow::Result<Option<Edit>> {
        Ok(Some(match self.clone() {
            Self::AddShard { name, nodes, weight } => {
                Edit::AddShard(ShardConfig { name, nodes, settings: ShardSettings::of_weight(weight) })
            }
            Self::RemoveShard { name } => Edit::RemoveShard(name),
            Self::SetWeight { name, weight } => Edit::SetWeight(name, weight),
            Self::SetNodes { name, nodes } => Edit::SetNodes(name, nodes),
            Self::SetReplicas { replicas } => Edit::SetReplicas(replicas),
            Self::Unpin { names } => Edit::Unpin(names),
            Self::Pin { names } => Edit::Pin(names),
            Self::AddNode { name, addr, cores, zone, host, weight, capacity } => {
                let node = NodeConfig { name, addr, zone, host, weight, capacity };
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

/// The lines that differ, as `diff` would show them.
pub fn changed_lines(old: &str, new: &str) -> String {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    // An edit touches few places, so a greedy scan from one change to the next is enough.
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

/// The nearest offsets at which both texts match again, or their ends. Blank lines and table headers are too common to count as a match.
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
