//! What a run's `shards.toml` says, and the events that change it.

use std::fmt::Write as _;

use super::scenario::Scenario;
use crate::support::free_ports;

pub const NAMES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];
pub const REPLICAS_MIN: usize = 3;

#[derive(Clone, Debug)]
pub struct Layout {
    pub version: u64,
    pub shards: usize,
    pub replicas: usize,
    /// The nodes in the file, with their ports.
    pub nodes: Vec<(&'static str, u16)>,
}

impl Layout {
    pub fn first(scenario: &Scenario) -> Self {
        let nodes = NAMES.into_iter().zip(free_ports(scenario.nodes)).collect();
        Self { version: 1, shards: scenario.shards, replicas: REPLICAS_MIN, nodes }
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.nodes.iter().map(|(name, _)| *name).collect()
    }

    /// Whether some node holds no replica of a shard.
    pub const fn has_spare_node(&self) -> bool {
        self.nodes.len() > self.replicas
    }

    /// Three nodes hold all shards. More nodes are managed by the autopilot.
    pub fn text(&self, scenario: &Scenario) -> String {
        let mut text = format!("version = {}\n[memory]\npolicy = '{}'\n", self.version, scenario.policy);
        if scenario.has_disk {
            writeln!(text, "limit = {}\ndisk = '{}mb'", scenario.data_bytes(), 2 * scenario.container_mib).unwrap();
        }
        for (name, port) in &self.nodes {
            writeln!(text, "[[node]]\nname = '{name}'\naddr = '127.0.0.1:{port}'\nhost = 'machine-{name}'").unwrap();
        }
        if scenario.nodes > REPLICAS_MIN {
            let Self { shards, replicas, .. } = self;
            return format!("{text}[placement]\nshards = {shards}\nreplicas = {replicas}\nrepair_after = '1m'\n");
        }
        for number in 0..self.shards {
            writeln!(text, "[[shard]]\nname = 's{number}'\nnodes = {:?}", self.names()).unwrap();
        }
        text
    }
}
