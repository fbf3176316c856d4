//! The manual steps that remain after `reshard add-node`, since editing the file does not start any process or place any shard.

use crate::topology::config::REPLICAS_SAFE;
use crate::topology::{NodeConfig, NodeName, ShardsConfig};

/// `file` is the edited file, and `catalog` lists the catalog's nodes under it.
pub fn next_steps(nodes: &[NodeConfig], file: &ShardsConfig, catalog: &[NodeName]) -> String {
    let units: Vec<String> = nodes.iter().map(|node| format!("pontoon-node@{}", node.name)).collect();
    let (host, first) = (nodes[0].host(), &nodes[0].name);
    format!(
        "next, on {host}, with copies of shards.toml and of shards.secret if there is one:\n  \
         systemctl enable --now {}\n  \
         (without the package, for each: pontoon node --name {first} --data DIR)\n{}",
        units.join(" "),
        replica_steps(file, catalog)
    )
}

fn replica_steps(file: &ShardsConfig, catalog: &[NodeName]) -> String {
    if file.nodes.len() < REPLICAS_SAFE {
        return "then add a third node with `pontoon reshard add-node`: a shard needs three replicas to survive a failure"
            .to_owned();
    }
    let too_few = file.placement.filter(|placement| placement.replicas < REPLICAS_SAFE);
    let automatic = too_few.map(|_| format!("\n  pontoon reshard set-replicas {REPLICAS_SAFE}"));
    let commands = file.topped_up(catalog).into_iter().map(|(shard, nodes)| {
        let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
        format!("\n  pontoon reshard set-nodes {shard} {}", nodes.join(","))
    });
    match automatic.into_iter().chain(commands).collect::<String>() {
        none if none.is_empty() && file.placement.is_some() => {
            "the cluster then moves replicas there; `pontoon autopilot` shows the progress".to_owned()
        }
        none if none.is_empty() => {
            "then give them replicas: `pontoon reshard add-shard NAME` takes the nodes that have the fewest".to_owned()
        }
        commands => format!(
            "then, once all nodes run, give every shard three replicas, so that it survives a failure:{commands}"
        ),
    }
}
