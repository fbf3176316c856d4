//! The manual steps that remain after `reshard add-node`, since editing the file does not start any process.

use crate::topology::NodeConfig;

pub fn next_steps(nodes: &[NodeConfig]) -> String {
    let units: Vec<String> = nodes.iter().map(|node| format!("pontoon-node@{}", node.name)).collect();
    let (host, first) = (nodes[0].host(), &nodes[0].name);
    format!(
        "next, on {host}, with copies of shards.toml and of shards.secret if there is one:\n  \
         systemctl enable --now {}\n  \
         (without the package, for each: pontoon node --name {first} --data DIR)\n\
         then give them replicas: `pontoon reshard add-shard NAME` takes the nodes that have the fewest",
        units.join(" ")
    )
}
